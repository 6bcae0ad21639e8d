//! Admits the records that a transaction in one request carries, and appends them on their shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::transactions::{Participant, ParticipantKind, Rejection, RejectionKind, Writer};
use felix_engine::{AppendRefused, Appended, Draft};
use felix_model::transaction::{Control, ProducerEpoch, Step};
use felix_model::{BatchHeader, ShardIndex};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::RawError;
use felix_wire::extension::requests::List;
use felix_wire::extension::transactions::{ParticipantAnswer, StreamWrite};
use felix_wire::publish::Names;
use tokio::sync::oneshot;

use super::participant::{self, NotDone, done, invalid, rejected};
use crate::clock::now;
use crate::errors::append_failure;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::shard::{Reply, StreamActor};
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::logs::transactions::Writes;
use crate::logs::transactions::one_flush::LocalParticipant;
use crate::metrics::Metrics;
use crate::operations::client::{Client, StreamName};
use crate::operations::kafka::append::validate;
use crate::operations::kafka::shards::failure;
use crate::operations::quotas::Cost;
use crate::operations::shared::BrokerContext;

/// Looks up a stream that the client may publish to in a transaction.
pub(super) async fn stream(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Arc<StreamSpec>, Failure> {
    let named = StreamName::Text(client.principal.tenant.as_str(), namespace, name);
    let spec = client.stream_to_publish(named).await?.spec();
    // An in-memory shard would forget its transactions.
    if spec.sync().is_none() {
        let message = format!("stream `{name}` is in memory; a transaction needs a durable stream");
        return Err(failure(
            Code::InvalidRequest,
            RawError::PolicyViolation,
            message,
        ));
    }
    Ok(spec)
}

/// Checks the client's permissions and the batches, and sorts them by participant.
pub(super) async fn admit(
    client: &Client,
    producer: ProducerEpoch,
    streams: &List<StreamWrite>,
    into: &mut BTreeMap<Participant, Writes>,
) -> Result<(), Failure> {
    for sent in streams.iter() {
        let (namespace, name) = (sent.namespace.as_str(), sent.stream.as_str());
        let spec = stream(client, namespace, name).await?;
        let shard = ShardIndex(sent.shard);
        if shard.0 >= spec.shards {
            let message = format!("`{name}` has no shard {shard}");
            return Err(Failure::new(Code::NotFound, message));
        }
        let header = validate(&sent.batch, &spec)?.header;
        let is_own =
            (header.producer(), header.producer_epoch) == (Some(producer.id), producer.epoch);
        if !is_own || !header.is_transactional() {
            return Err(invalid(
                "a transaction's batch needs its producer id, its epoch and the transactional bit",
            ));
        }
        let kind = ParticipantKind::Stream;
        let participant = Participant::new(kind, namespace, name, spec.incarnation, shard);
        let writes = into.entry(participant).or_default();
        if writes.records.replace(sent.batch).is_some() {
            return Err(invalid(
                "a transaction in one request can have only one batch for each shard",
            ));
        }
    }
    Ok(())
}

pub(super) fn cost(batch: &Bytes) -> Cost {
    Cost {
        bytes: batch.len() as u64,
        records: BatchHeader::parse(batch).map_or(0, |it| it.records().into()),
        cache_bytes: 0,
    }
}

/// Appends a `Begin` and the transaction's records, with one flush. A repeat appends whichever of them is missing.
pub(super) async fn prepare(
    shared: &BrokerContext,
    handle: &Arc<StreamHandle>,
    shard: ShardIndex,
    begin: Control,
    batch: &Bytes,
) -> Result<ParticipantAnswer, NotDone> {
    let writer = writer_of(begin).ok_or_else(|| invalid("only a `Begin` can carry records"))?;
    let spec = handle.spec();
    let reject = |kind, why: Failure| {
        let message = format!("shard {shard} of `{}`: {}", spec.id.stream, why.message);
        Ok(rejected(Rejection { kind, message }))
    };
    let begin = Draft::from_control(&begin, now()).map_err(|it| invalid(&it.to_string()))?;
    let cost = cost(batch);
    let _grant = shared.queue.acquire(&spec.id.tenant, cost.bytes).await;
    let _grant = _grant.map_err(|full| Failure::new(Code::Overloaded, full.to_string()))?;
    let admission = shared.shards.admit(handle, shard).await?;
    let actor = &admission.actor;
    // The stream's settings may have changed since the coordinator checked the batch.
    let records = match validate(batch, &spec) {
        Ok(valid) => valid.draft.in_transaction(writer),
        Err(why) => return reject(RejectionKind::WriteRefused, why),
    };
    if let Err(why) = actor.check_queue_size(&spec) {
        return reject(RejectionKind::QueueFull, why);
    }
    let leadership = actor.leadership();
    let (begun, appended) = {
        let _together = actor.log().and_then(|log| log.together());
        (append(actor, begin), append(actor, records))
    };
    drop(admission);
    let (begun, appended) = (begun.await, appended.await);
    match begun.and(appended) {
        Ok(appended) => {
            count(&shared.metrics, cost, appended);
            Ok(done())
        }
        // As a conflict, it costs a worker's job no attempt.
        Err(why @ AppendRefused::StorageFull) => {
            reject(RejectionKind::Conflict, append_failure(why))
        }
        Err(why) => Err(leadership.explain(append_failure(why)).into()),
    }
}

/// The stream's shard as a participant of a commit in one flush, if it is open here and would take the records.
pub(super) async fn local(
    shared: &BrokerContext,
    names: &Names,
    to: &Participant,
    writes: &Writes,
) -> Option<LocalParticipant> {
    let handle = participant::stream(shared, names, to.incarnation.0).await?;
    let admission = shared.shards.try_admit(&handle, to.shard)?;
    let log = admission.actor.log()?;
    let (spec, batch) = (handle.spec(), writes.records.as_ref()?);
    admission.actor.check_queue_size(&spec).ok()?;
    let mut records = Some(validate(batch, &spec).ok()?.draft);
    let (metrics, cost) = (Arc::clone(&shared.metrics), cost(batch));
    let submit = Box::new(move |control| {
        let actor = admission.actor();
        if let Ok(batch) = Draft::from_control(&control, now()) {
            actor.append_now(batch, Box::new(|_, _| {}));
        }
        let Some((records, writer)) = records.take().zip(writer_of(control)) else {
            return true;
        };
        let metrics = Arc::clone(&metrics);
        let done = move |outcome: Result<_, _>, _| _ = outcome.map(|it| count(&metrics, cost, it));
        // The shard takes the records only if it has taken their `Begin`.
        let end = actor.append_now(records.in_transaction(writer), Box::new(done));
        end.is_some()
    });
    Some(LocalParticipant { log, submit })
}

/// The writer of the records that come with a `Begin`. `None` for a marker.
fn writer_of(begin: Control) -> Option<Writer> {
    let Step::Begin { id, .. } = begin.step else {
        return None;
    };
    Some(Writer {
        producer: begin.producer,
        id,
        number: Some(begin.number),
    })
}

fn count(metrics: &Metrics, cost: Cost, appended: Appended) {
    if let Appended::Committed { .. } = appended {
        metrics.published_messages.increment(cost.records);
        metrics.published_bytes.increment(cost.bytes);
    }
}

/// Submits a batch at once, and returns its outcome later.
fn append(
    actor: &Arc<StreamActor>,
    batch: Draft,
) -> impl Future<Output = Result<Appended, AppendRefused>> + use<> {
    let (sender, outcome) = oneshot::channel();
    // The caller may have stopped waiting.
    let reply = Reply::Committed(Box::new(move |outcome, _| _ = sender.send(outcome)));
    actor.append(batch, None, None, reply);
    async { outcome.await.unwrap_or(Err(AppendRefused::OutcomeUnknown)) }
}
