//! One shard of one stream, as a state machine.
//!
//! This crate makes every decision about a shard: the order and offsets of appends, the committed mark, idempotent
//! producers, conditional publishes, readers and their flow control, and what an in-memory stream does with slow
//! readers. [`Shard::handle`] takes one [`Input`] and the time, and pushes [`Effect`]s in the order in which they must
//! be carried out.
//!
//! It never touches files, sockets, clocks, threads, randomness, names or tokens. A *driver* (the shell around this
//! pure core) carries out the effects and reports back with further inputs. The simulator does the same under faults.
//! The same inputs always give the same effects.
//!
//! Begin with [`Input`] and [`Effect`], which are the whole contract, and then [`Shard::handle`]. `shard/append.rs`
//! admits appends, `shard/commit.rs` advances the committed mark and sends answers, `shard/readers.rs` serves readers
//! from the recent batches in `window.rs`, and `producers.rs` detects duplicates. [`keyed`] indexes the newest record
//! of each key for caches and entity state. `testdata/` has transcripts of all this.

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod batch;
pub mod cache;
pub mod coordinator;
mod effect;
pub mod groups;
pub mod history;
mod input;
pub mod keyed;
pub mod lease;
pub mod membership;
mod options;
mod producers;
mod refused;
pub mod replica;
pub mod routing;
mod shard;
pub mod state;
mod stats;
pub mod transactions;
mod window;

/// The digest in [`Produced`]. Recovery recomputes it from the records.
pub use felix_model::native::payload_digest;

pub use crate::producers::kafka::{KafkaObserved, KafkaProduced};
pub use crate::producers::snapshot::ProducerSnapshot;
pub use batch::{BATCH_FRAME_SLOTS, Batch, BatchKind, Draft, Run};
pub use effect::{Appended, Effect};
pub use input::{AckWhen, Append, CloseReason, Input, Page, Produced, ReaderId, Start, Ticket};
pub use options::{CommitWhen, Limits, Overflow, ShardOptions, Storage};
pub use producers::{Observed, ProducerTable};
pub use refused::{AppendRefused, ReaderEnd, SubscribeRefused, WriteFailure};
pub use shard::{ReaderView, Shard};
pub use stats::Stats;

#[cfg(test)]
#[path = "../../../base/model/src/golden.rs"]
mod golden;
