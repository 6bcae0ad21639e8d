//! Opens the participants of a commit that may take one flush.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_engine::transactions::{Call, Participant, ParticipantKind, TransactionalId};
use felix_journal::limits::WRITE_AHEAD_ENTRY_BYTES_MAX;
use felix_model::transaction::Outcome;
use felix_wire::publish::Names;

use super::{caches, claims, records};
use crate::logs::stream::shard::StreamActor;
use crate::logs::transactions::Writes;
use crate::logs::transactions::one_flush::LocalParticipant;
use crate::operations::shared::BrokerContext;

/// Returns `None` unless the call is a small commit in one request, and all its shards are open on this broker. Writes
/// that would be refused give `None` too, so that they are refused in the usual way.
pub(super) async fn open(
    shared: &Arc<BrokerContext>,
    coordinator: &StreamActor,
    id: &TransactionalId,
    call: &Call,
    writes: &BTreeMap<Participant, Writes>,
) -> Option<Vec<LocalParticipant>> {
    let is_commit = matches!(call, Call::OneRequest { outcome, .. } if *outcome == Outcome::Commit);
    let bytes: usize = writes.values().map(Writes::bytes).sum();
    if !is_commit
        || coordinator.log()?.is_replicated()
        || bytes as u64 > WRITE_AHEAD_ENTRY_BYTES_MAX
    {
        return None;
    }
    let mut local = Vec::with_capacity(writes.len());
    for (to, writes) in writes {
        let names = Names::new(&id.tenant, &to.namespace, &to.name).ok()?;
        local.push(match to.kind {
            ParticipantKind::Stream => records::local(shared, &names, to, writes).await?,
            ParticipantKind::Cache => caches::local(shared, &names, to, writes).await?,
            ParticipantKind::Groups => claims::local(shared, &names, to, writes).await?,
            ParticipantKind::Offsets => return None,
        });
    }
    Some(local)
}
