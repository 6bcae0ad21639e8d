//! Counters: 64-bit sums that a cache stores by key, separately from its entries.

use std::time::Duration;

use bytes::Bytes;
use felix_wire::extension::requests::{CounterAdd, CounterDelete, CounterGet, CounterList, Text};

use super::cache::{Cache, ListOptions};
use crate::calls::Repeat;
use crate::client::Client;
use crate::error::{CacheFailed, CallFailed};

/// The counters of a cache. A counter is independent of the cache entry with the same key.
#[derive(Clone, Debug)]
pub struct Counter(Cache);

/// The result of an add that is idempotent or has a TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Added {
    /// The sum.
    pub value: i64,
    /// Whether the add had already been applied. If so, `value` is the result of the original add.
    pub repeated: bool,
    /// The time until the counter expires. `None` after an add without a TTL, and after a repeat that came too late.
    pub expires_in: Option<Duration>,
}

/// One page of a list of counters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CounterPage {
    /// Keys and sums, ascending by key.
    pub counters: Vec<(String, i64)>,
    /// The value to pass as [`ListOptions::after`] for the next page; `None` on the last page.
    pub next: Option<String>,
}

impl Client {
    /// The counters of a cache.
    ///
    /// # Errors
    /// When the cache name is invalid.
    pub fn counter(&self, cache: &str) -> Result<Counter, CallFailed> {
        self.cache(cache).map(Counter)
    }
}

impl Counter {
    /// Adds to a counter and returns the new sum.
    ///
    /// # Errors
    /// [`CacheFailed::Call`]. With [`Retry::OutcomeUnknown`](crate::Retry::OutcomeUnknown) the add may have been
    /// applied: see [`Cache`]. To repeat an add yourself, use [`add_once`](Self::add_once).
    pub async fn add(&self, key: &str, delta: i64) -> Result<i64, CacheFailed> {
        Ok(self.send_add(key, delta, None, None).await?.value)
    }

    /// Adds to a counter, unless the same idempotency key (1 to 128 bytes) was used in the last ten minutes. The client
    /// retries until it gets an answer. Needs a broker with the `requests` extension.
    pub async fn add_once(
        &self,
        key: &str,
        delta: i64,
        once: impl Into<Bytes>,
    ) -> Result<Added, CacheFailed> {
        self.send_add(key, delta, None, Some(once.into())).await
    }

    /// Adds to a counter and, if it has no expiry yet, makes it expire after `ttl`, in one atomic step. Later adds do
    /// not move the expiry, and the first add after it starts at 0. The counter thus counts one fixed window, as a rate
    /// limiter needs.
    ///
    /// # Errors
    /// As [`add`](Self::add). A `ttl` of zero is refused.
    pub async fn add_with_ttl(
        &self,
        key: &str,
        delta: i64,
        ttl: Duration,
    ) -> Result<Added, CacheFailed> {
        self.send_add(key, delta, Some(ttl), None).await
    }

    /// Combines [`add_once`](Self::add_once) and [`add_with_ttl`](Self::add_with_ttl). A repeat does not count even
    /// if the counter has expired meanwhile.
    pub async fn add_once_with_ttl(
        &self,
        key: &str,
        delta: i64,
        once: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Added, CacheFailed> {
        self.send_add(key, delta, Some(ttl), Some(once.into()))
            .await
    }

    async fn send_add(
        &self,
        key: &str,
        delta: i64,
        ttl: Option<Duration>,
        once: Option<Bytes>,
    ) -> Result<Added, CacheFailed> {
        let repeat = if once.is_some() {
            Repeat::Always
        } else {
            Repeat::Unapplied
        };
        let request = CounterAdd {
            key: key.into(),
            delta,
            once,
            ttl_ms: ttl.map(ttl_ms),
            number: None,
            follows: None,
        };
        let counted = self.0.ask_in_turn(request, repeat).await?;
        Ok(Added {
            value: counted.value.ok_or_else(without_a_sum)?,
            repeated: counted.repeated,
            expires_in: counted.expires_in_ms.map(Duration::from_millis),
        })
    }

    /// The sum; `None` if the counter does not exist or has expired.
    pub async fn get(&self, key: &str) -> Result<Option<i64>, CacheFailed> {
        let request = CounterGet { key: key.into() };
        Ok(self.0.ask_in_turn(request, Repeat::Always).await?.value)
    }

    /// Deletes a counter and returns the sum that it had; `None` if it did not exist. The next add starts at 0.
    /// Needs a broker with the `requests` extension.
    ///
    /// # Errors
    /// [`CacheFailed::Call`]. With [`Retry::OutcomeUnknown`](crate::Retry::OutcomeUnknown) the counter may have been
    /// deleted: see [`Cache`].
    pub async fn delete(&self, key: &str) -> Result<Option<i64>, CacheFailed> {
        let request = CounterDelete {
            key: key.into(),
            number: None,
            follows: None,
        };
        Ok(self.0.ask_in_turn(request, Repeat::Unapplied).await?.value)
    }

    /// Lists one page of counters in key order. It always includes the sums, ignoring [`ListOptions::values`]. Needs a
    /// broker with the `requests` extension.
    pub async fn list(&self, options: ListOptions) -> Result<CounterPage, CacheFailed> {
        self.list_on(None, options).await
    }

    /// Like [`Self::list`], but if `shard` is given, lists only that shard. This works while other shards are down.
    pub async fn list_on(
        &self,
        shard: Option<u32>,
        options: ListOptions,
    ) -> Result<CounterPage, CacheFailed> {
        let request = CounterList {
            prefix: options.prefix.into(),
            limit: options.limit,
            after: options.after.map(Text::from),
            shard,
        };
        let listed = self.0.ask(request, Repeat::Always).await?;
        let counters = listed.counters.iter();
        let counters: Vec<_> = counters
            .map(|row| (row.key.to_string(), row.value))
            .collect();
        let last = counters.last().filter(|_| listed.more);
        let next = last.map(|(key, _)| key.clone());
        Ok(CounterPage { counters, next })
    }
}

/// A counter's TTL in milliseconds, rounded up.
pub(crate) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

fn without_a_sum() -> CacheFailed {
    let what = "the answer to a counter add has no sum".to_owned();
    CacheFailed::Call(CallFailed::Protocol { what })
}
