//! A stream, a group log and a clock for the groups of one shard.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use felix_engine::groups::{
    Acks, Effect, FeedEnd, FeedId, GroupName, GroupOptions, GroupReply, GroupRequest, Groups,
    Holder, Input, Item, JobWrite, LogKind, Moment, NewSchedule, Poll, QueueSettings, RecordRead,
    RecordToRead, Replay, ScheduleId, Settle, Ticket, Verb, schedule_of,
};
use felix_engine::{AppendRefused, Batch, CommitWhen};
use felix_model::batch::thin;
use felix_model::transaction::{Control, IdHash, ProducerEpoch, Stamp, Step};
use felix_model::{
    BatchBuilder, BatchOptions, Generation, Offset, ProducerId, Record, Records, ShardIndex,
    TimeMs, patch,
};

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) options: GroupOptions,
    pub(crate) groups: Groups,
    pub(crate) now: u64,
    /// How far the wall clock was set back.
    pub(crate) set_back: u64,
    /// Oldest offset of the stream.
    pub(crate) start: u64,
    /// Batches of the stream, by base offset.
    pub(crate) stream: BTreeMap<u64, Arc<Batch>>,
    pub(crate) tail: u64,
    /// The `Begin` of a transaction that is open on the stream. Readers stop there.
    pub(crate) undecided: Option<u64>,
    /// Batches of the group log with their exclusive ends.
    pub(crate) group_log: Vec<(Bytes, Offset)>,
    /// How many of them are committed.
    pub(crate) committed: usize,
    feeds: BTreeMap<FeedId, (u64, bool)>,
    /// Inputs that the groups have not received yet.
    pub(crate) inbox: VecDeque<Input>,
    pub(crate) answers: Vec<(Ticket, GroupReply)>,
    pub(crate) reads_fail: bool,
    pub(crate) allows_backlogs: bool,
    /// The stream refuses scheduled records once its end has reached this offset.
    pub(crate) full_at: Option<u64>,
    /// The stream's end at recovery, if records have been appended since.
    pub(crate) cut: Option<Offset>,
    pub(crate) queue: Option<QueueSettings>,
    /// If set, appends wait here until [`Self::land_one`] or [`Self::refuse_one`].
    pub(crate) in_flight: Option<VecDeque<Append>>,
    /// Whether recovery skips to the newest checkpoint, as the broker's does.
    pub(crate) recovers_from_checkpoint: bool,
    /// A step that recovery wrongly leaves out.
    pub(crate) omitted: Option<RecoveryStep>,
    tickets: u64,
}

/// A batch on its way to the stream.
#[derive(Debug)]
pub(crate) enum Append {
    Schedule(ScheduleId, BytesMut),
    Jobs(u64, BytesMut),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryStep {
    EarlierBatches,
    StreamScan,
}

impl World {
    pub(crate) fn new(options: GroupOptions) -> Self {
        let moment = Moment {
            now: TimeMs(0),
            wall: TimeMs(0),
            start: Offset(0),
            tail: Offset(0),
            visible_end: Offset(0),
        };
        Self {
            options,
            groups: Replay::new(options).finish(moment, Offset(0), &[]),
            now: 0,
            set_back: 0,
            start: 0,
            stream: BTreeMap::new(),
            tail: 0,
            undecided: None,
            group_log: Vec::new(),
            committed: 0,
            feeds: BTreeMap::new(),
            inbox: VecDeque::new(),
            answers: Vec::new(),
            reads_fail: false,
            allows_backlogs: true,
            full_at: None,
            cut: None,
            queue: None,
            in_flight: None,
            recovers_from_checkpoint: false,
            omitted: None,
            tickets: 0,
        }
    }

    pub(crate) fn usual() -> Self {
        let mut options = GroupOptions::new(CommitWhen::Written);
        options.fire = CommitWhen::Written;
        Self::new(options)
    }

    fn moment(&self) -> Moment {
        Moment {
            now: TimeMs(self.now),
            wall: TimeMs(self.now.saturating_sub(self.set_back)),
            start: Offset(self.start),
            tail: Offset(self.stable()),
            visible_end: (self.stream.range(..self.stable()).next_back())
                .map_or(Offset(0), |(_, batch)| batch.end),
        }
    }

    fn stable(&self) -> u64 {
        self.undecided.unwrap_or(self.tail)
    }

    /// Appends a batch whose records are the payloads, after `hole` offsets that hold nothing.
    pub(crate) fn publish(&mut self, hole: u64, payloads: &[&[u8]]) {
        self.tail += hole;
        self.publish_with(&[], payloads);
    }

    /// Appends a batch whose records are the payloads, each with these headers.
    pub(crate) fn publish_with(&mut self, headers: &[(&[u8], Option<&[u8]>)], payloads: &[&[u8]]) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for payload in payloads {
            let time = i64::try_from(self.now).unwrap();
            builder.push(time, None, Some(payload), headers).unwrap();
        }
        self.append(builder);
    }

    /// Appends one record whose key is also its payload.
    pub(crate) fn publish_keyed(&mut self, key: &[u8]) {
        self.publish_keys([key]);
    }

    /// Appends a batch with one such record for each key.
    pub(crate) fn publish_keys<'a>(&mut self, keys: impl IntoIterator<Item = &'a [u8]>) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for key in keys {
            builder.push(0, Some(key), Some(key), &[]).unwrap();
        }
        self.append(builder);
    }

    fn append(&mut self, builder: BatchBuilder) {
        let mut log = builder.finish().unwrap();
        patch(&mut log, Offset(self.tail), Generation(0));
        self.put(log.freeze());
        self.feed_parked();
    }

    fn put(&mut self, log: Bytes) {
        let batch = Arc::new(Batch::from_log(log).unwrap());
        self.tail = batch.end.0;
        self.stream.insert(batch.base.0, batch);
    }

    fn feed_parked(&mut self) {
        let parked: Vec<FeedId> = self
            .feeds
            .iter()
            .filter(|(_, (_, pulled))| *pulled)
            .map(|(&feed, _)| feed)
            .collect();
        for feed in parked {
            self.deliver(feed);
        }
    }

    /// Answers a pull on `feed` with its next batch. If there is none yet, parks the feed until one is appended.
    fn deliver(&mut self, feed: FeedId) {
        let stable = self.stable();
        let Some((position, pulled)) = self.feeds.get_mut(&feed) else {
            return;
        };
        if *position < self.start {
            let oldest = Offset(self.start);
            let why = FeedEnd::TooOld { oldest };
            self.feeds.remove(&feed);
            return self.inbox.push_back(Input::FeedEnded { feed, why });
        }
        let next = self
            .stream
            .values()
            .find(|batch| batch.end.0 > *position && batch.end.0 <= stable)
            .cloned();
        match next {
            Some(batch) => {
                *position = batch.end.0;
                *pulled = false;
                let batches = vec![batch];
                self.inbox.push_back(Input::Fed { feed, batches });
            }
            None => {
                if !*pulled {
                    self.inbox.push_back(Input::FeedParked { feed });
                }
                *pulled = true;
            }
        }
    }

    /// Retention removes whole batches below `start`.
    pub(crate) fn trim(&mut self, start: u64) {
        self.start = start.max(self.start);
        self.stream.retain(|_, batch| batch.end.0 > start);
    }

    /// Runs one turn with a single input.
    pub(crate) fn turn(&mut self, input: Input) {
        let mut effects = Vec::new();
        let moment = self.moment();
        self.groups.set_stream_committed(Offset(self.tail));
        if self.allows_backlogs {
            self.groups.allow_backlogs();
        }
        if self.queue.is_some() {
            self.groups.set_queue(self.queue.clone());
        }
        self.groups.handle(moment, input, &mut effects);
        self.groups.finish(&mut effects);
        for effect in effects {
            self.perform(effect);
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Write { batch, end } => {
                felix_model::verify(&batch).unwrap();
                self.group_log.push((batch, end));
            }
            Effect::Answer { ticket, answer } => self.answers.push((ticket, answer)),
            Effect::Feed { feed, from } => {
                self.feeds.insert(feed, (from.0, false));
            }
            Effect::Pull { feed } => self.deliver(feed),
            Effect::Unfeed { feed } => {
                self.feeds.remove(&feed);
            }
            Effect::Read { read, wants, .. } => {
                let found = wants
                    .into_iter()
                    .map(|want| (want, self.find(want)))
                    .collect();
                self.inbox.push_back(Input::Read { read, found });
            }
            Effect::Append { id, batch } => self.send(Append::Schedule(id, batch)),
            Effect::AppendJobs { append, batch } => self.send(Append::Jobs(append, batch)),
            Effect::Closed => {}
        }
    }

    fn send(&mut self, append: Append) {
        match &mut self.in_flight {
            Some(in_flight) => in_flight.push_back(append),
            None => self.land(append),
        }
    }

    /// The oldest append in flight reaches the stream. Returns `false` if there was none.
    pub(crate) fn land_one(&mut self) -> bool {
        let append = self.in_flight.as_mut().and_then(VecDeque::pop_front);
        append.map(|append| self.land(append)).is_some()
    }

    pub(crate) fn refuse_one(&mut self) {
        if let Some(append) = self.in_flight.as_mut().and_then(VecDeque::pop_front) {
            self.report_append(append, Err(AppendRefused::StorageFull));
        }
    }

    fn land(&mut self, mut append: Append) {
        if self.full_at.is_some_and(|end| self.tail >= end) {
            return self.report_append(append, Err(AppendRefused::StorageFull));
        }
        let (Append::Schedule(_, batch) | Append::Jobs(_, batch)) = &mut append;
        let first = Offset(self.tail);
        patch(batch, first, Generation(0));
        self.put(std::mem::take(batch).freeze());
        self.feed_parked();
        self.report_append(append, Ok(first));
    }

    fn report_append(&mut self, append: Append, outcome: Result<Offset, AppendRefused>) {
        self.inbox.push_back(match append {
            Append::Schedule(id, _) => Input::Appended { id, outcome },
            Append::Jobs(append, _) => Input::JobsAppended { append, outcome },
        });
    }

    fn find(&self, want: RecordToRead) -> RecordRead {
        if self.reads_fail {
            return RecordRead::Unreadable;
        }
        let batches: Vec<Bytes> = match want.place {
            LogKind::Data => self
                .stream
                .range(..=want.at.0)
                .rev()
                .take(1)
                .filter_map(|(_, batch)| batch.log().cloned())
                .collect(),
            LogKind::Group => self
                .group_log
                .iter()
                .filter(|(_, end)| *end > want.at)
                .take(1)
                .map(|(batch, _)| batch.clone())
                .collect(),
        };
        let found = batches
            .iter()
            .flat_map(|batch| Records::new(batch).unwrap().map(Result::unwrap))
            .find(|record| record.offset == want.at);
        let found = match want.place {
            LogKind::Data => found,
            LogKind::Group => found.and_then(|record| Groups::kept(want.at, &record)),
        };
        found.map_or(RecordRead::Nothing, RecordRead::Record)
    }

    /// Passes in the next queued input. Returns `false` if there was none.
    pub(crate) fn report(&mut self) -> bool {
        match self.inbox.pop_front() {
            Some(input) => {
                self.turn(input);
                true
            }
            None => false,
        }
    }

    /// The group log writes its next batch.
    pub(crate) fn commit_one(&mut self) -> bool {
        let Some((_, end)) = self.group_log.get(self.committed) else {
            return false;
        };
        let end = *end;
        self.committed += 1;
        self.turn(Input::LaneWritten { end });
        true
    }

    /// Runs until no input or write is pending.
    pub(crate) fn settle(&mut self) {
        while self.report() || self.commit_one() || self.land_one() {}
    }

    /// Advances the clock and fires the timers that are due.
    pub(crate) fn at(&mut self, now: u64) {
        self.now = now.max(self.now);
        while let Some(due) = self.next_timeout()
            && due <= self.now
        {
            self.turn(Input::Timeout);
            self.settle();
            if self.next_timeout() == Some(due) {
                break;
            }
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<u64> {
        let timeout = self.groups.next_timeout().map(|due| due.0);
        let schedule = self.groups.next_schedule();
        let schedule = schedule.map(|due| due.0 + self.set_back);
        timeout.into_iter().chain(schedule).min()
    }

    /// Kills and reopens the groups. The group log keeps its committed batches and up to `beyond` more.
    pub(crate) fn crash(&mut self, beyond: usize) {
        let keep = (self.committed + beyond).min(self.group_log.len());
        self.group_log.truncate(keep);
        self.committed = keep;
        self.feeds.clear();
        self.inbox.clear();
        self.in_flight.iter_mut().for_each(VecDeque::clear);
        let mut replay = Replay::new(self.options);
        replay.set_stream_committed(Offset(self.tail));
        if let Some(end) = self.cut.take() {
            replay.cut(end);
        }
        self.replay_group_log(&mut replay);
        if let Some(from) = replay.unindexed_from()
            && self.omitted != Some(RecoveryStep::StreamScan)
        {
            for batch in self.stream.values().filter(|batch| batch.end > from) {
                replay.stream_batch(batch.log().unwrap()).unwrap();
            }
        }
        let appended: Vec<ScheduleId> = replay
            .in_doubt()
            .into_iter()
            .filter(|doubt| {
                self.records().any(|record| {
                    record.offset >= doubt.from
                        && schedule_of(&record).as_deref() == Some(doubt.id.as_bytes())
                })
            })
            .map(|doubt| doubt.id)
            .collect();
        let end = self.group_log.last().map_or(Offset(0), |(_, end)| *end);
        self.groups = replay.finish(self.moment(), end, &appended);
        self.turn(Input::Timeout);
    }

    fn replay_group_log(&self, replay: &mut Replay) {
        let mut batches = self.group_log.iter();
        let first = batches
            .rposition(|(batch, _)| self.recovers_from_checkpoint && Replay::is_checkpoint(batch));
        for (batch, _) in &self.group_log[first.unwrap_or(0)..] {
            replay.batch(batch).unwrap();
            if let Some(range) = replay.take_earlier()
                && self.omitted != Some(RecoveryStep::EarlierBatches)
            {
                // Like the journal, this reads no batch that ends after the range.
                let is_within =
                    |(_, end): &&(Bytes, Offset)| range.start < *end && *end <= range.end;
                for (earlier, _) in self.group_log.iter().filter(is_within) {
                    replay.earlier_batch(earlier).unwrap();
                }
            }
        }
    }

    /// Drops single records of the group log, as the broker's compaction does. Every batch must be committed.
    pub(crate) fn thin(&mut self, keeps: impl Fn(Offset) -> bool) {
        self.group_log.retain_mut(|(batch, _)| {
            let records = Records::new(batch).unwrap().map(Result::unwrap);
            let stay: Vec<bool> = records.map(|record| keeps(record.offset)).collect();
            if stay.contains(&true) && stay.contains(&false) {
                *batch = thin(batch, &stay).unwrap().unwrap().freeze();
            }
            stay.contains(&true)
        });
        self.committed = self.group_log.len();
    }

    /// Writes a checkpoint and drops the batches of the group log that nothing needs after it.
    pub(crate) fn compact(&mut self) {
        self.settle();
        self.turn(Input::Checkpoint);
        self.settle();
        let keeping = self.groups.keeping();
        self.group_log.retain(|(batch, _)| {
            let mut records = Records::new(batch).unwrap().map(Result::unwrap);
            records.any(|record| keeping.keeps(record.offset))
        });
        self.committed = self.group_log.len();
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = Record> + '_ {
        self.stream
            .values()
            .filter_map(|batch| batch.log().cloned())
            .flat_map(|log| Records::new(&log).unwrap().map(Result::unwrap))
    }

    pub(crate) fn ask(&mut self, ask: GroupRequest) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.turn(Input::Ask {
            ticket,
            request: ask,
        });
        ticket
    }

    /// Sends a transaction's `Begin`, with its claims on one group, or its marker.
    pub(crate) fn control(&mut self, control: Control, group: &str, items: Vec<Item>) -> Ticket {
        self.control_with(control, [(name(group), items)].into(), Vec::new())
    }

    pub(crate) fn control_with(
        &mut self,
        control: Control,
        acks: Acks,
        schedules: Vec<NewSchedule>,
    ) -> Ticket {
        self.control_all(control, acks, schedules, Vec::new())
    }

    pub(crate) fn control_all(
        &mut self,
        control: Control,
        acks: Acks,
        schedules: Vec<NewSchedule>,
        jobs: Vec<JobWrite>,
    ) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.turn(Input::Control {
            ticket,
            control,
            acks,
            schedules,
            jobs,
        });
        ticket
    }

    /// Sends a request, lets everything settle, and returns the answer.
    pub(crate) fn asked(&mut self, ask: GroupRequest) -> GroupReply {
        let ticket = self.ask(ask);
        self.settle();
        self.taken(ticket)
            .unwrap_or_else(|| panic!("no answer to {ticket:?}"))
    }

    pub(crate) fn taken(&mut self, ticket: Ticket) -> Option<GroupReply> {
        let place = self.answers.iter().position(|(of, _)| *of == ticket)?;
        Some(self.answers.remove(place).1)
    }
}

pub(crate) const BEGIN: Step = Step::Begin {
    id: IdHash([0; 16]),
    timeout_ms: 60_000,
};

/// A control record of the transaction with this number, whose producer runs no other.
pub(crate) fn control(step: Step, number: u64, position: u64) -> Control {
    let stamp = |end| Stamp {
        generation: Generation(1),
        end: Offset(end),
    };
    Control {
        producer: ProducerEpoch {
            id: ProducerId(number),
            epoch: 0,
        },
        coordinator: ShardIndex(0),
        number: stamp(number),
        position: stamp(position),
        step,
    }
}

pub(crate) fn name(group: &str) -> GroupName {
    GroupName::new(group).unwrap()
}

pub(crate) fn holder(connection: u64, member: Option<&str>) -> Holder {
    Holder {
        connection,
        member: member.map(|member| member.as_bytes().into()),
    }
}

pub(crate) fn poll(group: &str, holder: Holder, max_records: u32) -> Poll {
    Poll {
        group: name(group),
        holder,
        max_records,
        wait_ms: 0,
        visibility_ms: 0,
        reclaim: false,
        is_busy: false,
        worker_age_ms: 0,
        bytes_max: 0,
        record_bytes_max: 1 << 20,
    }
}

pub(crate) fn settle(group: &str, verb: Verb, offsets: &[(u64, u32)]) -> GroupRequest {
    let items = offsets
        .iter()
        .map(|&(offset, attempts)| Item {
            offset: Offset(offset),
            attempts,
        })
        .collect();
    GroupRequest::Settle(Settle {
        group: name(group),
        verb,
        items,
        holder: None,
    })
}
