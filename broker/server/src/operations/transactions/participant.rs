//! Serves the calls that coordinators and participants make to each other. They carry no token, because a client's
//! token may expire before its transaction ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_engine::transactions::{
    self as engine, Coordinator, ParticipantKind, Rejection, TransactionalId,
};
use felix_engine::{AppendRefused, Appended, Draft};
use felix_meta::BrokerId;
use felix_model::transaction::{Control, Stamp};
use felix_model::{Incarnation, ShardIndex, StreamId};
use felix_wire::ack::Owner;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Ask, Call, List, Text};
use felix_wire::extension::transactions::{
    ParticipantAnswer, ParticipantControl, ParticipantSchedule, TransactionError,
    TransactionExpire, TransactionKnown,
};
use felix_wire::publish::Names;
use tokio::sync::oneshot;

use super::{caches, claims, coordinator, error_of, records};
use crate::clock::now;
use crate::errors::append_failure;
use crate::logs::cluster::NotServed;
use crate::logs::registry::open_failed::OpenFailed;
use crate::logs::stream::StreamHandle;
use crate::logs::stream::shard::Reply;
use crate::logs::transactions::TransactionShard;
use crate::operations::groups::{limits, pointers, queue_retention};
use crate::operations::kafka::shards::list;
use crate::operations::shared::BrokerContext;

/// Why this broker did not carry out a call. The caller tries again.
#[derive(Debug)]
pub(crate) enum NotDone {
    /// Another broker leads the shard.
    Elsewhere(BrokerId, Owner),
    Failed(Failure),
}

impl From<Failure> for NotDone {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<OpenFailed> for NotDone {
    fn from(failed: OpenFailed) -> Self {
        if let OpenFailed::NotServed(NotServed::Elsewhere(broker, owner)) = failed {
            return Self::Elsewhere(broker, owner);
        }
        Self::Failed(failed.failure())
    }
}

impl From<NotDone> for Failure {
    fn from(not_done: NotDone) -> Self {
        match not_done {
            NotDone::Elsewhere(_, owner) => Self::not_leader(owner),
            NotDone::Failed(failure) => failure,
        }
    }
}

/// Carries out a broker's call, if this broker leads its shard.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "brokers make only these calls"
)]
pub(crate) async fn serve(
    shared: &Arc<BrokerContext>,
    call: &Call,
) -> Result<ParticipantAnswer, NotDone> {
    match &call.ask {
        Ask::ParticipantControl(request) => control(shared, &call.names, request, None).await,
        Ask::ParticipantSchedule(request) => {
            let begin = ParticipantControl {
                kind: ParticipantKind::Groups as u16,
                incarnation: request.incarnation,
                shard: request.shard,
                batch: request.batch.clone(),
                caches: List::default(),
                claims: request.claims.clone(),
                records: None,
            };
            control(shared, &call.names, &begin, Some(request)).await
        }
        Ask::TransactionKnown(request) => known(shared, request).await,
        Ask::TransactionExpire(request) => expire(shared, request).await,
        Ask::GroupShare(request) => limits::receive(shared, &call.names, request).await,
        Ask::QueueHolds(request) => pointers::holds(shared, &call.names, request).await,
        Ask::QueueReaders(request) => queue_retention::readers(shared, &call.names, request).await,
        _ => Err(invalid("this call is not allowed between brokers").into()),
    }
}

pub(crate) fn done() -> ParticipantAnswer {
    ParticipantAnswer {
        error: 0,
        message: Text::default(),
        found: None,
    }
}

/// The answer to a question about a queue.
pub(crate) fn found(numbers: impl IntoIterator<Item = u64>) -> Result<ParticipantAnswer, Failure> {
    Ok(ParticipantAnswer {
        found: Some(list(numbers)?),
        ..done()
    })
}

/// The answer that a participant gives when it rejects a transaction's writes.
pub(super) fn rejected(rejection: Rejection) -> ParticipantAnswer {
    ParticipantAnswer {
        error: error_of(rejection.kind).number(),
        message: rejection.message.into(),
        found: None,
    }
}

fn not_found() -> ParticipantAnswer {
    ParticipantAnswer {
        error: TransactionError::NotFound.number(),
        ..done()
    }
}

/// The stream that a call is for, if it still has that incarnation.
pub(crate) async fn stream(
    shared: &BrokerContext,
    names: &Names,
    incarnation: u64,
) -> Option<Arc<StreamHandle>> {
    let id = StreamId::new(names.tenant(), names.namespace(), names.stream()).ok()?;
    let handle = shared.find(&id).await?;
    (handle.spec().incarnation == Incarnation(incarnation)).then_some(handle)
}

async fn control(
    shared: &Arc<BrokerContext>,
    names: &Names,
    request: &ParticipantControl,
    additions: Option<&ParticipantSchedule>,
) -> Result<ParticipantAnswer, NotDone> {
    let control =
        Control::parse(&request.batch).ok_or_else(|| invalid("invalid control record"))?;
    let kind = ParticipantKind::from_number(request.kind);
    // Compute this before the lookups below, so that they see a catalogue that is at least as new.
    let is_known = shared.names.catalogue().next_incarnation() > Incarnation(request.incarnation);
    let shard = ShardIndex(request.shard);
    let answer = match kind.ok_or_else(|| invalid("unknown kind of participant"))? {
        ParticipantKind::Offsets => {
            let handle = shared.coordinators.handle(&shared.shards);
            Some(append(shared, handle, shard, control).await?)
        }
        ParticipantKind::Stream => match stream(shared, names, request.incarnation).await {
            Some(handle) => Some(match &request.records {
                Some(batch) => records::prepare(shared, &handle, shard, control, batch).await?,
                None => append(shared, &handle, shard, control).await?,
            }),
            None => None,
        },
        ParticipantKind::Groups => {
            claims::control(shared, names, request, control, additions).await?
        }
        ParticipantKind::Cache => caches::control(shared, names, request, control).await?,
    };
    match answer {
        Some(answer) => Ok(answer),
        None if is_known => Ok(not_found()),
        // This broker's catalogue predates the stream or cache, so the broker cannot tell whether it was deleted.
        None => Err(OpenFailed::from(NotServed::Unassigned).into()),
    }
}

/// Appends a `Begin` or a marker to a shard of a stream or of `_groups`.
pub(crate) async fn append(
    shared: &BrokerContext,
    handle: &Arc<StreamHandle>,
    shard: ShardIndex,
    control: Control,
) -> Result<ParticipantAnswer, NotDone> {
    let streams = &shared.shards;
    let batch = Draft::from_control(&control, now()).map_err(|it| invalid(&it.to_string()))?;
    let (sender, outcome) = oneshot::channel();
    let reply = move |outcome: Result<Appended, AppendRefused>| {
        // The caller may have stopped waiting.
        let _ = sender.send(outcome);
    };
    let admission = streams.admit(handle, shard).await?;
    let actor = &admission.actor;
    let leadership = admission.actor.leadership();
    if handle.spec().id.is_internal() {
        let groups = shared.coordinators.of_open_shard(streams, shard, actor);
        groups.await?.control(control, batch, reply);
    } else {
        let reply = Reply::Committed(Box::new(move |outcome, _| reply(outcome)));
        actor.append(batch, None, None, reply);
    }
    drop(admission);
    match outcome.await.unwrap_or(Err(AppendRefused::OutcomeUnknown)) {
        Ok(_) => Ok(done()),
        Err(refused) => Err(leadership.explain(append_failure(refused)).into()),
    }
}

/// Tells the caller whether this coordinator knows a transaction. Answers with an error unless the transaction is open
/// or its markers are still being sent.
async fn known(
    shared: &Arc<BrokerContext>,
    request: &TransactionKnown,
) -> Result<ParticipantAnswer, NotDone> {
    let number = request.number.clone().into();
    let coordinator = open_coordinator(shared, request.shard).await?;
    let may_be_known = |core: &Coordinator| core.has_steps() || owner(core, number).is_some();
    Ok(match coordinator.read(may_be_known).await? {
        true => done(),
        false => not_found(),
    })
}

/// Starts to abort a transaction, unless it is decided. The caller learns the outcome from the marker.
async fn expire(
    shared: &Arc<BrokerContext>,
    request: &TransactionExpire,
) -> Result<ParticipantAnswer, NotDone> {
    let coordinator = open_coordinator(shared, request.shard).await?;
    let Some(id) = coordinator.with_state(|core| owner(core, request.number.clone().into())) else {
        return Ok(not_found());
    };
    let aborts = shared.metrics.transactions_expired.clone();
    coordinator.call(
        id.clone(),
        engine::Call::Abort,
        BTreeMap::new(),
        move |answer| {
            if answer.result.is_ok() {
                aborts.increment(1);
                tracing::warn!(
                    tenant = &*id.tenant,
                    id = &*id.id,
                    "aborted a transaction that kept too many records on disk; commit more often"
                );
            }
        },
    );
    Ok(done())
}

async fn open_coordinator(
    shared: &Arc<BrokerContext>,
    shard: u32,
) -> Result<Arc<TransactionShard>, NotDone> {
    let handle = shared.transactions.handle(&shared.shards);
    let shard = handle.index(shard)?;
    let actor = shared.shards.open(handle, shard).await?;
    Ok(coordinator(shared, shard, &actor).await?)
}

/// The id whose unfinished transaction has this number.
fn owner(core: &Coordinator, number: Stamp) -> Option<TransactionalId> {
    core.unfinished().find_map(|(id, record)| {
        (record.transaction.as_ref()?.number == number).then(|| id.clone())
    })
}

pub(super) fn invalid(message: &str) -> Failure {
    Failure::new(Code::InvalidRequest, message)
}
