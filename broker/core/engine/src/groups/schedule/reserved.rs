//! Holds the schedules of open transactions until they commit.
//!
//! A reserved id is never in use. `Begin` leaves out the ids that are, and any later schedule with a reserved id drops the
//! reservation. Replay does the same, so a commit that a crash cut short adds only the rest.

use std::collections::BTreeMap;

use bytes::Bytes;
use felix_model::{ProducerId, TimeMs};

use super::Schedules;
use crate::groups::core::Core;
use crate::groups::log::{Fields, ScheduleChange, Writer};
use crate::groups::{GroupRefused, ScheduleId};

/// A record that a transaction schedules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSchedule {
    pub id: ScheduleId,
    pub due: TimeMs,
    /// A record batch v2 of one record.
    pub batch: Bytes,
}

/// The schedules of each open transaction, with their positions in it.
#[derive(Clone, Debug, Default)]
pub(super) struct Reserved(BTreeMap<ProducerId, BTreeMap<ScheduleId, (usize, NewSchedule)>>);

impl NewSchedule {
    pub(in crate::groups) fn encode(&self, out: &mut Writer) {
        out.bytes(self.id.as_bytes());
        out.number(self.due.0);
        out.bytes(&self.batch);
    }

    pub(in crate::groups) fn decode(fields: &mut Fields) -> Option<Self> {
        Some(Self {
            id: ScheduleId::new(&fields.bytes()?).ok()?,
            due: TimeMs(fields.number()?),
            batch: fields.bytes()?,
        })
    }
}

impl Reserved {
    pub(super) fn due_at(&self, id: &ScheduleId) -> Option<TimeMs> {
        let found = self.0.values().find_map(|schedules| schedules.get(id));
        found.map(|(_, schedule)| schedule.due)
    }

    pub(super) fn remove(&mut self, id: &ScheduleId) {
        for schedules in self.0.values_mut() {
            schedules.remove(id);
        }
    }
}

impl Schedules {
    /// Checks a transaction's schedules, and returns those whose ids are new. The shelves must be loaded.
    pub(in crate::groups) fn admit_all(
        &mut self,
        core: &Core,
        mut schedules: Vec<NewSchedule>,
    ) -> Result<Vec<NewSchedule>, GroupRefused> {
        schedules.retain(|schedule| self.known_due(core, &schedule.id).is_none());
        if self.is_paused && !schedules.is_empty() {
            return Err(GroupRefused::StorageFull);
        }
        for NewSchedule { id, due, .. } in &schedules {
            self.admit(id, core.wall(), *due)?;
        }
        Ok(schedules)
    }

    pub(in crate::groups) fn reserve(&mut self, producer: ProducerId, schedules: &[NewSchedule]) {
        for (position, schedule) in schedules.iter().enumerate() {
            let own = self.reserved.0.entry(producer).or_default();
            own.entry(schedule.id.clone())
                .or_insert_with(|| (position, schedule.clone()));
        }
    }

    /// The schedules that a transaction still has reserved, in order.
    pub(in crate::groups) fn reserved_by(&self, producer: ProducerId) -> Vec<NewSchedule> {
        let own = self.reserved.0.get(&producer).into_iter();
        let mut own: Vec<_> = own.flat_map(BTreeMap::values).collect();
        own.sort_unstable_by_key(|(position, _)| *position);
        own.into_iter().map(|(_, it)| it.clone()).collect()
    }

    pub(in crate::groups) fn release(&mut self, producer: ProducerId) {
        self.reserved.0.remove(&producer);
    }

    /// Adds schedules that were admitted earlier.
    pub(in crate::groups) fn add_reserved(&mut self, core: &mut Core, schedules: Vec<NewSchedule>) {
        for NewSchedule { id, due, batch } in schedules {
            let cron = None;
            self.commit(core, id, &ScheduleChange::Scheduled { due, batch, cron });
            if self.is_loaded() {
                self.shelve_waiting(core);
            }
        }
    }

    /// When a schedule is due. A reserved one counts, because its transaction may have committed on other shards.
    pub(in crate::groups) fn find(&self, id: &ScheduleId) -> Option<TimeMs> {
        self.due_at(id).or_else(|| self.reserved.due_at(id))
    }
}
