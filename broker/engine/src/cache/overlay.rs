//! Tracks the uncommitted changes of the batches in flight.

use std::collections::HashMap;

use bytes::Bytes;
use felix_model::{Offset, TimeMs};

use super::{Count, Flight, Found, Staged};
use crate::keyed::Key;

/// The newest uncommitted record of each key.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    entries: HashMap<Key, Pending>,
    sums: HashMap<Key, (Option<Count>, Offset)>,
}

/// A cache entry's newest uncommitted record.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) offset: Offset,
    /// The value and its expiry time, or `None` if the record is a delete.
    value: Option<(Bytes, Option<TimeMs>)>,
}

impl Pending {
    pub(super) fn is_expired(&self, now: TimeMs) -> bool {
        matches!(self.value, Some((_, Some(at))) if at <= now)
    }

    /// The entry that this record creates, if it is still live.
    pub(super) fn found(&self, now: TimeMs) -> Option<Found> {
        let (value, expires) = self.value.as_ref()?;
        expires.is_none_or(|at| at > now).then(|| Found {
            version: self.offset,
            expires: *expires,
            length: u32::try_from(value.len()).unwrap_or(u32::MAX),
            value: Some(value.clone()),
        })
    }
}

impl Overlay {
    pub(super) fn entry(&self, key: &[u8]) -> Option<&Pending> {
        self.entries.get(key)
    }

    pub(super) fn entry_key(&self, key: &[u8]) -> Option<Key> {
        self.entries
            .get_key_value(key)
            .map(|(key, _)| Key::clone(key))
    }

    /// The counter's uncommitted state, and the offset of the record that set it. The state is `None` after a deletion.
    pub(super) fn count(&self, key: &[u8]) -> Option<(Option<Count>, Offset)> {
        self.sums.get(key).copied()
    }

    /// Tracks a record that will be written at `offset`.
    pub(super) fn stage(&mut self, offset: Offset, record: &Staged) {
        match record {
            Staged::Put {
                key,
                value,
                expires,
            } => {
                let value = Some((value.clone(), *expires));
                self.entries
                    .insert(Key::clone(key), Pending { offset, value });
            }
            Staged::Delete { key } => {
                let value = None;
                self.entries
                    .insert(Key::clone(key), Pending { offset, value });
            }
            Staged::Add { key, count } | Staged::Checkpoint { key, count } => {
                self.sums.insert(Key::clone(key), (Some(*count), offset));
            }
            Staged::DeleteCounter { key } => {
                self.sums.insert(Key::clone(key), (None, offset));
            }
            Staged::Transaction { .. } => {}
        }
    }

    /// Forgets the committed record at `offset`, unless its key has a later record in flight.
    pub(super) fn settle(&mut self, offset: Offset, record: &Staged) {
        match record {
            Staged::Put { key, .. } | Staged::Delete { key } => {
                if self
                    .entries
                    .get(key)
                    .is_some_and(|held| held.offset == offset)
                {
                    self.entries.remove(key);
                }
            }
            Staged::Add { key, .. }
            | Staged::Checkpoint { key, .. }
            | Staged::DeleteCounter { key } => {
                if self.sums.get(key).is_some_and(|(_, held)| *held == offset) {
                    self.sums.remove(key);
                }
            }
            Staged::Transaction { .. } => {}
        }
    }

    /// Rebuilds the overlay from the batches that are still in flight.
    pub(super) fn rebuild<'a>(&mut self, flights: impl Iterator<Item = &'a Flight>) {
        self.entries.clear();
        self.sums.clear();
        for flight in flights {
            for (offset, record) in (flight.base.0..).zip(&flight.records) {
                self.stage(Offset(offset), record);
            }
        }
    }
}
