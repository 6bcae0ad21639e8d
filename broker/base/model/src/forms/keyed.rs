//! Encodes and decodes the records of caches and counters.

use bytes::{Bytes, BytesMut};

use super::{
    HEADER_CONTROL, HEADER_DELETED, HEADER_DELTA, HEADER_EXPIRY, HEADER_IDEMPOTENCY, HEADER_SERIES,
    HEADER_SUM, HEADER_SUM_AFTER, REMEMBERED_WRITE_BYTES_MAX, RememberedWrite, SeriesRecord,
    TransactionRecord, idempotency_key, malformed, number,
};
use crate::TimeMs;
use crate::batch::{
    ATTR_TRANSACTIONAL, BatchBuilder, BatchOptions, BatchRefused, BuildRefused, Record,
};
use crate::codec::{self, Field};

/// One decoded record of a cache's log. Key and value share the memory of the batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keyed {
    /// Sets a cache key.
    Put {
        /// The entry's key.
        key: Bytes,
        /// Its value; may be empty.
        value: Bytes,
        /// The expiry time, or `None` if the entry never expires.
        expires: Option<TimeMs>,
    },
    /// Deletes a cache key.
    Delete {
        /// The entry's key.
        key: Bytes,
    },
    /// Adds `delta` to a counter.
    Add {
        /// The counter's key.
        key: Bytes,
        /// The amount to add.
        delta: i64,
        /// Set if the add has an idempotency key.
        once: Option<AddOnce>,
        /// When the counter expires, or `None` if it never does.
        expires: Option<TimeMs>,
    },
    /// Sets a counter to `sum`, replacing all earlier adds.
    Checkpoint {
        /// The counter's key.
        key: Bytes,
        /// Its sum.
        sum: i64,
        /// When the counter expires, or `None` if it never does.
        expires: Option<TimeMs>,
    },
    /// Deletes a counter.
    DeleteCounter {
        /// The counter's key.
        key: Bytes,
    },
}

/// The idempotency key and the result of an add that may be retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddOnce {
    /// The idempotency key, 1 to 128 bytes.
    pub id: Bytes,
    /// The counter's sum after this add.
    pub sum: i64,
}

impl Keyed {
    /// Decodes a record of a cache's log. Headers that do not apply to caches or counters are ignored.
    ///
    /// # Errors
    /// When the record has no key, a malformed header, or conflicting headers.
    pub fn read(record: &Record) -> Result<Self, BatchRefused> {
        let key = record.key.clone().ok_or_else(|| malformed("key"))?;
        let mut found = KeyedHeaders::default();
        for (name, value) in &record.internal {
            found.take(&name, value)?;
        }
        found.form(key, record.value.clone())
    }

    /// The entry's or counter's key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { key, .. }
            | Self::Delete { key }
            | Self::Add { key, .. }
            | Self::Checkpoint { key, .. }
            | Self::DeleteCounter { key } => key,
        }
    }

    /// Whether the record belongs to a counter rather than to a cache entry.
    #[must_use]
    pub fn is_counter(&self) -> bool {
        matches!(
            self,
            Self::Add { .. } | Self::Checkpoint { .. } | Self::DeleteCounter { .. }
        )
    }
}

/// The cache and counter headers of one record.
#[derive(Default)]
struct KeyedHeaders {
    expires: Option<TimeMs>,
    delta: Option<i64>,
    sum: Option<i64>,
    id: Option<Bytes>,
    sum_after: Option<i64>,
    is_deleted: bool,
}

impl KeyedHeaders {
    fn take(&mut self, name: &Bytes, value: Option<Bytes>) -> Result<(), BatchRefused> {
        match name.as_ref() {
            HEADER_EXPIRY => {
                let expires = u64::try_from(number("x", value.as_ref())?);
                self.expires = Some(TimeMs(expires.map_err(|_| malformed("x"))?));
            }
            HEADER_DELTA => self.delta = Some(number("+", value.as_ref())?),
            HEADER_SUM => self.sum = Some(number("=", value.as_ref())?),
            HEADER_IDEMPOTENCY => self.id = Some(idempotency_key(value)?),
            HEADER_SUM_AFTER => self.sum_after = Some(number("s", value.as_ref())?),
            HEADER_DELETED => self.is_deleted = true,
            _ => {}
        }
        Ok(())
    }

    fn form(self, key: Bytes, value: Option<Bytes>) -> Result<Keyed, BatchRefused> {
        let once = match (self.id, self.sum_after) {
            (Some(id), Some(sum)) => Some(AddOnce { id, sum }),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => return Err(malformed("i")),
        };
        match (value, self.delta, self.sum, self.expires, once) {
            (Some(value), None, None, expires, None) => Ok(Keyed::Put {
                key,
                value,
                expires,
            }),
            (None, None, None, None, None) => Ok(Keyed::Delete { key }),
            (None, Some(delta), None, expires, once) => Ok(Keyed::Add {
                key,
                delta,
                once,
                expires,
            }),
            (None, None, Some(0), None, None) if self.is_deleted => {
                Ok(Keyed::DeleteCounter { key })
            }
            (None, None, Some(sum), expires, None) => Ok(Keyed::Checkpoint { key, sum, expires }),
            (_, Some(_), _, _, _) => Err(malformed("+")),
            (_, None, Some(_), _, _) => Err(malformed("=")),
            (_, None, None, Some(_), _) => Err(malformed("x")),
            (_, None, None, None, Some(_)) => Err(malformed("i")),
        }
    }
}

/// Builds a batch of cache and counter records, all with the same timestamp.
///
/// If adding a record fails, the batch is unchanged.
#[derive(Debug)]
pub struct KeyedBuilder {
    batch: BatchBuilder,
    timestamp_ms: i64,
    attributes: i16,
    /// The encoded write that makes the next record with a key. It is `numbered_bytes` long, which is 0 for none.
    numbered: [u8; REMEMBERED_WRITE_BYTES_MAX],
    numbered_bytes: usize,
}

impl KeyedBuilder {
    /// An empty batch whose records will all have the timestamp `time`.
    #[must_use]
    pub fn new(time: TimeMs) -> Self {
        Self {
            batch: BatchBuilder::new(BatchOptions {
                internal: true,
                ..BatchOptions::default()
            }),
            timestamp_ms: milliseconds(time),
            attributes: 0,
            numbered: [0; REMEMBERED_WRITE_BYTES_MAX],
            numbered_bytes: 0,
        }
    }

    /// The number of records added so far.
    #[must_use]
    pub fn records(&self) -> u32 {
        self.batch.records()
    }

    /// The batch's current size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.batch.bytes()
    }

    /// Makes room for this many more bytes of records.
    pub fn reserve(&mut self, bytes: usize) {
        self.batch.reserve(bytes);
    }

    /// Marks the next record with a key as the effect of a numbered write.
    #[inline]
    pub fn number_next(&mut self, write: &RememberedWrite) {
        let mut unwritten = self.numbered.as_mut_slice();
        write.put(&mut unwritten);
        self.numbered_bytes = REMEMBERED_WRITE_BYTES_MAX - unwritten.len();
    }

    /// Adds a record of numbered writes.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn series(&mut self, record: &SeriesRecord) -> Result<(), BuildRefused> {
        let value = codec::encode(record);
        self.batch.push(
            self.timestamp_ms,
            None,
            Some(&value),
            &[(HEADER_SERIES, None)],
        )
    }

    /// Adds a cache put.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn put(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires: Option<TimeMs>,
    ) -> Result<(), BuildRefused> {
        let expiry = expires.map(|time| header_value(milliseconds(time)));
        let header = expiry
            .as_ref()
            .map(|bytes| (HEADER_EXPIRY, Some(bytes.as_slice())));
        self.push(key, Some(value), header.as_slice())
    }

    /// Adds a cache delete.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), BuildRefused> {
        self.push(key, None, &[])
    }

    /// Adds a record that adds `delta` to a counter.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn add(
        &mut self,
        key: &[u8],
        delta: i64,
        once: Option<(&[u8], i64)>,
    ) -> Result<(), BuildRefused> {
        self.add_until(key, delta, once, None)
    }

    /// Like [`Self::add`], for a counter that may expire.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn add_until(
        &mut self,
        key: &[u8],
        delta: i64,
        once: Option<(&[u8], i64)>,
        expires: Option<TimeMs>,
    ) -> Result<(), BuildRefused> {
        let delta = header_value(delta);
        let delta = (HEADER_DELTA, Some(delta.as_slice()));
        let Some((id, sum)) = once else {
            return self.push_counter(key, &[delta], expires);
        };
        let sum = header_value(sum);
        let headers = [
            delta,
            (HEADER_IDEMPOTENCY, Some(id)),
            (HEADER_SUM_AFTER, Some(sum.as_slice())),
        ];
        self.push_counter(key, &headers, expires)
    }

    /// Adds the checkpoint of a counter.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn checkpoint(&mut self, key: &[u8], sum: i64) -> Result<(), BuildRefused> {
        self.checkpoint_until(key, sum, None)
    }

    /// Like [`Self::checkpoint`], for a counter that may expire.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn checkpoint_until(
        &mut self,
        key: &[u8],
        sum: i64,
        expires: Option<TimeMs>,
    ) -> Result<(), BuildRefused> {
        let sum = header_value(sum);
        self.push_counter(key, &[(HEADER_SUM, Some(sum.as_slice()))], expires)
    }

    /// Adds a record that deletes a counter. Older releases, which cannot delete counters, read it as a reset to 0.
    ///
    /// # Errors
    /// When the batch would exceed a limit.
    pub fn delete_counter(&mut self, key: &[u8]) -> Result<(), BuildRefused> {
        let zero = header_value(0);
        let headers = [(HEADER_SUM, Some(zero.as_slice())), (HEADER_DELETED, None)];
        self.push(key, None, &headers)
    }

    /// Adds a transaction's intent (its pending writes) or its commit or abort marker. This sets the batch's
    /// transactional bit, which makes every replica flush the batch to disk.
    ///
    /// # Errors
    /// When the batch would exceed a limit, or the producer id is out of range.
    pub fn transaction(&mut self, record: &TransactionRecord) -> Result<(), BuildRefused> {
        let control = record.control.batch(self.timestamp_ms)?;
        let headers = [(HEADER_CONTROL, Some(&*control))];
        self.batch
            .push(self.timestamp_ms, None, Some(&record.writes), &headers)?;
        self.attributes = ATTR_TRANSACTIONAL;
        Ok(())
    }

    /// Returns the encoded batch with its checksum. The base offset and the leader epoch are both 0.
    ///
    /// # Errors
    /// When the batch is empty.
    pub fn finish(self) -> Result<BytesMut, BuildRefused> {
        self.batch.finish_with(self.attributes)
    }

    fn push_counter(
        &mut self,
        key: &[u8],
        headers: &[(&[u8], Option<&[u8]>)],
        expires: Option<TimeMs>,
    ) -> Result<(), BuildRefused> {
        let Some(expires) = expires else {
            return self.push(key, None, headers);
        };
        let expiry = header_value(milliseconds(expires));
        let expiry = [(HEADER_EXPIRY, Some(expiry.as_slice()))];
        self.push(key, None, &[headers, expiry.as_slice()].concat())
    }

    fn push(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> Result<(), BuildRefused> {
        let length = std::mem::take(&mut self.numbered_bytes);
        let numbered = (HEADER_SERIES, self.numbered.get(..length));
        let mut push = |headers: &[(&[u8], Option<&[u8]>)]| {
            self.batch
                .push(self.timestamp_ms, Some(key), value, headers)
        };
        // The usual records need no allocation.
        match *headers {
            _ if length == 0 => push(headers),
            [] => push(&[numbered]),
            [first] => push(&[first, numbered]),
            [first, second] => push(&[first, second, numbered]),
            _ => push(&[headers, &[numbered]].concat()),
        }
    }
}

#[inline]
fn header_value(number: i64) -> [u8; 8] {
    codec::encode_array(&number)
}

fn milliseconds(time: TimeMs) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX)
}
