//! Evaluates operations on counters.
//!
//! The first add with a TTL sets a counter's expiry, and later adds leave it alone, so a counter counts one fixed
//! window. Expiry is logged as a deletion. Replay therefore needs no clock, and every replica agrees on which window an
//! add belongs to.

use felix_model::forms::FirstAnswer;
use felix_model::native::payload_digest;
use felix_model::{Offset, TimeMs};

use super::numbered::Asked;
use super::{
    CacheAnswer, CacheEffect, CacheRefused, CacheShard, EXPIRED_PER_PASS_MAX, LIST_MAX, Staged,
};
use crate::keyed::{Hashed, Key, OnceVerdict, Sum};
use crate::refused::AppendRefused;

/// A counter's sum and expiry.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Count {
    pub(super) sum: i64,
    pub(super) expires: Option<TimeMs>,
}

impl Count {
    /// The counter's state once its record at `offset` is committed.
    pub(super) fn at(self, offset: Offset) -> Sum {
        Sum {
            sum: self.sum,
            offset,
            checkpoint: None,
            expires: self.expires,
        }
    }

    fn is_live(self, now: TimeMs) -> bool {
        self.expires.is_none_or(|expires| expires > now)
    }
}

/// The idempotency key and digest of an add.
#[derive(Clone, Copy)]
pub(super) struct Identified<'a> {
    pub(super) id: &'a [u8],
    pub(super) digest: u64,
}

/// The details of an add that [`Staged::Add`] does not hold.
#[derive(Clone, Copy)]
pub(super) struct Adding<'a> {
    pub(super) delta: i64,
    ttl_ms: Option<u64>,
    pub(super) once: Option<Identified<'a>>,
}

impl<'a> Adding<'a> {
    pub(super) fn new(key: &[u8], delta: i64, ttl_ms: Option<u64>, id: Option<&'a [u8]>) -> Self {
        let once = id.map(|id| Identified {
            id,
            digest: add_digest(key, delta),
        });
        Self {
            delta,
            ttl_ms,
            once,
        }
    }
}

impl CacheShard {
    pub(super) fn sum(&self, now: TimeMs, key: Hashed<&[u8]>) -> CacheAnswer {
        let live = self.sums.find(key).filter(|held| held.is_live(now));
        plain_sum(live.map(|held| held.sum))
    }

    pub(super) fn add(
        &mut self,
        now: TimeMs,
        asked: Asked<'_>,
        key: Hashed<&[u8]>,
        adding: Adding<'_>,
        effects: &mut Vec<CacheEffect>,
    ) {
        let Adding { delta, ttl_ms, .. } = adding;
        let ticket = asked.ticket;
        let (held, seen) = self.count_at_tail(key);
        let before = held.filter(|it| it.is_live(now)).unwrap_or_default();
        let answer = |sum: i64, expires: Option<TimeMs>, repeated: bool| CacheAnswer::Sum {
            sum: Some(sum),
            repeated,
            expires_in_ms: ttl_ms.and(expires).map(|at| at.since(now)),
        };
        if let Some(identified) = adding.once {
            match self.once.judge(now, identified.id, identified.digest) {
                OnceVerdict::New => {}
                OnceVerdict::Again(known) => {
                    let again = answer(known.result, before.expires, true);
                    let open = known.offset >= self.shard.committed();
                    return self.answer(ticket, Ok(again), open.then_some(known.offset), effects);
                }
                OnceVerdict::Reused { offset } => {
                    let open = offset >= self.shard.committed();
                    let refused = Err(CacheRefused::IdReused { offset });
                    return self.answer(ticket, refused, open.then_some(offset), effects);
                }
                OnceVerdict::Full { keys } => {
                    let refused = Err(CacheRefused::IdsFull { keys });
                    return self.answer(ticket, refused, None, effects);
                }
            }
        }
        if self.is_full {
            let refused = Err(AppendRefused::StorageFull.into());
            return self.answer(ticket, refused, None, effects);
        }
        if before.sum.checked_add(delta).is_none() {
            let overflow = FirstAnswer::Overflow { sum: before.sum };
            return self.answer_unchanged(now, asked, overflow, seen, effects);
        }
        let after = self.stage_add(now, key, held, adding, Some(asked));
        self.answer_with_batch(ticket, answer(after.sum, after.expires, false));
    }

    /// Stages a transaction's add in this turn's batch. The transaction's `Begin` has already checked for overflow.
    pub(super) fn stage_reserved_add(
        &mut self,
        now: TimeMs,
        key: &[u8],
        delta: i64,
        ttl_ms: Option<u64>,
    ) {
        let adding = Adding::new(key, delta, ttl_ms, None);
        let key = self.sums.hashed(key);
        self.stage_add(now, key, self.count_at_tail(key).0, adding, None);
    }

    /// Stages an add to a counter whose newest state is `held`, and returns the counter's new state.
    fn stage_add(
        &mut self,
        now: TimeMs,
        key: Hashed<&[u8]>,
        held: Option<Count>,
        adding: Adding<'_>,
        asked: Option<Asked<'_>>,
    ) -> Count {
        let key = self.sums.share(key);
        let before = match held {
            Some(held) if !held.is_live(now) => {
                let key = key.clone();
                self.stage_record(now, Staged::DeleteCounter { key });
                Count::default()
            }
            held => held.unwrap_or_default(),
        };
        // The log stores times as `i64`.
        let end = |ttl| TimeMs(now.plus(ttl).0.min(i64::MAX.unsigned_abs()));
        let count = Count {
            // Saturates only if the counter expired after a transaction's `Begin`. A commit cannot be refused.
            sum: before.sum.saturating_add(adding.delta),
            expires: before.expires.or_else(|| adding.ttl_ms.map(end)),
        };
        let delta = count.sum - before.sum;
        let Count { sum, expires } = count;
        let write = asked.and_then(|asked| asked.remembered(FirstAnswer::Added { sum, expires }));
        self.stage(
            now,
            Staged::Add { key, count },
            Some(Adding { delta, ..adding }),
            write.as_ref(),
        );
        count
    }

    pub(super) fn list_counters(
        &self,
        now: TimeMs,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: u32,
    ) -> CacheAnswer {
        let counters = self.sums.with_prefix(prefix, after);
        let mut counters = counters.filter(|(_, held)| held.is_live(now));
        let page = counters.by_ref().take(limit.min(LIST_MAX) as usize);
        let rows = page
            .map(|(key, held)| (Key::clone(key), held.sum))
            .collect();
        let more = counters.next().is_some();
        CacheAnswer::Counters { rows, more }
    }

    pub(super) fn delete_counter(
        &mut self,
        now: TimeMs,
        asked: Asked<'_>,
        key: Hashed<&[u8]>,
        effects: &mut Vec<CacheEffect>,
    ) {
        let (held, seen) = self.count_at_tail(key);
        let sum = held.filter(|it| it.is_live(now)).map(|it| it.sum);
        let answer = FirstAnswer::CounterDeleted { sum };
        if held.is_none() {
            return self.answer_unchanged(now, asked, answer, seen, effects);
        }
        let key = self.sums.share(key);
        let write = asked.remembered(answer);
        self.stage(now, Staged::DeleteCounter { key }, None, write.as_ref());
        self.answer_with_batch(asked.ticket, plain_sum(sum));
    }

    /// Stages the deletion of expired counters.
    pub(super) fn expire_counters(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        let due = self
            .sums
            .due(now)
            .map(|key| self.sums.hashed(Key::clone(key)))
            .filter(|key| self.overlay.count(key.borrowed()).is_none());
        let due: Vec<_> = due.take(EXPIRED_PER_PASS_MAX).collect();
        for key in due {
            self.stage_own(now, Staged::DeleteCounter { key }, effects);
        }
    }

    /// Whether a counter has this key, taking uncommitted writes into account. It may have expired.
    #[must_use]
    pub fn has_counter_at_tail(&self, key: &[u8]) -> bool {
        self.count_at_tail(self.sums.hashed(key)).0.is_some()
    }

    /// A counter's sum including uncommitted writes. It is 0 if the counter has expired or does not exist.
    pub(super) fn sum_at_tail(&self, now: TimeMs, key: &[u8]) -> i64 {
        let (held, _) = self.count_at_tail(self.sums.hashed(key));
        held.filter(|it| it.is_live(now)).map_or(0, |it| it.sum)
    }

    /// A counter's state including uncommitted writes, and the offset of the newest such write. It may have expired.
    pub(super) fn count_at_tail(&self, key: Hashed<&[u8]>) -> (Option<Count>, Option<Offset>) {
        if let Some(pending) = self.overlay.count(key) {
            return (pending.change, Some(pending.offset));
        }
        let count = self.sums.find(key).map(|held| Count {
            sum: held.sum,
            expires: held.expires,
        });
        (count, None)
    }
}

pub(super) fn plain_sum(sum: Option<i64>) -> CacheAnswer {
    CacheAnswer::Sum {
        sum,
        repeated: false,
        expires_in_ms: None,
    }
}

/// Hashes an add's key and amount, to detect an idempotency key that is reused for a different add.
pub(super) fn add_digest(key: &[u8], delta: i64) -> u64 {
    payload_digest([key, delta.to_be_bytes().as_slice()])
}
