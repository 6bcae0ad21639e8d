//! Holds back a coordinator's decisions while a backup notes the ends of all logs.

use std::collections::BTreeMap;

use felix_model::TimeMs;

use super::calls::Effect;
use super::plan::fenced;
use super::record::{Record, State, TransactionalId};

/// The longest that decisions wait for a backup, in milliseconds.
pub const PAUSE_MS_MAX: u64 = 2_000;

/// One backup's pause.
#[derive(Debug)]
pub(super) struct Pause {
    pub(super) backup: u64,
    pub(super) until: TimeMs,
    /// The decisions that are not written yet. To their ids they look like slow writes.
    held: BTreeMap<TransactionalId, Record>,
}

impl Pause {
    pub(super) fn new(backup: u64, now: TimeMs) -> Self {
        Self {
            backup,
            until: now.plus(PAUSE_MS_MAX),
            held: BTreeMap::new(),
        }
    }

    /// Takes the writes of decisions out of the effects at `from` and later.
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
    /// The record that a backup adds to abort the open transaction, if there is one. The backup may lack some of that
    /// transaction's writes.
    pub fn aborted(&self, now: TimeMs) -> Option<Self> {
        (self.state() == State::Open).then(|| fenced(self, now))
    }
}
