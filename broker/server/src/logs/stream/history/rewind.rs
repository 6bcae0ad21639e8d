//! Rebuilds a shard's manifest after a loss.
//!
//! The surviving copy of the log may name a manifest that a later round has deleted. That round's record is lost, but its
//! manifest is in the store, and lists the same old pieces.

use felix_engine::remote::{MANIFEST_BYTES_MAX, Manifest, ObjectKind, ObjectName, RemoteRecord};
use felix_model::Generation;

use super::Remote;
use crate::logs::log::RecoveryError;

impl Remote {
    /// Whether the manifest that `record` names is in memory.
    pub(super) fn has_manifest(&self, record: RemoteRecord) -> bool {
        let state = self.state.lock();
        (state.manifest.as_ref()).is_some_and(|(name, _)| *name == record.manifest)
    }

    /// Rebuilds the manifest that `record` names from the newest one in the store. Returns `None` unless the first is
    /// gone and the second is of a later round. Only manifests from before the loss count, and `generation` began after it.
    pub(super) async fn rebuild_manifest(
        &self,
        record: RemoteRecord,
        generation: Generation,
    ) -> Result<Option<Manifest>, RecoveryError> {
        let loaded = self.manifest(record).await;
        if !loaded.is_err_and(|miss| miss.damage.is_some()) {
            return Ok(None);
        }
        let open = self.store.remote.writer()?;
        let listed = open.store.list(&self.prefix).await?;
        let newest = listed
            .into_iter()
            .filter(|object| !object.is_unfinished)
            .filter_map(|object| ObjectName::parse(object.name.rsplit('/').next()?))
            .filter(|name| name.kind == ObjectKind::Manifest && name.round > record.manifest.round)
            .filter(|name| name.round.generation < generation)
            .max();
        let Some(path) = newest.map(|name| self.path(name)) else {
            return Ok(None);
        };
        let reading = open.store.get_sealed(&path, MANIFEST_BYTES_MAX as u64);
        let later = Manifest::decode(&reading.await?)?;
        let rewinding = self.ask(&later, |known| later.rewind_to(&record, known));
        let manifest = rewinding.await.map_err(|miss| miss.why)?;
        tracing::warn!(
            shard = self.prefix,
            from = path,
            "after a loss, the log names a deleted manifest; rebuilt it from a later one"
        );
        Ok(Some(manifest))
    }
}
