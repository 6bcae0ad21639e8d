//! Tracks the uncommitted changes of the batches in flight.
//!
//! Most puts commit before any operation asks about them. So the records of entries are added to their table only when
//! one does.

use bytes::Bytes;
use felix_model::{Offset, TimeMs};
use hashbrown::HashTable;

use super::{CacheShard, Count, Flight, LiveEntry, Staged};
use crate::keyed::{Hashed, Key};

/// The newest uncommitted record of each key.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    entries: Entries,
    /// The newest records, which `entries` does not reflect yet.
    deferred: Option<Deferred>,
    /// A counter's state is `None` after a deletion.
    sums: Table<Option<Count>>,
}

/// An entry's change is `None` for a delete.
type Entries = Table<Option<Put>>;

#[derive(Clone, Copy, Debug)]
struct Deferred {
    from: Offset,
    first_expiry: Option<TimeMs>,
}

/// A key's newest uncommitted record.
#[derive(Debug)]
pub(super) struct Pending<T> {
    pub(super) key: Hashed<Key>,
    pub(super) offset: Offset,
    pub(super) change: T,
}

#[derive(Debug)]
pub(super) struct Put {
    value: Bytes,
    expires: Option<TimeMs>,
}

impl Pending<Option<Put>> {
    pub(super) fn is_expired(&self, now: TimeMs) -> bool {
        let expires = self.change.as_ref().and_then(|put| put.expires);
        expires.is_some_and(|at| at <= now)
    }

    /// The entry that this record creates, if it is still live.
    pub(super) fn found(&self, now: TimeMs) -> Option<LiveEntry> {
        let Put { value, expires } = self.change.as_ref()?;
        (!self.is_expired(now)).then(|| LiveEntry {
            version: self.offset,
            expires: *expires,
            length: u32::try_from(value.len()).unwrap_or(u32::MAX),
            value: Some(value.clone()),
        })
    }
}

#[derive(Debug, Default)]
struct Table<T>(HashTable<Pending<T>>);

impl<T> Table<T> {
    fn get(&self, key: Hashed<&[u8]>) -> Option<&Pending<T>> {
        self.0.find(key.hash(), |it| *it.key.key == *key.key)
    }

    fn set(&mut self, key: &Hashed<Key>, offset: Offset, change: T) {
        let is_key = |pending: &Pending<T>| pending.key.key == key.key;
        let entry = self.0.entry(key.hash(), is_key, |it| it.key.hash());
        entry.insert(Pending {
            key: key.clone(),
            offset,
            change,
        });
    }

    #[inline]
    fn remove(&mut self, key: &Hashed<Key>, offset: Offset) {
        if !self.0.is_empty()
            && let Ok(entry) = self.0.find_entry(key.hash(), |it| it.offset == offset)
        {
            entry.remove();
        }
    }
}

impl CacheShard {
    /// The newest uncommitted record of an entry.
    pub(super) fn pending_entry(&mut self, key: Hashed<&[u8]>) -> Option<&Pending<Option<Put>>> {
        self.catch_up_overlay();
        self.overlay.entry(key)
    }

    /// Adds the deferred records to the overlay's table.
    pub(super) fn catch_up_overlay(&mut self) {
        let Overlay {
            entries, deferred, ..
        } = &mut self.overlay;
        let Some(Deferred { from, .. }) = deferred.take() else {
            return;
        };
        let holds_first = |flight: &Flight| !flight.failed && flight.base <= from;
        let first = self.flights.iter().rposition(holds_first).unwrap_or(0);
        let building = self.building.as_ref().map(|building| &building.flight);
        let flights = self.flights.range(first..).chain(building);
        for flight in flights.filter(|flight| !flight.failed) {
            let known = from.0.saturating_sub(flight.base.0) as usize;
            let records = flight.records.iter().enumerate().skip(known);
            for (index, record) in records {
                entries.add(flight.base.plus(index as u64), record);
            }
        }
    }
}

impl Entries {
    fn add(&mut self, offset: Offset, record: &Staged) {
        if let Staged::Put {
            key,
            value,
            expires,
        } = record
        {
            let put = Put {
                value: value.clone(),
                expires: *expires,
            };
            self.set(key, offset, Some(put));
        } else if let Staged::Delete { key } = record {
            self.set(key, offset, None);
        }
    }
}

impl Overlay {
    /// Like [`CacheShard::pending_entry`], for a caller that has caught up.
    pub(super) fn entry(&self, key: Hashed<&[u8]>) -> Option<&Pending<Option<Put>>> {
        debug_assert!(self.deferred.is_none(), "the overlay must be caught up");
        self.entries.get(key)
    }

    /// Whether a put of this key that is in flight may have expired. It does not look at each deferred record.
    pub(super) fn may_be_expired(&self, now: TimeMs, key: Hashed<&[u8]>) -> bool {
        let first_expiry = self.deferred.and_then(|deferred| deferred.first_expiry);
        first_expiry.is_some_and(|at| at <= now)
            || self
                .entries
                .get(key)
                .is_some_and(|pending| pending.is_expired(now))
    }

    /// The newest uncommitted record of a counter.
    pub(super) fn count(&self, key: Hashed<&[u8]>) -> Option<&Pending<Option<Count>>> {
        self.sums.get(key)
    }

    /// Tracks a record that will be written at `offset`.
    #[inline]
    pub(super) fn stage(&mut self, offset: Offset, record: &Staged) {
        match record {
            Staged::Put { expires, .. } => self.defer(offset, *expires),
            Staged::Delete { .. } => self.defer(offset, None),
            Staged::Add { key, count } | Staged::Checkpoint { key, count } => {
                self.sums.set(key, offset, Some(*count));
            }
            Staged::DeleteCounter { key } => self.sums.set(key, offset, None),
            Staged::Transaction { .. } | Staged::Series { .. } => {}
        }
    }

    fn defer(&mut self, offset: Offset, expires: Option<TimeMs>) {
        let deferred = self.deferred.get_or_insert(Deferred {
            from: offset,
            first_expiry: None,
        });
        if let Some(at) = expires {
            deferred.first_expiry = Some(deferred.first_expiry.map_or(at, |first| first.min(at)));
        }
    }

    /// Forgets the committed record at `offset`, unless its key has a later record in flight.
    #[inline]
    pub(super) fn settle(&mut self, offset: Offset, record: &Staged) {
        match record {
            Staged::Put { key, .. } | Staged::Delete { key } => self.entries.remove(key, offset),
            Staged::Add { key, .. }
            | Staged::Checkpoint { key, .. }
            | Staged::DeleteCounter { key } => self.sums.remove(key, offset),
            Staged::Transaction { .. } | Staged::Series { .. } => {}
        }
    }

    /// Rebuilds the overlay from the batches that are still in flight.
    pub(super) fn rebuild<'a>(&mut self, flights: impl Iterator<Item = &'a Flight>) {
        *self = Self::default();
        for flight in flights {
            for (offset, record) in (flight.base.0..).zip(&flight.records) {
                self.stage(Offset(offset), record);
            }
        }
    }
}
