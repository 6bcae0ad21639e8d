//! Validates request bodies without looking at the catalogue.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::limits::{RECORD_BYTES_MAX, RECORD_BYTES_MIN};

use crate::cluster::BrokerSpec;
use crate::limits::{DISPLAY_NAME_BYTES_MAX, REPLICATION_FACTOR_MAX, SHARDS_MAX, TEXT_BYTES_MAX};
use crate::record::{
    CacheSpec, Cleanup, Grouping, Policy, QueueSettings, Retention, StreamPatch, StreamSpec,
};

mod identity;
mod template;

pub(crate) use identity::*;
pub(crate) use template::{room_scope, template};

/// Why a request body is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// A number lies outside its range.
    #[error("`{field}` is {found}; it must be from {from} to {to}")]
    OutOfRange {
        field: &'static str,
        /// The value given.
        found: u64,
        /// The lowest allowed value.
        from: u64,
        /// The highest allowed value.
        to: u64,
    },
    /// A limit is zero, which would allow nothing.
    #[error("`{field}` is 0, which would allow nothing; use null to leave it unset")]
    ZeroBound { field: &'static str },
    /// A required string is empty.
    #[error("`{field}` is empty")]
    Empty { field: &'static str },
    /// A string is too long.
    #[error("`{field}` has {found} bytes; at most {limit} are allowed")]
    TooLong {
        field: &'static str,
        /// Its length in bytes.
        found: usize,
        /// The longest allowed length.
        limit: usize,
    },
    /// A string contains control characters, which could affect a terminal.
    #[error("`{field}` holds a control character")]
    ControlCharacter { field: &'static str },
    /// A batch contains the same name twice.
    #[error("`{name}` is named twice in this batch")]
    NamedTwice { name: String },
    /// Two names would share a directory on a disk that ignores case.
    #[error(
        "`{name}` and `{other}` differ only in case, so some disks would store them in one directory; choose another name"
    )]
    DiffersInCase { name: String, other: String },
    /// A hash is not a SHA-256 in lower-case hex. The error does not show the value.
    #[error("`{field}` must be 64 lower-case hexadecimal digits")]
    NoDigest { field: &'static str },
    /// An id contains characters that Felix never uses in ids.
    #[error("`{field}` must be letters and digits")]
    NoId { field: &'static str },
    /// A name is invalid.
    #[error(transparent)]
    Name(felix_model::BadName),
    /// Settings contradict each other, or break the rule that the message states.
    #[error("{0}")]
    Contradiction(&'static str),
    #[error("{}", crate::Conflict::NoHistoryStore)]
    NoHistoryStore,
    /// More copies were requested than there are brokers. Each copy needs a broker of its own.
    #[error(
        "`replication_factor` is {copies}, but the number of brokers is {brokers}; start more brokers or ask for fewer copies"
    )]
    TooFewBrokers {
        /// The number of copies requested.
        copies: u32,
        /// The number of brokers that can hold a copy.
        brokers: u32,
    },
    /// An address has no usable host and port.
    #[error("`{field}` must be a host and port that others can connect to, such as broker-1:5000")]
    NoAddress { field: &'static str },
}

pub(crate) fn stream(spec: &StreamSpec) -> Result<(), Invalid> {
    range("shards", spec.shards.into(), 1, SHARDS_MAX.into())?;
    spec.replication_factor.map_or(Ok(()), replication)?;
    retention(&spec.retention)?;
    spec.local_retention.as_ref().map_or(Ok(()), retention)?;
    kafka_configs(&spec.kafka_configs)?;
    if let Some(settings) = &spec.queue {
        queue(settings)?;
        queue_storage(spec.durable, spec.cleanup.unwrap_or(Cleanup::Delete))?;
    }
    spec.region
        .as_deref()
        .map_or(Ok(()), |region| text("region", region, TEXT_BYTES_MAX))?;
    spec.max_record_bytes.map_or(Ok(()), record_bytes)
}

pub(crate) fn patch(patch: &StreamPatch) -> Result<(), Invalid> {
    patch.replication_factor.map_or(Ok(()), replication)?;
    patch.retention.as_ref().map_or(Ok(()), retention)?;
    patch.local_retention.as_ref().map_or(Ok(()), retention)?;
    patch.max_record_bytes.map_or(Ok(()), record_bytes)
}

/// The longest name of a group that brokers accept.
const GROUP_NAME_BYTES_MAX: usize = 128;

/// A client needs a moment to fetch a job's result.
const KEEP_MS_MIN: u64 = 1_000;

/// A hundred years, so that no time overflows.
const KEEP_MS_MAX: u64 = 100 * 365 * 24 * 3_600_000;

pub(crate) fn queue(queue: &QueueSettings) -> Result<(), Invalid> {
    text("queue.group", &queue.group, GROUP_NAME_BYTES_MAX)?;
    range("queue.keep_ms", queue.keep_ms, KEEP_MS_MIN, KEEP_MS_MAX)
}

pub(crate) fn queue_storage(is_durable: bool, cleanup: Cleanup) -> Result<(), Invalid> {
    let why = if !is_durable {
        "a queue must be durable"
    } else if cleanup != Cleanup::Delete {
        "a queue cannot be compacted, because that would remove waiting jobs"
    } else {
        return Ok(());
    };
    Err(Invalid::Contradiction(why))
}

/// The size limit for a stream's Kafka settings. It is several times the size of all of Kafka's topic settings
/// together.
const KAFKA_CONFIGS_BYTES_MAX: u64 = 8 * 1024;

pub(crate) fn kafka_configs(configs: &BTreeMap<String, String>) -> Result<(), Invalid> {
    let texts = || configs.keys().chain(configs.values());
    if texts().any(|text| text.contains(char::is_control)) {
        return Err(Invalid::ControlCharacter {
            field: "kafka_configs",
        });
    }
    let bytes = texts().map(|text| text.len() as u64).sum();
    range("bytes of kafka_configs", bytes, 0, KAFKA_CONFIGS_BYTES_MAX)
}

/// A smaller in-memory cache would evict entries right after they are put.
const CACHE_MEMORY_BYTES_MIN: u64 = 64 * 1024;

/// No broker has this much memory, so a larger value is a typing error.
const CACHE_MEMORY_BYTES_MAX: u64 = 1 << 40;

pub(crate) fn cache(spec: &CacheSpec) -> Result<(), Invalid> {
    range("shards", spec.shards.into(), 0, SHARDS_MAX.into())?;
    spec.replication_factor.map_or(Ok(()), replication)?;
    spec.max_record_bytes.map_or(Ok(()), record_bytes)?;
    spec.memory_bytes.map_or(Ok(()), |bytes| {
        range(
            "memory_bytes",
            bytes,
            CACHE_MEMORY_BYTES_MIN,
            CACHE_MEMORY_BYTES_MAX,
        )
    })?;
    spec.display_name.as_deref().map_or(Ok(()), display_name)
}

pub(crate) fn broker(spec: &BrokerSpec) -> Result<(), Invalid> {
    address("client_addr", &spec.client_addr)?;
    address("advertise_addr", &spec.peer_addr)?;
    spec.kafka_addr
        .iter()
        .try_for_each(|kafka| address("kafka_addr", kafka))?;
    spec.zone
        .iter()
        .try_for_each(|zone| text("zone", zone, TEXT_BYTES_MAX))?;
    spec.restored_share
        .iter()
        .try_for_each(|share| text("restored_share", &share.restore, TEXT_BYTES_MAX))?;
    text("disk_id", &spec.disk_id, TEXT_BYTES_MAX)?;
    digest("fingerprint", &spec.fingerprint)
}

pub(crate) fn features(names: &BTreeSet<String>) -> Result<(), Invalid> {
    range(
        "features",
        names.len() as u64,
        0,
        crate::limits::FEATURES_MAX,
    )?;
    names
        .iter()
        .try_for_each(|name| text("features", name, TEXT_BYTES_MAX))
}

fn address(field: &'static str, address: &str) -> Result<(), Invalid> {
    text(field, address, TEXT_BYTES_MAX)?;
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    let has_host = !matches!(host, "" | "0.0.0.0" | "[::]") && !host.contains([' ', '/']);
    if has_host && port.parse::<std::num::NonZeroU16>().is_ok() {
        return Ok(());
    }
    Err(Invalid::NoAddress { field })
}

pub(crate) fn display_name(name: &str) -> Result<(), Invalid> {
    // An empty display name is allowed, because existing clients send one when they have none.
    if name.is_empty() {
        return Ok(());
    }
    text("display_name", name, DISPLAY_NAME_BYTES_MAX)
}

pub(crate) fn policy(policy: &Policy) -> Result<(), Invalid> {
    text("subject", &policy.subject, TEXT_BYTES_MAX)?;
    text("object", &policy.object, TEXT_BYTES_MAX)?;
    text("action", &policy.action, TEXT_BYTES_MAX)
}

pub(crate) fn grouping(grouping: &Grouping) -> Result<(), Invalid> {
    text("user", &grouping.user, TEXT_BYTES_MAX)?;
    text("role", &grouping.role, TEXT_BYTES_MAX)
}

pub(crate) fn key_id(kid: &str) -> Result<(), Invalid> {
    text("kid", kid, TEXT_BYTES_MAX)
}

pub(crate) fn text(field: &'static str, text: &str, limit: usize) -> Result<(), Invalid> {
    if text.is_empty() {
        return Err(Invalid::Empty { field });
    }
    if text.len() > limit {
        return Err(Invalid::TooLong {
            field,
            found: text.len(),
            limit,
        });
    }
    if text.chars().any(char::is_control) {
        return Err(Invalid::ControlCharacter { field });
    }
    Ok(())
}

pub(crate) fn replication(factor: u32) -> Result<(), Invalid> {
    range(
        "replication_factor",
        factor.into(),
        1,
        REPLICATION_FACTOR_MAX.into(),
    )
}

fn retention(retention: &Retention) -> Result<(), Invalid> {
    for (field, bound) in [
        ("max_age_seconds", retention.max_age_seconds),
        ("max_size_bytes", retention.max_size_bytes),
    ] {
        if bound == Some(0) {
            return Err(Invalid::ZeroBound { field });
        }
    }
    Ok(())
}

fn record_bytes(bytes: u32) -> Result<(), Invalid> {
    range(
        "max_record_bytes",
        bytes.into(),
        RECORD_BYTES_MIN as u64,
        RECORD_BYTES_MAX as u64,
    )
}

pub(crate) fn range(field: &'static str, found: u64, from: u64, to: u64) -> Result<(), Invalid> {
    if (from..=to).contains(&found) {
        return Ok(());
    }
    Err(Invalid::OutOfRange {
        field,
        found,
        from,
        to,
    })
}

pub(crate) fn unique<'a>(names: impl Iterator<Item = &'a str>) -> Result<(), Invalid> {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(Invalid::NamedTwice {
                name: name.to_owned(),
            });
        }
    }
    Ok(())
}

/// Refuses a name of a directory that differs from one of `others` only in case.
pub(crate) fn distinct_in_case<'a>(
    name: &str,
    mut others: impl Iterator<Item = &'a str>,
) -> Result<(), Invalid> {
    match others.find(|other| *other != name && other.eq_ignore_ascii_case(name)) {
        Some(other) => Err(Invalid::DiffersInCase {
            name: name.to_owned(),
            other: other.to_owned(),
        }),
        None => Ok(()),
    }
}

/// Checks the names of streams, or of caches, that are created together. They get the same incarnation, so only their
/// names keep their directories apart.
pub(crate) fn created_together<'a>(
    mut names: impl Iterator<Item = &'a str> + Clone,
) -> Result<(), Invalid> {
    let all = names.clone();
    unique(all.clone())?;
    names.try_for_each(|name| distinct_in_case(name, all.clone()))
}
