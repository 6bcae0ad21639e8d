//! Remembers the records that wait behind busy keys, once too many wait to track each one.
//!
//! The backlog stores only their offsets, in a compressed bitmap, and a cursor for each key. It does not know which
//! offset has which key, so the group reads the records again when a key's turn comes (`refill.rs`).
//!
//! All backlog records of a key come after its open records, and lie between the two offsets of its cursor.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeBounds};

use roaring::RoaringTreemap;

use super::key_order::KeyOrder;
use super::log::{Fields, Writer};

/// Unfinished records that the group has read past, and that are not open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Backlog {
    offsets: RoaringTreemap,
    /// By the key's hash.
    cursors: BTreeMap<u64, Cursor>,
    /// The keys that have no open record, as pairs of the cursor's `from` and the key.
    ready: BTreeSet<(u64, u64)>,
}

/// The range of offsets that holds a key's backlog records. Only checkpoints store how far `from` has advanced, so a replay may find a lower
/// one, or a cursor without records. That costs a longer search, and changes nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    from: u64,
    last: u64,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(super) fn len(&self) -> u64 {
        self.offsets.len()
    }

    pub(super) fn count_below(&self, offset: u64) -> u64 {
        self.offsets.range_cardinality(..offset)
    }

    /// The size of the bitmap, which is about the same in memory and in a checkpoint.
    pub(super) fn bytes(&self) -> usize {
        self.offsets.serialized_size()
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.offsets.min()
    }

    pub(super) fn contains(&self, offset: u64) -> bool {
        self.offsets.contains(offset)
    }

    pub(super) fn offsets_from(&self, from: u64) -> impl Iterator<Item = u64> + '_ {
        let mut offsets = self.offsets.iter();
        offsets.advance_to(from);
        offsets
    }

    pub(super) fn has_key(&self, key: u64) -> bool {
        self.cursors.contains_key(&key)
    }

    /// The offset below which the key has no record in the backlog.
    pub(super) fn cursor(&self, key: u64) -> Option<u64> {
        self.cursors.get(&key).map(|cursor| cursor.from)
    }

    /// The lowest cursor of a key that has no open record.
    pub(super) fn first_ready(&self) -> Option<u64> {
        self.ready.first().map(|(from, _)| *from)
    }

    /// The keys that have no open record, and whose cursors lie in `within`.
    pub(super) fn ready_in(&self, within: Range<u64>) -> impl Iterator<Item = u64> + '_ {
        let ready = self.ready.range((within.start, 0)..(within.end, 0));
        ready.map(|(_, key)| *key)
    }

    /// Adds a record that comes after all others.
    pub(super) fn push(&mut self, offset: u64, key: u64) {
        self.offsets.insert(offset);
        let (from, last) = (offset, offset);
        self.cursors
            .entry(key)
            .or_insert(Cursor { from, last })
            .last = last;
    }

    /// Adds records that come after all others.
    pub(super) fn extend(&mut self, later: &Self, order: &KeyOrder) {
        self.offsets |= &later.offsets;
        for (&key, &cursor) in &later.cursors {
            self.cursors.entry(key).or_insert(cursor).last = cursor.last;
            if !order.has_key(key) {
                self.mark_ready(key);
            }
        }
    }

    /// Notes that a key has no open record left.
    pub(super) fn mark_ready(&mut self, key: u64) {
        self.ready.extend(self.cursor(key).map(|from| (from, key)));
    }

    /// Notes that a key's next record has become open.
    pub(super) fn mark_open(&mut self, offset: u64, key: u64) {
        if let Some(from) = self.cursor(key) {
            self.ready.remove(&(from, key));
            self.advance(key, offset.saturating_add(1));
        }
        self.remove(offset);
    }

    /// Notes that a key has no record in the backlog below `to`.
    pub(super) fn advance(&mut self, key: u64, to: u64) {
        let Some(cursor) = self.cursors.get_mut(&key).filter(|it| it.from < to) else {
            return;
        };
        let is_ready = self.ready.remove(&(cursor.from, key));
        cursor.from = to;
        if to > cursor.last {
            self.cursors.remove(&key);
        } else if is_ready {
            self.ready.insert((to, key));
        }
    }

    pub(super) fn remove(&mut self, offset: u64) {
        if self.offsets.remove(offset) {
            self.drop_unused_cursors();
        }
    }

    pub(super) fn remove_range(&mut self, range: impl RangeBounds<u64>) {
        self.offsets.remove_range(range);
        self.drop_unused_cursors();
    }

    /// Removes the records at or above `end`. Other records will get those offsets, so no cursor may stay among them.
    pub(super) fn cut(&mut self, end: u64) {
        self.remove_range(end..);
        self.cursors.retain(|_, cursor| cursor.from < end);
        self.ready.retain(|(from, _)| *from < end);
        for cursor in self.cursors.values_mut() {
            cursor.last = cursor.last.min(end - 1);
        }
    }

    fn drop_unused_cursors(&mut self) {
        if self.is_empty() {
            *self = Self::default();
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.bitmap(&self.offsets);
        out.number(self.cursors.len() as u64);
        for (key, cursor) in &self.cursors {
            for number in [*key, cursor.from, cursor.last] {
                out.number(number);
            }
        }
    }

    /// Returns `None` if the fields are malformed. Pass the result to [`Self::extend`], which finds the ready keys.
    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        let offsets = fields.bitmap()?;
        let cursors = fields.pairs(|it| {
            let (key, from, last) = (it.number()?, it.number()?, it.number()?);
            Some((key, Cursor { from, last }))
        })?;
        Some(Self {
            offsets,
            cursors: cursors.into_iter().collect(),
            ready: BTreeSet::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;
    use crate::golden;

    #[test]
    fn a_backlog_keeps_its_encoding() {
        let mut backlog = Backlog::default();
        for (offset, key) in [(3, 7), (4, u64::MAX), (1 << 40, 7)] {
            backlog.push(offset, key);
        }
        let mut out = Writer(BytesMut::new());
        backlog.encode(&mut out);
        golden::check("group-log-backlog", &backlog, &out.0, |bytes| {
            Backlog::decode(&mut Fields(Bytes::copy_from_slice(bytes)))
        });
    }
}
