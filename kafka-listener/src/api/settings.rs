//! Maps Kafka's topic settings to and from stream settings.

use felix_meta::{Cleanup, Retention, StreamRecord, SyncMode, Timestamps};
use felix_model::limits::{RECORD_BYTES_DEFAULT, RECORD_BYTES_MIN};
use kafka_protocol::protocol::StrBytes;

use super::admin::{Refused, Settings};
use super::produce::RECORD_LIMITS;
use super::settings_table::{KEPT_AS_TEXT, TextSetting, Type, UNLIMITED};
use crate::limits::{BATCH_BYTES_CEILING, BATCH_BYTES_MAX};
use crate::wire::codes::INVALID_CONFIG;

/// A setting as DescribeConfigs lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) name: &'static str,
    pub(super) value: String,
    pub(super) kind: Type,
    pub(super) default: String,
    /// Whether the topic overrides the default.
    pub(super) own: bool,
    pub(super) read_only: bool,
}

/// Settings that Kafka 4 dropped. They are accepted because tools copy them from older clusters.
const RETIRED: [&str; 3] = [
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.difference.max.ms",
];

const WITH_EFFECT: [(&str, Type); 8] = [
    ("cleanup.policy", Type::List),
    ("max.message.bytes", Type::Int),
    ("message.timestamp.type", Type::Text),
    ("retention.bytes", Type::Long),
    ("retention.ms", Type::Long),
    ("remote.storage.enable", Type::Boolean),
    ("local.retention.bytes", Type::Long),
    ("local.retention.ms", Type::Long),
];

/// A limit in either setting makes the stream flush before every acknowledgement, which keeps any limit.
const FLUSH_LIMITS: [&str; 2] = ["flush.messages", "flush.ms"];

/// The local retention that stands for `local.retention.ms=-1`: a thousand years.
const UNLIMITED_SECONDS: u64 = 1000 * 365 * 24 * 60 * 60;

const COMPRESSION_TYPES: [&str; 6] = ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];

/// Whether a topic setting changes what brokers do.
pub(super) fn has_effect(name: &str) -> bool {
    felix_meta::COMPACTION_SETTINGS.contains(&name)
        || FLUSH_LIMITS.contains(&name)
        || RECORD_LIMITS.contains(&name)
        || name == "min.insync.replicas"
        || WITH_EFFECT.iter().any(|(known, _)| *known == name)
}

fn is_flush_limit(name: &str, value: &str) -> bool {
    FLUSH_LIMITS.contains(&name) && value != UNLIMITED
}

/// The stream's new `sync`, if these settings limit what may stay unflushed. Removing a limit leaves `sync` as it is.
pub(super) fn sync_mode(settings: &Settings) -> Option<SyncMode> {
    let mut written = settings.written.iter();
    written
        .any(|(name, value)| value.as_deref().is_some_and(|it| is_flush_limit(name, it)))
        .then_some(SyncMode::OnCommit)
}

/// Every setting of a topic, by name. `default` is the retention of its namespace.
pub(super) fn of_topic(stream: &StreamRecord, default: Retention) -> Vec<Setting> {
    let setting = |name, kind, own: Option<String>, default: String| Setting {
        name,
        kind,
        own: own.is_some(),
        value: own.unwrap_or_else(|| default.clone()),
        default,
        read_only: false,
    };
    let written = |name: &str| stream.kafka_configs.get(name).cloned();
    let actual = Settings {
        cleanup: Some(stream.cleanup),
        timestamps: Some(stream.timestamps),
        max_age: Some(stream.retention.max_age_seconds),
        max_size: Some(stream.retention.max_size_bytes),
        max_record_bytes: Some(stream.max_record_bytes),
        history: Some(stream.history),
        local_max_age: Some(stream.local_retention.max_age_seconds),
        local_max_size: Some(stream.local_retention.max_size_bytes),
        ..Settings::default()
    };
    let unset = Settings {
        max_age: Some(default.max_age_seconds),
        ..Settings::default()
    };
    let mut all = Vec::new();
    for ((name, kind), (value, default)) in WITH_EFFECT
        .into_iter()
        .zip(texts(&actual).into_iter().zip(texts(&unset)))
    {
        // Report the value as a Kafka client wrote it, but only if it still matches the stream's setting. The setting
        // may since have been changed through the HTTP API.
        let current = written(name).filter(|text| {
            let mut parsed = actual.clone();
            parse(&mut parsed, name, Some(text)).is_ok() && parsed == actual
        });
        let changed = Some(value).filter(|value| *value != default);
        all.push(setting(name, kind, current.or(changed), default));
    }
    for TextSetting {
        name,
        default,
        kind,
        ..
    } in KEPT_AS_TEXT
    {
        let value = match name {
            "min.insync.replicas" => majority(stream.replication_factor).to_string(),
            _ => default.to_owned(),
        };
        // A limit on flushes no longer holds once the stream's `sync` was lowered through the HTTP API.
        let holds =
            |text: &String| stream.sync == SyncMode::OnCommit || !is_flush_limit(name, text);
        all.push(setting(name, kind, written(name).filter(holds), value));
    }
    let retired = RETIRED.map(|name| setting(name, Type::Text, written(name), String::new()));
    all.extend(retired.into_iter().filter(|setting| setting.own));
    all.sort_by_key(|setting| setting.name);
    all
}

/// The values of [`WITH_EFFECT`], in its order.
fn texts(settings: &Settings) -> [String; 8] {
    let bound =
        |bound: Option<u64>| bound.map_or(-1, |bound| i64::try_from(bound).unwrap_or(i64::MAX));
    let local = |limit: Option<u64>| limit.map_or(-2, |limit| bound(Some(limit))).to_string();
    let local_age = settings.local_max_age.flatten();
    let cleanup = match settings.cleanup.unwrap_or_default() {
        Cleanup::Delete => "delete",
        Cleanup::Compact => "compact",
        Cleanup::CompactDelete => "compact,delete",
    };
    let timestamps = match settings.timestamps.unwrap_or_default() {
        Timestamps::Create => "CreateTime",
        Timestamps::Append => "LogAppendTime",
    };
    [
        cleanup.to_owned(),
        settings
            .max_record_bytes
            .map_or(BATCH_BYTES_MAX, batch_limit)
            .to_string(),
        timestamps.to_owned(),
        bound(settings.max_size.flatten()).to_string(),
        bound(
            settings
                .max_age
                .flatten()
                .map(|age| age.saturating_mul(1000)),
        )
        .to_string(),
        settings.history.unwrap_or_default().to_string(),
        local(settings.local_max_size.flatten()),
        local(local_age.map(|age| age.saturating_mul(1000))),
    ]
}

/// How many replicas store a write before it is acknowledged.
pub(super) const fn majority(replicas: u32) -> u32 {
    replicas / 2 + 1
}

/// A topic's `max.message.bytes`. This is the stream's record size limit, or Kafka's default if the stream uses Felix's
/// default.
pub(crate) fn batch_bytes_max(stream: &StreamRecord) -> usize {
    batch_limit(stream.max_record_bytes)
}

fn batch_limit(max_record_bytes: u32) -> usize {
    match max_record_bytes as usize {
        RECORD_BYTES_DEFAULT => BATCH_BYTES_MAX,
        limit => limit.min(BATCH_BYTES_CEILING),
    }
}

/// Resets every setting.
pub(super) fn defaults() -> Settings {
    let names = WITH_EFFECT
        .map(|(name, _)| name)
        .into_iter()
        .chain(KEPT_AS_TEXT.map(|setting| setting.name))
        .chain(RETIRED);
    Settings {
        written: names.map(|name| (name.to_owned(), None)).collect(),
        cleanup: Some(Cleanup::Delete),
        timestamps: Some(Timestamps::Create),
        max_age: Some(None),
        max_size: Some(None),
        max_record_bytes: Some(BATCH_BYTES_MAX as u32),
        history: Some(false),
        local_max_age: Some(None),
        local_max_size: Some(None),
    }
}

/// Applies `pairs` to `settings`. A null value resets a setting to its default.
///
/// # Errors
/// [`Refused`] names the invalid setting and its allowed values.
pub(super) fn read<'a>(
    mut settings: Settings,
    pairs: impl Iterator<Item = (&'a StrBytes, Option<&'a StrBytes>)>,
) -> Result<Settings, Refused> {
    for (name, value) in pairs {
        set(&mut settings, name.as_str(), value.map(StrBytes::as_str))?;
    }
    Ok(settings)
}

/// Validates and applies one setting.
///
/// # Errors
/// [`Refused`] names the invalid setting and its allowed values.
pub(super) fn set(settings: &mut Settings, name: &str, value: Option<&str>) -> Result<(), Refused> {
    let value = value.map(str::trim);
    parse(settings, name, value)?;
    settings
        .written
        .insert(name.to_owned(), value.map(str::to_owned));
    Ok(())
}

fn parse(settings: &mut Settings, name: &str, value: Option<&str>) -> Result<(), Refused> {
    let bad = |can_be: &str| {
        let value = value.unwrap_or("null");
        Refused::new(
            INVALID_CONFIG,
            format!("{name} cannot be {value:?}: expected {can_be}"),
        )
    };
    let is_true = value.is_some_and(|it| it.eq_ignore_ascii_case("true"));
    match name {
        "cleanup.policy" => {
            let mut policies: Vec<_> = value
                .unwrap_or("delete")
                .split(',')
                .map(str::trim)
                .collect();
            policies.sort_unstable();
            policies.dedup();
            settings.cleanup = Some(match policies[..] {
                ["delete"] => Cleanup::Delete,
                ["compact"] => Cleanup::Compact,
                ["compact", "delete"] => Cleanup::CompactDelete,
                _ => return Err(bad("delete, compact or both")),
            });
        }
        "message.timestamp.type" => {
            settings.timestamps = Some(match value {
                None | Some("CreateTime") => Timestamps::Create,
                Some("LogAppendTime") => Timestamps::Append,
                Some(_) => return Err(bad("CreateTime or LogAppendTime")),
            });
        }
        "retention.ms" => {
            let age = bound(value).ok_or_else(|| bad("a number of milliseconds, or -1"))?;
            // A stream's retention is in whole seconds. Round up, because a retention of 0 would delete every record at
            // once.
            settings.max_age = Some(age.map(|ms| ms.div_ceil(1000).max(1)));
        }
        "retention.bytes" => {
            // Kafka takes any negative number for no limit.
            let size = bound(value.filter(|text| !text.parse::<i64>().is_ok_and(i64::is_negative)));
            let size = size.ok_or_else(|| bad("a number of bytes, or -1"))?;
            settings.max_size = Some(size.map(|bytes| bytes.max(1)));
        }
        "remote.storage.enable" => {
            let is_on = value
                .unwrap_or("false")
                .to_ascii_lowercase()
                .parse::<bool>();
            settings.history = Some(is_on.map_err(|_| bad("true or false"))?);
        }
        "local.retention.ms" => {
            let age = bound(value.filter(|text| *text != "-2"));
            let age = age.ok_or_else(|| bad("a number of milliseconds, -1 or -2"))?;
            let unlimited = (value == Some("-1")).then_some(UNLIMITED_SECONDS);
            settings.local_max_age = Some(age.map(|ms| ms.div_ceil(1000).max(1)).or(unlimited));
        }
        "local.retention.bytes" => {
            let size = bound(value.filter(|text| *text != "-2"));
            let size = size.ok_or_else(|| bad("a number of bytes, -1 or -2"))?;
            settings.local_max_size = Some(size.map(|bytes| bytes.max(1)));
        }
        "max.message.bytes" => {
            let bytes = match value {
                None => BATCH_BYTES_MAX as u32,
                // Topics are often created with a limit far above their batches.
                Some(text) => (text.parse::<i32>().ok())
                    .and_then(|bytes| u32::try_from(bytes).ok())
                    .ok_or_else(|| bad("a number of bytes"))?
                    .clamp(RECORD_BYTES_MIN as u32, BATCH_BYTES_CEILING as u32),
            };
            settings.max_record_bytes = Some(bytes);
        }
        "unclean.leader.election.enable" if is_true => {
            return Err(bad(
                "false; Felix gives up acknowledged records only when an operator accepts the loss",
            ));
        }
        "remote.log.delete.on.disable" if is_true => {
            return Err(bad(
                "false; uploaded records stay until retention or DeleteRecords removes them",
            ));
        }
        "message.timestamp.difference.max.ms" => {
            bound(value).ok_or_else(|| bad("a number of milliseconds"))?;
        }
        "remote.log.copy.disable" if is_true => {
            return Err(bad(
                "false; to stop uploads and keep the history, turn remote.storage.enable off",
            ));
        }
        "compression.type" if value.is_some_and(|value| !COMPRESSION_TYPES.contains(&value)) => {
            return Err(bad(&COMPRESSION_TYPES.join(", ")));
        }
        _ if RETIRED.contains(&name) => {}
        _ => {
            let Some(known) = KEPT_AS_TEXT.into_iter().find(|known| known.name == name) else {
                return Err(Refused::new(
                    INVALID_CONFIG,
                    format!("there is no topic setting {name:?}"),
                ));
            };
            value
                .map_or(Ok(()), |it| known.check(it))
                .map_err(|it| bad(&it))?;
        }
    }
    Ok(())
}

/// Parses a limit. Returns `Some(None)` for -1 or null, and `None` for an invalid value.
fn bound(value: Option<&str>) -> Option<Option<u64>> {
    match value {
        None | Some("-1") => Some(None),
        Some(text) => text.parse::<i64>().ok()?.try_into().ok().map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(name: &str, value: &str) -> Result<Settings, Refused> {
        let mut settings = Settings::default();
        set(&mut settings, name, Some(value)).map(|()| settings)
    }

    #[test]
    fn settings_with_an_effect_are_parsed() {
        assert_eq!(
            one("cleanup.policy", "compact").unwrap().cleanup,
            Some(Cleanup::Compact)
        );
        assert_eq!(
            one("message.timestamp.type", "LogAppendTime")
                .unwrap()
                .timestamps,
            Some(Timestamps::Append)
        );
        assert_eq!(one("retention.ms", "-1").unwrap().max_age, Some(None));
        assert_eq!(one("retention.ms", "1500").unwrap().max_age, Some(Some(2)));
        assert_eq!(
            one("retention.bytes", "1000").unwrap().max_size,
            Some(Some(1000))
        );
        assert_eq!(
            one("max.message.bytes", "50").unwrap().max_record_bytes,
            Some(50)
        );
    }

    #[test]
    fn an_invalid_setting_is_refused_by_name() {
        for (name, value) in [
            ("cleanup.policy", "compact,shred"),
            ("retention.ms", "soon"),
            ("delete.retention.ms", "-1"),
            ("delete.retention.ms", "soon"),
            ("local.retention.ms", "-3"),
            ("remote.storage.enable", "yes"),
            ("compression.type", "rar"),
            ("segment.ms", "1.5"),
            ("remote.log.copy.disable", "TRUE"),
            ("message.timestamp.type", "Whenever"),
            ("no.such.setting", "1"),
        ] {
            let refused = one(name, value).unwrap_err();
            assert_eq!(refused.code, INVALID_CONFIG);
            assert!(refused.message.contains(name), "{}", refused.message);
        }
    }

    #[test]
    fn null_resets_a_setting_to_its_default() {
        let mut settings = Settings::default();
        for setting in defaults().written.keys() {
            set(&mut settings, setting, None).unwrap();
        }
        assert_eq!(settings, defaults());
    }
}
