//! Holds back a coordinator's commit and abort decisions while a backup records the end offsets of all logs.

use std::collections::BTreeMap;

use felix_model::TimeMs;
use felix_model::transaction::Outcome;

use super::calls::Effect;
use super::plan::decided;
use super::record::{Record, State, TransactionalId};

/// One backup's pause.
#[derive(Debug)]
pub(super) struct Pause {
    pub(super) backup: u64,
    pub(super) until: TimeMs,
    /// The decision records that are held back. To an id's `Entry`, a held record looks like a slow write.
    held: BTreeMap<TransactionalId, Record>,
}

impl Pause {
    pub(super) fn new(backup: u64, until: TimeMs) -> Self {
        Self {
            backup,
            until,
            held: BTreeMap::new(),
        }
    }

    /// Removes the writes of decision records from `effects[from..]`, and holds them until the pause ends.
    pub(super) fn hold(&mut self, effects: &mut Vec<Effect>, from: usize) {
        for effect in effects.split_off(from) {
            if let Effect::Write { id, record } = &effect
                && let Some(record) = record.as_ref().filter(|it| it.decision().is_some())
            {
                self.held.insert(id.clone(), record.clone());
            } else {
                effects.push(effect);
            }
        }
    }

    pub(super) fn holds(&self, id: &TransactionalId) -> bool {
        self.held.contains_key(id)
    }

    pub(super) fn end(self, effects: &mut Vec<Effect>) {
        effects.extend(self.held.into_iter().map(|(id, record)| Effect::Write {
            id,
            record: Some(record),
        }));
    }
}

impl Record {
    /// The record that replaces this one in a backup. It aborts the open transaction, because the backup may lack that
    /// transaction's writes.
    ///
    /// It also sets the epoch to the maximum, so that the next owner of the transactional id gets a new producer id.
    /// Raising the epoch by one is not enough, because a producer that outlives the restore may have any later epoch.
    /// That producer could then commit its remaining writes without the writes that the restore lost.
    #[must_use]
    pub fn for_backup(&self, now: TimeMs) -> Self {
        let mut record = match self.state() {
            State::Open => decided(self, Outcome::Abort, now),
            State::Empty | State::Decided(_) | State::Finished(_) => self.clone(),
        };
        record.producer.epoch = i16::MAX;
        record.previous = None;
        record
    }
}
