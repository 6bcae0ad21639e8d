//! Takes a coordinator's messages to their participants, on this broker or on another.

use std::sync::{Arc, Weak};
use std::time::Duration;

use felix_engine::transactions::{Delivery, Message, Rejection};
use felix_model::StreamId;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Ask, Call, List, Reply};
use felix_wire::extension::transactions::{
    ParticipantAnswer, ParticipantControl, ParticipantSchedule, TransactionError,
};
use felix_wire::publish::Names;
use tokio::sync::oneshot;

use super::REJECTIONS;
use super::participant::{self, NotDone};
use crate::clock::now;
use crate::logs::transactions::{Courier, Writes};
use crate::operations::forward::{Leader, unreachable, unreadable};
use crate::operations::shared::BrokerContext;

/// A warning is logged when a message has failed this many times, which takes a few seconds.
const FAILURES_LOGGED: u32 = 25;

/// How long upkeep waits for another shard's answer.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn new(shared: Weak<BrokerContext>) -> Courier {
    Arc::new(move |message, writes| {
        let shared = shared.upgrade();
        let message = message.clone();
        Box::pin(async move {
            let Some(shared) = shared else {
                return Delivery::Failed;
            };
            let answer = async { call(&shared, encode(&message, writes)?).await };
            answer.await.map(|it| delivery(&it)).unwrap_or_else(|failure| {
                if message.failures == FAILURES_LOGGED {
                    let id = &message.id;
                    let to = &message.participant;
                    tracing::warn!(tenant = &*id.tenant, id = &*id.id, kind = to.kind.name(), name = &*to.name, shard = to.shard.0, %failure, "a transaction cannot reach one of its shards; retrying");
                }
                Delivery::Failed
            })
        })
    })
}

fn encode(message: &Message, writes: Writes) -> Result<Call, Failure> {
    let internal = |error: &dyn std::fmt::Display| Failure::new(Code::Internal, error.to_string());
    let to = &message.participant;
    let batch = message.control.batch(now().0.cast_signed());
    let request = ParticipantControl {
        kind: to.kind as u16,
        incarnation: to.incarnation.0,
        shard: to.shard.0,
        batch: batch.map_err(|it| internal(&it))?.freeze(),
        caches: List::build(writes.caches).map_err(|it| internal(&it))?,
        claims: List::build(writes.claims).map_err(|it| internal(&it))?,
        records: writes.records,
    };
    let ask = match writes.schedules.is_empty() && writes.jobs.is_empty() {
        true => Ask::ParticipantControl(request),
        false => Ask::ParticipantSchedule(ParticipantSchedule {
            incarnation: request.incarnation,
            shard: request.shard,
            batch: request.batch,
            claims: request.claims,
            schedules: List::build(writes.schedules).map_err(|it| internal(&it))?,
            owner: writes.owner.as_deref().map(Into::into),
            jobs: match writes.jobs.is_empty() {
                true => None,
                false => Some(List::build(writes.jobs).map_err(|it| internal(&it))?),
            },
        }),
    };
    Ok(Call {
        names: Names::new(&message.id.tenant, &to.namespace, &to.name)
            .map_err(|it| internal(&it))?,
        ask,
    })
}

fn delivery(answer: &ParticipantAnswer) -> Delivery {
    match REJECTIONS
        .iter()
        .find(|(_, error)| error.number() == answer.error)
    {
        Some(&(kind, _)) => Delivery::Rejected(Rejection {
            kind,
            message: answer.message.to_string(),
        }),
        None if answer.error == 0 => Delivery::Committed,
        None if answer.error == TransactionError::NotFound.number() => Delivery::Gone,
        None => Delivery::Failed,
    }
}

/// Makes a call to a coordinator, whose shard the call names.
pub(super) async fn call_coordinator(
    shared: &Arc<BrokerContext>,
    request: Ask,
) -> Result<ParticipantAnswer, Failure> {
    let names =
        Names::new("", "", "").map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    call(
        shared,
        Call {
            names,
            ask: request,
        },
    )
    .await
}

/// Asks another shard a question about a stream, and returns the numbers that it found.
pub(crate) async fn look_up(
    shared: &Arc<BrokerContext>,
    id: &StreamId,
    ask: Ask,
) -> Result<List<u64>, Failure> {
    let names = Names::new(
        id.tenant.as_str(),
        id.namespace.as_str(),
        id.stream.as_str(),
    );
    let names = names.map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
    let asking = Box::pin(call(shared, Call { names, ask }));
    let answer = tokio::time::timeout(LOOK_UP_TIMEOUT, asking).await;
    answer
        .map_err(|_| unreachable())??
        .found
        .ok_or_else(unreadable)
}

/// Runs a broker-to-broker call on the leader of the call's shard, which may be this broker.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "brokers make only these calls"
)]
pub(crate) async fn call(
    shared: &Arc<BrokerContext>,
    call: Call,
) -> Result<ParticipantAnswer, Failure> {
    let (broker, owner) = match participant::serve(shared, &call).await {
        Ok(answer) => return Ok(answer),
        Err(NotDone::Failed(failure)) => return Err(failure),
        Err(NotDone::Elsewhere(broker, owner)) => (broker, owner),
    };
    let leader = Leader::new(shared.peers.open(broker).await?, owner, ());
    let (sender, answer) = oneshot::channel();
    let names = [
        call.names.tenant(),
        call.names.namespace(),
        call.names.stream(),
    ];
    leader
        .call(names, call.ask, |it| drop(sender.send(it)))
        .await;
    match answer
        .await
        .map_err(|_| unreachable())?
        .map_err(|it| it.failure)?
    {
        Reply::ParticipantControl(answer)
        | Reply::ParticipantSchedule(answer)
        | Reply::TransactionKnown(answer)
        | Reply::TransactionExpire(answer)
        | Reply::QueueHolds(answer)
        | Reply::QueueReaders(answer)
        | Reply::GroupShare(answer) => Ok(answer),
        _ => Err(unreadable()),
    }
}
