//! A stream's record, and the bodies that create and change it.
//!
//! The table at the end declares each plain setting once for all three.

use std::collections::BTreeMap;

use felix_model::limits::RECORD_BYTES_DEFAULT;
use felix_model::{Incarnation, Namespace, Routing, StreamId, StreamName, TenantId, TimeMs};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    Cleanup, Consistency, Delivery, Overflow, Retention, StreamKind, SyncMode, Timestamps, periodic,
};
use crate::cluster::{Copies, is_default};

/// Declares [`StreamRecord`], [`StreamSpec`] and [`StreamPatch`] around a table of settings.
///
/// A row gives a setting's type and default. Its `serde` attribute applies to the record.
macro_rules! stream_settings {
    ($(
        $(#[doc = $doc:literal])*
        $(#[serde($($stored:tt)*)])?
        $name:ident: $type:ty = $default:expr;
    )*) => {
        /// A stream.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        pub struct StreamRecord {
            /// The tenant it belongs to.
            #[schema(value_type = String)]
            pub tenant_id: TenantId,
            /// The namespace it is in.
            #[schema(value_type = String)]
            pub namespace: Namespace,
            /// The name.
            #[schema(value_type = String)]
            pub stream: StreamName,
            /// Normally `Stream`. It has no effect.
            pub kind: StreamKind,
            /// The number of shards.
            pub shards: u32,
            /// The first shard that was added after the stream was created, if any. Shards that were added before the
            /// cluster was finalized do not count.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub first_added_shard: Option<u32>,
            /// Copies of each shard, the leader included.
            pub replication_factor: u32,
            /// Whether `replication_factor` rises to three as brokers join, because its creator chose no number.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub gains_copies: bool,
            /// How long records are kept.
            pub retention: Retention,
            /// When a record counts as written.
            pub consistency: Consistency,
            /// The guarantee that its creator expects. Brokers do not read it.
            pub delivery: Delivery,
            /// Whether it is kept on disk.
            pub durable: bool,
            /// The region it lives in, if one was named. Fixed at creation.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub region: Option<String>,
            /// How keys choose a shard. Fixed at creation; left out when `modulo`.
            #[serde(default, skip_serializing_if = "is_default")]
            #[schema(value_type = Option<String>)]
            pub routing: Routing,
            $(
                $(#[doc = $doc])*
                $(#[serde($($stored)*)])?
                pub $name: $type,
            )*
            /// Topic settings as Kafka clients wrote them. Clients read them back, and compaction follows
            /// `delete.retention.ms`.
            #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
            pub kafka_configs: BTreeMap<String, String>,
            /// Whether retention also applies to shards that an older release exempted because they hold commits.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub retention_covers_commits: bool,
            /// Whether old records are uploaded to the history store.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub history: bool,
            /// How long uploaded records stay on disk while `history` is on. The default is six hours.
            #[serde(default, skip_serializing_if = "is_default")]
            pub local_retention: Retention,
            /// Whether `history` was ever on, so that the store may hold records of this stream.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub may_have_history: bool,
            /// The settings of a stream that is a queue.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub queue: Option<QueueSettings>,
            /// Whether a restore is still filling it. Until that ends, brokers treat it as missing.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub restoring: bool,
            /// Until this Unix time in milliseconds, none of its records is removed for its age. It may have passed.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            #[schema(value_type = Option<u64>)]
            pub retention_held_until_ms: Option<TimeMs>,
            /// Whether its scheduled records wait for an operator, because it was restored for a rehearsal.
            #[serde(default, skip_serializing_if = "std::ops::Not::not")]
            pub schedules_paused: bool,
            /// Distinguishes this stream from earlier ones of the same name. It derives from the revision that created
            /// the stream.
            #[schema(value_type = u64)]
            pub incarnation: Incarnation,
        }

        impl StreamRecord {
            /// Builds the record that `spec` asks for.
            pub(crate) fn new(
                tenant_id: TenantId,
                namespace: Namespace,
                spec: &StreamSpec,
                copies: Copies,
                incarnation: Incarnation,
            ) -> Self {
                Self {
                    tenant_id,
                    namespace,
                    stream: spec.stream.clone(),
                    kind: spec.kind,
                    shards: spec.shards,
                    first_added_shard: None,
                    replication_factor: copies.count,
                    gains_copies: copies.may_rise,
                    retention: spec.retention,
                    consistency: spec.consistency,
                    delivery: spec.delivery,
                    durable: spec.durable,
                    region: spec.region.clone(),
                    routing: spec.routing.unwrap_or_default(),
                    $($name: spec.$name.unwrap_or($default),)*
                    kafka_configs: spec.kafka_configs.clone(),
                    retention_covers_commits: false,
                    history: spec.history.unwrap_or_default(),
                    local_retention: spec.local_retention.unwrap_or_default(),
                    may_have_history: spec.history.unwrap_or_default(),
                    queue: spec.queue.clone(),
                    restoring: false,
                    retention_held_until_ms: None,
                    schedules_paused: false,
                    incarnation,
                }
            }

            /// Takes from `held` the settings of the table that `spec` omits.
            pub(crate) fn keep_omitted_settings(&mut self, held: &Self, spec: &StreamSpec) {
                $(self.$name = spec.$name.unwrap_or(held.$name);)*
            }

            /// Changes the settings of the table that `patch` gives.
            pub(crate) fn change_settings(&mut self, patch: &StreamPatch) {
                $(self.$name = patch.$name.unwrap_or(self.$name);)*
            }
        }

        /// The body that creates a stream. A field left out takes its default.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        #[serde(deny_unknown_fields)]
        pub struct StreamSpec {
            /// The name.
            #[schema(value_type = String)]
            pub stream: StreamName,
            /// Normally `Stream`. It has no effect.
            pub kind: StreamKind,
            /// The number of shards, at least 1.
            pub shards: u32,
            /// Copies of each shard. By default a durable stream has three, or one on each broker while there are fewer.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub replication_factor: Option<u32>,
            /// How long records are kept.
            pub retention: Retention,
            /// When a record counts as written.
            pub consistency: Consistency,
            /// The expected guarantee. `AtMostOnce` is refused for a durable stream.
            pub delivery: Delivery,
            /// Whether it is kept on disk.
            pub durable: bool,
            /// The stream's region.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub region: Option<String>,
            /// How keys choose a shard: `modulo`, `jump_hash` or `murmur2`; default `modulo`.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            #[schema(value_type = Option<String>)]
            pub routing: Option<Routing>,
            $(
                $(#[doc = $doc])*
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub $name: Option<$type>,
            )*
            /// Whether old records are uploaded to the history store; default false.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub history: Option<bool>,
            /// How long uploaded records stay on disk; default six hours.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub local_retention: Option<Retention>,
            /// Makes the stream a queue.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub queue: Option<QueueSettings>,
            /// Topic settings for Kafka clients to read back.
            #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
            pub kafka_configs: BTreeMap<String, String>,
        }

        impl StreamSpec {
            /// A durable stream with one shard and every other setting at its default.
            #[must_use]
            pub fn new(stream: StreamName) -> Self {
                Self {
                    stream,
                    kind: StreamKind::Stream,
                    shards: 1,
                    replication_factor: None,
                    retention: Retention::default(),
                    consistency: Consistency::default(),
                    delivery: Delivery::default(),
                    durable: true,
                    region: None,
                    routing: None,
                    $($name: None,)*
                    history: None,
                    local_retention: None,
                    queue: None,
                    kafka_configs: BTreeMap::new(),
                }
            }

            /// Takes the settings of the table that `patch` gives, and ignores its other fields.
            #[must_use]
            pub fn with_settings(mut self, patch: &StreamPatch) -> Self {
                $(self.$name = patch.$name.or(self.$name);)*
                self
            }
        }

        /// A change to a stream. Omitted fields keep their values, and `retention` is replaced as a whole.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
        #[serde(deny_unknown_fields)]
        pub struct StreamPatch {
            /// Copies of each shard.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub replication_factor: Option<u32>,
            /// Replaces both retention limits.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub retention: Option<Retention>,
            /// When a record counts as written.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub consistency: Option<Consistency>,
            /// The expected guarantee. `AtMostOnce` is refused for a durable stream.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub delivery: Option<Delivery>,
            /// Whether it is kept on disk.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub durable: Option<bool>,
            $(
                $(#[doc = $doc])*
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub $name: Option<$type>,
            )*
            /// Whether old records are uploaded to the history store.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub history: Option<bool>,
            /// Replaces both limits on how long uploaded records stay on disk.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub local_retention: Option<Retention>,
            /// Makes the stream a queue, or replaces all of its queue settings.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub queue: Option<QueueSettings>,
            /// Topic settings for Kafka clients to read back. Null removes one.
            #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
            pub kafka_configs: BTreeMap<String, Option<String>>,
            /// Raises the number of shards, which moves keys to other shards. Never do this to a stream with commits,
            /// because their state stays in the old shards. The control plane cannot check this: only brokers know
            /// which streams have commits.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub grow_shards_to: Option<u32>,
            /// Confirms that retention may apply to shards that an older release exempted because they hold commits.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub retention_covers_commits: Option<bool>,
        }
    };
}

// The order of the rows is the order of the stored fields.
stream_settings! {
    /// Whether records without a key use every shard. By default they go to shard 0, and keep their order.
    #[serde(default, skip_serializing_if = "is_default")]
    spread_keyless: bool = false;

    /// When records are flushed to disk. The default is `on_commit`.
    #[serde(default = "periodic")]
    sync: SyncMode = SyncMode::OnCommit;

    /// How an in-memory stream treats a slow reader. The default is `drop_new`.
    #[serde(default)]
    overflow: Overflow = Overflow::DropNew;

    /// The cleanup policy for old records. The default is `delete`.
    #[serde(default)]
    cleanup: Cleanup = Cleanup::Delete;

    /// The clock that timestamps records from Kafka clients. The default is `create`.
    #[serde(default, skip_serializing_if = "is_default")]
    timestamps: Timestamps = Timestamps::Create;

    /// The largest record in bytes, key and headers included. The default is 1 MiB.
    max_record_bytes: u32 = RECORD_BYTES_DEFAULT as u32;
}

impl StreamRecord {
    /// The stream's full name.
    #[must_use]
    pub fn id(&self) -> StreamId {
        StreamId {
            tenant: self.tenant_id.clone(),
            namespace: self.namespace.clone(),
            stream: self.stream.clone(),
        }
    }

    /// Reads the compaction settings from the topic's Kafka settings.
    #[must_use]
    pub fn compaction(&self) -> CompactionSettings {
        let [tombstones, min_lag, max_lag, segment, ratio] =
            COMPACTION_SETTINGS.map(|name| self.kafka_configs.get(name));
        let number = |text: Option<&String>| text?.parse().ok();
        let ratio = ratio
            .and_then(|it| it.parse::<f64>().ok())
            .filter(|it| (0.0..=1.0).contains(it));
        CompactionSettings {
            delete_retention_ms: number(tombstones),
            min_lag_ms: number(min_lag).filter(|it| *it > 0),
            max_lag_ms: number(max_lag),
            segment_ms: number(segment),
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "it is from 0 to 100"
            )]
            dirty_percent: ratio.map(|it| (it * 100.0).round() as u8),
        }
    }
}

/// What makes a stream a queue. Retention never removes a queue's unfinished jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QueueSettings {
    /// The group that runs the jobs.
    pub group: String,
    /// How long a job is known after its end, in milliseconds.
    pub keep_ms: u64,
    /// Whether the records of finished jobs are then removed. If the stream has an age limit, they stay that long.
    pub removes_finished: bool,
}

/// The topic settings that brokers read from [`StreamRecord::kafka_configs`], because no stream setting matches them.
pub const COMPACTION_SETTINGS: [&str; 5] = [
    "delete.retention.ms",
    "min.compaction.lag.ms",
    "max.compaction.lag.ms",
    "segment.ms",
    "min.cleanable.dirty.ratio",
];

/// The values of [`COMPACTION_SETTINGS`]. `None` means the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionSettings {
    /// How long compaction keeps a tombstone, from the pass that first meets it.
    pub delete_retention_ms: Option<u64>,
    /// Younger records are not compacted.
    pub min_lag_ms: Option<u64>,
    /// An uncompacted record of this age causes a pass.
    pub max_lag_ms: Option<u64>,
    /// With an uncompacted record of this age, no log is too small for a pass.
    pub segment_ms: Option<u64>,
    /// How much of a log must be uncompacted for a pass.
    pub dirty_percent: Option<u8>,
}
