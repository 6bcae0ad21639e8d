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

mod recurring;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_model::batch::BuildRefused;
use felix_model::{BatchBuilder, BatchOptions, Offset, Record, TimeMs};

use self::recurring::{RUN_HEADER, Recurring};
use super::core::{Core, Reading};
use super::cron::Cron;
use super::io::{Effect, Found, LogKind, Want};
use super::limits;
use super::log::{Fields, Planned, Writer, kind};
use super::request::{Answer, GroupRefused, ScheduleId, ScheduleView, Ticket};
use crate::options::CommitWhen;
use crate::refused::AppendRefused;

/// The header that holds a scheduled record's schedule id.
pub const SCHEDULE_HEADER: &[u8] = b"s";

/// Every scheduled record of a shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedules {
    /// Whether appends are paused because the stream is full.
    pub(super) is_paused: bool,
    by_id: BTreeMap<ScheduleId, Schedule>,
    /// Pending schedules, in the order in which they will be appended.
    due: BTreeSet<(TimeMs, u64, ScheduleId)>,
    /// Schedules whose records are being appended.
    firing: BTreeSet<ScheduleId>,
    bytes: u64,
    /// The ids of the schedules whose records were appended recently. Their age is measured by the monotonic clock, so
    /// that a jump of the wall clock cannot make a repeated request look new.
    fired: BTreeMap<ScheduleId, TimeMs>,
    fired_order: BTreeSet<(TimeMs, ScheduleId)>,
    order: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Schedule {
    due: TimeMs,
    order: u64,
    bytes: u64,
    /// The offset of its record in the group log.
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
    batch: Option<BytesMut>,
    sent: bool,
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
        self.by_id.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_firing(&self) -> bool {
        !self.firing.is_empty()
    }

    /// The next due time, or `None` while too many appends are in flight.
    pub(super) fn next_due(&self) -> Option<TimeMs> {
        if self.firing.len() >= limits::FIRING_MAX {
            return None;
        }
        self.due.first().map(|(due, ..)| *due)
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
        self.forget_fired(core.now());
        if let Some(schedule) = self.by_id.get(&id) {
            let due = schedule.due;
            return core.answer(
                ticket,
                Answer::Scheduled {
                    due,
                    created: false,
                },
            );
        }
        if let Some(&fired) = self.fired.get(&id) {
            let due = TimeMs(now.0.saturating_sub(core.now().since(fired)));
            return core.answer(
                ticket,
                Answer::Scheduled {
                    due,
                    created: false,
                },
            );
        }
        if let Err(refused) = self.admit(&id, now, due, batch.len() as u64) {
            return core.answer(ticket, Answer::Refused(refused));
        }
        self.commit(
            core,
            id,
            &Planned::Scheduled {
                due,
                batch,
                cron: None,
            },
        );
        core.answer(ticket, Answer::Scheduled { due, created: true });
        self.fire(core);
    }

    fn admit(
        &self,
        id: &ScheduleId,
        now: TimeMs,
        due: TimeMs,
        bytes: u64,
    ) -> Result<(), GroupRefused> {
        let ahead_ms = due.since(now);
        let limit_ms = limits::SCHEDULE_MS_MAX;
        if ahead_ms > limit_ms {
            return Err(GroupRefused::TooFarAhead { ahead_ms, limit_ms });
        }
        self.check_room(id, bytes)
    }

    /// Checks that a schedule fits the shard's limits. An existing schedule with the same id does not count, because it
    /// would be replaced.
    fn check_room(&self, id: &ScheduleId, bytes: u64) -> Result<(), GroupRefused> {
        let replaced = self.by_id.get(id).map(|schedule| schedule.bytes);
        let count = self.by_id.len() - usize::from(replaced.is_some());
        if count >= limits::SCHEDULES_MAX
            || self.bytes - replaced.unwrap_or(0) + bytes > limits::SCHEDULE_BYTES_MAX
        {
            let bytes = self.bytes;
            return Err(GroupRefused::TooManySchedules { count, bytes });
        }
        Ok(())
    }

    pub(super) fn cancel(&mut self, core: &mut Core, ticket: Ticket, id: &ScheduleId) {
        let answer = match self.by_id.get(id) {
            None => Answer::Cancelled { existed: false },
            Some(schedule) if schedule.data_end.is_some() => {
                Answer::Refused(match schedule.recurring {
                    Some(_) => GroupRefused::RunInProgress,
                    None => GroupRefused::BeingAppended,
                })
            }
            Some(_) => {
                self.commit(core, id.clone(), &Planned::Cancelled);
                Answer::Cancelled { existed: true }
            }
        };
        core.answer(ticket, answer);
    }

    pub(super) fn list(
        &self,
        core: &mut Core,
        ticket: Ticket,
        after: Option<(TimeMs, u64)>,
        limit: u32,
        records: bool,
    ) {
        let limit = limit.clamp(1, limits::PAGE_MAX) as usize;
        // A recurring schedule stays listed during a run.
        let mut listed: Vec<_> = self
            .by_id
            .iter()
            .filter(|(_, it)| it.data_end.is_none() || it.recurring.is_some())
            .map(|(id, it)| (it.due, it.order, id.clone()))
            .collect();
        listed.sort_unstable();
        let mut left = listed
            .iter()
            .filter(|(due, order, _)| after.is_none_or(|after| (*due, *order) > after));
        let page: Vec<(ScheduleView, Want)> = left
            .by_ref()
            .filter_map(|(due, order, id)| {
                let schedule = self.by_id.get(id)?;
                let view = ScheduleView {
                    id: id.clone(),
                    due: *due,
                    order: *order,
                    bytes: schedule.bytes,
                    record: None,
                };
                let want = Want {
                    place: LogKind::Group,
                    at: Offset(schedule.group_log),
                };
                Some((view, want))
            })
            .take(limit)
            .collect();
        let more = left.next().is_some();
        if !records || page.is_empty() {
            let schedules = page.into_iter().map(|(view, _)| view).collect();
            return core.answer(ticket, Answer::Schedules { schedules, more });
        }
        let wants = page.iter().map(|(_, want)| *want).collect();
        let reading = Reading::Schedules {
            ticket,
            schedules: page,
            more,
        };
        core.read(reading, wants);
    }

    /// Starts to append the schedules that are due, earliest first.
    pub(super) fn fire(&mut self, core: &mut Core) {
        while !self.is_paused
            && self.firing.len() < limits::FIRING_MAX
            && let Some((due, ..)) = self.due.first()
            && *due <= core.wall()
            && let Some((_, _, id)) = self.due.pop_first()
        {
            if !self.catch_up(core, &id) {
                continue;
            }
            // Use the committed mark if it is ahead of `tail`. An open transaction holds `tail` back, so an earlier
            // run's record may lie beyond `tail`. Recovery must not mistake that record for this run's.
            let data_end = core.moment.tail.max(core.stream_committed).0;
            self.commit(core, id.clone(), &Planned::Firing { data_end });
            let needs = core.group_log.end();
            if let Some(schedule) = self.by_id.get_mut(&id) {
                schedule.progress.needs = needs;
                let want = Want {
                    place: LogKind::Group,
                    at: Offset(schedule.group_log),
                };
                core.read(Reading::Schedule(id), vec![want]);
            }
        }
    }

    /// Handles the result of reading a due schedule's record.
    pub(super) fn was_read(&mut self, core: &mut Core, id: &ScheduleId, found: Option<Found>) {
        let Some(schedule) = self.by_id.get_mut(id) else {
            return;
        };
        let batch = match found {
            Some(Found::Record(record)) => {
                dated(&record, id, core.wall(), schedule.recurring.as_ref()).ok()
            }
            Some(Found::Nothing | Found::Unreadable) | None => None,
        };
        match batch {
            Some(batch) => schedule.progress.batch = Some(batch),
            None => return self.again(core, id),
        }
        self.send(core);
    }

    /// Appends the records that are ready, earliest first. A record that is not ready blocks all later records.
    pub(super) fn send(&mut self, core: &mut Core) {
        let durable = match core.options.fire {
            CommitWhen::Flushed => core.flushed,
            CommitWhen::Written => core.committed(),
        };
        let mut order: Vec<(TimeMs, u64, ScheduleId)> = self
            .firing
            .iter()
            .filter_map(|id| {
                let schedule = self.by_id.get(id)?;
                Some((schedule.due, schedule.order, id.clone()))
            })
            .collect();
        order.sort_unstable();
        for (_, _, id) in order {
            let Some(schedule) = self.by_id.get_mut(&id) else {
                continue;
            };
            if schedule.progress.sent {
                continue;
            }
            if schedule.progress.needs > durable {
                return;
            }
            let Some(batch) = schedule.progress.batch.take() else {
                return;
            };
            schedule.progress.sent = true;
            core.effects.push(Effect::Append { id, batch });
        }
    }

    /// Handles the result of an append.
    pub(super) fn appended(
        &mut self,
        core: &mut Core,
        id: ScheduleId,
        outcome: Result<(), AppendRefused>,
    ) {
        match outcome {
            Ok(()) => {
                if let Some(due) = self.next_run(&id) {
                    self.commit(core, id.clone(), &Planned::Advanced { due });
                    self.wait_until(&id, due.max(core.wall().plus(limits::RUN_PAUSE_MS)));
                } else {
                    let at = core.now();
                    self.commit(core, id, &Planned::Fired { at });
                }
                self.fire(core);
            }
            // The groups are reopened after this failure, and recovery then looks for the record.
            Err(AppendRefused::OutcomeUnknown) => {}
            Err(_) => self.again(core, &id),
        }
    }

    /// Tries an append again a little later.
    fn again(&mut self, core: &Core, id: &ScheduleId) {
        self.wait_until(id, core.wall().plus(limits::FIRE_AGAIN_MS));
    }

    fn commit(&mut self, core: &mut Core, id: ScheduleId, planned: &Planned) {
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
        self.due.remove(&(schedule.due, schedule.order, id.clone()));
        schedule.due = due;
        self.firing.remove(id);
        self.due.insert((schedule.due, schedule.order, id.clone()));
    }

    /// Applies a change that is, or will be, at offset `group_log` of the group log.
    pub(super) fn apply(&mut self, id: ScheduleId, planned: &Planned, group_log: u64) {
        match planned {
            Planned::Advanced { due } => {
                if let Some(recurring) =
                    self.by_id.get_mut(&id).and_then(|it| it.recurring.as_mut())
                {
                    recurring.run = *due;
                }
                self.wait_until(&id, *due);
            }
            Planned::Scheduled { due, batch, cron } => {
                self.order += 1;
                let schedule = Schedule {
                    due: *due,
                    order: self.order,
                    bytes: batch.len() as u64,
                    group_log,
                    data_end: None,
                    recurring: cron.clone().map(|cron| Recurring { cron, run: *due }),
                    progress: Progress::default(),
                };
                self.insert(id, schedule);
            }
            Planned::Firing { data_end } => {
                if let Some(schedule) = self.by_id.get_mut(&id) {
                    // Keep the lowest log end of all attempts. Recovery searches from there, and the first attempt may
                    // already have appended the record.
                    let first = schedule.data_end.get_or_insert(*data_end);
                    *first = (*first).min(*data_end);
                    self.due.remove(&(schedule.due, schedule.order, id.clone()));
                    self.firing.insert(id);
                }
            }
            Planned::Fired { at } => {
                self.remove(&id);
                self.fired_order.insert((*at, id.clone()));
                self.fired.insert(id, *at);
                self.forget_fired(*at);
            }
            Planned::Cancelled => self.remove(&id),
        }
    }

    fn insert(&mut self, id: ScheduleId, schedule: Schedule) {
        self.remove(&id);
        self.bytes += schedule.bytes;
        if schedule.data_end.is_some() {
            self.firing.insert(id.clone());
        } else {
            self.due.insert((schedule.due, schedule.order, id.clone()));
        }
        self.by_id.insert(id, schedule);
    }

    fn remove(&mut self, id: &ScheduleId) {
        if let Some(schedule) = self.by_id.remove(id) {
            self.bytes -= schedule.bytes;
            self.firing.remove(id);
            self.due.remove(&(schedule.due, schedule.order, id.clone()));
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
    pub(super) fn not_found(&mut self, id: &ScheduleId) {
        if let Some(schedule) = self.by_id.get_mut(id) {
            schedule.data_end = None;
            schedule.progress = Progress::default();
            self.firing.remove(id);
            self.due.insert((schedule.due, schedule.order, id.clone()));
        }
    }

    pub(super) fn group_log_refs(&self, refs: &mut BTreeSet<u64>) {
        refs.extend(self.by_id.values().map(|schedule| schedule.group_log));
    }

    /// The state of each schedule as one group log record.
    pub(super) fn encode(&self, states: &mut Vec<(Bytes, Writer)>) {
        let mut ordered: Vec<(&ScheduleId, &Schedule)> = self.by_id.iter().collect();
        ordered.sort_unstable_by_key(|(_, schedule)| schedule.order);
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
    }

    /// Returns `None` if the record is malformed.
    pub(super) fn decode(&mut self, id: ScheduleId, mut fields: Fields) -> Option<()> {
        let at = TimeMs(fields.number()?);
        if fields.is_empty() {
            self.fired_order.insert((at, id.clone()));
            self.fired.insert(id, at);
            return Some(());
        }
        self.order += 1;
        let schedule = Schedule {
            due: at,
            order: self.order,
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

/// Builds the batch to append: the record with the current time, and the schedule's id as its first header.
fn dated(
    record: &Record,
    id: &ScheduleId,
    now: TimeMs,
    recurring: Option<&Recurring>,
) -> Result<BytesMut, BuildRefused> {
    let run = recurring.map(|recurring| recurring.run.0.to_string());
    let own: Vec<(Bytes, Option<Bytes>)> = record.headers.iter().collect();
    let mut headers: Vec<(&[u8], Option<&[u8]>)> = vec![(SCHEDULE_HEADER, Some(id.as_bytes()))];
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
    let (key, value) = record.internal.iter().next()?;
    (key == SCHEDULE_HEADER).then_some(value).flatten()
}
