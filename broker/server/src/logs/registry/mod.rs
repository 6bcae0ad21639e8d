//! Opens, reopens and closes the shards of streams and caches.
//!
//! A replicated shard opens when this broker becomes its leader. Any other shard opens on first
//! use. Each shard has one lock for opening and closing, so its log is never open twice.

pub(super) mod backup_holds;
pub(crate) mod handle;
mod leftovers;
mod listing;
pub(crate) mod open_failed;
pub(crate) mod spec;

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use felix_engine::CloseReason;
use felix_model::ShardIndex;
use parking_lot::Mutex;

use self::handle::{Admission, Handle};
use self::open_failed::OpenFailed;
use self::spec::{Actor, Spec};
use super::driver::timers::Timers;
use super::log::{LogSpec, RecoveredLog, RecoveryError, Store};
use crate::metrics::Metrics;

/// The first pause before a closed shard is opened again.
const REOPEN_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest such pause.
const REOPEN_PAUSE_MAX: Duration = Duration::from_secs(30);

/// How long a planned close of a shard waits for admitted requests to reach the shard.
const ADMITTED_WAIT: Duration = Duration::from_secs(2);

/// Whether to keep the files of a stream or cache that left the catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    Keep,
    Remove,
}

/// An open shard with its stream or cache.
#[derive(Clone)]
pub(crate) struct OpenShard<S: Spec> {
    pub(crate) handle: Arc<Handle<S>>,
    pub(crate) shard: ShardIndex,
    pub(crate) actor: Arc<Actor<S>>,
}

/// All streams, or all caches, that this broker serves.
#[derive(Debug)]
pub(crate) struct Registry<S: Spec> {
    pub(crate) store: Arc<Store>,
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) timers: Arc<Timers>,
    pub(crate) common: S::Common,
    pub(super) handles: Mutex<HashMap<S::Id, Arc<Handle<S>>>>,
    stopping: AtomicBool,
}

impl<S: Spec> Registry<S> {
    pub(crate) fn new(store: Arc<Store>, metrics: Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self {
            store,
            runtime: tokio::runtime::Handle::current(),
            metrics,
            timers: Arc::default(),
            common: S::Common::default(),
            handles: Mutex::default(),
            stopping: AtomicBool::new(false),
        })
    }

    /// Returns the handle for `spec` and applies changed settings. If `spec` has a newer incarnation, the older
    /// incarnation is deleted.
    pub(crate) fn handle(self: &Arc<Self>, spec: S) -> Arc<Handle<S>> {
        let mut handles = self.handles.lock();
        if let Some(handle) = handles.get(spec.id()) {
            let known = handle.spec();
            // The request may have read the catalogue just before it changed, so `spec` may be outdated.
            if *known == spec
                || (known.incarnation(), known.shards()) > (spec.incarnation(), spec.shards())
            {
                return Arc::clone(handle);
            }
            if known.incarnation() == spec.incarnation() {
                // Reopen only if the sync mode changed. Reopening an in-memory shard would lose its
                // data, so its new settings apply at the next start.
                let reopen = known.sync() != spec.sync();
                handle.set_spec(spec);
                handle
                    .indexes()
                    .for_each(|shard| self.reconcile(handle, shard));
                if reopen {
                    for (shard, actor) in handle.open_actors() {
                        // Leave replicated shards to `reconcile`, which must close them before it updates their
                        // replicas.
                        if !actor.leadership().is_replicated() {
                            self.reopen_if(handle, shard, move |open| Arc::ptr_eq(open, &actor));
                        }
                    }
                }
                return Arc::clone(handle);
            }
            self.end(handle, Files::Remove);
        }
        let handle = Handle::new(spec);
        handles.insert(handle.spec().id().clone(), Arc::clone(&handle));
        handle
    }

    pub(crate) fn get(&self, id: &S::Id) -> Option<Arc<Handle<S>>> {
        self.handles.lock().get(id).cloned()
    }

    pub(crate) fn handles(&self) -> Vec<Arc<Handle<S>>> {
        self.handles.lock().values().cloned().collect()
    }

    pub(crate) fn open_shards(&self) -> Vec<OpenShard<S>> {
        self.open_shards_of(|_| true)
    }

    /// Calls `compact` for each shard, on as many threads as the journal lets compact at once. Blocking.
    pub(super) fn compact_each(
        &self,
        shards: &[OpenShard<S>],
        compact: impl Fn(&OpenShard<S>) + Sync,
    ) {
        let threads = self.store.journal.compactions();
        crate::cores::spread(shards, threads, |served| {
            if !self.is_stopping() {
                compact(served);
            }
        });
    }

    /// Lists the open shards whose settings match. Frequent tasks use it to avoid visiting thousands of idle shards.
    pub(super) fn open_shards_of(&self, wanted: fn(&S) -> bool) -> Vec<OpenShard<S>> {
        let mut open = Vec::new();
        for handle in self
            .handles()
            .into_iter()
            .filter(|handle| wanted(&handle.spec()))
        {
            for (shard, actor) in handle.open_actors() {
                let handle = Arc::clone(&handle);
                open.push(OpenShard {
                    handle,
                    shard,
                    actor,
                });
            }
        }
        open
    }

    /// Returns the shard, opening it if needed. After an error the next call tries again.
    pub(crate) async fn open(
        self: &Arc<Self>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
    ) -> Result<Arc<Actor<S>>, OpenFailed> {
        match self.served(handle, shard) {
            Some(actor) => Ok(actor),
            None => Box::pin(self.open_when_led(handle, shard)).await,
        }
    }

    fn served(&self, handle: &Handle<S>, shard: ShardIndex) -> Option<Arc<Actor<S>>> {
        let actor = handle.open_actor(shard);
        actor.filter(|_| self.has_lease(handle, shard))
    }

    /// Like [`Registry::admit`], but returns `None` instead of waiting.
    pub(crate) fn try_admit(
        &self,
        handle: &Handle<S>,
        shard: ShardIndex,
    ) -> Option<Admission<Actor<S>>> {
        handle.admit(shard, self.served(handle, shard)?)
    }

    /// Like [`Registry::open`], but also admits a request. A planned change of leader waits for admitted requests
    /// instead of refusing them.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
    ) -> Result<Admission<Actor<S>>, OpenFailed> {
        loop {
            if let Some(admission) = handle.admit(shard, self.open(handle, shard).await?) {
                return Ok(admission);
            }
        }
    }

    async fn open_when_led(
        self: &Arc<Self>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
    ) -> Result<Arc<Actor<S>>, OpenFailed> {
        let began = Instant::now();
        let spec = handle.spec();
        let cluster = self.cluster();
        loop {
            let is_there = !handle.is_gone();
            if is_there {
                let role = || self.role(&spec, shard);
                cluster.wait_for_leader(&spec.key(shard), role).await?;
            }
            // Open in a separate task, so that a client that disconnects cannot cancel it halfway.
            let opening = self
                .runtime
                .spawn(Arc::clone(self).open_once(Arc::clone(handle), shard));
            match opening.await.map_err(|_| OpenFailed::Interrupted)? {
                // The assignment changed while the shard was opening, so try again.
                Err(OpenFailed::NotServed(_)) if is_there && began.elapsed() < cluster.hold => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                opened => return opened,
            }
        }
    }

    async fn open_once(
        self: Arc<Self>,
        handle: Arc<Handle<S>>,
        shard: ShardIndex,
    ) -> Result<Arc<Actor<S>>, OpenFailed> {
        let opening = handle.opening(shard).await;
        // Check this under the shard's lock. Shutdown and deletion take the same lock, so they wait for any open that
        // is already under way.
        if self.is_stopping() {
            return Err(OpenFailed::Stopping);
        }
        if handle.is_gone() || opening.is_none() {
            return Err(OpenFailed::Gone(S::NOUN));
        }
        self.renew_tenure(&handle, shard).await?;
        if let Some(actor) = handle.open_actor(shard) {
            return Ok(actor);
        }
        self.role(&handle.spec(), shard)?;
        let registry = Arc::clone(&self);
        let task_handle = Arc::clone(&handle);
        let recovery =
            tokio::task::spawn_blocking(move || S::recover(&registry, &task_handle, shard));
        let recovered = recovery.await.map_err(|_| OpenFailed::Interrupted)?;
        let actor = recovered
            .map_err(|error| OpenFailed::recovery(S::label(handle.spec().id()), shard, error));
        handle.set_open_failure(shard, actor.as_ref().err().and_then(OpenFailed::cause));
        let actor = actor?;
        handle.replace(shard, Some(Arc::clone(&actor)));
        S::open_gauge(&self.metrics).increment(1.0);
        Ok(actor)
    }

    /// The data log of a durable shard.
    pub(crate) fn log_spec(&self, spec: &S, shard: ShardIndex) -> Result<LogSpec, OpenFailed> {
        Ok(LogSpec {
            id: spec.key(shard).log("data"),
            directory: spec.directory(&self.store.root, shard),
            segment_bytes: spec.segment_bytes(),
            sync: spec.sync().ok_or(OpenFailed::InMemory(S::NOUN))?,
        })
    }

    /// Opens a shard's data log. After a failed write the shard is reopened: only recovery can tell what is on disk.
    pub(super) fn open_log(
        self: &Arc<Self>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
    ) -> Result<RecoveredLog, RecoveryError> {
        let spec = self.log_spec(&handle.spec(), shard)?;
        let role = self.role(&handle.spec(), shard)?;
        let registry = Arc::downgrade(self);
        let handle = Arc::downgrade(handle);
        self.store.open(&spec, role, move || {
            if let (Some(registry), Some(handle)) = (registry.upgrade(), handle.upgrade()) {
                let name = S::label(handle.spec().id());
                tracing::error!(
                    name,
                    shard = shard.0,
                    "a write failed; reopening the shard to recover it"
                );
                registry.reopen_if(&handle, shard, |actor| {
                    actor.log().is_some_and(|log| log.has_failed())
                });
            }
        })
    }

    /// Closes a shard if `stale` returns true for it. Then reopens the shard, so that its schedules and expiry keep
    /// running.
    pub(super) fn reopen_if(
        self: &Arc<Self>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
        stale: impl FnOnce(&Arc<Actor<S>>) -> bool + Send + 'static,
    ) {
        let registry = Arc::clone(self);
        let handle = Arc::clone(handle);
        self.runtime.spawn(async move {
            let opening = handle.opening(shard).await;
            if !handle.open_actor(shard).as_ref().is_some_and(stale) {
                return;
            }
            registry.close(&handle, shard, CloseReason::Reopening).await;
            drop(opening);
            let weak = Arc::downgrade(&registry);
            drop(registry);
            Self::open_again(weak, handle, shard).await;
        });
    }

    /// Tries to open the shard until it succeeds or fails permanently. Holds the registry weakly, so that the broker
    /// can stop meanwhile.
    pub(super) async fn open_again(
        registry: Weak<Self>,
        handle: Arc<Handle<S>>,
        shard: ShardIndex,
    ) {
        let mut pause = REOPEN_PAUSE_MIN;
        loop {
            tokio::time::sleep(pause).await;
            let Some(registry) = registry.upgrade() else {
                return;
            };
            match registry.open(&handle, shard).await {
                Err(error) if error.may_pass() => {
                    tracing::warn!(%error, "a shard cannot be reopened yet")
                }
                Ok(_) | Err(_) => return,
            }
            pause = pause.saturating_mul(2).min(REOPEN_PAUSE_MAX);
        }
    }

    /// Closes a shard and its logs; the caller holds its lock. `false` when a log could not be flushed.
    pub(super) async fn close(
        self: &Arc<Self>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
        reason: CloseReason,
    ) -> bool {
        let Some(actor) = handle.replace(shard, None) else {
            return true;
        };
        S::open_gauge(&self.metrics).decrement(1.0);
        // A planned change of leader or sync mode must not fail any request.
        if reason == CloseReason::Moved || handle.spec().outdates(&actor) {
            let _ = tokio::time::timeout(ADMITTED_WAIT, handle.admitted(shard)).await;
            // Stopping the groups fails any request that still waits for the group log, so let both logs finish their
            // writes. The data log goes first, because its new records can cause more writes to the group log.
            if let (Some(data), Some(groups)) = (actor.log(), actor.group_log()) {
                data.settle().await;
                groups.settle().await;
            }
        }
        let groups_flushed = match actor.stop_groups() {
            Some(log) => log.close().await,
            None => true,
        };
        // Ignore the error, because a dropped sender also means that no write is in flight.
        let _ = actor.close(reason).await;
        // Take the lock to wait for the thread that closed the shard. That thread may still need
        // the log to confirm leadership for its last answers.
        drop(actor.lock());
        let Some(log) = actor.log() else { return true };
        if reason == CloseReason::Stopping {
            let registry = Arc::clone(self);
            let handle = Arc::clone(handle);
            // Ignore a failure. Without a snapshot, the next start replays the log.
            let _ =
                tokio::task::spawn_blocking(move || S::snapshot(&registry, &handle, shard, &actor))
                    .await;
        }
        log.close().await && groups_flushed
    }

    /// Closes every shard for shutdown. Returns how many could not be flushed.
    pub(crate) async fn close_all(self: &Arc<Self>) -> usize {
        // Handles stay in the map, so that a late request finds the same locks and opens nothing.
        self.stopping.store(true, Ordering::SeqCst);
        let mut unflushed = 0;
        for handle in self.handles() {
            for shard in handle.indexes() {
                let _opening = handle.opening(shard).await;
                unflushed += usize::from(!self.close(&handle, shard, CloseReason::Stopping).await);
            }
        }
        unflushed
    }

    /// Whether the broker is shutting down, so that background work should end.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }
}
