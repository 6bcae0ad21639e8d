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
use tokio::sync::oneshot;

use super::participant::{NotDone, done, invalid, rejected};
use crate::clock::now;
use crate::errors::append_failure;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::shard::{Reply, StreamActor};
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::logs::transactions::Writes;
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
    let Step::Begin { id, .. } = begin.step else {
        return Err(invalid("only a `Begin` can carry records").into());
    };
    let writer = Writer {
        producer: begin.producer,
        id,
        number: Some(begin.number),
    };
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
            if let Appended::Committed { .. } = appended {
                shared.metrics.published_messages.increment(cost.records);
                shared.metrics.published_bytes.increment(cost.bytes);
            }
            Ok(done())
        }
        // As a conflict, it costs a worker's job no attempt.
        Err(why @ AppendRefused::StorageFull) => {
            reject(RejectionKind::Conflict, append_failure(why))
        }
        Err(why) => Err(leadership.explain(append_failure(why)).into()),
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
