//! Decodes every form of publish request and encodes its acknowledgement.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use felix_engine::{AppendRefused, CloseReason};
use felix_model::{Offset, Routing};
use felix_wire::ack::{Ack, AckForm, Owner};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::{Extension, PublishRecords, Published, Refused};
use felix_wire::message::{AckMode, Message, PublishRefused, RefusedReason};
use felix_wire::negotiate::{Features, Peer};
use felix_wire::publish::{Names, Producer, Publish};

use super::answers::AnswerSlot;
use super::forward::Destination;
use super::stream::{Route, StreamState};
use super::{forward, forward_publish};
use crate::errors::{NotPublished, closed};
use crate::logs::handle::Admission;
use crate::logs::spec::OpenShard;
use crate::logs::stream::{Kind, StreamSpec};
use crate::operations::publish::{Admitted, Content, append, draft, measure, produced};

/// A publish as it was read, whatever its form.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) key: Option<Bytes>,
    pub(crate) shard: Option<u32>,
    pub(crate) content: Content,
    pub(crate) producer: Option<Producer>,
    pub(crate) expected: Option<u64>,
    /// How to answer; `None` for a publish that is never answered.
    pub(crate) reply: Option<Reply>,
}

/// In which form a publish is answered.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reply {
    /// By a binary ack.
    Binary { request_id: u64 },
    /// By `publish_ok`, `publish_error` or `publish_refused`.
    Json { request_id: u64 },
    /// By a frame of the `records` extension.
    Extension { correlation: u64 },
}

#[derive(Debug)]
struct Answer {
    place: AnswerSlot,
    reply: Reply,
    peer: Peer,
}

impl Request {
    pub(crate) fn binary(publish: Publish) -> (Names, Self) {
        let reply = publish.request.map(|request| match publish.producer {
            // Refusals of idempotent publishes exist only in JSON.
            Some(_) => Reply::Json {
                request_id: request.id,
            },
            None => Reply::Binary {
                request_id: request.id,
            },
        });
        let request = Self {
            key: publish.key,
            shard: None,
            content: Content::Payloads(publish.payloads),
            producer: publish.producer,
            expected: None,
            reply,
        };
        (publish.names, request)
    }

    pub(crate) fn records(correlation: u64, publish: PublishRecords) -> (Names, Self) {
        let request = Self {
            key: publish.key,
            shard: publish.shard,
            content: Content::Records(publish.batch),
            producer: publish.producer,
            expected: publish.expected_offset,
            reply: (!publish.silent).then_some(Reply::Extension { correlation }),
        };
        (publish.names, request)
    }
}

/// The reply of a JSON publish.
///
/// # Errors
/// An ack was asked for without a request id to answer under.
pub(crate) fn json_reply(
    ack: Option<AckMode>,
    request_id: Option<u64>,
) -> Result<Option<Reply>, Failure> {
    match (ack.unwrap_or(AckMode::None), request_id) {
        (AckMode::None, _) => Ok(None),
        (_, Some(request_id)) => Ok(Some(Reply::Json { request_id })),
        (_, None) => Err(Failure::new(
            Code::InvalidRequest,
            "a publish that asks for an ack needs a request_id",
        )),
    }
}

/// Carries a publish out. Its answer, if it has one, leaves through the stream's answers.
pub(crate) async fn publish(stream: &mut StreamState, route: Route<'_>, request: Request) {
    let started = Instant::now();
    let answer = request.reply.map(|reply| Answer {
        place: stream.answers.reserve(),
        reply,
        peer: stream.peer,
    });
    // Taken by the first to answer: with acks on acceptance, that is not the outcome.
    let answer = Arc::new(Mutex::new(answer));
    let idempotent = request.producer.is_some();
    if let Err(failure) = try_publish(stream, route, request, &answer, started).await {
        stream.conn.shared.metrics.publish_refused.increment(1);
        if let Some(answer) = take(&answer) {
            answer.send(Err(match failure.owner().filter(|_| idempotent).cloned() {
                Some(Owner { node_id, addr, .. }) => NotPublished::Refused(
                    RefusedReason::NotLeader { node_id, addr },
                    failure.message,
                ),
                None => failure.into(),
            }));
        }
    }
}

async fn try_publish(
    stream: &mut StreamState,
    route: Route<'_>,
    request: Request,
    answer: &Arc<Mutex<Option<Answer>>>,
    started: Instant,
) -> Result<(), Failure> {
    if stream.conn.shared.draining() {
        return Err(closed(CloseReason::Stopping));
    }
    if let Some(failure) = stream.refusal() {
        return Err(failure);
    }
    let handle = stream.route_publish(route).await?;
    let (shared, spec) = (&stream.conn.shared, handle.spec());
    let (key, content) = (request.key.as_deref(), &request.content);
    if key.is_some() {
        stream.check_width(&spec)?;
    }
    let shard = match request.shard {
        Some(shard) => handle.index(shard)?,
        None => spec.routing.shard(key, spec.shards),
    };
    let size = measure(content, &spec)?;
    stream.writes(
        spec.id.namespace.as_str(),
        size.payload_bytes,
        size.records.into(),
    )?;
    // The published protocol redirects idempotent and conditional publishes.
    let forwards = request.expected.is_none()
        && (request.producer.is_none() || stream.peer.extensions.contains(Extension::Requests));
    let forwarder = stream.forwarder.as_deref().filter(|_| forwards);
    let Admission { actor, token } = match forward::route(forwarder, &shared.shards, &handle, shard)
        .await?
    {
        Destination::Here(admission) => admission,
        Destination::Leader(tunnel, owner) => {
            let answer = take(answer);
            let encode =
                move |id, into: &mut BytesMut| forward_publish::encode(request, &spec.id, id, into);
            let on_answer = move |frame| {
                if let Some(answer) = answer {
                    answer.send_with_hint(forward_publish::decode(frame), Some(owner));
                }
            };
            tunnel.send(Box::new(encode), Box::new(on_answer)).await;
            return Ok(());
        }
    };
    let producer = request
        .producer
        .map(|producer| produced(producer, key, content));
    let batch = Admitted {
        shard,
        actor,
        producer: producer.transpose()?,
        draft: draft(content, key, &spec, request.producer)?,
        size,
        expected: request.expected.map(Offset),
        idempotent: request.producer.is_some(),
        started,
    };
    let durable = matches!(spec.kind, Kind::Durable { .. });
    // Skipped outside a cluster, because it takes the shard's lock.
    let leadership = shared.shards.cluster().map(|_| batch.actor.leadership());
    let leadership = leadership.unwrap_or_default();
    let early = durable
        && !shared.config.ack_on_commit
        && !leadership.is_replicated()
        && !batch.idempotent
        && batch.expected.is_none()
        && !stream.peer.has(Features::ACK_ON_COMMIT);
    let waiting = Arc::clone(answer);
    append(shared, &handle, batch, move |outcome, _| {
        let Some(answer) = take(&waiting) else {
            return false;
        };
        let reads_reused = answer.peer.has(Features::SEQUENCE_REUSED);
        answer.send(match outcome {
            // The published protocol shows no offsets for in-memory streams.
            Ok(appended) => Ok(appended.base().filter(|_| durable)),
            // A client that cannot read this refusal is told that its batch is stored.
            Err(AppendRefused::SequenceReused { base, .. }) if !reads_reused => Ok(Some(base)),
            Err(refused) => Err(leadership.not_appended(refused)),
        });
        true
    })
    .await?;
    drop(token);
    if early && let Some(answer) = take(answer) {
        answer.send(Ok(None));
    }
    Ok(())
}

fn take(answer: &Mutex<Option<Answer>>) -> Option<Answer> {
    answer.lock().unwrap_or_else(PoisonError::into_inner).take()
}

impl Answer {
    fn send(self, outcome: Result<Option<Offset>, NotPublished>) {
        self.send_with_hint(outcome, None);
    }

    /// `owner` tells the client where to send its next publish for this shard.
    fn send_with_hint(self, outcome: Result<Option<Offset>, NotPublished>, owner: Option<Owner>) {
        let owner = owner.filter(|_| outcome.is_ok());
        self.place
            .fill(encode(outcome, owner, self.reply, &self.peer));
    }
}

fn encode(
    outcome: Result<Option<Offset>, NotPublished>,
    owner: Option<Owner>,
    reply: Reply,
    peer: &Peer,
) -> Bytes {
    let offset = |offset: Option<Offset>| offset.map(|offset| offset.0);
    match (reply, outcome) {
        (Reply::Json { request_id }, Err(NotPublished::Refused(reason, message))) => {
            Message::from(PublishRefused {
                request_id,
                reason,
                message,
            })
            .encode()
        }
        (Reply::Binary { request_id }, outcome) => {
            let outcome = outcome.map(offset).map_err(NotPublished::into_failure);
            ack(request_id, outcome, owner, AckForm::Binary, peer)
        }
        (Reply::Json { request_id }, outcome) => {
            let outcome = outcome.map(offset).map_err(NotPublished::into_failure);
            ack(request_id, outcome, owner, AckForm::Json, peer)
        }
        (Reply::Extension { correlation }, Ok(base)) => {
            let mut frame = BytesMut::with_capacity(32);
            Published {
                offset: offset(base),
                owner,
            }
            .encode_into(correlation, &mut frame);
            frame.freeze()
        }
        (Reply::Extension { correlation }, Err(refused)) => {
            Refused::from(refused.into_failure()).encode(correlation)
        }
    }
}

fn ack(
    request_id: u64,
    outcome: Result<Option<u64>, Failure>,
    owner: Option<Owner>,
    form: AckForm,
    peer: &Peer,
) -> Bytes {
    let mut frame = BytesMut::with_capacity(32);
    peer.ack_into(
        Ack {
            request_id,
            outcome,
            owner,
        },
        form,
        &mut frame,
    );
    frame.freeze()
}

/// Whether a declared width is the real one.
pub(crate) fn width_matches(spec: &StreamSpec, shards: u32, routing: Option<&str>) -> bool {
    let declared = match routing {
        None => Some(Routing::Modulo),
        Some(name) => name.parse().ok(),
    };
    spec.shards == shards && declared == Some(spec.routing)
}
