//! Checks that quotas and disks have room for the records that a transaction's call writes.
//!
//! A call that adds shards to a transaction is charged in advance for the decision record and for those shards'
//! markers. Ending a transaction therefore needs no further quota or disk space. If a commit carries writes for which
//! there is no room, it aborts at once.
//!
//! Until its commit, a transaction that publishes nothing may turn out only to finish work. Its calls therefore use the
//! reserves, and the commit decides: it may use them too if it acknowledges jobs or only deletes, and adds no schedule or job.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_engine::AppendRefused;
use felix_engine::transactions::{
    Call, Coordinator, Participant, ParticipantKind, Rejection, RejectionKind, State,
    TransactionalId,
};
use felix_meta::QuotaScope;
use felix_model::transaction::Stamp;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{OffsetsOf, RawError};
use felix_wire::extension::requests::List;

use super::{caches, jobs, records, schedules};
use crate::errors::append_failure;
use crate::limits::{RECORD_OVERHEAD_BYTES, TRANSACTION_RECORD_BYTES};
use crate::logs::stream::shard::StreamActor;
use crate::logs::transactions::upkeep::resource;
use crate::logs::transactions::{TransactionShard, Writes};
use crate::operations::client::Client;
use crate::operations::quotas::{Cost, Costs, Exceeded, Purpose};

/// The result of charging a call. It is passed to the coordinator along with the call.
#[derive(Debug, Default)]
pub(crate) struct Charged {
    /// How long the client should wait before its next transaction.
    pub(crate) throttle_ms: u64,
    /// Why the commit must become an abort.
    pub(crate) rejection: Option<Rejection>,
}

/// Charges a call to the client's quotas. A call that may end an open transaction is never refused.
pub(crate) fn charge(
    client: &Client,
    coordinator: &TransactionShard,
    actor: &StreamActor,
    id: &TransactionalId,
    call: &Call,
    writes: &BTreeMap<Participant, Writes>,
) -> Result<Charged, Failure> {
    // `Init` is free if the id has a transaction, because producers use it to abort or to recover from an abort. `Init`
    // clears the transaction, so a second `Init` is charged.
    let has_transaction =
        |core: &Coordinator| core.record(id).is_some_and(|it| it.transaction.is_some());
    let open = |records, added: &[_]| charge_opening(client, actor, id, call, records, added);
    let is_current = |stamp: &Stamp| {
        coordinator.with_state(|core| core.record(id).is_some_and(|it| it.stamp == *stamp))
    };
    match call {
        Call::Init { .. } if !coordinator.with_state(has_transaction) => open(1, &[]),
        Call::Add { participants, .. } => {
            let added = participants.iter().map(|it| (it, Cost::default()));
            open(2, &Vec::from_iter(added))
        }
        Call::End { .. } if writes.is_empty() => Ok(Charged::default()),
        Call::End { stamp, .. } if is_current(stamp) => {
            let added = coordinator.with_state(|core| namespaces(core, id, *stamp));
            let charged = added.map(|added| charge_commit(client, id, &added, writes));
            Ok(charged.unwrap_or_default())
        }
        Call::OneRequest { stamp, .. } if is_current(stamp) => {
            let batches = writes
                .iter()
                .filter_map(|(it, writes)| Some((it, records::cost(writes.records.as_ref()?))));
            let streams = Vec::from_iter(batches);
            let opened = open(2, &streams)?;
            if streams.len() == writes.len() {
                return Ok(opened);
            }
            let added = streams.iter().map(|(it, _)| Arc::clone(&it.namespace));
            let mut charged = charge_commit(client, id, &added.collect(), writes);
            charged.throttle_ms = charged.throttle_ms.max(opened.throttle_ms);
            Ok(charged)
        }
        // A repeat is refused for its stamp. But a call that guessed the next stamp must not commit uncharged.
        Call::End { .. } | Call::OneRequest { .. } => {
            let message = "the commit was sent before the id's previous call had ended";
            Ok(rejected(RejectionKind::Conflict, message.to_owned(), 0))
        }
        Call::Init { .. } | Call::Abort => Ok(Charged::default()),
    }
}

/// Charges `records` of the coordinator, and for each added participant its markers and the cost beside it.
fn charge_opening(
    client: &Client,
    actor: &StreamActor,
    id: &TransactionalId,
    call: &Call,
    records: u64,
    added: &[(&Participant, Cost)],
) -> Result<Charged, Failure> {
    // Refuse the call if the coordinator or a new participant has no disk space. A full participant could refuse the
    // `Begin`, but it would still have to write a marker into its reserved space.
    if actor.log().is_some_and(|log| !log.space.has_room(0))
        || added.iter().any(|(it, _)| is_full(client, id, it))
    {
        return Err(append_failure(AppendRefused::StorageFull));
    }
    // Only a stream keeps a transaction's `Begin` and marker for good.
    let mut purpose = Purpose::Finish;
    for (stream, _) in added
        .iter()
        .filter(|(it, _)| it.kind == ParticipantKind::Stream)
    {
        purpose = Purpose::Start;
        let stored = store(client, id, stream, own_records(2).bytes, purpose);
        stored.map_err(|exceeded| storage_refusal(client, call, exceeded))?;
    }
    let costs = || {
        let mut costs = Costs::from([("", own_records(records))]);
        for (participant, cost) in added {
            let total = costs.entry(&*participant.namespace).or_default();
            *total += own_records(2);
            *total += *cost;
        }
        costs
    };
    let charged = client
        .used
        .write_together(&client.principal.subject, costs, purpose, |_| true);
    let throttle_ms = charged.map_err(|exceeded| client.shared.exceeded(exceeded))?;
    // Only now, or each attempt that waits for a rate would count its records as stored.
    for (stream, cost) in added.iter().filter(|(_, cost)| cost.bytes > 0) {
        let stored = store(client, id, stream, cost.bytes, purpose);
        stored.map_err(|exceeded| storage_refusal(client, call, exceeded))?;
    }
    Ok(Charged {
        throttle_ms,
        rejection: None,
    })
}

/// The refusal of a call at the storage quota. An `Add` without a stamp is Kafka's AddPartitionsToTxn. Java's producer
/// would retry a quota's error until it timed out, so it gets one that makes it abort.
fn storage_refusal(client: &Client, call: &Call, exceeded: Exceeded) -> Failure {
    let failure = client.shared.exceeded(exceeded);
    match matches!(call, Call::Add { stamp: None, .. }) {
        true => Failure::new(Code::LimitExceeded, failure.message)
            .with_reason(RawError::PolicyViolation.word()),
        false => failure,
    }
}

/// Charges a transaction's offsets, as one record each. The offsets are never refused, because the Kafka listener would
/// retry them. The retry would appear to come from another connection, which aborts the transaction. Instead, the next
/// `Add` of a stream is throttled or refused.
pub(crate) fn charge_offsets(client: &Client, streams: &List<OffsetsOf>) {
    let costs = || {
        let cost = Cost {
            bytes: streams.bytes_len() as u64,
            records: streams.iter().map(|of| of.shards.len() as u64).sum(),
            cache_bytes: 0,
        };
        Costs::from([("", cost)])
    };
    // This cannot fail: the cost has no cache bytes, and rate limits are not allowed to refuse it.
    let _ = client
        .used
        .write_together(&client.principal.subject, costs, Purpose::Finish, |_| false);
}

/// The namespaces of an open transaction's streams. `None` if the transaction is not open, in which case a commit
/// writes nothing.
fn namespaces(
    core: &Coordinator,
    id: &TransactionalId,
    number: Stamp,
) -> Option<BTreeSet<Arc<str>>> {
    let record = core.record(id);
    let open = record.filter(|it| it.state() == State::Open && it.stamp == number)?;
    let participants = open.transaction.iter().flat_map(|it| &it.participants);
    let streams = participants.filter(|it| it.kind == ParticipantKind::Stream);
    Some(streams.map(|it| Arc::clone(&it.namespace)).collect())
}

/// Charges the cache writes, acknowledgements, schedules and jobs that travel with a commit.
fn charge_commit(
    client: &Client,
    id: &TransactionalId,
    added: &BTreeSet<Arc<str>>,
    writes: &BTreeMap<Participant, Writes>,
) -> Charged {
    if let Some(full) = writes.keys().find(|it| is_full(client, id, it)) {
        let shard = full.shard;
        let name = &full.name;
        let why = AppendRefused::StorageFull;
        let message = format!("shard {shard} of `{name}`: {why}");
        return rejected(without_room(writes), message, 0);
    }
    let costs = || {
        let mut costs = Costs::new();
        // Streams were charged when the transaction was opened.
        for (participant, writes) in writes.iter().filter(|(it, _)| it.kind.is_prepared()) {
            let cost = costs.entry(&*participant.namespace).or_default();
            *cost += own_records(2);
            let scheduled = writes.schedules.iter().map(schedules::cost);
            for write in writes
                .caches
                .iter()
                .filter_map(caches::cost)
                .chain(scheduled)
                .chain(writes.jobs.iter().filter_map(jobs::cost))
            {
                *cost += write;
            }
        }
        costs
    };
    // A transaction that has added streams passed the rate limits then, so only those of new namespaces may refuse its
    // commit. Otherwise a transaction that had exhausted them with its own records could never commit.
    let is_new = |rate: &Exceeded| matches!(rate, Exceeded::Quota { scope: QuotaScope::Namespace(name), .. } if !added.contains(name.as_str()));
    let purpose = purpose_of_commit(writes);
    let may_refuse =
        |rate: &Exceeded| purpose == Purpose::Start && (added.is_empty() || is_new(rate));
    let stored = writes.iter().try_for_each(|(participant, writes)| {
        let cached = writes
            .caches
            .iter()
            .filter_map(caches::cost)
            .map(|it| it.cache_bytes);
        let scheduled = writes
            .schedules
            .iter()
            .map(schedules::cost)
            .chain(writes.jobs.iter().filter_map(jobs::cost))
            .map(|it| it.bytes + RECORD_OVERHEAD_BYTES);
        match cached.chain(scheduled).sum() {
            0 => Ok(()),
            bytes => store(client, id, participant, bytes, purpose),
        }
    });
    let subject = &client.principal.subject;
    match stored.and_then(|()| {
        client
            .used
            .write_together(subject, costs, purpose, may_refuse)
    }) {
        Ok(throttle_ms) => Charged {
            throttle_ms,
            rejection: None,
        },
        Err(exceeded) => {
            let (kind, throttle_ms) = match exceeded.refills_in_ms() {
                Some(wait_ms) => (RejectionKind::Conflict, wait_ms),
                None => (without_room(writes), 0),
            };
            let message = exceeded.to_string();
            // Count the refusal in the metrics. The returned error is not needed.
            client.shared.exceeded(exceeded);
            rejected(kind, message, throttle_ms)
        }
    }
}

/// The cache writes of a commit that acknowledges jobs are their results. A schedule or a job is always new work.
fn purpose_of_commit(writes: &BTreeMap<Participant, Writes>) -> Purpose {
    let cached = writes.values().flat_map(|it| &it.caches);
    let adds_work = |it: &Writes| !it.schedules.is_empty() || it.jobs.iter().any(jobs::is_new_work);
    if writes.values().any(adds_work) {
        Purpose::Start
    } else if acknowledges(writes) {
        Purpose::Finish
    } else if cached
        .filter_map(caches::cost)
        .all(|it| it.cache_bytes == 0)
    {
        Purpose::Free
    } else {
        Purpose::Start
    }
}

/// How a commit is rejected at a quota or a full disk. As a conflict, it costs a worker's job no attempt.
fn without_room(writes: &BTreeMap<Participant, Writes>) -> RejectionKind {
    match acknowledges(writes) {
        true => RejectionKind::Conflict,
        false => RejectionKind::WriteRefused,
    }
}

fn acknowledges(writes: &BTreeMap<Participant, Writes>) -> bool {
    writes.values().any(|it| !it.claims.is_empty())
}

fn rejected(kind: RejectionKind, message: String, throttle_ms: u64) -> Charged {
    Charged {
        throttle_ms,
        rejection: Some(Rejection { kind, message }),
    }
}

/// Counts a write to a participant towards the storage quotas.
fn store(
    client: &Client,
    id: &TransactionalId,
    participant: &Participant,
    bytes: u64,
    purpose: Purpose,
) -> Result<(), Exceeded> {
    let copies = || resource(&id.tenant, participant).map_or(1, |it| client.shared.copies(&it));
    client
        .used
        .store(&participant.namespace, purpose, || bytes * copies())
}

fn is_full(client: &Client, id: &TransactionalId, participant: &Participant) -> bool {
    let resource = || resource(&id.tenant, participant);
    client.shared.shards.is_full(resource, participant.shard)
}

/// The quota cost of the records that brokers write for a transaction, such as markers.
fn own_records(records: u64) -> Cost {
    Cost {
        bytes: records * TRANSACTION_RECORD_BYTES,
        records,
        cache_bytes: 0,
    }
}
