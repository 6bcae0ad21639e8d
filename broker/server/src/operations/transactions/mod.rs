//! Admits the calls of transactions, and connects coordinators with their participants.

pub(crate) mod abandoned;
pub(crate) mod caches;
pub(crate) mod calls;
mod changes;
pub(crate) mod claims;
pub(crate) mod costs;
pub(super) mod courier;
pub(crate) mod dispatch;
pub(crate) mod hanging;
mod jobs;
pub(crate) mod listings;
mod local;
pub(crate) mod participant;
pub(crate) mod pinning;
pub(crate) mod producers;
mod records;
pub(crate) mod restored;
pub(crate) mod schedules;

use std::sync::Arc;

use felix_auth::{Action, Principal, Resource};
use felix_engine::transactions::{RejectionKind, TransactionalId, Writer};
use felix_model::transaction::{ID_BYTES_MAX, ProducerEpoch, Stamp};
use felix_model::{Incarnation, ShardIndex, StreamId};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::transactions::TransactionError;

use super::client::Client;
use super::shared::BrokerContext;
use crate::logs::stream::shard::StreamActor;
use crate::logs::transactions::TransactionShard;

/// Maps each reason why a participant may abort a transaction to its error code.
pub(crate) const REJECTIONS: [(RejectionKind, TransactionError); 6] = [
    (RejectionKind::Conflict, TransactionError::Conflict),
    (
        RejectionKind::ConditionFailed,
        TransactionError::ConditionFailed,
    ),
    (RejectionKind::ClaimLost, TransactionError::ClaimLost),
    (RejectionKind::WriteRefused, TransactionError::WriteRefused),
    (RejectionKind::OutOfBounds, TransactionError::OutOfBounds),
    (RejectionKind::QueueFull, TransactionError::QueueFull),
];

pub(crate) fn error_of(kind: RejectionKind) -> TransactionError {
    let found = REJECTIONS.into_iter().find(|(other, _)| *other == kind);
    found.map_or(TransactionError::WriteRefused, |(_, error)| error)
}

/// Builds a failure whose reason names this error.
pub(crate) fn failure(code: Code, error: TransactionError, message: impl Into<String>) -> Failure {
    Failure::new(code, message).with_reason(error.word())
}

/// The incarnation that a commit's write is meant for. If the client read from an incarnation that is not current,
/// returns 0. No stream or cache has that incarnation, so the coordinator aborts. Refusing the call here would give the
/// wrong answer to a retry of a commit that already succeeded.
fn meant_incarnation(read_from: Option<u64>, current: Incarnation) -> Incarnation {
    match read_from {
        Some(other) if other != current.0 => Incarnation(0),
        Some(_) | None => current,
    }
}

pub(crate) fn may_use(principal: &Principal, id: &str) -> bool {
    let tenant = principal.tenant.as_str();
    principal.allows(
        Action::TransactionUse,
        &Resource::Transaction { tenant, id },
    )
}

/// Checks a transactional id and the client's permission for it.
pub(crate) fn allow(client: &Client, id: &str) -> Result<TransactionalId, Failure> {
    if id.is_empty() || id.len() > ID_BYTES_MAX {
        let message = format!("a transactional id must have 1 to {ID_BYTES_MAX} bytes");
        return Err(Failure::new(Code::InvalidRequest, message));
    }
    let tenant = client.principal.tenant.as_str();
    if !may_use(&client.principal, id) {
        let action = Action::TransactionUse;
        let message = format!("the token does not allow {action} on transaction:{tenant}/{id}");
        return Err(failure(
            Code::Forbidden,
            TransactionError::Forbidden,
            message,
        ));
    }
    Ok(TransactionalId {
        tenant: tenant.into(),
        id: id.into(),
    })
}

/// Like [`allow`], but for a write to one of the transaction's shards.
pub(crate) fn writer(
    client: &Client,
    id: &str,
    producer: ProducerEpoch,
    number: Option<Stamp>,
) -> Result<Writer, Failure> {
    Ok(Writer {
        producer,
        id: allow(client, id)?.hashed(),
        number,
    })
}

/// The coordinator of an open shard of `_transactions`.
pub(crate) async fn coordinator(
    shared: &Arc<BrokerContext>,
    shard: ShardIndex,
    actor: &Arc<StreamActor>,
) -> Result<Arc<TransactionShard>, Failure> {
    let courier = || courier::new(Arc::downgrade(shared));
    let coordinator = shared
        .transactions
        .of_open_shard(&shared.shards, shard, actor, courier)
        .await?;
    let catalogue = shared.names.catalogue();
    coordinator.drop_deleted_tenants(&catalogue);
    coordinator.abort_after_losses(shard, &catalogue);
    Ok(coordinator)
}

/// Starts a coordinator on each open shard that has none. A coordinator must send markers and enforce timeouts even if
/// no client calls it.
pub(crate) async fn start_coordinators(shared: &Arc<BrokerContext>) {
    if shared.shards.get(&StreamId::transactions()).is_none() {
        return;
    }
    let handle = shared.transactions.handle(&shared.shards);
    for shard in handle.indexes() {
        if let Some(actor) = handle.open_actor(shard) {
            // Ignore a failure. It has been logged, and the next pass tries again.
            let _ = coordinator(shared, shard, &actor).await;
        }
    }
}
