//! Tells the registry how to find, open and follow the shards of a stream.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use felix_engine::keyed::OnceBounds;
use felix_engine::state::StateFold;
use felix_journal::{DiskError, SyncMode, data_dir};
use felix_meta::ResourceId;
use felix_model::{Incarnation, Offset, ShardIndex, StreamId};
use metrics::Gauge;
use parking_lot::Mutex;

use super::marker::{self, Marked};
use super::producers::snapshot;
use super::retention::has_uncovered_commits;
use super::shard::{Stream, StreamActor};
use super::{Kind, StreamHandle, StreamSpec, Streams, drops, state_snapshot};
use crate::logs::cluster::standby::{FollowerLog, Standby};
use crate::logs::groups::post::SharePost;
use crate::logs::log::{LogSpec, RecoveryError, Store};
use crate::logs::registry::open_failed::OpenFailed;
use crate::logs::registry::spec::{OnDisk, Spec};
use crate::metrics::Metrics;

impl Spec for StreamSpec {
    const NOUN: &'static str = "stream";
    type Id = StreamId;
    type Machine = Stream;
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
        replica: FollowerLog<'_>,
    ) -> Result<(), RecoveryError> {
        let store = &streams.store;
        let files = handle.state(shard).ok_or("no such shard")?;
        let directory = handle.spec().directory(&store.root, shard);
        snapshot::save_follower(
            store,
            &directory,
            replica,
            &mut files.producers_saved.lock(),
        )?;
        if marker::exists(store, &directory) {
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

    fn is_retention_suspended(&self, actor: &StreamActor) -> bool {
        self.has_bounds() && has_uncovered_commits(self, actor)
    }
}

/// Guards the files beside a shard's log.
#[derive(Debug, Default)]
pub(crate) struct SideFiles {
    /// Held while the state snapshot is written.
    pub(super) saving: Mutex<()>,
    /// The offset that the producer snapshot covers. Locked while the snapshot is read or written.
    pub(super) producers_saved: Mutex<Offset>,
    /// The start offset up to which the log was last compacted by `sift`.
    pub(super) sifted_to: Mutex<Offset>,
    pub(super) marked: Marked,
    pub(super) standby: Standby<StateFold>,
}

/// State of the background work on streams.
#[derive(Debug, Default)]
pub(crate) struct Background {
    pub(super) drops: drops::Drops,
    pub(super) uploads: super::history::Uploads,
    pub(crate) share_post: SharePost,
    pub(crate) quotas: super::quota::StreamQuotas,
    /// Streams whose compaction failed, and when.
    pub(super) not_compacted: Mutex<HashMap<(StreamId, u32), Instant>>,
}
