//! Serves the published protocol's JSON requests for caches and counters, one at a time. Each becomes the call of the
//! `requests` extension that does the same.

use felix_wire::error::Failure;
use felix_wire::extension::requests::{self as call, Condition};
use felix_wire::extension::{Refused, VERSION_MISMATCH};
use felix_wire::message::{
    CacheCondition, CacheConditionResult, CacheDelete, CacheDeleteIf, CacheGet, CacheOk, CachePut,
    CachePutIf, CacheValue, CounterAdd, CounterGet, CounterValue, Message,
};
use felix_wire::negotiate::Features;

use crate::operations::cache::{self, KeyCall};
use crate::protocol::stream::StreamState;

type CacheReply = Result<Message, Failure>;

/// Makes one call and waits for its reply, so that the stream's answers keep the order of its requests.
async fn one<A: KeyCall>(
    state: &StreamState,
    [tenant, namespace, cache]: [&str; 3],
    request: A,
) -> Result<A::Reply, Refused> {
    let names = state.client.names(tenant, namespace, cache)?;
    cache::one(&state.client, &names, request).await
}

pub(super) async fn put(state: &StreamState, request: CachePut) -> CacheReply {
    let put = call::CachePut {
        key: request.key.into(),
        value: request.value,
        ttl_ms: request.ttl_ms,
        condition: None,
        number: None,
        follows: None,
    };
    let stored = one(
        state,
        [&request.tenant_id, &request.namespace, &request.cache],
        put,
    )
    .await;
    stored.map_err(|it| it.failure)?;
    let request_id = request.request_id.unwrap_or_default();
    Ok(CacheOk { request_id }.into())
}

pub(super) async fn get(state: &StreamState, request: CacheGet) -> CacheReply {
    let get = call::CacheGet {
        key: request.key.as_str().into(),
    };
    let got = one(
        state,
        [&request.tenant_id, &request.namespace, &request.cache],
        get,
    )
    .await;
    let entry = got.map_err(|it| it.failure)?.entry;
    let tells_version = state.peer.features.contains(Features::CACHE_CONDITIONAL);
    Ok(CacheValue {
        version: entry
            .as_ref()
            .filter(|_| tells_version)
            .map(|it| it.version),
        value: entry.map(|it| it.value),
        tenant_id: request.tenant_id,
        namespace: request.namespace,
        cache: request.cache,
        key: request.key,
        request_id: request.request_id,
    }
    .into())
}

pub(super) async fn delete(state: &StreamState, request: CacheDelete) -> CacheReply {
    let delete = call::CacheDelete {
        key: request.key.as_str().into(),
        version: None,
        want_value: true,
        number: None,
        follows: None,
    };
    let deleted = one(
        state,
        [&request.tenant_id, &request.namespace, &request.cache],
        delete,
    )
    .await;
    let removed = deleted.map_err(|it| it.failure)?.removed;
    Ok(CacheValue {
        version: None,
        value: removed.map(|it| it.value),
        tenant_id: request.tenant_id,
        namespace: request.namespace,
        cache: request.cache,
        key: request.key,
        request_id: request.request_id,
    }
    .into())
}

pub(super) async fn put_if(state: &StreamState, request: CachePutIf) -> CacheReply {
    let put = call::CachePut {
        key: request.key.into(),
        value: request.value,
        ttl_ms: request.ttl_ms,
        condition: Some(match request.condition {
            CacheCondition::Absent => Condition::Absent,
            CacheCondition::Version(version) => Condition::Version(version),
        }),
        number: None,
        follows: None,
    };
    let stored = one(
        state,
        [&request.tenant_id, &request.namespace, &request.cache],
        put,
    )
    .await;
    conditional(stored.map(|it| Some(it.version)), request.request_id)
}

pub(super) async fn delete_if(state: &StreamState, request: CacheDeleteIf) -> CacheReply {
    let delete = call::CacheDelete {
        key: request.key.into(),
        version: Some(request.version),
        want_value: false,
        number: None,
        follows: None,
    };
    let deleted = one(
        state,
        [&request.tenant_id, &request.namespace, &request.cache],
        delete,
    )
    .await;
    conditional(deleted.map(|_| None), request.request_id)
}

/// `written` holds the key's new version, if it has one.
fn conditional(written: Result<Option<u64>, Refused>, request_id: u64) -> CacheReply {
    let applied = written.is_ok();
    let version = match written {
        Ok(version) => version,
        Err(refused) if refused.failure.reason() == Some(VERSION_MISMATCH) => refused.number,
        Err(refused) => return Err(refused.failure),
    };
    Ok(CacheConditionResult {
        applied,
        version,
        request_id,
    }
    .into())
}

pub(super) async fn counter_add(state: &StreamState, request: CounterAdd) -> CacheReply {
    let add = call::CounterAdd {
        key: request.key.into(),
        delta: request.delta,
        once: None,
        ttl_ms: None,
        number: None,
        follows: None,
    };
    let added = one(
        state,
        [&request.tenant_id, &request.namespace, &request.cache],
        add,
    )
    .await;
    sum(added, request.request_id)
}

pub(super) async fn counter_get(state: &StreamState, request: CounterGet) -> CacheReply {
    let get = call::CounterGet {
        key: request.key.into(),
    };
    let got = one(
        state,
        [&request.tenant_id, &request.namespace, &request.cache],
        get,
    )
    .await;
    sum(got, request.request_id)
}

fn sum(reply: Result<call::CounterValue, Refused>, request_id: u64) -> CacheReply {
    let value = reply.map_err(|it| it.failure)?.value;
    Ok(CounterValue { value, request_id }.into())
}
