//! Stores the log's id with each committed offset, so that the offset is never applied to a recreated log.
//!
//! An offset's metadata is its deduplication id (the lineage, see [`crate::once`]), followed by `;log=SCOPE/ID@OFFSET`
//! once the log's id is known.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::record::{Partition, Position};

const SEPARATOR: &str = ";log=";

/// Distinguishes a topic or stream from earlier ones with the same name.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct LogId {
    /// The cluster that gave out the id.
    scope: String,
    id: String,
}

/// Identifies the log from which a partition's records were read.
#[derive(Clone, Default)]
pub(crate) struct Mark {
    pub(crate) log: Option<LogId>,
    /// The leader generation of the last batch read from a shard. Unused for topics, because librdkafka tracks their
    /// leader epochs.
    pub(crate) generation: Option<u64>,
    /// The committed offset, as written in the offset's metadata. It can be higher than the offset that Felix's Kafka
    /// listener reports, because the listener lowers that offset after a truncation.
    pub(crate) committed: Option<u64>,
}

/// A partition's log identity. The partition's reader updates it, and each offset commit stores it.
pub(crate) type SharedMark = Arc<Mutex<Mark>>;

/// Tracks which log each partition of a source was read from.
#[derive(Default)]
pub(crate) struct Marks {
    /// The log identity stored with each of the group's committed offsets, as last fetched.
    stored: Mutex<BTreeMap<Partition, Mark>>,
    read: Mutex<BTreeMap<Partition, SharedMark>>,
}

impl LogId {
    pub(crate) fn new(scope: &str, id: &str) -> Self {
        Self {
            scope: scope.replace('/', "_"),
            id: id.to_owned(),
        }
    }

    pub(crate) fn is_of(&self, cluster: &str) -> bool {
        *self == Self::new(cluster, &self.id)
    }

    /// Whether this log is a recreation of `old`. Returns `false` if `old` is from another cluster. That means that a
    /// tool copied the offsets here on purpose, so they are valid.
    pub(crate) fn replaces(&self, old: &Self) -> bool {
        self.scope == old.scope && self.id != old.id
    }
}

impl Marks {
    /// Parses a committed offset and its metadata, and returns the position. Saves the log's identity from the metadata
    /// as the partition's [`Mark`], for [`open`](Self::open).
    pub(crate) fn decode(
        &self,
        partition: &Partition,
        offset: Option<u64>,
        metadata: &str,
        generation: Option<u64>,
    ) -> Option<Position> {
        let mut stored = self.stored.lock();
        stored.remove(partition);
        let offset = offset?;
        let (lineage, log) = metadata.split_once(SEPARATOR).unwrap_or((metadata, ""));
        let (log, committed) = log.rsplit_once('@').unwrap_or((log, ""));
        let committed = committed.parse().ok();
        let log = log.split_once('/').map(|(scope, id)| LogId::new(scope, id));
        stored.insert(
            partition.clone(),
            Mark {
                log,
                generation,
                committed,
            },
        );
        Some(Position {
            offset,
            lineage: lineage.to_owned(),
        })
    }

    /// Returns the [`Mark`] that was stored with the partition's committed offset.
    ///
    /// If there is no committed offset, the mark keeps the id of the log that this instance last read. Brokers drop a
    /// deleted topic's offsets, so that id is the only way to notice a recreated topic.
    pub(crate) fn open(&self, partition: &Partition) -> SharedMark {
        let shared = self
            .read
            .lock()
            .entry(partition.clone())
            .or_default()
            .clone();
        let stored = self.stored.lock().remove(partition);
        let log = shared.lock().log.take();
        *shared.lock() = stored.unwrap_or_else(|| Mark {
            log,
            ..Mark::default()
        });
        shared
    }

    /// The metadata and the generation to commit with a position.
    pub(crate) fn encode(
        &self,
        partition: &Partition,
        position: &Position,
    ) -> (String, Option<u64>) {
        let mark = self
            .read
            .lock()
            .get(partition)
            .map(|mark| mark.lock().clone());
        let Mark {
            log, generation, ..
        } = mark.unwrap_or_default();
        let log = log.map_or_else(String::new, |LogId { scope, id }| {
            format!("{SEPARATOR}{scope}/{id}@{}", position.offset)
        });
        (format!("{}{log}", position.lineage), generation)
    }
}
