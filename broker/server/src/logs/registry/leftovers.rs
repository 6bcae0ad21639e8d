//! Closes streams and caches that left the catalogue, and checks the data directory at start.
//!
//! Files are removed only when the catalogue records a deletion. A name can also vanish because the control plane was
//! restored from a backup, or because the broker follows the wrong control plane.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_engine::CloseReason;
use felix_journal::durable;
use felix_meta::{Catalogue, ResourceId};
use felix_model::ShardIndex;

use super::handle::Handle;
use super::spec::Spec;
use super::{Files, Registry};
use crate::logs::cluster::{Role, ShardKey};

impl<S: Spec> Registry<S> {
    /// Applies new settings to `handles`, and closes the streams or caches that have left the
    /// catalogue. `find` looks up a name.
    pub(crate) fn follow_catalogue(
        self: &Arc<Self>,
        handles: impl IntoIterator<Item = Arc<Handle<S>>>,
        before: &Catalogue,
        after: &Catalogue,
        find: impl Fn(&Catalogue, &S::Id) -> Option<S>,
    ) {
        for handle in handles {
            let known = handle.spec();
            let is_known = |spec: &S| spec.incarnation() == known.incarnation();
            let now = find(after, known.id());
            if !now.as_ref().is_some_and(is_known) {
                if after
                    .cluster()
                    .was_deleted(&known.resource(), known.incarnation())
                {
                    self.remove_handle(&handle, Files::Remove);
                } else if find(before, known.id()).as_ref().is_some_and(is_known) {
                    tracing::warn!(name = %known.id(), "a {} left the catalogue without being deleted; its files are kept", S::NOUN);
                    self.remove_handle(&handle, Files::Keep);
                }
            }
            drop(now.map(|spec| self.handle(spec)));
        }
    }

    fn remove_handle(self: &Arc<Self>, handle: &Arc<Handle<S>>, files: Files) {
        let spec = handle.spec();
        let mut handles = self.handles.lock();
        if handles
            .get(spec.id())
            .is_some_and(|current| Arc::ptr_eq(current, handle))
        {
            handles.remove(spec.id());
            self.end(handle, files);
        }
    }

    /// Ends the readers and closes the shards.
    pub(in crate::logs) fn end(self: &Arc<Self>, handle: &Arc<Handle<S>>, files: Files) {
        handle.set_gone();
        for (_, actor) in handle.open_actors() {
            drop(actor.close(CloseReason::Deleted));
        }
        let registry = Arc::clone(self);
        let handle = Arc::clone(handle);
        self.runtime.spawn(async move {
            let spec = handle.spec();
            for shard in handle.indexes() {
                let _opening = handle.opening(shard).await;
                registry.close(&handle, shard, CloseReason::Deleted).await;
                let key = spec.key(shard);
                registry.store.forget_single_copy(&key);
                let cluster = registry.cluster();
                cluster.lease.release(&key);
                cluster.stop_replicating(&key).await;
                if files == Files::Remove {
                    cluster.forget(&key).await;
                }
            }
            if files == Files::Remove {
                let log = spec.directory(&registry.store.root, ShardIndex::ZERO);
                registry.remove_deleted(&log).await;
            }
        });
    }

    /// Removes all shards of the deleted stream or cache that a log belongs to.
    async fn remove_deleted(&self, log: &Path) {
        if let Some(directory) = log.parent().and_then(Path::parent) {
            self.remove_tree(directory.to_owned()).await;
        }
    }

    /// Removes a directory with its contents, and returns whether it is gone.
    pub(in crate::logs) async fn remove_tree(&self, directory: PathBuf) -> bool {
        let store = Arc::clone(&self.store);
        let removal = tokio::task::spawn_blocking(move || {
            match durable::remove_tree(store.disk.as_ref(), &directory) {
                Err(error) if !error.is_missing() => {
                    tracing::warn!(%error, "files that are no longer needed could not be removed");
                    false
                }
                Ok(()) | Err(_) => true,
            }
        });
        removal.await.unwrap_or(false)
    }

    /// Opens every shard on disk, so that damage is found at startup. Removes the shards that were deleted while the
    /// broker was down. Returns the number of logs that the catalogue does not know.
    pub(crate) async fn verify_all(
        self: &Arc<Self>,
        catalogue: &Catalogue,
        find: impl Fn(&Catalogue, &S::Id) -> Option<S>,
        resource: fn(S::Id) -> ResourceId,
    ) -> u32 {
        let store = Arc::clone(&self.store);
        let walk = tokio::task::spawn_blocking(move || {
            S::on_disk(&store)
                .inspect_err(|error| tracing::error!(%error, "the data directory cannot be listed"))
        });
        let Ok(Ok(logs)) = walk.await else { return 0 };
        let mut orphans = 0;
        for found in logs {
            let spec =
                find(catalogue, &found.id).filter(|spec| spec.incarnation() == found.incarnation);
            if let Some(spec) = spec {
                // Open only unreplicated shards, because replicas open their own logs. Ignore the result, because
                // `open` logs any damage and adds it to the shard listing.
                if self.role(&spec, found.shard).ok() == Some(Role::Alone) {
                    let _ = self.open(&self.handle(spec), found.shard).await;
                }
                continue;
            }
            let name = S::label(&found.id);
            let incarnation = found.incarnation.0;
            let shard = found.shard.0;
            let key = ShardKey {
                resource: resource(found.id),
                incarnation: found.incarnation,
                shard: found.shard,
            };
            if catalogue
                .cluster()
                .was_deleted(&key.resource, key.incarnation)
            {
                tracing::info!(
                    name,
                    incarnation,
                    shard,
                    "removing a log that was deleted while this broker was down"
                );
                self.cluster().forget(&key).await;
                self.remove_deleted(&found.directory).await;
            } else {
                tracing::warn!(
                    name,
                    incarnation,
                    shard,
                    "orphan: the catalogue does not know this log; it is kept"
                );
                orphans += 1;
            }
        }
        orphans
    }
}
