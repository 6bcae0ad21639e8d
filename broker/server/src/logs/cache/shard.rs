//! The state machine of a cache shard. Operations that arrive together are written as one batch.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::cache::{
    CacheControl, CacheEffect, CacheInput, CacheOp, CacheShard, CacheStats, CacheTicket,
    Compaction, EXPIRED_PER_PASS_MAX, TransactionWrite,
};
use felix_engine::keyed::{Entry, FirstUse, Key, Sum};
use felix_engine::transactions::OpenTransaction;
use felix_engine::{Input, Shard};
use felix_model::forms::{Keyed, SeriesRecord};
use felix_model::transaction::{Control, Step};
use felix_model::{Offset, TimeMs};
use parking_lot::Mutex;
use slab::Slab;

use super::run::{CacheRun, OnOutcome, RunOutcomes, Single, needs_confirmation};
use super::values::finish;
use crate::clock::expiry_now;
use crate::logs::driver::timers::Deadlines;
use crate::logs::driver::{self, Driver, Io, StateMachine};
use crate::logs::log::Log;
use crate::logs::readers::{Readable, Readers};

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

/// A run whose operations are not all answered.
struct Pending {
    run: Arc<dyn CacheRun>,
    unanswered: usize,
}

pub(crate) struct Cache {
    core: CacheShard,
    effects: Vec<CacheEffect>,
    readers: Readers,
    runs: Slab<Pending>,
    /// The runs collected for the next batch, as keys of `runs`.
    gathered: Vec<usize>,
    unconfirmed: Vec<RunOutcomes>,
    /// The earliest time of the next pass that deletes expired keys.
    next_pass: TimeMs,
    /// Held while the index is written.
    pub(super) index_lock: Arc<Mutex<()>>,
}

impl StateMachine for Cache {
    type Request = Arc<dyn CacheRun>;
    type Answer = RunOutcomes;

    fn handle(&mut self, input: driver::Input<Self::Request>, io: &mut Io<Self>) {
        match input {
            driver::Input::Request(run) => {
                let unanswered = run.ops().len();
                self.gathered
                    .push(self.runs.insert(Pending { run, unanswered }));
            }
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
                Err(failure) => answers.into_iter().for_each(|it| it.refuse(&failure)),
            });
        }
    }

    fn next_timeout(&self) -> Deadlines {
        let expiry = self.core.next_due().map(|due| due.max(self.next_pass));
        Deadlines {
            expiry: match self.core.next_lock_timeout() {
                Some(timeout) => Some(expiry.map_or(timeout, |it| it.min(timeout))),
                None => expiry,
            },
            ..Deadlines::default()
        }
    }

    fn answer(driver: &Arc<CacheActor>, answers: Vec<RunOutcomes>) {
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
            runs: Slab::new(),
            gathered: Vec::new(),
            unconfirmed: Vec::new(),
            next_pass: TimeMs::ZERO,
            index_lock: Arc::default(),
        }
    }

    fn decide_ops(&mut self, io: &mut Io<Self>) {
        if self.gathered.is_empty() {
            return;
        }
        let ops = gathered_ops(&self.runs, &self.gathered);
        let sizes = ops.filter_map(|(_, op)| added_bytes(op));
        if let (Some(log), Some(bytes)) = (&io.log, sizes.reduce(u64::saturating_add)) {
            self.check_space(log, bytes);
        }
        let ops = gathered_ops(&self.runs, &self.gathered);
        self.core.run(expiry_now(), ops, &mut self.effects);
        self.gathered.clear();
        self.perform_effects(io);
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
        let mut answered = Vec::new();
        let mut effects = self.effects.drain(..);
        while let Some(effect) = effects.next() {
            let (ticket, outcome) = match effect {
                CacheEffect::Answer { ticket, outcome } => (ticket, outcome),
                CacheEffect::Log(effect) => {
                    // The cache's core answers operations itself, so `perform` returns no append outcome to handle
                    // here.
                    self.readers.perform(effect, io);
                    continue;
                }
            };
            let key = run_key(ticket);
            let index = index_in_run(ticket);
            let Some(pending) = self.runs.get_mut(key) else {
                continue;
            };
            let list =
                match is_replicated && needs_confirmation(pending.run.ops().get(index), &outcome) {
                    true => &mut self.unconfirmed,
                    false => &mut answered,
                };
            match list.last_mut() {
                Some(last) if Arc::ptr_eq(&last.run, &pending.run) => {
                    last.outcomes.push((index, outcome));
                }
                Some(_) | None => {
                    let mut outcomes =
                        Vec::with_capacity(pending.unanswered.min(effects.len() + 1));
                    outcomes.push((index, outcome));
                    let run = Arc::clone(&pending.run);
                    list.push(RunOutcomes { run, outcomes });
                }
            }
            pending.unanswered -= 1;
            if pending.unanswered == 0 {
                self.runs.remove(key);
            }
        }
        answered.into_iter().for_each(|it| io.answer(it));
    }
}

/// The operations of the gathered runs, in order.
fn gathered_ops<'a>(
    runs: &'a Slab<Pending>,
    gathered: &'a [usize],
) -> impl Iterator<Item = (CacheTicket, &'a CacheOp)> {
    gathered.iter().flat_map(|&key| {
        let ops = runs.get(key).map_or(&[][..], |it| it.run.ops());
        let numbered = ops.iter().enumerate();
        numbered.map(move |(index, op)| (ticket(key, index), op))
    })
}

/// A shard's transactions and numbered writes, as of the offset `covered`.
pub(super) struct CommittedState {
    pub(super) covered: Offset,
    pub(super) intents: Vec<u8>,
    pub(super) series: Vec<SeriesRecord>,
}

/// A record that compaction may drop.
pub(crate) struct SiftedRecord {
    pub(crate) form: Keyed,
    pub(crate) offset: Offset,
    pub(crate) time: TimeMs,
}

/// An operation's ticket holds the key of its run and its index there.
fn ticket(key: usize, index: usize) -> CacheTicket {
    CacheTicket((key as u64) << 32 | index as u64)
}

fn run_key(ticket: CacheTicket) -> usize {
    (ticket.0 >> 32) as usize
}

fn index_in_run(ticket: CacheTicket) -> usize {
    ticket.0 as u32 as usize
}

impl CacheActor {
    /// Takes a run, which must not be empty. Each operation is answered once the data that it read or wrote is
    /// committed.
    pub(crate) fn ask(self: &Arc<Self>, run: Arc<dyn CacheRun>) {
        self.request(run);
    }

    /// Applies a transaction's marker, or its `Begin` together with the transaction's writes.
    pub(crate) fn control(
        self: &Arc<Self>,
        control: Control,
        writes: Vec<TransactionWrite>,
        done: OnOutcome,
    ) {
        self.with(|cache, io| {
            cache.decide_ops(io);
            if let (Some(log), Step::Begin { .. }) = (&io.log, control.step) {
                // Each write is logged twice: first with the `Begin` (as an intent), and again with the commit marker.
                let bytes: u64 = writes.iter().map(TransactionWrite::bytes).sum();
                cache.check_space(log, 2 * bytes);
            }
            let key = cache.runs.insert(Pending {
                run: Single::new(None, done),
                unanswered: 1,
            });
            let call = CacheControl {
                ticket: ticket(key, 0),
                control,
                writes,
            };
            cache.decide(CacheInput::Control(Box::new(call)), io);
        });
    }

    /// See [`CacheShard::has_begun`].
    pub(crate) fn has_begun(&self, begin: &Control) -> bool {
        self.lock().core.has_begun(begin)
    }

    /// The transactions whose `Begin` is committed and whose marker is not.
    pub(crate) fn open_transactions(&self) -> Vec<OpenTransaction> {
        let cache = self.lock();
        cache.core.intents().committed().iter().copied().collect()
    }

    /// A copy of the open transactions and the fences.
    pub(crate) fn gate(&self) -> felix_engine::transactions::Gate {
        self.lock().core.intents().committed().clone()
    }

    /// The parts of an index that must be saved exactly as they are at the committed mark.
    pub(super) fn committed_state(&self) -> CommittedState {
        let core = &self.lock().core;
        CommittedState {
            covered: core.shard().committed(),
            intents: core.intents().encode(),
            series: core.series(),
        }
    }

    /// Logs the remembered series of numbered writes, and returns the offsets of their records.
    pub(super) fn checkpoint_series(self: &Arc<Self>) -> Range<Offset> {
        self.with(|cache, io| {
            cache.decide_ops(io);
            let start = cache.core.shard().end();
            cache
                .core
                .checkpoint_series(expiry_now(), &mut cache.effects);
            cache.perform_effects(io);
            start..cache.core.shard().end()
        })
    }

    /// Decides whether compaction keeps a record of numbered writes.
    pub(super) fn sift_series(&self, offset: Offset) -> Fate {
        match self.lock().core.keeps_series(offset) {
            true => Fate::Stays,
            false => Fate::Superseded,
        }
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
            let now = expiry_now();
            let effects = &mut cache.effects;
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
    pub(crate) fn remembered(&self, from: Offset, limit: usize) -> Vec<(Key, FirstUse<i64>)> {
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
    pub(crate) fn sift(&self, pass: &mut Compaction, records: &[SiftedRecord]) -> Vec<Fate> {
        let cache = self.lock();
        let now = expiry_now();
        let fate = |record: &SiftedRecord| {
            if pass.keeps(&cache.core, &record.form, record.offset, record.time, now) {
                return Fate::Stays;
            }
            match &record.form {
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
