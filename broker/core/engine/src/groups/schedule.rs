//! Appends scheduled records to the stream at their due time, exactly once.
//!
//! A schedule is durable before it is confirmed. When it falls due:
//!
//! 1. A `firing` mark with the stream's current end is made durable in the group log.
//! 2. The record is appended, with the schedule's id in the header `s`.
//! 3. Once that append is committed, `fired` is written to the group log.
//!
//! After a crash between `firing` and `fired`, recovery searches the stream from the offset in the `firing` mark, and
//! appends the record only if it is not there.
//!
//! Only a few thousand schedules are held in memory. The others are on shelves (`shelving.rs`).

mod jobs;
mod list;
mod owners;
mod recurring;
mod reserved;
mod run_now;
mod shelf;
mod shelving;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_model::batch::BuildRefused;
use felix_model::forms::users_headers;
use felix_model::{BatchBuilder, BatchOptions, Offset, Record, TimeMs};

pub(super) use self::list::Listing;
use self::owners::OwnerChecks;
pub(super) use self::recurring::RUN_HEADER;
use self::recurring::Recurring;
pub use self::reserved::NewSchedule;
use self::reserved::Reserved;
pub(super) use self::shelf::ShelvedRecords;
use self::shelf::{Job, Rank};
use self::shelving::Shelved;
use super::core::{Core, Reading, Timer};
use super::cron::Cron;
use super::io::{Effect, LogKind, RecordRead, RecordToRead};
use super::limits;
use super::log::{self, Fields, ScheduleChange, Writer, kind};
use super::queue::JobTag;
use super::request::{GroupRefused, GroupReply, ScheduleId, Ticket};
use crate::options::CommitWhen;
use crate::refused::AppendRefused;

/// The header that holds a scheduled record's schedule id.
pub const SCHEDULE_HEADER: &[u8] = b"s";

/// Every scheduled record of a shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedules {
    /// Whether appends are paused because the stream is full.
    pub(super) is_paused: bool,
    /// Whether due records wait for an operator.
    pub(super) is_held: bool,
    /// Whether appends wait for `Timer::Schedules`, because the stream has refused one.
    pub(super) is_backing_off: bool,
    by_id: BTreeMap<ScheduleId, Schedule>,
    /// The pending schedules of `by_id`, in the order in which they will be appended: by due time, then by `group_log`.
    due: BTreeSet<(TimeMs, u64, ScheduleId)>,
    firing: Firing,
    /// The size of the records of `by_id`.
    bytes: u64,
    /// The number of recurring schedules.
    recurring: usize,
    /// The ids of the schedules whose records were appended recently. Their age is measured by the monotonic clock, so
    /// that a jump of the wall clock cannot make a repeated request look new.
    fired: BTreeMap<ScheduleId, TimeMs>,
    fired_order: BTreeSet<(TimeMs, ScheduleId)>,
    shelved: Shelved,
    reserved: Reserved,
    owner_checks: OwnerChecks,
}

/// The schedules whose records are being appended.
#[derive(Clone, Debug, Default)]
struct Firing {
    /// The size of each record.
    sizes: BTreeMap<ScheduleId, u64>,
    bytes: u64,
    /// The schedules whose records have not been passed to the stream yet, earliest first.
    unsent: VecDeque<ScheduleId>,
}

impl Firing {
    fn insert(&mut self, id: ScheduleId, bytes: u64) {
        self.bytes += bytes;
        self.bytes -= self.sizes.insert(id, bytes).unwrap_or(0);
    }

    fn remove(&mut self, id: &ScheduleId) {
        self.bytes -= self.sizes.remove(id).unwrap_or(0);
    }

    fn is_full(&self) -> bool {
        self.sizes.len() >= limits::FIRING_MAX || self.bytes >= limits::FIRING_BYTES_MAX
    }
}

/// The purpose of a read of the group log.
#[derive(Debug)]
pub(super) enum ScheduleRead {
    /// The records of schedules that are firing.
    Firing(Vec<ScheduleId>),
    /// The records of shelved jobs that are due.
    Shelved(Vec<Job>),
    /// The shelves that recovery left on disk.
    Shelves,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Schedule {
    due: TimeMs,
    bytes: u64,
    /// The offset of its record in the group log. It orders the schedules that are due at the same time.
    group_log: u64,
    /// The end of the stream's log when the append of the scheduled record began.
    data_end: Option<u64>,
    progress: Progress,
    recurring: Option<Recurring>,
}

/// The progress of an append. It is not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Progress {
    /// The scheduled record may be appended only once the group log is durable up to this offset.
    needs: u64,
    /// The scheduled record, if it was read when it left its shelf.
    record: Option<Box<Record>>,
    batch: Option<BytesMut>,
    run: Option<RecurringRun>,
    /// What a queue must know about the record, unless the schedule recurs.
    job: Option<JobTag>,
    /// Whether the record was added as a job. Its queue then remembers the id, and the schedules need not.
    is_job: bool,
}

/// A run of a recurring schedule that is being appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecurringRun {
    /// The principal that added the schedule, if that is known.
    pub owner: Option<String>,
    /// The size of the record's value.
    pub payload_bytes: u64,
}

/// A schedule that was being appended when the broker stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InDoubt {
    /// The schedule.
    pub id: ScheduleId,
    /// If the record was appended, it is at or above this offset of the stream.
    pub from: Offset,
}

impl Schedules {
    pub(super) fn len(&self) -> usize {
        self.by_id.len() + self.shelved.waiting.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes + self.shelved.bytes()
    }

    pub(super) fn is_firing(&self) -> bool {
        !self.firing.unsent.is_empty()
    }

    /// When [`Self::fire`] has work next. `None` if it has none, or must wait for a read or an append.
    pub(super) fn next_due(&self) -> Option<TimeMs> {
        let shelved = &self.shelved;
        if !self.is_loaded() {
            return (!shelved.is_reading).then_some(shelved.retry_at);
        }
        if self.firing.is_full() || self.is_backing_off {
            return None;
        }
        let next = match self.if_first(shelved.waiting.first(&shelved.unreadable)) {
            Some((due, _)) => (!shelved.is_reading).then_some(due),
            None => self.due.first().map(|(due, ..)| *due),
        };
        let retry = (!shelved.unreadable.is_empty()).then_some(shelved.retry_at);
        next.into_iter().chain(retry).min()
    }

    /// Returns the rank of a shelved job if it comes before every pending schedule in memory.
    fn if_first(&self, shelved: Option<Rank>) -> Option<Rank> {
        let held = self.due.first().map(|(due, at, _)| (*due, *at));
        shelved.filter(|shelved| held.is_none_or(|held| *shelved < held))
    }

    pub(super) fn add(
        &mut self,
        core: &mut Core,
        ticket: Ticket,
        id: ScheduleId,
        due: TimeMs,
        batch: Bytes,
    ) {
        let now = core.wall();
        if let Some(due) = self.known_due(core, &id) {
            let created = false;
            return core.answer(ticket, GroupReply::Scheduled { due, created });
        }
        if let Err(refused) = self.admit(&id, now, due) {
            return core.answer(ticket, GroupReply::Refused(refused));
        }
        self.commit(
            core,
            id,
            &ScheduleChange::Scheduled {
                due,
                batch,
                cron: None,
            },
        );
        core.answer(ticket, GroupReply::Scheduled { due, created: true });
        if due <= now {
            self.fire(core);
        }
        self.shelve_waiting(core);
    }

    /// When the schedule with this id is or was due, if the id is in use.
    fn known_due(&mut self, core: &Core, id: &ScheduleId) -> Option<TimeMs> {
        self.forget_fired(core.now());
        self.due_at(id).or_else(|| {
            let fired = self.fired.get(id).copied();
            let fired = fired.or_else(|| self.shelved.fired_at(id, core.now()))?;
            Some(TimeMs(
                core.wall().0.saturating_sub(core.now().since(fired)),
            ))
        })
    }

    pub(super) fn admit(
        &self,
        id: &ScheduleId,
        now: TimeMs,
        due: TimeMs,
    ) -> Result<(), GroupRefused> {
        let ahead_ms = due.since(now);
        let limit_ms = limits::SHELVED_MS_MAX;
        if ahead_ms > limit_ms {
            return Err(GroupRefused::TooFarAhead { ahead_ms, limit_ms });
        }
        self.check_room(id)
    }

    /// Checks that a schedule fits the shard's limits. An existing schedule with the same id does not count, because it
    /// would be replaced.
    fn check_room(&self, id: &ScheduleId) -> Result<(), GroupRefused> {
        let count = self.len() - usize::from(self.by_id.contains_key(id));
        if count >= limits::SHELVED_MAX {
            let bytes = self.bytes();
            return Err(GroupRefused::TooManySchedules { count, bytes });
        }
        Ok(())
    }

    /// Cancels a schedule, and returns whether it was pending.
    pub(super) fn cancel(
        &mut self,
        core: &mut Core,
        id: &ScheduleId,
    ) -> Result<bool, GroupRefused> {
        self.unshelve(core, id);
        let Some(schedule) = self.by_id.get(id) else {
            let is_reserved = self.reserved.due_at(id).is_some();
            return if is_reserved {
                Err(GroupRefused::Reserved)
            } else {
                Ok(false)
            };
        };
        match (&schedule.recurring, schedule.data_end) {
            (Some(_), Some(_)) => return Err(GroupRefused::RunInProgress),
            (None, Some(_)) => return Err(GroupRefused::BeingAppended),
            (None, None) => core.note_cancelled(id, schedule.group_log),
            (Some(_), None) => {}
        }
        self.commit(core, id.clone(), &ScheduleChange::Cancelled);
        Ok(true)
    }

    /// Starts to append the schedules that are due, earliest first.
    pub(super) fn fire(&mut self, core: &mut Core) {
        if !self.is_loaded() {
            if core.wall() >= self.shelved.retry_at {
                self.load(core);
            }
            return;
        }
        self.shelved.expire(core);
        let shelved = self.shelved.waiting.first(&self.shelved.unreadable);
        let mut unread = Vec::new();
        while !self.is_paused && !self.is_held && !self.is_backing_off && !self.firing.is_full() {
            if let Some((due, _)) = self.if_first(shelved) {
                if due <= core.wall() {
                    self.fetch(core);
                }
                break;
            }
            if self.awaits_cancellation(core) {
                break;
            }
            let Some(id) = self.pop_due(core.wall()) else {
                break;
            };
            if !self.catch_up(core, &id) {
                continue;
            }
            // Use the committed mark if it is ahead of `tail`. An open transaction holds `tail` back, so an earlier
            // run's record may lie beyond `tail`. Recovery must not mistake that record for this run's.
            let data_end = core.stream_end();
            self.commit(core, id.clone(), &ScheduleChange::Firing { data_end });
            let Some(schedule) = self.by_id.get_mut(&id) else {
                continue;
            };
            schedule.progress.needs = core.group_log.end();
            self.firing.unsent.push_back(id.clone());
            match schedule.progress.record.take() {
                Some(record) => self.prepare(core, &id, Some(&*record)),
                None => unread.push(id),
            }
        }
        self.read_firing(core, unread);
    }

    fn pop_due(&mut self, now: TimeMs) -> Option<ScheduleId> {
        self.due.first().filter(|(due, ..)| *due <= now)?;
        self.due.pop_first().map(|(_, _, id)| id)
    }

    fn read_firing(&self, core: &mut Core, ids: Vec<ScheduleId>) {
        let schedules = ids.iter().filter_map(|id| self.by_id.get(id));
        let wants: Vec<RecordToRead> = schedules.map(|it| want(it.group_log)).collect();
        if !wants.is_empty() {
            core.read(Reading::Schedule(ScheduleRead::Firing(ids)), wants);
        }
    }

    /// Handles the result of a read.
    pub(super) fn was_read(
        &mut self,
        core: &mut Core,
        read: ScheduleRead,
        found: Vec<(RecordToRead, RecordRead)>,
    ) {
        let found = found.into_iter().map(|(want, found)| (want.at.0, found));
        let mut found: BTreeMap<u64, RecordRead> = found.collect();
        match read {
            ScheduleRead::Shelves => self.loaded(core, found),
            ScheduleRead::Shelved(jobs) => self.fetched(core, jobs, found),
            ScheduleRead::Firing(ids) => {
                // A read stops at its size limit, so some records may need another.
                let mut unread = Vec::new();
                for id in ids {
                    let at = self.by_id.get(&id).map(|schedule| schedule.group_log);
                    match at.and_then(|at| found.remove(&at)) {
                        Some(found) => {
                            let record = log::read_schedule(found).map(|(_, record)| record);
                            self.prepare(core, &id, record.as_ref());
                        }
                        None => unread.push(id),
                    }
                }
                self.read_firing(core, unread);
                self.send(core);
            }
        }
    }

    /// Builds the batch of a schedule that is firing. `record` is `None` if it could not be read.
    fn prepare(&mut self, core: &Core, id: &ScheduleId, record: Option<&Record>) {
        let Some(schedule) = self.by_id.get_mut(id) else {
            return;
        };
        let recurring = schedule.recurring.as_ref();
        schedule.progress.run = recurring.and(record).map(|record| RecurringRun {
            owner: owner_of(record),
            payload_bytes: record.value.as_ref().map_or(0, |it| it.len() as u64),
        });
        // The schedule itself has shown that its add took effect, so the stream's record needs no stamp.
        let tag = record
            .and_then(JobTag::of)
            .map(|tag| JobTag { stamp: None, ..tag });
        schedule.progress.is_job = tag.is_some();
        let header = tag.as_ref().map(JobTag::encode);
        let header = header.as_deref().unwrap_or(id.as_bytes());
        let job = tag.unwrap_or_else(|| JobTag::named(id.clone()));
        schedule.progress.job = recurring.is_none().then_some(job);
        match record.and_then(|record| dated(record, header, core.wall(), recurring).ok()) {
            Some(batch) => schedule.progress.batch = Some(batch),
            // Later records pass it, because it may be damaged for good.
            None => {
                self.firing.unsent.retain(|unsent| unsent != id);
                self.wait_until(id, core.wall().plus(limits::FIRE_AGAIN_MS));
            }
        }
    }

    pub(super) fn recurring_run(&self, id: &ScheduleId) -> Option<&RecurringRun> {
        self.by_id.get(id)?.progress.run.as_ref()
    }

    /// Appends the records that are ready, earliest first. A record that is not ready blocks all later records.
    pub(super) fn send(&mut self, core: &mut Core) {
        let durable = match core.options.fire {
            CommitWhen::Flushed => core.flushed,
            CommitWhen::Written => core.committed(),
        };
        while let Some(id) = self.firing.unsent.front()
            && let Some(schedule) = self.by_id.get_mut(id)
            && schedule.progress.needs <= durable
            && let Some(batch) = schedule.progress.batch.take()
            && let Some(id) = self.firing.unsent.pop_front()
        {
            core.effects.push(Effect::Append { id, batch });
        }
    }

    /// Handles the result of an append.
    pub(super) fn appended(
        &mut self,
        core: &mut Core,
        id: ScheduleId,
        outcome: Result<Offset, AppendRefused>,
    ) {
        match outcome {
            Ok(_) => {
                self.finish_append(core, id);
                self.fire(core);
            }
            // The groups are reopened after this failure, and recovery then looks for the record.
            Err(AppendRefused::OutcomeUnknown) => core.queue.is_in_doubt = true,
            Err(_) => self.back_off(core, &id),
        }
    }

    /// Logs that a schedule's record is in the stream.
    pub(super) fn finish_append(&mut self, core: &mut Core, id: ScheduleId) {
        if let Some(due) = self.next_run(&id) {
            self.commit(core, id.clone(), &ScheduleChange::Advanced { due });
            self.wait_until(&id, due.max(core.wall().plus(limits::RUN_PAUSE_MS)));
        } else if self.by_id.get(&id).is_some_and(|it| it.progress.is_job) {
            self.commit(core, id, &ScheduleChange::Cancelled);
        } else {
            let at = core.now();
            self.commit(core, id, &ScheduleChange::Fired { at });
            self.shelve_fired(core);
        }
    }

    /// Puts a refused schedule back in its place, with those that have not been sent, and pauses all appends. Later
    /// records would otherwise pass it.
    fn back_off(&mut self, core: &mut Core, refused: &ScheduleId) {
        self.make_pending(refused);
        for id in std::mem::take(&mut self.firing.unsent) {
            self.make_pending(&id);
        }
        core.reads
            .retain(|_, read| !matches!(read, Reading::Schedule(ScheduleRead::Firing(_))));
        if !std::mem::replace(&mut self.is_backing_off, true) {
            core.set_timer(core.now().plus(limits::FIRE_AGAIN_MS), Timer::Schedules);
        }
    }

    fn commit(&mut self, core: &mut Core, id: ScheduleId, planned: &ScheduleChange) {
        let at = core.group_log.push_planned(
            core.moment.wall,
            id.as_bytes(),
            planned,
            &mut core.effects,
        );
        self.apply(id, planned, at);
    }

    fn wait_until(&mut self, id: &ScheduleId, due: TimeMs) {
        let Some(schedule) = self.by_id.get_mut(id) else {
            return;
        };
        schedule.progress = Progress::default();
        schedule.data_end = None;
        self.due
            .remove(&(schedule.due, schedule.group_log, id.clone()));
        schedule.due = due;
        self.firing.remove(id);
        self.due
            .insert((schedule.due, schedule.group_log, id.clone()));
    }

    /// Applies a change that is, or will be, at offset `group_log` of the group log.
    pub(super) fn apply(&mut self, id: ScheduleId, planned: &ScheduleChange, group_log: u64) {
        match planned {
            ScheduleChange::Advanced { due } => {
                if let Some(recurring) =
                    self.by_id.get_mut(&id).and_then(|it| it.recurring.as_mut())
                {
                    recurring.run = *due;
                }
                self.wait_until(&id, *due);
            }
            ScheduleChange::Scheduled { due, batch, cron } => {
                self.reserved.remove(&id);
                let schedule = Schedule {
                    due: *due,
                    bytes: batch.len() as u64,
                    group_log,
                    data_end: None,
                    recurring: cron.clone().map(|cron| Recurring { cron, run: *due }),
                    progress: Progress::default(),
                };
                self.insert(id, schedule);
            }
            ScheduleChange::Unshelved {
                shelf,
                position,
                due,
                record,
                bytes,
            } => {
                self.shelved.waiting.remove(*shelf, *position, *bytes);
                let schedule = Schedule {
                    due: *due,
                    bytes: *bytes,
                    group_log: *record,
                    data_end: None,
                    recurring: None,
                    progress: Progress::default(),
                };
                self.insert(id, schedule);
            }
            ScheduleChange::Firing { data_end } => {
                if let Some(schedule) = self.by_id.get_mut(&id) {
                    // Keep the lowest log end of all attempts. Recovery searches from there, and the first attempt may
                    // already have appended the record.
                    let first = schedule.data_end.get_or_insert(*data_end);
                    *first = (*first).min(*data_end);
                    self.due
                        .remove(&(schedule.due, schedule.group_log, id.clone()));
                    self.firing.insert(id, schedule.bytes);
                }
            }
            ScheduleChange::Fired { at } => {
                self.remove(&id);
                self.fired_order.insert((*at, id.clone()));
                self.fired.insert(id, *at);
                self.forget_fired(*at);
            }
            ScheduleChange::Cancelled => self.remove(&id),
        }
    }

    fn insert(&mut self, id: ScheduleId, schedule: Schedule) {
        self.remove(&id);
        self.bytes += schedule.bytes;
        self.recurring += usize::from(schedule.recurring.is_some());
        if schedule.data_end.is_some() {
            self.firing.insert(id.clone(), schedule.bytes);
        } else {
            self.due
                .insert((schedule.due, schedule.group_log, id.clone()));
        }
        self.by_id.insert(id, schedule);
    }

    fn remove(&mut self, id: &ScheduleId) {
        if let Some(schedule) = self.by_id.remove(id) {
            self.bytes -= schedule.bytes;
            self.recurring -= usize::from(schedule.recurring.is_some());
            self.firing.remove(id);
            self.due
                .remove(&(schedule.due, schedule.group_log, id.clone()));
        }
    }

    fn forget_fired(&mut self, now: TimeMs) {
        while let Some((at, _)) = self.fired_order.first()
            && (now.since(*at) > limits::FIRED_MS || self.fired_order.len() > limits::FIRED_MAX)
            && let Some((_, id)) = self.fired_order.pop_first()
        {
            self.fired.remove(&id);
        }
    }

    /// The schedules whose append began but was not confirmed.
    pub(super) fn in_doubt(&self) -> Vec<InDoubt> {
        let firing = self.by_id.iter();
        firing
            .filter_map(|(id, schedule)| {
                let from = Offset(schedule.data_end?);
                Some(InDoubt {
                    id: id.clone(),
                    from,
                })
            })
            .collect()
    }

    /// Makes a schedule due again, because its record is not in the stream.
    pub(super) fn make_pending(&mut self, id: &ScheduleId) {
        if let Some(schedule) = self.by_id.get(id) {
            self.wait_until(id, schedule.due);
        }
    }

    pub(super) fn group_log_refs(&self, refs: &mut BTreeSet<u64>) {
        refs.extend(self.by_id.values().map(|schedule| schedule.group_log));
        refs.extend(self.shelved.offsets());
    }

    /// The state of each schedule as one group log record.
    pub(super) fn encode(&self, states: &mut Vec<(Bytes, Writer)>) {
        let mut ordered: Vec<(&ScheduleId, &Schedule)> = self.by_id.iter().collect();
        ordered.sort_unstable_by_key(|(_, schedule)| schedule.group_log);
        for (id, schedule) in ordered {
            let mut out = Writer::of(kind::SCHEDULE);
            out.number(schedule.due.0);
            out.number(schedule.bytes);
            out.number(schedule.group_log);
            out.number(schedule.data_end.map_or(0, |end| end + 1));
            if let Some(recurring) = &schedule.recurring {
                out.number(recurring.run.0);
                recurring.cron.encode(&mut out);
            }
            states.push((Bytes::copy_from_slice(id.as_bytes()), out));
        }
        for (id, at) in &self.fired {
            let mut out = Writer::of(kind::SCHEDULE);
            out.number(at.0);
            states.push((Bytes::copy_from_slice(id.as_bytes()), out));
        }
        self.shelved.encode(states);
    }

    /// Returns `None` if the record is malformed.
    pub(super) fn decode(&mut self, id: ScheduleId, mut fields: Fields) -> Option<()> {
        let at = TimeMs(fields.number()?);
        if fields.is_empty() {
            self.fired_order.insert((at, id.clone()));
            self.fired.insert(id, at);
            return Some(());
        }
        let schedule = Schedule {
            due: at,
            bytes: fields.number()?,
            group_log: fields.number()?,
            data_end: fields.number()?.checked_sub(1),
            recurring: if fields.is_empty() {
                None
            } else {
                Some(Recurring {
                    run: TimeMs(fields.number()?),
                    cron: Arc::new(Cron::decode(&mut fields)?),
                })
            },
            progress: Progress::default(),
        };
        self.insert(id, schedule);
        Some(())
    }
}

fn want(group_log: u64) -> RecordToRead {
    RecordToRead {
        place: LogKind::Group,
        at: Offset(group_log),
    }
}

/// Counts the leading records that are sure to fit in one read, given their sizes. A read returns at least one.
fn count_in_one_read(sizes: impl Iterator<Item = u64>) -> usize {
    // A record's id and its other fields take less than this.
    const OVERHEAD: u64 = 1024;
    let mut total = 0;
    let fitting = sizes.enumerate().take_while(|(index, bytes)| {
        total += bytes + OVERHEAD;
        *index == 0 || total <= limits::READ_BYTES as u64
    });
    fitting.count()
}

/// Builds the batch to append: the record with the current time, and the schedule's id or the job's tag as its first header.
fn dated(
    record: &Record,
    first_header: &[u8],
    now: TimeMs,
    recurring: Option<&Recurring>,
) -> Result<BytesMut, BuildRefused> {
    let run = recurring.map(|recurring| recurring.run.0.to_string());
    let own: Vec<(Bytes, Option<Bytes>)> = users_headers(record).collect();
    let mut headers: Vec<(&[u8], Option<&[u8]>)> = vec![(SCHEDULE_HEADER, Some(first_header))];
    headers.extend(
        own.iter()
            .map(|(key, value)| (key.as_ref(), value.as_deref())),
    );
    headers.extend(run.as_ref().map(|run| (RUN_HEADER, Some(run.as_bytes()))));
    let mut builder = BatchBuilder::new(BatchOptions {
        internal: true,
        ..BatchOptions::default()
    });
    builder.push(
        i64::try_from(now.0).unwrap_or(i64::MAX),
        record.key.as_deref(),
        record.value.as_deref(),
        &headers,
    )?;
    builder.finish()
}

/// The id of the schedule that appended this stream record, or `None` if the record was not scheduled.
pub fn schedule_of(record: &Record) -> Option<Bytes> {
    if let Some(tag) = JobTag::of(record) {
        return tag.id.map(|id| Bytes::copy_from_slice(id.as_bytes()));
    }
    let (key, value) = record.internal.iter().next()?;
    (key == SCHEDULE_HEADER).then_some(value).flatten()
}

/// The principal that added a record which still waits. It stands where the appended record has the schedule's id.
pub fn owner_of(waiting: &Record) -> Option<String> {
    match JobTag::of(waiting) {
        Some(tag) => Some(tag.owner.as_ref().to_owned()),
        None => String::from_utf8(schedule_of(waiting)?.into()).ok(),
    }
}
