//! Runs the pure core of one cache shard and carries out its effects.
//!
//! As with a stream's shard, whoever brings an input runs the turn, under the shard's mutex. Requests are put into a
//! queue first, and whoever holds the mutex takes all that stand there, so that the puts of many clients become one
//! batch. Answers leave after the mutex is let go.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use felix_engine::cache::{
    CacheAnswer, CacheEffect, CacheInput, CacheOp, CacheRefused, CacheShard, CacheStats,
    CacheTicket, Compaction,
};
use felix_engine::keyed::{Entry, Key, Remembered, Sum};
use felix_engine::{CloseReason, Effect, Input, ReaderId, Start};
use felix_model::forms::Keyed;
use felix_model::{Incarnation, Offset, TimeMs};
use felix_wire::message::LogId;
use slab::Slab;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::values::{Done, finish};
use crate::clock::steady_now;
use crate::logs::cluster::Role;
use crate::logs::log::{Core, Log, Marks, WriteReport};
use crate::logs::mailbox::{Delivery, Mailbox, ReaderEvent};
use crate::logs::position::memory_incarnation;
use crate::logs::spec::OpenShard;

/// A cache's shard that is being served.
pub(crate) struct CacheActor {
    /// The log, if it is replicated. Outside the mutex, because every read asks.
    pub(crate) replicated: Option<Log>,
    queue: Mutex<Vec<Request>>,
    inner: Mutex<Inner>,
    /// Replaces the incarnation in the positions of a shard that has no log.
    memory_incarnation: Option<Incarnation>,
    /// Held while the index is written down.
    index: Mutex<()>,
    runtime: Handle,
}

impl std::fmt::Debug for CacheActor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CacheActor").finish_non_exhaustive()
    }
}

/// What becomes of a record when its log is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It is needed.
    Stays,
    /// A newer record of its key says all that counts.
    Superseded,
    /// It is the newest of its key, a deletion that everybody had time to see.
    LastDeletion,
}

/// One request, and where its answer goes.
pub(crate) struct Request {
    pub(crate) op: CacheOp,
    pub(crate) done: Done,
}

/// An op that the core answered.
pub(crate) struct Answered {
    pub(crate) done: Done,
    /// Of a get or a delete.
    pub(crate) key: Option<Bytes>,
    pub(crate) outcome: Result<CacheAnswer, CacheRefused>,
}

struct Inner {
    core: CacheShard,
    log: Option<Log>,
    /// With the key of a get or a delete, whose value may have to be read.
    asked: Slab<(Done, Option<Bytes>)>,
    readers: Slab<Arc<Mailbox>>,
    effects: Vec<CacheEffect>,
    answered: Vec<Answered>,
    /// Somebody waits for everything in flight to settle.
    closed: Vec<oneshot::Sender<()>>,
}

impl CacheActor {
    /// Serves `core`.
    pub(crate) fn new(core: CacheShard, log: Option<Log>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            replicated: log.clone().filter(|log| log.role() != Role::Alone),
            queue: Mutex::default(),
            index: Mutex::default(),
            memory_incarnation: log.is_none().then(memory_incarnation),
            inner: Mutex::new(Inner {
                core,
                log,
                asked: Slab::new(),
                readers: Slab::new(),
                effects: Vec::new(),
                answered: Vec::new(),
                closed: Vec::new(),
            }),
            runtime,
        })
    }

    /// Asks; each is answered through its callback, at once or when what it saw is committed.
    pub(crate) fn ask(self: &Arc<Self>, asked: impl IntoIterator<Item = Request>) {
        queue(&self.queue).extend(asked);
        // Whoever gets the mutex first takes what the others who wait for it brought, too.
        self.turn(|inner, actor| inner.take_asked(actor));
    }

    /// Names this shard's log to its readers.
    pub(crate) fn log_id(&self, incarnation: Incarnation) -> LogId {
        LogId {
            incarnation: self.memory_incarnation.unwrap_or(incarnation).0,
            generation: self.lock().core.shard().generation().0,
        }
    }

    /// Subscribes. The answer comes through the mailbox.
    pub(crate) fn subscribe(self: &Arc<Self>, start: Start) -> (ReaderId, Arc<Mailbox>) {
        let mailbox = Arc::new(Mailbox::default());
        let put = Arc::clone(&mailbox);
        let reader = self.turn(|inner, actor| {
            let reader = ReaderId(inner.readers.insert(put) as u64);
            inner.log_turn(actor, Input::Subscribe { reader, start });
            reader
        });
        (reader, mailbox)
    }

    /// Asks for the next delivery, which comes through the mailbox.
    pub(crate) fn pull(self: &Arc<Self>, reader: ReaderId, max_bytes: u32) {
        self.turn(|inner, actor| inner.log_turn(actor, Input::Pull { reader, max_bytes }));
    }

    /// Ends a subscription, unless it has ended: its number may belong to another reader by now, its mailbox never does.
    pub(crate) fn unsubscribe(self: &Arc<Self>, reader: ReaderId, mailbox: &Arc<Mailbox>) {
        self.turn(|inner, actor| {
            let own = key(reader.0).and_then(|key| inner.readers.get(key));
            if own.is_some_and(|own| Arc::ptr_eq(own, mailbox)) {
                inner.log_turn(actor, Input::Unsubscribe { reader });
                inner.forget_reader(reader);
            }
        });
    }

    /// Deletes some of what expired, if anything did.
    pub(crate) fn expire(self: &Arc<Self>) {
        let due = self.lock().core.next_due();
        if due.is_some_and(|due| due <= steady_now()) {
            self.turn(|inner, actor| inner.core_turn(actor, CacheInput::Expire));
        }
    }

    /// Writes some of the checkpoints that counters need; answers where to go on.
    pub(crate) fn checkpoint(self: &Arc<Self>, below: Offset, after: Option<&Key>) -> Option<Key> {
        self.turn(|inner, actor| {
            let mut effects = std::mem::take(&mut inner.effects);
            let now = steady_now();
            let next = inner.core.checkpoint(now, below, after, &mut effects);
            inner.perform_all(actor, effects);
            next
        })
    }

    /// Something the journal reports, or a page it read.
    pub(crate) fn report(self: &Arc<Self>, input: Input) {
        self.turn(|inner, actor| inner.log_turn(actor, input));
    }

    /// Where history begins to be whole: below it deletions may be missing, or, of a cache in memory, anything.
    pub(crate) fn history_start(&self) -> Offset {
        let inner = self.lock();
        let floor = inner.log.as_ref().map(Log::tombstone_floor);
        inner.core.shard().start().max(floor.unwrap_or_default())
    }

    pub(crate) fn stats(&self) -> CacheStats {
        self.lock().core.stats()
    }

    /// Changes how much of the values may be in memory.
    pub(crate) fn set_value_bytes(&self, bytes: u64) {
        self.lock().core.set_value_bytes(bytes);
    }

    /// Some of the committed entries with a prefix, in order, those above `after`.
    pub(crate) fn walk(
        &self,
        prefix: &[u8],
        after: Option<&Key>,
        limit: usize,
    ) -> Vec<(Key, Entry)> {
        let inner = self.lock();
        let after = after.map(|key| &**key);
        let rows = inner.core.walk(prefix, after).take(limit);
        rows.map(|(key, entry)| (Key::clone(key), entry)).collect()
    }

    /// Some of the counters, in order, those above `after`.
    pub(crate) fn counters(&self, after: Option<&Key>, limit: usize) -> Vec<(Key, Sum)> {
        let inner = self.lock();
        let rows = inner.core.counters(after.map(|key| &**key)).take(limit);
        rows.map(|(key, sum)| (Key::clone(key), sum)).collect()
    }

    /// Some of the idempotent adds at or above `from`, by offset.
    pub(crate) fn remembered(&self, from: Offset, limit: usize) -> Vec<(Key, Remembered<i64>)> {
        let inner = self.lock();
        let rows = inner.core.remembered(from).take(limit);
        rows.map(|(key, known)| (Key::clone(key), *known)).collect()
    }

    /// The committed entry of a key, and its value if that is in memory.
    pub(crate) fn current(&self, key: &[u8]) -> Option<(Entry, Option<Bytes>)> {
        let mut inner = self.lock();
        let entry = inner.core.entry(key)?;
        Some((entry, inner.core.value(entry.offset)))
    }

    /// The value set by the record at `offset`, if it is in memory.
    pub(crate) fn value(&self, offset: Offset) -> Option<Bytes> {
        self.lock().core.value(offset)
    }

    /// Takes a value that was read from the log.
    pub(crate) fn learn(&self, key: &[u8], offset: Offset, value: &Bytes) {
        self.lock().core.learn(key, offset, value);
    }

    /// What compaction is to do with records, which are one batch's.
    pub(crate) fn sift(
        &self,
        pass: &mut Compaction,
        records: &[(Keyed, Offset, TimeMs)],
    ) -> Vec<Fate> {
        let (inner, now) = (self.lock(), steady_now());
        let fate = |(form, offset, time): &(Keyed, Offset, TimeMs)| {
            if pass.keeps(&inner.core, form, *offset, *time, now) {
                return Fate::Stays;
            }
            match form {
                Keyed::Delete { key } if inner.core.entry(key).is_none() => Fate::LastDeletion,
                // A replica that missed it must not keep the counter.
                Keyed::DeleteCounter { key } if !inner.core.has_counter(key) => Fate::LastDeletion,
                Keyed::Delete { .. }
                | Keyed::DeleteCounter { .. }
                | Keyed::Put { .. }
                | Keyed::Add { .. }
                | Keyed::Checkpoint { .. } => Fate::Superseded,
            }
        };
        records.iter().map(fate).collect()
    }

    /// Waits for the turn to write the index down.
    pub(super) fn index_turn(&self) -> MutexGuard<'_, ()> {
        self.index.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a turn, and lets the answers go.
    fn turn<T>(self: &Arc<Self>, work: impl FnOnce(&mut Inner, &Arc<Self>) -> T) -> T {
        let mut inner = self.lock();
        let done = work(&mut inner, self);
        let answered = std::mem::take(&mut inner.answered);
        drop(inner);
        finish(self, answered);
        done
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A thread that may block, for reading values that are not in memory.
    pub(crate) fn blocking(&self, work: impl FnOnce() + Send + 'static) {
        self.runtime.spawn_blocking(work);
    }
}

fn queue(queue: &Mutex<Vec<Request>>) -> MutexGuard<'_, Vec<Request>> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

impl OpenShard for CacheActor {
    fn log(&self) -> Option<Log> {
        self.lock().log.clone()
    }

    fn marks(&self) -> Marks {
        Marks::of(self.lock().core.shard())
    }

    fn close(self: &Arc<Self>, reason: CloseReason) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.turn(|inner, actor| {
            inner.closed.push(sender);
            inner.log_turn(actor, Input::Close { reason });
        });
        receiver
    }
}

impl Core for CacheActor {
    fn on_write(self: Arc<Self>, report: WriteReport) {
        self.report(report.into());
    }
}

impl Inner {
    fn take_asked(&mut self, actor: &Arc<CacheActor>) {
        let asked = std::mem::take(&mut *queue(&actor.queue));
        if asked.is_empty() {
            return;
        }
        let sizes = asked.iter().filter_map(|request| added_bytes(&request.op));
        if let (Some(log), Some(bytes)) = (&self.log, sizes.reduce(u64::saturating_add)) {
            let in_flight = self.core.shard().in_flight_bytes();
            self.core.set_full(log.space.refuses(in_flight + bytes));
        }
        let ops = asked
            .into_iter()
            .map(|Request { op, done }| {
                let key = match &op {
                    CacheOp::Get { key } | CacheOp::Delete { key, .. } => Some(key.clone()),
                    CacheOp::List { .. }
                    | CacheOp::Put { .. }
                    | CacheOp::Add { .. }
                    | CacheOp::Sum { .. }
                    | CacheOp::DeleteCounter { .. }
                    | CacheOp::ListCounters { .. } => None,
                };
                (CacheTicket(self.asked.insert((done, key)) as u64), op)
            })
            .collect();
        self.core_turn(actor, CacheInput::Ops(ops));
    }

    fn log_turn(&mut self, actor: &Arc<CacheActor>, input: Input) {
        self.core_turn(actor, CacheInput::Log(input));
    }

    fn core_turn(&mut self, actor: &Arc<CacheActor>, input: CacheInput) {
        let mut effects = std::mem::take(&mut self.effects);
        let now = steady_now();
        self.core.handle(now, input, &mut effects);
        self.perform_all(actor, effects);
    }

    fn perform_all(&mut self, actor: &Arc<CacheActor>, mut effects: Vec<CacheEffect>) {
        for effect in effects.drain(..) {
            match effect {
                CacheEffect::Log(effect) => self.perform(actor, effect),
                CacheEffect::Answer { ticket, outcome } => {
                    let asked = key(ticket.0).and_then(|key| self.asked.try_remove(key));
                    if let Some((done, key)) = asked {
                        self.answered.push(Answered { done, key, outcome });
                    }
                }
            }
        }
        self.effects = effects;
    }

    fn perform(&mut self, actor: &Arc<CacheActor>, effect: Effect) {
        match effect {
            Effect::Write { batch, end } => {
                if let (Some(log), Some(bytes)) = (&self.log, batch.log()) {
                    log.write(bytes.clone(), end);
                }
            }
            Effect::Subscribed {
                reader,
                start,
                live,
            } => self.say(reader, ReaderEvent::Subscribed { start, live }),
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
                let delivery = Delivery {
                    from,
                    batches,
                    skipped_before,
                    lost,
                };
                self.say(reader, ReaderEvent::Deliver(delivery));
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
            // The core answers ops itself and passes no reply on.
            Effect::Reply { .. } => {}
        }
    }

    fn say(&self, reader: ReaderId, said: ReaderEvent) {
        if let Some(mailbox) = key(reader.0).and_then(|key| self.readers.get(key)) {
            mailbox.put(said);
        }
    }

    fn forget_reader(&mut self, reader: ReaderId) {
        if let Some(key) = key(reader.0) {
            self.readers.try_remove(key);
        }
    }
}

/// The bytes of new data in an op, if it has any.
fn added_bytes(op: &CacheOp) -> Option<u64> {
    match op {
        CacheOp::Put { key, value, .. } => Some((key.len() + value.len()) as u64),
        CacheOp::Add { key, .. } => Some(key.len() as u64),
        CacheOp::Get { .. }
        | CacheOp::List { .. }
        | CacheOp::Delete { .. }
        | CacheOp::Sum { .. }
        | CacheOp::DeleteCounter { .. }
        | CacheOp::ListCounters { .. } => None,
    }
}

fn key(id: u64) -> Option<usize> {
    usize::try_from(id).ok()
}

#[cfg(test)]
mod tests {
    use felix_engine::cache::{CacheOptions, Fold};
    use felix_engine::{Overflow, ProducerTable, Shard, ShardOptions};

    use super::*;

    #[tokio::test]
    async fn a_refused_watch_does_not_end_the_watch_that_got_its_number() {
        let shard = Shard::new(
            ShardOptions::memory(1024, 1024, Overflow::DropOld),
            ProducerTable::new(0),
        );
        let options = CacheOptions::default();
        let actor = CacheActor::new(
            CacheShard::new(shard, options, Fold::new(options.once)),
            None,
            Handle::current(),
        );
        let (refused, refused_mailbox) = actor.subscribe(Start::Offset(Offset(7)));
        let (watch, mailbox) = actor.subscribe(Start::Latest);
        assert_eq!(refused, watch);
        actor.unsubscribe(refused, &refused_mailbox);
        assert!(actor.lock().core.shard().reader(watch).is_some());
        actor.unsubscribe(watch, &mailbox);
        assert!(actor.lock().core.shard().reader(watch).is_none());
    }
}
