//! Ordered maps and sets whose clones share memory.
//!
//! Readers hold the previous catalogue while the next is built. With these types, a change copies one path of a tree
//! instead of the whole collection. Their method names and JSON match `BTreeMap` and `BTreeSet`.

use std::borrow::Borrow;
use std::ops::Bound;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

/// An ordered map that clones in constant time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SharedMap<K: Ord, V>(RedBlackTreeMapSync<K, V>);

impl<K: Ord, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self(RedBlackTreeMapSync::new_sync())
    }
}

impl<K: Ord, V> std::ops::Deref for SharedMap<K, V> {
    type Target = RedBlackTreeMapSync<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a SharedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = <&'a RedBlackTreeMapSync<K, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> SharedMap<K, V> {
    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.0.insert_mut(key, value);
    }

    pub(crate) fn remove(&mut self, key: &K) {
        self.0.remove_mut(key);
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key)
    }

    /// Inserts the default value for `key` if the map does not contain that key.
    pub(crate) fn ensure(&mut self, key: &K)
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
    }

    /// The entries that differ from `before`, in order; `None` for a removed one.
    pub(crate) fn changed_since<'a>(&'a self, before: &'a Self) -> Vec<(&'a K, Option<&'a V>)> {
        let mut changed = Vec::new();
        if self.0.ptr_eq(&before.0) {
            return changed;
        }
        let mut old = before.iter().peekable();
        for (key, value) in self {
            // Most entries are shared, and comparing addresses is far cheaper than comparing names.
            if old.next_if(|(was, _)| std::ptr::eq(*was, key)).is_some() {
                continue;
            }
            while let Some((removed, _)) = old.next_if(|(was, _)| *was < key) {
                changed.push((removed, None));
            }
            if old.next_if(|(was, _)| *was == key) != Some((key, value)) {
                changed.push((key, Some(value)));
            }
        }
        changed.extend(old.map(|(removed, _)| (removed, None)));
        changed
    }
}

impl<K: Ord + Borrow<str>, V> SharedMap<K, V> {
    /// The keys that equal `name` if case is ignored. It follows only prefixes that exist, so it does not scan the map.
    pub(crate) fn spellings(&self, name: &str) -> Vec<String> {
        let begins_a_key = |prefix: &String| {
            let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
            let first = self.0.range::<str, _>(from).next();
            first.is_some_and(|(key, _)| Borrow::<str>::borrow(key).starts_with(prefix.as_str()))
        };
        let mut found = vec![String::new()];
        for character in name.chars() {
            if character.is_ascii_alphabetic() {
                let cases = [
                    character.to_ascii_lowercase(),
                    character.to_ascii_uppercase(),
                ];
                found = found
                    .iter()
                    .flat_map(|prefix| cases.map(|case| format!("{prefix}{case}")))
                    .filter(begins_a_key)
                    .collect();
            } else {
                for prefix in &mut found {
                    prefix.push(character);
                }
            }
        }
        found.retain(|key| self.0.contains_key(key.as_str()));
        found
    }
}

/// An ordered set that clones in constant time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SharedSet<T: Ord>(RedBlackTreeSetSync<T>);

impl<T: Ord> Default for SharedSet<T> {
    fn default() -> Self {
        Self(RedBlackTreeSetSync::new_sync())
    }
}

impl<T: Ord> FromIterator<T> for SharedSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self(items.into_iter().collect())
    }
}

impl<T: Ord> SharedSet<T> {
    /// The number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Whether there are no items.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the set holds the item.
    pub fn contains<Q: Ord + ?Sized>(&self, item: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.0.contains(item)
    }

    /// The items in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter()
    }

    pub(crate) fn insert(&mut self, item: T) {
        self.0.insert_mut(item);
    }

    pub(crate) fn remove(&mut self, item: &T) {
        self.0.remove_mut(item);
    }
}
