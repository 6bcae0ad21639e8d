//! Kafka 4.4's topic settings, with their types, ranges and the broker settings from which they take their defaults.

use std::ops::RangeInclusive;

/// A setting's type, with Kafka's code for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// A setting that a stream keeps only as text.
#[derive(Clone)]
pub(super) struct TextSetting {
    pub(super) name: &'static str,
    /// The value that best describes how Felix behaves.
    pub(super) default: &'static str,
    pub(super) kind: Type,
    /// The values that a number may have.
    range: RangeInclusive<i64>,
}

impl TextSetting {
    const fn new(name: &'static str, default: &'static str, kind: Type) -> Self {
        Self::within(name, default, kind, 0..=0)
    }

    const fn int(name: &'static str, default: &'static str, min: i64) -> Self {
        Self::within(name, default, Type::Int, min..=i32::MAX as i64)
    }

    const fn long(name: &'static str, default: &'static str, min: i64) -> Self {
        Self::within(name, default, Type::Long, min..=i64::MAX)
    }

    const fn within(
        name: &'static str,
        default: &'static str,
        kind: Type,
        range: RangeInclusive<i64>,
    ) -> Self {
        Self {
            name,
            default,
            kind,
            range,
        }
    }

    /// # Errors
    /// Describes the allowed values, if `value` is not one of them.
    pub(super) fn check(&self, value: &str) -> Result<(), String> {
        let (min, max) = (self.range.start(), self.range.end());
        let (is_valid, expected) = match self.kind {
            Type::Boolean => (
                value.to_ascii_lowercase().parse::<bool>().is_ok(),
                "true or false".to_owned(),
            ),
            Type::Int | Type::Long => (
                value == self.default || value.parse().is_ok_and(|it| self.range.contains(&it)),
                format!("a whole number from {min} to {max}"),
            ),
            Type::Double => (
                value.parse().is_ok_and(|it| (0.0..=1.0).contains(&it)),
                "a number from 0 to 1".to_owned(),
            ),
            Type::List => (
                value == "*" || value.split(',').map(str::trim).all(is_replica_or_empty),
                "*, or a list such as 0:1,1:2 of partitions and their brokers".to_owned(),
            ),
            Type::Text => return Ok(()),
        };
        is_valid.then_some(()).ok_or(expected)
    }
}

/// The only lists among these settings are those of throttled replicas.
fn is_replica_or_empty(item: &str) -> bool {
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    item.is_empty()
        || (item.split_once(':'))
            .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}

pub(super) const UNLIMITED: &str = "9223372036854775807";

/// [`super::settings::has_effect`] says which of them are obeyed. The others change no result, or are refused if they would.
pub(super) const KEPT_AS_TEXT: [TextSetting; 29] = [
    TextSetting::within("compression.gzip.level", "-1", Type::Int, 1..=9),
    TextSetting::within("compression.lz4.level", "9", Type::Int, 1..=17),
    TextSetting::new("compression.type", "producer", Type::Text),
    TextSetting::within("compression.zstd.level", "3", Type::Int, -131_072..=22),
    TextSetting::long("delete.retention.ms", "86400000", 0),
    TextSetting::new(
        "errors.deadletterqueue.group.enable",
        "false",
        Type::Boolean,
    ),
    TextSetting::long("file.delete.delay.ms", "60000", 0),
    TextSetting::long("flush.messages", UNLIMITED, 1),
    TextSetting::long("flush.ms", UNLIMITED, 0),
    TextSetting::new("follower.replication.throttled.replicas", "", Type::List),
    TextSetting::int("index.interval.bytes", "4096", 0),
    TextSetting::new("leader.replication.throttled.replicas", "", Type::List),
    TextSetting::long("max.compaction.lag.ms", UNLIMITED, 1),
    TextSetting::within(
        "max.decompressed.message.bytes",
        "2147483639",
        Type::Int,
        1..=2_147_483_639,
    ),
    TextSetting::long("message.timestamp.after.max.ms", UNLIMITED, 0),
    TextSetting::long("message.timestamp.before.max.ms", UNLIMITED, 0),
    TextSetting::new("min.cleanable.dirty.ratio", "0.5", Type::Double),
    TextSetting::long("min.compaction.lag.ms", "0", 0),
    TextSetting::int("min.insync.replicas", "1", 1),
    TextSetting::new("preallocate", "false", Type::Boolean),
    TextSetting::long("remote.copy.lag.bytes", "-1", -1),
    TextSetting::long("remote.copy.lag.ms", "0", -1),
    TextSetting::new("remote.log.copy.disable", "false", Type::Boolean),
    TextSetting::new("remote.log.delete.on.disable", "false", Type::Boolean),
    TextSetting::int("segment.bytes", "1073741824", 1024 * 1024),
    TextSetting::int("segment.index.bytes", "10485760", 4),
    TextSetting::long("segment.jitter.ms", "0", 0),
    TextSetting::long("segment.ms", "604800000", 1),
    TextSetting::new("unclean.leader.election.enable", "false", Type::Boolean),
];

/// The name and value of the broker setting from which a topic setting takes its `default`. Kafka lists only those that
/// have a default of their own.
pub(super) fn broker_synonym(name: &str, default: &str) -> Option<(String, String)> {
    let hours = || {
        Some(
            default
                .parse::<i64>()
                .ok()?
                .div_euclid(3_600_000)
                .to_string(),
        )
    };
    let (prefix, name) = match name {
        "retention.ms" => return Some(("log.retention.hours".to_owned(), hours()?)),
        "segment.ms" => return Some(("log.roll.hours".to_owned(), hours()?)),
        "max.message.bytes" => ("", "message.max.bytes"),
        "file.delete.delay.ms" => ("log.", "segment.delete.delay.ms"),
        "flush.messages" => ("log.", "flush.interval.messages"),
        "segment.index.bytes" => ("log.", "index.size.max.bytes"),
        "min.cleanable.dirty.ratio" => ("log.cleaner.", "min.cleanable.ratio"),
        "delete.retention.ms" | "max.compaction.lag.ms" | "min.compaction.lag.ms" => {
            ("log.cleaner.", name)
        }
        "max.decompressed.message.bytes"
        | "min.insync.replicas"
        | "unclean.leader.election.enable" => ("", name),
        "cleanup.policy"
        | "index.interval.bytes"
        | "preallocate"
        | "retention.bytes"
        | "segment.bytes" => ("log.", name),
        _ if name.starts_with("compression.") => ("", name),
        _ if ["local.", "message.timestamp.", "remote.copy."]
            .iter()
            .any(|it| name.starts_with(it)) =>
        {
            ("log.", name)
        }
        _ => return None,
    };
    Some((format!("{prefix}{name}"), default.to_owned()))
}
