//! Brings each shard in line with its assignment: starts or stops its replicas, and opens or closes it.

use std::sync::Arc;

use felix_engine::CloseReason;
use felix_journal::durable;
use felix_model::ShardIndex;

use super::cluster::{Cluster, NotServed, Role, is_replicated};
use super::handle::Handle;
use super::log::LogSpec;
use super::registry::Registry;
use super::spec::{OpenShard, Spec};

impl<S: Spec> Registry<S> {
    /// `None` on a standalone broker.
    pub(crate) fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.store.as_ref()?.cluster.get()
    }

    pub(crate) fn role(&self, spec: &S, shard: ShardIndex) -> Result<Role, NotServed> {
        self.cluster()
            .map_or(Ok(Role::Alone), |cluster| cluster.role(&spec.key(shard)))
    }

    /// Has each replicated log in which a read found damage copied again from its peers.
    pub(crate) fn repair_damaged(&self) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        for (handle, shard, actor) in self.open_shards() {
            if let Some(log) = actor.log().filter(|log| log.role() != Role::Alone)
                && let Some(damage) = log.reader().damage()
                && let Ok(spec) = self.log_spec(&handle.spec(), shard)
            {
                tracing::error!(%damage, "a replica is damaged and is copied again");
                cluster.replicas.repair(&spec.id);
            }
        }
    }

    /// Applies the newest assignment of a shard, in the background.
    pub(crate) fn reconcile(self: &Arc<Self>, handle: &Arc<Handle<S>>, shard: ShardIndex) {
        let Some(cluster) = self.cluster().cloned() else {
            return;
        };
        let (registry, handle) = (Arc::clone(self), Arc::clone(handle));
        self.runtime.spawn(async move {
            let opening = handle.opening(shard).await;
            if handle.is_gone() || registry.is_stopping() {
                return;
            }
            let was_open = handle.open_actor(shard).is_some();
            registry.apply(&cluster, &handle, shard).await;
            drop(opening);
            // Opened without waiting for a request, so that schedules, expiry and retention go on.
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
        cluster: &Cluster,
        handle: &Arc<Handle<S>>,
        shard: ShardIndex,
    ) {
        let spec = handle.spec();
        let key = spec.key(shard);
        let Some(assignment) = key.assignment(&cluster.catalogue.current()).cloned() else {
            return;
        };
        let is_member = assignment.members().any(|id| id == cluster.me);
        let replicates = is_member && is_replicated(&assignment);
        let logs = S::logs(self, &spec, shard).unwrap_or_default();
        if replicates {
            cluster.replicate(
                &key,
                logs.iter().map(LogSpec::storage).collect(),
                &assignment,
            );
        }
        if let Some(actor) = handle.open_actor(shard) {
            let opened_as = actor.log().map_or(Role::Alone, |log| log.role());
            if cluster.role(&key).ok() != Some(opened_as) {
                self.close(handle, shard, CloseReason::Moved).await;
            }
        }
        // An older generation comes from a restored control plane, and is no reason to give up a copy.
        if replicates
            || cluster
                .generation(&key)
                .is_none_or(|known| known > assignment.generation)
        {
            return;
        }
        cluster.stop_replicating(&key).await;
        let directory = logs.first().and_then(|log| log.directory.parent());
        if !is_member && let (Some(store), Some(directory)) = (self.store.clone(), directory) {
            let directory = directory.to_owned();
            let removal = tokio::task::spawn_blocking(move || {
                durable::remove_tree(store.disk.as_ref(), &directory)
            });
            if let Ok(Err(error)) = removal.await {
                tracing::warn!(%error, "a replica that left its set could not be removed");
            }
        }
    }
}
