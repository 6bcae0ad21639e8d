//! Checks, shows and changes the settings of share groups.

use std::ops::RangeInclusive;
use std::time::Duration;

use felix_client::raw::{List, ShareConfigure, ShareSetting, ShareState, Text};
use felix_model::RetryPolicy;
use felix_wire::extension::requests::{GroupPolicyGet, GroupPolicySet};
use jiff::{Span, SpanRelativeTo};

use super::super::RequestContext;
use super::super::admin::Refused;
use super::super::settings::Setting;
use super::super::settings_table::Type;
use super::calls::{self, each_shard, leader, standing};
use crate::wire::codes::{INVALID_CONFIG, INVALID_REQUEST};

const RESET: &str = "share.auto.offset.reset";
const LOCK_DURATION: &str = "share.record.lock.duration.ms";
const DELIVERY_LIMIT: &str = "share.delivery.count.limit";
const RENEW: &str = "share.renew.acknowledge.enable";

const LOCK_MS_DEFAULT: u32 = 30_000;

/// The values that a setting may have.
enum Values {
    Numbers(RangeInclusive<u32>),
    Boolean,
    Reset,
    /// Only the default, for this reason.
    Default(&'static str),
}

/// Each setting with its default. The coordinator reads those for heartbeats and sessions.
const SETTINGS: [(&str, &str, Values); 11] = [
    (
        "errors.deadletterqueue.topic.name",
        "",
        Values::Default("the group keeps rejected records as its own dead letters"),
    ),
    (
        "share.assignment.interval.ms",
        "0",
        Values::Numbers(0..=i32::MAX as u32),
    ),
    ("share.assignor.offload.enable", "false", Values::Boolean),
    (RESET, "latest", Values::Reset),
    (DELIVERY_LIMIT, "5", Values::Numbers(2..=10_000)),
    (
        "share.heartbeat.interval.ms",
        "5000",
        Values::Numbers(500..=15_000),
    ),
    (
        "share.isolation.level",
        "read_committed",
        Values::Default("share consumers see committed records only"),
    ),
    (
        "share.partition.max.record.locks",
        "5000",
        Values::Default("to limit the records in flight, limit the group's running jobs"),
    ),
    (
        LOCK_DURATION,
        "30000",
        Values::Numbers(1_000..=12 * 3_600_000),
    ),
    (RENEW, "true", Values::Boolean),
    (
        "share.session.timeout.ms",
        "45000",
        Values::Numbers(20_000..=1_800_000),
    ),
];

/// The settings that only tune Kafka's own coordinator.
const HARMLESS: [&str; 2] = [
    "share.assignment.interval.ms",
    "share.assignor.offload.enable",
];

/// The start position of a new group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reset {
    Earliest,
    Latest,
    Ago(Duration),
}

impl Reset {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => {
                // `Span` also parses spellings such as `1h`, which Kafka refuses.
                let duration = text.strip_prefix("by_duration:");
                let iso = duration.filter(|it| it.starts_with(['P', 'p']))?;
                let span: Span = iso.parse().ok()?;
                let ago = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
                ago.try_into().ok().map(Self::Ago)
            }
        }
    }
}

/// The settings that fetches and acknowledgements use.
#[derive(Debug)]
pub(super) struct GroupSettings {
    pub(super) reset: Reset,
    pub(super) lock_ms: u32,
    pub(super) may_renew: bool,
    attempts: Option<u32>,
}

impl GroupSettings {
    pub(super) fn of(state: &ShareState) -> Self {
        let number = |name| value(state, name)?.as_str().parse().ok();
        let reset = value(state, RESET).and_then(|it| Reset::parse(it.as_str()));
        Self {
            reset: reset.unwrap_or(Reset::Latest),
            lock_ms: number(LOCK_DURATION).unwrap_or(LOCK_MS_DEFAULT),
            may_renew: value(state, RENEW).is_none_or(|it| it.as_str() == "true"),
            attempts: number(DELIVERY_LIMIT),
        }
    }

    /// The retry policy of a new native group.
    pub(super) fn policy(&self) -> Option<RetryPolicy> {
        self.attempts.map(|attempts| with_attempts(None, attempts))
    }
}

fn value(state: &ShareState, name: &str) -> Option<Text> {
    state
        .settings
        .iter()
        .find(|it| it.name.as_str() == name)?
        .value
}

fn with_attempts(policy: Option<RetryPolicy>, attempts: u32) -> RetryPolicy {
    let mut policy = policy.unwrap_or_default();
    policy.attempts = attempts;
    policy
}

pub(in super::super) fn names() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().map(|(name, ..)| *name)
}

pub(in super::super) fn has_effect(name: &str) -> bool {
    !HARMLESS.contains(&name)
}

/// Every setting of a group.
pub(in super::super) async fn list(
    context: &RequestContext,
    group: &str,
) -> Result<Vec<Setting>, Refused> {
    let state = calls::state(context, &group.into()).await?;
    let settings = SETTINGS.iter().map(|(name, default, values)| {
        let own = value(&state, name);
        Setting {
            name,
            value: own.as_ref().map_or(*default, Text::as_str).to_owned(),
            kind: match values {
                Values::Numbers(_) => Type::Int,
                Values::Boolean => Type::Boolean,
                Values::Reset | Values::Default(_) => Type::Text,
            },
            default: (*default).to_owned(),
            own: own.is_some(),
            read_only: false,
        }
    });
    Ok(settings.collect())
}

/// Checks a setting, and returns it as it is stored.
fn check(name: &str, value: Option<&str>) -> Result<ShareSetting, Refused> {
    let refuse = |message| Err(Refused::new(INVALID_CONFIG, message));
    let Some((_, default, values)) = SETTINGS.iter().find(|(known, ..)| *known == name) else {
        let known = Vec::from_iter(names()).join(", ");
        return refuse(format!("a group has no setting {name:?}; it has {known}"));
    };
    let mut value = value.map(|it| it.trim().to_owned());
    if let Some(value) = &mut value {
        let (is_valid, rule) = match values {
            Values::Numbers(range) => (
                value.parse().is_ok_and(|it| range.contains(&it)),
                format!("it must be from {} to {}", range.start(), range.end()),
            ),
            Values::Boolean => {
                value.make_ascii_lowercase();
                (
                    value == "true" || value == "false",
                    "it must be true or false".to_owned(),
                )
            }
            Values::Reset => (
                Reset::parse(value).is_some(),
                "it must be earliest, latest, or a duration such as by_duration:PT1H".to_owned(),
            ),
            Values::Default(why) => (value == default, (*why).to_owned()),
        };
        if !is_valid {
            return refuse(format!("{name} cannot be {value:?}: {rule}"));
        }
    }
    Ok(ShareSetting {
        name: name.into(),
        value: value.map(Text::from),
    })
}

/// Sets or removes settings. If one is named twice, the last one counts.
pub(in super::super) async fn change(
    context: &RequestContext,
    group: &str,
    changes: Vec<(&str, Option<&str>)>,
    validate_only: bool,
) -> Result<(), Refused> {
    let group = Text::from(group);
    let checked = changes.into_iter().map(|(name, value)| check(name, value));
    let mut checked = checked.collect::<Result<Vec<_>, _>>()?;
    let before = calls::state(context, &group).await?;
    if validate_only {
        checked.clear();
    }
    let sets_limit = checked.iter().any(|it| it.name.as_str() == DELIVERY_LIMIT);
    let request = ShareConfigure {
        group: group.clone(),
        settings: List::build(checked).map_err(|_| INVALID_REQUEST)?,
    };
    let after = calls::coordinator(context, &group, request).await?;
    let limit = GroupSettings::of(&after).attempts;
    if sets_limit && (limit.is_some() || GroupSettings::of(&before).attempts.is_some()) {
        let limit = limit.unwrap_or_else(|| RetryPolicy::default().attempts);
        Box::pin(set_attempts(context, &group, &after, limit)).await?;
    }
    Ok(())
}

/// Changes the retry policy of the native groups that the share group uses.
async fn set_attempts(
    context: &RequestContext,
    group: &Text,
    state: &ShareState,
    attempts: u32,
) -> Result<(), Refused> {
    let topics = context.topics();
    for stream in state.streams.iter() {
        let Some(topic) = topics.by_number(stream.number) else {
            continue;
        };
        each_shard(topic, |shard| async move {
            // Setting a policy would create the group, at the oldest record.
            if standing(context, group, topic, shard)
                .await?
                .committed
                .is_some()
            {
                let get = GroupPolicyGet {
                    shard,
                    group: group.clone(),
                };
                let before = leader(context, topic, shard, get).await?.policy;
                let policy = Some(with_attempts(before, attempts));
                leader(
                    context,
                    topic,
                    shard,
                    GroupPolicySet {
                        shard,
                        group: group.clone(),
                        policy,
                    },
                )
                .await?;
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}
