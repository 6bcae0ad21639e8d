//! Moves schedules between memory and the shelves.
//!
//! A new schedule is held in memory with its id. When enough have gathered, one record of the group log moves them to a
//! shelf. A job returns to memory when it falls due, is cancelled or is replaced, and is then handled like any other.
//!
//! After recovery the shelves are read in the background. Schedules wait for that, but groups and publishes do not.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use felix_model::{Offset, TimeMs};

use super::shelf::{
    IdHash, Job, POSITIONS_MAX, ShelfKind, ShelfRecord, ShelvedRecords, Shelves, Slot,
};
use super::{ScheduleRead, Schedules, count_in_one_read, want};
use crate::groups::core::{Core, Reading};
use crate::groups::log::{self, Entry, Fields, ScheduleChange, Writer};
use crate::groups::{
    GroupRefused, GroupReply, GroupRequest, RecordRead, ScheduleId, Ticket, limits,
};

/// A merged shelf holds up to this many times as many jobs as a new one.
const MERGED_FACTOR: usize = 8;

/// The schedules that are not held in memory.
#[derive(Clone, Debug)]
pub(super) struct Shelved {
    pub(super) waiting: Shelves,
    fired: Shelves,
    /// The number of jobs on a new shelf.
    size: usize,
    /// Whether shelves or due jobs are being read.
    pub(super) is_reading: bool,
    /// The offsets of the due jobs that could not be read. Later jobs pass them until `retry_at`.
    pub(super) unreadable: BTreeSet<u64>,
    pub(super) retry_at: TimeMs,
    /// The requests that wait for the shelves to be loaded.
    deferred: Vec<(Ticket, GroupRequest)>,
}

impl Default for Shelved {
    fn default() -> Self {
        Self {
            waiting: Shelves::default(),
            fired: Shelves::default(),
            size: limits::SHELF_JOBS,
            is_reading: false,
            unreadable: BTreeSet::new(),
            retry_at: TimeMs::ZERO,
            deferred: Vec::new(),
        }
    }
}

impl Shelved {
    fn of(&mut self, kind: ShelfKind) -> &mut Shelves {
        match kind {
            ShelfKind::Waiting => &mut self.waiting,
            ShelfKind::Fired => &mut self.fired,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.waiting.bytes() + self.fired.bytes()
    }

    pub(super) fn offsets(&self) -> impl Iterator<Item = u64> {
        self.waiting.offsets().chain(self.fired.offsets())
    }

    pub(super) fn find(&self, id: &ScheduleId) -> Option<Slot> {
        if self.waiting.len() == 0 {
            return None;
        }
        self.waiting.find(IdHash::of(id), TimeMs::ZERO)
    }

    /// When the record with this id was appended, if that is still remembered.
    pub(super) fn fired_at(&self, id: &ScheduleId, now: TimeMs) -> Option<TimeMs> {
        if self.fired.len() == 0 {
            return None;
        }
        let slot = self.fired.find(IdHash::of(id), remembered_since(now))?;
        Some(slot.job.due())
    }

    /// Forgets old ids, and makes unreadable jobs due again.
    pub(super) fn expire(&mut self, core: &Core) {
        let since = remembered_since(core.now());
        self.fired.forget(since, limits::SHELVED_FIRED_MAX);
        if core.wall() >= self.retry_at {
            self.unreadable.clear();
        }
    }

    pub(super) fn encode(&self, states: &mut Vec<(Bytes, Writer)>) {
        self.waiting.encode(ShelfKind::Waiting, states);
        self.fired.encode(ShelfKind::Fired, states);
    }
}

fn remembered_since(now: TimeMs) -> TimeMs {
    TimeMs(now.0.saturating_sub(limits::FIRED_MS))
}

impl Schedules {
    pub(in crate::groups) fn set_shelf_size(&mut self, size: usize) {
        self.shelved.size = size.clamp(1, limits::SHELF_JOBS);
    }

    pub(in crate::groups) fn is_loaded(&self) -> bool {
        self.shelved.waiting.unloaded.is_empty() && self.shelved.fired.unloaded.is_empty()
    }

    pub(in crate::groups) fn shelved_records(&self) -> ShelvedRecords {
        self.shelved.waiting.snapshot()
    }

    /// Holds a request back until the shelves are loaded.
    pub(in crate::groups) fn defer(
        &mut self,
        core: &mut Core,
        ticket: Ticket,
        request: GroupRequest,
    ) {
        self.shelved.deferred.push((ticket, request));
        self.load(core);
    }

    pub(in crate::groups) fn take_deferred(&mut self) -> Vec<(Ticket, GroupRequest)> {
        std::mem::take(&mut self.shelved.deferred)
    }

    /// Reads the next shelves that recovery left on disk.
    pub(super) fn load(&mut self, core: &mut Core) {
        let shelved = &mut self.shelved;
        if !std::mem::replace(&mut shelved.is_reading, true) {
            let unloaded = shelved.waiting.unloaded.union(&shelved.fired.unloaded);
            let wants = unloaded.copied().map(want).collect();
            core.read(Reading::Schedule(ScheduleRead::Shelves), wants);
        }
    }

    pub(super) fn loaded(&mut self, core: &mut Core, found: BTreeMap<u64, RecordRead>) {
        self.shelved.is_reading = false;
        let mut unreadable = None;
        for (at, found) in found {
            let is_loaded =
                shelf_of(found).and_then(|shelf| self.shelved.of(shelf.kind).load(at, shelf.jobs));
            if is_loaded.is_some() {
                continue;
            }
            if self.shelved.waiting.unloaded.contains(&at) {
                unreadable = Some(Offset(at));
            } else {
                // Forgetting ids is not logged, so compaction may have removed a shelf that the checkpoint names.
                self.shelved.fired.discard(at);
            }
        }
        match unreadable {
            Some(offset) => {
                self.shelved.retry_at = core.wall().plus(limits::FIRE_AGAIN_MS);
                for (ticket, _) in self.take_deferred() {
                    core.answer(
                        ticket,
                        GroupReply::Refused(GroupRefused::Unreadable { offset }),
                    );
                }
            }
            None if self.is_loaded() => self.fire(core),
            None => self.load(core),
        }
    }

    /// Reads the first shelved jobs that are due.
    pub(super) fn fetch(&mut self, core: &mut Core) {
        let shelved = &mut self.shelved;
        if std::mem::replace(&mut shelved.is_reading, true) {
            return;
        }
        let now = core.wall();
        let mut jobs: Vec<Job> = shelved
            .waiting
            .sorted(None)
            .take_while(|job| job.due() <= now)
            .filter(|job| !shelved.unreadable.contains(&job.at()))
            .take(limits::FIRING_MAX)
            .collect();
        jobs.truncate(count_in_one_read(jobs.iter().map(Job::bytes)));
        let wants = jobs.iter().map(|job| want(job.at())).collect();
        core.read(Reading::Schedule(ScheduleRead::Shelved(jobs)), wants);
    }

    pub(super) fn fetched(
        &mut self,
        core: &mut Core,
        jobs: Vec<Job>,
        mut found: BTreeMap<u64, RecordRead>,
    ) {
        self.shelved.is_reading = false;
        if self.is_paused {
            return;
        }
        for job in jobs {
            // During the read, the job may have been cancelled or moved to another shelf.
            let slot = self.shelved.waiting.find(job.id(), TimeMs::ZERO);
            let slot = slot.filter(|slot| slot.job == job);
            let Some((slot, found)) = slot.zip(found.remove(&job.at())) else {
                continue;
            };
            let Some((id, record)) = log::read_schedule(found) else {
                if self.shelved.unreadable.is_empty() {
                    self.shelved.retry_at = core.wall().plus(limits::FIRE_AGAIN_MS);
                }
                self.shelved.unreadable.insert(job.at());
                continue;
            };
            self.unshelve_slot(core, id.clone(), slot);
            if let Some(schedule) = self.by_id.get_mut(&id) {
                schedule.progress.record = Some(Box::new(record));
            }
        }
        self.fire(core);
    }

    /// Brings the job with this id into memory, if it is on a shelf.
    pub(super) fn unshelve(&mut self, core: &mut Core, id: &ScheduleId) {
        if let Some(slot) = self.shelved.find(id) {
            self.unshelve_slot(core, id.clone(), slot);
        }
    }

    fn unshelve_slot(&mut self, core: &mut Core, id: ScheduleId, slot: Slot) {
        let unshelved = ScheduleChange::Unshelved {
            shelf: slot.shelf,
            position: slot.position,
            due: slot.job.due(),
            record: slot.job.at(),
            bytes: slot.job.bytes(),
        };
        self.commit(core, id, &unshelved);
    }

    /// Moves the latest waiting jobs to a new shelf, if there are enough to fill it.
    pub(super) fn shelve_waiting(&mut self, core: &mut Core) {
        let single = self.due.len().saturating_sub(self.recurring);
        let size = self.shelved.size;
        if single < size {
            return;
        }
        let jobs = self.due.iter().rev().filter_map(|(due, at, id)| {
            let schedule = self.by_id.get(id).filter(|it| it.recurring.is_none())?;
            Some(Job::new(id, *due, *at, schedule.bytes))
        });
        let jobs = jobs.take(size).collect();
        self.shelve(core, ShelfKind::Waiting, jobs, size);
    }

    /// Moves the ids of appended records to a new shelf, if there are enough to fill it.
    pub(super) fn shelve_fired(&mut self, core: &mut Core) {
        let size = self.shelved.size;
        if self.fired.len() >= size {
            let jobs = self.fired.iter().map(|(id, at)| Job::new(id, *at, 0, 0));
            let jobs = jobs.collect();
            self.shelve(core, ShelfKind::Fired, jobs, size);
        }
    }

    fn shelve(&mut self, core: &mut Core, kind: ShelfKind, jobs: Vec<Job>, size: usize) {
        let most = (size * MERGED_FACTOR).min(POSITIONS_MAX);
        let record = self.shelved.of(kind).plan(kind, jobs, most);
        let at = core.group_log.end();
        let now = core.wall();
        core.group_log
            .push_shard(now, &record.encode(), &mut core.effects);
        self.add_shelf(at, record);
    }

    fn add_shelf(&mut self, at: u64, record: ShelfRecord) {
        match record.kind {
            ShelfKind::Waiting => {
                let mut offsets: Vec<u64> = record.jobs.iter().map(Job::at).collect();
                offsets.sort_unstable();
                let moved: Vec<ScheduleId> = self
                    .by_id
                    .iter()
                    .filter(|(_, schedule)| offsets.binary_search(&schedule.group_log).is_ok())
                    .map(|(id, _)| id.clone())
                    .collect();
                for id in &moved {
                    self.remove(id);
                }
            }
            ShelfKind::Fired => {
                self.fired.clear();
                self.fired_order.clear();
            }
        }
        self.shelved.of(record.kind).add(at, record);
    }

    /// Replays the record at offset `at`, which creates a shelf. Returns `None` if it is malformed.
    pub(in crate::groups) fn replay_shelf(&mut self, at: u64, fields: Fields) -> Option<()> {
        self.add_shelf(at, ShelfRecord::decode(fields)?);
        Some(())
    }

    /// Restores a shelf from a checkpoint. Returns `None` if the record is malformed.
    pub(in crate::groups) fn decode_shelf(&mut self, mut fields: Fields) -> Option<()> {
        let kind = ShelfKind::decode(&mut fields)?;
        self.shelved.of(kind).decode(fields)
    }
}

fn shelf_of(found: RecordRead) -> Option<ShelfRecord> {
    let RecordRead::Record(record) = found else {
        return None;
    };
    let Entry::Shelf(fields) = Entry::read(record.offset, &record).ok()? else {
        return None;
    };
    ShelfRecord::decode(fields)
}
