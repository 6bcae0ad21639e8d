//! A map that finds keys by hash and walks them in order.
//!
//! Entries are stored once, in numbered slots without gaps. A hash table and a sorted list hold only the numbers, so
//! both together take less memory than one tree of keys.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::hint::black_box;

use hashbrown::HashTable;

use super::Key;

/// The number of slots in one allocation. A growing map never copies more entries than this.
const CHUNK_SLOTS: usize = 4096;

/// The number of slot numbers in one page of the sorted list. An insert shifts half a page on average.
const PAGE_SLOTS: usize = 1024;

/// Maps keys to values. Slot numbers are `u32`, so the map holds fewer than 2^32 keys. That many would take over 300
/// GB.
#[derive(Debug)]
pub(super) struct KeyMap<V> {
    slots: Slots<V>,
    /// Slot numbers with the hashes of their keys, so that the table can grow without reading the keys.
    by_hash: HashTable<HashedSlot>,
    /// Slot numbers in the order of their keys. No page is empty.
    pages: Vec<Vec<u32>>,
    /// A randomly seeded hasher, so that clients cannot choose keys that collide. No result depends on the seed.
    hasher: RandomState,
}

/// A slot number with the hash of the slot's key.
#[derive(Clone, Copy, Debug)]
struct HashedSlot {
    slot: u32,
    hash: u32,
}

/// A place in the sorted list of slot numbers.
struct Place {
    page: usize,
    position: usize,
}

/// A key with its hash, so that all lookups of one operation hash it once. It is valid only for the map that made it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hashed<K> {
    pub(crate) key: K,
    hash: u32,
    /// The slot in which the key was last seen. Slots move when keys are removed, so every use checks it.
    slot: u32,
}

const NO_SLOT: u32 = u32::MAX;

impl<K: AsRef<[u8]>> Hashed<K> {
    /// The hash, for a table.
    pub(crate) fn hash(&self) -> u64 {
        spread(self.hash)
    }

    pub(crate) fn borrowed(&self) -> Hashed<&[u8]> {
        self.with(self.key.as_ref())
    }

    /// A copy of the key.
    pub(crate) fn owned(&self) -> Hashed<Key> {
        self.with(Key::from(self.key.as_ref()))
    }

    fn with<T>(&self, key: T) -> Hashed<T> {
        Hashed {
            key,
            hash: self.hash,
            slot: self.slot,
        }
    }
}

#[derive(Debug)]
struct Slots<V>(Vec<Vec<(Key, V)>>);

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self {
            slots: Slots(Vec::new()),
            by_hash: HashTable::new(),
            pages: Vec::new(),
            hasher: RandomState::new(),
        }
    }
}

impl<V> KeyMap<V> {
    /// Builds a map from distinct keys in ascending order, without comparing them.
    pub(super) fn from_sorted(entries: impl ExactSizeIterator<Item = (Key, V)>) -> Self {
        let mut map = Self {
            by_hash: HashTable::with_capacity(entries.len()),
            ..Self::default()
        };
        let mut hashes = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            hashes.push(map.hash(&key));
            map.slots.push((key, value));
        }
        // Insert in a separate loop, so that the inserts' cache misses overlap.
        let slots: Vec<u32> = hashes.into_iter().map(|it| map.add_hash(it)).collect();
        map.pages = slots.chunks(PAGE_SLOTS).map(<[u32]>::to_vec).collect();
        map
    }

    pub(super) fn len(&self) -> usize {
        self.by_hash.len()
    }

    pub(super) fn hashed<K: AsRef<[u8]>>(&self, key: K) -> Hashed<K> {
        Hashed {
            hash: self.hash(key.as_ref()),
            key,
            slot: NO_SLOT,
        }
    }

    pub(super) fn get(&self, key: Hashed<&[u8]>) -> Option<&(Key, V)> {
        self.slots.get(self.find(key)?)
    }

    pub(super) fn get_mut(&mut self, key: Hashed<&[u8]>) -> Option<&mut V> {
        let (_, value) = self.slots.get_mut(self.find(key)?)?;
        Some(value)
    }

    /// The stored copy of a key, if there is one.
    pub(super) fn share(&self, key: Hashed<&[u8]>) -> Option<Hashed<Key>> {
        let slot = self.find(key)?;
        let (stored, _) = self.slots.get(slot)?;
        Some(Hashed {
            slot,
            ..key.with(Key::clone(stored))
        })
    }

    /// Notes the key's likely slot, by its hash alone.
    pub(super) fn probe(&self, key: &mut Hashed<&[u8]>) {
        let found = self
            .by_hash
            .find(key.hash(), |entry| entry.hash == key.hash);
        key.slot = found.map_or(NO_SLOT, |entry| entry.slot);
    }

    /// Loads the slot that [`Self::probe`] noted into the processor's cache, and returns its value. The slot may
    /// belong to another key.
    pub(super) fn prefetch(&self, key: Hashed<&[u8]>) -> Option<&V> {
        let (stored, value) = self.slots.get(key.slot)?;
        black_box(stored.first().copied());
        Some(value)
    }

    /// Adds a key that is not in the map.
    pub(super) fn insert_new(&mut self, key: Hashed<Key>, value: V) {
        debug_assert!(
            self.find(key.borrowed()).is_none(),
            "the key must not be in the map yet"
        );
        let Place { page, position } = self.locate(|other| other < &*key.key);
        let slot = self.add_hash(key.hash);
        self.slots.push((key.key, value));
        let Some(slots) = self.pages.get_mut(page) else {
            return self.pages.push(vec![slot]);
        };
        slots.insert(position, slot);
        if slots.len() >= PAGE_SLOTS {
            let upper = slots.split_off(PAGE_SLOTS / 2);
            slots.shrink_to_fit();
            self.pages.insert(page + 1, upper);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<(Key, V)> {
        let hash = self.hash(key);
        let is_key = |entry: &HashedSlot| entry.hash == hash && self.slots.key(entry.slot) == key;
        let (removed, _) = self.by_hash.find_entry(spread(hash), is_key).ok()?.remove();
        let slot = removed.slot;
        let Place { page, position } = self.locate(|other| other < key);
        let slots = self.pages.get_mut(page)?;
        slots.remove(position);
        if slots.is_empty() {
            self.pages.remove(page);
        } else if slots.len() < slots.capacity() / 4 {
            slots.shrink_to_fit();
        }
        if self.by_hash.len() < self.by_hash.capacity() / 8 {
            let rehash = |entry: &HashedSlot| spread(entry.hash);
            self.by_hash.shrink_to(self.by_hash.len() * 2, rehash);
        }
        let last = self.len() as u32;
        if slot == last {
            return self.slots.pop();
        }
        self.renumber(last, slot);
        let moved = self.slots.pop()?;
        Some(std::mem::replace(self.slots.get_mut(slot)?, moved))
    }

    /// The entries whose keys start with `prefix` and are greater than `after`, in order.
    pub(super) fn walk<'a>(
        &'a self,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = &'a (Key, V)> {
        let Place { page, position } =
            self.locate(|key| key < prefix || after.is_some_and(|after| key <= after));
        let slots = self.pages.iter().skip(page).flatten().skip(position);
        slots
            .filter_map(|&slot| self.slots.get(slot))
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    fn hash(&self, key: &[u8]) -> u32 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        hasher.finish() as u32
    }

    #[inline]
    fn find(&self, wanted: Hashed<&[u8]>) -> Option<u32> {
        // A key that came from `share` is recognised by its address.
        let is_wanted = |key: &[u8]| std::ptr::eq(key, wanted.key) || key == wanted.key;
        let has_key = |slot| self.slots.get(slot).is_some_and(|(key, _)| is_wanted(key));
        if has_key(wanted.slot) {
            return Some(wanted.slot);
        }
        let is_key = |entry: &HashedSlot| entry.hash == wanted.hash && has_key(entry.slot);
        Some(self.by_hash.find(wanted.hash(), is_key)?.slot)
    }

    /// The page and position of the first key for which `is_before` is false, or the end of the last page.
    fn locate(&self, is_before: impl Fn(&[u8]) -> bool) -> Place {
        let is_before = |slot: &u32| is_before(self.slots.key(*slot));
        let page = self
            .pages
            .partition_point(|slots| slots.last().is_some_and(is_before));
        let page = page.min(self.pages.len().saturating_sub(1));
        let slots = self.pages.get(page);
        let position = slots.map_or(0, |slots| slots.partition_point(is_before));
        Place { page, position }
    }

    /// Enters the next slot in the hash table, and returns its number.
    fn add_hash(&mut self, hash: u32) -> u32 {
        let slot = self.len() as u32;
        self.by_hash
            .insert_unique(spread(hash), HashedSlot { slot, hash }, |entry| {
                spread(entry.hash)
            });
        slot
    }

    /// Updates the hash table and the sorted list for an entry that moves from slot `from` to slot `to`.
    fn renumber(&mut self, from: u32, to: u32) {
        let key = self.slots.key(from);
        let hash = self.hash(key);
        let Place { page, position } = self.locate(|other| other < key);
        if let Some(entry) = self
            .by_hash
            .find_mut(spread(hash), |entry| entry.slot == from)
        {
            entry.slot = to;
        }
        if let Some(slot) = self.pages.get_mut(page).and_then(|it| it.get_mut(position)) {
            *slot = to;
        }
    }
}

/// Spreads a 32-bit hash over 64 bits, because the table takes the bucket from the low bits and a tag from the high
/// bits.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl<V> Slots<V> {
    fn get(&self, slot: u32) -> Option<&(Key, V)> {
        let slot = slot as usize;
        self.0.get(slot / CHUNK_SLOTS)?.get(slot % CHUNK_SLOTS)
    }

    fn get_mut(&mut self, slot: u32) -> Option<&mut (Key, V)> {
        let slot = slot as usize;
        let chunk = self.0.get_mut(slot / CHUNK_SLOTS)?;
        chunk.get_mut(slot % CHUNK_SLOTS)
    }

    fn key(&self, slot: u32) -> &[u8] {
        self.get(slot).map_or(&[], |(key, _)| key)
    }

    fn push(&mut self, entry: (Key, V)) {
        match self.0.last_mut().filter(|it| it.len() < CHUNK_SLOTS) {
            Some(chunk) => chunk.push(entry),
            None => self.0.push(vec![entry]),
        }
    }

    fn pop(&mut self) -> Option<(Key, V)> {
        let entry = self.0.last_mut()?.pop();
        self.0.pop_if(|chunk| chunk.is_empty());
        entry
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn key(number: u64) -> Key {
        Key::from(number.to_string().as_bytes())
    }

    fn assert_same(map: &KeyMap<u64>, model: &BTreeMap<Key, u64>) {
        assert_eq!(map.len(), model.len());
        for (prefix, after) in [
            ("", None),
            ("12", None),
            ("3", Some("35")),
            ("7", Some("1")),
        ] {
            let (prefix, after) = (prefix.as_bytes(), after.map(str::as_bytes));
            let expected = model
                .iter()
                .filter(|(key, _)| key.starts_with(prefix) && after.is_none_or(|it| &***key > it));
            let walked = map.walk(prefix, after).map(|(key, value)| (key, value));
            assert!(walked.eq(expected), "{prefix:?} after {after:?}");
        }
        for (key, value) in model {
            let found = map.get(map.hashed(key));
            assert_eq!(found, Some(&(Key::clone(key), *value)));
        }
    }

    #[test]
    fn it_agrees_with_a_tree_while_it_grows_and_shrinks() {
        let mut model: BTreeMap<Key, u64> = (0..3_000).map(|it| (key(it * 7), it)).collect();
        let mut map = KeyMap::from_sorted(model.clone().into_iter());
        let mut random = 1_u64;
        // Each number says how many of every eight steps are inserts. The map thus grows and shrinks by several chunks
        // and pages.
        for inserts in [8, 4, 1, 7, 0, 0, 0, 3] {
            assert_same(&map, &model);
            for step in 0..30_000 {
                random = random
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1);
                let key = key((random >> 33) % 15_000);
                if (random >> 20) % 8 >= inserts {
                    assert_eq!(map.remove(&key), model.remove_entry(&key));
                } else if model.insert(Key::clone(&key), step).is_some() {
                    *map.get_mut(map.hashed(&key)).unwrap() = step;
                } else {
                    map.insert_new(map.hashed(key), step);
                }
            }
        }
        assert_same(&map, &model);
    }

    #[test]
    fn a_key_is_found_after_its_slot_went_to_another() {
        let mut map = KeyMap::from_sorted([(key(1), 1), (key(2), 2), (key(3), 3)].into_iter());
        let [first, last] = [key(1), key(3)].map(|key| map.share(map.hashed(&key)).unwrap());
        map.remove(&first.key);
        map.insert_new(map.hashed(key(4)), 4);
        assert_eq!(map.get(first.borrowed()), None);
        assert_eq!(map.get(last.borrowed()), Some(&(key(3), 3)));
    }

    #[test]
    fn removing_every_key_frees_the_memory() {
        let mut map = KeyMap::default();
        (0..10_000).for_each(|it| map.insert_new(map.hashed(key(it)), it));
        for number in 0..10_000 {
            assert_eq!(map.remove(&key(number)), Some((key(number), number)));
        }
        assert!(map.slots.0.is_empty() && map.pages.is_empty());
        assert!(map.by_hash.capacity() < 16);
        assert_eq!(map.walk(b"", None).count(), 0);
    }
}
