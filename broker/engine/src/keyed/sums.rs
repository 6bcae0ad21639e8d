//! A sorted map of counters.

use felix_model::Offset;

use super::Key;
use super::map::KeyMap;

/// The state of one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sum {
    /// The total of all adds.
    pub sum: i64,
    /// The offset of the counter's newest record.
    pub offset: Offset,
    /// The offset of the newest checkpoint, if there is one. It includes all earlier adds, so compaction may drop them.
    pub checkpoint: Option<Offset>,
}

impl Sum {
    /// Whether some adds are not covered by a checkpoint.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.checkpoint != Some(self.offset)
    }
}

/// An ordered map from counters to their sums.
#[derive(Debug, Default)]
pub struct Sums(KeyMap<Sum>);

impl Sums {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds the map from counters with distinct keys in ascending order.
    #[must_use]
    pub fn from_sorted(sums: Vec<(Key, Sum)>) -> Self {
        Self(KeyMap::from_sorted(sums.into_iter()))
    }

    /// How many counters there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no counters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A counter's state, or `None` if it does not exist.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Sum> {
        self.0.get(key).map(|(_, sum)| *sum)
    }

    /// Speeds up the next lookups of these keys.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        self.0.prefetch(keys);
    }

    /// Sets a counter to the sum after an add at `offset`.
    pub fn add(&mut self, key: Key, sum: i64, offset: Offset) {
        self.set(key, sum, offset, None);
    }

    /// Records a checkpoint at `offset`.
    pub fn checkpoint(&mut self, key: Key, sum: i64, offset: Offset) {
        self.set(key, sum, offset, Some(offset));
    }

    fn set(&mut self, key: Key, sum: i64, offset: Offset, checkpoint: Option<Offset>) {
        let new = Sum {
            sum,
            offset,
            checkpoint,
        };
        match self.0.get_mut(&key) {
            Some(old) => {
                let checkpoint = checkpoint.or(old.checkpoint);
                *old = Sum { checkpoint, ..new };
            }
            None => self.0.insert_new(key, new),
        }
    }

    /// Removes a counter. Returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        self.0.remove(key).is_some()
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
        self.0.walk(prefix, after).map(|(key, sum)| (key, *sum))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_covers_the_adds_before_it_and_none_after() {
        let mut sums = Sums::new();
        let key = Key::from(b"a".as_slice());
        sums.add(Key::clone(&key), 3, Offset(4));
        assert!(sums.get(b"a").unwrap().is_open());
        sums.checkpoint(Key::clone(&key), 3, Offset(5));
        assert!(!sums.get(b"a").unwrap().is_open());
        sums.add(key, 4, Offset(6));
        let sum = sums.get(b"a").unwrap();
        assert!(sum.is_open());
        assert_eq!((sum.sum, sum.checkpoint), (4, Some(Offset(5))));
        assert_eq!(sums.walk(Some(b"a")).count(), 0);
        assert_eq!(sums.walk(None).count(), 1);
    }
}
