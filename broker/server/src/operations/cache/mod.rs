//! Admits the calls on caches and counters, and takes them to their shards.

mod calls;
pub(crate) mod counters;
mod list;
mod many;
mod renewals;
mod run;
mod series;

use std::sync::Arc;

use felix_engine::cache::{CacheAnswer, CacheOp};
use felix_model::{CacheId, Routing, ShardIndex};
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::extension::Refused;
use felix_wire::extension::requests::Reply;
use felix_wire::extension::transactions::{TransactionGet, TransactionGot};
use felix_wire::publish::Names;
use tokio::sync::oneshot;

pub(crate) use self::calls::{KeyCall, decode, reply};
pub(crate) use self::list::{list_counters, list_entries};
pub(crate) use self::many::get_many;
pub(crate) use self::run::{Callbacks, Origin, Run};
use super::client::Client;
use super::permissions::check_cache;
use super::quotas::{Cost, Purpose};
use super::submit::{Request, Target, submit};
use crate::limits::RECORD_OVERHEAD_BYTES;
use crate::logs::cache::run::{OnOutcome, Single};
use crate::logs::cache::shard::CacheActor;
use crate::logs::cache::{CacheHandle, CacheSpec};

/// The most bytes of values in one page of a list or a multi-key get. This is well below the frame limit.
const PAGE_BYTES: u64 = 8 * 1024 * 1024;

/// Runs one call on a key, and waits for its reply.
pub(crate) async fn one<A: KeyCall>(
    client: &Arc<Client>,
    names: &Names,
    request: A,
) -> Result<A::Reply, Refused> {
    let mut run = Run::new(Callbacks, 1);
    let replied = run.push_awaited(names, request);
    run.submit(client, names).await;
    replied.await
}

/// Reads a key for a transaction. The call is not forwarded, because the leader may know another incarnation of the
/// cache than the one that the reply names.
pub(crate) async fn get_for_transaction(
    client: &Arc<Client>,
    names: &Names,
    request: TransactionGet,
    done: impl FnOnce(Result<Reply, Refused>) + Send + 'static,
) {
    let op = CacheOp::Get {
        key: request.key.into(),
    };
    let handle = match find(client, names, [&op]).await {
        Ok(handle) => handle,
        Err(failure) => return done(Err(failure.into())),
    };
    let incarnation = handle.spec().incarnation.0;
    let to = Target {
        client,
        handle: &handle,
        shard: shard_of(&op, handle.spec().shards),
    };
    let done: OnOutcome = Box::new(move |outcome| {
        done(outcome.map_err(Into::into).and_then(|answer| {
            let CacheAnswer::Value(found) = answer else {
                return Err(mismatched_answer().into());
            };
            let entry = found.map(calls::entry);
            Ok(Reply::TransactionGet(TransactionGot { incarnation, entry }))
        }));
    });
    submit(to, LeaderRead { op, done }).await;
}

/// A read that fails with `not_leader` if another broker leads its shard.
struct LeaderRead {
    op: CacheOp,
    done: OnOutcome,
}

impl Request for LeaderRead {
    type Spec = CacheSpec;

    fn bytes(&self) -> usize {
        bytes_of(&self.op)
    }

    async fn serve(self, _: Target<'_, CacheSpec>, actor: &Arc<CacheActor>) {
        actor.ask(Single::new(Some(self.op), self.done));
    }

    fn refuse(self, _: Target<'_, CacheSpec>, failure: Failure) {
        (self.done)(Err(failure));
    }
}

/// Looks up a cache, if the client may do all of `ops`. An unauthorised client does not learn whether it exists.
async fn find<O: std::borrow::Borrow<CacheOp>>(
    client: &Client,
    names: &Names,
    ops: impl IntoIterator<Item = O>,
) -> Result<Arc<CacheHandle>, Failure> {
    let id = client.cache_id(names.tenant(), names.namespace(), names.stream())?;
    for op in ops {
        check_cache(&client.principal, &id, op.borrow())?;
    }
    client.cache(&id).await
}

/// Waits for the reply to a call of type `A`.
async fn replied<A: KeyCall>(
    reply: oneshot::Receiver<Result<Reply, Refused>>,
) -> Result<A::Reply, Refused> {
    let lost = |_| {
        Failure::new(Code::Internal, "the shard did not answer").with_retry(Retry::OutcomeUnknown)
    };
    let reply = reply.await.map_err(lost)??;
    A::reply(reply).ok_or_else(|| mismatched_answer().into())
}

fn mismatched_answer() -> Failure {
    Failure::new(
        Code::Internal,
        "the cache's answer does not match the request",
    )
}

fn too_long(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::LimitExceeded, error.to_string())
}

/// The memory that an operation takes.
fn bytes_of(op: &CacheOp) -> usize {
    let content = match op {
        CacheOp::Put { key, value, .. } => key.len() + value.len(),
        CacheOp::Add { key, id, .. } => key.len() + id.as_deref().map_or(0, <[u8]>::len),
        CacheOp::Get { key }
        | CacheOp::Delete { key, .. }
        | CacheOp::Sum { key }
        | CacheOp::DeleteCounter { key, .. } => key.len(),
        CacheOp::List { prefix, after, .. } | CacheOp::ListCounters { prefix, after, .. } => {
            prefix.len() + after.as_deref().map_or(0, <[u8]>::len)
        }
    };
    content + size_of::<CacheOp>()
}

/// The shard of an operation's key. For a list it is shard 0.
fn shard_of(op: &CacheOp, shards: u32) -> ShardIndex {
    match op {
        CacheOp::Get { key }
        | CacheOp::Put { key, .. }
        | CacheOp::Delete { key, .. }
        | CacheOp::Add { key, .. }
        | CacheOp::DeleteCounter { key, .. }
        | CacheOp::Sum { key } => shard_of_key(key, shards),
        CacheOp::List { .. } | CacheOp::ListCounters { .. } => ShardIndex(0),
    }
}

/// The shard of a key.
pub(crate) fn shard_of_key(key: &[u8], shards: u32) -> ShardIndex {
    Routing::Modulo.shard(Some(key), shards)
}

/// Charges a write to the client's quotas. One that adds nothing counts only against rates, and may use their reserve.
///
/// # Errors
/// `tenant_quota` or `quota_exceeded`, with a retry delay.
fn charge(client: &Client, id: &CacheId, cost: Cost) -> Result<(), Failure> {
    if cost.cache_bytes == 0 && client.used.write_from_reserve(cost.bytes, 1, Purpose::Free) {
        return Ok(());
    }
    let by = client.user(id.namespace.as_str());
    let charged = client.used.write_to_cache(by, cost.bytes, cost.cache_bytes);
    let all_copies = || {
        let copies = client
            .shared
            .copies(&felix_meta::ResourceId::Cache(id.clone()));
        (cost.bytes + RECORD_OVERHEAD_BYTES) * copies
    };
    let charged = charged.and_then(|()| match cost.cache_bytes {
        0 => Ok(()),
        _ => client.used.store(by.namespace, Purpose::Start, all_copies),
    });
    charged.map_err(|exceeded| client.shared.exceeded(exceeded))
}

/// The quota cost of an operation. `None` for a read.
#[inline]
pub(crate) fn cost(op: &CacheOp) -> Option<Cost> {
    let (bytes, adds) = match op {
        CacheOp::Get { .. }
        | CacheOp::List { .. }
        | CacheOp::Sum { .. }
        | CacheOp::ListCounters { .. } => return None,
        CacheOp::Put { key, value, .. } => {
            let bytes = key.len() + value.len();
            (bytes, bytes)
        }
        CacheOp::Add { key, .. } => (key.len() + size_of::<i64>(), key.len()),
        CacheOp::Delete { key, .. } | CacheOp::DeleteCounter { key, .. } => (key.len(), 0),
    };
    Some(Cost {
        bytes: bytes as u64,
        records: 1,
        cache_bytes: adds as u64,
    })
}
