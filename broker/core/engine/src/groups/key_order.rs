//! Keeps the unfinished records of each key in order.
//!
//! Only the keys' hashes are stored. If two keys have the same hash, their records share one queue, which is slower but
//! safe.

use std::collections::{BTreeMap, BTreeSet};

/// One queue of offsets for each key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyOrder {
    keys: BTreeMap<u64, u64>,
    /// Pairs of key and offset.
    queues: BTreeSet<(u64, u64)>,
    /// Records that the latest change moved to the front of their key's queue, so that they can now be delivered.
    pub(super) unblocked: Vec<u64>,
}

impl KeyOrder {
    pub(super) fn insert(&mut self, offset: u64, key: u64) {
        self.keys.insert(offset, key);
        self.queues.insert((key, offset));
    }

    /// Returns the record's key if the record was the only one with that key.
    pub(super) fn remove(&mut self, offset: u64) -> Option<u64> {
        let (is_first, next) = (self.previous(offset).is_none(), self.next(offset));
        let key = self.keys.remove(&offset)?;
        self.queues.remove(&(key, offset));
        self.unblocked.extend(next.filter(|_| is_first));
        (is_first && next.is_none()).then_some(key)
    }

    pub(super) fn has_key(&self, key: u64) -> bool {
        self.queues
            .range((key, 0)..=(key, u64::MAX))
            .next()
            .is_some()
    }

    /// The previous unfinished record with the same key as the one at `offset`.
    pub(super) fn previous(&self, offset: u64) -> Option<u64> {
        let key = *self.keys.get(&offset)?;
        let (_, previous) = self.queues.range((key, 0)..(key, offset)).next_back()?;
        Some(*previous)
    }

    /// The next unfinished record with the same key as the one at `offset`.
    pub(super) fn next(&self, offset: u64) -> Option<u64> {
        let key = *self.keys.get(&offset)?;
        let (_, next) = self.queues.range((key, offset)..=(key, u64::MAX)).nth(1)?;
        Some(*next)
    }

    /// Pairs of offset and key, ascending.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, u64)> {
        self.keys.iter().map(|(offset, key)| (*offset, *key))
    }
}
