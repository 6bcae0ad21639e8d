//! Derives the state of entities from the commits in a stream's log.
//!
//! A commit is one record that holds both an event and the changes to one entity's state, so no reader sees one without
//! the other. A [`StateView`] runs beside the [`Shard`] of a stream that has commits. It checks them before they are
//! appended, and applies them once they are committed.
//!
//! ```text
//!                  preconditions are judged here
//!                                    v
//!     index ─── committed ─── overlay: commits in flight ─── end
//!       ^
//!       reads answer from here
//! ```
//!
//! An answer that depends on a commit in flight waits for that commit, and fails if its write fails. A stream without
//! commits has no view and pays nothing.

mod decide;
mod fold;
mod packed;
mod retain;

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use felix_model::codec::encode_array;
use felix_model::forms::{Change, Commit};
use felix_model::{Offset, TimeMs};

use crate::input::Ticket;
use crate::keyed::{Entry, Index, Key, Once, OnceBounds, Values};
use crate::refused::AppendRefused;
use crate::shard::Shard;

pub use fold::{StateFold, StateSnapshot};
pub use retain::Sieve;

/// Longest entity key. It is part of every key of the index.
pub const ENTITY_BYTES_MAX: usize = 4 * 1024;

/// Longest key of an entity's state.
pub const STATE_KEY_BYTES_MAX: usize = 1024;

/// Most changes of one commit.
pub const CHANGES_MAX: usize = 1_000;

/// Most preconditions of one commit.
pub const PRECONDITIONS_MAX: usize = 1_000;

/// Most rows of one page of a list.
pub const LIST_MAX: usize = 1_000;

/// The options of a [`StateView`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateOptions {
    /// Largest commit: entity, event and changes together, in bytes.
    pub commit_bytes_max: u64,
    /// The most bytes of values to keep in memory.
    pub value_bytes: u64,
    /// The limits on remembered idempotency keys.
    pub once: OnceBounds,
}

/// A version that a state key must have for a commit to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Precondition {
    /// The state key.
    pub key: Bytes,
    /// The offset of the commit that last wrote the key, or `None` if the key must be absent.
    pub version: Option<Offset>,
}

/// A request to append a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitOp {
    /// The commit to append.
    pub commit: Commit,
    /// The conditions, all of which must hold.
    pub preconditions: Vec<Precondition>,
    /// If set, the commit is refused unless this is the shard's next offset, counting appends in flight.
    pub expected: Option<Offset>,
}

/// The commit is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The offset of its record, which is also the version of the keys that it wrote.
    pub offset: Offset,
    /// Whether the commit was sent before with the same idempotency key. If so, nothing was appended this time.
    pub repeated: bool,
}

/// Why a commit was refused. Nothing changed, except possibly after [`AppendRefused::OutcomeUnknown`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitRefused {
    /// The entity key is too long.
    #[error("the entity key has {bytes} bytes; the limit is {limit}")]
    EntityLength {
        /// The entity key's length.
        bytes: usize,
        /// [`ENTITY_BYTES_MAX`].
        limit: usize,
    },
    /// A state key is too long.
    #[error("a state key has {bytes} bytes; the limit is {limit}")]
    KeyLength {
        /// The state key's length.
        bytes: usize,
        /// [`STATE_KEY_BYTES_MAX`].
        limit: usize,
    },
    /// The commit has too many changes or preconditions.
    #[error("the commit has {count} changes or preconditions; the limit is {limit} of each")]
    TooMany {
        /// How many it has.
        count: usize,
        /// The limit, [`CHANGES_MAX`] or [`PRECONDITIONS_MAX`].
        limit: usize,
    },
    /// The entity, event and changes together exceed the stream's limit.
    #[error("a commit of {bytes} bytes is over the stream's limit of {limit}")]
    TooLarge {
        /// The commit's size.
        bytes: u64,
        /// [`StateOptions::commit_bytes_max`].
        limit: u64,
    },
    /// The idempotency key is empty or too long.
    #[error("the idempotency key has {bytes} bytes; it must have 1 to {limit}")]
    IdLength {
        /// The idempotency key's length.
        bytes: usize,
        /// [`felix_model::forms::IDEMPOTENCY_KEY_BYTES_MAX`].
        limit: usize,
    },
    /// A different commit was sent under this idempotency key.
    #[error("the idempotency key was used for another commit, at offset {offset}")]
    IdReused {
        /// That commit's offset.
        offset: Offset,
    },
    /// The table of idempotency keys is full, and none is old enough to drop. Try again later.
    #[error("the shard has reached its limit of {keys} idempotency keys; try again later")]
    IdsFull {
        /// How many keys it holds.
        keys: usize,
    },
    /// A precondition does not hold.
    #[error("precondition {index} does not hold: the key is at {}", shown(*current))]
    VersionMismatch {
        /// The index of the first precondition that failed.
        index: usize,
        /// The key's current version, or `None` if it is absent.
        current: Option<Offset>,
    },
    /// The shard refused the append.
    #[error(transparent)]
    Append(#[from] AppendRefused),
}

fn shown(version: Option<Offset>) -> String {
    version.map_or_else(
        || "no version".into(),
        |version| format!("version {version}"),
    )
}

/// The result of looking up a state key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateFound {
    /// Offset of the commit that wrote it.
    pub version: Offset,
    /// The value's length in bytes.
    pub length: u32,
    /// The value, or `None` if it is not in memory. The caller must then read the record at `version` and pass it to
    /// [`StateView::learn`].
    pub value: Option<Bytes>,
}

/// The answer to a commit that was not appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateAnswer {
    /// The request.
    pub ticket: Ticket,
    /// Its result.
    pub outcome: Result<Committed, CommitRefused>,
}

/// The entity state of one shard.
///
/// Invariant: `index` reflects exactly the commits below the committed mark, and `overlay` adds those in flight.
#[derive(Debug)]
pub struct StateView {
    options: StateOptions,
    index: Index,
    /// Cached values of commits, by the commit's offset.
    values: Values,
    once: Once<i64>,
    /// The offset of the newest commit below the committed mark.
    as_of: Option<Offset>,
    /// The entity commits that are appended but still in flight, in order.
    flights: VecDeque<Flight>,
    /// The newest uncommitted change of each key: the commit's offset, and the key's new version (`None` after a
    /// delete).
    overlay: HashMap<Key, (Offset, Option<Offset>)>,
    /// Answers that wait for the commit they depend on, with that commit's offset.
    waiting: Vec<(Offset, StateAnswer)>,
}

#[derive(Debug)]
struct Flight {
    offset: Offset,
    commit: Commit,
}

impl StateView {
    /// Creates a view from the state that recovery found.
    #[must_use]
    pub fn new(options: StateOptions, fold: StateFold) -> Self {
        Self {
            options,
            index: fold.index,
            values: Values::new(options.value_bytes),
            once: fold.once,
            as_of: fold.as_of,
            flights: VecDeque::new(),
            overlay: HashMap::new(),
            waiting: Vec::new(),
        }
    }

    /// Looks up one key of an entity's state.
    pub fn get(&mut self, entity: &[u8], key: &[u8]) -> Option<StateFound> {
        let Self { index, values, .. } = self;
        let entry = index.get(&index_key(entity, key))?;
        Some(found(values, entry, key))
    }

    /// Lists, in order, an entity's keys that begin with `prefix` and sort after `after`. Returns at most [`LIST_MAX`]
    /// rows, and whether there are more.
    pub fn list(
        &mut self,
        entity: &[u8],
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> (Vec<(Bytes, StateFound)>, bool) {
        let Self { index, values, .. } = self;
        let front = index_key(entity, prefix);
        let after = after.map(|after| index_key(entity, after));
        let skipped = front.len() - prefix.len();
        let mut entries = index.walk(&front, after.as_deref());
        let rows = entries
            .by_ref()
            .take(limit.min(LIST_MAX))
            .map(|(composed, entry)| {
                let key = composed.get(skipped..).unwrap_or_default();
                (Bytes::copy_from_slice(key), found(values, entry, key))
            })
            .collect();
        (rows, entries.next().is_some())
    }

    /// Offset of the newest commit that reads reflect; `None` before the first.
    #[must_use]
    pub fn as_of(&self) -> Option<Offset> {
        self.as_of
    }

    /// Caches the values of a commit that was read from the log.
    pub fn learn(&mut self, offset: Offset, commit: &Commit) {
        if !self.values.holds(offset) {
            self.hold(offset, commit);
        }
    }

    /// Whether a commit's record is still needed. It is needed if the commit holds a key's current value, deletes a key
    /// that has not been set since, or has an idempotency key that is still remembered.
    #[must_use]
    pub fn keeps(&self, now: TimeMs, offset: Offset, commit: &Commit) -> bool {
        let is_remembered =
            |id: &Bytes| self.once.needs(id, offset) && !self.once.is_spent(id, now);
        commit.idempotency.as_ref().is_some_and(is_remembered)
            || self.as_of.is_some_and(|as_of| as_of == offset)
            || commit.changes.iter().any(|change| {
                let newest = self.index.get(&index_key(&commit.entity, change.key()));
                match change {
                    Change::Put { .. } => newest.is_some_and(|entry| entry.offset == offset),
                    // The deletion is needed, or a replay could bring the old value back. A later put makes it
                    // unnecessary. A later deletion would too, but the index does not record deletions.
                    Change::Delete { .. } => newest.is_none_or(|entry| entry.offset <= offset),
                }
            })
    }

    /// Whether the log has a commit, or one is in flight. Refused commits do not count.
    #[must_use]
    pub fn has_commits(&self) -> bool {
        self.as_of.is_some() || !self.flights.is_empty()
    }

    /// The number of state keys of all entities.
    #[must_use]
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Whether there are no state keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    fn hold(&mut self, offset: Offset, commit: &Commit) {
        if let Some(packed) = packed::pack(&commit.changes) {
            self.values
                .insert(offset, Key::from(commit.entity.as_ref()), packed);
        }
    }

    /// Catches up with the shard: applies what was committed, rolls back what failed, and pushes the answers that are
    /// ready. Call it after every input to the shard.
    pub fn follow(&mut self, shard: &Shard, answers: &mut Vec<StateAnswer>) {
        let committed = shard.committed();
        let end = shard.end();
        if self.flights.back().is_some_and(|last| last.offset >= end) {
            self.roll_back(end);
        }
        while let Some(flight) = self.flights.pop_front_if(|next| next.offset < committed) {
            self.apply(flight);
        }
        let failed = if shard.is_poisoned() {
            AppendRefused::OutcomeUnknown
        } else {
            AppendRefused::StorageFull
        };
        for (seen, mut answer) in self
            .waiting
            .extract_if(.., |(seen, _)| *seen < committed || *seen >= end)
        {
            if seen >= end {
                answer.outcome = Err(failed.into());
            }
            answers.push(answer);
        }
    }

    fn apply(&mut self, flight: Flight) {
        let Flight { offset, commit } = flight;
        for change in &commit.changes {
            let key = index_key(&commit.entity, change.key());
            if self
                .overlay
                .get(&key)
                .is_some_and(|(held, _)| *held == offset)
            {
                self.overlay.remove(&key);
            }
            fold::change(&mut self.index, key, offset, change);
        }
        if let Some(id) = &commit.idempotency {
            self.once.replace_earlier(id);
        }
        self.hold(offset, &commit);
        self.as_of = Some(offset);
    }

    fn roll_back(&mut self, end: Offset) {
        while self
            .flights
            .pop_back_if(|last| last.offset >= end)
            .is_some()
        {}
        self.once.roll_back(end);
        self.overlay.clear();
        for flight in &self.flights {
            stage(&mut self.overlay, flight.offset, &flight.commit);
        }
    }
}

fn stage(overlay: &mut HashMap<Key, (Offset, Option<Offset>)>, offset: Offset, commit: &Commit) {
    for change in &commit.changes {
        let version = match change {
            Change::Put { .. } => Some(offset),
            Change::Delete { .. } => None,
        };
        overlay.insert(index_key(&commit.entity, change.key()), (offset, version));
    }
}

fn found(values: &mut Values, entry: Entry, key: &[u8]) -> StateFound {
    let packed = values.get(entry.offset);
    StateFound {
        version: entry.offset,
        length: entry.length,
        value: packed.and_then(|packed| packed::find(&packed, key)),
    }
}

/// Combines an entity and a state key. The length prefix keeps each entity's keys together and apart from those of
/// other entities.
fn index_key(entity: &[u8], key: &[u8]) -> Key {
    let length = u32::try_from(entity.len()).unwrap_or(u32::MAX);
    [&encode_array::<4>(&length), entity, key].concat().into()
}

/// Converts a record's timestamp. A negative one becomes 0.
fn record_time(at: i64) -> TimeMs {
    TimeMs(u64::try_from(at).unwrap_or(0))
}
