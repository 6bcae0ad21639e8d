//! Encodes the outcome of a publish in the form that its request asked for.

use bytes::{Bytes, BytesMut};
use felix_engine::AppendRefused;
use felix_model::Offset;
use felix_wire::ack::{Ack, AckForm, Owner};
use felix_wire::error::Failure;
use felix_wire::extension::Published;
use felix_wire::message::{Message, PublishRefused, RefusedReason};
use felix_wire::negotiate::{Features, Peer};

use super::answers::AnswerSlot;
use crate::errors::NotPublished;
use crate::operations::publish::{Outcome, Respond};

/// The encoding of the answer to a publish.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reply {
    /// A binary ack.
    Binary { request_id: u64 },
    /// A `publish_ok`, `publish_error` or `publish_refused` message.
    Json { request_id: u64 },
    /// A frame of the `records` extension.
    Extension { correlation: u64 },
}

/// Encodes the outcome of one publish into its answer slot.
pub(crate) struct Responder {
    /// `None` if the client wants no answer.
    pub(super) slot: Option<(AnswerSlot, Reply)>,
    pub(super) peer: Peer,
    pub(super) is_idempotent: bool,
}

impl Respond for Responder {
    fn respond(self, outcome: Outcome) {
        if let Some((slot, form)) = self.slot {
            let (outcome, owner) = explain(outcome, self.is_idempotent, &self.peer);
            let is_stored = outcome.is_ok();
            slot.fill_publish(encode(outcome, owner, form, &self.peer), is_stored);
        }
    }
}

/// Returns the result for the client. For a forwarded publish, also returns the leader, so that the client can send its
/// next publish there.
fn explain(
    outcome: Outcome,
    is_idempotent: bool,
    peer: &Peer,
) -> (Result<Option<Offset>, NotPublished>, Option<Owner>) {
    let told = match outcome {
        Outcome::Forwarded(Ok(offset), owner) => return (Ok(offset), Some(owner)),
        Outcome::Forwarded(refused, _) => refused,
        // The published Felix protocol returns no offsets for in-memory streams.
        Outcome::Appended {
            appended,
            is_durable,
            ..
        } => Ok(appended.base().filter(|_| is_durable)),
        // A client that does not support the "sequence reused" refusal is told that its batch is stored.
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
            refused.into_refused().encode(correlation)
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
