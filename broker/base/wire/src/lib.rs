//! Encodes and decodes the native protocol: frames, JSON messages, binary publishes, acks and events, error codes,
//! negotiation and extension frames. `docs/reference/protocol.md` specifies it.
//!
//! This crate does no I/O, checks no tokens, knows no streams or shards, and reads no clock. It never allocates memory
//! for a declared length before that many bytes have arrived. No input makes it panic.
//!
//! Start with [`frame`], then [`message`] for JSON requests and [`publish`] for the fast path. [`negotiate`] decides
//! what each client may be sent, and [`session`] combines these into the broker's view of one stream.

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod ack;
mod cursor;
pub mod error;
pub mod event;
pub mod extension;
pub mod flags;
pub mod frame;
pub mod limits;
pub mod message;
pub mod negotiate;
pub mod publish;
pub mod session;

pub use self::ack::{Ack, AckForm, Owner};
pub use self::cursor::Malformed;
pub use self::error::{Code, Detail, Failure, NamedCode, Retry};
pub use self::event::{Event, EventBatch, EventHead, Stamps};
pub use self::extension::{Extension, ExtensionFrame, Extensions};
pub use self::flags::{Flags, FlagsRefused, Layout};
pub use self::frame::{Accepts, Frame, FrameRefused, Header, Incoming};
pub use self::message::{Message, MessageRefused};
pub use self::negotiate::{Ending, EventForm, Features, Grant, Offer, Peer, Served, Welcome};
pub use self::publish::{BinaryAck, Names, Outgoing, Producer, Publish, PublishMalformed, Request};
pub use self::session::{
    ClientFrame, Heard, Refusal, Session, Slot, StreamDirection, Ways, Window,
};
