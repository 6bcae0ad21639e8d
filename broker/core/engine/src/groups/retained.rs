//! Stores the retention state that a shard's next leader needs.
//!
//! The state is kept in the group log, which is replicated like the stream's log but uses none of
//! the stream's offsets.

use felix_model::{Offset, TimeMs};

use super::log::{Fields, Writer};
use crate::keyed::{FirstUse, Key};

/// The most idempotency keys to keep after retention has removed the commits that used them. At the maximum key length,
/// this many keys fill a quarter of a checkpoint.
pub const RETAINED_KEYS_MAX: usize = 50_000;

/// Sets the precision of stored append times. A stored time may be later than the real one by up to
/// its age divided by this number.
const TIME_PRECISION: u64 = 8;

/// The retention state of one shard, or a change to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retained {
    /// Records below this offset are permanently removed.
    pub start: Offset,
    /// Whether retention applies even though the shard holds commits (changes to entity state). Older releases exempted
    /// such shards from retention.
    pub covers_commits: bool,
    /// Pairs of offset and time, in offset order. Every record below the offset was appended at or before the time.
    pub times: Vec<(Offset, TimeMs)>,
    /// The shard has forgotten the idempotency keys below this offset.
    pub keys_from: Offset,
    /// The idempotency keys of commits below `start`, in offset order.
    pub keys: Vec<(Key, FirstUse<i64>)>,
}

impl Retained {
    /// The offset below which every record is known to have been appended before `time`.
    #[must_use]
    pub fn appended_before(&self, time: TimeMs) -> Offset {
        let older = self.times.iter().rfind(|(_, at)| *at < time);
        older.map_or(Offset::ZERO, |(next, _)| *next)
    }

    /// The offset below which every record is either covered by `times` or already removed.
    #[must_use]
    pub fn dated_to(&self) -> Offset {
        let dated = self.times.last().map(|(next, _)| *next);
        dated.unwrap_or_default().max(self.start)
    }

    /// Merges a change into this state. No field ever decreases, so concurrent changes may be merged in any order.
    pub(super) fn merge(&mut self, change: Self) {
        self.start = self.start.max(change.start);
        self.covers_commits |= change.covers_commits;
        self.keys_from = self.keys_from.max(change.keys_from);

        let dated_to = self.dated_to();
        let newer = change.times.into_iter();
        self.times
            .extend(newer.filter(|(next, _)| *next > dated_to));
        self.thin_times();

        let last = self.keys.last().map(|(_, known)| known.offset);
        let newer = change.keys.into_iter();
        self.keys
            .extend(newer.filter(|(_, known)| Some(known.offset) > last));
        let forgotten = self
            .keys
            .partition_point(|(_, known)| known.offset < self.keys_from);
        let excess = self.keys.len().saturating_sub(RETAINED_KEYS_MAX);
        self.keys.drain(..forgotten.max(excess));
    }

    /// Drops the append times of removed records, and keeps only a sample of the other times. Older samples are further
    /// apart.
    fn thin_times(&mut self) {
        let now = self.times.last().map_or(TimeMs::ZERO, |(_, at)| *at);
        let mut kept: Vec<(Offset, TimeMs)> = Vec::new();
        for &(next, at) in self.times.iter().filter(|(next, _)| *next > self.start) {
            if let [.., (_, before), _] = kept.as_slice()
                && at.since(*before) <= now.since(at) / TIME_PRECISION
            {
                kept.pop();
            }
            kept.push((next, at));
        }
        self.times = kept;
    }

    /// Forgets offsets beyond the end of the stream's log, because new records will take them. Returns whether any
    /// offsets were forgotten.
    pub(super) fn cut(&mut self, end: Offset) -> bool {
        let is_beyond = self.dated_to() > end;
        self.start = self.start.min(end);
        self.keys_from = self.keys_from.min(end);
        self.times.retain(|(next, _)| *next <= end);
        self.keys.retain(|(_, known)| known.offset < end);
        is_beyond
    }

    /// The approximate size of this state in a checkpoint, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let keys: usize = self.keys.iter().map(|(key, _)| key.len() + 24).sum();
        (keys + self.times.len() * 12) as u64
    }

    pub(super) fn encode(&self, kind: u8) -> Writer {
        let mut out = Writer::of(kind);
        out.number(self.start.0);
        out.number(self.covers_commits.into());
        out.number_pairs(self.times.iter().map(|(next, at)| (next.0, at.0)));
        out.number(self.keys_from.0);
        out.number(self.keys.len() as u64);
        for (key, known) in &self.keys {
            out.bytes(key);
            out.number(known.digest);
            out.number(known.offset.0);
            out.number(known.at.0);
        }
        out
    }

    /// Returns `None` if the record is malformed.
    pub(super) fn decode(mut fields: Fields) -> Option<Self> {
        Some(Self {
            start: Offset(fields.number()?),
            covers_commits: fields.number()? != 0,
            times: fields
                .pairs(|fields| Some((Offset(fields.number()?), TimeMs(fields.number()?))))?,
            keys_from: Offset(fields.number()?),
            keys: fields.pairs(|fields| {
                let key = Key::from(fields.bytes()?.as_ref());
                let known = FirstUse {
                    digest: fields.number()?,
                    offset: Offset(fields.number()?),
                    at: TimeMs(fields.number()?),
                    result: 0,
                };
                Some((key, known))
            })?,
        })
    }
}
