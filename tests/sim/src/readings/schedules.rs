//! Single and recurring schedules under a wall clock that jumps. The stream must get each record and each run
//! exactly once, and in order.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use felix_engine::groups::{
    Cron, Effect, GroupOptions, GroupReply, GroupRequest, Groups, Input, LiveRecords, Moment,
    ReadId, RecordRead, RecordToRead, Replay, ScheduleId, Ticket, limits, schedule_of,
};
use felix_engine::{self as engine, AckWhen, Append, CommitWhen, Draft, ProducerTable, Shard};
use felix_journal::LogReader;
use felix_model::{MissedRuns, Offset, Record, Records, Recurrence, TimeMs};

use super::Twin;
use super::groups::{Needed, found, group_log_input};
use super::life::Reading;
use super::machine::{Machine, Opened, batch_of, number_of, records, store};
use crate::check::Check;
use crate::plan::Mode;
use crate::pool::{Pool, Report};

const HOUR_MS: i64 = 3_600_000;

/// The recurring schedule: its number, its expression and the time between its runs.
const RECURRING: u64 = 0;
const CRON: &str = "*/20 * * * *";
const PERIOD_MS: usize = 1_200_000;

/// The first bytes of the group log record that takes a job off its shelf.
const UNSHELVED: [u8; 2] = [1, 25];

#[derive(Default)]
pub(super) struct Schedules {
    serving: Option<Serving>,
    pools: Vec<Pool>,
    /// The wall clock's lead over the machine's clock: its current value and its highest so far.
    ahead_ms: u64,
    ahead_ms_max: u64,
    /// The latest time that the wall clock has shown.
    latest: TimeMs,
    /// By number, which is also the value of the record.
    schedules: BTreeMap<u64, Schedule>,
    asked: BTreeMap<Ticket, u64>,
    /// The number of schedules at the last failed read. Any of those may have been unreadable, and passed by later ones.
    passable: u64,
}

struct Serving {
    groups: Groups,
    shard: Shard,
    data: LogReader,
    group_log: LogReader,
    reads: VecDeque<(ReadId, Vec<RecordToRead>)>,
    appends: BTreeMap<engine::Ticket, ScheduleId>,
    flushed: Offset,
    /// The records that the next compaction keeps, and how far the group log must be flushed before it.
    keeping: Option<(LiveRecords, Offset)>,
}

struct Schedule {
    due: TimeMs,
    state: State,
    /// The single schedules that were confirmed before this one was sent, and are due no later.
    follows: Vec<u64>,
}

/// The client's view of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The client resends the request until it gets an answer.
    Unanswered,
    Scheduled,
    /// A cancellation has no answer, so the record may or may not come.
    Cancelling,
    Cancelled,
}

impl Reading for Schedules {
    const LANES: &'static [&'static str] = &["data", "group"];

    fn new(_: &mut Machine) -> Self {
        let ahead_ms = 1_800_000_000_000;
        Self {
            ahead_ms,
            ahead_ms_max: ahead_ms,
            ..Self::default()
        }
    }

    fn open(&mut self, machine: &mut Machine, lanes: Vec<Opened>) -> Result<(), String> {
        let [data, group_log] = <[Opened; 2]>::try_from(lanes).map_err(|_| "not two logs")?;
        let mut options = GroupOptions::new(machine.commit_when());
        options.generation = group_log.generation;
        if machine.plan.mode == Mode::None {
            options.fire = CommitWhen::Written;
        }
        let mut replay = Replay::new(options);
        let all = || group_log.batches.iter().filter_map(|batch| batch.log());
        let checkpoints = all().enumerate().filter(|it| Replay::is_checkpoint(it.1));
        let newest = checkpoints.map(|(index, _)| index).max().unwrap_or(0);
        let forgets = machine.plan.is(Twin::ForgetUnshelved);
        all()
            .skip(newest)
            .filter(|batch| !(forgets && unshelves(batch)))
            .try_for_each(|batch| replay.batch(batch))
            .map_err(|refused| refused.to_string())?;
        let mut doubts = replay.in_doubt();
        machine.tally.duplicates += doubts.len() as u64;
        if machine.plan.is(Twin::FireAgain) {
            doubts.clear();
        } else if !machine.plan.is(Twin::AssumeFired) {
            doubts.retain(|doubt| {
                let mut later = records(&data.batches).filter(|it| it.offset >= doubt.from);
                later.any(|it| schedule_of(&it).is_some_and(|id| id == doubt.id.as_bytes()))
            });
        }
        let appended: Vec<_> = doubts.into_iter().map(|doubt| doubt.id).collect();
        let shard = data.shard(machine, ProducerTable::new(1));
        let moment = moment(machine, self.ahead_ms, &shard);
        let mut groups = replay.finish(moment, group_log.end, &appended);
        // Tiny shelves are filled, merged and emptied often. One run in four keeps the usual size.
        if let size @ 1.. = machine.plan.seed % 4 {
            groups.set_shelf_size(size as usize);
        }
        self.serving = Some(Serving {
            groups,
            flushed: group_log.end,
            keeping: None,
            shard,
            data: data.log,
            group_log: group_log.log,
            reads: VecDeque::new(),
            appends: BTreeMap::new(),
        });
        self.pools = vec![data.pool, group_log.pool];
        self.tell(machine, Input::Timeout);
        Ok(())
    }

    fn act(&mut self, machine: &mut Machine, ending: bool) {
        if ending {
            self.ahead_ms = self.ahead_ms_max;
        }
        match machine.random.below(40) {
            0..=9 => self.read(machine),
            10..=19 => self.tell(machine, Input::Timeout),
            20..=24 => self.resend(machine),
            _ if ending => {}
            25..=35 => self.add(machine),
            36 | 37 => self.cancel(machine),
            38 if machine.random.percent(40) => self.checkpoint_or_compact(machine),
            38 => {}
            _ => {
                let jump_ms = machine.random.pick([-HOUR_MS, -500, 500, HOUR_MS, HOUR_MS]);
                self.ahead_ms = self.ahead_ms.saturating_add_signed(jump_ms);
                self.ahead_ms_max = self.ahead_ms_max.max(self.ahead_ms);
            }
        }
    }

    fn handle_report(&mut self, machine: &mut Machine, lane: usize, report: Report) {
        if lane == 0 {
            self.tell_shard(machine, report.into());
        } else {
            if let (Report::Flushed(end), Some(serving)) = (&report, &mut self.serving) {
                serving.flushed = *end;
            }
            self.tell(machine, group_log_input(report));
        }
    }

    fn pools(&mut self) -> &mut [Pool] {
        &mut self.pools
    }

    fn has_failed(&self) -> bool {
        let serving = self.serving.as_ref();
        serving.is_some_and(|it| it.groups.is_stopped() || it.shard.is_poisoned())
    }

    fn stop(&mut self, machine: &mut Machine) {
        self.tell(machine, Input::Close);
    }

    fn gone(&mut self, _: &mut Machine) -> Vec<Pool> {
        self.serving = None;
        self.asked.clear();
        std::mem::take(&mut self.pools)
    }

    fn is_settled(&self) -> bool {
        let Some(Serving { groups, .. }) = &self.serving else {
            return false;
        };
        let mut schedules = self.schedules.values();
        // Anything sooner may be a retry or a missed run.
        let is_next_run = |due: TimeMs| due > self.latest.plus(limits::FIRE_AGAIN_MS);
        let recurring = u64::from(self.schedules.contains_key(&RECURRING));
        self.asked.is_empty()
            && schedules.all(|schedule| schedule.state != State::Unanswered)
            && groups.totals().schedules == recurring
            && (recurring == 0 || groups.next_schedule().is_some_and(is_next_run))
    }

    fn judge(&mut self, machine: &mut Machine) {
        let Some(serving) = &self.serving else {
            return;
        };
        let mut fired: BTreeMap<Option<u64>, Vec<Record>> = BTreeMap::new();
        for record in machine.read(&serving.data) {
            machine.tally.delivered += 1;
            fired.entry(number_of(&record)).or_default().push(record);
        }
        self.check_order(machine, &fired);
        for (number, Schedule { due, state, .. }) in &self.schedules {
            let records = fired.remove(&Some(*number)).unwrap_or_default();
            if *number == RECURRING {
                let next = serving.groups.next_schedule().unwrap_or_default();
                check_runs(machine, &records, *due..next);
                continue;
            }
            let count = records.len();
            let is_right = match state {
                State::Unanswered | State::Cancelling => count <= 1,
                State::Scheduled => count == 1,
                State::Cancelled => count == 0,
            };
            machine.findings.expect(is_right, Check::Schedule, || {
                format!("schedule {number} is {state:?} and fired {count} times")
            });
        }
    }
}

impl Schedules {
    fn check_order(&self, machine: &mut Machine, fired: &BTreeMap<Option<u64>, Vec<Record>>) {
        let offset = |number: u64| Some(fired.get(&Some(number))?.first()?.offset);
        for (number, schedule) in &self.schedules {
            let Some(own) = offset(*number) else {
                continue;
            };
            let mut earlier = schedule.follows.iter().filter(|it| **it >= self.passable);
            let passed = earlier.find(|it| offset(**it) > Some(own));
            machine
                .findings
                .expect(passed.is_none(), Check::Schedule, || {
                    format!("schedule {number} fired before {passed:?}, which was due earlier")
                });
        }
    }

    fn add(&mut self, machine: &mut Machine) {
        let number = self.schedules.len() as u64;
        let due = machine.now.plus(self.ahead_ms + machine.random.below(300));
        let earlier = (self.schedules.iter())
            .filter(|(number, it)| **number != RECURRING && it.state == State::Scheduled)
            .filter(|(_, it)| it.due <= due);
        let schedule = Schedule {
            due,
            state: State::Unanswered,
            follows: earlier.map(|(number, _)| *number).collect(),
        };
        self.schedules.insert(number, schedule);
        self.send(machine, number, due);
    }

    /// The group log gets a checkpoint, and later is compacted up to it.
    fn checkpoint_or_compact(&mut self, machine: &mut Machine) {
        let Some(serving) = &mut self.serving else {
            return;
        };
        let flushed = serving.flushed;
        if let Some((keeping, _)) = serving.keeping.take_if(|(_, until)| *until <= flushed)
            && let Some(group_log) = self.pools.get_mut(1)
        {
            machine.tally.trimmed += group_log.compact(keeping.from, true, &mut Needed(keeping));
            return;
        }
        self.tell(machine, Input::Checkpoint);
        if let Some(serving) = &mut self.serving {
            let groups = &serving.groups;
            serving.keeping = Some((groups.keeping(), groups.group_log_end()));
        }
    }

    fn resend(&mut self, machine: &mut Machine) {
        let unanswered = self.schedules.iter().find(|(number, schedule)| {
            schedule.state == State::Unanswered && !self.asked.values().any(|it| it == *number)
        });
        if let Some((number, due)) = unanswered.map(|(number, it)| (*number, it.due)) {
            self.send(machine, number, due);
        }
    }

    fn send(&mut self, machine: &mut Machine, number: u64, due: TimeMs) {
        let batch = batch_of(number).freeze();
        self.ask(machine, number, |id| {
            if number != RECURRING {
                return Some(GroupRequest::Schedule { id, due, batch });
            }
            let mut recurrence = Recurrence::new(CRON);
            recurrence.missed = MissedRuns::All;
            let cron = Arc::new(Cron::new(recurrence).ok()?);
            Some(GroupRequest::Recur { id, cron, batch })
        });
    }

    fn cancel(&mut self, machine: &mut Machine) {
        let number = (self.schedules.len() as u64).saturating_sub(machine.random.between(1, 8));
        if let Some(schedule) = self.schedules.get_mut(&number)
            && schedule.state == State::Scheduled
            && number != RECURRING
        {
            schedule.state = State::Cancelling;
            self.ask(machine, number, |id| Some(GroupRequest::Cancel { id }));
        }
    }

    fn ask(
        &mut self,
        machine: &mut Machine,
        number: u64,
        request: impl FnOnce(ScheduleId) -> Option<GroupRequest>,
    ) {
        let id = ScheduleId::new(number.to_string().as_bytes());
        if let Some(ask) = id.ok().and_then(request) {
            let ticket = Ticket(machine.instant());
            machine.tally.sent += 1;
            self.asked.insert(ticket, number);
            self.tell(
                machine,
                Input::Ask {
                    ticket,
                    request: ask,
                },
            );
        }
    }

    fn answered(&mut self, machine: &mut Machine, ticket: Ticket, answer: &GroupReply) {
        let number = self.asked.remove(&ticket);
        machine
            .transcript
            .say(format_args!("schedule {number:?}: {answer:?}"));
        let Some(schedule) = number.and_then(|number| self.schedules.get_mut(&number)) else {
            return;
        };
        if let GroupReply::Scheduled { due, .. } = answer {
            machine.tally.acked += 1;
            schedule.state = State::Scheduled;
            if number == Some(RECURRING) {
                schedule.due = *due;
            }
        } else if let GroupReply::Cancelled { existed } = answer {
            schedule.state = if *existed {
                State::Cancelled
            } else {
                State::Scheduled
            };
        }
    }

    fn read(&mut self, machine: &mut Machine) {
        if let Some(serving) = &mut self.serving
            && let Some((read, wants)) = serving.reads.pop_front()
        {
            let find = |want| (want, found(&serving.data, &serving.group_log, want));
            let found: Vec<_> = wants.into_iter().map(find).collect();
            if found
                .iter()
                .any(|(_, it)| matches!(it, RecordRead::Unreadable))
            {
                machine.transcript.say(format_args!("a read failed"));
                self.passable = self.schedules.len() as u64;
            }
            self.tell(machine, Input::Read { read, found });
        }
    }

    fn tell(&mut self, machine: &mut Machine, input: Input) {
        let mut effects = Vec::new();
        if let Some(Serving { groups, shard, .. }) = &mut self.serving {
            let moment = moment(machine, self.ahead_ms, shard);
            self.latest = self.latest.max(moment.wall);
            groups.handle(moment, input, &mut effects);
            groups.finish(&mut effects);
        }
        let mut appends = Vec::new();
        for effect in effects {
            let (Some(serving), [_, group_log]) = (&mut self.serving, self.pools.as_mut_slice())
            else {
                return;
            };
            match effect {
                Effect::Write { batch, .. } => group_log.push(batch),
                Effect::Read { read, wants, .. } => serving.reads.push_back((read, wants)),
                Effect::Append { id, batch } => {
                    let ticket = engine::Ticket(machine.instant());
                    serving.appends.insert(ticket, id);
                    appends.extend(Draft::from_log(batch).map(|batch| Append {
                        ticket,
                        batch,
                        expected: None,
                        producer: None,
                        ack: AckWhen::Committed,
                    }));
                }
                Effect::Answer { ticket, answer } => self.answered(machine, ticket, &answer),
                Effect::Feed { .. }
                | Effect::Pull { .. }
                | Effect::Unfeed { .. }
                | Effect::AppendJobs { .. }
                | Effect::Closed => {}
            }
        }
        // A refusal comes back at once, and its writes must follow those above.
        for append in appends {
            self.tell_shard(machine, engine::Input::Append(append));
        }
    }

    fn tell_shard(&mut self, machine: &mut Machine, input: engine::Input) {
        let mut effects = Vec::new();
        if let Some(serving) = &mut self.serving {
            serving.shard.handle(machine.now, input, &mut effects);
        }
        for effect in effects {
            store(&mut self.pools, &effect);
            if let engine::Effect::Reply { ticket, outcome } = effect
                && let Some(serving) = &mut self.serving
                && let Some(id) = serving.appends.remove(&ticket)
            {
                let outcome = outcome.map(|it| it.base().unwrap_or_default());
                self.tell(machine, Input::Appended { id, outcome });
            }
        }
    }
}

fn unshelves(batch: &bytes::Bytes) -> bool {
    let mut records = Records::new(batch).into_iter().flatten().flatten();
    records.any(|record| record.value.is_some_and(|it| it.starts_with(&UNSHELVED)))
}

fn moment(machine: &Machine, ahead_ms: u64, shard: &Shard) -> Moment {
    Moment {
        now: machine.now,
        wall: machine.now.plus(ahead_ms),
        start: shard.start(),
        tail: shard.committed(),
        visible_end: shard.visible_end(),
    }
}

/// Checks that every run in `due` fired once, in order. Earlier runs may have fired before the client had its answer.
fn check_runs(machine: &mut Machine, records: &[Record], due: std::ops::Range<TimeMs>) {
    let run = |record: &Record| {
        let (_, time) = record.internal.iter().last()?;
        std::str::from_utf8(&time?).ok()?.parse::<u64>().ok()
    };
    let runs: Vec<_> = records.iter().filter_map(run).collect();
    let first = runs
        .first()
        .map_or(due.start.0, |run| due.start.0.min(*run));
    let is_right = (first..due.end.0)
        .step_by(PERIOD_MS)
        .eq(runs.iter().copied());
    machine.findings.expect(is_right, Check::Schedule, || {
        format!("the runs in {due:?} were {runs:?}")
    });
}
