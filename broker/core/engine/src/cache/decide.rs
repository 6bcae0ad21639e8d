//! Evaluates cache operations against the newest state, including uncommitted writes, and collects their records into a
//! batch.

use bytes::Bytes;
use felix_model::forms::{
    FirstAnswer, IDEMPOTENCY_KEY_BYTES_MAX, KeyedBuilder, RememberedWrite, WriteId,
};
use felix_model::{Offset, TimeMs};

use super::counters::Adding;
use super::numbered::Asked;
use super::run::Prepared;
use super::{
    CacheAnswer, CacheEffect, CacheOp, CacheRefused, CacheShard, CacheTicket, Condition,
    DeleteReply, Flight, KEY_BYTES_MAX, LIST_EXPIRED_MAX, LIST_MAX, LiveEntry, Staged,
};
use crate::batch::Draft;
use crate::input::{AckWhen, Append, Input, Ticket};
use crate::keyed::{FirstUse, Hashed, Key, Values};
use crate::refused::AppendRefused;

/// At this size, the batch under construction is submitted and a new one starts. The size is far below the log's limit,
/// so one more record always fits.
const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// The batch that this turn is building.
#[derive(Debug)]
pub(super) struct Building {
    builder: KeyedBuilder,
    pub(super) flight: Flight,
}

/// A key's live entry, taking uncommitted writes into account.
struct AtTail {
    found: Option<LiveEntry>,
    /// The offset of the key's newest record in flight, if there is one.
    seen: Option<Offset>,
}

type CacheOutcome = Result<CacheAnswer, CacheRefused>;

impl CacheShard {
    pub(super) fn op(&mut self, now: TimeMs, op: Prepared<'_>, effects: &mut Vec<CacheEffect>) {
        self.submit_full(now, effects);
        let Prepared {
            ticket, op, key, ..
        } = op;
        let asked = Asked { ticket, op };
        if !self.is_new(now, asked, effects) {
            return;
        }
        if let Err(refused) = self.check(op) {
            return self.answer(ticket, Err(refused), None, effects);
        }
        let read = match op {
            CacheOp::Get { .. } => CacheAnswer::Value(self.get(now, key)),
            CacheOp::List {
                prefix,
                after,
                limit,
                value_bytes,
            } => self.list(now, prefix, after.as_deref(), *limit, *value_bytes),
            CacheOp::Sum { .. } => self.sum(now, key),
            CacheOp::ListCounters {
                prefix,
                after,
                limit,
            } => self.list_counters(now, prefix, after.as_deref(), *limit),
            CacheOp::Put {
                value,
                ttl_ms,
                condition,
                numbered,
                ..
            } => {
                if condition.is_none_or(|it| self.meets(now, asked, key, it, effects)) {
                    let id = numbered.as_ref().map(|numbered| &numbered.id);
                    let version = self.stage_put(now, key, value.clone(), *ttl_ms, id);
                    self.answer_with_batch(ticket, CacheAnswer::Put { version });
                }
                return;
            }
            CacheOp::Delete { version, tell, .. } => {
                return self.delete(now, asked, key, *version, *tell, effects);
            }
            CacheOp::Add {
                delta, id, ttl_ms, ..
            } => {
                let adding = Adding::new(key.key, *delta, *ttl_ms, id.as_deref());
                return self.add(now, asked, key, adding, effects);
            }
            CacheOp::DeleteCounter { .. } => {
                return self.delete_counter(now, asked, key, effects);
            }
        };
        let outcome = Ok(read);
        effects.push(CacheEffect::Answer { ticket, outcome });
    }

    /// Refuses a write that the shard would not take, whatever its key holds.
    fn check(&self, op: &CacheOp) -> Result<(), CacheRefused> {
        match op {
            CacheOp::Put { key, value, .. } => self.check_put(key, value),
            CacheOp::Delete { key, .. } | CacheOp::DeleteCounter { key, .. } => check_key(key),
            CacheOp::Add { key, id, .. } => check_key(key).and_then(|()| check_id(id.as_ref())),
            CacheOp::Get { .. }
            | CacheOp::List { .. }
            | CacheOp::Sum { .. }
            | CacheOp::ListCounters { .. } => Ok(()),
        }
    }

    fn get(&mut self, now: TimeMs, key: Hashed<&[u8]>) -> Option<LiveEntry> {
        let entry = self.index.find(key).filter(|entry| entry.is_live(now));
        let Some(entry) = entry else {
            self.stats.misses += 1;
            return None;
        };
        self.stats.hits += 1;
        let value = self.values.get(entry.offset);
        self.stats.reads += u64::from(value.is_none());
        Some(LiveEntry {
            version: entry.offset,
            expires: entry.expires,
            length: entry.length,
            value,
        })
    }

    fn list(
        &mut self,
        now: TimeMs,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: u32,
        value_bytes: u64,
    ) -> CacheAnswer {
        let limit = limit.min(LIST_MAX) as usize;
        let Self { index, values, .. } = self;
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut expired = 0;
        let mut more = false;
        let mut upto = None;
        for (key, entry) in index.walk(prefix, after) {
            if expired == LIST_EXPIRED_MAX {
                more = true;
                break;
            }
            if !entry.is_live(now) {
                expired += 1;
                upto = Some(key);
                continue;
            }
            bytes += u64::from(entry.length);
            let is_full = value_bytes > 0 && bytes > value_bytes && !page.is_empty();
            if page.len() >= limit || is_full {
                more = true;
                break;
            }
            let value = (value_bytes > 0).then(|| values.get(entry.offset));
            let found = LiveEntry {
                version: entry.offset,
                expires: entry.expires,
                length: entry.length,
                value: value.flatten(),
            };
            page.push((Key::clone(key), found));
            upto = Some(key);
        }
        CacheAnswer::Page {
            rows: page,
            more,
            upto: upto.filter(|_| more).map(Key::clone),
            with_values: value_bytes > 0,
        }
    }

    /// Whether a put's condition holds. If not, this answers the put.
    fn meets(
        &mut self,
        now: TimeMs,
        asked: Asked<'_>,
        key: Hashed<&[u8]>,
        condition: Condition,
        effects: &mut Vec<CacheEffect>,
    ) -> bool {
        let tail = self.at_tail(now, key);
        let current = tail.found.map(|found| found.version);
        let holds = match condition {
            Condition::Absent => current.is_none(),
            Condition::Version(version) => current == Some(version),
        };
        if !holds {
            let unmet = FirstAnswer::Unmet { current };
            self.answer_unchanged(now, asked, unmet, tail.seen, effects);
        }
        holds
    }

    /// Adds a put to this turn's batch and returns its version.
    #[inline(always)]
    pub(super) fn stage_put(
        &mut self,
        now: TimeMs,
        key: Hashed<&[u8]>,
        value: Bytes,
        ttl_ms: Option<u64>,
        id: Option<&WriteId>,
    ) -> Offset {
        let key = self.entry_key(key);
        // Delete an expired entry before overwriting it, so that watchers see it expire even if the expiry pass has not
        // reached it yet.
        if self.holds_expired(now, key.borrowed()) {
            self.stats.expired += 1;
            let key = key.clone();
            self.stage_record(now, Staged::Delete { key });
        }
        // An expiry time beyond `i64::MAX` means that the entry never expires.
        let expires = ttl_ms.map(|ttl| now.plus(ttl).0);
        let expires = expires.filter(|at| i64::try_from(*at).is_ok()).map(TimeMs);
        let record = Staged::Put {
            key,
            value,
            expires,
        };
        let write = id.map(|&id| {
            let version = self.next_offset();
            let answer = FirstAnswer::Stored { version };
            RememberedWrite { id, answer }
        });
        self.stage(now, record, None, write.as_ref())
    }

    fn delete(
        &mut self,
        now: TimeMs,
        asked: Asked<'_>,
        key: Hashed<&[u8]>,
        version: Option<Offset>,
        tell: DeleteReply,
        effects: &mut Vec<CacheEffect>,
    ) {
        let tail = self.at_tail(now, key);
        let current = tail.found.as_ref().map(|found| found.version);
        if version.is_some() && version != current {
            let unmet = FirstAnswer::Unmet { current };
            return self.answer_unchanged(now, asked, unmet, tail.seen, effects);
        }
        if tail.found.is_none() {
            // Leave an expired entry to the expiry pass, so that it is deleted only once.
            return self.answer_unchanged(now, asked, FirstAnswer::Deleted, tail.seen, effects);
        }
        let key = self.entry_key(key);
        let removed = tail.found.filter(|_| tell == DeleteReply::Removed);
        let answer = removed.as_ref().map(|entry| FirstAnswer::Removed {
            version: entry.version,
            expires: entry.expires,
            length: entry.length,
        });
        let write = asked.remembered(answer.unwrap_or(FirstAnswer::Deleted));
        if write.is_some()
            && !self.is_durable()
            && let Some(LiveEntry {
                version,
                value: Some(value),
                ..
            }) = &removed
        {
            self.removed.keep(*version, value);
        }
        self.stage(now, Staged::Delete { key }, None, write.as_ref());
        self.answer_with_batch(asked.ticket, CacheAnswer::Deleted(removed));
    }

    fn check_put(&self, key: &[u8], value: &[u8]) -> Result<(), CacheRefused> {
        check_key(key)?;
        let bytes = (key.len() + value.len()) as u64;
        let mut limit = u64::from(self.options.record_bytes_max);
        if !self.is_durable() {
            let beside = Values::cost(key, value.len()) - bytes;
            limit = limit.min(self.options.value_bytes.saturating_sub(beside));
        }
        if bytes > limit {
            return Err(CacheRefused::TooLarge { bytes, limit });
        }
        if self.is_full {
            return Err(AppendRefused::StorageFull.into());
        }
        Ok(())
    }

    /// Whether the key's newest record is a value that has expired.
    fn holds_expired(&mut self, now: TimeMs, key: Hashed<&[u8]>) -> bool {
        let is_committed_expired = self.index.next_due().is_some_and(|due| due <= now)
            && self
                .index
                .find(key)
                .is_some_and(|entry| !entry.is_live(now));
        if !is_committed_expired && !self.overlay.may_be_expired(now, key) {
            return false;
        }
        let pending = self.pending_entry(key);
        pending.map_or(is_committed_expired, |pending| pending.is_expired(now))
    }

    /// The version of a key's live entry, taking uncommitted writes into account.
    pub(super) fn version_at_tail(&mut self, now: TimeMs, key: &[u8]) -> Option<Offset> {
        let tail = self.at_tail(now, self.index.hashed(key));
        tail.found.map(|found| found.version)
    }

    fn at_tail(&mut self, now: TimeMs, key: Hashed<&[u8]>) -> AtTail {
        if let Some(pending) = self.pending_entry(key) {
            return AtTail {
                found: pending.found(now),
                seen: Some(pending.offset),
            };
        }
        let entry = self.index.find(key).filter(|entry| entry.is_live(now));
        let found = entry.map(|entry| LiveEntry {
            version: entry.offset,
            expires: entry.expires,
            length: entry.length,
            value: self.values.get(entry.offset),
        });
        AtTail { found, seen: None }
    }

    /// Returns the shard's stored copy of `key`, or makes a new copy. Storing a slice of the request instead would keep
    /// the request's whole frame in memory.
    fn entry_key(&self, key: Hashed<&[u8]>) -> Hashed<Key> {
        self.index.share(key).unwrap_or_else(|| key.owned())
    }

    /// Submits the batch if it is full. Call this before evaluating an operation, not after. The log may refuse the
    /// batch, and the operation must not have read records that are then rolled back.
    pub(super) fn submit_full(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        if let Some(building) = &self.building
            && building.builder.bytes() >= BATCH_BYTES
        {
            self.submit(now, effects);
        }
    }

    /// The offset of the next record that is staged.
    pub(super) fn next_offset(&self) -> Offset {
        let staged = self.building.as_ref().map(|it| it.flight.records.len());
        self.shard.end().plus(staged.unwrap_or(0) as u64)
    }

    /// Adds a record to this turn's batch and returns its offset. `write` is set if a numbered write makes the record.
    pub(super) fn stage(
        &mut self,
        now: TimeMs,
        record: Staged,
        add: Option<Adding<'_>>,
        write: Option<&RememberedWrite>,
    ) -> Offset {
        let end = self.shard.end();
        let building = self.building.get_or_insert_with(|| {
            let expected = std::mem::take(&mut self.expected);
            let mut builder = KeyedBuilder::new(now);
            builder.reserve(expected.bytes.min(BATCH_BYTES));
            let flight = Flight {
                ticket: Ticket(self.next_ticket),
                base: end,
                records: Vec::with_capacity(expected.records),
                answers: Vec::with_capacity(expected.records),
                failed: false,
            };
            Building { builder, flight }
        });
        let Building { builder, flight } = building;
        let offset = flight.base.plus(flight.records.len() as u64);
        let once = add.and_then(|add| add.once);
        if let Some(write) = write {
            builder.number_next(write);
            self.series.remember(now, write, offset.plus(1));
        }
        let pushed = match &record {
            Staged::Put {
                key,
                value,
                expires,
            } => builder.put(&key.key, value, *expires),
            Staged::Delete { key } => builder.delete(&key.key),
            Staged::Add { key, count } => {
                let delta = add.map_or(0, |add| add.delta);
                let once = once.map(|once| (once.id, count.sum));
                builder.add_until(&key.key, delta, once, count.expires)
            }
            Staged::Checkpoint { key, count } => {
                builder.checkpoint_until(&key.key, count.sum, count.expires)
            }
            Staged::DeleteCounter { key } => builder.delete_counter(&key.key),
            Staged::Transaction { record, .. } => builder.transaction(record),
            Staged::Series { record } => builder.series(record),
        };
        debug_assert!(
            pushed.is_ok(),
            "the batch must be submitted before it reaches its size limit"
        );
        if let (Some(once), Staged::Add { count, .. }) = (once, &record) {
            let what = FirstUse {
                digest: once.digest,
                offset,
                at: now,
                result: count.sum,
            };
            self.once.remember(once.id, what);
        }
        self.overlay.stage(offset, &record);
        flight.records.push(record);
        offset
    }

    /// Adds a record to this turn's batch without checking the batch's size, and returns the
    /// record's offset. Not for counter adds.
    pub(super) fn stage_record(&mut self, now: TimeMs, record: Staged) -> Offset {
        self.stage(now, record, None, None)
    }

    /// Adds an internal record, such as an expiry or a checkpoint, to this turn's batch.
    pub(super) fn stage_own(
        &mut self,
        now: TimeMs,
        record: Staged,
        effects: &mut Vec<CacheEffect>,
    ) {
        self.submit_full(now, effects);
        self.stage_record(now, record);
    }

    /// Queues an answer until the record that was staged last commits.
    pub(super) fn answer_with_batch(&mut self, ticket: CacheTicket, answer: CacheAnswer) {
        if let Some(building) = &mut self.building {
            building.flight.answers.push((ticket, Ok(answer)));
        }
    }

    /// Answers an operation. `seen` is the offset of the uncommitted record that the operation
    /// read, if any. The answer waits until that record commits, and fails if its write fails.
    pub(super) fn answer(
        &mut self,
        ticket: CacheTicket,
        outcome: CacheOutcome,
        seen: Option<Offset>,
        effects: &mut Vec<CacheEffect>,
    ) {
        let building = self.building.as_mut().map(|building| &mut building.flight);
        let flights = self.flights.iter_mut().filter(|flight| !flight.failed);
        // Waiting for the newest batch is safe, because it never commits before the batch that holds `seen`.
        let last = seen.and_then(|_| building.into_iter().chain(flights.rev()).next());
        match last {
            Some(flight) => flight.answers.push((ticket, outcome)),
            None => effects.push(CacheEffect::Answer { ticket, outcome }),
        }
    }

    /// Submits this turn's batch to the log.
    pub(super) fn submit(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        let Some(Building { builder, flight }) = self.building.take() else {
            return;
        };
        let ticket = flight.ticket;
        let base = flight.base;
        self.next_ticket += 1;
        self.flights.push_back(flight);
        let batch = builder.finish().ok().map(Draft::from_log);
        let Some(Ok(batch)) = batch else {
            // Unreachable: finishing a batch that has a record cannot fail.
            self.settle(ticket, Err(AppendRefused::Empty), effects);
            return;
        };
        debug_assert_eq!(
            base,
            self.shard.end(),
            "the batch must start at the offset that was given to the callers"
        );
        let append = Append {
            ticket,
            batch,
            expected: None,
            producer: None,
            ack: AckWhen::Committed,
        };
        self.advance(now, Input::Append(append), effects);
    }
}

pub(super) fn check_key(key: &[u8]) -> Result<(), CacheRefused> {
    if (1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Ok(());
    }
    Err(CacheRefused::KeyLength {
        bytes: key.len(),
        limit: KEY_BYTES_MAX,
    })
}

fn check_id(id: Option<&Bytes>) -> Result<(), CacheRefused> {
    match id {
        Some(id) if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&id.len()) => {
            Err(CacheRefused::IdLength {
                bytes: id.len(),
                limit: IDEMPOTENCY_KEY_BYTES_MAX,
            })
        }
        Some(_) | None => Ok(()),
    }
}
