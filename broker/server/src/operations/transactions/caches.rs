//! Admits a commit's cache writes, and passes them to their shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use felix_auth::Principal;
use felix_engine::cache::{CacheAnswer, CacheOp, Condition, DeleteReply, TransactionWrite};
use felix_engine::keyed::{Change, CounterBound};
use felix_engine::transactions::{Participant, ParticipantKind, Rejection, RejectionKind};
use felix_model::transaction::Control;
use felix_model::{CacheId, Incarnation, Offset};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::List;
use felix_wire::extension::transactions::{
    CacheWrite, ParticipantAnswer, ParticipantControl, TransactionError,
};
use felix_wire::publish::Names;
use tokio::sync::oneshot;

use super::participant::{NotDone, done, rejected};
use super::{failure, meant_incarnation};
use crate::errors::cache_refused;
use crate::logs::cache::shard::CacheActor;
use crate::logs::cache::{CacheHandle, CacheSpec, Kind};
use crate::logs::transactions::Writes;
use crate::logs::transactions::one_flush::LocalParticipant;
use crate::operations::cache::{self, counters, shard_of_key};
use crate::operations::client::Client;
use crate::operations::permissions::check_cache;
use crate::operations::quotas::Cost;
use crate::operations::shared::BrokerContext;

/// Checks the client's permissions and the sizes, and sorts the cache writes by participant.
pub(crate) async fn admit(
    client: &Client,
    caches: &List<CacheWrite>,
    into: &mut BTreeMap<Participant, Writes>,
) -> Result<(), Failure> {
    let tenant = client.principal.tenant.as_str();
    for sent in caches.iter() {
        let namespace = sent.namespace.as_str();
        let name = sent.cache.as_str();
        let id = client.cache_id(tenant, namespace, name)?;
        let write = decode(&sent)?;
        allow(&client.principal, &id, &plain_op(&write))?;
        if let Change::Add { ttl_ms, .. } = write.change {
            counters::check_ttl(ttl_ms)?;
        }
        let spec = client.cache(&id).await?.spec();
        if let Kind::Memory { .. } = spec.kind {
            let message = format!("cache {id} is in memory; a transaction needs a durable cache");
            let error = TransactionError::WriteRefused;
            return Err(failure(Code::InvalidRequest, error, message));
        }
        write
            .check(spec.max_record_bytes)
            .map_err(|why| cache_refused(&why))?;
        let participant = Participant::new(
            ParticipantKind::Cache,
            namespace,
            name,
            meant_incarnation(sent.incarnation, spec.incarnation),
            shard_of_key(&write.key, spec.shards),
        );
        into.entry(participant).or_default().caches.push(sent);
    }
    Ok(())
}

/// The quota cost of an admitted write. `None` if the write only checks a condition.
pub(super) fn cost(sent: &CacheWrite) -> Option<Cost> {
    cache::cost(&plain_op(&decode(sent).ok()?))
}

fn decode(sent: &CacheWrite) -> Result<TransactionWrite, Failure> {
    let invalid = |message: String| Failure::new(Code::InvalidRequest, message);
    let change = match sent.kind {
        CacheWrite::PUT => Change::Put {
            value: sent.value.clone(),
            ttl_ms: sent.ttl_ms,
        },
        CacheWrite::DELETE => Change::Delete,
        CacheWrite::ADD => Change::Add {
            delta: sent.delta,
            ttl_ms: sent.ttl_ms,
        },
        CacheWrite::CHECK => Change::Check,
        CacheWrite::COUNTER_IS => Change::Bound(CounterBound::Is(sent.delta)),
        CacheWrite::COUNTER_AT_LEAST => Change::Bound(CounterBound::AtLeast(sent.delta)),
        CacheWrite::COUNTER_AT_MOST => Change::Bound(CounterBound::AtMost(sent.delta)),
        kind => return Err(invalid(format!("unknown kind {kind} of cache write"))),
    };
    let condition = match sent.condition {
        CacheWrite::ALWAYS => None,
        _ if matches!(change, Change::Add { .. } | Change::Bound(_)) => {
            return Err(invalid("a counter takes no condition on a version".into()));
        }
        CacheWrite::IF_ABSENT => Some(Condition::Absent),
        CacheWrite::IF_VERSION => Some(Condition::Version(Offset(sent.version))),
        other => return Err(invalid(format!("unknown condition {other} of cache write"))),
    };
    Ok(TransactionWrite {
        key: sent.key.bytes().clone(),
        change,
        condition,
    })
}

/// The equivalent operation outside a transaction, which determines the write's permission and quota cost.
fn plain_op(write: &TransactionWrite) -> CacheOp {
    let key = write.key.clone();
    match write.change.clone() {
        Change::Put { value, ttl_ms } => CacheOp::Put {
            key,
            value,
            ttl_ms,
            condition: None,
            numbered: None,
        },
        Change::Delete => delete(key),
        Change::Add { delta, ttl_ms } => CacheOp::Add {
            key,
            delta,
            id: None,
            ttl_ms,
            numbered: None,
        },
        Change::Check => CacheOp::Get { key },
        Change::Bound(_) => CacheOp::Sum { key },
    }
}

fn delete(key: Bytes) -> CacheOp {
    CacheOp::Delete {
        key,
        version: None,
        tell: DeleteReply::Done,
        numbered: None,
    }
}

/// Checks the permission for a transaction's cache operation. A check needs either the read or the write
/// permission, because writes reveal versions and sums too.
fn allow(principal: &Principal, id: &CacheId, op: &CacheOp) -> Result<(), Failure> {
    if let CacheOp::Get { key } | CacheOp::Sum { key } = op
        && check_cache(principal, id, &delete(key.clone())).is_ok()
    {
        return Ok(());
    }
    check_cache(principal, id, op)
}

/// Applies a `Begin` or a marker to a cache shard. `None` if the catalogue lacks that incarnation of the cache.
pub(super) async fn control(
    shared: &Arc<BrokerContext>,
    names: &Names,
    request: &ParticipantControl,
    control: Control,
) -> Result<Option<ParticipantAnswer>, NotDone> {
    let name = names.stream();
    let Some(handle) = find(shared, names, Incarnation(request.incarnation)).await else {
        return Ok(None);
    };
    let writes = request.caches.iter().map(|sent| decode(&sent));
    let writes = writes.collect::<Result<Vec<_>, _>>()?;
    let shard = handle.index(request.shard)?;
    let admission = shared.caches.admit(&handle, shard).await?;
    if let Err(rejection) = charge_counters(shared, &handle.spec().id, &admission.actor, &writes) {
        return Ok(Some(rejected(rejection)));
    }
    let outcome = submit(&admission.actor, control, writes);
    drop(admission);
    let CacheAnswer::Transaction(Some(mut rejection)) = outcome.await? else {
        return Ok(Some(done()));
    };
    rejection.message = format!("cache `{name}`: {}", rejection.message);
    Ok(Some(rejected(rejection)))
}

/// The cache's shard as a participant of a commit in one flush, if it is open here.
pub(super) async fn local(
    shared: &Arc<BrokerContext>,
    names: &Names,
    to: &Participant,
    writes: &Writes,
) -> Option<LocalParticipant> {
    let handle = find(shared, names, to.incarnation).await?;
    let admission = shared.caches.try_admit(&handle, to.shard)?;
    let log = admission.actor.log()?;
    let writes = writes.caches.iter().map(decode);
    let mut writes = writes.collect::<Result<Vec<_>, _>>().ok()?;
    // If the commit stops early, its `Begin` is sent again, and new counters would count twice against a quota.
    let used = || (shared.quotas).of(&handle.spec().id.tenant, &shared.names.catalogue());
    if new_counters(&admission.actor, &writes) > 0 && used().limits_counters() {
        return None;
    }
    let shared = Arc::clone(shared);
    let submit = Box::new(move |control| {
        let (actor, writes) = (admission.actor(), std::mem::take(&mut writes));
        if charge_counters(&shared, &handle.spec().id, actor, &writes).is_ok() {
            actor.control(control, writes, Box::new(drop));
        }
        actor.has_begun(&control)
    });
    Some(LocalParticipant { log, submit })
}

/// The cache that a call is for, if it still has that incarnation.
async fn find(
    shared: &BrokerContext,
    names: &Names,
    incarnation: Incarnation,
) -> Option<Arc<CacheHandle>> {
    let record = (shared.names).cache(names.tenant(), names.namespace(), names.stream());
    let spec = CacheSpec::of(&*record.await?, &shared.config);
    Some(shared.caches.handle(spec)).filter(|it| it.spec().incarnation == incarnation)
}

/// Charges the counters that a `Begin`'s writes would create to the `counters` quotas.
fn charge_counters(
    shared: &BrokerContext,
    id: &CacheId,
    actor: &CacheActor,
    writes: &[TransactionWrite],
) -> Result<(), Rejection> {
    let created = new_counters(actor, writes);
    if created == 0 {
        return Ok(());
    }
    let used = shared.quotas.of(&id.tenant, &shared.names.catalogue());
    let charged = used.create_counters(id.namespace.as_str(), created);
    charged.map_err(|exceeded| Rejection {
        kind: RejectionKind::WriteRefused,
        message: shared.exceeded(exceeded).message,
    })
}

fn new_counters(actor: &CacheActor, writes: &[TransactionWrite]) -> u64 {
    let creates = |write: &&TransactionWrite| {
        matches!(write.change, Change::Add { .. }) && !actor.has_counter(&write.key)
    };
    writes.iter().filter(creates).count() as u64
}

/// Passes a `Begin` or a marker to an open shard at once. The future only waits for the answer.
pub(super) fn submit(
    actor: &Arc<CacheActor>,
    control: Control,
    writes: Vec<TransactionWrite>,
) -> impl Future<Output = Result<CacheAnswer, Failure>> + use<> {
    let (sender, outcome) = oneshot::channel();
    actor.control(control, writes, Box::new(|it| drop(sender.send(it))));
    async {
        let lost = |_| Failure::new(Code::Internal, "the shard did not answer");
        outcome.await.map_err(lost)?
    }
}
