//! Finds the transactions that are open on a participant, but that no coordinator will end.
//!
//! That happens only after data was lost, or when a `Begin` arrives after retention has removed its marker. On a
//! stream, an operator decides what to do: the transaction may have committed on other shards, and its records can
//! still be read with `read_uncommitted`. Other participants hold nothing that could be recovered, so they abort the
//! transaction.

use std::sync::Arc;

use felix_engine::transactions::OpenTransaction;
use felix_model::Remedy;
use felix_model::transaction::{Control, Outcome, Stamp, Step};
use felix_wire::error::Failure;
use felix_wire::extension::requests::Ask;
use felix_wire::extension::transactions::TransactionKnown;

use super::{caches, claims, courier, participant};
use crate::clock::now;
use crate::logs::groups::shard::GroupWrites;
use crate::logs::registry::OpenShard;
use crate::logs::stream::shard::StreamActor;
use crate::metrics::as_gauge;
use crate::operations::shared::BrokerContext;

/// Whether a transaction has been open here for longer than its timeout.
pub(crate) fn is_overdue(begun: &OpenTransaction) -> bool {
    let age = now().since(begun.at);
    matches!(begun.control.step, Step::Begin { timeout_ms, .. } if age > timeout_ms.into())
}

/// Whether the coordinator has finished with a transaction and will send no more markers. A transaction that is still
/// open after that is hanging.
pub(crate) async fn is_forgotten(
    shared: &Arc<BrokerContext>,
    begun: &OpenTransaction,
) -> Result<bool, Failure> {
    let request = Ask::TransactionKnown(TransactionKnown {
        shard: begun.control.coordinator.0,
        number: begun.control.number.into(),
    });
    Ok(courier::call_coordinator(shared, request).await?.error != 0)
}

/// Whether a transaction hangs on a stream's shard. Only a confirmed leader can tell, because a deposed one has not seen
/// the marker.
pub(crate) async fn hangs(
    shared: &Arc<BrokerContext>,
    actor: &StreamActor,
    begun: &OpenTransaction,
) -> Result<bool, Failure> {
    if !is_forgotten(shared, begun).await? {
        return Ok(false);
    }
    actor.leadership().confirm().await?;
    Ok(actor.open_transactions().contains(begun))
}

/// Builds the marker that aborts a hanging transaction. No coordinator decided this abort, so the marker does not fence
/// any of the coordinator's messages.
pub(crate) fn abort_marker(begun: &OpenTransaction) -> Control {
    Control {
        position: Stamp::default(),
        step: Step::Marker(Outcome::Abort),
        ..begun.control
    }
}

/// Asks the coordinators about every overdue transaction on the shards that this broker leads.
pub(crate) async fn check(shared: &Arc<BrokerContext>) {
    let mut hanging = 0;
    for OpenShard {
        handle,
        shard,
        actor,
    } in shared.shards.open_shards()
    {
        for begun in actor.open_transactions().iter().filter(|it| is_overdue(it)) {
            // If the coordinator is unreachable, it may still end the transaction later. Meanwhile the delay shows in
            // the metric for the age of the oldest open transaction.
            if !hangs(shared, &actor, begun).await.unwrap_or(false) {
                continue;
            }
            let spec = handle.spec();
            let producer = begun.control.producer.id.0;
            if spec.id.is_internal() {
                tracing::error!(
                    producer,
                    "a coordinator has lost a transaction; aborting its offsets, so their group may read records again"
                );
                let aborted = participant::append(shared, &handle, shard, abort_marker(begun));
                hanging += u64::from(aborted.await.is_err());
            } else {
                tracing::error!(stream = %spec.id, shard = shard.0, producer, offset = begun.offset.0, "a transaction hangs and holds readers back; {}", Remedy::AbortTransaction);
                hanging += 1;
            }
        }
        let Some(groups) = actor.groups() else {
            continue;
        };
        for begun in groups
            .open_transactions()
            .iter()
            .filter(|it| is_overdue(it))
        {
            let is_forgotten = is_forgotten(shared, begun).await.unwrap_or(false);
            if is_forgotten && groups.open_transactions().contains(begun) {
                let spec = handle.spec();
                let producer = begun.control.producer.id.0;
                tracing::error!(stream = %spec.id, shard = shard.0, producer, "a coordinator has lost a transaction; aborting its acknowledgements, so their records are delivered again");
                let aborted = claims::send(
                    shared,
                    &handle,
                    shard,
                    abort_marker(begun),
                    GroupWrites::default(),
                );
                hanging += u64::from(aborted.await.is_err());
            }
        }
    }
    for OpenShard {
        handle,
        shard,
        actor,
    } in shared.caches.open_shards()
    {
        for begun in actor.open_transactions().iter().filter(|it| is_overdue(it)) {
            let is_lost = is_forgotten(shared, begun).await.unwrap_or(false);
            if is_lost && actor.open_transactions().contains(begun) {
                tracing::error!(cache = %handle.spec().id, shard = shard.0, producer = begun.control.producer.id.0, "a coordinator has lost a transaction; aborting its cache writes and unlocking their keys");
                let aborted = caches::submit(&actor, abort_marker(begun), Vec::new());
                hanging += u64::from(aborted.await.is_err());
            }
        }
    }
    shared.metrics.transactions_hanging.set(as_gauge(hanging));
}

/// Samples the gauges of open transactions.
pub(crate) fn measure(shared: &BrokerContext) {
    let coordinators = shared.transactions.open();
    let open = coordinators
        .iter()
        .map(|it| it.with_state(|core| core.unfinished().count()));
    let metrics = &shared.metrics;
    metrics
        .transactions_open
        .set(as_gauge(open.sum::<usize>() as u64));
    let shards = shared.shards.open_shards();
    let begun = shards.iter().flat_map(|it| it.actor.open_transactions());
    let caches = shared.caches.open_shards();
    let begun = begun.chain(caches.iter().flat_map(|it| it.actor.open_transactions()));
    let groups = shards.iter().filter_map(|it| it.actor.groups());
    let begun = begun.chain(groups.flat_map(|it| it.open_transactions()));
    let age = begun.map(|it| now().since(it.at)).max().unwrap_or(0);
    metrics.transaction_age.set(as_gauge(age) / 1000.0);
}
