//! Counters: 64-bit sums that a cache stores by key, separately from its entries.

use bytes::Bytes;
use felix_wire::extension::requests::{CounterAdd, CounterDelete, CounterGet, CounterList, Text};

use super::cache::{Cache, ListOptions};
use crate::calls::Repeat;
use crate::client::Client;
use crate::error::{CacheFailed, CallFailed};

/// The counters of a cache. A counter is independent of the cache entry with the same key.
#[derive(Clone, Debug)]
pub struct Counter(Cache);

/// The result of an idempotent add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Added {
    /// The sum.
    pub value: i64,
    /// Whether the add had already been applied. If so, `value` is the counter's current sum.
    pub repeated: bool,
}

/// One page of a list of counters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CounterPage {
    /// Keys and sums of all shards, ascending by key.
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
    /// applied, so it is not retried. Use [`add_once`](Self::add_once) for safe retries.
    pub async fn add(&self, key: &str, delta: i64) -> Result<i64, CacheFailed> {
        let ask = CounterAdd {
            key: key.into(),
            delta,
            once: None,
        };
        let value = self.0.ask(ask, Repeat::Unapplied).await?.value;
        value.ok_or_else(without_a_sum)
    }

    /// Adds to a counter, unless the same idempotency key (1 to 128 bytes) was used in the last ten minutes. The client
    /// retries until it gets an answer. Needs a broker with the `requests` extension.
    pub async fn add_once(
        &self,
        key: &str,
        delta: i64,
        once: impl Into<Bytes>,
    ) -> Result<Added, CacheFailed> {
        let ask = CounterAdd {
            key: key.into(),
            delta,
            once: Some(once.into()),
        };
        let counted = self.0.ask(ask, Repeat::Always).await?;
        let value = counted.value.ok_or_else(without_a_sum)?;
        let repeated = counted.repeated;
        Ok(Added { value, repeated })
    }

    /// The sum; `None` when nothing was ever added.
    pub async fn get(&self, key: &str) -> Result<Option<i64>, CacheFailed> {
        let ask = CounterGet { key: key.into() };
        Ok(self.0.ask(ask, Repeat::Always).await?.value)
    }

    /// Deletes a counter and returns the sum that it had; `None` if it did not exist. The next add starts at 0.
    /// Needs a broker with the `requests` extension.
    ///
    /// # Errors
    /// [`CacheFailed::Call`]. With [`Retry::OutcomeUnknown`](crate::Retry::OutcomeUnknown) the counter may have been
    /// deleted. The call is not retried, because a retry could erase later adds.
    pub async fn delete(&self, key: &str) -> Result<Option<i64>, CacheFailed> {
        let ask = CounterDelete { key: key.into() };
        Ok(self.0.ask(ask, Repeat::Unapplied).await?.value)
    }

    /// Lists one page of counters in key order. It always includes the sums, ignoring [`ListOptions::values`]. Needs a
    /// broker with the `requests` extension.
    pub async fn list(&self, options: ListOptions) -> Result<CounterPage, CacheFailed> {
        let ask = CounterList {
            prefix: options.prefix.into(),
            limit: options.limit,
            after: options.after.map(Text::from),
            shard: None,
        };
        let listed = self.0.ask(ask, Repeat::Always).await?;
        let counters = listed.counters.iter();
        let counters: Vec<_> = counters
            .map(|row| (row.key.to_string(), row.value))
            .collect();
        let last = counters.last().filter(|_| listed.more);
        let next = last.map(|(key, _)| key.clone());
        Ok(CounterPage { counters, next })
    }
}

fn without_a_sum() -> CacheFailed {
    let what = "the answer to a counter add has no sum".to_owned();
    CacheFailed::Call(CallFailed::Protocol { what })
}
