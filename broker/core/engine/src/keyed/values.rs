//! Caches values in memory, within a budget.

use std::hint::black_box;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_model::Offset;
use hashbrown::HashTable;

use super::Key;

/// The memory that a value takes besides its bytes: its slot, its table entry and the allocation's overhead.
const VALUE_OVERHEAD_BYTES: u64 = 128;

const CACHE_LINE_BYTES: usize = 64;
/// How many cache lines of a value to prefetch. The processor fetches the rest of a longer value by itself.
const PREFETCHED_LINES: usize = 5;

/// A run's reads copy values up to this size into one buffer. That is cheaper than an allocation to share each.
const COPIED_BYTES_MAX: usize = 1024;

/// Maps record offsets to values, within a budget of bytes.
///
/// Eviction uses the CLOCK algorithm: it removes a value that was not read since the clock hand last passed it. That is
/// nearly as good as LRU, and a read only sets one bit. A value over a quarter of the budget is not cached, because it
/// would evict too many others.
#[derive(Debug)]
pub struct Values {
    budget: u64,
    used: u64,
    slots: Vec<Option<Slot>>,
    free: Vec<usize>,
    /// Finds a value's slot by its offset. The table holds only slot numbers, so that it is small enough to stay in the
    /// processor's cache.
    by_offset: HashTable<u32>,
    hand: usize,
    /// Room for the small values that the current run reads.
    copies: BytesMut,
}

#[derive(Debug)]
struct Slot {
    offset: Offset,
    key: Key,
    /// An `Arc<[u8]>` stores its reference count next to its data, so a read has one cache miss fewer than with
    /// `Bytes`.
    value: Arc<[u8]>,
    asked_for: bool,
}

impl Values {
    /// Creates an empty cache with a budget of `budget` bytes.
    #[must_use]
    pub fn new(budget: u64) -> Self {
        Self {
            budget,
            used: 0,
            slots: Vec::new(),
            free: Vec::new(),
            by_offset: HashTable::new(),
            hand: 0,
            copies: BytesMut::new(),
        }
    }

    /// The bytes in use, including each value's overhead.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used
    }

    /// Whether the values exceed the budget.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.used > self.budget
    }

    /// The bytes that a value of this length and its key count against the budget.
    #[must_use]
    pub fn cost(key: &[u8], length: usize) -> u64 {
        VALUE_OVERHEAD_BYTES + key.len() as u64 + length as u64
    }

    /// Whether [`Values::insert`] would store a value of this length.
    #[must_use]
    pub fn admits(&self, key: &[u8], length: usize) -> bool {
        Self::cost(key, length) <= self.budget / 4
    }

    /// Changes the budget, and evicts values until the rest fit.
    pub fn set_budget(&mut self, budget: u64) {
        self.budget = budget;
        self.shrink();
    }

    /// The value set by the record at `offset`, if it is in memory.
    pub fn get(&mut self, offset: Offset) -> Option<Bytes> {
        let slot = self.find(offset)?;
        let held = self.slots.get_mut(slot)?.as_mut()?;
        held.asked_for = true;
        if held.value.len() > COPIED_BYTES_MAX.min(self.copies.capacity()) {
            return Some(Bytes::from_owner(Arc::clone(&held.value)));
        }
        self.copies.extend_from_slice(&held.value);
        Some(self.copies.split().freeze())
    }

    /// Prepares for a run that reads these values, and prefetches their first bytes into the processor's cache. The
    /// loops are short, so that the cache misses overlap.
    pub(crate) fn begin_reads(&mut self, offsets: &[Offset]) {
        let mut slots: Vec<u32> = Vec::with_capacity(offsets.len());
        let candidates = |offset: &Offset| self.by_offset.iter_hash(hash(*offset)).next();
        slots.extend(offsets.iter().filter_map(candidates));
        let mut values = Vec::with_capacity(slots.len());
        let held = |slot: u32| Some(&*self.slots.get(slot as usize)?.as_ref()?.value);
        values.extend(slots.into_iter().filter_map(held));
        let mut small_bytes = 0;
        for value in values {
            if value.len() <= COPIED_BYTES_MAX {
                small_bytes += value.len();
            }
            for byte in value
                .iter()
                .step_by(CACHE_LINE_BYTES)
                .take(PREFETCHED_LINES)
            {
                black_box(*byte);
            }
        }
        self.copies = BytesMut::with_capacity(small_bytes);
    }

    /// Lets go of the run's buffer, so that it is freed with the last answer.
    pub(crate) fn end_reads(&mut self) {
        self.copies = BytesMut::new();
    }

    /// Whether the value set by the record at `offset` is in memory.
    #[must_use]
    pub fn holds(&self, offset: Offset) -> bool {
        self.find(offset).is_some()
    }

    /// Stores a copy of a value, and evicts others to stay within the budget.
    #[expect(clippy::needless_pass_by_value, reason = "a released signature")]
    pub fn insert(&mut self, offset: Offset, key: Key, value: Bytes) {
        if self.admits(&key, value.len()) {
            self.place(offset, key, &value, false);
            self.shrink();
        }
    }

    /// Stores a value even if it exceeds the budget, and marks it as recently used. The caller evicts with
    /// [`Values::pop`].
    #[expect(clippy::needless_pass_by_value, reason = "a released signature")]
    pub fn hold(&mut self, offset: Offset, key: Key, value: Bytes) {
        self.place(offset, key, &value, true);
    }

    /// Writes a key's new value over its old one, which the record at `before` set. Returns `false`, and changes
    /// nothing, unless the old value is in memory, has the same length, and is not shared with a reader.
    pub(crate) fn overwrite(
        &mut self,
        before: Offset,
        offset: Offset,
        value: &[u8],
        asked_for: bool,
    ) -> bool {
        let has_offset = |&slot: &u32| offset_in(&self.slots, slot) == Some(before);
        let Ok(entry) = self.by_offset.find_entry(hash(before), has_offset) else {
            return false;
        };
        let Some(Some(held)) = self.slots.get_mut(*entry.get() as usize) else {
            return false;
        };
        let Some(bytes) = Arc::get_mut(&mut held.value).filter(|it| it.len() == value.len()) else {
            return false;
        };
        bytes.copy_from_slice(value);
        held.offset = offset;
        held.asked_for = asked_for;
        let (slot, _) = entry.remove();
        let rehash = |&slot: &u32| offset_in(&self.slots, slot).map_or(0, hash);
        self.by_offset.insert_unique(hash(offset), slot, rehash);
        true
    }

    fn place(&mut self, offset: Offset, key: Key, value: &[u8], asked_for: bool) {
        self.remove(offset);
        self.used += Self::cost(&key, value.len());
        let held = Some(Slot {
            offset,
            key,
            value: Arc::from(value),
            asked_for,
        });
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                self.slots.push(None);
                self.slots.len() - 1
            }
        };
        if let Some(place) = self.slots.get_mut(slot) {
            *place = held;
        }
        let rehash = |&slot: &u32| offset_in(&self.slots, slot).map_or(0, hash);
        self.by_offset
            .insert_unique(hash(offset), slot as u32, rehash);
    }

    /// Forgets a value.
    pub fn remove(&mut self, offset: Offset) {
        if let Some(slot) = self.find(offset) {
            self.take(slot);
        }
    }

    /// Evicts a value that was not used recently, and returns its key and offset.
    pub fn pop(&mut self) -> Option<(Key, Offset)> {
        // The first pass over the slots clears every recently-used bit, so two passes are enough.
        for _ in 0..self.slots.len() * 2 {
            let slot = self.hand;
            self.hand = (self.hand + 1) % self.slots.len();
            let Some(held) = self.slots.get_mut(slot).and_then(Option::as_mut) else {
                continue;
            };
            if std::mem::take(&mut held.asked_for) {
                continue;
            }
            let held = self.take(slot)?;
            return Some((held.key, held.offset));
        }
        None
    }

    fn find(&self, offset: Offset) -> Option<usize> {
        let has_offset = |&slot: &u32| offset_in(&self.slots, slot) == Some(offset);
        Some(*self.by_offset.find(hash(offset), has_offset)? as usize)
    }

    fn take(&mut self, slot: usize) -> Option<Slot> {
        let held = self.slots.get_mut(slot)?.take()?;
        let is_slot = |&other: &u32| other as usize == slot;
        if let Ok(entry) = self.by_offset.find_entry(hash(held.offset), is_slot) {
            entry.remove();
        }
        self.free.push(slot);
        self.used -= Self::cost(&held.key, held.value.len());
        Some(held)
    }

    fn shrink(&mut self) {
        while self.is_over() && self.pop().is_some() {}
    }
}

fn offset_in(slots: &[Option<Slot>], slot: u32) -> Option<Offset> {
    Some(slots.get(slot as usize)?.as_ref()?.offset)
}

/// Hashes an offset. Clients cannot choose offsets, so the hash needs no secret seed. The hash also spreads evenly
/// spaced offsets well.
fn hash(offset: Offset) -> u64 {
    let product = offset.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ (product >> 32)
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: u64 = VALUE_OVERHEAD_BYTES + 2;

    fn insert(values: &mut Values, offset: u64) {
        values.insert(
            Offset(offset),
            Key::from(b"k".as_slice()),
            Bytes::from_static(b"v"),
        );
    }

    #[test]
    fn a_value_that_was_read_is_evicted_after_unread_ones() {
        let mut values = Values::new(4 * COST);
        (0..4).for_each(|offset| insert(&mut values, offset));
        assert!(values.get(Offset(0)).is_some());
        insert(&mut values, 4);
        insert(&mut values, 5);
        let held: Vec<u64> = (0..6)
            .filter(|offset| values.holds(Offset(*offset)))
            .collect();
        assert_eq!(held, [0, 3, 4, 5]);
        assert_eq!(values.used(), 4 * COST);
    }

    #[test]
    fn inserts_and_budget_changes_never_exceed_the_budget() {
        let mut values = Values::new(100 * COST);
        for offset in 0..1_000 {
            insert(&mut values, offset);
            values.get(Offset(offset / 2));
            values.remove(Offset(offset / 3));
            assert!(!values.is_over());
        }
        values.set_budget(10 * COST);
        assert!(values.used() <= 10 * COST);
        values.set_budget(0);
        assert_eq!(values.used(), 0);
        insert(&mut values, 1);
        assert_eq!(values.used(), 0);
        assert_eq!(values.pop(), None);
    }

    #[test]
    fn a_value_larger_than_a_quarter_of_the_budget_is_not_held() {
        let mut values = Values::new(4 * COST);
        values.insert(
            Offset(1),
            Key::from(b"k".as_slice()),
            Bytes::from_static(b"12"),
        );
        assert!(!values.holds(Offset(1)));
    }

    #[test]
    fn a_value_that_a_reader_still_holds_is_not_overwritten() {
        let mut values = Values::new(100 * COST);
        insert(&mut values, 1);
        let shared = values.get(Offset(1)).unwrap();
        assert!(!values.overwrite(Offset(1), Offset(2), b"w", false));
        assert_eq!(shared, "v");
        drop(shared);

        values.begin_reads(&[Offset(1)]);
        let copied = values.get(Offset(1)).unwrap();
        values.end_reads();
        assert!(!values.overwrite(Offset(1), Offset(2), b"longer", false));
        assert!(values.overwrite(Offset(1), Offset(2), b"w", false));
        assert_eq!(copied, "v");
        assert_eq!(values.get(Offset(1)), None);
        assert_eq!(values.get(Offset(2)).unwrap(), "w");
    }

    #[test]
    fn an_offset_inserted_again_replaces_its_value() {
        let mut values = Values::new(100 * COST);
        insert(&mut values, 1);
        insert(&mut values, 1);
        assert_eq!(values.used(), COST);
    }
}
