//! Builds a batch one record at a time.

use bytes::{BufMut, BytesMut};

use super::header::{ATTR_APPEND_TIME, put_header};
use super::pack::pack;
use super::varint::{length, put_varint, varint_len};
use super::{
    ATTR_CONTROL, ATTR_INTERNAL, BatchHeader, BuildRefused, Compression, HEADER_BYTES,
    TimestampType, seal,
};
use crate::ProducerId;
use crate::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};

/// The settings in a batch's header.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchOptions {
    /// How the records are compressed.
    pub compression: Compression,
    /// Whether the records' headers are internal to the broker ([`super::ATTR_INTERNAL`]).
    pub internal: bool,
    /// Whether the producer or the broker set the timestamps.
    pub timestamp_type: TimestampType,
    /// Set if the producer is idempotent.
    pub producer: Option<ProducerStamp>,
}

/// The header fields of an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    /// The producer's id.
    pub id: ProducerId,
    /// Kafka's producer epoch; 0 for native producers.
    pub epoch: i16,
    /// For a Kafka producer, the first record's sequence number. For a native producer, the low 31 bits of the batch's
    /// sequence number.
    pub base_sequence: i32,
}

/// Collects records and makes a batch of them.
#[derive(Debug)]
pub struct BatchBuilder {
    options: BatchOptions,
    /// Space for the header, followed by the encoded records.
    bytes: BytesMut,
    records: u32,
    base_timestamp: i64,
    max_timestamp: i64,
}

impl BatchBuilder {
    /// Starts an empty batch.
    #[must_use]
    pub fn new(options: BatchOptions) -> Self {
        Self {
            options,
            bytes: BytesMut::zeroed(HEADER_BYTES),
            records: 0,
            base_timestamp: 0,
            max_timestamp: i64::MIN,
        }
    }

    /// How many records were pushed.
    #[must_use]
    pub fn records(&self) -> u32 {
        self.records
    }

    /// The batch's current size in bytes, before compression.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Makes room for this many more bytes of records.
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// Adds a record. A value of `None` is a tombstone. A refused record leaves the batch unchanged.
    ///
    /// # Errors
    /// When the batch would exceed a limit, or the time is too far from the first record's to encode.
    pub fn push(
        &mut self,
        timestamp_ms: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> Result<(), BuildRefused> {
        if self.records >= BATCH_RECORDS_MAX {
            let records = u64::from(self.records) + 1;
            return Err(BuildRefused::TooMany {
                records,
                limit: BATCH_RECORDS_MAX,
            });
        }
        let base_ms = if self.records == 0 {
            timestamp_ms
        } else {
            self.base_timestamp
        };
        let delta = timestamp_ms
            .checked_sub(base_ms)
            .ok_or(BuildRefused::Time {
                timestamp_ms,
                base_ms,
            })?;
        let offset_delta = i64::from(self.records);
        let body = 1
            + varint_len(delta)
            + varint_len(offset_delta)
            + nullable_len(key)
            + nullable_len(value)
            + varint_len(headers.len() as i64)
            + headers
                .iter()
                .map(|(key, value)| nullable_len(Some(key)) + nullable_len(*value))
                .sum::<usize>();
        let total = self.bytes.len() + varint_len(body as i64) + body;
        if total > BATCH_BYTES_MAX {
            return Err(BuildRefused::TooLarge {
                bytes: total,
                limit: BATCH_BYTES_MAX,
            });
        }
        let out = &mut self.bytes;
        put_varint(out, body as i64);
        out.extend_from_slice(&[0]);
        put_varint(out, delta);
        put_varint(out, offset_delta);
        put_nullable(out, key);
        put_nullable(out, value);
        put_varint(out, headers.len() as i64);
        for (key, value) in headers {
            put_nullable(out, Some(key));
            put_nullable(out, *value);
        }
        self.base_timestamp = base_ms;
        self.max_timestamp = self.max_timestamp.max(timestamp_ms);
        self.records += 1;
        Ok(())
    }

    /// Returns the encoded batch with its checksum. The base offset and the leader epoch are both 0.
    ///
    /// # Errors
    /// When the batch is empty, the producer's id is out of range, or compression fails.
    pub fn finish(self) -> Result<BytesMut, BuildRefused> {
        self.finish_with(0)
    }

    pub(crate) fn finish_with(self, attributes: i16) -> Result<BytesMut, BuildRefused> {
        if self.records == 0 {
            return Err(BuildRefused::Empty);
        }
        let options = self.options;
        let mut batch = self.bytes;
        if options.compression != Compression::None {
            let records = batch.get(HEADER_BYTES..).unwrap_or_default();
            let packed = pack(options.compression, records)?;
            batch.truncate(HEADER_BYTES);
            batch.put_slice(&packed);
        }
        let total = batch.len();
        if total > BATCH_BYTES_MAX {
            return Err(BuildRefused::TooLarge {
                bytes: total,
                limit: BATCH_BYTES_MAX,
            });
        }
        let mut header = new_header(&NewBatch {
            options,
            total_bytes: total,
            records: self.records,
            base_timestamp: self.base_timestamp,
            max_timestamp: self.max_timestamp,
        })?;
        header.attributes |= attributes;
        let mut front = BytesMut::with_capacity(HEADER_BYTES);
        put_header(&mut front, &header);
        if let Some(place) = batch.get_mut(..HEADER_BYTES) {
            place.copy_from_slice(&front);
        }
        seal(&mut batch);
        Ok(batch)
    }
}

/// Builds a batch that holds one control record of type `record_type`. The record uses up an offset, but readers skip
/// it.
///
/// # Errors
/// When the value is too large for a batch.
pub fn control_batch(
    record_type: i16,
    timestamp_ms: i64,
    value: &[u8],
) -> Result<BytesMut, BuildRefused> {
    let [high, low] = record_type.to_be_bytes();
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(timestamp_ms, Some(&[0, 0, high, low]), Some(value), &[])?;
    batch.finish_with(ATTR_CONTROL)
}

/// The inputs for a new batch's header.
pub(crate) struct NewBatch {
    pub(crate) options: BatchOptions,
    /// At most [`BATCH_BYTES_MAX`].
    pub(crate) total_bytes: usize,
    /// From 1 to [`BATCH_RECORDS_MAX`].
    pub(crate) records: u32,
    pub(crate) base_timestamp: i64,
    pub(crate) max_timestamp: i64,
}

/// Builds the header for a new batch. The checksum is left at 0.
pub(crate) fn new_header(batch: &NewBatch) -> Result<BatchHeader, BuildRefused> {
    let options = &batch.options;
    let producer = options.producer;
    if let Some(ProducerId(id)) = producer.map(|producer| producer.id)
        && id > ProducerId::MAX.0
    {
        return Err(BuildRefused::Producer {
            id,
            limit: ProducerId::MAX.0,
        });
    }
    let mut attributes = options.compression.code();
    if options.timestamp_type == TimestampType::Append {
        attributes |= ATTR_APPEND_TIME;
    }
    if options.internal {
        attributes |= ATTR_INTERNAL;
    }
    Ok(BatchHeader {
        base_offset: 0,
        batch_length: (batch.total_bytes - 12) as i32,
        leader_epoch: 0,
        magic: 2,
        crc: 0,
        attributes,
        last_offset_delta: batch.records as i32 - 1,
        base_timestamp: batch.base_timestamp,
        max_timestamp: batch.max_timestamp,
        producer_id: producer.map_or(-1, |producer| producer.id.0 as i64),
        producer_epoch: producer.map_or(-1, |producer| producer.epoch),
        base_sequence: producer.map_or(-1, |producer| producer.base_sequence),
        record_count: batch.records as i32,
    })
}

/// The encoded size of a length-prefixed byte string.
pub(crate) fn nullable_len(field: Option<&[u8]>) -> usize {
    match field {
        None => 1,
        Some(bytes) => varint_len(length(bytes)) + bytes.len(),
    }
}

/// Appends a length-prefixed byte string. A length of -1 means null.
#[inline(always)]
pub(crate) fn put_nullable(out: &mut BytesMut, field: Option<&[u8]>) {
    match field {
        None => put_varint(out, -1),
        Some(bytes) => {
            put_varint(out, length(bytes));
            out.extend_from_slice(bytes);
        }
    }
}
