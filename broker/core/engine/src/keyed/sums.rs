//! A sorted map of counters.

use std::collections::BTreeSet;

use felix_model::{Offset, TimeMs};

use super::Key;
use super::map::{Hashed, KeyMap};

/// The state of one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sum {
    /// The total of all adds.
    pub sum: i64,
    /// The offset of the counter's newest record.
    pub offset: Offset,
    /// The offset of the newest checkpoint, if there is one. It includes all earlier adds, so compaction may drop them.
    pub checkpoint: Option<Offset>,
    /// When the counter expires, or `None` if it never does.
    pub expires: Option<TimeMs>,
}

impl Sum {
    /// Whether some adds are not covered by a checkpoint.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.checkpoint != Some(self.offset)
    }

    /// Whether the counter is live at `now`. At the millisecond of its expiry, it no longer is.
    #[must_use]
    pub fn is_live(&self, now: TimeMs) -> bool {
        self.expires.is_none_or(|expires| expires > now)
    }
}

/// A [`Sum`] in 32 bytes. All ones stand for `None`.
#[derive(Clone, Copy, Debug)]
struct Packed {
    sum: i64,
    offset: Offset,
    checkpoint: u64,
    expires: u64,
}

impl Packed {
    fn new(sum: Sum) -> Self {
        Self {
            sum: sum.sum,
            offset: sum.offset,
            checkpoint: sum.checkpoint.map_or(u64::MAX, |at| at.0),
            expires: sum.expires.map_or(u64::MAX, |at| at.0),
        }
    }

    fn unpack(self) -> Sum {
        Sum {
            sum: self.sum,
            offset: self.offset,
            checkpoint: (self.checkpoint != u64::MAX).then_some(Offset(self.checkpoint)),
            expires: (self.expires != u64::MAX).then_some(TimeMs(self.expires)),
        }
    }
}

/// An ordered map from counters to their sums.
#[derive(Debug, Default)]
pub struct Sums {
    sums: KeyMap<Packed>,
    /// The counters that expire, ordered by expiry time.
    due: BTreeSet<(TimeMs, Key)>,
}

impl Sums {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds the map from counters with distinct keys in ascending order.
    #[must_use]
    pub fn from_sorted(sums: Vec<(Key, Sum)>) -> Self {
        let due = sums
            .iter()
            .filter_map(|(key, sum)| Some((sum.expires?, Key::clone(key))))
            .collect();
        let sums = sums.into_iter().map(|(key, sum)| (key, Packed::new(sum)));
        let sums = KeyMap::from_sorted(sums);
        Self { sums, due }
    }

    /// How many counters there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sums.len()
    }

    /// Whether there are no counters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A counter's state, whether it expired or not, or `None` if it does not exist.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Sum> {
        self.find(self.hashed(key))
    }

    pub(crate) fn hashed<K: AsRef<[u8]>>(&self, key: K) -> Hashed<K> {
        self.sums.hashed(key)
    }

    pub(crate) fn find(&self, key: Hashed<&[u8]>) -> Option<Sum> {
        self.sums.get(key).map(|(_, sum)| sum.unpack())
    }

    pub(crate) fn probe(&self, key: &mut Hashed<&[u8]>) {
        self.sums.probe(key);
    }

    /// Speeds up the next lookup of a key that was probed.
    pub(crate) fn prefetch(&self, key: Hashed<&[u8]>) {
        self.sums.prefetch(key);
    }

    /// The stored copy of a key, or else a new copy.
    pub(crate) fn share(&self, key: Hashed<&[u8]>) -> Hashed<Key> {
        self.sums.share(key).unwrap_or_else(|| key.owned())
    }

    /// Sets a counter to its sum and expiry after an add at `offset`.
    pub fn add(&mut self, key: Key, sum: i64, expires: Option<TimeMs>, offset: Offset) {
        self.set(
            self.hashed(key),
            Sum {
                sum,
                offset,
                checkpoint: None,
                expires,
            },
        );
    }

    /// Records a checkpoint at `offset`.
    pub fn checkpoint(&mut self, key: Key, sum: i64, expires: Option<TimeMs>, offset: Offset) {
        self.set(
            self.hashed(key),
            Sum {
                sum,
                offset,
                checkpoint: Some(offset),
                expires,
            },
        );
    }

    /// Sets a counter. It keeps its checkpoint, unless `new` has one.
    pub(crate) fn set(&mut self, key: Hashed<Key>, new: Sum) {
        let was_due = match self.sums.get_mut(key.borrowed()) {
            Some(held) => {
                let old = held.unpack();
                let checkpoint = new.checkpoint.or(old.checkpoint);
                *held = Packed::new(Sum { checkpoint, ..new });
                old.expires
            }
            None => {
                self.sums.insert_new(key.clone(), Packed::new(new));
                None
            }
        };
        if was_due == new.expires {
            return;
        }
        if let Some(at) = was_due {
            self.due.remove(&(at, Key::clone(&key.key)));
        }
        self.due.extend(new.expires.map(|at| (at, key.key)));
    }

    /// Removes a counter. Returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let Some((key, held)) = self.sums.remove(key) else {
            return false;
        };
        if let Some(at) = held.unpack().expires {
            self.due.remove(&(at, key));
        }
        true
    }

    /// When the next counter expires.
    #[must_use]
    pub fn next_due(&self) -> Option<TimeMs> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The counters that expired by `now`, the earliest first.
    pub fn due(&self, now: TimeMs) -> impl Iterator<Item = &Key> {
        let due = self.due.iter().take_while(move |(at, _)| *at <= now);
        due.map(|(_, key)| key)
    }

    /// The counters whose keys are greater than `after`, in key order.
    pub fn walk<'a>(&'a self, after: Option<&'a [u8]>) -> impl Iterator<Item = (&'a Key, Sum)> {
        self.with_prefix(b"", after)
    }

    /// Like [`Self::walk`], for the keys that begin with `prefix`.
    pub fn with_prefix<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Key, Sum)> {
        self.sums
            .walk(prefix, after)
            .map(|(key, sum)| (key, sum.unpack()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_covers_the_adds_before_it_and_none_after() {
        let mut sums = Sums::new();
        let key = Key::from(b"a".as_slice());
        sums.add(Key::clone(&key), 3, None, Offset(4));
        assert!(sums.get(b"a").unwrap().is_open());
        sums.checkpoint(Key::clone(&key), 3, None, Offset(5));
        assert!(!sums.get(b"a").unwrap().is_open());
        sums.add(key, 4, None, Offset(6));
        let sum = sums.get(b"a").unwrap();
        assert!(sum.is_open());
        assert_eq!((sum.sum, sum.checkpoint), (4, Some(Offset(5))));
        assert_eq!(sums.walk(Some(b"a")).count(), 0);
        assert_eq!(sums.walk(None).count(), 1);
    }
}
