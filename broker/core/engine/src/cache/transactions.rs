//! Makes a cache's shard a participant in transactions.
//!
//! `Begin` checks the writes, logs them as an intent and locks their keys. On commit, the writes are logged again as
//! ordinary records, in the same batch as the marker. The index, watches and compaction therefore never see a value of
//! an undecided transaction.

use bytes::Bytes;
use felix_model::forms::TransactionRecord;
use felix_model::transaction::{Control, Outcome, Step};
use felix_model::{Offset, TimeMs};

use super::decide::check_key;
use super::{CacheAnswer, CacheEffect, CacheRefused, CacheShard, CacheTicket, Condition, Staged};
use crate::keyed::{Change, CounterBound, CounterExtremes, Intent, Intents, Key};
use crate::refused::AppendRefused;
use crate::transactions::{Rejection, RejectionKind, Ruling};

/// One write of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionWrite {
    /// The entry's or counter's key.
    pub key: Bytes,
    pub change: Change,
    /// A condition on the entry as it was before the transaction.
    pub condition: Option<Condition>,
}

impl TransactionWrite {
    /// The size of its key and value.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let value = match &self.change {
            Change::Put { value, .. } => value.len(),
            Change::Delete | Change::Add { .. } | Change::Check | Change::Bound(_) => 0,
        };
        (self.key.len() + value) as u64
    }

    /// Checks the write against the size limits of a non-transactional write.
    ///
    /// # Errors
    /// The key is empty or too long, or a put exceeds `record_bytes_max`.
    pub fn check(&self, record_bytes_max: u32) -> Result<(), CacheRefused> {
        check_key(&self.key)?;
        let bytes = self.bytes();
        let limit = record_bytes_max.into();
        if matches!(self.change, Change::Put { .. }) && bytes > limit {
            return Err(CacheRefused::TooLarge { bytes, limit });
        }
        Ok(())
    }
}

/// A coordinator's `Begin` or marker. It is answered with [`CacheAnswer::Transaction`].
#[derive(Debug)]
pub struct CacheControl {
    /// Identifies the request in its answer.
    pub ticket: CacheTicket,
    /// The `Begin` or the marker.
    pub control: Control,
    /// The writes of a `Begin`, in order.
    pub writes: Vec<TransactionWrite>,
}

impl CacheShard {
    /// The shard's transactions.
    #[must_use]
    pub fn intents(&self) -> &Intents {
        &self.intents
    }

    /// Whether this `Begin` is in the log, committed or not.
    #[must_use]
    pub fn has_begun(&self, begin: &Control) -> bool {
        self.admitted.judge(begin) == Ruling::Acknowledge
    }

    /// Whether compaction must keep an intent or a marker. A marker acts as its intent's tombstone. Each coordinator's
    /// newest marker is kept too, because it stores that coordinator's fence.
    #[must_use]
    pub fn keeps_control(
        &self,
        control: &Control,
        offset: Offset,
        time: TimeMs,
        now: TimeMs,
    ) -> bool {
        offset >= self.shard.committed()
            || match control.step {
                Step::Begin { .. } => self.intents.get(offset).is_some(),
                Step::Marker(_) => {
                    control.position >= self.intents.committed().fence(control.coordinator)
                        || now.since(time) < self.options.tombstone_grace_ms
                }
            }
    }

    #[inline(never)]
    pub(super) fn control(
        &mut self,
        now: TimeMs,
        call: &CacheControl,
        effects: &mut Vec<CacheEffect>,
    ) {
        debug_assert!(self.building.is_none(), "a control record starts a batch");
        let ticket = call.ticket;
        let control = call.control;
        let outcome = match (self.admitted.judge(&control), control.step) {
            (Ruling::Refuse(refused), _) => Err(refused.into()),
            (Ruling::Acknowledge, _) => Ok(None),
            (Ruling::Append, Step::Begin { .. }) => Ok(self.begin(now, call).err()),
            (Ruling::Append, Step::Marker(outcome)) => {
                self.end(now, control, outcome);
                Ok(None)
            }
        };
        // The outcome may depend on uncommitted writes, so the answer waits for them.
        let seen = Some(self.shard.end());
        self.answer(ticket, outcome.map(CacheAnswer::Transaction), seen, effects);
        self.submit(now, effects);
    }

    fn begin(&mut self, now: TimeMs, call: &CacheControl) -> Result<(), Rejection> {
        let refused = |why: &dyn std::fmt::Display| Rejection {
            kind: RejectionKind::WriteRefused,
            message: why.to_string(),
        };
        if !self.is_durable() {
            return Err(refused(&"an in-memory cache cannot be in a transaction"));
        }
        if self.is_full {
            return Err(refused(&AppendRefused::StorageFull));
        }
        let mut changes = Vec::with_capacity(call.writes.len());
        for write in &call.writes {
            write
                .check(self.options.record_bytes_max)
                .map_err(|why| refused(&why))?;
            changes.push((Key::from(&*write.key), write.change.clone()));
        }
        let intent = Intent::new(changes);
        self.check_locks(&intent)?;
        for write in &call.writes {
            self.check_condition(now, write)?;
        }
        self.check_bounds(now, &intent)?;
        self.check_counters(now, &intent)?;
        let offset = self.stage_control(now, call.control, intent.encode().into());
        self.intents.admit(offset, intent);
        Ok(())
    }

    fn check_locks(&self, intent: &Intent) -> Result<(), Rejection> {
        for (key, lock) in &intent.entries {
            if self.intents.holder(key, *lock).is_some() {
                return Err(conflict(key));
            }
        }
        // Refuse to lock a key that a non-transactional write is waiting for. Otherwise a series of overlapping shared
        // locks could starve that write.
        let mut wanted = self.waiting.written_keys();
        let starved = wanted.find(|key| intent.entries.contains_key(*key));
        starved.map_or(Ok(()), |key| Err(conflict(key)))
    }

    fn check_condition(&mut self, now: TimeMs, write: &TransactionWrite) -> Result<(), Rejection> {
        let Some(condition) = write.condition else {
            return Ok(());
        };
        let current = self.version_at_tail(now, &write.key);
        let problem = match (condition, current) {
            (Condition::Absent, None) => return Ok(()),
            (Condition::Version(wanted), Some(found)) if wanted == found => return Ok(()),
            (Condition::Absent, Some(found)) => format!("exists, with version {found}"),
            (Condition::Version(wanted), Some(found)) => {
                format!("has version {found}, not {wanted}")
            }
            (Condition::Version(wanted), None) => format!("is absent, not at version {wanted}"),
        };
        Err(Rejection {
            kind: RejectionKind::ConditionFailed,
            message: format!("key `{}` {problem}", String::from_utf8_lossy(&write.key)),
        })
    }

    /// Checks that the intent's bounds hold, whichever open transactions commit.
    fn check_bounds(&self, now: TimeMs, intent: &Intent) -> Result<(), Rejection> {
        for (key, bounds) in &intent.bounds {
            let sum = self.sum_at_tail(now, key);
            let adds = self.intents.swing(key);
            if let Some(bound) = bounds.iter().find(|it| it.never_holds(sum, adds)) {
                return Err(out_of_bound(key, sum, *bound));
            }
            // Overlapping reads could otherwise starve a plain add. A bound without an add is a read too.
            let is_read = bounds.iter().any(|it| matches!(it, CounterBound::Is(_)))
                || intent.counters.get(key) == Some(&CounterExtremes::default());
            if !bounds.iter().all(|it| it.always_holds(sum, adds))
                || (is_read && self.waiting.changes_counter(key))
            {
                return Err(conflict(key));
            }
        }
        Ok(())
    }

    /// Checks that the intent's adds can neither overflow a counter nor break another's bound, whichever open transactions commit. Adds commute, so
    /// several transactions may add to the same counter.
    fn check_counters(&self, now: TimeMs, intent: &Intent) -> Result<(), Rejection> {
        for (key, swing) in &intent.counters {
            let sum = self.sum_at_tail(now, key);
            if self.intents.allows(key, sum, *swing) {
                continue;
            }
            let other = self.intents.find(|it| it.counters.contains_key(key));
            if other.is_some() {
                return Err(conflict(key));
            }
            let key = String::from_utf8_lossy(key);
            return Err(Rejection {
                kind: RejectionKind::WriteRefused,
                message: format!("the adds would overflow counter `{key}`, which is at {sum}"),
            });
        }
        Ok(())
    }

    fn end(&mut self, now: TimeMs, control: Control, outcome: Outcome) {
        let open = self.admitted.open(control.producer.id).copied();
        self.stage_control(now, control, Bytes::new());
        // A marker for another transaction of the same producer only raises the fence. It does not end the open
        // transaction.
        let ended = open.filter(|_| self.admitted.open(control.producer.id).is_none());
        let committed = ended.filter(|_| outcome == Outcome::Commit);
        let intent = committed.and_then(|begun| self.intents.get(begun.offset));
        for (key, change) in intent.map(|it| it.writes.clone()).unwrap_or_default() {
            match change {
                Change::Put { value, ttl_ms } => {
                    self.stage_put(now, self.index.hashed(&key), value, ttl_ms, None);
                }
                Change::Delete if self.version_at_tail(now, &key).is_some() => {
                    let key = self.index.hashed(key);
                    self.stage_record(now, Staged::Delete { key });
                }
                Change::Add { delta, ttl_ms } => self.stage_reserved_add(now, &key, delta, ttl_ms),
                Change::Delete | Change::Check | Change::Bound(_) => {}
            }
        }
    }

    fn stage_control(&mut self, now: TimeMs, control: Control, writes: Bytes) -> Offset {
        let record = Box::new(TransactionRecord { control, writes });
        let offset = self.stage_record(now, Staged::Transaction { record, at: now });
        self.admitted.apply(control, offset, now);
        offset
    }

    /// Forgets the intents and markers of the batches that failed.
    #[cold]
    pub(super) fn roll_back_transactions(&mut self, end: Offset) {
        self.intents.roll_back(end);
        self.waiting.wake();
        self.admitted = self.intents.committed().clone();
        for flight in self.flights.iter().filter(|flight| !flight.failed) {
            if let Some(Staged::Transaction { record, at }) = flight.records.first() {
                self.admitted.apply(record.control, flight.base, *at);
            }
        }
    }
}

fn out_of_bound(key: &[u8], sum: i64, bound: CounterBound) -> Rejection {
    use RejectionKind::{ConditionFailed, OutOfBounds};
    let (kind, problem) = match bound {
        CounterBound::Is(read) => (ConditionFailed, format!("has changed from {read}")),
        CounterBound::AtLeast(_) => (OutOfBounds, "would fall below its `min`".to_owned()),
        CounterBound::AtMost(_) => (OutOfBounds, "would rise above its `max`".to_owned()),
    };
    let key = String::from_utf8_lossy(key);
    let message = format!("counter `{key}` is at {sum}, and {problem}");
    Rejection { kind, message }
}

fn conflict(key: &[u8]) -> Rejection {
    let key = String::from_utf8_lossy(key);
    Rejection {
        kind: RejectionKind::Conflict,
        message: format!("another transaction holds key `{key}`; retry the transaction"),
    }
}
