//! Parses and edits a batch's header, the 61 bytes before the records.

use bytes::{Buf, BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use super::BatchRefused;
use crate::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, RECORD_BYTES_MIN, UNPACKED_BYTES_MAX};
use crate::{Generation, Offset, ProducerId};

/// The size of a batch's header, in bytes.
pub const HEADER_BYTES: usize = 61;

/// The leader set the timestamps. Every record's time is the header's maximum timestamp.
pub const ATTR_APPEND_TIME: i16 = 1 << 3;
/// The batch belongs to a transaction.
pub const ATTR_TRANSACTIONAL: i16 = 1 << 4;
/// The records are markers for brokers and consumers, not data.
pub const ATTR_CONTROL: i16 = 1 << 5;
/// The records' headers are internal to the broker. Only a broker sets this bit.
pub const ATTR_INTERNAL: i16 = 1 << 8;

/// Bits 0 to 2 hold the compression codec.
const ATTR_COMPRESSION: i16 = 0b111;
/// The bits that a client may set.
const ATTR_CLIENT: i16 = ATTR_COMPRESSION | ATTR_APPEND_TIME | ATTR_TRANSACTIONAL;
/// Bit 6: the base timestamp is the time after which tombstones may be dropped. Kafka's compaction sets it.
const ATTR_DELETE_HORIZON: i16 = 1 << 6;
/// Every bit that has a meaning.
const ATTR_KNOWN: i16 = ATTR_CLIENT | ATTR_CONTROL | ATTR_DELETE_HORIZON | ATTR_INTERNAL;

/// The position just after the length field. The batch's length counts only the bytes from here on.
const LENGTH_END: usize = 12;
/// The bytes of the leader epoch.
const EPOCH_RANGE: std::ops::Range<usize> = 12..16;
/// The bytes of the checksum.
pub(super) const CRC_RANGE: std::ops::Range<usize> = 17..21;
/// The bytes of the attributes.
const ATTRIBUTES_RANGE: std::ops::Range<usize> = 21..23;
/// The bytes of the maximum timestamp.
const MAX_TIMESTAMP_RANGE: std::ops::Range<usize> = 35..43;
/// The first byte that the checksum covers.
pub(super) const CRC_START: usize = 21;

/// How the records of a batch are compressed.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// Gzip (RFC 1952).
    Gzip,
    /// Either a raw Snappy block or the Java library's `xerial` framing. Felix reads both, and writes `xerial`.
    Snappy,
    /// The LZ4 frame format. Felix writes independent blocks.
    Lz4,
    /// Zstandard (RFC 8878).
    Zstd,
}

impl Compression {
    /// The name used in Kafka's `compression.type`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    pub(super) fn code(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    fn from_attributes(attributes: i16) -> Result<Self, BatchRefused> {
        match attributes & ATTR_COMPRESSION {
            0 => Ok(Self::None),
            1 => Ok(Self::Gzip),
            2 => Ok(Self::Snappy),
            3 => Ok(Self::Lz4),
            4 => Ok(Self::Zstd),
            code => Err(BatchRefused::Compression { code: code as u8 }),
        }
    }
}

/// Whether the producer or the leader set the records' timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TimestampType {
    /// The producer set each record's time.
    #[default]
    Create,
    /// The leader set the time of the append. Every record has the header's maximum timestamp.
    Append,
}

/// A batch's header, with its fields as they are encoded. [`BatchHeader::parse`] guarantees that lengths,
/// counts and offsets are within their limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// The offset of the first record. Producers send 0, and the leader overwrites it.
    pub base_offset: i64,
    /// The number of bytes in the batch after this field.
    pub batch_length: i32,
    /// The generation of the leader that appended the batch. Producers send 0 or -1, and the leader overwrites it.
    pub leader_epoch: i32,
    /// The version of the batch format, which is always 2.
    pub magic: i8,
    /// CRC-32C over everything after this field.
    pub crc: u32,
    /// The attribute bits, which [`crate::batch`] describes.
    pub attributes: i16,
    /// The last record's offset minus the base. Compaction may remove records, but never changes this.
    pub last_offset_delta: i32,
    /// Time of the first record in milliseconds.
    pub base_timestamp: i64,
    /// The largest record timestamp, in milliseconds. With [`ATTR_APPEND_TIME`], it is the time of the append.
    pub max_timestamp: i64,
    /// The idempotent producer's id, or -1 without one.
    pub producer_id: i64,
    /// Kafka's producer epoch; 0 for a native producer, -1 without a producer.
    pub producer_epoch: i16,
    /// For a Kafka producer, the first record's sequence number. For a native producer, the low 31 bits of the batch's
    /// sequence number. It is -1 if the batch has no producer.
    pub base_sequence: i32,
    /// How many records follow.
    pub record_count: i32,
}

impl BatchHeader {
    /// Reads the header at the front of `bytes`, which need not hold the whole batch.
    ///
    /// # Errors
    /// When there are fewer than 61 bytes, the version is not 2, or a length, count or offset is impossible.
    /// The checksum is not checked.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchRefused> {
        let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(BatchRefused::Short {
                have: bytes.len(),
                need: HEADER_BYTES,
            });
        };
        let mut head = head.as_slice();
        let header = Self {
            base_offset: head.get_i64(),
            batch_length: head.get_i32(),
            leader_epoch: head.get_i32(),
            magic: head.get_i8(),
            crc: head.get_u32(),
            attributes: head.get_i16(),
            last_offset_delta: head.get_i32(),
            base_timestamp: head.get_i64(),
            max_timestamp: head.get_i64(),
            producer_id: head.get_i64(),
            producer_epoch: head.get_i16(),
            base_sequence: head.get_i32(),
            record_count: head.get_i32(),
        };
        header.check_plausible()?;
        Ok(header)
    }

    fn check_plausible(&self) -> Result<(), BatchRefused> {
        if self.magic != 2 {
            return Err(BatchRefused::Magic { found: self.magic });
        }
        let limit = BATCH_BYTES_MAX - LENGTH_END;
        let length = usize::try_from(self.batch_length).unwrap_or(0);
        if !(HEADER_BYTES - LENGTH_END..=limit).contains(&length) {
            return Err(BatchRefused::Length {
                claimed: self.batch_length,
                limit,
            });
        }
        let bad_offsets = BatchRefused::Offsets {
            base: self.base_offset,
            last_delta: self.last_offset_delta,
        };
        if self.base_offset < 0 || self.last_offset_delta < 0 {
            return Err(bad_offsets);
        }
        let next = self
            .base_offset
            .checked_add(i64::from(self.last_offset_delta) + 1);
        if next.is_none() {
            return Err(bad_offsets);
        }
        self.check_count(length)
    }

    /// Checks the record count against the batch's size, so that no memory is reserved for records that
    /// cannot exist.
    fn check_count(&self, length: usize) -> Result<(), BatchRefused> {
        let body = if self.attributes & ATTR_COMPRESSION == 0 {
            length.saturating_sub(HEADER_BYTES - LENGTH_END)
        } else {
            UNPACKED_BYTES_MAX
        };
        let fit = u32::try_from(body / RECORD_BYTES_MIN).unwrap_or(u32::MAX);
        let offsets = self.last_offset_delta.unsigned_abs().saturating_add(1);
        let limit = fit.min(offsets).min(BATCH_RECORDS_MAX);
        match u32::try_from(self.record_count) {
            Ok(count) if count <= limit => Ok(()),
            _ => Err(BatchRefused::Count {
                claimed: self.record_count,
                limit,
            }),
        }
    }

    /// The size of the whole batch in bytes, including this header.
    #[must_use]
    pub fn total_bytes(&self) -> usize {
        usize::try_from(self.batch_length).unwrap_or(0) + LENGTH_END
    }

    /// Offset of the first record.
    #[must_use]
    pub fn base(&self) -> Offset {
        Offset(u64::try_from(self.base_offset).unwrap_or(0))
    }

    /// The first offset after the batch (exclusive).
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.base().plus(u64::from(self.offsets()))
    }

    /// The number of offsets that the batch covers. After compaction it can exceed the number of records.
    #[must_use]
    pub fn offsets(&self) -> u32 {
        u32::try_from(self.last_offset_delta)
            .unwrap_or(0)
            .saturating_add(1)
    }

    /// How many records follow the header.
    #[must_use]
    pub fn records(&self) -> u32 {
        u32::try_from(self.record_count).unwrap_or(0)
    }

    /// The generation of the leader that appended the batch. `None` if the field is negative, as it may be in a batch
    /// that has not been appended yet.
    #[must_use]
    pub fn generation(&self) -> Option<Generation> {
        u32::try_from(self.leader_epoch).ok().map(Generation)
    }

    /// The batch's idempotent producer, if it has one.
    #[must_use]
    pub fn producer(&self) -> Option<ProducerId> {
        u64::try_from(self.producer_id).ok().map(ProducerId)
    }

    /// How the records are compressed.
    ///
    /// # Errors
    /// When the compression code is unknown.
    pub fn compression(&self) -> Result<Compression, BatchRefused> {
        Compression::from_attributes(self.attributes)
    }

    /// Whether the producer or the leader set the records' timestamps.
    #[must_use]
    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & ATTR_APPEND_TIME == 0 {
            TimestampType::Create
        } else {
            TimestampType::Append
        }
    }

    /// Whether the records' headers are internal to the broker.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.attributes & ATTR_INTERNAL != 0
    }

    /// Whether the records are markers and not data.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & ATTR_CONTROL != 0
    }

    /// Whether the batch belongs to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & ATTR_TRANSACTIONAL != 0
    }

    /// Refuses attribute bits that have no meaning.
    pub(super) fn check_known_bits(&self) -> Result<(), BatchRefused> {
        self.check_bits(ATTR_KNOWN)
    }

    /// Refuses attribute bits that only a broker may set. It reads only the header.
    pub fn check_client_bits(&self) -> Result<(), BatchRefused> {
        self.check_bits(ATTR_CLIENT)
    }

    fn check_bits(&self, allowed: i16) -> Result<(), BatchRefused> {
        match (self.attributes & !allowed) as u16 {
            0 => Ok(()),
            bits => Err(BatchRefused::Attributes { bits }),
        }
    }
}

/// Writes the base offset and the generation into a batch. The checksum covers neither field, so the batch stays valid.
/// `batch` must begin with a whole header; shorter slices are left as they are. The offset and the generation always
/// fit their fields; see [`Offset::MAX`] and [`Generation::next`].
pub fn patch(batch: &mut [u8], base: Offset, generation: Generation) {
    debug_assert!(batch.len() >= HEADER_BYTES && base <= Offset::MAX);
    if let Some(field) = batch.first_chunk_mut() {
        *field = base.0.to_be_bytes();
    }
    if let Some(field) = batch.get_mut(EPOCH_RANGE) {
        field.copy_from_slice(&generation.0.to_be_bytes());
    }
}

/// Sets a batch's maximum timestamp and recomputes its checksum. `batch` must begin with a whole header.
pub fn set_max_timestamp(batch: &mut [u8], max_timestamp: i64) {
    if let Some(field) = batch.get_mut(MAX_TIMESTAMP_RANGE) {
        field.copy_from_slice(&max_timestamp.to_be_bytes());
        seal(batch);
    }
}

/// Sets the append time of every record in a batch. The checksum is updated from the header alone, without
/// reading the records. A slice shorter than a header is left unchanged.
pub fn set_append_time(batch: &mut [u8], now_ms: i64) {
    let behind = batch.len().saturating_sub(HEADER_BYTES);
    let Some(header) = batch.first_chunk_mut::<HEADER_BYTES>() else {
        return;
    };
    let part = |header: &[u8; HEADER_BYTES]| {
        let covered = crc32c::crc32c(header.get(CRC_START..).unwrap_or_default());
        crc32c::crc32c_combine(covered, 0, behind)
    };
    let before = part(header);
    if let Some(field) = header.get_mut(ATTRIBUTES_RANGE) {
        let mut bits = &*field;
        let attributes = bits.get_i16() | ATTR_APPEND_TIME;
        field.copy_from_slice(&attributes.to_be_bytes());
    }
    if let Some(field) = header.get_mut(MAX_TIMESTAMP_RANGE) {
        field.copy_from_slice(&now_ms.to_be_bytes());
    }
    let change = before ^ part(header);
    if let Some(field) = header.get_mut(CRC_RANGE) {
        let mut bits = &*field;
        let crc = bits.get_u32() ^ change;
        field.copy_from_slice(&crc.to_be_bytes());
    }
}

/// Appends a header. Its length and checksum fields are copied, not computed.
pub(crate) fn put_header(out: &mut BytesMut, header: &BatchHeader) {
    out.put_i64(header.base_offset);
    out.put_i32(header.batch_length);
    out.put_i32(header.leader_epoch);
    out.put_i8(header.magic);
    out.put_u32(header.crc);
    out.put_i16(header.attributes);
    out.put_i32(header.last_offset_delta);
    out.put_i64(header.base_timestamp);
    out.put_i64(header.max_timestamp);
    out.put_i64(header.producer_id);
    out.put_i16(header.producer_epoch);
    out.put_i32(header.base_sequence);
    out.put_i32(header.record_count);
}

/// Computes and stores the checksum of a complete batch.
pub(crate) fn seal(batch: &mut [u8]) {
    let crc = crc32c::crc32c(batch.get(CRC_START..).unwrap_or_default());
    if let Some(field) = batch.get_mut(CRC_RANGE) {
        field.copy_from_slice(&crc.to_be_bytes());
    }
}
