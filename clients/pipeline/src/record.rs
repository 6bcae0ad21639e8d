//! Records and their places in a source.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

/// A record as it was read, or as it will be written.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Record {
    /// The record's offset in the source partition.
    pub offset: u64,
    /// For a record that `split` made, the index of its item. The parts of a source record share its offset.
    pub part: Option<u32>,
    /// The timestamp, in Unix milliseconds.
    pub timestamp_ms: Option<i64>,
    /// The key. An empty key is not the same as no key.
    pub key: Option<Bytes>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The headers, in order. Names may repeat, and values may be null.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
    /// Why the source could not read the whole record. If this is set, the record fails.
    pub flaw: Option<&'static str>,
}

impl Record {
    /// An upper estimate of the record's size in a batch.
    pub(crate) fn bytes(&self) -> usize {
        let size = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let headers = self.headers.iter();
        let headers: usize = headers
            .map(|(name, value)| name.len() + size(value) + 10)
            .sum();
        size(&self.key) + size(&self.value) + headers + 32
    }

    /// The SHA-256 of the record's key and value, in hexadecimal.
    pub(crate) fn digest(&self) -> String {
        let mut hash = ring::digest::Context::new(&ring::digest::SHA256);
        for part in [&self.key, &self.value] {
            hash.update(format!("{:?}", part.as_ref().map(Bytes::len)).as_bytes());
            hash.update(part.as_deref().unwrap_or_default());
        }
        crate::hex(hash.finish().as_ref())
    }

    /// The last header with this name, if it is text.
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(own, _)| own == name)?;
        std::str::from_utf8(value.as_ref()?).ok()
    }

    /// The suffix that follows the offset in a part's id: `.PART`. It is empty for a whole record.
    pub(crate) fn part_suffix(&self) -> String {
        self.part
            .map_or_else(String::new, |part| format!(".{part}"))
    }

    pub(crate) fn push_header(&mut self, name: &str, value: impl Into<Bytes>) {
        self.headers
            .push((name.to_owned().into(), Some(value.into())));
    }
}

/// A partition of a topic, a shard of a stream, or a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The topic, stream or file name.
    pub topic: Arc<str>,
    /// The partition's index, counted from 0.
    pub index: u32,
}

impl Partition {
    /// Partition `index` of a topic.
    pub fn new(topic: &str, index: u32) -> Self {
        Self {
            topic: topic.into(),
            index,
        }
    }

    /// The id of the record at this offset: `topic/partition/offset`.
    pub fn record_id(&self, offset: u64) -> String {
        format!("{self}/{offset}")
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.index)
    }
}

/// A consumer group's stored position in a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The next offset to read.
    pub offset: u64,
    /// A random id for one pass over the partition, used to detect duplicates; see [`crate::once`]. It is stored as the
    /// offset's metadata.
    pub lineage: String,
}
