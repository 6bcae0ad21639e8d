//! Rebuilds a shard's manifest after a loss.
//!
//! The surviving copy of the log may name a manifest that a later round has deleted. That round's record is lost, but its
//! manifest is in the store, and lists the same old pieces. A lost round may also have replaced and deleted the last
//! piece, which must then be uploaded again.

use felix_engine::history::{
    HistoryRecord, LogView, MANIFEST_BYTES_MAX, Manifest, ObjectKind, ObjectName,
};
use felix_model::Generation;

use super::objects::Miss;
use super::{Damage, ShardHistory};
use crate::logs::log::RecoveryError;
use crate::logs::stream::history::object_store::OpenStore;

impl ShardHistory {
    /// The manifest that must replace the one that `record` names. Returns `None` if that one needs no change, or is
    /// gone and cannot be rebuilt. `generation` began after the loss.
    pub(super) async fn rebuild_manifest(
        &self,
        record: HistoryRecord,
        generation: Generation,
        log: &LogView,
    ) -> Result<Option<Manifest>, RecoveryError> {
        let open = self.store.remote.writer()?;
        // An unmounted directory lacks every object, so check the owner before and after.
        open.check_owner().await?;
        let rebuilt = match unless_gone(self.manifest(record).await)? {
            Some(own) => self.without_lost_piece(&open, &own, log).await?,
            None => match self.rewind(&open, record, generation).await? {
                Some(rewound) => {
                    let shorter = self.without_lost_piece(&open, &rewound, log).await?;
                    Some(shorter.unwrap_or(rewound))
                }
                None => None,
            },
        };
        open.check_owner().await?;
        Ok(rebuilt)
    }

    /// Rebuilds the manifest that `record` names from the newest usable one that a generation below `generation` wrote
    /// after it. The very newest may be a failed round's, and list a section that was deleted.
    async fn rewind(
        &self,
        open: &OpenStore,
        record: HistoryRecord,
        generation: Generation,
    ) -> Result<Option<Manifest>, RecoveryError> {
        let listed = open.store.list(&self.prefix).await?;
        let mut names: Vec<ObjectName> = listed
            .into_iter()
            .filter(|object| !object.is_unfinished)
            .filter_map(|object| ObjectName::parse(object.name.rsplit('/').next()?))
            .filter(|name| name.kind == ObjectKind::Manifest && name.round > record.manifest.round)
            .filter(|name| name.round.generation < generation)
            .collect();
        names.sort_unstable();
        while let Some(name) = names.pop() {
            let path = self.path(name);
            let reading = open.store.get_sealed(&path, MANIFEST_BYTES_MAX as u64);
            let read = reading
                .await
                .map_err(|it| Miss::of(&it, Damage::of_manifest(&record)));
            let Some(bytes) = unless_gone(read)? else {
                continue;
            };
            let later = Manifest::decode(&bytes)?;
            let rewinding = self.ask(&later, |known| later.rewind_to(&record, known));
            if let Some(manifest) = unless_gone(rewinding.await)? {
                tracing::warn!(
                    shard = self.prefix,
                    from = path,
                    "after a loss, the log names a deleted manifest; rebuilt it from a later one"
                );
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    /// A copy of `manifest` without its last piece, if the store has lost that piece and the disk has its records.
    async fn without_lost_piece(
        &self,
        open: &OpenStore,
        manifest: &Manifest,
        log: &LogView,
    ) -> Result<Option<Manifest>, RecoveryError> {
        let Some(last) = manifest.pieces.last() else {
            return Ok(None);
        };
        if last.offsets.end != manifest.end || last.offsets.start.max(log.start) < log.local_start {
            return Ok(None);
        }
        let piece = self.piece(last);
        let checked = Box::pin(open.store.verify_piece(&piece)).await;
        if unless_gone(checked.map_err(|it| Miss::of(&it, Damage::of(last))))?.is_some() {
            return Ok(None);
        }
        tracing::warn!(
            shard = self.prefix,
            piece = piece.name,
            "after a loss, the history store lacks the last piece; its records are uploaded again"
        );
        let mut shorter = manifest.clone();
        shorter.pieces.pop();
        shorter.end = last.offsets.start.max(manifest.start);
        Ok(Some(shorter))
    }
}

/// Turns a missing or damaged object into `None`. Any other failure, such as an outage, stays an error.
fn unless_gone<T>(result: Result<T, Miss>) -> Result<Option<T>, RecoveryError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(miss) if miss.damage.is_some() => Ok(None),
        Err(miss) => Err(miss.why.into()),
    }
}
