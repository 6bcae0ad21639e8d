//! The clock, the network and the logs that leaders and clients share.

use std::collections::BTreeMap;
use std::ops::{AddAssign, Range};

use felix_engine::coordinator::GroupId;
use felix_engine::groups::Item;
use felix_engine::transactions::{
    Call, CoordinatorReply, Message, Options, ParticipantKind, RejectionKind, TransactionalId,
    Writer,
};
use felix_engine::{AppendRefused, Input};
use felix_model::transaction::{self, Control};
use felix_model::{Generation, ProducerId, TimeMs};

use super::Plan;
use super::check::{Check, Checker, Violation};
use super::log::Log;
use super::twin::Twin;
use crate::random::Random;

/// The indexes of the logs.
pub(super) const COORDINATORS: Range<usize> = 0..2;
pub(super) const GROUPS: usize = 2;
pub(super) const CACHE: usize = 3;
pub(super) const JOBS: usize = 4;
pub(super) const STREAMS: Range<usize> = 5..LOGS;
pub(super) const LOGS: usize = 8;

/// The number of transactional ids. Each commits the offsets of a group of its own.
pub(super) const IDS: usize = 3;

/// One leadership of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderId {
    pub(super) log: usize,
    pub(super) generation: Generation,
}

/// A request to a log's leader. An `id` is the index of a transactional id.
#[derive(Clone, Debug)]
pub(super) enum Request {
    Call {
        id: usize,
        call: Call,
        writes: Writes,
    },
    Control(Control, Writes),
    Write {
        writer: Writer,
        sequence: i32,
        attempt: usize,
        records: Range<u64>,
        /// kafkajs does not raise its epoch after a failed send, so a late copy could join its next transaction.
        may_be_late: bool,
    },
    Offsets {
        id: usize,
        writer: Writer,
        tag: u64,
        offset: u64,
    },
    FetchOffset {
        id: usize,
    },
    /// Reads an attempt's counter in the cache.
    Sum {
        attempt: usize,
    },
    /// Takes a job.
    Claim {
        visibility_ms: u64,
    },
    /// A write outside any transaction.
    Plain,
}

impl Request {
    pub(super) fn may_be_late(&self) -> bool {
        match self {
            Self::Write { may_be_late, .. } => *may_be_late,
            Self::Call { .. } | Self::Control(..) | Self::Offsets { .. } => true,
            Self::FetchOffset { .. } | Self::Sum { .. } | Self::Claim { .. } | Self::Plain => false,
        }
    }

    fn is_about_offsets(&self) -> bool {
        if let Self::Call {
            call: Call::Add { participants, .. },
            ..
        } = self
        {
            return participants
                .iter()
                .any(|it| it.kind == ParticipantKind::Offsets);
        }
        matches!(self, Self::Offsets { .. })
    }

    fn producer(&self) -> Option<ProducerId> {
        match self {
            Self::Call {
                call:
                    Call::Add { producer, .. }
                    | Call::End { producer, .. }
                    | Call::OneRequest { producer, .. },
                ..
            } => Some(producer.id),
            Self::Control(control, _) => Some(control.producer.id),
            Self::Write { writer, .. } | Self::Offsets { writer, .. } => Some(writer.producer.id),
            Self::Call { .. }
            | Self::FetchOffset { .. }
            | Self::Sum { .. }
            | Self::Claim { .. }
            | Self::Plain => None,
        }
    }
}

/// The writes that travel with a commit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Writes {
    pub(super) intent: Option<Intent>,
    /// The job that it acknowledges.
    pub(super) claim: Option<Item>,
    /// For a transaction in one request, its batch for each log.
    pub(super) batches: [Option<Batch>; LOGS],
}

/// The records that a transaction in one request appends to one stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batch {
    pub(super) attempt: usize,
    pub(super) sequence: i32,
    /// The number of its first record in the attempt.
    pub(super) first: u64,
    pub(super) count: u64,
}

impl Writes {
    /// The logs that they change.
    pub(super) fn logs(self) -> impl Iterator<Item = usize> {
        let logs = [self.intent.map(|_| CACHE), self.claim.map(|_| JOBS)];
        let streams = STREAMS.filter(move |log| self.batches[*log].is_some());
        logs.into_iter().flatten().chain(streams)
    }
}

/// A transaction's write to the cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intent {
    pub(super) attempt: usize,
    pub(super) meets_condition: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Reply {
    Done,
    Answer(CoordinatorReply),
    Offset(u64),
    Sum(Option<i64>),
    Claimed(Option<Item>),
    Refused(AppendRefused),
    Rejected(RejectionKind),
    /// The transaction has taken offsets from another connection.
    OtherTag,
    Gone,
    /// A passing fault. The request may have taken effect.
    Unknown,
}

/// The recipient of a reply.
#[derive(Debug)]
pub(super) enum Caller {
    Client { index: usize, serial: u64 },
    Coordinator(LeaderId, Box<Message>),
    None,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "steps are kept in boxes")]
pub(super) enum Step {
    Request(usize, Request, Caller),
    Reply(Caller, Reply),
    /// A majority stores some of a leader's writes.
    Replicate(LeaderId),
    Input(LeaderId, Input),
    /// Sends a reply if a majority confirms the leader.
    Confirm(LeaderId, Caller, Reply),
    Open(LeaderId),
    Close(LeaderId),
    /// A leader recovers from its log after a failed write.
    Reopen(LeaderId),
    /// The backup takes its next stage.
    Backup,
    /// Fires the timers that are due.
    Tick,
}

/// Counts that show whether a run exercised anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally(pub BTreeMap<&'static str, u64>);

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        for (name, count) in other.0 {
            *self.0.entry(name).or_default() += count;
        }
    }
}

/// Everything outside the leaders and the clients.
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) now: TimeMs,
    pub(super) is_faulty: bool,
    pub(super) options: Options,
    pub(super) ids: Vec<TransactionalId>,
    pub(super) groups: Vec<GroupId>,
    pub(super) logs: Vec<Log>,
    pub(super) checker: Checker,
    pub(super) tally: Tally,
    pub(super) steps: BTreeMap<(TimeMs, u64), Box<Step>>,
    /// Late requests that will arrive together with another of their producer, where races are likely.
    stranded: Vec<(usize, Request)>,
    /// The share of requests that are late, and of those that are repeated. Half as many are lost.
    late_percent: u64,
    /// Whether most requests about offsets are repeated. Some mistakes take two late ones.
    repeats_offsets: bool,
    serial: u64,
}

impl World {
    pub(super) fn new(plan: Plan) -> Self {
        let mut random = Random::new(plan.seed);
        let id = |index| TransactionalId {
            tenant: "t".into(),
            id: format!("id-{index}").into(),
        };
        let group = |index| GroupId {
            tenant: "t".to_owned(),
            group: format!("group-{index}"),
        };
        Self {
            plan,
            now: TimeMs::ZERO,
            is_faulty: true,
            options: Options {
                wait_ms: 60,
                markers_wait_ms: 20,
                idle_ms: if random.percent(10) { 300 } else { 1 << 40 },
                ids_of_tenant_max: if random.percent(5) { 1 } else { IDS },
            },
            ids: (0..IDS).map(id).collect(),
            groups: (0..IDS).map(group).collect(),
            logs: (0..LOGS).map(|_| Log::default()).collect(),
            checker: Checker::default(),
            tally: Tally::default(),
            steps: BTreeMap::new(),
            stranded: Vec::new(),
            late_percent: random.pick([1, 4, 8, 16]),
            repeats_offsets: random.percent(33),
            serial: 0,
            random,
        }
    }

    pub(super) fn is(&self, twin: Twin) -> bool {
        self.plan.twin == Some(twin)
    }

    pub(super) fn is_current(&self, leader: LeaderId) -> bool {
        self.logs[leader.log].generation == leader.generation
    }

    /// True `percent` times in a hundred while faults last.
    pub(super) fn fails(&mut self, percent: u64) -> bool {
        self.is_faulty && self.random.percent(percent)
    }

    /// A number that no other call returns.
    pub(super) fn unique(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.tally.0.entry(name).or_default() += 1;
    }

    /// Records the first violation of each rule.
    pub(super) fn fail(&mut self, check: Check, detail: String) {
        let (violations, at) = (&mut self.checker.violations, self.now);
        if violations.iter().all(|known| known.check != check) {
            violations.push(Violation { check, at, detail });
        }
    }

    pub(super) fn schedule(&mut self, delay_ms: u64, step: Step) {
        let key = (self.now.plus(delay_ms), self.unique());
        self.steps.insert(key, Box::new(step));
    }

    pub(super) fn soon(&mut self, step: Step) {
        let longest = if self.fails(4) { 40 } else { 3 };
        let delay = self.random.between(1, longest);
        self.schedule(delay, step);
    }

    /// Sends a request, which may be lost, repeated, or stranded until its caller has given up.
    pub(super) fn request(&mut self, log: usize, request: Request, caller: Caller) {
        self.release_stranded(log, &request);
        let may_be_late = request.may_be_late();
        let is_late = may_be_late && self.fails(self.late_percent);
        let repeat_percent = match self.repeats_offsets && request.is_about_offsets() {
            true => 70,
            false => self.late_percent,
        };
        if is_late || (may_be_late && self.fails(repeat_percent)) {
            self.count("late requests");
            let mut copy = request.clone();
            // The listener takes a new tag after an attempt with an unknown outcome.
            if !is_late && let Request::Offsets { tag, .. } = &mut copy {
                *tag = self.unique();
            }
            if self.random.percent(50) {
                self.stranded.push((log, copy));
            } else {
                let longest = self.random.pick([50, 200, 400, 1_000]);
                let delay = self.random.between(5, longest);
                self.schedule(delay, Step::Request(log, copy, Caller::None));
            }
        }
        if is_late || self.fails(self.late_percent / 2) {
            return self.time_out(caller);
        }
        self.soon(Step::Request(log, request, caller));
    }

    fn release_stranded(&mut self, log: usize, with: &Request) {
        let is_begin = matches!(with, Request::Control(it, _) if matches!(it.step, transaction::Step::Begin { .. }));
        let (random, percent) = (&mut self.random, if is_begin { 50 } else { 15 });
        let released = self.stranded.extract_if(.., |(to, late)| {
            *to == log && late.producer() == with.producer() && random.percent(percent)
        });
        for (_, late) in released.collect::<Vec<_>>() {
            let delay = self.random.between(1, 8);
            self.schedule(delay, Step::Request(log, late, Caller::None));
        }
    }

    /// Loses the batches that are on their way to a log.
    pub(super) fn lose_writes(&mut self, log: usize) {
        let is_lost = |to, request: &Request| to == log && matches!(request, Request::Write { .. });
        self.stranded.retain(|(to, request)| !is_lost(*to, request));
        self.steps
            .retain(|_, step| !matches!(&**step, Step::Request(to, it, _) if is_lost(*to, it)));
    }

    /// Sends a reply, which may be lost.
    pub(super) fn reply(&mut self, caller: Caller, reply: Reply) {
        match &caller {
            Caller::None => {}
            _ if self.fails(self.late_percent / 2) => self.time_out(caller),
            Caller::Coordinator(_, message)
                if matches!(reply, Reply::Refused(_) | Reply::Unknown) =>
            {
                let pause = 2u64.saturating_pow(message.failures).min(200);
                self.schedule(pause, Step::Reply(caller, reply));
            }
            Caller::Coordinator(..) | Caller::Client { .. } => {
                self.soon(Step::Reply(caller, reply));
            }
        }
    }

    /// Tells a coordinator that its message got no reply. Clients have timers of their own.
    pub(super) fn time_out(&mut self, caller: Caller) {
        if let Caller::Coordinator(..) = caller {
            let delay = self.random.pick([10, 10, 100, 400]);
            self.schedule(delay, Step::Reply(caller, Reply::Unknown));
        }
    }
}
