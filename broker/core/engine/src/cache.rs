//! One shard of a cache. It stores keys and counters in the same kind of log as a stream.
//!
//! [`CacheShard`] wraps a [`Shard`], which orders and commits the records, and keeps an index of the committed ones.
//! Handling one input is called a *turn*. The writes of a turn are collected into one batch. Reads see only committed
//! records. Conditional writes and counter adds also see uncommitted writes, so their answers wait until those writes
//! commit. If a write fails, every operation that depended on it fails too.
//!
//! ```text
//!            ops                              committed
//!             |                                  |
//!   tail  <- decide -> batch -> Shard -> journal | -> apply -> index, sums, values
//!  (overlay)    '-> answers wait with the batch -'-> sent
//! ```

mod apply;
mod counters;
mod decide;
mod fold;
mod numbered;
mod overlay;
mod run;
mod transactions;
mod upkeep;
mod waiting;

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use felix_model::Remedy;
use felix_model::forms::{SeriesRecord, TransactionRecord};
use felix_model::{Offset, TimeMs};

use crate::effect::Effect;
use crate::input::{Input, Ticket};
use crate::keyed::{
    Entry, Hashed, Index, Intents, Key, Once, OnceBounds, SeriesBounds, SeriesTable, Sums, Values,
};
use crate::options::Storage;
use crate::refused::AppendRefused;
use crate::shard::Shard;
use crate::transactions::{Gate, Rejection};

use counters::Count;
use decide::Building;
use numbered::RemovedValues;
use overlay::Overlay;
use run::Expected;
use waiting::LockWaiters;

pub use fold::Fold;
pub use numbered::Numbered;
pub use transactions::{CacheControl, TransactionWrite};
pub use upkeep::Compaction;
pub use waiting::LOCK_WAIT_MS;

/// The longest key, in bytes. A key has at least one byte, and stays in memory as long as its entry exists.
pub const KEY_BYTES_MAX: usize = 4096;

/// The most expired entries that one [`CacheInput::Expire`] deletes. It deletes as many counters too.
pub const EXPIRED_PER_PASS_MAX: usize = 1024;

/// The most entries that one [`CacheOp::List`] returns.
pub const LIST_MAX: u32 = 1000;

/// The most expired entries that one [`CacheOp::List`] skips before it ends the page.
pub const LIST_EXPIRED_MAX: usize = 4096;

/// Identifies an operation until it is answered. The driver chooses the number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CacheTicket(pub u64);

/// The condition of a conditional put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key has no live entry. An expired or deleted key counts as absent.
    Absent,
    /// The key has a live entry with exactly this version.
    Version(Offset),
}

/// Whether a delete returns the removed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteReply {
    /// Return the value and its version.
    Removed,
    /// Only confirm the delete.
    Done,
}

/// A request to a cache's shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheOp {
    /// Read the value of a key.
    Get {
        /// The key to read.
        key: Bytes,
    },
    /// List keys in order.
    List {
        /// Only keys with this prefix. An empty prefix matches all keys.
        prefix: Bytes,
        /// Only keys greater than this one.
        after: Option<Bytes>,
        /// The most entries to return, capped at [`LIST_MAX`].
        limit: u32,
        /// The most value bytes to return. The first value is returned whatever its size. 0 lists only the keys.
        value_bytes: u64,
    },
    /// Set a key.
    Put {
        /// The key to set.
        key: Bytes,
        /// The new value.
        value: Bytes,
        /// The time to live in milliseconds, counted from when the shard handles the put. `None` never expires.
        ttl_ms: Option<u64>,
        /// Write only if this condition holds.
        condition: Option<Condition>,
        /// Set if the client may repeat the write.
        numbered: Option<Numbered>,
    },
    /// Remove a key.
    Delete {
        /// The key to remove.
        key: Bytes,
        /// Remove it only if its live entry has this version.
        version: Option<Offset>,
        /// Whether to return the removed entry.
        tell: DeleteReply,
        /// Set if the client may repeat the write.
        numbered: Option<Numbered>,
    },
    /// Add to a counter.
    Add {
        /// The counter's key.
        key: Bytes,
        /// The amount to add.
        delta: i64,
        /// An idempotency key. A repeated add with the same key counts once.
        id: Option<Bytes>,
        /// The time to live in milliseconds, for a counter that has no expiry yet. An add never moves an expiry.
        ttl_ms: Option<u64>,
        /// Set if the client may repeat the write.
        numbered: Option<Numbered>,
    },
    /// Read a counter's sum.
    Sum {
        /// The counter's key.
        key: Bytes,
    },
    /// Remove a counter. The shard still remembers its idempotency keys.
    DeleteCounter {
        /// The counter's key.
        key: Bytes,
        /// Set if the client may repeat the write.
        numbered: Option<Numbered>,
    },
    /// List counters in key order.
    ListCounters {
        /// Only keys with this prefix.
        prefix: Bytes,
        /// Only keys greater than this one.
        after: Option<Bytes>,
        /// The most counters to return, capped at [`LIST_MAX`].
        limit: u32,
    },
}

/// A live entry, as returned to the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveEntry {
    /// Offset of the record that set it.
    pub version: Offset,
    /// When the entry expires, or `None` if it never does.
    pub expires: Option<TimeMs>,
    /// The value's length in bytes.
    pub length: u32,
    /// The value, or `None` if it is not in memory. The driver must then read the record at offset `version`.
    pub value: Option<Bytes>,
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheAnswer {
    /// Answers a get with the live entry, if there is one.
    Value(Option<LiveEntry>),
    /// Answers a list with one page of entries.
    Page {
        /// Live entries in key order.
        rows: Vec<(Key, LiveEntry)>,
        /// Whether more entries may follow.
        more: bool,
        /// The last key that the page covers, if more may follow. `rows` has every live entry up to
        /// this key. Expired entries are skipped, so this key can be greater than the last row's
        /// key, and `rows` can be empty.
        upto: Option<Key>,
        /// Whether the caller asked for values. If so, the driver must read those that are not in memory.
        with_values: bool,
    },
    /// Answers a put once its record is committed.
    Put {
        /// The entry's new version.
        version: Offset,
    },
    /// Answers a delete with the removed entry. `None` means that the caller did not ask for the
    /// entry, or that the key had no live entry. In the second case nothing was written.
    Deleted(Option<LiveEntry>),
    /// Answers a conditional put or delete whose condition failed. Nothing was written.
    Unmet {
        /// The version of the live entry, if there is one.
        current: Option<Offset>,
    },
    /// Answers a list of counters.
    Counters {
        /// Keys and sums, in the order of the keys.
        rows: Vec<(Key, i64)>,
        /// Whether more counters follow the last one.
        more: bool,
    },
    /// Answers an add, a sum or a counter's deletion. A deletion reports the last sum.
    Sum {
        /// The sum, or `None` if the counter does not exist.
        sum: Option<i64>,
        /// Whether the add repeats an earlier one with the same idempotency key. If so, `sum` is the original result.
        repeated: bool,
        /// The time until the counter expires, in milliseconds. Set only in the answer to an add with a TTL.
        expires_in_ms: Option<u64>,
    },
    /// Answers a transaction's `Begin` or marker once it is committed. `Some` gives the reason why the transaction must
    /// abort.
    Transaction(Option<Rejection>),
}

/// Why an operation was refused. Nothing was written, except possibly after [`AppendRefused::OutcomeUnknown`] or
/// [`CacheRefused::SeriesUnknown`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CacheRefused {
    /// The key is empty or too long.
    #[error("the key has {bytes} bytes; it must have 1 to {limit}")]
    KeyLength {
        bytes: usize,
        /// [`KEY_BYTES_MAX`].
        limit: usize,
    },
    /// The key and value together exceed the cache's limit.
    #[error("key and value of {bytes} bytes are over the limit of {limit}")]
    TooLarge {
        /// The size of the key and value together.
        bytes: u64,
        /// The cache's limit, in bytes.
        limit: u64,
    },
    /// The sum would overflow an `i64`.
    #[error("adding {delta} to {sum} would overflow the counter")]
    Overflow {
        /// The counter's current sum.
        sum: i64,
        /// The amount that the caller tried to add.
        delta: i64,
    },
    /// The idempotency key is empty or too long.
    #[error("the idempotency key has {bytes} bytes; it must have 1 to {limit}")]
    IdLength {
        /// The idempotency key's length.
        bytes: usize,
        /// [`felix_model::forms::IDEMPOTENCY_KEY_BYTES_MAX`].
        limit: usize,
    },
    /// A different add already used this idempotency key.
    #[error("the idempotency key was used for another add, at offset {offset}")]
    IdReused {
        /// The offset of that add.
        offset: Offset,
    },
    /// The shard has too many recent idempotency keys to accept another. Try again later.
    #[error("the shard has reached its limit of {keys} idempotency keys; try again later")]
    IdsFull {
        /// The number of remembered keys.
        keys: usize,
    },
    /// An undecided transaction did not release a key in time.
    #[error(
        "an undecided transaction has locked the key; try again, or {}",
        Remedy::ListTransactions
    )]
    Locked,
    /// The shard cannot tell whether an earlier attempt at a numbered write took effect.
    #[error("the shard no longer knows whether this write was applied; read the key to find out")]
    SeriesUnknown {
        /// A sequence that the shard would accept from a new series.
        fresh_sequence: u64,
    },
    /// The write follows one that has not been applied.
    #[error("an earlier write to the key has not been applied; send this one again after it")]
    OutOfTurn,
    /// The log refused the batch.
    #[error(transparent)]
    Append(#[from] AppendRefused),
}

/// An input to a [`CacheShard`].
#[derive(Debug)]
pub enum CacheInput {
    /// Requests. Each gets its own answer.
    Ops(Vec<(CacheTicket, CacheOp)>),
    /// An input for the underlying [`Shard`]: a completion, subscription, page, trim or close. It must not be an
    /// append.
    Log(Input),
    /// Delete up to [`EXPIRED_PER_PASS_MAX`] expired entries, and as many counters.
    Expire,
    /// A transaction's `Begin` or marker.
    Control(Box<CacheControl>),
}

/// An action for the driver. The driver must run the effects in order.
#[derive(Clone, Debug)]
pub enum CacheEffect {
    /// An effect of the underlying [`Shard`]. It is never a reply.
    Log(Effect),
    /// Answer an operation.
    Answer {
        /// The operation's ticket.
        ticket: CacheTicket,
        /// The operation's result.
        outcome: Result<CacheAnswer, CacheRefused>,
    },
}

/// The settings that the driver chooses when it opens a cache's shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheOptions {
    /// The largest size of a key and its value together.
    pub record_bytes_max: u32,
    /// The memory budget for values, in bytes. A durable cache reads the other values from its log. An in-memory cache
    /// evicts the least recently used entries.
    pub value_bytes: u64,
    /// The minimum time that a tombstone stays in the log, so that slow readers see it, in milliseconds.
    pub tombstone_grace_ms: u64,
    /// Limits on the remembered idempotency keys.
    pub once: OnceBounds,
    /// Limits on the remembered series of numbered writes.
    pub series: SeriesBounds,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self {
            record_bytes_max: 1 << 20,
            value_bytes: 64 << 20,
            tombstone_grace_ms: 10 * 60 * 1000,
            once: OnceBounds::default(),
            series: SeriesBounds::default(),
        }
    }
}

/// The statistics of a cache's shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// The number of keys, including expired ones that are not deleted yet.
    pub keys: u64,
    /// The number of counters, including expired ones that are not deleted yet.
    pub counters: u64,
    /// The size of the remembered series of numbered writes, in slots.
    pub series_slots: u64,
    /// Bytes of values in memory.
    pub value_bytes: u64,
    /// The approximate log size of the newest record of every key and counter.
    pub live_bytes: u64,
    /// Gets that found a live entry.
    pub hits: u64,
    /// Gets that found no live entry.
    pub misses: u64,
    /// Gets that found a live entry whose value was not in memory.
    pub reads: u64,
    /// Entries deleted because they expired.
    pub expired: u64,
    /// Entries deleted because an in-memory cache was full.
    pub evicted: u64,
}

/// One shard of one cache.
///
/// Invariant: `index`, `sums` and `values` reflect exactly the records below the committed mark. `overlay` holds the
/// changes of the batches in flight.
#[derive(Debug)]
pub struct CacheShard {
    shard: Shard,
    options: CacheOptions,
    is_full: bool,
    index: Index,
    sums: Sums,
    values: Values,
    once: Once<i64>,
    series: SeriesTable,
    /// The offsets of the newest checkpoint of `series`, unless a part of it failed.
    series_checkpoint: Option<Range<Offset>>,
    removed: RemovedValues,
    overlay: Overlay,
    intents: Intents,
    /// The open transactions and the coordinators' fences, with the batches in flight applied.
    admitted: Gate,
    waiting: LockWaiters,
    /// Batches that `shard` has not answered yet, oldest first.
    flights: VecDeque<Flight>,
    building: Option<Building>,
    expected: Expected,
    next_ticket: u64,
    live_bytes: u64,
    log_effects: Vec<Effect>,
    stats: CacheStats,
}

/// A batch in flight, and the answers that wait for it to commit.
#[derive(Debug)]
struct Flight {
    ticket: Ticket,
    base: Offset,
    records: Vec<Staged>,
    answers: Vec<(CacheTicket, Result<CacheAnswer, CacheRefused>)>,
    /// Whether the batch was rolled back. Its operations still need their answers.
    failed: bool,
}

/// One record of a batch in flight.
#[derive(Debug)]
enum Staged {
    Put {
        key: Hashed<Key>,
        value: Bytes,
        expires: Option<TimeMs>,
    },
    Delete {
        key: Hashed<Key>,
    },
    Add {
        key: Hashed<Key>,
        count: Count,
    },
    Checkpoint {
        key: Hashed<Key>,
        count: Count,
    },
    DeleteCounter {
        key: Hashed<Key>,
    },
    Transaction {
        record: Box<TransactionRecord>,
        at: TimeMs,
    },
    Series {
        record: Box<SeriesRecord>,
    },
}

impl CacheShard {
    /// Creates a cache's shard from the state that was recovered from its log.
    #[must_use]
    pub fn new(shard: Shard, options: CacheOptions, fold: Fold) -> Self {
        let Fold {
            index,
            sums,
            once,
            mut series,
            intents,
            ..
        } = fold;
        series.set_bounds(options.series);
        let entries = index.walk(b"", None);
        let live_bytes: u64 = entries
            .map(|(key, entry)| live_bytes(key, entry.length))
            .chain(sums.walk(None).map(|(key, _)| live_bytes(key, 0)))
            .sum();
        Self {
            live_bytes,
            shard,
            options,
            is_full: false,
            index,
            sums,
            values: Values::new(options.value_bytes),
            once,
            series,
            series_checkpoint: None,
            removed: RemovedValues::default(),
            overlay: Overlay::default(),
            admitted: intents.committed().clone(),
            intents,
            waiting: LockWaiters::default(),
            flights: VecDeque::new(),
            building: None,
            expected: Expected::default(),
            next_ticket: 0,
            log_effects: Vec::new(),
            stats: CacheStats::default(),
        }
    }

    /// Handles one input and appends the resulting effects. `now` must not decrease.
    pub fn handle(&mut self, now: TimeMs, input: CacheInput, effects: &mut Vec<CacheEffect>) {
        match input {
            CacheInput::Ops(ops) => {
                return self.run(now, ops.iter().map(|(ticket, op)| (*ticket, op)), effects);
            }
            CacheInput::Log(input) => self.advance(now, input, effects),
            CacheInput::Expire => self.expire(now, effects),
            CacheInput::Control(call) => self.control(now, &call, effects),
        }
        self.end_turn(now, effects);
    }

    fn end_turn(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        if !self.waiting.is_empty() {
            self.resume_waiting(now, effects);
        }
        self.evict(now, effects);
    }

    /// Sets whether the disk is full. While it is, the shard refuses puts and counter adds. It still accepts deletes,
    /// and answers retries of earlier adds.
    pub fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// The underlying log shard, for its marks, readers and statistics.
    #[must_use]
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// The current statistics.
    #[must_use]
    pub fn stats(&self) -> CacheStats {
        CacheStats {
            keys: self.index.len() as u64,
            counters: self.sums.len() as u64,
            series_slots: self.series.slots() as u64,
            value_bytes: self.values.used(),
            live_bytes: self.live_bytes,
            ..self.stats
        }
    }

    /// The earliest expiry time. It is in the past if an expired entry or counter has not been deleted yet.
    #[must_use]
    pub fn next_due(&self) -> Option<TimeMs> {
        match (self.index.next_due(), self.sums.next_due()) {
            (Some(entry), Some(counter)) => Some(entry.min(counter)),
            (entry, counter) => entry.or(counter),
        }
    }

    /// The committed entries whose keys start with `prefix` and are greater than `after`, including expired ones.
    pub fn walk<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Key, Entry)> {
        self.index.walk(prefix, after)
    }

    /// The committed entry of a key, whether it expired or not.
    #[must_use]
    pub fn entry(&self, key: &[u8]) -> Option<Entry> {
        self.index.get(key)
    }

    /// The value set by the record at `offset`, if it is in memory.
    pub fn value(&mut self, offset: Offset) -> Option<Bytes> {
        self.values.get(offset)
    }

    /// Caches a value that the driver read from the log, if it is still the key's current value.
    pub fn learn(&mut self, key: &[u8], offset: Offset, value: &Bytes) {
        let is_current = self
            .index
            .get(key)
            .is_some_and(|entry| entry.offset == offset);
        if is_current
            && !self.values.holds(offset)
            && let Some(key) = self.index.key(key)
        {
            self.values.insert(offset, key, value.clone());
        }
    }

    /// Changes a durable cache's memory budget for values.
    pub fn set_value_bytes(&mut self, bytes: u64) {
        if self.is_durable() {
            self.values.set_budget(bytes);
        }
    }

    fn is_durable(&self) -> bool {
        matches!(self.shard.options().storage, Storage::Durable { .. })
    }

    /// Passes an input to the log shard and handles its effects.
    fn advance(&mut self, now: TimeMs, input: Input, effects: &mut Vec<CacheEffect>) {
        let mut log_effects = std::mem::take(&mut self.log_effects);
        self.shard.handle(now, input, &mut log_effects);
        self.roll_back();
        for effect in log_effects.drain(..) {
            match effect {
                Effect::Reply { ticket, outcome } => self.settle(ticket, outcome, effects),
                other @ (Effect::Write { .. }
                | Effect::Subscribed { .. }
                | Effect::SubscribeRefused { .. }
                | Effect::Deliver { .. }
                | Effect::Read { .. }
                | Effect::ReaderEnded { .. }
                | Effect::Closed) => effects.push(CacheEffect::Log(other)),
            }
        }
        self.log_effects = log_effects;
    }
}

/// The size of a single-record batch, excluding the key and value.
const RECORD_OVERHEAD_BYTES: u64 = 90;

/// Estimates a record's size in the log.
fn live_bytes(key: &[u8], length: u32) -> u64 {
    RECORD_OVERHEAD_BYTES + key.len() as u64 + u64::from(length)
}
