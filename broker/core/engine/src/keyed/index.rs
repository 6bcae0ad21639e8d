//! A sorted index from keys to the offsets of their newest values.

use std::collections::BTreeSet;

use felix_model::{Offset, TimeMs};

use super::Key;
use super::map::{Hashed, KeyMap};

/// The location of a key's newest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The offset of the record that set the value, which is also its version. Below 2^56.
    pub offset: Offset,
    /// When the entry expires, or `None` if it never does.
    pub expires: Option<TimeMs>,
    /// The value's length in bytes. Below 2^24.
    pub length: u32,
}

impl Entry {
    /// Whether the entry is live at `now`. At the millisecond of its expiry, it no longer is.
    #[must_use]
    pub fn is_live(&self, now: TimeMs) -> bool {
        self.expires.is_none_or(|expires| expires > now)
    }
}

/// An entry in sixteen bytes, since there may be tens of millions of them.
///
/// ```text
/// word 0   offset, 56 bits      | high 8 bits of the expiry
/// word 1   low 40 bits of the expiry | length, 24 bits
/// ```
///
/// A 48-bit expiry lasts until the year 10889, and an expiry with all bits set means never. At a million records a
/// second, offsets reach 2^56 after two thousand years.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Packed([u64; 2]);

const EXPIRY_NEVER: u64 = (1 << 48) - 1;
const LENGTH_MAX: u64 = (1 << 24) - 1;
const OFFSET_MAX: u64 = (1 << 56) - 1;

impl Packed {
    fn new(entry: &Entry) -> Self {
        let expiry = entry
            .expires
            .map_or(EXPIRY_NEVER, |at| at.0.min(EXPIRY_NEVER));
        let offset = entry.offset.0.min(OFFSET_MAX);
        let length = u64::from(entry.length).min(LENGTH_MAX);
        Self([(offset << 8) | (expiry >> 40), (expiry << 24) | length])
    }

    fn entry(self) -> Entry {
        let [first, second] = self.0;
        let expiry = ((first & 0xff) << 40) | (second >> 24);
        Entry {
            offset: Offset(first >> 8),
            expires: (expiry != EXPIRY_NEVER).then_some(TimeMs(expiry)),
            length: (second & LENGTH_MAX) as u32,
        }
    }
}

/// An ordered map from keys to entries, which also tracks their expiry order.
///
/// Besides its key, an entry takes about 90 bytes, or 140 if it expires. `tests/keyed_memory.rs` measures both.
#[derive(Debug, Default)]
pub struct Index {
    entries: KeyMap<Packed>,
    /// The entries that expire, ordered by expiry time. The keys are shared with `entries`.
    due: BTreeSet<(TimeMs, Key)>,
}

impl Index {
    /// Creates an empty index.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds an index from entries with distinct keys in ascending order. This is several times faster than inserting
    /// them one by one.
    #[must_use]
    pub fn from_sorted(entries: Vec<(Key, Entry)>) -> Self {
        let due = entries
            .iter()
            .filter_map(|(key, entry)| Some((entry.expires?, Key::clone(key))))
            .collect();
        let entries = entries
            .into_iter()
            .map(|(key, entry)| (key, Packed::new(&entry)));
        let entries = KeyMap::from_sorted(entries);
        Self { entries, due }
    }

    /// The number of keys, including expired ones that are not removed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the index has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The entry of a key, whether it expired or not.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<Entry> {
        self.find(self.hashed(key))
    }

    pub(crate) fn hashed<K: AsRef<[u8]>>(&self, key: K) -> Hashed<K> {
        self.entries.hashed(key)
    }

    pub(crate) fn find(&self, key: Hashed<&[u8]>) -> Option<Entry> {
        self.entries.get(key).map(|(_, packed)| packed.entry())
    }

    pub(crate) fn probe(&self, key: &mut Hashed<&[u8]>) {
        self.entries.probe(key);
    }

    /// Speeds up the next lookup of a key that was probed. Returns the likely offset of its value.
    pub(crate) fn prefetch(&self, key: Hashed<&[u8]>) -> Option<Offset> {
        Some(self.entries.prefetch(key)?.entry().offset)
    }

    /// Returns the stored key, so that the caller can share it instead of copying it.
    #[must_use]
    pub fn key(&self, key: &[u8]) -> Option<Key> {
        Some(self.share(self.hashed(key))?.key)
    }

    pub(crate) fn share(&self, key: Hashed<&[u8]>) -> Option<Hashed<Key>> {
        self.entries.share(key)
    }

    /// Sets a key and returns its previous entry.
    pub fn put(&mut self, key: Key, entry: Entry) -> Option<Entry> {
        self.set(&self.hashed(key), entry)
    }

    pub(crate) fn set(&mut self, key: &Hashed<Key>, entry: Entry) -> Option<Entry> {
        let packed = Packed::new(&entry);
        // Packing caps the expiry, and later lookups in `due` use the capped value.
        let expires = packed.entry().expires;
        let held = self.entries.get_mut(key.borrowed());
        let before = held.map(|held| std::mem::replace(held, packed).entry());
        if before.is_none() {
            self.entries.insert_new(key.clone(), packed);
        }
        let was_due = before.and_then(|before| before.expires);
        // Use the stored key, so that its bytes are in memory only once.
        if was_due != expires
            && let Some(stored) = self.share(key.borrowed())
        {
            if let Some(at) = was_due {
                self.due.remove(&(at, Key::clone(&stored.key)));
            }
            self.due.extend(expires.map(|at| (at, stored.key)));
        }
        before
    }

    /// Removes a key and returns it with its entry.
    pub fn remove(&mut self, key: &[u8]) -> Option<(Key, Entry)> {
        let (key, packed) = self.entries.remove(key)?;
        let entry = packed.entry();
        let Some(at) = entry.expires else {
            return Some((key, entry));
        };
        let mark = (at, key);
        self.due.remove(&mark);
        let (_, key) = mark;
        Some((key, entry))
    }

    /// When the next entry expires.
    #[must_use]
    pub fn next_due(&self) -> Option<TimeMs> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The keys that expired by `now`, the earliest first.
    pub fn due(&self, now: TimeMs) -> impl Iterator<Item = &Key> {
        self.due
            .iter()
            .take_while(move |(at, _)| *at <= now)
            .map(|(_, key)| key)
    }

    /// The entries whose keys start with `prefix` and are greater than `after`, in key order. To walk a large index in
    /// short steps, pass the last key of each step as `after`.
    pub fn walk<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Key, Entry)> {
        self.entries
            .walk(prefix, after)
            .map(|(key, packed)| (key, packed.entry()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::from(text.as_bytes())
    }

    fn entry(offset: u64, expires: Option<u64>) -> Entry {
        Entry {
            offset: Offset(offset),
            expires: expires.map(TimeMs),
            length: 3,
        }
    }

    fn due(index: &Index, now: u64) -> Vec<&[u8]> {
        index.due(TimeMs(now)).map(|key| &**key).collect()
    }

    #[test]
    fn packing_keeps_the_extreme_values_of_every_field() {
        for offset in [0, 1, OFFSET_MAX] {
            for expires in [None, Some(0), Some(1 << 40), Some(EXPIRY_NEVER - 1)] {
                for length in [0, 1, LENGTH_MAX as u32] {
                    let entry = Entry {
                        length,
                        ..entry(offset, expires)
                    };
                    assert_eq!(Packed::new(&entry).entry(), entry);
                }
            }
        }
        let far = entry(1, Some(u64::MAX));
        assert_eq!(Packed::new(&far).entry().expires, None);
    }

    #[test]
    fn an_entry_is_gone_from_the_millisecond_it_expires_at() {
        assert!(entry(0, Some(5)).is_live(TimeMs(4)));
        assert!(!entry(0, Some(5)).is_live(TimeMs(5)));
        assert!(entry(0, None).is_live(TimeMs(u64::MAX)));
    }

    #[test]
    fn the_order_of_expiry_follows_every_change() {
        let mut index = Index::new();
        index.put(key("a"), entry(1, Some(30)));
        index.put(key("b"), entry(2, Some(10)));
        index.put(key("c"), entry(3, None));
        assert_eq!(due(&index, 30), [b"b", b"a"]);
        assert_eq!(
            index.put(key("a"), entry(4, Some(5))),
            Some(entry(1, Some(30)))
        );
        assert_eq!(due(&index, 30), [b"a", b"b"]);
        index.put(key("a"), entry(5, None));
        index.put(key("c"), entry(6, Some(7)));
        assert_eq!(index.next_due(), Some(TimeMs(7)));
        assert_eq!(
            index.remove(b"b").map(|(_, was)| was),
            Some(entry(2, Some(10)))
        );
        assert_eq!(due(&index, 30), [b"c"]);
        assert_eq!(due(&index, 6), [b""; 0]);
        assert_eq!(index.len(), 2);
    }

    #[test]
    fn a_key_is_held_once_however_often_it_is_put() {
        let mut index = Index::new();
        index.put(key("a"), entry(1, None));
        index.put(key("a"), entry(2, Some(9)));
        index.put(key("a"), entry(3, Some(10)));
        let held = index.key(b"a").unwrap();
        // The map, the expiry set and `held` each have one reference.
        assert_eq!(Key::strong_count(&held), 3);
    }

    #[test]
    fn a_walk_can_resume_after_its_last_key() {
        let mut index = Index::new();
        for (offset, name) in ["a", "ab", "ab1", "ab2", "ac", "b"].iter().enumerate() {
            index.put(key(name), entry(offset as u64, None));
        }
        let mut seen: Vec<Key> = Vec::new();
        loop {
            let after = seen.last().cloned();
            let piece: Vec<Key> = index
                .walk(b"ab", after.as_deref())
                .take(2)
                .map(|(key, _)| Key::clone(key))
                .collect();
            if piece.is_empty() {
                break;
            }
            seen.extend(piece);
        }
        assert_eq!(seen, [key("ab"), key("ab1"), key("ab2")]);
        assert_eq!(index.walk(b"", None).count(), 6);
        assert_eq!(index.walk(b"b", Some(b"a")).count(), 1);
        assert_eq!(index.walk(b"ab", Some(b"ad")).count(), 0);
    }

    #[test]
    fn a_bulk_loaded_index_equals_one_built_by_puts() {
        let rows = [("a", Some(3)), ("b", None), ("c", Some(1))];
        let rows: Vec<_> = rows
            .iter()
            .zip(0..)
            .map(|((name, expires), offset)| (key(name), entry(offset, *expires)))
            .collect();
        let built = Index::from_sorted(rows.clone());
        let mut put = Index::new();
        for (key, entry) in rows {
            put.put(key, entry);
        }
        assert!(built.walk(b"", None).eq(put.walk(b"", None)));
        assert_eq!(due(&built, 9), due(&put, 9));
    }
}
