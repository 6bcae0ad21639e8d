//! Brings each shard in line with its assignment: starts or stops its replicas, and opens or closes it.

use std::sync::Arc;
use std::time::Duration;

use felix_engine::CloseReason;
use felix_journal::LogReader;
use felix_meta::Assignment;
use felix_model::{Offset, ShardIndex};
use felix_replication::MemberId;

use super::{Cluster, LOG_KINDS, NotServed, Role, ShardKey, is_replicated, sets_of};
use crate::logs::log::LogSpec;
use crate::logs::registry::handle::Handle;
use crate::logs::registry::spec::Spec;
use crate::logs::registry::{OpenShard, Registry};

/// How long to wait for the disk when storing changed replica sets.
const REMEMBER_WAIT: Duration = Duration::from_secs(1);

impl<S: Spec> Registry<S> {
    pub(crate) fn cluster(&self) -> &Arc<Cluster> {
        &self.store.cluster
    }

    pub(crate) fn role(&self, spec: &S, shard: ShardIndex) -> Result<Role, NotServed> {
        let cluster = self.cluster();
        let key = spec.key(shard);
        let role = cluster.role(&key)?;
        if spec.sync().is_none() {
            cluster.tenure(&key)?;
        }
        Ok(role)
    }

    /// Whether this broker has the only copy of a shard, and has never opened it. Opening it would create its files.
    pub(crate) async fn is_unused(&self, handle: &Handle<S>, shard: ShardIndex) -> bool {
        let spec = handle.spec();
        if handle.open_actor(shard).is_some() || self.role(&spec, shard).ok() != Some(Role::Alone) {
            return false;
        }
        let store = Arc::clone(&self.store);
        let list = move || store.disk.list(&spec.directory(&store.root, shard));
        let listed = tokio::task::spawn_blocking(list).await;
        matches!(listed, Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound)
    }

    /// Applies the newest assignment of a shard, in the background.
    pub(crate) fn reconcile(self: &Arc<Self>, handle: &Arc<Handle<S>>, shard: ShardIndex) {
        let cluster = Arc::clone(self.cluster());
        let registry = Arc::clone(self);
        let handle = Arc::clone(handle);
        self.runtime.spawn(async move {
            // Call `seat` before taking the shard's lock. A task that opens or closes the shard may hold that lock
            // while its writes wait for a majority of the old replica set.
            if !handle.is_gone() {
                seat(&cluster, &handle.spec().key(shard)).await;
            }
            let opening = handle.opening(shard).await;
            if handle.is_gone() || registry.is_stopping() {
                return;
            }
            let was_open = handle.open_actor(shard).is_some()
                || cluster.generation(&handle.spec().key(shard)).is_some();
            registry.apply(&cluster, &handle, shard).await;
            drop(opening);
            // Open the shard without waiting for a request, so that schedules, expiry and retention run and damage is
            // found.
            let serves = registry
                .role(&handle.spec(), shard)
                .is_ok_and(|role| was_open || role != Role::Alone);
            if serves
                && registry
                    .open(&handle, shard)
                    .await
                    .is_err_and(|error| error.may_pass())
            {
                let weak = Arc::downgrade(&registry);
                drop(registry);
                Self::open_again(weak, handle, shard).await;
            }
        });
    }

    async fn apply(
        self: &Arc<Self>,
        cluster: &Arc<Cluster>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
    ) {
        let spec = handle.spec();
        let key = spec.key(shard);
        let Some(assignment) = key.assignment(&cluster.catalogue.current()).cloned() else {
            return;
        };
        if handle.is_in_memory() {
            if assignment.leader != cluster.me
                || assignment.generation != handle.tenure(shard).generation
            {
                self.close(handle, shard, CloseReason::Moved).await;
            }
            // Call `tenure` even if its result is not needed. It records when this broker first saw
            // that it leads the shard, which starts the wait for the previous leader's lease to
            // expire.
            if cluster.tenure(&key).is_err() && assignment.leader != cluster.me {
                cluster.lease.release(&key);
            }
            return;
        }
        let newer = cluster.newer_sets(&key, &assignment);
        let is_member = assignment.members().any(|id| id == cluster.me);
        if is_member && newer.is_none() {
            remember(cluster, &key, &assignment).await;
        }
        // Finish the shard's writes first. They would fail once the replicas get a new generation or sync mode.
        if let Some(actor) = handle.open_actor(shard) {
            let opened_as = actor.log().map_or(Role::Alone, |log| log.role());
            let is_outdated = opened_as != Role::Alone && spec.outdates(&actor);
            if is_outdated || cluster.role(&key).ok() != Some(opened_as) {
                self.close(handle, shard, CloseReason::Moved).await;
            }
        }
        if let Some(sets) = newer {
            return cluster.recall(&key, &sets);
        }
        if is_member && is_replicated(&assignment) {
            let logs = S::logs(self, &spec, shard).unwrap_or_default();
            let logs = logs.iter().map(LogSpec::storage).collect();
            self.end_single_copy(&key).await;
            cluster.replicate(&key, logs, &assignment);
            return cluster.hand_to_successor(key);
        }
        if cluster.generation(&key).is_some() {
            cluster.stop_replicating(&key).await;
        }
        if !is_member {
            self.drop_copy(cluster, &spec, &key, &assignment).await;
        }
    }

    /// Checks an unreplicated shard for lost records one last time before it gets replicas. The
    /// replicas will treat whatever remains as the complete log. The shard must be closed.
    async fn end_single_copy(&self, key: &ShardKey) {
        let store = Arc::clone(&self.store);
        let logs = store.forget_single_copy(key);
        let key = key.clone();
        if logs.is_empty() {
            return;
        }
        let check = tokio::task::spawn_blocking(move || {
            if let Some(file) = logs.iter().find_map(LogReader::changed_segment) {
                store.losses.note_segment(&key, &file);
            }
        });
        let _ = check.await;
    }

    /// Removes a shard's files if this broker used to hold a replica and no longer belongs to the replica set.
    async fn drop_copy(
        &self,
        cluster: &Cluster,
        spec: &S,
        key: &ShardKey,
        assignment: &Assignment,
    ) {
        let known = cluster.replicas.sets(&key.log("data"));
        let Some(known) = known.filter(|known| known.contains(MemberId(cluster.me.0))) else {
            return;
        };
        let Ok(LogSpec { mut directory, .. }) = self.log_spec(spec, key.shard) else {
            return;
        };
        directory.pop();
        // A broker that joined the replica set but never received the shard has no files to keep.
        let listed = self.store.disk.list(&directory);
        let is_missing = listed.is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
        if assignment.loss_generation > Some(known.generation) && !is_missing {
            tracing::warn!(directory = %directory.display(), "keeping this shard's old copy until you delete it, because it may hold records that were accepted as lost");
        } else {
            for kind in LOG_KINDS {
                cluster.replicas.note_dropped(&key.log(kind)).await;
            }
            if !self.remove_tree(directory).await {
                return;
            }
        }
        remember(cluster, key, assignment).await;
    }

    /// Whether an open shard may be served without checking the catalogue again.
    pub(in crate::logs) fn has_lease(&self, handle: &Handle<S>, shard: ShardIndex) -> bool {
        !handle.is_in_memory()
            || self.cluster().lease.revision() == Some(handle.tenure(shard).revision)
    }

    /// Checks that the catalogue still assigns an in-memory shard to this broker. The shard restarts empty if another
    /// broker has led it in between.
    pub(in crate::logs) async fn renew_tenure(
        self: &Arc<Self>,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
    ) -> Result<(), NotServed> {
        if handle.is_in_memory() {
            let tenure = self.cluster().tenure(&handle.spec().key(shard))?;
            if tenure.generation != handle.tenure(shard).generation {
                self.close(handle, shard, CloseReason::Moved).await;
            }
            handle.set_tenure(shard, tenure);
        }
        Ok(())
    }

    /// Updates the standby state of a shard whose replica has changed. Blocking.
    pub(crate) fn follow(&self, id: &S::Id, shard: ShardIndex) {
        let Some(handle) = self.get(id).filter(|_| !self.is_stopping()) else {
            return;
        };
        let result = S::follow(self, &handle, shard, &|| self.followed(&handle, shard));
        // A log that was deleted meanwhile needs no leader.
        if let Err(error) = result
            && !handle.is_gone()
        {
            tracing::warn!(name = S::label(id), shard = shard.0, %error, "a follower cannot read its log, so it will take longer to take over as leader");
        }
    }

    fn followed(&self, handle: &Handle<S>, shard: ShardIndex) -> Option<(LogReader, Offset)> {
        if handle.open_actor(shard).is_some() {
            return None;
        }
        let log = handle.spec().key(shard).log("data");
        self.runtime.block_on(self.cluster().replicas.reader(&log))
    }

    /// Asks the replicas of every open shard to confirm that this broker still leads it, even if the shard is idle. A
    /// leader that gets no answer steps down.
    pub(crate) fn confirm_all(&self) {
        for OpenShard { actor, .. } in self.open_shards() {
            if let Some(log) = actor.log() {
                self.runtime
                    .spawn(async move { log.leadership().confirm().await });
            }
        }
    }

    /// Ends the subscriptions to in-memory shards once this broker concludes that the shards have moved elsewhere. It
    /// need not know their new leaders.
    pub(crate) fn close_left_behind(self: &Arc<Self>) {
        if self.cluster().is_left_behind() {
            for OpenShard { handle, shard, .. } in self.open_shards_of(|spec| spec.sync().is_none())
            {
                self.reopen_if(&handle, shard, |_| true);
            }
        }
    }
}

/// Tells a shard's replicas that their set has changed, so that writes stop waiting for the former members.
async fn seat(cluster: &Cluster, key: &ShardKey) {
    let catalogue = cluster.catalogue.current();
    if let Some(assignment) = key.assignment(&catalogue)
        && assignment.joining.is_empty()
        && assignment.replicas.contains(&cluster.me)
        && cluster.generation(key) == Some(assignment.generation)
        && cluster.newer_sets(key, assignment).is_none()
    {
        remember(cluster, key, assignment).await;
        cluster.seat(key, assignment);
    }
}

/// Stores a shard's replica sets if they changed. Writes nothing for a shard that has never been replicated.
async fn remember(cluster: &Cluster, key: &ShardKey, assignment: &Assignment) {
    let log = key.log("data");
    let sets = sets_of(assignment);
    let is_new = match cluster.replicas.sets(&log) {
        Some(known) => !known.same_members(&sets),
        None => is_replicated(assignment),
    };
    if is_new {
        // Wait only briefly. The replica must start even if the disk is failing, so that it can resign as leader.
        let _ = tokio::time::timeout(REMEMBER_WAIT, cluster.replicas.remember(&log, sets)).await;
    }
}
