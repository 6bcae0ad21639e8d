//! The inputs and effects of a transaction coordinator.

use std::collections::BTreeSet;

use felix_model::ProducerId;
use felix_model::transaction::{
    Control, Outcome, PARTICIPANTS_MAX, ProducerEpoch, Stamp, TIMEOUT_MS_MAX,
};

use super::record::{Participant, Record, TransactionalId};
use crate::input::Ticket;

/// The limits of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// How long a call may wait for its transactional id to become free and for its participants to answer, in
    /// milliseconds.
    pub wait_ms: u64,
    /// How long the answer to a commit or abort waits for the markers to be committed, in milliseconds.
    pub markers_wait_ms: u64,
    /// How long an unused id is kept, in milliseconds.
    pub idle_ms: u64,
    /// The most transactional ids of one tenant in one shard. At the limit, a new id replaces the oldest unused id.
    pub ids_of_tenant_max: usize,
}

/// A client's call about one transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Takes over the transactional id: aborts its open transaction and raises its epoch.
    Init {
        /// The timeout of the producer's transactions.
        timeout_ms: u32,
        /// The sender's producer id and epoch, if the sender already holds the transactional id.
        current: Option<ProducerEpoch>,
        /// An unused producer id, in case one is needed.
        fresh: ProducerId,
    },
    /// Opens a transaction unless one is open, and adds participants.
    Add {
        /// The sender.
        producer: ProducerEpoch,
        /// The stamp (see [`Record::stamp`]) that the transactional id must have, or `None` to skip the check.
        stamp: Option<Stamp>,
        /// The participants. None of them may be [prepared](super::ParticipantKind::is_prepared).
        participants: BTreeSet<Participant>,
    },
    /// Commits or aborts the open transaction.
    End {
        /// The sender.
        producer: ProducerEpoch,
        /// The stamp (see [`Record::stamp`]) that the transactional id must have.
        stamp: Stamp,
        /// The outcome that the sender wants.
        outcome: Outcome,
        /// The participants whose writes are sent in the commit request. If one rejects its writes, the transaction
        /// aborts.
        prepared: BTreeSet<Participant>,
    },
    /// Opens a transaction and decides it. To learn the outcome after a lost answer, send the same call again, and then
    /// `End` with the stamp that it is refused with.
    OneRequest {
        /// The sender.
        producer: ProducerEpoch,
        /// The stamp (see [`Record::stamp`]) that the transactional id must have.
        stamp: Stamp,
        /// The outcome that the sender wants. An abort writes only its decision, which fences copies of the call.
        outcome: Outcome,
        /// All participants. Their writes are sent in the request.
        prepared: BTreeSet<Participant>,
    },
    /// Aborts the open transaction and fences its producer, as a timeout does.
    Abort,
}

/// An event for [`Coordinator::handle`](super::Coordinator::handle).
#[derive(Clone, Debug)]
pub enum Input {
    /// A call. It gets exactly one [`Effect::Answer`].
    Call {
        /// Identifies the call in its answer.
        ticket: Ticket,
        id: TransactionalId,
        call: Call,
    },
    /// Answers [`Effect::Write`], in the order of the writes. If a write's outcome is unknown, pass `Close` instead.
    Written {
        id: TransactionalId,
        /// The committed record's position, or `None` if it is certainly not in the log.
        position: Option<Stamp>,
    },
    /// Answers [`Steps`](super::Steps) whose decision is committed.
    Committed {
        id: TransactionalId,
        /// The decision.
        record: Record,
        /// Its position.
        position: Stamp,
    },
    /// Answers [`Effect::Send`].
    Sent {
        message: Message,
        /// Its result.
        delivery: Delivery,
    },
    /// Holds back commit and abort decisions during a backup. Other calls are still handled. This input is ignored if a
    /// pause is already in progress.
    Pause {
        /// Identifies the backup.
        backup: u64,
        /// The pause ends by itself after this time.
        limit_ms: u64,
    },
    /// Ends the pause of the given backup.
    Resume {
        /// Identifies the backup.
        backup: u64,
    },
    /// The time given by [`Coordinator::next_timeout`](super::Coordinator::next_timeout) has passed.
    Timeout,
    /// Stops the coordinator. Every call is then answered with [`Refused::NotCoordinator`].
    Close,
}

/// An action for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Append an id's record to the log.
    Write {
        id: TransactionalId,
        /// The record, or `None` to delete it.
        record: Option<Record>,
    },
    /// Send a `Begin` or a marker.
    Send(Message),
    /// Answer a call.
    Answer {
        /// The call.
        ticket: Ticket,
        answer: CoordinatorReply,
        /// Whether the driver must confirm its leadership before it answers. Set if the call wrote nothing. Without a
        /// write, a deposed leader would not notice that it was deposed, and could report a stale state.
        must_confirm: bool,
    },
}

/// A control record on its way to a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The transaction's id.
    pub id: TransactionalId,
    /// The recipient.
    pub participant: Participant,
    /// The record.
    pub control: Control,
    /// For a `Begin` to a participant whose writes are sent with the commit, the call that carries them.
    pub writes_of: Option<Ticket>,
    /// How many earlier attempts failed. The driver uses this count to back off before it reports another failure.
    pub failures: u32,
}

/// The result of sending a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The participant has committed the control record.
    Committed,
    /// The participant's stream or cache was deleted.
    Gone,
    /// The message may not have arrived, or was temporarily refused.
    Failed,
    /// A prepared participant will not apply its writes.
    Rejected(Rejection),
}

/// A participant's reason to abort a transaction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the transaction was aborted: {message}")]
pub struct Rejection {
    /// The kind of reason.
    pub kind: RejectionKind,
    /// The details, for the client.
    pub message: String,
}

/// The kinds of [`Rejection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectionKind {
    /// Another transaction holds a key, or a shard was unavailable.
    Conflict,
    /// A condition on a cache key did not hold.
    ConditionFailed,
    /// The worker no longer has the claim on a record that the transaction acknowledges.
    ClaimLost,
    /// One of the transaction's writes is refused and cannot be applied.
    WriteRefused,
    /// An add would take a counter past a bound that the transaction has set.
    OutOfBounds,
    /// A queue has no room for one of the transaction's jobs.
    QueueFull,
}

/// A coordinator's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoordinatorReply {
    /// The id's producer, or why the call failed.
    pub result: Result<ProducerEpoch, Refused>,
    /// The id's stamp, if it is known.
    pub stamp: Option<Stamp>,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The id or a participant was not ready in time.
    #[error("the transactional id is busy, or one of its shards is unavailable; try again")]
    Busy,
    /// The coordinator has closed. The call may have taken effect.
    #[error("this broker no longer coordinates the transactional id; try again")]
    NotCoordinator,
    /// The transactional id is unknown, or belongs to another producer id.
    #[error("the transactional id has expired or has another producer; initialise it again")]
    UnknownProducer,
    /// The sender's epoch is not the current one.
    #[error("the transaction timed out or was aborted, or a newer producer has taken its id")]
    Fenced,
    /// The call has an old stamp, so it may be a delayed duplicate from an earlier transaction.
    #[error("the call does not carry the current stamp of its transactional id; send it again")]
    StaleStamp,
    /// There is no transaction to end, or it has already ended with the opposite outcome.
    #[error("the transactional id has no open transaction; its state is {}", .0.name())]
    InvalidState(super::State),
    /// The timeout is out of range.
    #[error("a transaction's timeout must be from 1 to {TIMEOUT_MS_MAX} ms")]
    InvalidTimeout,
    /// The transaction would have too many participants.
    #[error("a transaction can change at most {PARTICIPANTS_MAX} shards; split it")]
    TooManyParticipants,
    /// The tenant is at its limit of ids, and the oldest ones are all in use.
    #[error("the tenant has too many open transactions; finish some, or reuse their ids")]
    TooManyIds,
    /// A participant made the transaction abort.
    #[error(transparent)]
    Rejected(Rejection),
}
