//! Holds the settings and the open shards of one stream or cache.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use felix_model::{Generation, ShardIndex};
use felix_wire::error::{Code, Failure};
use parking_lot::{Mutex, RwLock};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::spec::{Actor, Spec};
use crate::logs::cluster::lease::Tenure;

/// One incarnation of a stream or cache. Requests may reuse the handle until `is_gone` returns
/// true.
#[derive(Debug)]
pub(crate) struct Handle<S: Spec> {
    spec: RwLock<Arc<S>>,
    gone: AtomicBool,
    is_in_memory: bool,
    slots: Slots<S>,
    /// Counts the calls of `next_shard`.
    turns: AtomicU32,
}

/// A list that can grow while its items are borrowed.
#[derive(Debug)]
struct Slots<S: Spec> {
    first: Box<[Slot<S>]>,
    added: OnceLock<Box<Self>>,
}

impl<S: Spec> Slots<S> {
    fn new(count: usize) -> Self {
        let slot = |_| Slot {
            actor: RwLock::default(),
            opening: tokio::sync::Mutex::default(),
            open_failure: Mutex::default(),
            admitted: crate::logs::tracker(),
            generation: AtomicU32::default(),
            revision: AtomicU64::default(),
            state: S::PerShard::default(),
        };
        Self {
            first: (0..count).map(slot).collect(),
            added: OnceLock::new(),
        }
    }

    fn grow_to(&self, count: usize) {
        if let more @ 1.. = count.saturating_sub(self.first.len()) {
            self.added
                .get_or_init(|| Box::new(Self::new(more)))
                .grow_to(more);
        }
    }

    fn get(&self, index: usize) -> Option<&Slot<S>> {
        self.first
            .get(index)
            .or_else(|| self.added.get()?.get(index - self.first.len()))
    }
}

#[derive(Debug)]
struct Slot<S: Spec> {
    actor: RwLock<Option<Arc<Actor<S>>>>,
    opening: tokio::sync::Mutex<()>,
    /// The error from the last attempt to open the shard, if that failed.
    open_failure: Mutex<Option<String>>,
    admitted: TaskTracker,
    /// The generation in which this broker leads the shard. This field and `revision` form a [`Tenure`], which only
    /// in-memory shards in a cluster use.
    generation: AtomicU32,
    revision: AtomicU64,
    state: S::PerShard,
}

/// One request's access to an open shard. A planned change of leader waits until this is dropped. Keep it until the
/// request has reached the shard, and do not open a shard while holding it.
#[derive(Debug)]
pub(crate) struct Admission<T> {
    pub(crate) actor: Arc<T>,
    pub(crate) token: TaskTrackerToken,
}

impl<T> Admission<T> {
    /// A closure that calls this keeps the whole admission, whereas one that names the field would keep only the actor.
    pub(crate) const fn actor(&self) -> &Arc<T> {
        &self.actor
    }
}

impl<S: Spec> Handle<S> {
    pub(in crate::logs) fn new(spec: S) -> Arc<Self> {
        Arc::new(Self {
            gone: AtomicBool::new(false),
            turns: AtomicU32::new(0),
            is_in_memory: spec.sync().is_none(),
            slots: Slots::new(spec.shards() as usize),
            spec: RwLock::new(Arc::new(spec)),
        })
    }

    pub(crate) fn spec(&self) -> Arc<S> {
        Arc::clone(&self.spec.read())
    }

    /// Whether the stream or cache was deleted or recreated, so that a request must look its name up again.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    pub(super) fn set_spec(&self, spec: S) {
        self.slots.grow_to(spec.shards() as usize);
        *self.spec.write() = Arc::new(spec);
    }

    pub(super) fn set_gone(&self) {
        self.gone.store(true, Ordering::Release);
    }

    /// Returns each of `shards` shards in turn.
    pub(crate) fn next_shard(&self, shards: u32) -> ShardIndex {
        ShardIndex(self.turns.fetch_add(1, Ordering::Relaxed) % shards.max(1))
    }

    /// Checks a shard number that a client sent.
    pub(crate) fn index(&self, shard: u32) -> Result<ShardIndex, Failure> {
        if self.slots.get(shard as usize).is_some() {
            return Ok(ShardIndex(shard));
        }
        let noun = S::NOUN;
        let shards = self.spec().shards();
        let message = format!("shard {shard} is out of range: the {noun} has {shards} shards");
        Err(Failure::new(Code::InvalidRequest, message))
    }

    /// The shard, if it is open.
    pub(crate) fn open_actor(&self, shard: ShardIndex) -> Option<Arc<Actor<S>>> {
        let actor = self.slot(shard)?.actor.read();
        actor.clone()
    }

    /// Admits a request, unless `actor` was closed meanwhile.
    pub(super) fn admit(
        &self,
        shard: ShardIndex,
        actor: Arc<Actor<S>>,
    ) -> Option<Admission<Actor<S>>> {
        let slot = self.slot(shard)?;
        let token = slot.admitted.token();
        let current = slot.actor.read();
        Arc::ptr_eq(current.as_ref()?, &actor).then_some(Admission { actor, token })
    }

    /// Waits until every admitted request has reached the shard.
    pub(super) async fn admitted(&self, shard: ShardIndex) {
        if let Some(slot) = self.slot(shard) {
            slot.admitted.wait().await;
        }
    }

    pub(in crate::logs) fn open_failure(&self, shard: ShardIndex) -> Option<String> {
        self.slot(shard)?.open_failure.lock().clone()
    }

    pub(super) fn set_open_failure(&self, shard: ShardIndex, error: Option<String>) {
        if let Some(slot) = self.slot(shard) {
            *slot.open_failure.lock() = error;
        }
    }

    pub(in crate::logs) fn is_in_memory(&self) -> bool {
        self.is_in_memory
    }

    pub(in crate::logs) fn tenure(&self, shard: ShardIndex) -> Tenure {
        self.slot(shard)
            .map_or_else(Tenure::default, |slot| Tenure {
                generation: Generation(slot.generation.load(Ordering::Acquire)),
                revision: slot.revision.load(Ordering::Acquire),
            })
    }

    pub(in crate::logs) fn set_tenure(&self, shard: ShardIndex, tenure: Tenure) {
        if let Some(slot) = self.slot(shard) {
            slot.generation
                .store(tenure.generation.0, Ordering::Release);
            slot.revision.store(tenure.revision, Ordering::Release);
        }
    }

    pub(in crate::logs) fn open_actors(&self) -> Vec<(ShardIndex, Arc<Actor<S>>)> {
        self.indexes()
            .filter_map(|shard| Some((shard, self.open_actor(shard)?)))
            .collect()
    }

    /// Takes the lock under which a shard is opened and closed.
    pub(in crate::logs) async fn opening(
        &self,
        shard: ShardIndex,
    ) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        Some(self.slot(shard)?.opening.lock().await)
    }

    pub(in crate::logs) fn state(&self, shard: ShardIndex) -> Option<&S::PerShard> {
        Some(&self.slot(shard)?.state)
    }

    pub(crate) fn indexes(&self) -> impl Iterator<Item = ShardIndex> + use<S> {
        (0..self.spec().shards()).map(ShardIndex)
    }

    fn slot(&self, shard: ShardIndex) -> Option<&Slot<S>> {
        self.slots.get(shard.0 as usize)
    }

    pub(in crate::logs) fn replace(
        &self,
        shard: ShardIndex,
        actor: Option<Arc<Actor<S>>>,
    ) -> Option<Arc<Actor<S>>> {
        let mut current = self.slot(shard)?.actor.write();
        std::mem::replace(&mut *current, actor)
    }
}
