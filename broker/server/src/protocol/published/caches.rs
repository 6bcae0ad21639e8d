//! Serves the published protocol's JSON requests for caches and counters, one at a time.

use bytes::Bytes;
use felix_engine::cache::{CacheAnswer, CacheOp, Condition, Found, Tell};
use felix_model::Offset;
use felix_wire::error::{Code, Failure};
use felix_wire::message::{
    CacheCondition, CacheConditionResult, CacheDelete, CacheDeleteIf, CacheGet, CacheOk, CachePut,
    CachePutIf, CacheValue, CounterAdd, CounterGet, CounterValue, Message,
};
use felix_wire::negotiate::Features;

use crate::operations::cache;
use crate::operations::permissions::check_cache;
use crate::protocol::stream::StreamState;

type Answered = Result<Message, Failure>;

/// A cache's tenant, namespace and name, as given in a request.
type Names<'a> = (&'a str, &'a str, &'a str);

/// Runs one operation and waits for its outcome, so that the stream's answers keep the order of its requests.
async fn one(
    state: &StreamState,
    (tenant, namespace, cache): Names<'_>,
    op: CacheOp,
) -> Result<CacheAnswer, Failure> {
    let client = &state.client;
    let id = client.cache_id(tenant, namespace, cache)?;
    check_cache(&client.principal, &id, &op)?;
    let handle = client.cache(&id).await?;
    cache::charge(client, &id, &op)?;
    cache::one(client, &handle, op).await
}

/// The error for an answer that does not match the operation.
fn mismatched_answer() -> Failure {
    Failure::new(
        Code::Internal,
        "the cache's answer does not match the request",
    )
}

fn bytes(text: String) -> Bytes {
    Bytes::from(text.into_bytes())
}

pub(super) async fn put(state: &StreamState, ask: CachePut) -> Answered {
    let op = CacheOp::Put {
        key: bytes(ask.key),
        value: ask.value,
        ttl_ms: ask.ttl_ms,
        condition: None,
    };
    one(state, (&ask.tenant_id, &ask.namespace, &ask.cache), op).await?;
    let request_id = ask.request_id.unwrap_or_default();
    Ok(CacheOk { request_id }.into())
}

pub(super) async fn get(state: &StreamState, ask: CacheGet) -> Answered {
    let op = CacheOp::Get {
        key: Bytes::copy_from_slice(ask.key.as_bytes()),
    };
    let names = (&*ask.tenant_id, &*ask.namespace, &*ask.cache);
    let CacheAnswer::Value(found) = one(state, names, op).await? else {
        return Err(mismatched_answer());
    };
    let tells_version = state.peer.features.contains(Features::CACHE_CONDITIONAL);
    let version = found.as_ref().filter(|_| tells_version);
    Ok(CacheValue {
        version: version.map(|found| found.version.0),
        value: value(found),
        tenant_id: ask.tenant_id,
        namespace: ask.namespace,
        cache: ask.cache,
        key: ask.key,
        request_id: ask.request_id,
    }
    .into())
}

pub(super) async fn delete(state: &StreamState, ask: CacheDelete) -> Answered {
    let op = CacheOp::Delete {
        key: Bytes::copy_from_slice(ask.key.as_bytes()),
        version: None,
        tell: Tell::Removed,
    };
    let names = (&*ask.tenant_id, &*ask.namespace, &*ask.cache);
    let CacheAnswer::Deleted(found) = one(state, names, op).await? else {
        return Err(mismatched_answer());
    };
    Ok(CacheValue {
        version: None,
        value: value(found),
        tenant_id: ask.tenant_id,
        namespace: ask.namespace,
        cache: ask.cache,
        key: ask.key,
        request_id: ask.request_id,
    }
    .into())
}

fn value(found: Option<Found>) -> Option<Bytes> {
    found.and_then(|found| found.value)
}

pub(super) async fn put_if(state: &StreamState, ask: CachePutIf) -> Answered {
    let condition = match ask.condition {
        CacheCondition::Absent => Condition::Absent,
        CacheCondition::Version(version) => Condition::Version(Offset(version)),
    };
    let op = CacheOp::Put {
        key: bytes(ask.key),
        value: ask.value,
        ttl_ms: ask.ttl_ms,
        condition: Some(condition),
    };
    let names = (&*ask.tenant_id, &*ask.namespace, &*ask.cache);
    conditional(&one(state, names, op).await?, ask.request_id)
}

pub(super) async fn delete_if(state: &StreamState, ask: CacheDeleteIf) -> Answered {
    let op = CacheOp::Delete {
        key: bytes(ask.key),
        version: Some(Offset(ask.version)),
        tell: Tell::Done,
    };
    let names = (&*ask.tenant_id, &*ask.namespace, &*ask.cache);
    conditional(&one(state, names, op).await?, ask.request_id)
}

fn conditional(answer: &CacheAnswer, request_id: u64) -> Answered {
    let (applied, version) = match answer {
        CacheAnswer::Put { version } => (true, Some(*version)),
        CacheAnswer::Deleted(_) => (true, None),
        CacheAnswer::Unmet { current } => (false, *current),
        CacheAnswer::Value(_)
        | CacheAnswer::Page { .. }
        | CacheAnswer::Transaction(_)
        | CacheAnswer::Counters { .. }
        | CacheAnswer::Sum { .. } => {
            return Err(mismatched_answer());
        }
    };
    Ok(CacheConditionResult {
        applied,
        version: version.map(|version| version.0),
        request_id,
    }
    .into())
}

pub(super) async fn counter_add(state: &StreamState, ask: CounterAdd) -> Answered {
    let op = CacheOp::Add {
        key: bytes(ask.key),
        delta: ask.delta,
        id: None,
        ttl_ms: None,
    };
    let names = (&*ask.tenant_id, &*ask.namespace, &*ask.cache);
    sum(&one(state, names, op).await?, ask.request_id)
}

pub(super) async fn counter_get(state: &StreamState, ask: CounterGet) -> Answered {
    let op = CacheOp::Sum {
        key: bytes(ask.key),
    };
    let names = (&*ask.tenant_id, &*ask.namespace, &*ask.cache);
    sum(&one(state, names, op).await?, ask.request_id)
}

fn sum(answer: &CacheAnswer, request_id: u64) -> Answered {
    let CacheAnswer::Sum { sum, .. } = answer else {
        return Err(mismatched_answer());
    };
    Ok(CounterValue {
        value: *sum,
        request_id,
    }
    .into())
}
