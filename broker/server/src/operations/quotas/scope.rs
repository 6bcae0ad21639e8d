//! Tracks the quotas and usage of one tenant, namespace or principal.

use std::time::Duration;

use felix_meta::{QuotaLimits, QuotaScope};

use super::storage::{Reserve, StorageEstimate};
use super::{Exceeded, ListedScope, Purpose, STORAGE_BYTES};
use crate::limits::QUOTA_RETRY_MS;
use crate::operations::fair_queue::{RateLimit, Waits};

/// The smallest reserve of a quota on stored bytes. The reserve of a larger quota is a quarter of it.
const RESERVE_BYTES_MIN: u64 = 1024 * 1024;

/// The quotas and usage of one scope.
#[derive(Debug)]
pub(super) struct Scope {
    limits: QuotaLimits,
    /// Set if the scope has a rate limit.
    rate: Option<RateLimit>,
    pub(super) subscriptions: u64,
    pub(super) connections: u64,
    /// The caches' size at the last measurement, plus the bytes written since. This estimate is never below the real
    /// size.
    pub(super) cache_bytes: u64,
    /// The number of counters at the last measurement, plus those created since.
    pub(super) counters: u64,
    /// Its storage across the cluster.
    storage: StorageEstimate,
    to_finish: Reserve,
    to_free: Reserve,
}

impl Scope {
    pub(super) fn new(limits: QuotaLimits, now: Duration) -> Self {
        Self {
            rate: rate(&limits, now),
            limits,
            subscriptions: 0,
            connections: 0,
            cache_bytes: 0,
            counters: 0,
            storage: StorageEstimate::default(),
            to_finish: Reserve::default(),
            to_free: Reserve::default(),
        }
    }

    /// Applies new quotas. If the rates are unchanged, the token buckets are not reset.
    pub(super) fn set(&mut self, limits: QuotaLimits, now: Duration) {
        let rates = |limits: &QuotaLimits| {
            (
                limits.publish_bytes_per_second,
                limits.publish_records_per_second,
            )
        };
        if rates(&self.limits) != rates(&limits) {
            self.rate = rate(&limits, now);
        }
        self.limits = limits;
    }

    pub(super) fn is_rated(&self) -> bool {
        self.rate.is_some()
    }

    pub(super) fn limits(&self) -> QuotaLimits {
        self.limits
    }

    /// Whether the scope has no quotas and no usage, so that it can be dropped.
    pub(super) fn is_idle(&self) -> bool {
        self.limits.is_unlimited() && self.subscriptions == 0 && self.connections == 0
    }

    /// Fails if a rate limit is exhausted. The error names the limit and the time to wait.
    pub(super) fn wait(&mut self, scope: &QuotaScope, now: Duration) -> Result<(), Exceeded> {
        let nothing = [
            (
                "publish_bytes_per_second",
                self.limits.publish_bytes_per_second,
            ),
            (
                "publish_records_per_second",
                self.limits.publish_records_per_second,
            ),
        ];
        if let Some((bound, _)) = nothing.into_iter().find(|(_, limit)| *limit == Some(0)) {
            return Err(exceeded(scope, bound, 0, QUOTA_RETRY_MS));
        }
        let Some(rate) = &mut self.rate else {
            return Ok(());
        };
        let Waits {
            bytes_ms: bytes,
            messages_ms: records,
        } = rate.waits(now);
        if bytes == 0 && records == 0 {
            return Ok(());
        }
        let [(of_bytes, byte_limit), (of_records, record_limit)] = nothing;
        Err(if bytes >= records {
            exceeded(scope, of_bytes, byte_limit.unwrap_or(0), bytes)
        } else {
            exceeded(scope, of_records, record_limit.unwrap_or(0), records)
        })
    }

    pub(super) fn spend(&mut self, bytes: u64, records: u64) {
        if let Some(rate) = &mut self.rate {
            rate.spend(bytes, records);
        }
    }

    pub(super) fn room_for_subscription(&self, scope: &QuotaScope) -> Result<(), Exceeded> {
        room(
            scope,
            "subscriptions",
            self.limits.subscriptions,
            self.subscriptions,
            1,
        )
    }

    pub(super) fn room_for_connection(&self, scope: &QuotaScope) -> Result<(), Exceeded> {
        room(
            scope,
            "connections",
            self.limits.connections,
            self.connections,
            1,
        )
    }

    pub(super) fn room_in_caches(
        &self,
        scope: &QuotaScope,
        bytes: u64,
        purpose: Purpose,
    ) -> Result<(), Exceeded> {
        let limit = self.limits.cache_bytes;
        let reserve = limit.filter(|_| purpose != Purpose::Start);
        let used = self.cache_bytes.saturating_add(bytes);
        let counted = used.saturating_sub(reserve.map_or(0, reserve_bytes));
        room(scope, "cache_bytes", limit, counted, 0)
    }

    pub(super) fn room_for_counters(&self, scope: &QuotaScope, more: u64) -> Result<(), Exceeded> {
        room(scope, "counters", self.limits.counters, self.counters, more)
    }

    /// Fails once the storage quota and the reserve for `purpose` are used up. The write that passes them is still
    /// accepted.
    pub(super) fn room_in_storage(
        &self,
        scope: impl FnOnce() -> QuotaScope,
        purpose: Purpose,
    ) -> Result<(), Exceeded> {
        let usage = self.storage.bytes();
        let Some(limit) = self.limits.storage_bytes.filter(|limit| usage >= *limit) else {
            return Ok(());
        };
        match purpose {
            Purpose::Finish if self.to_finish.has_room(reserve_bytes(limit), usage) => Ok(()),
            Purpose::Free if self.to_free.has_room(reserve_bytes(limit), usage) => Ok(()),
            Purpose::Start | Purpose::Finish | Purpose::Free => {
                Err(exceeded(&scope(), STORAGE_BYTES, limit, QUOTA_RETRY_MS))
            }
        }
    }

    pub(super) fn is_storage_full(&self) -> bool {
        let limit = self.limits.storage_bytes;
        limit.is_some_and(|limit| self.storage.bytes() >= limit)
    }

    /// Counts an accepted write. Below the quota, that fills the reserves again.
    pub(super) fn store(&mut self, bytes: u64, purpose: Purpose, now: Duration) {
        let usage = self.storage.bytes();
        match purpose {
            Purpose::Finish if self.is_storage_full() => self.to_finish.add(bytes, usage),
            Purpose::Free if self.is_storage_full() => self.to_free.add(bytes, usage),
            Purpose::Start | Purpose::Finish | Purpose::Free => {
                self.to_finish = Reserve::default();
                self.to_free = Reserve::default();
            }
        }
        self.storage.add(bytes, now);
    }

    /// See [`StorageEstimate::measured`].
    pub(super) fn measured_storage(&mut self, bytes: u64, age: Duration, now: Duration) {
        self.storage.measured(bytes, age, now);
        self.to_finish.measured(bytes);
        self.to_free.measured(bytes);
    }

    /// How many percent of the storage quota are used.
    pub(super) fn storage_percent(&self) -> Option<u64> {
        let hundredfold = self.storage.bytes().saturating_mul(100);
        hundredfold.checked_div(self.limits.storage_bytes?)
    }

    pub(super) fn listing(&self, name: Option<&str>) -> ListedScope {
        ListedScope {
            name: name.map(str::to_owned),
            connections: None,
            subscriptions: self.subscriptions,
            cache_bytes: None,
            counters: None,
            limits: self.limits,
        }
    }
}

/// The reserve of a quota on stored bytes.
fn reserve_bytes(limit: u64) -> u64 {
    (limit / 4).max(RESERVE_BYTES_MIN)
}

fn rate(limits: &QuotaLimits, now: Duration) -> Option<RateLimit> {
    let bytes = limits.publish_bytes_per_second;
    let records = limits.publish_records_per_second;
    (bytes.is_some() || records.is_some())
        .then(|| RateLimit::new(bytes.unwrap_or(0), records.unwrap_or(0), now))
}

fn room(
    scope: &QuotaScope,
    bound: &'static str,
    limit: Option<u64>,
    used: u64,
    more: u64,
) -> Result<(), Exceeded> {
    match limit {
        Some(limit) if used.saturating_add(more) > limit => {
            Err(exceeded(scope, bound, limit, QUOTA_RETRY_MS))
        }
        Some(_) | None => Ok(()),
    }
}

fn exceeded(scope: &QuotaScope, bound: &'static str, limit: u64, wait_ms: u64) -> Exceeded {
    Exceeded::Quota {
        scope: scope.clone(),
        bound,
        limit,
        wait_ms,
    }
}
