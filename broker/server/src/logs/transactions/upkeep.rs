//! Pauses a coordinator for a backup and drops the transactional ids of deleted tenants. Also aborts the transactions
//! that a restore or an accepted data loss would leave half applied.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use felix_engine::transactions::{self as engine, Call, Participant, ParticipantKind};
use felix_journal::backup::Copied;
use felix_journal::{Disk, Log, LogOptions};
use felix_meta::backup::BackupId;
use felix_meta::{Catalogue, ResourceId};
use felix_model::{CacheId, Generation, ShardIndex, StreamId, TimeMs, patch};

use super::{TransactionShard, encode, newest};
use crate::clock::steady;
use crate::logs::log::RecoveryError;

impl TransactionShard {
    pub(crate) fn pause(self: &Arc<Self>, BackupId(backup): BackupId, limit_ms: u64) {
        self.request(engine::Input::Pause { backup, limit_ms });
        self.catch_up();
    }

    pub(crate) fn resume(self: &Arc<Self>, BackupId(backup): BackupId) {
        self.request(engine::Input::Resume { backup });
    }

    /// Drops the transactional ids of deleted tenants. No later call sees those ids, even if a new tenant has the same
    /// name.
    pub(crate) fn drop_deleted_tenants(self: &Arc<Self>, catalogue: &Catalogue) {
        let revision = catalogue.revision().0;
        if self.lock().core.revision() >= Some(revision) {
            return;
        }
        let created = |tenant: &str| Some(catalogue.tenant(tenant)?.created.0);
        self.with(|it, _| {
            it.core
                .follow_catalogue(steady(), revision, created, &mut it.effects)
        });
    }

    /// Aborts the open transactions that may have lost writes or participants. A transaction is affected if it began
    /// before an accepted data loss on one of its shards, or on this coordinator's shard. Once no affected transaction
    /// is left, the check is skipped until the catalogue changes.
    pub(crate) fn abort_after_losses(self: &Arc<Self>, own: ShardIndex, catalogue: &Catalogue) {
        let mut machine = self.lock();
        if machine.losses_checked == Some(catalogue.revision()) {
            return;
        }
        let lost_at = |resource: &ResourceId, shard: ShardIndex| -> Option<TimeMs> {
            catalogue.cluster().assignment(resource, shard)?.loss_at_ms
        };
        let own = lost_at(&ResourceId::Stream(StreamId::transactions()), own);
        let mut affected = Vec::new();
        for (id, record) in machine.core.unfinished() {
            let open = record.transaction.iter().filter(|it| it.outcome.is_none());
            for transaction in open {
                let participants = transaction.participants.iter();
                let losses =
                    participants.filter_map(|it| lost_at(&resource(&id.tenant, it)?, it.shard));
                if losses.chain(own).any(|at| transaction.started <= at) {
                    affected.push(id.clone());
                }
            }
        }
        // An abort can fail because its transactional id is busy, so keep checking until no affected transaction is
        // left.
        machine.losses_checked = affected.is_empty().then(|| catalogue.revision());
        drop(machine);
        for id in affected {
            let name = id.clone();
            self.call(id, Call::Abort, BTreeMap::new(), move |answer| {
                if answer.result.is_ok() {
                    tracing::warn!(
                        tenant = &*name.tenant,
                        id = &*name.id,
                        "aborted a transaction, because one of its shards has lost records"
                    );
                }
            });
        }
    }
}

/// The stream or cache that holds a participant.
pub(crate) fn resource(tenant: &str, participant: &Participant) -> Option<ResourceId> {
    let namespace = &*participant.namespace;
    let name = &*participant.name;
    Some(match participant.kind {
        ParticipantKind::Offsets => ResourceId::Stream(StreamId::kafka_groups()),
        ParticipantKind::Stream | ParticipantKind::Groups => {
            ResourceId::Stream(StreamId::new(tenant, namespace, name).ok()?)
        }
        ParticipantKind::Cache => ResourceId::Cache(CacheId::new(tenant, namespace, name).ok()?),
    })
}

/// In a copy of a shard of `_transactions`, fences every producer and aborts every open transaction. A coordinator that
/// starts from the copy then sends the abort markers. Blocking.
pub(crate) fn fence_in_copy(
    disk: &Arc<dyn Disk>,
    directory: &Path,
    generation: Generation,
    copied: Copied,
) -> Result<Copied, RecoveryError> {
    if copied.start == copied.end {
        return Ok(copied);
    }
    let (mut log, recovered) = Log::open(Arc::clone(disk), directory, LogOptions::default())?;
    let generation = generation.max(recovered.last_generation);
    for (id, record) in newest(&log.reader(), log.start()..log.end())? {
        let mut batch = encode(&id, Some(&record.for_backup(steady())))?;
        patch(&mut batch, log.end(), generation);
        log.append(&[batch.freeze()])?;
    }
    let end = log.end();
    let bytes = log.bytes();
    log.close()?;
    Ok(Copied {
        end,
        bytes,
        ..copied
    })
}
