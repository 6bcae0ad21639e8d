//! Writes to caches and counters, and looks keys up in them.

use std::time::Duration;

use bytes::Bytes;
use felix_client::{Cache, Client, Condition, Counter};
use futures_util::future::{BoxFuture, join_all, try_join_all};

use super::{failure, unavailable};
use crate::event_id::EventIds;
use crate::failure::{Failure, Outcome};
use crate::record::Record;
use crate::sink::{Lookup, Origin, Sink, Table};

const KEY_BYTES_MAX: usize = 4096;
/// The most keys that are looked up concurrently.
const LOOKUPS_MAX: usize = 256;

pub(crate) struct CacheSink {
    pub(crate) cache: Cache,
    pub(crate) ttl: Option<Duration>,
}

pub(crate) struct CounterSink {
    pub(crate) counter: Counter,
    pub(crate) ids: EventIds,
}

pub(crate) struct Tables(pub(crate) Client);

pub(crate) fn is_key(key: &str) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

fn key_of(record: &Record) -> Outcome<&str> {
    let key = record
        .key
        .as_deref()
        .and_then(|key| std::str::from_utf8(key).ok())
        .filter(|key| is_key(key));
    key.ok_or_else(|| {
        Failure::rejected(
            "invalid_key",
            format!("the key must be 1 to {KEY_BYTES_MAX} bytes of text; set `key`"),
        )
    })
}

impl CacheSink {
    async fn write(&self, record: &Record) -> Outcome {
        let key = key_of(record)?;
        let written = match (record.value.clone(), self.ttl) {
            (None, _) => self.cache.delete(key).await.map(drop),
            (Some(value), None) => self.cache.put(key, value).await.map(drop),
            (Some(value), Some(ttl)) => self.cache.put_with_ttl(key, value, ttl).await.map(drop),
        };
        written.map_err(failure)
    }

    /// The version of a key's entry, if it has one.
    pub(crate) async fn version(&self, key: &[u8]) -> Outcome<Option<u64>> {
        let Some(key) = std::str::from_utf8(key).ok().filter(|key| is_key(key)) else {
            return Ok(None);
        };
        let entry = self.cache.get(key).await.map_err(unavailable)?;
        Ok(entry.and_then(|entry| entry.version))
    }

    /// Writes the record only if its key still has `version`. Returns the key's new version.
    pub(crate) async fn replace(
        &self,
        record: &Record,
        version: Option<u64>,
    ) -> Outcome<Option<u64>> {
        let key = key_of(record)?;
        let condition = version.map_or(Condition::Absent, Condition::Version);
        let written = match (record.value.clone(), version) {
            (Some(value), _) => self.cache.put_if(key, value, condition, self.ttl).await,
            (None, Some(version)) => self.cache.delete_if(key, version).await.map(|()| None),
            (None, None) => Ok(None),
        };
        written.map_err(failure)
    }
}

impl Sink for CacheSink {
    fn send<'a>(&'a self, _: &'a Origin, records: &'a [Record]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(join_all(records.iter().map(|record| self.write(record))))
    }

    fn keeps_order(&self) -> bool {
        false
    }
}

impl CounterSink {
    /// Adds a record to its counter. The broker remembers the record's id for a while, so it ignores most duplicates.
    async fn add(&self, origin: &Origin, record: &Record) -> Outcome {
        let Some(value) = &record.value else {
            return Ok(());
        };
        let amount = std::str::from_utf8(value)
            .ok()
            .and_then(|text| text.trim().parse::<i64>().ok());
        let amount = amount.ok_or_else(|| {
            Failure::rejected(
                "wrong_type",
                "a counter adds whole numbers; set `value`, for example to 1",
            )
        })?;
        let once = self.ids.of(origin, record).as_ref().to_vec();
        self.counter
            .add_once(key_of(record)?, amount, once)
            .await
            .map(drop)
            .map_err(failure)
    }
}

impl Sink for CounterSink {
    fn send<'a>(
        &'a self,
        origin: &'a Origin,
        records: &'a [Record],
    ) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(join_all(
            records.iter().map(|record| self.add(origin, record)),
        ))
    }

    fn keeps_order(&self) -> bool {
        false
    }
}

impl Tables {
    async fn get_some(&self, table: &Table, keys: &[String]) -> Outcome<Vec<Option<Bytes>>> {
        match table {
            Table::Cache(name) => {
                let entries = self
                    .0
                    .cache(name)
                    .map_err(unavailable)?
                    .get_many(keys.to_vec())
                    .await
                    .map_err(unavailable)?;
                Ok(entries
                    .into_iter()
                    .map(|entry| entry.map(|entry| entry.value))
                    .collect())
            }
            Table::Counter(name) => {
                let counter = self.0.counter(name).map_err(unavailable)?;
                let reads: Vec<_> = keys.iter().map(|key| counter.get(key)).collect();
                let sums = try_join_all(reads).await.map_err(unavailable)?;
                Ok(sums
                    .into_iter()
                    .map(|sum| sum.map(|sum| sum.to_string().into()))
                    .collect())
            }
        }
    }
}

impl Lookup for Tables {
    fn get<'a>(
        &'a self,
        table: &'a Table,
        keys: &'a [String],
    ) -> BoxFuture<'a, Outcome<Vec<Option<Bytes>>>> {
        Box::pin(async move {
            let mut values = Vec::with_capacity(keys.len());
            for keys in keys.chunks(LOOKUPS_MAX) {
                values.extend(self.get_some(table, keys).await?);
            }
            Ok(values)
        })
    }
}
