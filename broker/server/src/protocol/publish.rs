//! Decodes every form of publish request and encodes its acknowledgement.

use bytes::{Bytes, BytesMut};
use felix_engine::AppendRefused;
use felix_model::Offset;
use felix_wire::ack::{Ack, AckForm, Owner};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::{Extension, PublishRecords, Published, Refused};
use felix_wire::message::{AckMode, Message, PublishRefused, RefusedReason};
use felix_wire::negotiate::{Features, Peer};

use super::stream::StreamState;
use crate::errors::NotPublished;
use crate::operations::client::StreamName;
use crate::operations::publish::{self, Options, Outcome};
use crate::operations::records::{Content, Publish};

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

pub(super) async fn binary(state: &mut StreamState, frame: felix_wire::publish::Publish) {
    let form = frame
        .request
        .map(|request| match (request.id, frame.producer) {
            // Refusals of idempotent publishes exist only in JSON.
            (request_id, Some(_)) => Reply::Json { request_id },
            (request_id, None) => Reply::Binary { request_id },
        });
    let request = Publish {
        key: frame.key,
        shard: None,
        content: Content::Payloads(frame.payloads),
        producer: frame.producer,
        expected: None,
    };
    publish(state, StreamName::Binary(&frame.names), request, form).await;
}

pub(super) async fn records(state: &mut StreamState, correlation: u64, frame: PublishRecords) {
    let form = (!frame.silent).then_some(Reply::Extension { correlation });
    let request = Publish {
        key: frame.key,
        shard: frame.shard,
        content: Content::Records(frame.batch),
        producer: frame.producer,
        expected: frame.expected_offset,
    };
    publish(state, StreamName::Binary(&frame.names), request, form).await;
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

/// Submits a publish. Its answer, if it has a `form`, leaves through the stream's answers.
pub(super) async fn publish(
    state: &mut StreamState,
    name: StreamName<'_>,
    request: Publish,
    form: Option<Reply>,
) {
    let (peer, is_idempotent) = (state.peer, request.producer.is_some());
    let slot = form.map(|form| (state.answers.reserve(), form));
    let reply = move |outcome| {
        if let Some((slot, form)) = slot {
            let (outcome, owner) = explain(outcome, is_idempotent, &peer);
            let is_stored = outcome.is_ok();
            slot.fill_publish(encode(outcome, owner, form, &peer), is_stored);
        }
    };
    if let Some(failure) = state.refusal() {
        return reply(publish::failed(&state.client, failure));
    }
    let needs_commit = state.conn.shared.config.ack_on_commit
        || peer.has(Features::ACK_ON_COMMIT)
        || is_idempotent
        || request.expected.is_some();
    let options = Options {
        ack: match form {
            None => publish::Ack::Never,
            Some(_) if needs_commit => publish::Ack::Committed,
            Some(_) => publish::Ack::Queued,
        },
        // The published protocol redirects idempotent and conditional publishes.
        may_forward: request.expected.is_none()
            && (!is_idempotent || peer.extensions.contains(Extension::Requests)),
    };
    let stream = (name, state.width.as_ref());
    publish::publish(&state.client, stream, (request, options), reply).await;
}

/// What the client is told, and where it should send its next publish for this shard.
fn explain(
    outcome: Outcome,
    is_idempotent: bool,
    peer: &Peer,
) -> (Result<Option<Offset>, NotPublished>, Option<Owner>) {
    let told = match outcome {
        Outcome::Forwarded(Ok(offset), owner) => return (Ok(offset), Some(owner)),
        Outcome::Forwarded(refused, _) => refused,
        // The published protocol shows no offsets for in-memory streams.
        Outcome::Appended {
            appended,
            is_durable,
            ..
        } => Ok(appended.base().filter(|_| is_durable)),
        // A client that cannot read this refusal is told that its batch is stored.
        Outcome::Refused(AppendRefused::SequenceReused { base, .. }, _)
            if !peer.has(Features::SEQUENCE_REUSED) =>
        {
            Ok(Some(base))
        }
        Outcome::Refused(refused, leadership) => Err(leadership.not_appended(refused)),
        Outcome::Failed(failure) => Err(match failure.owner().filter(|_| is_idempotent).cloned() {
            Some(Owner { node_id, addr, .. }) => {
                NotPublished::Refused(RefusedReason::NotLeader { node_id, addr }, failure.message)
            }
            None => failure.into(),
        }),
    };
    (told, None)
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
