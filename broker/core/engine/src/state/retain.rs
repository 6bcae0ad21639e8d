//! Decides which commits the state still needs after retention has hidden them from readers.

use std::collections::HashSet;

use felix_model::Offset;
use felix_model::forms::{Change, Commit};

use super::{StateView, index_key};
use crate::groups::{RETAINED_KEYS_MAX, Retained};
use crate::keyed::Key;

/// One pass over the commits that retention has hidden, to pick those that must be kept. The pass must see the commits
/// in order, starting with the oldest in the log.
#[derive(Debug, Default)]
pub struct Sieve {
    /// Keys that have an outdated value in a kept commit. Their deletions must be kept too, or a
    /// replay would bring the value back.
    outdated: HashSet<Key>,
    deletions_below: Offset,
}

impl Sieve {
    /// Whether the commit at `offset` must stay in the log for a replay to reach the state of `view`.
    pub fn keeps(&mut self, view: &StateView, offset: Offset, commit: &Commit) -> bool {
        let key = |change: &Change| index_key(&commit.entity, change.key());
        let is_current = |key: &Key| view.index.get(key).is_some_and(|it| it.offset == offset);
        let is_put = |change: &Change| matches!(change, Change::Put { .. });
        let stays = view.as_of == Some(offset)
            || commit.changes.iter().any(|change| match change {
                Change::Put { .. } => is_current(&key(change)),
                Change::Delete { .. } => self.outdated.contains(&key(change)),
            });
        if !stays {
            if !commit.changes.iter().all(is_put) {
                self.deletions_below = offset.plus(1);
            }
            return false;
        }
        for change in &commit.changes {
            let key = key(change);
            if is_put(change) && !is_current(&key) {
                self.outdated.insert(key);
            } else {
                self.outdated.remove(&key);
            }
        }
        true
    }

    /// The offset after the last deletion that this pass dropped. A snapshot from before this offset is unusable,
    /// because a replay from that snapshot would miss the dropped deletions.
    #[must_use]
    pub fn deletions_below(&self) -> Offset {
        self.deletions_below
    }
}

impl StateView {
    /// Copies into `change` the idempotency keys of the commits from `from` up to `change.start`, so that the keys are
    /// remembered after their records are removed.
    pub fn carry_keys(&self, from: Offset, change: &mut Retained) {
        let removed = self.once.walk(from);
        let removed: Vec<_> = removed
            .take_while(|(_, known)| known.offset < change.start)
            .collect();
        let excess = removed.len().saturating_sub(RETAINED_KEYS_MAX);
        let newest = removed.into_iter().skip(excess);
        change.keys = newest
            .map(|(key, known)| (Key::clone(key), *known))
            .collect();
        let oldest = self.once.walk(Offset::ZERO).next();
        change.keys_from = oldest.map_or(Offset::ZERO, |(_, known)| known.offset.min(change.start));
    }

    /// Remembers the idempotency keys of removed commits.
    pub fn recall_keys(&mut self, retained: &Retained) {
        self.once.recall(&retained.keys);
    }
}
