//! Simulates a consumer group whose workers poll, ack, give records back, go silent and reconnect. Their answers
//! are checked against the group rules. Only the groups run in the engine; the simulator writes and reads the
//! stream's log directly.

mod workers;

use std::collections::{BTreeMap, VecDeque};

use felix_engine::WriteFailure;
use felix_engine::groups::{
    Effect, FeedId, GroupName, GroupOptions, GroupReply, GroupRequest, Groups, Input, LiveRecords,
    LogKind, Moment, ReadId, RecordRead, RecordToRead, Replay, Ticket,
};
use felix_journal::{Keep, LogReader};
use felix_model::{
    BatchBuilder, BatchHeader, BatchOptions, Generation, Offset, Record, TimeMs, patch,
};

use super::Twin;
use super::life::Reading;
use super::machine::{Machine, Opened};
use crate::check::Check;
use crate::history::group::{Aside, Checker, Settled};
use crate::pool::{Pool, Report};
use crate::world::batches;

/// The most deliveries of a record before it is set aside.
const ATTEMPTS_MAX: u32 = 3;

const WORKERS: u64 = 3;

/// Bytes read at a time for a group.
const PAGE_BYTES: usize = 2_048;

/// A shard's group and its workers.
pub(super) struct Workers {
    serving: Option<Serving>,
    checker: Checker,
    workers: Vec<Worker>,
    asked: BTreeMap<Ticket, Asked>,
    next_ticket: u64,
    /// Connection numbers stay unique across restarts.
    next_connection: u64,
}

struct Serving {
    groups: Groups,
    pools: Vec<Pool>,
    data: LogReader,
    group_log: LogReader,
    generation: Generation,
    /// The offset of the stream's next batch.
    next: Offset,
    /// The committed mark of the stream.
    tail: Offset,
    feeds: BTreeMap<FeedId, Feed>,
    reads: Vec<(ReadId, Vec<RecordToRead>)>,
    inbox: VecDeque<Input>,
    /// The records that compaction must keep, and the offset to which the group log must be committed first.
    keeping: Option<(LiveRecords, Offset)>,
    /// How far the group log was reported flushed. If it is replicated, a majority holds that much.
    flushed: Offset,
    has_failed: bool,
}

/// A cursor of the group in the stream.
struct Feed {
    position: Offset,
    is_pulled: bool,
    is_parked: bool,
}

struct Worker {
    connection: u64,
    is_polling: bool,
    /// The offset and attempt of each record that the worker holds.
    holds: Vec<(u64, u32)>,
}

enum Asked {
    Poll {
        worker: usize,
        asked: u64,
        at: TimeMs,
        visibility_ms: u64,
    },
    Ack(Vec<u64>),
    /// Any answer is acceptable.
    Other,
}

impl Reading for Workers {
    const LANES: &'static [&'static str] = &["data", "group"];

    fn new(_: &mut Machine) -> Self {
        let worker = |connection| Worker {
            connection,
            is_polling: false,
            holds: Vec::new(),
        };
        Self {
            serving: None,
            checker: Checker::new(ATTEMPTS_MAX),
            workers: (0..WORKERS).map(worker).collect(),
            asked: BTreeMap::new(),
            next_ticket: 0,
            next_connection: WORKERS,
        }
    }

    fn open(&mut self, machine: &mut Machine, group_logs: Vec<Opened>) -> Result<(), String> {
        let mut group_logs = group_logs.into_iter();
        let (Some(data), Some(group_log)) = (group_logs.next(), group_logs.next()) else {
            return Err("two logs are needed".to_owned());
        };
        let mut options = GroupOptions::new(machine.commit_when());
        options.attempts_max = ATTEMPTS_MAX;
        options.generation = group_log.generation;
        let mut replay = Replay::new(options);
        for log in group_log.batches.iter().filter_map(|batch| batch.log()) {
            replay.batch(log).map_err(|refused| refused.to_string())?;
        }
        let moment = Moment {
            now: clock(machine),
            wall: clock(machine),
            start: data.start,
            tail: data.end,
            visible_end: data.end,
        };
        // Recovery may also make unacknowledged writes visible.
        self.checker.appended(data.end.0);
        self.checker.restarted();
        self.serving = Some(Serving {
            groups: replay.finish(moment, group_log.end, &[]),
            data: data.log,
            group_log: group_log.log,
            generation: data.generation,
            next: data.end,
            tail: data.end,
            pools: vec![data.pool, group_log.pool],
            feeds: BTreeMap::new(),
            reads: Vec::new(),
            inbox: VecDeque::new(),
            keeping: None,
            flushed: Offset::ZERO,
            has_failed: false,
        });
        self.tell(machine, Input::Timeout);
        Ok(())
    }

    fn act(&mut self, machine: &mut Machine, ending: bool) {
        match machine.random.below(12) {
            0 | 1 if !ending => self.publish(machine),
            0..=2 => self.feed(machine),
            3 => self.read(),
            4 | 5 => {
                let input = self.serving.as_mut().and_then(|one| one.inbox.pop_front());
                if let Some(input) = input {
                    self.tell(machine, input);
                }
            }
            6 => {
                let due = self
                    .serving
                    .as_ref()
                    .and_then(|one| one.groups.next_timeout());
                if due.is_some_and(|due| due <= clock(machine)) {
                    self.tell(machine, Input::Timeout);
                }
            }
            7 if machine.random.percent(20) => self.checkpoint_or_compact(machine),
            _ => self.work(machine, ending),
        }
    }

    fn handle_report(&mut self, machine: &mut Machine, group_log: usize, report: Report) {
        let on_commit = machine.is_on_commit();
        let Some(serving) = &mut self.serving else {
            return;
        };
        if group_log == 1 {
            if let Report::Flushed(end) = report {
                serving.flushed = end;
            }
            self.tell(machine, group_log_input(report));
            if let Some(serving) = &mut self.serving {
                serving.has_failed |= serving.groups.is_stopped();
            }
            return;
        }
        match report {
            Report::Written(end) if !on_commit => serving.tail = serving.tail.max(end),
            Report::Flushed(end) => serving.tail = serving.tail.max(end),
            Report::Failed(from, why) => {
                serving.next = from;
                serving.has_failed |= why != WriteFailure::Full;
            }
            Report::Written(_) => {}
        }
        self.checker.appended(serving.tail.0);
    }

    fn pools(&mut self) -> &mut [Pool] {
        self.serving
            .as_mut()
            .map_or(&mut [], |serving| serving.pools.as_mut_slice())
    }

    fn has_failed(&self) -> bool {
        self.serving
            .as_ref()
            .is_some_and(|serving| serving.has_failed)
    }

    fn stop(&mut self, machine: &mut Machine) {
        self.tell(machine, Input::Close);
    }

    fn gone(&mut self, machine: &mut Machine) -> Vec<Pool> {
        for asked in std::mem::take(&mut self.asked).into_values() {
            if let Asked::Ack(offsets) = asked {
                for offset in offsets {
                    self.checker.acked(offset, Settled::Unknown, machine.now.0);
                }
            }
        }
        self.checker.restarted();
        for worker in &mut self.workers {
            worker.is_polling = false;
            worker.connection = self.next_connection;
            self.next_connection += 1;
            // Some workers keep their records and acknowledge them to the next leader.
            if machine.random.percent(50) {
                worker.holds.clear();
            }
        }
        self.serving
            .take()
            .map(|serving| serving.pools)
            .unwrap_or_default()
    }

    fn is_settled(&self) -> bool {
        let Some(serving) = &self.serving else {
            return true;
        };
        let totals = serving.groups.totals();
        self.asked.is_empty()
            && serving.tail == serving.next
            && (totals.groups == 1 || serving.tail == Offset::ZERO)
            && (totals.lag, totals.in_flight, totals.owed) == (0, 0, 0)
    }

    fn judge(&mut self, machine: &mut Machine) {
        let mut aside = Vec::new();
        let letters = GroupRequest::Letters {
            group: group(),
            after: None,
            limit: 1_000,
            payloads: false,
        };
        let mut effects = Vec::new();
        if let Some(serving) = &mut self.serving {
            let (ticket, moment) = (Ticket(self.next_ticket), serving.moment(machine));
            let input = Input::Ask {
                ticket,
                request: letters,
            };
            serving.groups.handle(moment, input, &mut effects);
            serving.groups.finish(&mut effects);
        }
        for effect in effects {
            if let Effect::Answer {
                answer: GroupReply::Letters { letters, .. },
                ..
            } = effect
            {
                aside.extend(letters.iter().map(|one| Aside {
                    offset: one.offset.0,
                    attempts: one.attempts,
                    at_ms: one.at.0,
                }));
            }
        }
        machine.tally.refused += aside.len() as u64;
        self.checker.finished(0, &aside);
        self.report(machine);
    }
}

impl Serving {
    fn moment(&self, machine: &Machine) -> Moment {
        Moment {
            now: clock(machine),
            wall: clock(machine),
            start: Offset::ZERO,
            tail: self.tail,
            visible_end: self.tail,
        }
    }
}

/// The groups' clock. It runs fast in the `EarlyLapse` twin.
fn clock(machine: &Machine) -> TimeMs {
    if machine.plan.is(Twin::EarlyLapse) {
        TimeMs(machine.now.0 * 4)
    } else {
        machine.now
    }
}

fn group() -> GroupName {
    #[expect(clippy::expect_used, reason = "a name of a few letters")]
    GroupName::new("workers").expect("a name")
}

impl Workers {
    fn report(&mut self, machine: &mut Machine) {
        for broken in self.checker.take() {
            machine.findings.report(Check::Group, broken.to_string());
        }
    }

    /// One turn of the groups.
    fn tell(&mut self, machine: &mut Machine, input: Input) {
        let Some(serving) = &mut self.serving else {
            return;
        };
        let mut effects = Vec::new();
        let moment = serving.moment(machine);
        serving.groups.handle(moment, input, &mut effects);
        serving.groups.finish(&mut effects);
        for effect in effects {
            self.perform(machine, effect);
        }
        self.report(machine);
    }

    fn perform(&mut self, machine: &mut Machine, effect: Effect) {
        let Some(serving) = &mut self.serving else {
            return;
        };
        match effect {
            Effect::Write { batch, .. } => {
                if let Some(group_log) = serving.pools.get_mut(1) {
                    group_log.push(batch);
                }
            }
            Effect::Feed { feed, from } => {
                let new = Feed {
                    position: from,
                    is_pulled: false,
                    is_parked: false,
                };
                serving.feeds.insert(feed, new);
            }
            Effect::Pull { feed } => {
                if let Some(feed) = serving.feeds.get_mut(&feed) {
                    feed.is_pulled = true;
                    feed.is_parked = false;
                }
            }
            Effect::Unfeed { feed } => {
                serving.feeds.remove(&feed);
            }
            Effect::Read { read, wants, .. } => serving.reads.push((read, wants)),
            // Nothing is scheduled here.
            Effect::Append { .. } | Effect::AppendJobs { .. } | Effect::Closed => {}
            Effect::Answer { ticket, answer } => self.answered(machine, ticket, answer),
        }
    }

    /// The group log gets a checkpoint, and later is compacted up to it.
    fn checkpoint_or_compact(&mut self, machine: &mut Machine) {
        let waiting = self.serving.as_mut().and_then(|one| one.keeping.take());
        let Some((keeping, until)) = waiting else {
            self.tell(machine, Input::Checkpoint);
            if let Some(serving) = &mut self.serving {
                let groups = &serving.groups;
                serving.keeping = Some((groups.keeping(), groups.group_log_end()));
            }
            return;
        };
        let Some(serving) = &mut self.serving else {
            return;
        };
        if serving.flushed < until {
            serving.keeping = Some((keeping, until));
            return;
        }
        let below = keeping.from;
        if let Some(group_log) = serving.pools.get_mut(1) {
            let rolls = machine.random.percent(70);
            let gone = group_log.compact(below, rolls, &mut Needed(keeping));
            machine.tally.trimmed += gone;
            machine
                .transcript
                .say(format_args!("group log compacted: {gone} records are gone"));
        }
    }

    fn publish(&mut self, machine: &mut Machine) {
        let count = machine.random.between(1, 4);
        let padding = machine.random.index(200);
        let time = i64::try_from(machine.now.0).unwrap_or(0);
        let Some(serving) = &mut self.serving else {
            return;
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..count {
            // A batch of four small records is within every limit.
            let _ = builder.push(time, None, Some(&vec![b'.'; padding]), &[]);
        }
        let Ok(mut log) = builder.finish() else {
            return;
        };
        patch(&mut log, serving.next, serving.generation);
        machine.tally.sent += count;
        serving.next = serving.next.plus(count);
        if let Some(data) = serving.pools.first_mut() {
            data.push(log.freeze());
        }
    }

    /// Gives each pulled cursor its next batches, or tells it that there are none.
    fn feed(&mut self, machine: &mut Machine) {
        let Some(serving) = &mut self.serving else {
            return;
        };
        let tail = serving.tail;
        for (id, feed) in &mut serving.feeds {
            if !feed.is_pulled {
                continue;
            }
            if feed.position >= tail {
                if !feed.is_parked {
                    feed.is_parked = true;
                    serving.inbox.push_back(Input::FeedParked { feed: *id });
                }
                continue;
            }
            machine.tally.pages += 1;
            let page = serving.data.read(feed.position, PAGE_BYTES, tail);
            let Some(page) = page.ok().and_then(|page| batches(page.batches)) else {
                // The page cannot be read now. A later step retries.
                continue;
            };
            feed.position = page.last().map_or(tail, |last| last.end);
            feed.is_pulled = false;
            serving.inbox.push_back(Input::Fed {
                feed: *id,
                batches: page,
            });
        }
    }

    fn read(&mut self) {
        let Some(serving) = &mut self.serving else {
            return;
        };
        let Some((read, wants)) = serving.reads.pop() else {
            return;
        };
        let found = wants
            .into_iter()
            .map(|want| (want, found(&serving.data, &serving.group_log, want)))
            .collect();
        serving.inbox.push_back(Input::Read { read, found });
    }
}

/// Tells compaction which records of the group log to keep.
pub(super) struct Needed(pub(super) LiveRecords);

impl Keep for Needed {
    fn keep(&mut self, _: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        stay.extend(records.iter().map(|record| self.0.keeps(record.offset)));
    }
}

pub(super) fn group_log_input(report: Report) -> Input {
    match report {
        Report::Written(end) => Input::LaneWritten { end },
        Report::Flushed(end) => Input::LaneFlushed { end },
        Report::Failed(_, why) => Input::LaneFailed { why },
    }
}

pub(super) fn found(data: &LogReader, group_log: &LogReader, want: RecordToRead) -> RecordRead {
    let log = match want.place {
        LogKind::Data => data,
        LogKind::Group => group_log,
    };
    let Ok(record) = log.record(want.at) else {
        return RecordRead::Unreadable;
    };
    let record = match want.place {
        LogKind::Data => record,
        LogKind::Group => record.and_then(|record| Groups::kept(want.at, &record)),
    };
    record.map_or(RecordRead::Nothing, RecordRead::Record)
}
