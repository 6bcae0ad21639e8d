//! The state machine of a stream shard.

mod commits;
mod transactions;

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use felix_engine::groups::{FeedId, limits::PULL_BYTES};
use felix_engine::state::{CommitRefused, Committed, StateAnswer, StateView};
use felix_engine::{
    AckWhen, Append, AppendRefused, Appended, Batch, Draft, Effect, Input, Produced,
    ProducerSnapshot, ReaderId, ReaderView, Shard, Start, Ticket,
};
use felix_journal::compact::EmptyTransactions;
use felix_model::{Offset, ProducerId, TimeMs};
use slab::Slab;
use tokio::sync::Notify;

pub(crate) use self::commits::{BegunSnapshot, KeptState, Saved, StateListing, read_commit};
use super::history::ShardHistory;
use super::transactions::aborts::AbortFiles;
use crate::clock::now;
use crate::logs::driver::timers::Deadlines;
use crate::logs::driver::{self, Driver, Io, Link, StateMachine};
use crate::logs::groups::shard::GroupsActor;
use crate::logs::log::{Log, Marks};
use crate::logs::readers::mailbox::ReaderEvent;
use crate::logs::readers::{PageAsk, Readable, Reader, Readers};

/// A stream shard in service.
pub(crate) type StreamActor = Driver<Stream>;

/// A callback for the outcome of an append and the log's start offset. It may run on any thread and must not block.
pub(crate) type Completion = Box<dyn FnOnce(Result<Appended, AppendRefused>, Offset) + Send>;

/// The recipient of an append's outcome.
pub(crate) enum Reply {
    Committed(Completion),
    /// `queued` is called as soon as the batch is queued or refused. If the batch was queued,
    /// `written` is called later with the outcome of the write.
    Early {
        queued: Completion,
        written: Completion,
    },
    Commit(commits::OnCommitted),
    Driver(Link<Result<Appended, AppendRefused>>),
}

/// A request to a stream shard from a client or another state machine.
pub(crate) enum Request {
    Append {
        batch: Draft,
        expected: Option<Offset>,
        producer: Option<Produced>,
        reply: Reply,
    },
    /// Attaches a consumer group's cursor to the stream. The groups detach the cursor when it ends.
    Feed(FeedId, Offset, Link<ReaderEvent>),
    /// Asks a cursor for one delivery. The link is notified if the cursor has to wait for the next commit.
    Pull(FeedId, Link<()>),
    Unfeed(FeedId),
    /// Asks to be told when the shard has closed.
    OnClose(Link<()>),
}

impl Request {
    /// An unconditional append by another state machine, which gets the outcome through `link`.
    pub(crate) fn append(batch: Draft, link: Link<Result<Appended, AppendRefused>>) -> Self {
        Self::Append {
            batch,
            expected: None,
            producer: None,
            reply: Reply::Driver(link),
        }
    }
}

pub(crate) enum WriteOutcome {
    Append(Completion, Result<Appended, AppendRefused>, Offset),
    Commit(commits::OnCommitted, Result<Committed, CommitRefused>),
}

/// A consumer group's cursor.
struct Feed {
    reader: ReaderId,
    /// The link from its last [`Request::Pull`], until that is notified.
    on_wait: Option<Link<()>>,
}

pub(crate) struct Stream {
    core: Shard,
    effects: Vec<Effect>,
    readers: Readers,
    /// The time that was last given to the core.
    clock: TimeMs,
    /// The number of lost records that have already been added to the metrics.
    drops_counted: u64,
    waiting: Slab<Reply>,
    /// The entity state. `None` if the shard never had a commit.
    view: Option<Box<StateView>>,
    saved: Saved,
    state_answers: Vec<StateAnswer>,
    /// The tasks to wake when the committed offset moves past `watched`.
    watchers: Slab<Arc<Notify>>,
    watched: Offset,
    feeds: HashMap<FeedId, Feed>,
    /// The shard's consumer groups. This field changes only under the lock that opens and closes the shard.
    pub(in crate::logs) groups: Option<Arc<GroupsActor>>,
    /// Whether the shard has consumer groups that failed to open and must be retried.
    pub(in crate::logs) owes_groups: bool,
    /// Whether the broker has logged that this shard's commits suspend retention.
    pub(super) has_warned_of_commits: bool,
    /// The bytes on disk that a queue's last retention pass was free to remove, but left there.
    pub(super) removable_bytes: Option<u64>,
    /// The transactions whose control records a later compaction pass will drop. `None` before the first pass.
    pub(super) emptied: Option<EmptyTransactions>,
    /// The files that hold older aborted transactions. `None` for an in-memory shard.
    pub(super) abort_files: Option<Arc<AbortFiles>>,
    /// The shard's part of the history store. `None` for an in-memory shard.
    pub(super) remote: Option<Arc<ShardHistory>>,
}

impl StateMachine for Stream {
    type Request = Request;
    type Answer = WriteOutcome;

    fn handle(&mut self, input: driver::Input<Request>, io: &mut Io<Self>) {
        let request = match input {
            driver::Input::Request(request) => request,
            driver::Input::Write(report) => return self.handle_log(report.into(), io),
            driver::Input::Timeout => return self.handle_log(Input::Timeout, io),
        };
        match request {
            Request::Append {
                batch,
                expected,
                producer,
                reply,
            } => {
                if let Some(bytes) = batch.data_bytes() {
                    self.check_space(bytes, io);
                }
                let is_early = matches!(reply, Reply::Early { .. });
                let key = self.waiting.insert(reply);
                let append = Append {
                    ticket: Ticket(key as u64),
                    batch,
                    expected,
                    producer,
                    ack: AckWhen::Committed,
                };
                self.handle_log(Input::Append(append), io);
                if is_early {
                    self.acknowledge_early(key, io);
                }
            }
            Request::Feed(feed, from, link) => {
                self.unfeed(feed, io);
                let reader = self.readers.add(Reader::Driver(link));
                let start = Start::Offset(from);
                let on_wait = None;
                self.feeds.insert(feed, Feed { reader, on_wait });
                self.handle_log(Input::Subscribe { reader, start }, io);
            }
            Request::Pull(feed, mut on_wait) => {
                if let Some(&Feed { reader, .. }) = self.feeds.get(&feed) {
                    let max_bytes = PULL_BYTES;
                    self.handle_log(Input::Pull { reader, max_bytes }, io);
                    if self.core.reader(reader).is_some_and(|view| view.waiting) {
                        io.send(&mut on_wait, ());
                    } else if let Some(feed) = self.feeds.get_mut(&feed) {
                        feed.on_wait = Some(on_wait);
                    }
                }
            }
            Request::Unfeed(feed) => self.unfeed(feed, io),
            Request::OnClose(link) => self.readers.on_close.push(link),
        }
    }

    fn next_timeout(&self) -> Deadlines {
        Deadlines {
            wall: self.core.next_timeout(),
            ..Deadlines::default()
        }
    }

    fn answer(_: &Arc<StreamActor>, answers: Vec<WriteOutcome>) {
        for answer in answers {
            match answer {
                WriteOutcome::Append(done, outcome, start) => done(outcome, start),
                WriteOutcome::Commit(done, outcome) => done(outcome),
            }
        }
    }
}

impl Readable for Stream {
    fn shard(&self) -> &Shard {
        &self.core
    }

    fn readers(&mut self) -> &mut Readers {
        &mut self.readers
    }

    fn handle_log(&mut self, mut input: Input, io: &mut Io<Self>) {
        if let Input::Subscribe { start, .. } = &mut input
            && *start == Start::Latest
        {
            *start = Start::Offset(Marks::of(&self.core).visible);
        }
        let page_reader = if let Input::PageRead { reader, .. } = input {
            Some(reader)
        } else {
            None
        };
        let now = self.now();
        self.core.handle(now, input, &mut self.effects);
        self.perform_effects(io);
        if let Some(reader) = page_reader {
            self.notify_if_waiting(reader, io);
        }
    }

    fn read_page(io: &Io<Self>, reader: ReaderId, request: PageAsk) {
        io.spawn(move |actor| actor.serve_page(reader, request));
    }

    fn group_log(driver: &StreamActor) -> Option<Log> {
        let groups = driver.groups()?;
        groups.catch_up();
        Some(groups.own_log())
    }

    fn stop_groups(driver: &StreamActor) -> Option<Log> {
        let groups = driver.lock().groups.take();
        groups.map(|groups| groups.stop())
    }
}

impl Stream {
    pub(super) fn new(core: Shard, state: Option<KeptState>) -> Self {
        let (view, saved) = state.map_or_else(Default::default, |state| {
            (Some(Box::new(state.view)), state.saved)
        });
        Self {
            effects: Vec::new(),
            readers: Readers::default(),
            clock: TimeMs(0),
            drops_counted: 0,
            waiting: Slab::new(),
            view,
            saved,
            state_answers: Vec::new(),
            watchers: Slab::new(),
            watched: core.committed(),
            feeds: HashMap::new(),
            groups: None,
            owes_groups: false,
            has_warned_of_commits: false,
            removable_bytes: None,
            emptied: None,
            abort_files: None,
            remote: None,
            core,
        }
    }

    /// Tells the core whether the disks have room for the next append.
    fn check_space(&mut self, bytes: u64, io: &Io<Self>) {
        if let Some(log) = &io.log {
            self.core.set_full(log.space.refuses(bytes));
        }
    }

    /// The wall clock, except that it never goes back.
    fn now(&mut self) -> TimeMs {
        self.clock = self.clock.max(now());
        self.clock
    }

    fn perform_effects(&mut self, io: &mut Io<Self>) {
        if let Some(view) = &mut self.view {
            view.follow(&self.core, &mut self.state_answers);
        }
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            if let Effect::Write { batch, .. } = &effect {
                self.saved
                    .log_grew(batch.log().map_or(0, bytes::Bytes::len));
            } else if let Effect::SubscribeRefused { reader, .. }
            | Effect::ReaderEnded { reader, .. } = &effect
            {
                self.feeds.retain(|_, feed| feed.reader != *reader);
            }
            if let Some((ticket, outcome)) = self.readers.perform(effect, io) {
                self.reply(ticket, outcome, io);
            }
        }
        self.effects = effects;
        for StateAnswer { ticket, outcome } in self.state_answers.drain(..) {
            if let Some(Reply::Commit(done)) = self.waiting.try_remove(ticket.0 as usize) {
                io.answer(WriteOutcome::Commit(done, outcome));
            }
        }
        if std::mem::replace(&mut self.watched, self.core.committed()) != self.watched {
            self.watchers.iter().for_each(|(_, it)| it.notify_one());
        }
    }

    fn reply(
        &mut self,
        ticket: Ticket,
        outcome: Result<Appended, AppendRefused>,
        io: &mut Io<Self>,
    ) {
        match self.waiting.try_remove(ticket.0 as usize) {
            Some(Reply::Committed(done) | Reply::Early { queued: done, .. }) => {
                io.answer(WriteOutcome::Append(done, outcome, self.core.start()));
            }
            Some(Reply::Commit(done)) => {
                io.answer(WriteOutcome::Commit(done, commits::outcome(outcome)))
            }
            Some(Reply::Driver(mut link)) => io.send(&mut link, outcome),
            None => {}
        }
    }

    /// Tells the client that its batch is queued, unless the core has already committed or refused the batch.
    fn acknowledge_early(&mut self, key: usize, io: &mut Io<Self>) {
        let Some(waiting) = self.waiting.get_mut(key) else {
            return;
        };
        // The placeholder fills the slot only while the two callbacks are moved out.
        let placeholder = Reply::Committed(Box::new(|_, _| {}));
        if let Reply::Early { queued, written } = std::mem::replace(waiting, placeholder) {
            *waiting = Reply::Committed(written);
            let start = self.core.start();
            io.answer(WriteOutcome::Append(queued, Ok(Appended::Accepted), start));
        }
    }

    /// Tells a group that its cursor has read to the end and found no record, as it does if the log ends in a gap.
    fn notify_if_waiting(&mut self, reader: ReaderId, io: &mut Io<Self>) {
        if self.core.reader(reader).is_some_and(|view| view.waiting)
            && let Some(feed) = self.feeds.values_mut().find(|it| it.reader == reader)
            && let Some(mut on_wait) = feed.on_wait.take()
        {
            io.send(&mut on_wait, ());
        }
    }

    fn unfeed(&mut self, feed: FeedId, io: &mut Io<Self>) {
        if let Some(Feed { reader, .. }) = self.feeds.remove(&feed) {
            self.handle_log(Input::Unsubscribe { reader }, io);
            self.readers.remove(reader);
        }
    }
}

impl StreamActor {
    /// Appends a batch.
    pub(crate) fn append(
        self: &Arc<Self>,
        batch: Draft,
        expected: Option<Offset>,
        producer: Option<Produced>,
        reply: Reply,
    ) {
        self.request(Request::Append {
            batch,
            expected,
            producer,
            reply,
        });
    }

    /// Appends a batch before it returns. Returns the batch's end, or `None` if it is refused or a repeat.
    pub(crate) fn append_now(self: &Arc<Self>, batch: Draft, done: Completion) -> Option<Offset> {
        let request = Request::Append {
            batch,
            expected: None,
            producer: None,
            reply: Reply::Committed(done),
        };
        self.with(|stream, io| {
            let before = stream.core.end();
            stream.handle(driver::Input::Request(request), io);
            Some(stream.core.end()).filter(|end| *end > before)
        })
    }

    /// The offset after the last record that readers can see.
    pub(crate) fn visible_end(&self) -> Offset {
        self.lock().core.visible_end()
    }

    /// Whether a conditional append that expects `offset` would find the log's end there.
    pub(crate) fn ends_at(&self, offset: Offset) -> bool {
        self.lock().core.is_end(offset)
    }

    /// Whether the shard is closing or closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.lock().core.close_reason().is_some()
    }

    /// The shard's groups, if they are open.
    pub(crate) fn groups(&self) -> Option<Arc<GroupsActor>> {
        self.lock().groups.clone()
    }

    /// Reports that retention moved the start of the log.
    pub(crate) fn trimmed(self: &Arc<Self>, start: Offset) {
        self.report(Input::Trimmed { start });
    }

    /// See [`Shard::evict_before`].
    pub(super) fn evict_before(&self, end: Offset) {
        self.lock().core.evict_before(end);
    }

    /// The shard's current offsets, and the batches starting at `from` if they are in memory.
    pub(crate) fn recent(&self, from: Offset, max_bytes: u64) -> (Marks, Option<Vec<Arc<Batch>>>) {
        let stream = self.lock();
        (Marks::of(&stream.core), stream.core.recent(from, max_bytes))
    }

    /// The bytes of the batches in memory.
    pub(crate) fn window_bytes(&self) -> u64 {
        self.lock().core.window_bytes()
    }

    /// Notifies `waker` on every commit, until the returned guard is dropped.
    pub(crate) fn watch(self: &Arc<Self>, waker: &Arc<Notify>) -> CommitWatch {
        let key = self.lock().watchers.insert(Arc::clone(waker));
        let actor = Arc::downgrade(self);
        CommitWatch { actor, key }
    }

    /// The committed batches that are remembered for detecting retries, grouped by producer and in offset order.
    pub(crate) fn produced(&self) -> Vec<(ProducerId, Offset)> {
        let stream = self.lock();
        let committed = stream.core.committed();
        let known = stream.core.producers().iter();
        let known = known.map(|batch| (batch.produced.producer, batch.base, batch.end));
        let kafka = stream.core.producers().iter_kafka();
        let kafka = kafka.map(|batch| (batch.produced.producer, batch.base, batch.end));
        known
            .chain(kafka)
            .filter(|(_, _, end)| *end <= committed)
            .map(|(producer, base, _)| (producer, base))
            .collect()
    }

    /// A snapshot of the producer table as of the committed mark.
    pub(super) fn producer_snapshot(&self) -> ProducerSnapshot {
        ProducerSnapshot::of(&self.lock().core)
    }

    /// See [`ProducerSnapshot::of_uploaded`].
    pub(super) fn uploaded_producers(&self, end: Offset) -> ProducerSnapshot {
        let core = &self.lock().core;
        ProducerSnapshot::of_uploaded(core.producers(), core.generation(), end)
    }

    /// The number of records that slow readers lost since the last call.
    pub(super) fn take_drops(&self) -> u64 {
        let mut stream = self.lock();
        let lost = stream.core.stats().lost_records;
        lost.saturating_sub(std::mem::replace(&mut stream.drops_counted, lost))
    }

    /// The progress of one reader.
    pub(crate) fn reader(&self, reader: ReaderId) -> Option<ReaderView> {
        self.lock().core.reader(reader)
    }
}

/// Ends a [`StreamActor::watch`] when it is dropped.
#[derive(Debug)]
pub(crate) struct CommitWatch {
    actor: Weak<StreamActor>,
    key: usize,
}

impl Drop for CommitWatch {
    fn drop(&mut self) {
        if let Some(actor) = self.actor.upgrade() {
            actor.lock().watchers.try_remove(self.key);
        }
    }
}
