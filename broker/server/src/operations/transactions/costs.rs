//! Checks that quotas and disks have room for the records that a transaction's call writes.
//!
//! A call pays in advance for the decision and the markers that it makes necessary. Ending a transaction therefore needs
//! no room. A commit whose own writes find none aborts at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_engine::AppendRefused;
use felix_engine::transactions::{
    Call, Coordinator, Participant, Rejection, RejectionKind, State, TransactionalId,
};
use felix_meta::QuotaScope;
use felix_model::transaction::Stamp;
use felix_wire::error::Failure;
use felix_wire::extension::raw::OffsetsOf;
use felix_wire::extension::requests::List;

use super::caches;
use crate::errors::append_failure;
use crate::limits::TRANSACTION_RECORD_BYTES;
use crate::logs::stream::shard::StreamActor;
use crate::logs::transactions::upkeep::resource;
use crate::logs::transactions::{TransactionShard, Writes};
use crate::operations::client::Client;
use crate::operations::quotas::{Cost, Costs, Exceeded};

/// The terms on which a call goes to its coordinator.
#[derive(Debug, Default)]
pub(crate) struct Charged {
    /// How long the client should wait before its next transaction.
    pub(crate) throttle_ms: u64,
    /// Why the commit must become an abort.
    pub(crate) rejection: Option<Rejection>,
}

/// Charges a call to its client. It never refuses one that may end a transaction.
pub(crate) fn charge(
    client: &Client,
    (coordinator, actor): (&TransactionShard, &StreamActor),
    (id, call): (&TransactionalId, &Call),
    writes: &BTreeMap<Participant, Writes>,
) -> Result<Charged, Failure> {
    // A producer takes its id again to abort a transaction, or to recover from an abort. That clears the transaction,
    // so it cannot be repeated for free.
    let has_transaction =
        |core: &Coordinator| core.record(id).is_some_and(|it| it.transaction.is_some());
    let none = BTreeSet::new();
    let (records, participants) = match call {
        Call::Init { .. } if !coordinator.look(has_transaction) => (1, &none),
        Call::Add { participants, .. } => (2, participants),
        Call::End { stamp, .. } if !writes.is_empty() => {
            let added = coordinator.look(|core| namespaces(core, id, *stamp));
            let charged = added.map(|added| charge_commit(client, id, &added, writes));
            return Ok(charged.unwrap_or_default());
        }
        Call::Init { .. } | Call::End { .. } | Call::Abort => return Ok(Charged::default()),
    };
    // A participant gets a marker from its disk's reserve even if it refused `Begin`, so it must not be added at all.
    if actor.log().is_some_and(|log| !log.space.has_room(0))
        || participants.iter().any(|it| is_full(client, id, it))
    {
        return Err(append_failure(AppendRefused::StorageFull));
    }
    let costs = || {
        let mut costs = Costs::from([("", own_records(records))]);
        for participant in participants {
            *costs.entry(&*participant.namespace).or_default() += own_records(2);
        }
        costs
    };
    let charged = (client.used).write_together(&client.principal.subject, costs, |_| true);
    Ok(Charged {
        throttle_ms: charged.map_err(|exceeded| client.shared.exceeded(exceeded))?,
        rejection: None,
    })
}

/// Charges the offsets of a transaction, as one record each. It never refuses them: the listener's retry would look like
/// another connection's, and abort the transaction. The next `Add` is paused or refused instead.
pub(crate) fn charge_offsets(client: &Client, streams: &List<OffsetsOf>) {
    let costs = || {
        let cost = Cost {
            bytes: streams.bytes_len() as u64,
            records: streams.iter().map(|of| of.shards.len() as u64).sum(),
            cache_bytes: 0,
        };
        Costs::from([("", cost)])
    };
    // Only a rate could refuse this cost.
    let _ = (client.used).write_together(&client.principal.subject, costs, |_| false);
}

/// The namespaces of an open transaction's participants. `None` if it is not open, so that a commit writes nothing.
fn namespaces(
    core: &Coordinator,
    id: &TransactionalId,
    number: Stamp,
) -> Option<BTreeSet<Arc<str>>> {
    let record = core.record(id);
    let open = record.filter(|it| it.state() == State::Open && it.stamp == number)?;
    let participants = open.transaction.iter().flat_map(|it| &it.participants);
    Some(participants.map(|it| Arc::clone(&it.namespace)).collect())
}

/// Charges the cache writes and acknowledgements that travel with a commit.
fn charge_commit(
    client: &Client,
    id: &TransactionalId,
    added: &BTreeSet<Arc<str>>,
    writes: &BTreeMap<Participant, Writes>,
) -> Charged {
    if let Some(full) = writes.keys().find(|it| is_full(client, id, it)) {
        let (shard, name, why) = (full.shard, &full.name, AppendRefused::StorageFull);
        let message = format!("shard {shard} of `{name}`: {why}");
        return rejected(RejectionKind::WriteRefused, message, 0);
    }
    let costs = || {
        let mut costs = Costs::new();
        for (participant, writes) in writes {
            let cost = costs.entry(&*participant.namespace).or_default();
            *cost += own_records(2);
            for write in writes.caches.iter().filter_map(caches::cost) {
                *cost += write;
            }
        }
        costs
    };
    // The other rates admitted this transaction when it added its shards. If they counted again, a transaction whose
    // own records use them up could never commit.
    let is_new = |rate: &Exceeded| matches!(rate, Exceeded::Quota { scope: QuotaScope::Namespace(name), .. } if !added.contains(name.as_str()));
    match (client.used).write_together(&client.principal.subject, costs, is_new) {
        Ok(throttle_ms) => Charged {
            throttle_ms,
            rejection: None,
        },
        Err(exceeded) => {
            let (kind, throttle_ms) = match exceeded.refills_in_ms() {
                Some(wait_ms) => (RejectionKind::Conflict, wait_ms),
                None => (RejectionKind::WriteRefused, 0),
            };
            let message = exceeded.to_string();
            // Count the refusal in the metrics. The returned error is not needed.
            client.shared.exceeded(exceeded);
            rejected(kind, message, throttle_ms)
        }
    }
}

fn rejected(kind: RejectionKind, message: String, throttle_ms: u64) -> Charged {
    Charged {
        throttle_ms,
        rejection: Some(Rejection { kind, message }),
    }
}

fn is_full(client: &Client, id: &TransactionalId, participant: &Participant) -> bool {
    let resource = || resource(&id.tenant, participant);
    client.shared.shards.is_full(resource, participant.shard)
}

/// The cost of records that brokers write for a transaction.
fn own_records(records: u64) -> Cost {
    Cost {
        bytes: records * TRANSACTION_RECORD_BYTES,
        records,
        cache_bytes: 0,
    }
}
