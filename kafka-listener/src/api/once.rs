//! Removes repeated names from a request, as Kafka does. The response for one name can be a thousand times as long as
//! the name, so repeats would let a small request cause a huge response.

use std::collections::HashSet;
use std::hash::Hash;

/// Removes duplicates and keeps the first of each, in order.
pub(super) fn once<T, K: Eq + Hash>(mut asked: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = HashSet::with_capacity(asked.len());
    asked.retain(|one| seen.insert(key(one)));
    asked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicates_are_removed_and_the_order_is_kept() {
        let asked = vec![("b", 1), ("a", 2), ("b", 3), ("c", 4), ("a", 5)];
        let kept = once(asked, |(name, _)| *name);
        assert_eq!(kept, [("b", 1), ("a", 2), ("c", 4)]);
    }
}
