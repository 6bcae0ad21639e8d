//! Defines the interface to destinations and lookup tables.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::failure::Outcome;
use crate::record::{Partition, Record};
use crate::transaction::{Address, unsupported};

/// Writes records to a destination, or stores dead letters.
pub trait Sink: Send + Sync {
    /// Writes records and gives one outcome for each.
    fn send<'a>(&'a self, origin: &'a Origin, records: &'a [Record])
    -> BoxFuture<'a, Vec<Outcome>>;

    /// Whether `send` writes its records in order, and never lets a record succeed after one that must be resent. If
    /// `false`, the engine puts records in the same call only when they are safe to reorder.
    fn keeps_order(&self) -> bool;

    /// For `exactly_once`: where a transaction must write the records that [`send`](Self::send) would get.
    fn address<'a>(&'a self, _origin: &'a Origin) -> BoxFuture<'a, Outcome<Address>> {
        Box::pin(async { Err(unsupported()) })
    }

    /// Discards the queued records. Called when a task loses its partition with records still in flight.
    fn cancel(&self) {}
}

/// Describes where the records passed to a sink came from.
#[derive(Clone)]
pub struct Origin {
    /// The partition that the records were read from.
    pub partition: Partition,
    /// The deduplication id of `effectively_once` (see [`crate::once`]), or empty. Records from standard input have
    /// no lasting position. So when they are replayed to a webhook or a counter, this is the id of their original run.
    pub lineage: String,
}

/// A table that expressions read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// The entries of this cache.
    Cache(String),
    /// The counters of this cache.
    Counter(String),
}

/// Answers `cache()` and `counter()`.
pub trait Lookup: Send + Sync {
    /// The value of each key. A counter's value is its decimal digits.
    fn get<'a>(
        &'a self,
        table: &'a Table,
        keys: &'a [String],
    ) -> BoxFuture<'a, Outcome<Vec<Option<Bytes>>>>;
}
