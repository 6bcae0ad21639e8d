//! Serves stream shards: their records, producers, commits, retention and compaction.

mod compact;
mod drops;
pub(crate) mod log_start;
pub(crate) mod marker;
mod open;
mod producer_snapshot;
pub(crate) mod producers;
mod retained;
mod retention;
pub(crate) mod shard;
mod sift;
pub(crate) mod state_snapshot;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use felix_engine::Overflow;
use felix_engine::keyed::OnceBounds;
use felix_engine::state::StateFold;
use felix_journal::{DiskError, RetentionPolicy, SyncMode, data_dir};
use felix_meta::{Cleanup, ResourceId};
use felix_model::{Incarnation, Offset, Routing, ShardIndex, StreamId};
use metrics::Gauge;

use self::marker::{Marked, Marker};
use self::retention::{RETENTION_SUSPENDED, has_uncovered_commits};
use self::shard::StreamActor;
use super::handle::Handle;
use super::log::{LogSpec, RecoveryError, Store};
use super::open_failed::OpenFailed;
use super::registry::Registry;
use super::spec::{OnDisk, Spec};
use super::standby::{Followed, Standby};
use super::work_queue::timers::Timers;
use crate::clock::now;
use crate::metrics::Metrics;

/// What the catalogue says about a stream, as far as serving it goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamSpec {
    pub(crate) id: StreamId,
    pub(crate) incarnation: Incarnation,
    pub(crate) shards: u32,
    pub(crate) routing: Routing,
    pub(crate) max_record_bytes: u32,
    /// Whose time records of the Kafka protocol have.
    pub(crate) timestamps: felix_meta::Timestamps,
    /// An operator has confirmed that retention may remove commits from an older release.
    pub(crate) retention_covers_commits: bool,
    pub(crate) kind: Kind,
}

/// Where a stream's records are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Durable {
        sync: SyncMode,
        retention: RetentionPolicy,
        /// Retention, or compaction in its stead.
        cleanup: Cleanup,
    },
    Memory {
        overflow: Overflow,
    },
}

/// The streams that this broker serves.
pub(crate) type Streams = Registry<StreamSpec>;

/// One stream in service.
pub(crate) type StreamHandle = Handle<StreamSpec>;

impl Spec for StreamSpec {
    const NOUN: &'static str = "stream";
    type Id = StreamId;
    type Shard = StreamActor;
    type PerShard = SideFiles;
    type Common = Background;

    fn id(&self) -> &StreamId {
        &self.id
    }

    fn resource(&self) -> ResourceId {
        ResourceId::Stream(self.id.clone())
    }

    fn logs(streams: &Streams, spec: &Self, shard: ShardIndex) -> Result<Vec<LogSpec>, OpenFailed> {
        Ok(vec![
            streams.log_spec(spec, shard)?,
            streams.group_log_spec(spec, shard)?,
        ])
    }

    fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    fn shards(&self) -> u32 {
        self.shards
    }

    fn sync(&self) -> Option<SyncMode> {
        match self.kind {
            Kind::Durable { sync, .. } => Some(sync),
            Kind::Memory { .. } => None,
        }
    }

    fn segment_bytes(&self) -> u64 {
        felix_journal::limits::SEGMENT_BYTES
    }

    fn directory(&self, root: &Path, shard: ShardIndex) -> PathBuf {
        data_dir::log_dir(root, &self.id, self.incarnation, shard)
    }

    fn label(id: &StreamId) -> String {
        id.to_string()
    }

    fn open_gauge(metrics: &Metrics) -> &Gauge {
        &metrics.shards_open
    }

    fn on_disk(store: &Store) -> Result<Vec<OnDisk<StreamId>>, DiskError> {
        let logs = data_dir::logs(store.disk.as_ref(), &store.root)?;
        let logs = logs.into_iter().map(|log| OnDisk {
            id: log.stream,
            incarnation: log.incarnation,
            shard: log.shard,
            directory: log.dir,
        });
        Ok(logs.collect())
    }

    fn recover(
        streams: &Arc<Streams>,
        handle: &Arc<StreamHandle>,
        shard: ShardIndex,
    ) -> Result<Arc<StreamActor>, RecoveryError> {
        streams.recover(handle, shard)
    }

    fn follow(
        streams: &Streams,
        handle: &StreamHandle,
        shard: ShardIndex,
        replica: Followed<'_>,
    ) -> Result<(), RecoveryError> {
        let (store, files) = (
            streams.store()?,
            handle.state(shard).ok_or("no such shard")?,
        );
        let directory = handle.spec().directory(&store.root, shard);
        producer_snapshot::save_follower(
            store,
            &directory,
            replica,
            &mut super::lock(&files.producers_saved),
        )?;
        if Marker::Commits.is_at(store, &directory) {
            let empty = || StateFold::new(OnceBounds::default());
            files
                .standby
                .advance(replica, empty, state_snapshot::apply)?;
        }
        Ok(())
    }

    fn snapshot(streams: &Streams, handle: &StreamHandle, shard: ShardIndex, actor: &StreamActor) {
        streams.save_state(handle, shard, actor);
        streams.save_producers(handle, shard, actor);
    }

    fn remark(&self, actor: &StreamActor) -> Option<String> {
        (self.has_bounds() && has_uncovered_commits(self, actor))
            .then(|| RETENTION_SUSPENDED.to_owned())
    }
}

/// Guards the files beside a shard's log.
#[derive(Debug, Default)]
pub(crate) struct SideFiles {
    /// Held while the state snapshot is written.
    saving: Mutex<()>,
    /// How far the producer snapshot reaches. Held while that is read or written.
    producers_saved: Mutex<Offset>,
    /// The start of the shard when it was last sifted.
    sifted_to: Mutex<Offset>,
    marked: Marked,
    standby: Standby<StateFold>,
}

/// State of the background work on streams.
#[derive(Debug, Default)]
pub(crate) struct Background {
    pub(crate) timers: Arc<Timers>,
    drops: drops::Drops,
    /// Streams whose compaction failed, and when.
    not_compacted: Mutex<HashMap<(StreamId, u32), Instant>>,
}

impl Streams {
    /// Lets appends that wait for slow readers time out.
    pub(crate) fn time_out(&self) {
        let now = now();
        for (_, _, actor) in self.open_shards_of(|spec| spec.sync().is_none()) {
            if actor.next_timeout().is_some_and(|due| due <= now) {
                actor.timeout();
            }
        }
    }
}
