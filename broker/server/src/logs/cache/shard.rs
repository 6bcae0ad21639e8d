//! The state machine of a cache shard. Operations that arrive together are written as one batch.

use std::sync::Arc;

use bytes::Bytes;
use felix_engine::cache::{
    CacheAnswer, CacheControl, CacheEffect, CacheInput, CacheOp, CacheRefused, CacheShard,
    CacheStats, CacheTicket, Compaction, EXPIRED_PER_PASS_MAX, TransactionWrite,
};
use felix_engine::keyed::{Entry, Key, Remembered, Sum};
use felix_engine::transactions::Begun;
use felix_engine::{Input, Shard};
use felix_model::forms::Keyed;
use felix_model::transaction::{Control, Step};
use felix_model::{Offset, TimeMs};
use felix_wire::error::{Failure, Retry};
use parking_lot::Mutex;
use slab::Slab;

use super::values::{Done, finish};
use crate::clock::expiry_now;
use crate::logs::driver::{self, Driver, Io, StateMachine};
use crate::logs::log::Log;
use crate::logs::readers::{Readable, Readers};
use crate::logs::timers::Due;

/// The usual time between two passes that delete expired entries. Each pass deletes them in a batch.
const EXPIRY_INTERVAL_MS: u64 = 1_000;

/// The time between passes while they find more expired keys than one pass may delete.
const BACKLOG_INTERVAL_MS: u64 = 10;

/// A cache shard in service.
pub(crate) type CacheActor = Driver<Cache>;

/// Compaction's decision about one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The record is still needed.
    Stays,
    /// A newer record of the same key replaces it.
    Superseded,
    /// The record is the newest for its key. It is a deletion, and every reader has had time to see it.
    LastDeletion,
}

/// One operation and the callback for its outcome.
pub(crate) struct Request {
    pub(crate) op: CacheOp,
    pub(crate) done: Done,
}

/// An operation that the engine has answered.
pub(crate) struct Answered {
    pub(crate) done: Done,
    /// The key of a get or a delete.
    pub(crate) key: Option<Bytes>,
    pub(crate) outcome: Result<CacheAnswer, CacheRefused>,
    effect: Effect,
}

/// The kind of change that an operation makes, if any.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    /// A put. Its answer always shows whether a record was written. The answer to a delete may not.
    Puts,
    Deletes,
    Adds,
}

impl Answered {
    /// Whether a majority must confirm this broker's leadership before the answer is sent. A committed write proves
    /// leadership, but any other answer could come from a leader that was replaced.
    fn needs_confirmation(&self) -> bool {
        match &self.outcome {
            Ok(
                CacheAnswer::Put { .. }
                | CacheAnswer::Deleted(Some(_))
                | CacheAnswer::Transaction(None),
            )
            | Err(_) => false,
            Ok(_) => self.effect != Effect::Adds,
        }
    }

    fn refuse(self, failure: Failure) {
        let is_unchanged = matches!(self.outcome, Ok(CacheAnswer::Unmet { .. }));
        (self.done)(Err(if self.effect == Effect::Deletes && !is_unchanged {
            failure.with_retry(Retry::OutcomeUnknown)
        } else {
            failure
        }));
    }
}

pub(crate) struct Cache {
    core: CacheShard,
    effects: Vec<CacheEffect>,
    readers: Readers,
    /// The operations collected for the next batch.
    ops: Vec<(CacheTicket, CacheOp)>,
    /// Operations that await an answer. A get or delete keeps its key, because its value may have to be read from the
    /// log.
    waiting: Slab<(Done, Option<Bytes>, Effect)>,
    unconfirmed: Vec<Answered>,
    /// The earliest time of the next pass that deletes expired keys.
    next_pass: TimeMs,
    /// Held while the index is written.
    pub(super) index_lock: Arc<Mutex<()>>,
}

impl StateMachine for Cache {
    type Request = Vec<Request>;
    type Answer = Answered;

    fn handle(&mut self, input: driver::Input<Vec<Request>>, io: &mut Io<Self>) {
        match input {
            driver::Input::Request(requests) => requests.into_iter().for_each(|it| self.add(it)),
            driver::Input::Write(report) => self.handle_log(report.into(), io),
            driver::Input::Timeout => {
                self.decide_ops(io);
                let before = self.core.shard().end();
                self.decide(CacheInput::Expire, io);
                let is_behind =
                    self.core.shard().end().since(before) >= EXPIRED_PER_PASS_MAX as u64;
                let pause = if is_behind {
                    BACKLOG_INTERVAL_MS
                } else {
                    EXPIRY_INTERVAL_MS
                };
                self.next_pass = expiry_now().plus(pause);
            }
        }
    }

    fn finish(&mut self, io: &mut Io<Self>) {
        self.decide_ops(io);
        if !self.unconfirmed.is_empty() {
            let answers = std::mem::take(&mut self.unconfirmed);
            io.confirm(|driver, confirmed| match confirmed {
                Ok(()) => finish(&driver, answers),
                Err(failure) => answers
                    .into_iter()
                    .for_each(|it| it.refuse(failure.clone())),
            });
        }
    }

    fn next_timeout(&self) -> Due {
        let expiry = self.core.next_due().map(|due| due.max(self.next_pass));
        Due {
            expiry: match self.core.next_lock_timeout() {
                Some(timeout) => Some(expiry.map_or(timeout, |it| it.min(timeout))),
                None => expiry,
            },
            ..Due::default()
        }
    }

    fn answer(driver: &Arc<CacheActor>, answers: Vec<Answered>) {
        finish(driver, answers);
    }
}

impl Readable for Cache {
    fn shard(&self) -> &Shard {
        self.core.shard()
    }

    fn readers(&mut self) -> &mut Readers {
        &mut self.readers
    }

    fn handle_log(&mut self, input: Input, io: &mut Io<Self>) {
        self.decide_ops(io);
        self.decide(CacheInput::Log(input), io);
    }
}

impl Cache {
    pub(super) fn new(core: CacheShard) -> Self {
        Self {
            core,
            effects: Vec::new(),
            readers: Readers::default(),
            ops: Vec::new(),
            waiting: Slab::new(),
            unconfirmed: Vec::new(),
            next_pass: TimeMs::ZERO,
            index_lock: Arc::default(),
        }
    }

    fn add(&mut self, Request { op, done }: Request) {
        let (key, effect) = match &op {
            CacheOp::Get { key } => (Some(key.clone()), Effect::Reads),
            CacheOp::Delete { key, .. } => (Some(key.clone()), Effect::Deletes),
            CacheOp::DeleteCounter { .. } => (None, Effect::Deletes),
            CacheOp::Put { .. } => (None, Effect::Puts),
            CacheOp::Add { .. } => (None, Effect::Adds),
            CacheOp::List { .. } | CacheOp::Sum { .. } | CacheOp::ListCounters { .. } => {
                (None, Effect::Reads)
            }
        };
        let ticket = CacheTicket(self.waiting.insert((done, key, effect)) as u64);
        self.ops.push((ticket, op));
    }

    fn decide_ops(&mut self, io: &mut Io<Self>) {
        if self.ops.is_empty() {
            return;
        }
        let ops = std::mem::take(&mut self.ops);
        let sizes = ops.iter().filter_map(|(_, op)| added_bytes(op));
        if let (Some(log), Some(bytes)) = (&io.log, sizes.reduce(u64::saturating_add)) {
            self.check_space(log, bytes);
        }
        self.decide(CacheInput::Ops(ops), io);
    }

    /// Tells the core whether the disk has room for `bytes`, on top of the writes in flight and the
    /// bytes that transactions have reserved.
    fn check_space(&mut self, log: &Log, bytes: u64) {
        let promised = self.core.shard().in_flight_bytes() + self.core.intents().reserved_bytes();
        self.core.set_full(log.space.refuses(promised + bytes));
    }

    fn decide(&mut self, input: CacheInput, io: &mut Io<Self>) {
        self.core.handle(expiry_now(), input, &mut self.effects);
        self.perform_effects(io);
    }

    fn perform_effects(&mut self, io: &mut Io<Self>) {
        let is_replicated = io.log.as_ref().is_some_and(Log::is_replicated);
        for effect in self.effects.drain(..) {
            let (ticket, outcome) = match effect {
                CacheEffect::Answer { ticket, outcome } => (ticket, outcome),
                CacheEffect::Log(effect) => {
                    // The cache's core answers operations itself, so `perform` returns no append outcome to handle
                    // here.
                    self.readers.perform(effect, io);
                    continue;
                }
            };
            let Some((done, key, effect)) = self.waiting.try_remove(ticket.0 as usize) else {
                continue;
            };
            let answered = Answered {
                done,
                key,
                outcome,
                effect,
            };
            if is_replicated && answered.needs_confirmation() {
                self.unconfirmed.push(answered);
            } else {
                io.answer(answered);
            }
        }
    }
}

impl CacheActor {
    /// Runs operations. Each one is answered once the data that it read or wrote is committed.
    pub(crate) fn ask(self: &Arc<Self>, requests: Vec<Request>) {
        self.request(requests);
    }

    /// Applies a transaction's marker, or its `Begin` together with the transaction's writes.
    pub(crate) fn control(
        self: &Arc<Self>,
        control: Control,
        writes: Vec<TransactionWrite>,
        done: Done,
    ) {
        self.with(|cache, io| {
            cache.decide_ops(io);
            if let (Some(log), Step::Begin { .. }) = (&io.log, control.step) {
                // Each write is logged twice: first with the `Begin` (as an intent), and again with the commit marker.
                let bytes: u64 = writes.iter().map(TransactionWrite::bytes).sum();
                cache.check_space(log, 2 * bytes);
            }
            // Treat the call as a read. A rejection writes nothing, so it needs a leadership
            // confirmation before it is sent.
            let ticket = CacheTicket(cache.waiting.insert((done, None, Effect::Reads)) as u64);
            let call = CacheControl {
                ticket,
                control,
                writes,
            };
            cache.decide(CacheInput::Control(Box::new(call)), io);
        });
    }

    /// The transactions whose `Begin` is committed and whose marker is not.
    pub(crate) fn open_transactions(&self) -> Vec<Begun> {
        let cache = self.lock();
        cache.core.intents().committed().iter().copied().collect()
    }

    /// Returns the committed offset, and the encoded state of the shard's transactions at that offset.
    pub(super) fn intents(&self) -> (Offset, Vec<u8>) {
        let core = &self.lock().core;
        (core.shard().committed(), core.intents().encode())
    }

    /// Decides whether compaction keeps a transaction's intent or marker.
    pub(super) fn sift_control(&self, control: &Control, offset: Offset, time: TimeMs) -> Fate {
        let core = &self.lock().core;
        match control.step {
            _ if core.keeps_control(control, offset, time, expiry_now()) => Fate::Stays,
            Step::Begin { .. } => Fate::Superseded,
            // Treat the marker as a deletion. Otherwise a replica that missed the marker would keep
            // the transaction's intent.
            Step::Marker(_) => Fate::LastDeletion,
        }
    }

    /// Writes checkpoints for a limited number of counters whose keys sort above `after`. Returns the next call's
    /// `after`, or `None` when no counters are left.
    pub(crate) fn checkpoint(self: &Arc<Self>, below: Offset, after: Option<&Key>) -> Option<Key> {
        self.with(|cache, io| {
            cache.decide_ops(io);
            let (now, effects) = (expiry_now(), &mut cache.effects);
            let next = cache.core.checkpoint(now, below, after, effects);
            cache.perform_effects(io);
            next
        })
    }

    /// The offset from which the cache's change history is complete. Below this offset, a durable cache may lack
    /// deletions and an in-memory cache may lack any record.
    pub(crate) fn history_start(&self) -> Offset {
        let floor = self.log().map(|log| log.tombstone_floor());
        self.marks().start.max(floor.unwrap_or_default())
    }

    pub(crate) fn stats(&self) -> CacheStats {
        self.lock().core.stats()
    }

    /// Whether a counter has this key. It may be uncommitted, or have expired.
    pub(crate) fn has_counter(&self, key: &[u8]) -> bool {
        self.lock().core.has_counter_at_tail(key)
    }

    /// Sets the memory budget for cached values.
    pub(crate) fn set_value_bytes(&self, bytes: u64) {
        self.lock().core.set_value_bytes(bytes);
    }

    /// Returns up to `limit` committed entries that have the prefix and sort above `after`, in key order.
    pub(crate) fn walk(
        &self,
        prefix: &[u8],
        after: Option<&Key>,
        limit: usize,
    ) -> Vec<(Key, Entry)> {
        let cache = self.lock();
        let after = after.map(|key| &**key);
        let rows = cache.core.walk(prefix, after).take(limit);
        rows.map(|(key, entry)| (Key::clone(key), entry)).collect()
    }

    /// Returns up to `limit` counters that sort above `after`, in key order.
    pub(crate) fn counters(&self, after: Option<&Key>, limit: usize) -> Vec<(Key, Sum)> {
        let cache = self.lock();
        let rows = cache.core.counters(after.map(|key| &**key)).take(limit);
        rows.map(|(key, sum)| (Key::clone(key), sum)).collect()
    }

    /// Returns up to `limit` of the idempotent counter adds that are remembered at or above `from`, in offset order.
    pub(crate) fn remembered(&self, from: Offset, limit: usize) -> Vec<(Key, Remembered<i64>)> {
        let cache = self.lock();
        let rows = cache.core.remembered(from).take(limit);
        rows.map(|(key, known)| (Key::clone(key), *known)).collect()
    }

    /// The committed entry of a key, and its value if that is in memory.
    pub(crate) fn current(&self, key: &[u8]) -> Option<(Entry, Option<Bytes>)> {
        let mut cache = self.lock();
        let entry = cache.core.entry(key)?;
        Some((entry, cache.core.value(entry.offset)))
    }

    /// The value set by the record at `offset`, if it is in memory.
    pub(crate) fn value(&self, offset: Offset) -> Option<Bytes> {
        self.lock().core.value(offset)
    }

    /// Caches a value that was read from the log.
    pub(crate) fn learn(&self, key: &[u8], offset: Offset, value: &Bytes) {
        self.lock().core.learn(key, offset, value);
    }

    /// Decides which records of one batch compaction keeps.
    pub(crate) fn sift(
        &self,
        pass: &mut Compaction,
        records: &[(Keyed, Offset, TimeMs)],
    ) -> Vec<Fate> {
        let (cache, now) = (self.lock(), expiry_now());
        let fate = |(form, offset, time): &(Keyed, Offset, TimeMs)| {
            if pass.keeps(&cache.core, form, *offset, *time, now) {
                return Fate::Stays;
            }
            match form {
                Keyed::Delete { key } if cache.core.entry(key).is_none() => Fate::LastDeletion,
                // Treat this like an entry's last deletion. Otherwise a replica that missed it would keep the counter.
                Keyed::DeleteCounter { key } if !cache.core.has_counter(key) => Fate::LastDeletion,
                Keyed::Delete { .. }
                | Keyed::DeleteCounter { .. }
                | Keyed::Put { .. }
                | Keyed::Add { .. }
                | Keyed::Checkpoint { .. } => Fate::Superseded,
            }
        };
        records.iter().map(fate).collect()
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

#[cfg(test)]
mod tests {
    use felix_engine::cache::{CacheOptions, Fold};
    use felix_engine::{Overflow, ProducerTable, ShardOptions, Start};

    use super::*;

    #[tokio::test]
    async fn a_refused_watch_does_not_end_the_watch_that_reused_its_id() {
        let shard = Shard::new(
            ShardOptions::memory(1024, 1024, Overflow::DropOld),
            ProducerTable::new(0),
        );
        let options = CacheOptions::default();
        let core = CacheShard::new(shard, options, Fold::new(options.once));
        let actor = CacheActor::start(Cache::new(core), None, &Arc::default());
        let (refused, refused_mailbox) = actor.subscribe(Start::Offset(Offset(7)));
        let (watch, mailbox) = actor.subscribe(Start::Latest);
        assert_eq!(refused, watch);
        actor.unsubscribe(refused, &refused_mailbox);
        assert!(actor.lock().core.shard().reader(watch).is_some());
        actor.unsubscribe(watch, &mailbox);
        assert!(actor.lock().core.shard().reader(watch).is_none());
    }
}
