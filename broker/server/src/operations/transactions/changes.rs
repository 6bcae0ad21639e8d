//! Authorises the calls that change a transaction, and passes them to its coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_auth::Action;
use felix_engine::transactions::{
    Call, CoordinatorReply, Participant, ParticipantKind, Refused, TransactionalId,
};
use felix_meta::SAFE_DEFAULTS;
use felix_model::transaction::{Outcome, PARTICIPANTS_MAX, ProducerEpoch, Stamp, WRITES_BYTES_MAX};
use felix_model::{Incarnation, ProducerId, Remedy, ShardIndex, for_people};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::{RawError, ShardsOf};
use felix_wire::extension::requests::{JobWrite, List, Reply, Text};
use felix_wire::extension::transactions::{
    NOT_FINALIZED, StreamWrite, TransactionAbort, TransactionAdd, TransactionAnswer,
    TransactionCommit, TransactionEnd, TransactionError, TransactionInit,
};

use crate::logs::coordinator::shard_of;
use crate::logs::transactions::not_coordinator;
use crate::operations::caller::Caller;
use crate::operations::client::Client;
use crate::operations::kafka;
use crate::operations::publish::records::producer_id;
use crate::operations::transactions::calls::{Admitted, ThrottledReply};
use crate::operations::transactions::{
    allow, caches, claims, error_of, failure, jobs, records, schedules,
};

pub(super) async fn init(client: &Arc<Client>, request: &TransactionInit, caller: impl Caller) {
    let limit_ms = client.shared.config.transaction_timeout_max_ms;
    if u64::from(request.timeout_ms) > limit_ms {
        return caller.answer(Ok(Reply::TransactionInit(TransactionAnswer {
            error: TransactionError::InvalidTimeout.number(),
            message: format!("a transaction's timeout must be from 1 to {limit_ms} ms").into(),
            ..empty()
        })));
    }
    let admitted = allow(client, request.id.as_str()).and_then(|id| {
        let call = Call::Init {
            timeout_ms: request.timeout_ms,
            current: request.producer.map(|id| producer(id, request.epoch)),
            fresh: ProducerId(producer_id()?),
        };
        Ok(Admitted::new(id, call))
    });
    send(client, admitted, caller, Reply::TransactionInit).await;
}

pub(super) async fn abort(client: &Arc<Client>, request: &TransactionAbort, caller: impl Caller) {
    let admitted = allow(client, request.id.as_str()).map(|id| Admitted::new(id, Call::Abort));
    send(client, admitted, caller, Reply::TransactionAbort).await;
}

pub(super) async fn add(client: &Arc<Client>, request: &TransactionAdd, caller: impl Caller) {
    let (id, mut participants) = match admit_add(client, request) {
        Ok(admitted) => admitted,
        Err(failure) => return caller.fail(failure),
    };
    let mut errors = Vec::new();
    let mut message = None;
    for stream_shards in request.streams.iter() {
        let found = stream(client, &stream_shards)
            .await
            .map_err(|(error, why)| {
                message.get_or_insert(why);
                error
            });
        for shard in stream_shards.shards.iter().map(ShardIndex) {
            errors.push(match &found {
                Ok((stream, width)) if shard.0 < *width => {
                    participants.insert(Participant {
                        shard,
                        ..stream.clone()
                    });
                    TransactionError::NotAttempted.number()
                }
                Ok(_) => {
                    message.get_or_insert_with(|| {
                        format!("`{}` has no shard {shard}", stream_shards.stream)
                    });
                    RawError::UnknownTopicOrPartition.number()
                }
                Err(error) => error.number(),
            });
        }
    }
    if errors
        .iter()
        .any(|it| *it != TransactionError::NotAttempted.number())
    {
        let errors = List::build(errors).unwrap_or_default();
        return caller.answer(Ok(Reply::TransactionAdd(TransactionAnswer {
            errors,
            message: message.unwrap_or_default().into(),
            ..empty()
        })));
    }
    let call = Call::Add {
        producer: producer(request.producer, request.epoch),
        stamp: request.checks_stamp.then(|| stamp(request.stamp.clone())),
        participants,
    };
    send(
        client,
        Ok(Admitted::new(id, call)),
        caller,
        Reply::TransactionAdd,
    )
    .await;
}

/// Checks the id, the call's size and its group. Returns the group's shard as the first participant.
fn admit_add(
    client: &Client,
    request: &TransactionAdd,
) -> Result<(TransactionalId, BTreeSet<Participant>), Failure> {
    let id = allow(client, request.id.as_str())?;
    let shards = request
        .streams
        .iter()
        .map(|stream_shards| stream_shards.shards.len().max(1));
    if shards.sum::<usize>() > PARTICIPANTS_MAX {
        return Err(over_limit(Refused::TooManyParticipants.to_string()));
    }
    let group = request.group.as_ref();
    let group = group.map(|it| kafka::groups::allow(client, it, Action::GroupConsume));
    let offsets = group.transpose()?.map(|group| {
        Participant::new(
            ParticipantKind::Offsets,
            "",
            "",
            Incarnation(1),
            shard_of(&group),
        )
    });
    Ok((id, offsets.into_iter().collect()))
}

/// Looks up a stream that the client may publish to. Returns its first shard as a participant, and its shard count. On
/// failure, returns an error code and a message.
async fn stream(
    client: &Client,
    stream_shards: &ShardsOf,
) -> Result<(Participant, u32), (RawError, String)> {
    let namespace = stream_shards.namespace.as_str();
    let name = stream_shards.stream.as_str();
    let found = records::stream(client, namespace, name).await;
    let spec = found.map_err(|it| (RawError::of(&it.clone().into()), it.message))?;
    let kind = ParticipantKind::Stream;
    let shard = ShardIndex::ZERO;
    let participant = Participant::new(kind, namespace, name, spec.incarnation, shard);
    Ok((participant, spec.shards))
}

pub(super) async fn end(client: &Arc<Client>, request: TransactionEnd, caller: impl Caller) {
    let outcome = match request.commit {
        true => Outcome::Commit,
        false => Outcome::Abort,
    };
    let request = TransactionCommit {
        id: request.id,
        producer: request.producer,
        epoch: request.epoch,
        stamp: request.stamp,
        caches: request.caches,
        claims: request.claims,
        schedules: List::default(),
        jobs: None,
        streams: None,
    };
    let admitted = admit_end(client, &request, outcome).await;
    send(client, admitted, caller, Reply::TransactionEnd).await;
}

pub(super) async fn commit(client: &Arc<Client>, request: &TransactionCommit, caller: impl Caller) {
    let admitted = admit_end(client, request, Outcome::Commit).await;
    send(client, admitted, caller, Reply::TransactionCommit).await;
}

async fn admit_end(
    client: &Client,
    request: &TransactionCommit,
    outcome: Outcome,
) -> Result<Admitted, Failure> {
    let id = allow(client, request.id.as_str())?;
    let producer = producer(request.producer, request.epoch);
    let mut writes = BTreeMap::new();
    if let Some(streams) = &request.streams {
        check_one_request(client, streams)?;
        Box::pin(records::admit(client, producer, streams, &mut writes)).await?;
    }
    if outcome == Outcome::Commit {
        let bytes = request.caches.bytes_len().max(request.claims.bytes_len());
        let bytes = bytes.max(request.schedules.bytes_len());
        if bytes > WRITES_BYTES_MAX {
            return Err(over_limit(format!(
                "the transaction has {bytes} bytes of cache writes, acknowledgements or schedules, but the limit is {WRITES_BYTES_MAX}; split it"
            )));
        }
        let job_writes = request.jobs.clone().unwrap_or_default();
        if job_writes.bytes_len() > JobWrite::BYTES_MAX {
            return Err(over_limit(format!(
                "the transaction has {} bytes of jobs and results, but the limit is {}; split it",
                job_writes.bytes_len(),
                JobWrite::BYTES_MAX
            )));
        }
        caches::admit(client, &request.caches, &mut writes).await?;
        claims::admit(client, &request.claims, &mut writes).await?;
        schedules::admit(client, &request.schedules, &mut writes).await?;
        Box::pin(jobs::admit(client, &job_writes, &mut writes)).await?;
    }
    let stamp = stamp(request.stamp.clone());
    let prepared = writes.keys().cloned().collect();
    let call = match request.streams {
        Some(_) => Call::OneRequest {
            producer,
            stamp,
            outcome,
            prepared,
        },
        None => Call::End {
            producer,
            stamp,
            outcome,
            prepared,
        },
    };
    Ok(Admitted { id, call, writes })
}

fn check_one_request(client: &Client, streams: &List<StreamWrite>) -> Result<(), Failure> {
    let catalogue = client.shared.names.catalogue();
    if catalogue.cluster().awaits_finalize(SAFE_DEFAULTS) {
        let message = format!(
            "a transaction in one request needs a finalized cluster; {}",
            Remedy::Finalize
        );
        return Err(Failure::new(Code::InvalidRequest, message).with_reason(NOT_FINALIZED));
    }
    if streams.len() > PARTICIPANTS_MAX {
        return Err(over_limit(Refused::TooManyParticipants.to_string()));
    }
    match streams.bytes_len() {
        0..=WRITES_BYTES_MAX => Ok(()),
        bytes => Err(over_limit(format!(
            "the request has {bytes} bytes of records, but the limit is {WRITES_BYTES_MAX}; append them on their shards"
        ))),
    }
}

async fn send(
    client: &Arc<Client>,
    admitted: Result<Admitted, Failure>,
    caller: impl Caller,
    reply: fn(TransactionAnswer) -> Reply,
) {
    let admitted = match admitted {
        Ok(admitted) => admitted,
        Err(failure) => return caller.fail(failure),
    };
    let done = move |decided: Result<ThrottledReply, Failure>| {
        caller.reply(decided.and_then(
            |ThrottledReply {
                 answer,
                 throttle_ms,
             }| {
                let throttle_ms = Some(throttle_ms).filter(|it| *it > 0);
                Ok(reply(TransactionAnswer {
                    throttle_ms,
                    ..encode(answer)?
                }))
            },
        ));
    };
    admitted.submit(client, done).await;
}

fn encode(answer: CoordinatorReply) -> Result<TransactionAnswer, Failure> {
    let stamp = answer.stamp.map(Into::into);
    let refused = match answer.result {
        Ok(ProducerEpoch { id, epoch }) => {
            return Ok(TransactionAnswer {
                producer: id.0,
                epoch,
                stamp,
                ..empty()
            });
        }
        Err(refused) => refused,
    };
    let error = match &refused {
        Refused::NotCoordinator => return Err(not_coordinator()),
        Refused::Busy => TransactionError::Busy,
        Refused::UnknownProducer => TransactionError::UnknownProducer,
        Refused::Fenced => TransactionError::Fenced,
        Refused::StaleStamp => TransactionError::StaleStamp,
        Refused::InvalidState(_) => TransactionError::InvalidState,
        Refused::InvalidTimeout => TransactionError::InvalidTimeout,
        Refused::TooManyParticipants | Refused::TooManyIds => TransactionError::LimitExceeded,
        Refused::Rejected(rejection) => error_of(rejection.kind),
    };
    Ok(TransactionAnswer {
        error: error.number(),
        message: for_people(refused.to_string()).into(),
        stamp,
        ..empty()
    })
}

fn empty() -> TransactionAnswer {
    TransactionAnswer {
        error: 0,
        message: Text::default(),
        producer: 0,
        epoch: 0,
        stamp: None,
        errors: List::default(),
        throttle_ms: None,
    }
}

fn producer(id: u64, epoch: i16) -> ProducerEpoch {
    let id = ProducerId(id);
    ProducerEpoch { id, epoch }
}

/// Converts the stamp that the client sent. A missing stamp becomes the default value, which never equals a real stamp.
fn stamp(sent: Option<impl Into<Stamp>>) -> Stamp {
    sent.map(Into::into).unwrap_or_default()
}

fn over_limit(message: String) -> Failure {
    failure(
        Code::LimitExceeded,
        TransactionError::LimitExceeded,
        message,
    )
}
