//! Delays non-transactional operations on locked keys until the transaction's marker is committed.
//!
//! Reads wait too: the transaction may already be committed on other shards, and a client that saw its records there
//! must read the new value here. An operation waits only for the transactions that had begun when it arrived, so a busy
//! counter or prefix cannot starve it.

use std::collections::VecDeque;

use felix_model::{Offset, TimeMs};

use super::run::Prepared;
use super::{CacheEffect, CacheOp, CacheRefused, CacheShard, CacheTicket};
use crate::keyed::{CounterExtremes, Lock};
use crate::refused::AppendRefused;

/// How long an operation waits for a locked key, in milliseconds.
pub const LOCK_WAIT_MS: u64 = 5_000;

/// The most operations that wait on one shard.
const WAITING_MAX: usize = 16_384;

/// The operations that wait for a lock, oldest first.
#[derive(Debug, Default)]
pub(super) struct LockWaiters {
    ops: VecDeque<WaitingOp>,
    /// Whether a lock may have been released since the operations were last examined.
    is_woken: bool,
}

#[derive(Debug)]
struct WaitingOp {
    ticket: CacheTicket,
    op: CacheOp,
    /// The end of the log when the operation arrived.
    arrived: Offset,
    /// The offset of the intent whose lock the operation waits for.
    holder: Offset,
    deadline: TimeMs,
}

impl LockWaiters {
    pub(super) fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    pub(super) fn wake(&mut self) {
        self.is_woken = true;
    }

    /// The keys of the waiting puts and deletes.
    pub(super) fn written_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.ops.iter().filter_map(|waiting| {
            let (CacheOp::Put { key, .. } | CacheOp::Delete { key, .. }) = &waiting.op else {
                return None;
            };
            Some(&**key)
        })
    }

    /// Whether an add to this counter, or its deletion, waits.
    pub(super) fn changes_counter(&self, counter: &[u8]) -> bool {
        self.ops.iter().any(|waiting| {
            matches!(&waiting.op, CacheOp::Add { key, .. } | CacheOp::DeleteCounter { key, .. } if key == counter)
        })
    }
}

impl CacheShard {
    /// When the oldest waiting operation times out. The driver must then pass in some input, such
    /// as `Expire`.
    #[must_use]
    pub fn next_lock_timeout(&self) -> Option<TimeMs> {
        self.waiting.ops.front().map(|waiting| waiting.deadline)
    }

    /// Runs the operations whose keys are free, and sets the others aside.
    #[inline(never)]
    pub(super) fn hold_locked(
        &mut self,
        now: TimeMs,
        ops: Vec<Prepared<'_>>,
        effects: &mut Vec<CacheEffect>,
    ) {
        let arrived = self.shard.end();
        for prepared in ops {
            let Prepared { ticket, op, .. } = prepared;
            self.submit_full(now, effects);
            match self.holder(now, op, arrived) {
                None => self.op(now, prepared, effects),
                Some(_) if self.waiting.ops.len() >= WAITING_MAX => {
                    let outcome = Err(CacheRefused::Locked);
                    effects.push(CacheEffect::Answer { ticket, outcome });
                }
                Some(holder) => self.waiting.ops.push_back(WaitingOp {
                    ticket,
                    op: op.clone(),
                    arrived,
                    holder,
                    deadline: now.plus(LOCK_WAIT_MS),
                }),
            }
        }
    }

    /// Runs the operations whose locks were released, and refuses those that cannot wait any longer.
    #[inline(never)]
    pub(super) fn resume_waiting(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        if std::mem::take(&mut self.waiting.is_woken) {
            for waiting in std::mem::take(&mut self.waiting.ops) {
                self.submit_full(now, effects);
                let holder = match self.intents.get(waiting.holder) {
                    Some(_) => Some(waiting.holder),
                    None => self.holder(now, &waiting.op, waiting.arrived),
                };
                match holder {
                    Some(holder) => self.waiting.ops.push_back(WaitingOp { holder, ..waiting }),
                    None => self.op(now, self.prepare(waiting.ticket, &waiting.op), effects),
                }
            }
            self.submit(now, effects);
        }
        let closed = self.shard.close_reason();
        let refused = closed.map(|reason| AppendRefused::Closed { reason }.into());
        let is_over = |waiting: &mut WaitingOp| closed.is_some() || waiting.deadline <= now;
        while let Some(WaitingOp { ticket, .. }) = self.waiting.ops.pop_front_if(is_over) {
            let outcome = Err(refused.unwrap_or(CacheRefused::Locked));
            effects.push(CacheEffect::Answer { ticket, outcome });
        }
    }

    /// The offset of an intent that the operation must wait for.
    fn holder(&self, now: TimeMs, op: &CacheOp, arrived: Offset) -> Option<Offset> {
        let intents = &self.intents;
        let is_earlier = |holder: &Offset| *holder < arrived;
        // A write to a counter also waits for a transaction that began after the write arrived, if the write could make
        // that transaction's adds overflow, or break its bounds.
        let counter = |key: &[u8], new_sum: Option<i64>| {
            let allows = |sum| intents.allows(key, sum, CounterExtremes::default());
            let is_tight = || !new_sum.is_none_or(allows);
            let holder = intents.find(|intent| intent.counters.contains_key(key));
            holder.filter(|holder| is_earlier(holder) || is_tight())
        };
        match op {
            // A get may read a key that a transaction has checked but not changed. However, if a write is already
            // waiting for that key, the get must wait behind the write.
            CacheOp::Get { key } => intents.holder(key, Lock::Shared).or_else(|| {
                let is_behind = |_: &Offset| self.waiting.written_keys().any(|it| *it == **key);
                intents.holder(key, Lock::Exclusive).filter(is_behind)
            }),
            CacheOp::Put { key, .. } | CacheOp::Delete { key, .. } => {
                intents.holder(key, Lock::Exclusive)
            }
            CacheOp::Sum { key } => counter(key, None),
            CacheOp::DeleteCounter { key, .. } => counter(key, Some(0)),
            CacheOp::Add { key, delta, .. } => {
                let sum = self.sum_at_tail(now, key);
                counter(key, sum.checked_add(*delta))
            }
            CacheOp::List { prefix, after, .. } => intents
                .find(|intent| intent.changes_entries(prefix, after.as_deref()))
                .filter(is_earlier),
            CacheOp::ListCounters { prefix, after, .. } => intents
                .find(|intent| intent.changes_counters(prefix, after.as_deref()))
                .filter(is_earlier),
        }
    }
}
