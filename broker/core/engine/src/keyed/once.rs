//! Remembers idempotency keys, so that a repeated request takes effect only once.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};

use felix_model::forms::slot_of_key;
use felix_model::{Offset, TimeMs};

use super::Key;

/// Limits on the remembered idempotency keys. A key is forgotten only when it is at least `age_ms` old *and* at least
/// `keys_min` newer keys exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnceBounds {
    /// The minimum time that a key is remembered.
    pub age_ms: u64,
    /// The number of newest keys that are remembered whatever their age.
    pub keys_min: usize,
    /// The maximum number of keys. At this limit, new keys are refused until old ones can be forgotten.
    pub keys_max: usize,
}

impl Default for OnceBounds {
    fn default() -> Self {
        Self {
            age_ms: 10 * 60 * 1000,
            keys_min: 10_000,
            keys_max: 1 << 20,
        }
    }
}

/// The request that first used an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirstUse<R> {
    /// The request's digest.
    pub digest: u64,
    /// The offset of the request's record.
    pub offset: Offset,
    /// When the record was appended.
    pub at: TimeMs,
    /// The request's result.
    pub result: R,
}

/// How to handle a request that has an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnceVerdict<R> {
    /// The key is new. Run the request and remember the key.
    New,
    /// The request is a repeat. Return the original result once its `offset` is committed.
    Again(FirstUse<R>),
    /// A different request already used this key, or a later one has used its slot.
    Reused {
        /// The offset of that request's record.
        offset: Offset,
    },
    /// The table is full, and no key is old enough to be forgotten.
    Full {
        /// The number of remembered keys.
        keys: usize,
    },
}

/// Maps idempotency keys to the results of their requests. Appending a record and replaying it update the table in the
/// same way.
#[derive(Debug)]
pub struct Once<R> {
    bounds: OnceBounds,
    by_key: BTreeMap<Key, FirstUse<R>>,
    /// The same keys, in offset order.
    order: VecDeque<(Offset, Key)>,
}

impl<R: Copy> Once<R> {
    /// Creates an empty table.
    #[must_use]
    pub fn new(bounds: OnceBounds) -> Self {
        Self {
            bounds,
            by_key: BTreeMap::new(),
            order: VecDeque::new(),
        }
    }

    /// How many keys are remembered.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Whether no keys are remembered.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Decides how to handle a request. `digest` must cover every field that distinguishes it from other requests.
    pub fn judge(&mut self, now: TimeMs, id: &[u8], digest: u64) -> OnceVerdict<R> {
        match self.by_key.get(id) {
            Some(known) if known.digest == digest => return OnceVerdict::Again(*known),
            Some(known) => {
                return OnceVerdict::Reused {
                    offset: known.offset,
                };
            }
            None => {}
        }
        if let Some(offset) = self.successor(id) {
            return OnceVerdict::Reused { offset };
        }
        self.forget(now);
        if self.len() >= self.bounds.keys_max {
            return OnceVerdict::Full { keys: self.len() };
        }
        OnceVerdict::New
    }

    /// Remembers an appended request. New keys must arrive in offset order. A key that is already known, or
    /// that a later key of its slot has replaced, is ignored.
    pub fn remember(&mut self, id: &[u8], what: FirstUse<R>) {
        if self.by_key.contains_key(id) || self.successor(id).is_some() {
            return;
        }
        let key = Key::from(id);
        self.order.push_back((what.offset, Key::clone(&key)));
        self.by_key.insert(key, what);
    }

    /// Forgets the earlier keys of a [numbered key](felix_model::forms::numbered_key)'s slot. Call it once the request
    /// with that key is committed.
    pub fn replace_earlier(&mut self, id: &[u8]) {
        let Some(slot) = slot_of_key(id) else { return };
        let earlier = self.by_key.range::<[u8], _>((Included(slot), Excluded(id)));
        let earlier: Vec<_> = earlier
            .map(|(key, it)| (Key::clone(key), it.offset))
            .collect();
        for (key, offset) in earlier {
            if let Ok(index) = self.order.binary_search_by_key(&offset, |(at, _)| *at) {
                self.order.remove(index);
                self.by_key.remove(&key);
            }
        }
    }

    /// The offset of a later request in the same slot. Its client has given up the request with this key.
    fn successor(&self, id: &[u8]) -> Option<Offset> {
        let slot = slot_of_key(id)?;
        let mut later = self.by_key.range::<[u8], _>((Excluded(id), Unbounded));
        let (key, known) = later.next()?;
        key.starts_with(slot).then_some(known.offset)
    }

    /// Whether this is a numbered key that its client no longer repeats.
    #[must_use]
    pub fn is_spent(&self, id: &[u8], now: TimeMs) -> bool {
        let is_old = |known: &FirstUse<R>| now.since(known.at) >= self.bounds.age_ms;
        slot_of_key(id).is_some() && self.by_key.get(id).is_none_or(is_old)
    }

    /// Remembers keys whose records are no longer in the log. They may be older than the keys already in the table.
    pub fn recall(&mut self, keys: &[(Key, FirstUse<R>)]) {
        for (key, known) in keys {
            self.remember(key, *known);
        }
        self.order
            .make_contiguous()
            .sort_by_key(|(offset, _)| *offset);
    }

    /// Forgets the keys at or above `from`, because their records never reached the log.
    pub fn roll_back(&mut self, from: Offset) {
        while let Some((_, key)) = self.order.pop_back_if(|(offset, _)| *offset >= from) {
            self.by_key.remove(&key);
        }
    }

    /// Forgets the oldest keys, as far as the bounds allow.
    pub fn forget(&mut self, now: TimeMs) {
        while self.order.len() > self.bounds.keys_min
            && let Some((_, key)) = self.order.front()
            && let Some(oldest) = self.by_key.get(key)
            && now.since(oldest.at) >= self.bounds.age_ms
        {
            if let Some((_, key)) = self.order.pop_front() {
                self.by_key.remove(&key);
            }
        }
    }

    /// Whether the record at `offset` is still needed to recognise a repeat of `id`.
    #[must_use]
    pub fn needs(&self, id: &[u8], offset: Offset) -> bool {
        self.by_key
            .get(id)
            .is_some_and(|known| known.offset == offset)
    }

    /// The keys whose records lie at or above `from`, by offset.
    pub fn walk(&self, from: Offset) -> impl Iterator<Item = (&Key, &FirstUse<R>)> {
        let first = self.order.partition_point(|(offset, _)| *offset < from);
        self.order
            .range(first..)
            .filter_map(|(_, key)| self.by_key.get_key_value(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: OnceBounds = OnceBounds {
        age_ms: 100,
        keys_min: 2,
        keys_max: 4,
    };

    fn remember(once: &mut Once<i64>, id: &str, offset: u64, at: u64) {
        let what = FirstUse {
            digest: 7,
            offset: Offset(offset),
            at: TimeMs(at),
            result: 1,
        };
        once.remember(id.as_bytes(), what);
    }

    #[test]
    fn a_key_is_forgotten_only_when_it_is_old_and_there_are_enough_newer_ones() {
        let mut once = Once::new(BOUNDS);
        remember(&mut once, "a", 0, 0);
        remember(&mut once, "b", 1, 0);
        once.forget(TimeMs(1_000));
        assert_eq!(once.len(), 2);
        remember(&mut once, "c", 2, 50);
        once.forget(TimeMs(99));
        assert_eq!(once.len(), 3);
        once.forget(TimeMs(100));
        assert_eq!(once.len(), 2);
        assert_eq!(once.judge(TimeMs(100), b"a", 7), OnceVerdict::New);
    }

    #[test]
    fn a_different_request_with_a_known_key_is_not_a_repeat() {
        let mut once = Once::new(BOUNDS);
        remember(&mut once, "a", 4, 0);
        assert!(matches!(
            once.judge(TimeMs(0), b"a", 7),
            OnceVerdict::Again(known) if known.offset == Offset(4)
        ));
        assert_eq!(
            once.judge(TimeMs(0), b"a", 8),
            OnceVerdict::Reused { offset: Offset(4) }
        );
    }

    #[test]
    fn a_full_table_refuses_new_keys_until_old_ones_expire() {
        let mut once = Once::new(BOUNDS);
        for (id, offset) in ["a", "b", "c", "d"].iter().zip(0..) {
            remember(&mut once, id, offset, 0);
        }
        assert_eq!(
            once.judge(TimeMs(99), b"e", 7),
            OnceVerdict::Full { keys: 4 }
        );
        assert_eq!(once.judge(TimeMs(100), b"e", 7), OnceVerdict::New);
    }

    #[test]
    fn numbered_keys_take_one_row_for_each_slot_and_a_late_copy_is_not_new() {
        let key = felix_model::forms::numbered_key;
        let mut once = Once::new(BOUNDS);
        for sequence in 0..20 {
            for slot in [1, 2] {
                let id = key(slot, sequence);
                assert_eq!(once.judge(TimeMs(0), &id, 7), OnceVerdict::New);
                remember(
                    &mut once,
                    str::from_utf8(&id).unwrap(),
                    2 * sequence + slot,
                    0,
                );
                once.replace_earlier(&id);
            }
        }
        assert_eq!((once.len(), once.walk(Offset::ZERO).count()), (2, 2));
        let (newest, offset) = (key(1, 19), Offset(39));
        assert!(matches!(
            once.judge(TimeMs(0), &newest, 7),
            OnceVerdict::Again(_)
        ));
        assert_eq!(
            once.judge(TimeMs(0), &key(1, 3), 7),
            OnceVerdict::Reused { offset }
        );
        assert!(!once.is_spent(&newest, TimeMs(99)) && once.is_spent(&newest, TimeMs(100)));
    }

    #[test]
    fn a_rolled_back_key_can_be_used_again() {
        let mut once = Once::new(BOUNDS);
        remember(&mut once, "a", 0, 0);
        remember(&mut once, "b", 5, 0);
        once.roll_back(Offset(5));
        assert_eq!(once.judge(TimeMs(0), b"b", 7), OnceVerdict::New);
        remember(&mut once, "b", 5, 0);
        remember(&mut once, "b", 5, 0);
        let offsets: Vec<u64> = once
            .walk(Offset(1))
            .map(|(_, known)| known.offset.0)
            .collect();
        assert_eq!(offsets, [5]);
        assert!(once.needs(b"b", Offset(5)));
        assert!(!once.needs(b"b", Offset(6)));
    }
}
