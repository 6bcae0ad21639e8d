//! Reads and writes the entries of a cache.

use std::time::Duration;

use bytes::Bytes;
use felix_wire::extension::requests::{
    self as wire, CacheDelete, CacheGet, CacheGetMany, CacheList, CachePut, List, Text,
};
use felix_wire::publish::Names;

use super::oversized;
use super::watch::Watch;
use crate::calls::{CallOptions, Repeat};
use crate::client::Client;
use crate::error::{CacheFailed, CallFailed};

/// A cache of the client's namespace. Cheap to make and to clone.
///
/// The client repeats a write whose answer was lost, and the shard applies it only once. So a write has an unknown
/// outcome only if its shard stays away for the whole request timeout, or the brokers are too old to recognise repeats.
///
/// A client's calls on one key take effect in the order in which their futures are first polled, also through a failover.
/// A write that times out or is dropped takes effect before the later calls on its key, or never.
#[derive(Clone, Debug)]
pub struct Cache {
    pub(super) client: Client,
    pub(super) names: Names,
}

/// A cache key's value, version and expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The value. Empty if values were not requested.
    pub value: Bytes,
    /// The version of the write that set the value. Versions increase within a shard. It is never `None`.
    pub version: Option<u64>,
    /// The expiry time in Unix milliseconds. `None` if it never expires.
    pub expires_at_ms: Option<u64>,
}

/// An entry and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyEntry {
    /// The key.
    pub key: String,
    /// The key's entry.
    pub entry: Entry,
}

/// The condition for a write to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key does not exist.
    Absent,
    /// The key's entry has exactly this version.
    Version(u64),
}

/// Selects the entries to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListOptions {
    /// Only keys with this prefix.
    pub prefix: String,
    /// Only keys greater than this one.
    pub after: Option<String>,
    /// The most entries per page, or 0 for the broker's limit.
    pub limit: u32,
    /// Whether to include values.
    pub values: bool,
}

/// One page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CachePage {
    /// The entries, in ascending key order.
    pub entries: Vec<KeyEntry>,
    /// The value to pass as [`ListOptions::after`] for the next page; `None` on the last page.
    pub next: Option<String>,
}

impl Client {
    /// Returns a handle for a cache. The first request checks whether the cache exists.
    ///
    /// # Errors
    /// When the cache name is invalid.
    pub fn cache(&self, name: &str) -> Result<Cache, CallFailed> {
        Ok(Cache {
            client: self.clone(),
            names: self.named(name)?,
        })
    }
}

impl Cache {
    /// Reads a key. Returns `None` if it does not exist.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, CacheFailed> {
        let request = CacheGet { key: key.into() };
        let got = self.ask_in_turn(request, Repeat::Always).await?;
        Ok(got.entry.map(Entry::from))
    }

    /// Reads many keys and returns their entries in the same order. This takes one request, or a few if the values are
    /// large.
    pub async fn get_many<K>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Entry>>, CacheFailed>
    where
        K: AsRef<str>,
    {
        let keys: Vec<Text> = keys.into_iter().map(|key| key.as_ref().into()).collect();
        let mut entries = Vec::with_capacity(keys.len());
        while let Some(rest) = keys.get(entries.len()..).filter(|rest| !rest.is_empty()) {
            let keys = List::build(rest.iter().take(GET_MANY_KEYS).cloned());
            let keys = keys.map_err(oversized("keys"))?;
            let got = self
                .ask_in_turn(CacheGetMany { keys }, Repeat::Always)
                .await?;
            if got.slots.is_empty() {
                let what = "the broker answered none of the requested keys".to_owned();
                return Err(CallFailed::Protocol { what }.into());
            }
            let slots = got.slots.iter().take(rest.len());
            entries.extend(slots.map(|slot| slot.entry.map(Entry::from)));
        }
        Ok(entries)
    }

    /// Sets a key with no expiry. Returns the new version, which is never `None`.
    ///
    /// # Errors
    /// [`CacheFailed::Call`]. With [`Retry::OutcomeUnknown`](crate::Retry::OutcomeUnknown) the key may have been set:
    /// see [`Cache`].
    pub async fn put(
        &self,
        key: &str,
        value: impl Into<Bytes>,
    ) -> Result<Option<u64>, CacheFailed> {
        self.write(key, value.into(), None, None).await
    }

    /// Sets a key that expires after `ttl`, by the broker's clock.
    pub async fn put_with_ttl(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Option<u64>, CacheFailed> {
        self.write(key, value.into(), Some(ttl), None).await
    }

    /// Sets a key if a condition holds, with an optional time to live.
    ///
    /// # Errors
    /// [`CacheFailed::VersionMismatch`] with the current version; nothing was changed.
    pub async fn put_if(
        &self,
        key: &str,
        value: impl Into<Bytes>,
        condition: Condition,
        ttl: Option<Duration>,
    ) -> Result<Option<u64>, CacheFailed> {
        self.write(key, value.into(), ttl, Some(condition)).await
    }

    async fn write(
        &self,
        key: &str,
        value: Bytes,
        ttl: Option<Duration>,
        condition: Option<Condition>,
    ) -> Result<Option<u64>, CacheFailed> {
        let repeat = match condition {
            Some(_) => Repeat::Conditional,
            None => Repeat::Unapplied,
        };
        let request = CachePut {
            key: key.into(),
            value,
            ttl_ms: ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            condition: condition.map(|condition| match condition {
                Condition::Absent => wire::Condition::Absent,
                Condition::Version(version) => wire::Condition::Version(version),
            }),
            number: None,
            follows: None,
        };
        let stored = self.ask_in_turn(request, repeat).await?;
        Ok(Some(stored.version))
    }

    /// Removes a key. Returns the removed entry, or `None` if the key did not exist.
    pub async fn delete(&self, key: &str) -> Result<Option<Entry>, CacheFailed> {
        let request = CacheDelete {
            key: key.into(),
            version: None,
            want_value: true,
            number: None,
            follows: None,
        };
        let deleted = self.ask_in_turn(request, Repeat::Unapplied).await?;
        Ok(deleted.removed.map(Entry::from))
    }

    /// Removes a key if its entry has exactly this version.
    ///
    /// # Errors
    /// [`CacheFailed::VersionMismatch`] with the current version; nothing was changed.
    pub async fn delete_if(&self, key: &str, version: u64) -> Result<(), CacheFailed> {
        let request = CacheDelete {
            key: key.into(),
            version: Some(version),
            want_value: false,
            number: None,
            follows: None,
        };
        self.ask_in_turn(request, Repeat::Conditional).await?;
        Ok(())
    }

    /// One page of live entries in the order of their keys. Needs a broker with the `requests` extension.
    pub async fn list(&self, options: ListOptions) -> Result<CachePage, CacheFailed> {
        self.list_on(None, options).await
    }

    /// Like [`Self::list`], but if `shard` is given, lists only that shard. This works while other shards are down.
    pub async fn list_on(
        &self,
        shard: Option<u32>,
        options: ListOptions,
    ) -> Result<CachePage, CacheFailed> {
        let request = CacheList {
            prefix: options.prefix.into(),
            limit: options.limit,
            after: options.after.map(Text::from),
            want_values: options.values,
            shard,
        };
        let listed = self.ask(request, Repeat::Always).await?;
        let entries: Vec<KeyEntry> = listed
            .entries
            .iter()
            .map(|listed| KeyEntry {
                key: listed.key.to_string(),
                entry: listed.entry.into(),
            })
            .collect();
        let last = entries.last().filter(|_| listed.more);
        let next = last.map(|last| last.key.clone());
        Ok(CachePage { entries, next })
    }

    /// The number of shards in the cache.
    pub async fn shards(&self) -> Result<u32, CacheFailed> {
        Ok(super::watch::shards(self).await?)
    }

    /// Watches one key.
    pub fn watch(&self, key: &str) -> Watch {
        Watch::key(self.clone(), key)
    }

    /// Watches every key with this prefix, in all shards. An empty prefix matches all keys.
    pub fn watch_prefix(&self, prefix: &str) -> Watch {
        Watch::prefix(self.clone(), prefix)
    }

    /// Sends a call behind the earlier ones on its keys. `unnumbered` applies unless it is a write that gets a number.
    pub(super) fn ask_in_turn<A: wire::Asks>(
        &self,
        request: A,
        unnumbered: Repeat,
    ) -> impl Future<Output = Result<A::Reply, CallFailed>> {
        self.client
            .inner
            .ask_in_turn(&self.names, request, unnumbered)
    }

    pub(super) fn ask<A: wire::Asks>(
        &self,
        request: A,
        repeat: Repeat,
    ) -> impl Future<Output = Result<A::Reply, CallFailed>> {
        self.client
            .inner
            .ask(&self.names, request, CallOptions::new(repeat))
    }
}

/// The most keys in one request.
const GET_MANY_KEYS: usize = 1_000;

impl From<wire::Entry> for Entry {
    fn from(entry: wire::Entry) -> Self {
        Self {
            value: entry.value,
            version: Some(entry.version),
            expires_at_ms: Some(entry.expires_at_ms).filter(|&at| at != 0),
        }
    }
}
