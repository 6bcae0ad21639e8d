//! Transaction APIs. Every listener can forward a request to the broker that coordinates its transactional id.

mod add_partitions;
mod codes;
mod commit_offsets;
mod describe;
mod holder;
mod list;
mod producers;
mod session;
mod steps;

pub(super) use self::add_partitions::answer as add_partitions;
pub(super) use self::codes::is_forbidden;
pub(super) use self::commit_offsets::answer as commit_offsets;
pub(super) use self::describe::answer as describe;
pub(super) use self::holder::Holder;
pub(super) use self::list::answer as list;
pub(super) use self::producers::answer as describe_producers;
pub(super) use self::session::Session;
pub(super) use self::steps::{add_offsets, end, init};

use std::time::Duration;

use felix_client::raw::{Asks, Text};
use felix_model::ShardIndex;
use felix_model::routing::transaction_shard;
use felix_model::transaction::ID_BYTES_MAX;
use tokio::time::{sleep, timeout};

use super::RequestContext;
use crate::limits::{TRANSACTION_RETRY_PAUSE, TRANSACTION_WAIT_MAX};
use crate::routes::Target;
use crate::wire::codes::{COORDINATOR_LOAD_IN_PROGRESS, INVALID_REQUEST};

/// Converts a request's transactional id for a broker call.
///
/// # Errors
/// A code that no client retries, if the id is invalid .
pub(super) fn check_id(id: &str) -> Result<Text, i16> {
    if !(1..=ID_BYTES_MAX).contains(&id.len()) {
        return Err(INVALID_REQUEST);
    }
    Ok(id.into())
}

/// The shard of `_transactions` that coordinates an id.
fn shard_of(context: &RequestContext, id: &Text) -> ShardIndex {
    transaction_shard(context.login.tenant().as_str(), id.as_str())
}

/// Sends a call to a transaction coordinator, and retries during a failover.
async fn call<A: Asks + Clone + Sync>(
    context: &RequestContext,
    shard: ShardIndex,
    request: A,
) -> Result<A::Reply, i16> {
    let attempt = || {
        let broker = context.routes().transaction_coordinator(shard);
        call_at(context, broker, request.clone())
    };
    with_retries(attempt).await
}

async fn call_at<A: Asks>(
    context: &RequestContext,
    broker: Target,
    request: A,
) -> Result<A::Reply, i16> {
    // Do not call a broker that is declared down. The call would be abandoned at once, but could still reach the broker
    // later.
    if !context.routes().is_live(broker) {
        return Err(COORDINATOR_LOAD_IN_PROGRESS);
    }
    let called = Box::pin(async {
        context
            .raw(broker)
            .await?
            .group(request, Duration::ZERO)
            .await
    });
    context.while_live(broker, called).await.map_err(|failed| {
        tracing::debug!(%failed, "a transaction call to a broker failed");
        codes::of_failure(&failed)
    })
}

/// Retries `attempt` after transient failures. The listener does this itself because kafkajs does not retry every
/// transaction request.
async fn with_retries<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, i16>
where
    F: Future<Output = Result<T, i16>>,
{
    let attempts = async {
        loop {
            match attempt().await {
                Err(COORDINATOR_LOAD_IN_PROGRESS) => {}
                result => return result,
            }
            sleep(TRANSACTION_RETRY_PAUSE).await;
        }
    };
    let result = timeout(TRANSACTION_WAIT_MAX, attempts).await;
    result.unwrap_or(Err(COORDINATOR_LOAD_IN_PROGRESS))
}
