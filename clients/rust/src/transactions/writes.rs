//! Collects the reads and writes of one transaction, and merges operations on the same key. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use felix_model::transaction::WRITES_BYTES_MAX;
use felix_wire::error::Code;
use felix_wire::extension::requests::{self as wire, List, Text};
use felix_wire::extension::transactions::{CacheWrite, ClaimsOf, TransactionGot};
use felix_wire::publish::Names;

use crate::error::TransactionFailed;
use crate::groups::Claim;
use crate::keyed::{Condition, oversized, ttl_ms, unsendable};
use crate::queues::JobWrites;
use crate::record::Record;

#[derive(Debug, Default)]
pub(super) struct Writes {
    pub(super) records: Vec<Publish>,
    entries: BTreeMap<Key, Entry>,
    pub(super) schedules: Vec<Scheduled>,
    pub(super) jobs: JobWrites,
    counters: BTreeMap<Key, Counter>,
    /// The offset and the attempt of each acknowledged record.
    claims: BTreeMap<GroupShard, BTreeSet<(u64, u32)>>,
    /// A key with two conditions that cannot both hold.
    contradiction: Option<Key>,
}

#[derive(Debug)]
pub(super) struct Publish {
    pub(super) stream: Names,
    /// The target shard, or `None` to route the record by its key.
    pub(super) shard: Option<u32>,
    pub(super) record: Record,
}

#[derive(Debug)]
pub(super) struct Scheduled {
    pub(super) publish: Publish,
    pub(super) id: String,
    pub(super) due_ms: u64,
}

/// A transaction's adds to a counter, and its conditions on the sum without those adds.
#[derive(Debug, Default)]
struct Counter {
    /// The total of the adds, if there are any.
    delta: Option<i64>,
    /// The first TTL among the adds.
    ttl: Option<Duration>,
    read: Option<i64>,
    at_least: Option<i64>,
    at_most: Option<i64>,
}

/// A counter's `min` or `max`, as a limit on its sum without the transaction's adds.
#[derive(Debug)]
pub(super) struct Bound {
    pub(super) key: Key,
    is_min: bool,
    /// The first sum that the bound forbids.
    past: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) namespace: Text,
    pub(super) cache: Text,
    pub(super) key: Text,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupShard {
    pub(super) namespace: Text,
    pub(super) stream: Text,
    pub(super) group: Text,
    pub(super) shard: u32,
    pub(super) incarnation: Option<u64>,
}

#[derive(Debug, Default)]
struct Entry {
    condition: Option<Condition>,
    /// What the first read found. The condition may instead come from a check.
    read: Option<Condition>,
    /// The incarnation of the cache that the key was first read from.
    incarnation: Option<u64>,
    /// The value that the transaction last read or wrote. `Some(None)` means that the key holds nothing.
    value: Option<Option<Bytes>>,
    is_written: bool,
    ttl: Option<Duration>,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.schedules.is_empty()
            && self.jobs.is_empty()
            && self.entries.is_empty()
            && self.counters.is_empty()
            && self.claims.is_empty()
    }

    /// Whether a commit would change nothing.
    pub(super) fn is_read_only(&self) -> bool {
        self.records.is_empty()
            && self.schedules.is_empty()
            && self.jobs.is_empty()
            && self.claims.is_empty()
            && self.entries.values().all(|entry| !entry.is_written)
            && self.counters.values().all(|it| it.delta.is_none())
    }

    /// A transaction that only requires that this one's reads still hold.
    pub(super) fn reads(&self) -> Self {
        self.requiring(|entry| entry.read)
    }

    /// Like [`Self::reads`], with the application's checks too.
    pub(super) fn conditions(&self) -> Self {
        self.requiring(|entry| entry.condition)
    }

    fn requiring(&self, condition_of: impl Fn(&Entry) -> Option<Condition>) -> Self {
        let entries = self.entries.iter().filter_map(|(key, entry)| {
            let checked = Entry {
                condition: Some(condition_of(entry)?),
                incarnation: entry.incarnation,
                ..Entry::default()
            };
            Some((key.clone(), checked))
        });
        let counters = self.counters.iter().filter_map(|(key, counter)| {
            let checked = Counter {
                read: Some(counter.read?),
                ..Counter::default()
            };
            Some((key.clone(), checked))
        });
        Self {
            entries: entries.collect(),
            counters: counters.collect(),
            ..Self::default()
        }
    }

    /// The bounds that some sum would violate.
    pub(super) fn bounds(&self) -> Vec<Bound> {
        let mut bounds = Vec::new();
        for (key, counter) in &self.counters {
            let below = counter.at_least.and_then(|min| min.checked_sub(1));
            let above = counter.at_most.and_then(|max| max.checked_add(1));
            for (is_min, past) in [(true, below), (false, above)] {
                bounds.extend(past.map(|past| Bound {
                    key: key.clone(),
                    is_min,
                    past,
                }));
            }
        }
        bounds
    }

    /// Also requires that a counter is past its bound.
    pub(super) fn violating(mut self, bound: &Bound) -> Self {
        let key = bound.key.clone();
        match bound.is_min {
            true => self.bound(key, None, Some(bound.past)),
            false => self.bound(key, Some(bound.past), None),
        }
        self
    }

    /// The key's value as this transaction sees it; `None` if the key must first be read from the broker.
    pub(super) fn value(&self, key: &Key) -> Option<Option<Bytes>> {
        self.entries.get(key)?.value.clone()
    }

    /// Records a read, and returns the value that the transaction sees. If the transaction wrote the key while the read
    /// was in flight, returns the written value.
    pub(super) fn read(&mut self, key: Key, got: TransactionGot) -> Option<Bytes> {
        let (condition, value) = match got.entry {
            Some(found) => (Condition::Version(found.version), Some(found.value)),
            None => (Condition::Absent, None),
        };
        self.check(key.clone(), condition);
        let entry = self.entries.entry(key).or_default();
        entry.read.get_or_insert(condition);
        entry.incarnation.get_or_insert(got.incarnation);
        entry.value.get_or_insert(value).clone()
    }

    pub(super) fn check(&mut self, key: Key, condition: Condition) {
        let entry = self.entries.entry(key.clone()).or_default();
        if *entry.condition.get_or_insert(condition) != condition {
            self.contradiction = Some(key);
        }
    }

    /// Sets a key, or deletes it if there is no value.
    pub(super) fn write(&mut self, key: Key, value: Option<Bytes>, ttl: Option<Duration>) {
        let entry = self.entries.entry(key).or_default();
        entry.value = Some(value);
        entry.ttl = ttl;
        entry.is_written = true;
    }

    pub(super) fn add(
        &mut self,
        key: Key,
        delta: i64,
        ttl: Option<Duration>,
    ) -> Result<(), TransactionFailed> {
        let counter = self.counters.entry(key).or_default();
        counter.delta = Some(counter.plus(delta)?);
        counter.ttl = counter.ttl.or(ttl);
        Ok(())
    }

    /// The sum that the transaction has read from the broker, if any.
    pub(super) fn sum_read(&self, key: &Key) -> Option<i64> {
        self.counters.get(key)?.read
    }

    /// Records the first read of a counter, and returns the sum that the transaction sees.
    pub(super) fn read_counter(&mut self, key: Key, sum: i64) -> Result<i64, TransactionFailed> {
        let counter = self.counters.entry(key).or_default();
        let read = *counter.read.get_or_insert(sum);
        counter.plus(read)
    }

    /// Bounds the counter's sum with the adds so far.
    pub(super) fn bound(&mut self, key: Key, min: Option<i64>, max: Option<i64>) {
        let counter = self.counters.entry(key).or_default();
        let without_adds = |sum: i64| sum.saturating_sub(counter.delta.unwrap_or(0));
        let at_most = max.map(without_adds).into_iter().chain(counter.at_most);
        (counter.at_least, counter.at_most) =
            (counter.at_least.max(min.map(without_adds)), at_most.min());
    }

    pub(super) fn ack(&mut self, at: GroupShard, claim: Claim) {
        let claims = self.claims.entry(at).or_default();
        claims.insert((claim.offset, claim.attempts));
    }

    /// Encodes the cache writes of the commit: at most one for each entry, and one add for each counter.
    pub(super) fn caches(&self) -> Result<List<CacheWrite>, TransactionFailed> {
        if let Some(Key { cache, key, .. }) = &self.contradiction {
            let message = format!("key {key:?} of {cache} cannot have two different versions");
            return Err(TransactionFailed::ConditionFailed(message));
        }
        let entries = self.entries.iter().map(|(key, entry)| entry.encode(key));
        let counters = self.counters.iter().flat_map(|(key, it)| it.encode(key));
        let writes = List::build(entries.chain(counters)).map_err(oversized("values"))?;
        within_limit(writes, "cache writes")
    }

    /// Encodes the acknowledgements of the commit.
    pub(super) fn claims(&self) -> Result<List<ClaimsOf>, TransactionFailed> {
        let mut groups = Vec::new();
        for (at, claims) in &self.claims {
            let claims = claims.iter();
            let claims = claims.map(|&(offset, attempts)| wire::Claim { offset, attempts });
            groups.push(ClaimsOf {
                namespace: at.namespace.clone(),
                stream: at.stream.clone(),
                shard: at.shard,
                group: at.group.clone(),
                claims: List::build(claims).map_err(unsendable)?,
                incarnation: at.incarnation,
            });
        }
        within_limit(List::build(groups).map_err(unsendable)?, "acknowledgements")
    }
}

impl Bound {
    pub(super) fn allows(&self, sum: i64) -> bool {
        match self.is_min {
            true => sum > self.past,
            false => sum < self.past,
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Key { cache, key, .. } = &self.key;
        let problem = match self.is_min {
            true => "fall below its `min`",
            false => "rise above its `max`",
        };
        write!(f, "cache `{cache}`: counter `{key}` would {problem}")
    }
}

impl Key {
    fn change(&self, kind: u16) -> CacheWrite {
        CacheWrite {
            namespace: self.namespace.clone(),
            cache: self.cache.clone(),
            key: self.key.clone(),
            kind,
            value: Bytes::new(),
            ttl_ms: None,
            delta: 0,
            condition: CacheWrite::ALWAYS,
            version: 0,
            incarnation: None,
        }
    }
}

impl Counter {
    fn plus(&self, amount: i64) -> Result<i64, TransactionFailed> {
        self.delta.unwrap_or(0).checked_add(amount).ok_or_else(|| {
            let message = "the transaction's total for a counter overflows 64 bits".to_owned();
            TransactionFailed::refused(Code::InvalidRequest.name(), message)
        })
    }

    fn encode(&self, key: &Key) -> impl Iterator<Item = CacheWrite> {
        let writes = [
            (CacheWrite::COUNTER_IS, self.read, None),
            (CacheWrite::COUNTER_AT_LEAST, self.at_least, None),
            (CacheWrite::COUNTER_AT_MOST, self.at_most, None),
            (CacheWrite::ADD, self.delta, self.ttl),
        ];
        writes.into_iter().filter_map(|(kind, number, ttl)| {
            Some(CacheWrite {
                delta: number?,
                ttl_ms: ttl.map(ttl_ms),
                ..key.change(kind)
            })
        })
    }
}

impl Entry {
    fn encode(&self, key: &Key) -> CacheWrite {
        let (kind, value) = match self.value.clone().filter(|_| self.is_written) {
            Some(Some(value)) => (CacheWrite::PUT, value),
            Some(None) => (CacheWrite::DELETE, Bytes::new()),
            None => (CacheWrite::CHECK, Bytes::new()),
        };
        let (condition, version) = match self.condition {
            None => (CacheWrite::ALWAYS, 0),
            Some(Condition::Absent) => (CacheWrite::IF_ABSENT, 0),
            Some(Condition::Version(version)) => (CacheWrite::IF_VERSION, version),
        };
        let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        CacheWrite {
            value,
            ttl_ms: self.ttl.map(millis),
            condition,
            version,
            incarnation: self.incarnation,
            ..key.change(kind)
        }
    }
}

pub(super) fn within_limit<T>(list: List<T>, what: &str) -> Result<List<T>, TransactionFailed> {
    let bytes = list.bytes_len();
    if bytes <= WRITES_BYTES_MAX {
        return Ok(list);
    }
    Err(TransactionFailed::over_limit(what, bytes, WRITES_BYTES_MAX))
}
