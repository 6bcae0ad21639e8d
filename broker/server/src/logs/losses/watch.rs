//! Looks for data losses that no request would reveal: in idle unreplicated shards, and after changes of leader.

use std::sync::Arc;

use felix_replication::{LogId, Shortfall};

use crate::logs::cluster::{Role, ShardKey, is_replicated};
use crate::logs::log::Store;
use crate::logs::registry::spec::Spec;
use crate::logs::registry::{OpenShard, Registry};

impl<S: Spec> Registry<S> {
    /// Reopens the unreplicated shards whose files were removed or truncated, so that recovery finds what they have
    /// lost. Blocking.
    pub(crate) fn watch_single_copies(self: &Arc<Self>) {
        for OpenShard {
            handle,
            shard,
            actor,
        } in self.open_shards_of(|spec| spec.sync().is_some())
        {
            if actor.log().is_none_or(|log| log.is_replicated()) {
                continue;
            }
            let mut logs = [actor.log(), actor.group_log()].into_iter().flatten();
            if let Some(file) = logs.find_map(|log| log.reader().changed_segment()) {
                self.reopen_if(&handle, shard, move |open| {
                    let is_open = Arc::ptr_eq(open, &actor);
                    if is_open {
                        tracing::error!(file = %file.display(), "a segment file was removed or truncated; reopening its shard");
                    }
                    is_open
                });
            }
        }
    }

    /// Opens an unreplicated shard that this broker held before it restarted, even if its directory is gone. `spec` is
    /// the catalogue's current entry for the stream or cache.
    pub(crate) async fn open_single_copy(
        self: &Arc<Self>,
        log: &LogId,
        key: &ShardKey,
        spec: Option<S>,
    ) {
        let store = &self.store;
        let cluster = self.cluster();
        let catalogue = cluster.catalogue.current();
        let assignment = key.assignment(&catalogue);
        let has_left = assignment.is_some_and(|it| it.leader != cluster.me || is_replicated(it));
        match spec.filter(|spec| spec.key(key.shard) == *key && !has_left) {
            Some(spec) if self.role(&spec, key.shard).ok() == Some(Role::Alone) => {
                // Ignore the result, because `open` logs a failure and adds it to the shard listing.
                let _ = self.open(&self.handle(spec), key.shard).await;
            }
            Some(_) => {}
            None => drop(store.single_copies.forget(log)),
        }
    }
}

impl Store {
    /// The unreplicated logs on this broker, each with its shard.
    pub(crate) fn single_copies(&self) -> Vec<(LogId, ShardKey)> {
        let ids = self.single_copies.ids().into_iter();
        ids.filter_map(|id| ShardKey::of_log(&id).map(|(key, _)| (Arc::clone(&id), key)))
            .collect()
    }

    /// Saves the end offsets of the unreplicated logs. Blocking.
    pub(crate) fn save_single_copies(&self) {
        if self.single_copies.save() {
            self.cluster.replicas.note_single_copies();
        }
    }

    /// Lists this broker's data losses, after recording any new ones. New losses come from restoring the disk, or are
    /// found when this broker takes over as a shard's leader. Blocking.
    pub(crate) fn list_losses(&self) -> Vec<String> {
        let cluster = &self.cluster;
        let mut restored = cluster.restored_single_copies();
        for (log, shortfall) in cluster.replicas.take_shortfalls() {
            if let Shortfall::Lost(offsets) = shortfall {
                self.losses.note_offsets(&log, offsets);
            } else if let Some((key, _)) = ShardKey::of_log(&log)
                    // Record an unconfirmed loss only if this disk was restored. Otherwise the copies are in doubt only
                    // because they moved to another disk or lost power.
                    && cluster.is_restored(&key)
            {
                restored.push(key);
            }
        }
        self.losses.note_restore(&restored);
        self.losses.list()
    }
}
