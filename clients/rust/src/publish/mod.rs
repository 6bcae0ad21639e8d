//! Publishing: plain, conditional and idempotent.

mod answer;
mod conditional;
mod lane;
mod outbox;
mod pipe;
mod prepared;
mod producer;
mod producers;
mod publisher;
mod rich;
mod sender;

use felix_wire::message::AckMode;

pub(crate) use self::outbox::Outbox;
pub(crate) use self::pipe::Pipe;
pub use self::producer::IdempotentProducer;
pub(crate) use self::producers::OwnProducers;
pub use self::publisher::{Publisher, Receipt};
pub(crate) use self::rich::batch_with;

/// When a publish counts as done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ack {
    /// The publish is done once it is handed to the transport. The broker sends no answer, not even a refusal.
    None,
    /// The publish is done once the broker has acknowledged it. The stream's settings decide what an acknowledgement
    /// guarantees.
    #[default]
    Message,
    /// The same as [`Ack::Message`]. The protocol has both names, and both get one answer per batch.
    Batch,
}

impl Ack {
    /// The ack mode's byte in a binary frame.
    fn byte(self) -> u8 {
        match self {
            Self::None | Self::Message => 1,
            Self::Batch => 2,
        }
    }

    fn json(self) -> AckMode {
        match self {
            Self::None => AckMode::None,
            Self::Message => AckMode::PerMessage,
            Self::Batch => AckMode::PerBatch,
        }
    }
}

/// The result of a successful publish. Its durability depends on the stream's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Published {
    /// Offset of the batch's first record; the others follow it. `None` for in-memory streams, and for publishes
    /// without an answer.
    pub offset: Option<u64>,
}
