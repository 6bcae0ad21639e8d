//! Keeps one coordinator for each open shard of an internal stream.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use felix_engine::CloseReason;
use felix_journal::{RetentionPolicy, SyncMode};
use felix_meta::Cleanup;
use felix_model::limits::RECORD_BYTES_MAX;
use felix_model::routing::KAFKA_GROUP_SHARDS;
use felix_model::{Incarnation, Routing, ShardIndex, StreamId};
use felix_wire::error::Failure;
use parking_lot::Mutex;

use super::{Driver, StateMachine};
use crate::errors::closed;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{Kind, StreamHandle, StreamSpec, Streams};

/// The spec of `_groups` or `_transactions`. These internal streams belong to no tenant, and clients cannot name them.
pub(crate) fn internal_spec(id: StreamId) -> StreamSpec {
    StreamSpec {
        id,
        incarnation: Incarnation(1),
        shards: KAFKA_GROUP_SHARDS,
        routing: Routing::Modulo,
        spread_keyless: false,
        first_added_shard: None,
        max_record_bytes: u32::try_from(RECORD_BYTES_MAX).unwrap_or(u32::MAX),
        timestamps: felix_meta::Timestamps::default(),
        retention_covers_commits: false,
        local_retention: None,
        may_have_history: false,
        compaction: felix_meta::CompactionSettings::default(),
        is_finalized: false,
        retention_held_until: None,
        holds_schedules: false,
        quota_bytes: None,
        queue: None,
        kind: Kind::Durable {
            sync: SyncMode::OnCommit,
            retention: RetentionPolicy::default(),
            cleanup: Cleanup::Compact,
        },
    }
}

/// A coordinator, and the open shard from which it was replayed.
struct Attachment<M: StateMachine> {
    stream: Weak<StreamActor>,
    coordinator: Arc<Driver<M>>,
}

/// The coordinators of one internal stream.
pub(crate) struct Attached<M: StateMachine> {
    id: StreamId,
    handle: OnceLock<Arc<StreamHandle>>,
    shards: Mutex<BTreeMap<ShardIndex, Attachment<M>>>,
    opening: tokio::sync::Mutex<()>,
}

impl<M: StateMachine> Attached<M> {
    pub(in crate::logs) fn new(id: StreamId) -> Self {
        Self {
            id,
            handle: OnceLock::new(),
            shards: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
        }
    }

    /// The internal stream.
    pub(crate) fn handle(&self, streams: &Arc<Streams>) -> &Arc<StreamHandle> {
        let spec = || internal_spec(self.id.clone());
        self.handle.get_or_init(|| streams.handle(spec()))
    }

    /// The coordinator of an open shard. Each time the shard is opened, `replay` makes a new one.
    pub(in crate::logs) async fn get_or_replay(
        &self,
        streams: &Arc<Streams>,
        shard: ShardIndex,
        actor: &Arc<StreamActor>,
        replay: impl Future<Output = Result<Arc<Driver<M>>, Failure>>,
    ) -> Result<Arc<Driver<M>>, Failure> {
        let opened = Arc::downgrade(actor);
        let current = || {
            let shards = self.shards.lock();
            let Attachment { coordinator, .. } =
                shards.get(&shard).filter(|it| it.stream.ptr_eq(&opened))?;
            Some(Arc::clone(coordinator))
        };
        if let Some(coordinator) = current() {
            return Ok(coordinator);
        }
        // The lock prevents two coordinators for one shard. Each would miss the other's writes.
        let _opening = self.opening.lock().await;
        if let Some(coordinator) = current() {
            return Ok(coordinator);
        }
        // Check that the shard is open both before and after the replay. A coordinator that
        // attaches to a closing shard would never learn that the shard has closed.
        let check = || match is_open(self.handle(streams), shard, &opened) {
            true => Ok(()),
            false => Err(closed(CloseReason::Reopening)),
        };
        check()?;
        let coordinator = replay.await?;
        check()?;
        let attachment = Attachment {
            stream: opened,
            coordinator: Arc::clone(&coordinator),
        };
        self.shards.lock().insert(shard, attachment);
        Ok(coordinator)
    }

    /// The coordinators whose shards are still open.
    pub(crate) fn open(&self) -> Vec<Arc<Driver<M>>> {
        let mut shards = self.shards.lock();
        let handle = self.handle.get();
        shards.retain(|shard, it| handle.is_some_and(|handle| is_open(handle, *shard, &it.stream)));
        shards
            .values()
            .map(|it| Arc::clone(&it.coordinator))
            .collect()
    }
}

fn is_open(handle: &StreamHandle, shard: ShardIndex, opened: &Weak<StreamActor>) -> bool {
    let actor = handle.open_actor(shard);
    actor.is_some_and(|actor| Arc::downgrade(&actor).ptr_eq(opened))
}

impl<M: StateMachine> std::fmt::Debug for Attached<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Attached").field(&self.id).finish()
    }
}
