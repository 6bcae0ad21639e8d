//! Changes several shards atomically.
//!
//! A [`Coordinator`] keeps the transactional ids of one shard of `_transactions`. It records each participant, sends it
//! `Begin`, records the outcome, and sends every participant a marker. The writes travel with the
//! commit, unless a client sends them to the streams directly.
//!
//! A participant keeps a [`TransactionTable`]. Its [`Gate`] decides which batches may enter the log, and its
//! [`Visibility`] decides which of them readers see. `docs/internals/transactions.md` has the protocol.

mod aborts;
mod calls;
mod coordinator;
mod entry;
mod gate;
mod pause;
mod plan;
mod record;
mod steps;
mod table;
mod visibility;

pub use self::aborts::{AbortBlock, AbortList, AbortReplay, Aborts, BLOCK_ABORTS};
pub use self::calls::{
    Call, CoordinatorReply, Delivery, Effect, Input, Message, Options, Refused, Rejection,
    RejectionKind,
};
pub use self::coordinator::Coordinator;
pub use self::gate::{Gate, OpenTransaction, Ruling, Writer};
pub use self::record::{
    BadRecord, Participant, ParticipantKind, Record, State, Transaction, TransactionalId,
};
pub use self::steps::Steps;
pub use self::table::TransactionTable;
pub use self::visibility::{KafkaEnds, Visibility};
