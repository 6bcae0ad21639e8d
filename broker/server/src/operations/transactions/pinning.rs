//! Has the transactions aborted that pin too many records on this broker's shards, and lists those that are stuck.

use std::sync::Arc;

use felix_meta::health::StuckTransaction;
use felix_meta::limits::TRANSACTIONS_REPORTED_MAX;
use felix_wire::extension::requests::Ask;
use felix_wire::extension::transactions::TransactionExpire;
use tokio::task::{JoinSet, spawn_blocking};

use super::{courier, hanging};
use crate::clock::now;
use crate::logs::stream::transactions::pinned::Pinning;
use crate::operations::shared::BrokerContext;

/// A transaction is stuck after this time, which is the usual timeout of Kafka's producers.
const STUCK_AFTER_MS: u64 = 60_000;
/// One that blocks the removal of records is stuck sooner.
const BLOCKING_AFTER_MS: u64 = 5_000;

/// Makes one attempt for each such transaction. The next check repeats those that failed.
pub(crate) async fn check(shared: &Arc<BrokerContext>) {
    let streams = Arc::clone(&shared.shards);
    let found = spawn_blocking(move || streams.pinning_transactions()).await;
    let mut calls = JoinSet::new();
    let too_large = found
        .unwrap_or_default()
        .into_iter()
        .filter(|it| it.is_too_much);
    for Pinning { begun, .. } in too_large {
        let shared = Arc::clone(shared);
        let request = Ask::TransactionExpire(TransactionExpire {
            shard: begun.control.coordinator.0,
            number: begun.control.number.into(),
        });
        calls.spawn(async move {
            if let Err(failure) = courier::call_coordinator(&shared, request).await {
                tracing::warn!(producer = begun.control.producer.id.0, %failure, "cannot abort a transaction that keeps too many records on disk; trying again");
            }
        });
    }
    while calls.join_next().await.is_some() {}
}

/// Notes the oldest stuck transactions for `doctor`.
pub(crate) async fn list_stuck(shared: &Arc<BrokerContext>) {
    let streams = Arc::clone(&shared.shards);
    let found = spawn_blocking(move || streams.pinning_transactions()).await;
    let mut found = found.unwrap_or_default();
    found.retain(|it| {
        let limit_ms = if it.blocks_removal {
            BLOCKING_AFTER_MS
        } else {
            STUCK_AFTER_MS
        };
        let is_old = now().since(it.begun.at) >= limit_ms || hanging::is_overdue(&it.begun);
        is_old && !it.served.handle.spec().id.is_internal()
    });
    found.sort_by_key(|it| it.begun.at);
    found.truncate(TRANSACTIONS_REPORTED_MAX);
    let mut checks = JoinSet::new();
    for pinning in found {
        checks.spawn(describe(Arc::clone(shared), pinning));
    }
    let mut stuck = Vec::from_iter(checks.join_all().await.into_iter().flatten());
    stuck.sort_by_key(|it| std::cmp::Reverse(it.open_seconds));
    *shared.stuck_transactions.lock() = stuck;
}

/// Returns `None` unless this broker still leads the shard, because a deposed leader never sees a transaction end.
async fn describe(shared: Arc<BrokerContext>, pinning: Pinning) -> Option<StuckTransaction> {
    let Pinning {
        served,
        begun,
        bytes,
        ..
    } = pinning;
    served.actor.leadership().confirm().await.ok()?;
    let is_hanging = hanging::is_overdue(&begun)
        && (hanging::hangs(&shared, &served.actor, &begun).await).unwrap_or(false);
    let is_open = served.actor.open_transactions().contains(&begun);
    is_open.then(|| StuckTransaction {
        stream: served.handle.spec().id.to_string(),
        shard: served.shard.0,
        producer: begun.control.producer.id.0.to_string(),
        open_seconds: now().since(begun.at) / 1000,
        pinned_bytes: bytes,
        is_hanging,
    })
}
