//! Runs the pure core of one stream shard and carries out its effects.
//!
//! Whoever brings an input runs the turn, under the shard's mutex: a publish from its stream's task, a completion
//! from a journal thread, a page from a blocking thread. There is no task per shard and no hop, so an idle shard
//! costs its memory and nothing else. Nothing in a turn blocks or waits.

mod commits;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};

use felix_engine::groups::{FeedId, ScheduleId};
use felix_engine::state::{StateAnswer, StateView};
use felix_engine::{
    AckWhen, Append, AppendRefused, Appended, Batch, CloseReason, Draft, Effect, Input, Produced,
    ProducerSnapshot, ReaderId, ReaderView, Shard, Start, Ticket,
};
use felix_model::{Generation, Incarnation, Offset, ProducerId, TimeMs};
use felix_wire::message::LogId;
use slab::Slab;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};

use crate::clock::now;
use crate::logs::log::{Core, Log, Marks, WriteReport};
use crate::logs::mailbox::{Delivery, Mailbox, ReaderEvent};
use crate::logs::position::memory_incarnation;
use crate::logs::spec::OpenShard;
use crate::logs::work_queue::shard::QueueActor;

pub(crate) use self::commits::{KeptState, Saved, read_commit};

/// A shard that is being served.
pub(crate) struct StreamActor {
    inner: Mutex<Inner>,
    /// Replaces the incarnation in the positions of a shard that has no log.
    memory_incarnation: Option<Incarnation>,
    runtime: Handle,
    /// The shard's groups, while they are open. They close and reopen with it.
    groups: RwLock<Option<Arc<QueueActor>>>,
    /// That its commits suspend retention was told.
    told_of_commits: AtomicBool,
    /// It has groups, and they could not be opened.
    owes_groups: AtomicBool,
}

/// Gets the outcome of an append and the log's start offset, on any thread. It must not block or call the shard.
pub(crate) type Completion = Box<dyn FnOnce(Result<Appended, AppendRefused>, Offset) + Send>;

/// Where the outcome of an append goes.
enum Settle {
    Scheduled(ScheduleId, Arc<QueueActor>),
    Commit(commits::Done),
    Append(Completion),
}

/// Who a reader's deliveries are for.
enum Sink {
    Mailbox(Arc<Mailbox>),
    Group(FeedId, Arc<QueueActor>),
}

impl std::fmt::Debug for StreamActor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamActor").finish_non_exhaustive()
    }
}

struct Inner {
    core: Shard,
    /// The time of the last turn.
    clock: TimeMs,
    /// How many of the records that readers lost have been counted.
    drops_counted: u64,
    log: Option<Log>,
    waiting: Slab<Settle>,
    /// The state that commits left; `None` while there never was a commit.
    view: Option<Box<StateView>>,
    /// What of the log the state on disk has.
    saved: Saved,
    answers: Vec<StateAnswer>,
    readers: Slab<Sink>,
    /// Who is to be woken by the next commit.
    watchers: Slab<Arc<Notify>>,
    /// The mark they know.
    watched: Offset,
    effects: Vec<Effect>,
    /// Groups that were told something in this turn, and decide about it once the lock is free.
    told: Vec<Arc<QueueActor>>,
    /// Somebody waits for everything in flight to settle.
    closed: Vec<oneshot::Sender<()>>,
}

impl StreamActor {
    /// Serves `core`.
    pub(crate) fn new(
        core: Shard,
        state: Option<KeptState>,
        log: Option<Log>,
        runtime: Handle,
    ) -> Arc<Self> {
        let (view, saved) = state.map_or_else(Default::default, |state| {
            (Some(Box::new(state.view)), state.saved)
        });
        Arc::new(Self {
            memory_incarnation: log.is_none().then(memory_incarnation),
            inner: Mutex::new(Inner {
                clock: TimeMs(0),
                drops_counted: 0,
                log,
                waiting: Slab::new(),
                view,
                saved,
                answers: Vec::new(),
                readers: Slab::new(),
                watchers: Slab::new(),
                watched: core.committed(),
                effects: Vec::new(),
                told: Vec::new(),
                closed: Vec::new(),
                core,
            }),
            runtime,
            groups: RwLock::default(),
            told_of_commits: AtomicBool::new(false),
            owes_groups: AtomicBool::new(false),
        })
    }

    /// Appends a batch; `done` gets the outcome, at once or when it is written.
    pub(crate) fn append(
        self: &Arc<Self>,
        batch: Draft,
        expected: Option<Offset>,
        producer: Option<Produced>,
        done: Completion,
    ) {
        let settle = Settle::Append(done);
        self.append_for(settle, batch, expected, producer);
    }

    /// Appends a scheduled record; its groups hear the outcome.
    pub(crate) fn append_scheduled(
        self: &Arc<Self>,
        batch: Draft,
        id: ScheduleId,
        groups: &Arc<QueueActor>,
    ) {
        let settle = Settle::Scheduled(id, Arc::clone(groups));
        self.append_for(settle, batch, None, None);
    }

    fn append_for(
        self: &Arc<Self>,
        settle: Settle,
        batch: Draft,
        expected: Option<Offset>,
        producer: Option<Produced>,
    ) {
        self.with(|inner| {
            let ticket = Ticket(inner.waiting.insert(settle) as u64);
            let ack = AckWhen::Committed;
            if let Some(bytes) = batch.data_bytes() {
                inner.check_space(bytes);
            }
            inner.turn(
                self,
                Input::Append(Append {
                    ticket,
                    batch,
                    expected,
                    producer,
                    ack,
                }),
            );
        });
    }

    /// Names this shard's log to its readers.
    pub(crate) fn log_id(&self, incarnation: Incarnation) -> LogId {
        LogId {
            incarnation: self.memory_incarnation.unwrap_or(incarnation).0,
            generation: self.generation().0,
        }
    }

    /// Subscribes. The answer comes through the mailbox.
    pub(crate) fn subscribe(self: &Arc<Self>, start: Start) -> (ReaderId, Arc<Mailbox>) {
        let mailbox = Arc::new(Mailbox::default());
        let reader = self.subscribe_sink(start, Sink::Mailbox(Arc::clone(&mailbox)));
        (reader, mailbox)
    }

    fn subscribe_sink(self: &Arc<Self>, start: Start, sink: Sink) -> ReaderId {
        self.with(|inner| {
            let reader = ReaderId(inner.readers.insert(sink) as u64);
            let start = match start {
                Start::Latest => Start::Offset(Marks::of(&inner.core).visible),
                Start::Earliest | Start::Offset(_) => start,
            };
            inner.turn(self, Input::Subscribe { reader, start });
            reader
        })
    }

    /// Attaches a cursor of a group.
    pub(crate) fn subscribe_group(
        self: &Arc<Self>,
        start: Start,
        groups: &Arc<QueueActor>,
        feed: FeedId,
    ) -> ReaderId {
        self.subscribe_sink(start, Sink::Group(feed, Arc::clone(groups)))
    }

    /// Lets a group's cursor deliver once. `true` when it has nothing, and delivers with the next commit.
    pub(crate) fn pull_group(self: &Arc<Self>, reader: ReaderId, feed: FeedId) -> bool {
        self.with(|inner| {
            if !inner.is_feed(reader, feed) {
                return false;
            }
            let max_bytes = felix_engine::groups::limits::PULL_BYTES;
            inner.turn(self, Input::Pull { reader, max_bytes });
            inner.core.reader(reader).is_some_and(|view| view.waiting)
        })
    }

    /// Where the last record for readers ends.
    pub(crate) fn visible_end(&self) -> Offset {
        self.lock().core.visible_end()
    }

    /// Takes a group's cursor away, if it is still there.
    pub(crate) fn unsubscribe_group(self: &Arc<Self>, reader: ReaderId, feed: FeedId) {
        self.with(|inner| {
            if inner.is_feed(reader, feed) {
                inner.turn(self, Input::Unsubscribe { reader });
                inner.forget_reader(reader);
            }
        });
    }

    /// The shard's groups, if they are open.
    pub(crate) fn groups(&self) -> Option<Arc<QueueActor>> {
        self.groups
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Puts the shard's groups into service. Only under the lock that opens and closes the shard.
    pub(crate) fn put_groups(&self, groups: Arc<QueueActor>) {
        *self.groups.write().unwrap_or_else(PoisonError::into_inner) = Some(groups);
    }

    /// Resolves when the shard, which is open now, has been closed.
    pub(crate) fn closed(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.lock().closed.push(sender);
        receiver
    }

    /// Says whether its groups could not be opened and are to be opened later.
    pub(crate) fn set_owes_groups(&self, owes: bool) {
        self.owes_groups.store(owes, Ordering::Relaxed);
    }

    /// Whether its groups are to be opened later.
    pub(crate) fn owes_groups(&self) -> bool {
        self.owes_groups.load(Ordering::Relaxed)
    }

    /// Takes the shard's groups out of service. Only under the lock that opens and closes the shard.
    pub(crate) fn take_groups(&self) -> Option<Arc<QueueActor>> {
        self.groups
            .write()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
    }

    /// Asks for the next delivery, which comes through the mailbox.
    pub(crate) fn pull(self: &Arc<Self>, reader: ReaderId, max_bytes: u32) {
        self.report(Input::Pull { reader, max_bytes });
    }

    /// Ends a subscription, if it has not ended: its number may be another's by now, its mailbox never is.
    pub(crate) fn unsubscribe(self: &Arc<Self>, reader: ReaderId, mailbox: &Arc<Mailbox>) {
        self.with(|inner| {
            let sink = key(reader.0).and_then(|key| inner.readers.get(key));
            if matches!(sink, Some(Sink::Mailbox(own)) if Arc::ptr_eq(own, mailbox)) {
                inner.turn(self, Input::Unsubscribe { reader });
                inner.forget_reader(reader);
            }
        });
    }

    /// Says that retention moved the start of the log.
    pub(crate) fn trimmed(self: &Arc<Self>, start: Offset) {
        self.report(Input::Trimmed { start });
    }

    /// Whether nobody was told yet that its commits suspend retention. Asked once, it is told.
    pub(crate) fn tells_of_commits(&self) -> bool {
        !self.told_of_commits.swap(true, Ordering::Relaxed)
    }

    /// Lets held appends time out.
    pub(crate) fn timeout(self: &Arc<Self>) {
        self.report(Input::Timeout);
    }

    /// The generation of what is appended from here on.
    pub(crate) fn generation(&self) -> Generation {
        self.lock().core.generation()
    }

    /// What a reader at `from` gets of the batches in memory, and the marks of that moment; `None` when it has to look
    /// into the log.
    pub(crate) fn recent(&self, from: Offset, max_bytes: u64) -> (Marks, Option<Vec<Arc<Batch>>>) {
        let inner = self.lock();
        (Marks::of(&inner.core), inner.core.recent(from, max_bytes))
    }

    /// Wakes `waker` with every commit until what is answered is dropped.
    pub(crate) fn watch(self: &Arc<Self>, waker: &Arc<Notify>) -> CommitWatch {
        let key = self.lock().watchers.insert(Arc::clone(waker));
        let actor = Arc::downgrade(self);
        CommitWatch { actor, key }
    }

    /// Whether its log failed: what is under way is settled by opening it anew.
    pub(crate) fn is_poisoned(&self) -> bool {
        self.lock().core.is_poisoned()
    }

    /// The committed batches of idempotent producers that are remembered: producer by producer, in order of offsets.
    pub(crate) fn produced(&self) -> Vec<(ProducerId, Offset)> {
        let inner = self.lock();
        let committed = inner.core.committed();
        let known = inner.core.producers().iter();
        let known = known.map(|batch| (batch.produced.producer, batch.base, batch.end));
        let kafka = inner.core.producers().iter_kafka();
        let kafka = kafka.map(|batch| (batch.produced.producer, batch.base, batch.end));
        known
            .chain(kafka)
            .filter(|(_, _, end)| *end <= committed)
            .map(|(producer, base, _)| (producer, base))
            .collect()
    }

    /// What the committed batches say about idempotent producers.
    pub(super) fn producer_snapshot(&self) -> ProducerSnapshot {
        ProducerSnapshot::of(&self.lock().core)
    }

    pub(super) fn has_producers(&self) -> bool {
        !self.lock().core.producers().is_empty()
    }

    /// When held appends time out, if any are held.
    pub(crate) fn next_timeout(&self) -> Option<TimeMs> {
        self.lock().core.next_timeout()
    }

    /// The records that slow readers lost since the last call.
    pub(super) fn take_drops(&self) -> u64 {
        let mut inner = self.lock();
        let new = inner
            .core
            .stats()
            .lost_records
            .saturating_sub(inner.drops_counted);
        inner.drops_counted += new;
        new
    }

    /// How far one reader is.
    pub(crate) fn reader(&self, reader: ReaderId) -> Option<ReaderView> {
        self.lock().core.reader(reader)
    }

    fn report(self: &Arc<Self>, input: Input) {
        self.with(|inner| inner.turn(self, input));
    }

    /// Does something under the lock, and lets groups that were told something decide once it is free.
    fn with<T>(&self, act: impl FnOnce(&mut Inner) -> T) -> T {
        let mut inner = self.lock();
        let done = act(&mut inner);
        let told = std::mem::take(&mut inner.told);
        drop(inner);
        for groups in told {
            groups.run();
        }
        done
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A place among those whom commits of a shard wake.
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

impl OpenShard for StreamActor {
    fn log(&self) -> Option<Log> {
        self.lock().log.clone()
    }

    fn marks(&self) -> Marks {
        Marks::of(&self.lock().core)
    }

    fn close(self: &Arc<Self>, reason: CloseReason) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.with(|inner| {
            inner.closed.push(sender);
            inner.turn(self, Input::Close { reason });
        });
        receiver
    }

    fn group_log(&self) -> Option<Log> {
        self.groups().map(|groups| groups.group_log())
    }

    fn stop_groups(&self) -> Option<Log> {
        self.take_groups().map(|groups| groups.close())
    }
}

impl Core for StreamActor {
    fn on_write(self: Arc<Self>, report: WriteReport) {
        self.report(report.into());
    }
}

impl Inner {
    /// Tells the core whether the disks take the append that it gets next.
    fn check_space(&mut self, bytes: u64) {
        if let Some(log) = &self.log {
            self.core.set_full(log.space.refuses(bytes));
        }
    }

    /// Wakes those who wait for a commit, if there was one.
    fn wake_watchers(&mut self) {
        let committed = self.core.committed();
        if committed == self.watched {
            return;
        }
        self.watched = committed;
        for (_, watcher) in &self.watchers {
            watcher.notify_one();
        }
    }

    /// The time, which never goes back, whatever is done to the clock.
    fn now(&mut self) -> TimeMs {
        self.clock = self.clock.max(now());
        self.clock
    }

    fn turn(&mut self, actor: &Arc<StreamActor>, input: Input) {
        let mut effects = std::mem::take(&mut self.effects);
        let now = self.now();
        self.core.handle(now, input, &mut effects);
        self.perform_all(actor, effects);
    }

    /// The end of a turn: carries out what the core decided, and what follows for the state.
    fn perform_all(&mut self, actor: &Arc<StreamActor>, mut effects: Vec<Effect>) {
        // Before anybody is told: whoever hears of his commit finds it in the state.
        if let Some(view) = &mut self.view {
            view.follow(&self.core, &mut self.answers);
        }
        for effect in effects.drain(..) {
            self.perform(actor, effect);
        }
        self.effects = effects;
        self.answer_commits();
        self.wake_watchers();
    }

    fn perform(&mut self, actor: &Arc<StreamActor>, effect: Effect) {
        match effect {
            Effect::Write { batch, end } => {
                if let (Some(log), Some(bytes)) = (&self.log, batch.log()) {
                    self.saved.log_grew(bytes.len());
                    log.write(bytes.clone(), end);
                }
            }
            Effect::Reply { ticket, outcome } => self.reply(ticket, outcome),
            Effect::Subscribed {
                reader,
                start,
                live,
            } => {
                self.say(reader, ReaderEvent::Subscribed { start, live });
            }
            Effect::SubscribeRefused { reader, why } => {
                self.say(reader, ReaderEvent::Refused(why));
                self.forget_reader(reader);
            }
            Effect::Deliver {
                reader,
                from,
                batches,
                skipped_before,
                lost,
            } => {
                self.say(
                    reader,
                    ReaderEvent::Deliver(Delivery {
                        from,
                        batches,
                        skipped_before,
                        lost,
                    }),
                );
            }
            Effect::Read {
                reader,
                from,
                max_bytes,
                until,
            } => {
                let Some(log) = self.log.clone() else { return };
                let shard = Arc::clone(actor);
                actor.runtime.spawn_blocking(move || {
                    let page = log.page(from, max_bytes, until);
                    shard.report(Input::PageRead { reader, from, page });
                });
            }
            Effect::ReaderEnded { reader, why } => {
                self.say(reader, ReaderEvent::Ended(why));
                self.forget_reader(reader);
            }
            Effect::Closed => {
                for waiting in self.closed.drain(..) {
                    // Whoever stopped waiting does not need to know.
                    let _ = waiting.send(());
                }
            }
        }
    }

    fn reply(&mut self, ticket: Ticket, outcome: Result<Appended, AppendRefused>) {
        match key(ticket.0).and_then(|key| self.waiting.try_remove(key)) {
            Some(Settle::Scheduled(id, groups)) => {
                groups.appended(id, outcome);
                self.told.push(groups);
            }
            Some(Settle::Commit(done)) => done(commits::outcome(outcome)),
            Some(Settle::Append(done)) => done(outcome, self.core.start()),
            None => {}
        }
    }

    fn say(&mut self, reader: ReaderId, said: ReaderEvent) {
        match key(reader.0).and_then(|key| self.readers.get(key)) {
            Some(Sink::Mailbox(mailbox)) => mailbox.put(said),
            Some(Sink::Group(feed, groups)) => {
                groups.said(*feed, said);
                self.told.push(Arc::clone(groups));
            }
            None => {}
        }
    }

    /// Whether a reader is still this cursor of a group: numbers of readers are used again.
    fn is_feed(&self, reader: ReaderId, feed: FeedId) -> bool {
        matches!(
            key(reader.0).and_then(|key| self.readers.get(key)),
            Some(Sink::Group(of, _)) if *of == feed
        )
    }

    fn forget_reader(&mut self, reader: ReaderId) {
        if let Some(key) = key(reader.0) {
            self.readers.try_remove(key);
        }
    }
}

fn key(id: u64) -> Option<usize> {
    usize::try_from(id).ok()
}
