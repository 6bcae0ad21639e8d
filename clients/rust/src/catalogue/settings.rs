//! The settings with which streams and caches are created, and those that they have.

use std::time::Duration;

use bytes::Bytes;
use felix_model::Routing;
use serde_json::{Map, Value};

use super::unreadable;
use crate::error::{CallFailed, Refused};
use crate::groups::millis;

/// When a broker flushes writes to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncMode {
    /// Before it acknowledges them, so that a power cut loses nothing.
    OnCommit,
    /// Every quarter of a second.
    Periodic,
    /// When the operating system decides to.
    None,
}

/// The settings of a new stream. By default it is durable, has one shard, and has three copies if the cluster can hold
/// them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct StreamSettings(pub(super) Settings);

/// The settings of a new cache. The defaults are those of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct CacheSettings(pub(super) Settings);

/// A stream and its main settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamDescription {
    /// The name.
    pub name: String,
    /// The number of shards.
    pub shards: u32,
    /// The copies of each shard.
    pub replication: u32,
    /// Whether it is kept on disk.
    pub durable: bool,
    /// When writes are flushed.
    pub sync: SyncMode,
    /// The largest record, with its key and headers.
    pub max_record_bytes: u32,
    /// How long records are kept; `None` for no limit.
    pub retention: Option<Duration>,
    /// The most bytes that each shard keeps; `None` for no limit other than a quota's.
    pub retention_bytes: Option<u64>,
    /// Whether compaction keeps only the latest record of each key.
    pub compact: bool,
    /// Whether records without a key use every shard.
    pub spread_keyless: bool,
    /// Its settings as a job queue, if it is one.
    pub queue: Option<QueueDescription>,
    pub(crate) incarnation: u64,
    pub(crate) routing: Routing,
    /// The number of shards with which it was created.
    pub(crate) first_shards: u32,
}

/// The settings of a stream that is a job queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueDescription {
    /// The group that runs the jobs.
    pub group: String,
    /// How long a job is known after its end.
    pub keep: Duration,
    /// Whether the records of finished jobs are removed after `keep`.
    pub removes_finished: bool,
}

/// A cache and its main settings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheDescription {
    /// The name.
    pub name: String,
    /// The number of shards.
    pub shards: u32,
    /// The copies of each shard.
    pub replication: u32,
    /// Whether it is kept on disk. Only a cache that is not evicts entries.
    pub durable: bool,
    /// When writes are flushed.
    pub sync: SyncMode,
    /// The largest key and value together.
    pub max_record_bytes: u32,
    /// The most bytes that each shard holds, unless the cache is durable.
    pub memory_bytes: u64,
}

/// The settings that the caller gave.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings(Vec<Setting>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Setting {
    /// The name that the caller knows.
    name: &'static str,
    /// The JSON pointer to its place in the control plane's record.
    pointer: &'static str,
    value: Value,
}

impl SyncMode {
    /// The mode's name: `on_commit`, `periodic` or `none`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::OnCommit => "on_commit",
            Self::Periodic => "periodic",
            Self::None => "none",
        }
    }

    /// The mode that has this [name](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::OnCommit, Self::Periodic, Self::None];
        all.into_iter().find(|mode| mode.name() == name)
    }
}

/// The setters that streams and caches share.
macro_rules! shared_setters {
    () => {
        /// Sets the number of shards.
        pub fn shards(self, shards: u32) -> Self {
            Self(self.0.with("shards", "/shards", shards))
        }

        /// Sets the number of copies of each shard.
        pub fn replication(self, copies: u32) -> Self {
            Self(self.0.with("replication", "/replication_factor", copies))
        }

        /// Sets whether it is kept on disk.
        pub fn durable(self, durable: bool) -> Self {
            Self(self.0.with("durable", "/durable", durable))
        }

        /// Sets when writes are flushed to disk.
        pub fn sync(self, sync: SyncMode) -> Self {
            Self(self.0.with("sync", "/sync", sync.name()))
        }

        /// Sets the size of the largest record, key included. The default is 1 MiB.
        pub fn max_record_bytes(self, bytes: u32) -> Self {
            Self(self.0.with("max_record_bytes", "/max_record_bytes", bytes))
        }
    };
}

impl StreamSettings {
    shared_setters!();

    /// Sets how long records are kept. It is rounded up to whole seconds.
    pub fn retention(self, age: Duration) -> Self {
        let seconds = age
            .as_secs()
            .saturating_add((age.subsec_nanos() > 0).into());
        Self(self.0.with("retention", RETENTION_AGE, seconds))
    }

    /// Sets the most bytes that each shard keeps.
    pub fn retention_bytes(self, bytes: u64) -> Self {
        Self(self.0.with("retention_bytes", RETENTION_BYTES, bytes))
    }

    /// Sets whether compaction keeps only the latest record of each key.
    pub fn compact(self, compact: bool) -> Self {
        let cleanup = if compact { "compact" } else { "delete" };
        Self(self.0.with("compact", "/cleanup", cleanup))
    }

    /// Sets whether records without a key use every shard. By default they go to shard 0, and keep their order.
    pub fn spread_keyless(self, spread: bool) -> Self {
        Self(self.0.with("spread_keyless", "/spread_keyless", spread))
    }

    /// Makes the stream a job queue for `group`, which removes each job `keep` after its end.
    pub fn queue(self, group: &str, keep: Duration) -> Self {
        let settings = self.0.with("group", "/queue/group", group);
        let settings = settings.with("keep", "/queue/keep_ms", millis(keep));
        Self(settings.with("removes_finished", "/queue/removes_finished", true))
    }
}

impl CacheSettings {
    shared_setters!();

    /// Sets the most bytes that each shard of an in-memory cache holds before it evicts entries.
    pub fn memory_bytes(self, bytes: u64) -> Self {
        Self(self.0.with("memory_bytes", "/memory_bytes", bytes))
    }
}

const RETENTION_AGE: &str = "/retention/max_age_seconds";
const RETENTION_BYTES: &str = "/retention/max_size_bytes";

impl Settings {
    fn with(mut self, name: &'static str, pointer: &'static str, value: impl Into<Value>) -> Self {
        self.0.retain(|setting| setting.name != name);
        let value = value.into();
        self.0.push(Setting {
            name,
            pointer,
            value,
        });
        self
    }

    /// Refuses a number that is 0, which no setting allows.
    pub(super) fn check(&self) -> Result<(), Refused> {
        match self.0.iter().find(|setting| setting.value == 0) {
            Some(Setting { name, .. }) => Err(Refused::invalid_argument(format!(
                "{name} must be greater than 0"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn to_json(&self) -> Bytes {
        let mut body = Map::new();
        for Setting { pointer, value, .. } in &self.0 {
            let path = pointer.trim_start_matches('/');
            let Some((outer, inner)) = path.split_once('/') else {
                body.insert(path.to_owned(), value.clone());
                continue;
            };
            if let Value::Object(fields) = body.entry(outer).or_insert_with(|| Map::new().into()) {
                fields.insert(inner.to_owned(), value.clone());
            }
        }
        Value::Object(body).to_string().into()
    }

    /// Refuses a record that differs in one of these settings.
    pub(super) fn compare(&self, name: &str, record: &Value) -> Result<(), CallFailed> {
        for setting in &self.0 {
            // A record leaves out a switch that is off.
            let held = record.pointer(setting.pointer);
            let held = held.unwrap_or(&Value::Bool(false));
            if *held != setting.value {
                let message = format!(
                    "{name} exists, but its setting {} is {held}, not {}; leave the setting out, or use another name",
                    setting.name, setting.value
                );
                return Err(Refused::by_client("already_exists", message).into());
            }
        }
        Ok(())
    }
}

impl StreamDescription {
    pub(crate) fn of(record: &Value) -> Result<Self, CallFailed> {
        let bound = |pointer| record.pointer(pointer).and_then(Value::as_u64);
        let shards = number(record, "/shards")?;
        let queue = record.get("queue").filter(|queue| !queue.is_null());
        let routing = record.get("routing").and_then(Value::as_str);
        Ok(Self {
            name: text(record, "/stream")?.to_owned(),
            shards,
            replication: number(record, "/replication_factor")?,
            durable: is_on(record, "/durable"),
            sync: sync(record)?,
            max_record_bytes: number(record, "/max_record_bytes")?,
            retention: bound(RETENTION_AGE).map(Duration::from_secs),
            retention_bytes: bound(RETENTION_BYTES),
            compact: text(record, "/cleanup")? != "delete",
            spread_keyless: is_on(record, "/spread_keyless"),
            queue: queue.map(QueueDescription::of).transpose()?,
            incarnation: number(record, "/incarnation")?,
            routing: routing
                .map_or(Ok(Routing::Modulo), str::parse)
                .map_err(unreadable)?,
            first_shards: number(record, "/first_added_shard").unwrap_or(shards),
        })
    }
}

impl QueueDescription {
    fn of(queue: &Value) -> Result<Self, CallFailed> {
        Ok(Self {
            group: text(queue, "/group")?.to_owned(),
            keep: Duration::from_millis(number(queue, "/keep_ms")?),
            removes_finished: is_on(queue, "/removes_finished"),
        })
    }
}

impl CacheDescription {
    pub(super) fn of(record: &Value) -> Result<Self, CallFailed> {
        Ok(Self {
            name: text(record, "/cache")?.to_owned(),
            shards: number(record, "/shards")?,
            replication: number(record, "/replication_factor")?,
            durable: is_on(record, "/durable"),
            sync: sync(record)?,
            max_record_bytes: number(record, "/max_record_bytes")?,
            memory_bytes: number(record, "/memory_bytes")?,
        })
    }
}

pub(super) fn number<T: TryFrom<u64>>(record: &Value, pointer: &str) -> Result<T, CallFailed> {
    let number = record.pointer(pointer).and_then(Value::as_u64);
    let number = number.and_then(|number| number.try_into().ok());
    number.ok_or_else(|| unreadable(format!("{pointer} is not a number")))
}

fn text<'a>(record: &'a Value, pointer: &str) -> Result<&'a str, CallFailed> {
    let text = record.pointer(pointer).and_then(Value::as_str);
    text.ok_or_else(|| unreadable(format!("{pointer} is not text")))
}

fn is_on(record: &Value, pointer: &str) -> bool {
    record.pointer(pointer).and_then(Value::as_bool) == Some(true)
}

fn sync(record: &Value) -> Result<SyncMode, CallFailed> {
    let name = text(record, "/sync")?;
    SyncMode::from_name(name).ok_or_else(|| unreadable(format!("the sync mode {name} is unknown")))
}
