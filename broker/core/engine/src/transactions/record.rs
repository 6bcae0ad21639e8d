//! The record format of the `_transactions` stream. Each key names a tenant and a transactional id, and the key's
//! newest record holds that id's current state.
//!
//! ```text
//! key:         tenant_len u16, tenant, id
//! value:       version u8 (1) | producer | timeout_ms u32 | updated_ms u64 | stamp | flags u8 | the previous
//!              producer if flag 1 | revision u64 if flag 2 | nothing, or a transaction
//! transaction: number | producer | started_ms u64 | outcome u8 (0 abort, 1 commit, 2 none, 3 aborted by `Init`,
//!              4 none and in one request) | participants to the end
//! participant: 255 u8 if it differs from the one before only in its shard, or else
//!              kind u8, namespace_len u16, namespace, name_len u16, name, incarnation u64; then shard u32
//! producer:    id u64 | epoch i16
//! ```
//!
//! A stamp or number of all zeros stands for the record's own position, which is unknown while it is written.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BufMut;
use felix_model::codec::{self, Cursor, Encoding, Field, Rest, Trailing, layout};
use felix_model::transaction::{IdHash, Outcome, ProducerEpoch, Stamp};
use felix_model::{Generation, Incarnation, Offset, ShardIndex, TimeMs};
use sha2::{Digest, Sha256};

const VERSION: u8 = 1;
const HAS_PREVIOUS: u8 = 1;
const HAS_REVISION: u8 = 2;
const SAME_NAMES: u8 = 255;
const ABORTED_BY_INIT: u8 = 3;
const OPEN_IN_ONE_REQUEST: u8 = 4;

/// A placeholder for a record's own position in the log, which is unknown until the record is written.
pub(super) const OWN_POSITION: Stamp = Stamp {
    generation: Generation::ZERO,
    end: Offset::ZERO,
};

/// A transactional id and its tenant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionalId {
    pub tenant: Arc<str>,
    /// The id that the client chose.
    pub id: Arc<str>,
}

/// The kind of log that takes part in a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ParticipantKind {
    /// A stream's records.
    Stream = 0,
    /// The offsets of Kafka groups, in `_groups`.
    Offsets = 1,
    /// The acknowledgements of a stream's consumer groups.
    Groups = 2,
    /// A cache's entries and counters.
    Cache = 3,
}

/// One shard in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Participant {
    /// The kind of log.
    pub kind: ParticipantKind,
    /// The namespace; empty for offsets.
    pub namespace: Arc<str>,
    /// The stream or cache; empty for offsets.
    pub name: Arc<str>,
    /// The incarnation of the stream or cache.
    pub incarnation: Incarnation,
    pub shard: ShardIndex,
}

/// The stored state of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The only producer that may use the id.
    pub producer: ProducerEpoch,
    /// The previous producer id and epoch. A producer that sends them in `Init` still gets the current epoch, because
    /// it is retrying that call or its transaction timed out.
    pub previous: Option<ProducerEpoch>,
    /// The catalogue's revision when a producer last took the id. It distinguishes a deleted tenant from a later tenant
    /// with the same name.
    pub revision: Option<u64>,
    /// How long each transaction may stay open, in milliseconds.
    pub timeout_ms: u32,
    /// When the id was last used.
    pub updated: TimeMs,
    /// The log position of the last record in which the id got a new owner, opened a transaction or decided one.
    /// Clients send the stamp back in their calls, so that delayed duplicates can be refused.
    pub stamp: Stamp,
    /// The id's latest transaction.
    pub transaction: Option<Transaction>,
}

/// One transaction of an id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The transaction's number: the log position of the record that opened it.
    pub number: Stamp,
    /// The producer that opened it.
    pub producer: ProducerEpoch,
    /// When it was opened.
    pub started: TimeMs,
    /// The outcome, or `None` while the transaction is open.
    pub outcome: Option<Outcome>,
    /// Whether a producer aborted the transaction by taking over the id. If so, Kafka clients see the id as `Empty`
    /// once the markers are committed.
    pub is_aborted_by_init: bool,
    /// Whether it is undecided, and only the call that opened it has its writes.
    pub is_one_request: bool,
    /// The shards that still need its marker.
    pub participants: BTreeSet<Participant>,
}

/// The state of an id's latest transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The current producer has not opened a transaction.
    Empty,
    /// The transaction is open.
    Open,
    /// The transaction is decided, but some markers are not committed yet.
    Decided(Outcome),
    /// Every marker is committed.
    Finished(Outcome),
}

/// A record of `_transactions` that is malformed, or has a newer version than this build knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode a record of the transaction log")]
pub struct BadRecord;

layout! { TransactionalId { tenant, id as Rest } }

impl TransactionalId {
    /// Encodes the key of this id's record.
    pub fn key(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the key of a record.
    ///
    /// # Errors
    /// The key is malformed.
    pub fn read(key: &[u8]) -> Result<Self, BadRecord> {
        codec::decode(key).ok_or(BadRecord)
    }

    /// The hash that `Begin` carries.
    pub fn hashed(&self) -> IdHash {
        let digest = Sha256::digest(self.key());
        IdHash(digest.first_chunk().copied().unwrap_or_default())
    }
}

impl Participant {
    /// One shard of the stream or cache with this namespace and name.
    pub fn new(
        kind: ParticipantKind,
        namespace: &str,
        name: &str,
        incarnation: Incarnation,
        shard: ShardIndex,
    ) -> Self {
        Self {
            kind,
            namespace: namespace.into(),
            name: name.into(),
            incarnation,
            shard,
        }
    }
}

impl ParticipantKind {
    /// The kind with this stored number.
    pub fn from_number(number: u16) -> Option<Self> {
        let all = [Self::Stream, Self::Offsets, Self::Groups, Self::Cache];
        all.get(usize::from(number)).copied()
    }

    /// The name in listings.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stream => "stream",
            Self::Offsets => "offsets",
            Self::Groups => "groups",
            Self::Cache => "cache",
        }
    }

    /// Whether this kind of participant is *prepared*: the client sends its writes with the commit request, and `Begin`
    /// checks and reserves them.
    pub fn is_prepared(self) -> bool {
        matches!(self, Self::Groups | Self::Cache)
    }
}

impl State {
    /// Whether some participant may still wait for a marker.
    pub fn is_unfinished(self) -> bool {
        matches!(self, Self::Open | Self::Decided(_))
    }

    /// Kafka's name for this state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Open => "Ongoing",
            Self::Decided(Outcome::Commit) => "PrepareCommit",
            Self::Decided(Outcome::Abort) => "PrepareAbort",
            Self::Finished(Outcome::Commit) => "CompleteCommit",
            Self::Finished(Outcome::Abort) => "CompleteAbort",
        }
    }
}

impl Record {
    /// The state of the id's latest transaction.
    pub fn state(&self) -> State {
        let Some(transaction) = &self.transaction else {
            return State::Empty;
        };
        match transaction.outcome {
            None => State::Open,
            Some(outcome) if transaction.participants.is_empty() => State::Finished(outcome),
            Some(outcome) => State::Decided(outcome),
        }
    }

    /// The outcome that this record decides, if it is a new decision that has not been written to the log yet.
    pub fn decision(&self) -> Option<Outcome> {
        let outcome = self.transaction.as_ref()?.outcome;
        outcome.filter(|_| self.stamp == OWN_POSITION)
    }

    /// Fills in the position at which the record was written.
    #[must_use]
    pub fn written_at(mut self, position: Stamp) -> Self {
        let number = self.transaction.as_mut().map(|it| &mut it.number);
        for stamp in number.into_iter().chain([&mut self.stamp]) {
            if *stamp == OWN_POSITION {
                *stamp = position;
            }
        }
        self
    }

    /// The record's value.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a record's value. Call [`Self::written_at`] on the result.
    ///
    /// # Errors
    /// The value is malformed or has a newer version.
    pub fn decode(mut value: &[u8]) -> Result<Self, BadRecord> {
        value.field().ok_or(BadRecord)
    }
}

impl Field for Record {
    fn put(&self, to: &mut impl BufMut) {
        let flags =
            self.previous.map_or(0, |_| HAS_PREVIOUS) | self.revision.map_or(0, |_| HAS_REVISION);
        VERSION.put(to);
        self.producer.put(to);
        self.timeout_ms.put(to);
        self.updated.put(to);
        self.stamp.put(to);
        flags.put(to);
        if let Some(previous) = self.previous {
            previous.put(to);
        }
        if let Some(revision) = self.revision {
            revision.put(to);
        }
        Trailing::put(&self.transaction, to);
    }

    fn read(from: &mut impl Cursor) -> Option<Self> {
        from.constant(&VERSION)?;
        let producer = from.field()?;
        let timeout_ms = from.field()?;
        let updated = from.field()?;
        let stamp = from.field()?;
        let flags: u8 = from.field()?;
        if flags & !(HAS_PREVIOUS | HAS_REVISION) != 0 {
            return None;
        }
        Some(Self {
            producer,
            timeout_ms,
            updated,
            stamp,
            previous: from.field_if(flags & HAS_PREVIOUS != 0)?,
            revision: from.field_if(flags & HAS_REVISION != 0)?,
            transaction: Trailing::read(from)?,
        })
    }
}

impl Field for Transaction {
    fn put(&self, to: &mut impl BufMut) {
        let outcome = match self.outcome {
            Some(Outcome::Abort) if self.is_aborted_by_init => ABORTED_BY_INIT,
            Some(Outcome::Abort) => 0,
            Some(Outcome::Commit) => 1,
            None if self.is_one_request => OPEN_IN_ONE_REQUEST,
            None => 2,
        };
        self.number.put(to);
        self.producer.put(to);
        self.started.put(to);
        outcome.put(to);
        let mut before = None;
        for participant in &self.participants {
            let Participant {
                kind,
                namespace,
                name,
                incarnation,
                shard,
            } = participant;
            let names = (kind, namespace, name, incarnation);
            if before.replace(names) == Some(names) {
                SAME_NAMES.put(to);
                shard.put(to);
            } else {
                participant.put(to);
            }
        }
    }

    fn read(from: &mut impl Cursor) -> Option<Self> {
        let number = from.field()?;
        let producer = from.field()?;
        let started = from.field()?;
        let outcome: u8 = from.field()?;
        let mut participants = BTreeSet::<Participant>::new();
        while let Some(&first_byte) = from.rest().first() {
            let participant = if first_byte == SAME_NAMES {
                from.constant(&SAME_NAMES)?;
                Participant {
                    shard: from.field()?,
                    ..participants.last()?.clone()
                }
            } else {
                from.field()?
            };
            participants.insert(participant);
        }
        Some(Self {
            number,
            producer,
            started,
            is_aborted_by_init: outcome == ABORTED_BY_INIT,
            is_one_request: outcome == OPEN_IN_ONE_REQUEST,
            outcome: match outcome {
                0 | ABORTED_BY_INIT => Some(Outcome::Abort),
                1 => Some(Outcome::Commit),
                2 | OPEN_IN_ONE_REQUEST => None,
                _ => return None,
            },
            participants,
        })
    }
}

layout! { Participant { kind, namespace, name, incarnation, shard } }
layout! { enum ParticipantKind { 0 => Stream, 1 => Offsets, 2 => Groups, 3 => Cache } }

#[cfg(test)]
mod tests {
    use felix_model::ProducerId;

    use super::*;
    use crate::golden;

    #[test]
    fn a_key_keeps_its_bytes() {
        let id = TransactionalId {
            tenant: "acme".into(),
            id: "payments".into(),
        };
        golden::check("transactions-key", &id, &id.key(), |key| {
            TransactionalId::read(key).ok()
        });
    }

    #[test]
    fn a_record_keeps_its_bytes_in_every_state() {
        let producer = |epoch| ProducerEpoch {
            id: ProducerId(7),
            epoch,
        };
        let stamp = |end| Stamp {
            generation: Generation(2),
            end: Offset(end),
        };
        let participant = |kind, shard| {
            Participant::new(kind, "shop", "orders", Incarnation(9), ShardIndex(shard))
        };
        let empty = Record {
            producer: producer(3),
            previous: None,
            revision: None,
            timeout_ms: 60_000,
            updated: TimeMs(2_000),
            stamp: stamp(44),
            transaction: None,
        };
        let open = Transaction {
            number: stamp(40),
            producer: producer(2),
            started: TimeMs(1_000),
            outcome: None,
            is_aborted_by_init: false,
            is_one_request: false,
            participants: [
                participant(ParticipantKind::Stream, 0),
                participant(ParticipantKind::Stream, 5),
                participant(ParticipantKind::Offsets, 1),
                participant(ParticipantKind::Groups, 2),
                participant(ParticipantKind::Cache, 3),
            ]
            .into(),
        };
        let decided = |outcome, is_aborted_by_init| Record {
            revision: Some(12),
            transaction: Some(Transaction {
                outcome: Some(outcome),
                is_aborted_by_init,
                participants: BTreeSet::new(),
                ..open.clone()
            }),
            ..empty.clone()
        };
        for (name, record) in [
            ("transactions-committed", decided(Outcome::Commit, false)),
            ("transactions-aborted", decided(Outcome::Abort, false)),
            (
                "transactions-aborted-by-init",
                Record {
                    previous: Some(producer(1)),
                    ..decided(Outcome::Abort, true)
                },
            ),
            (
                "transactions-open",
                Record {
                    previous: Some(producer(1)),
                    transaction: Some(open),
                    ..empty.clone()
                },
            ),
            ("transactions-empty", empty),
        ] {
            golden::check(name, &record, &record.encode(), |value| {
                Record::decode(value).ok()
            });
        }
    }
}
