//! Removes records from a batch, for compaction.
//!
//! The base offset, last offset delta, base time, attributes, generation and producer fields do not change, so offsets
//! and producer state stay valid. As in Kafka's log cleaner, the remaining records are copied unchanged, with one
//! exception. A native batch stores the publisher's name on its first record, so if that record is removed, the name
//! moves to the first remaining record. The native sequence number is not moved, because a thinned batch is no longer
//! the batch that the producer sent.

use bytes::{Bytes, BytesMut};

use super::header::{CRC_START, put_header, seal};
use super::pack::pack;
use super::record::{RecordRef, Walk};
use super::records::Body;
use super::varint::{RecordFields as _, VARINT_BYTES_MAX, put_varint, varint_len};
use super::{BatchHeader, Compression, HEADER_BYTES, ThinRefused, TimestampType};
use crate::limits::BATCH_BYTES_MAX;
use crate::native::{HEADER_PUBLISHER, split_whole};

/// Rewrites the batch at the front of `batch` without the records whose entry in `stay` is false. Records beyond the
/// end of `stay` are kept, and the codec stays the same. Returns `None` if no record remains. Does not check the
/// checksum.
///
/// # Errors
/// When the batch cannot be decoded completely, or cannot be encoded again within the limits. The caller can then keep
/// the original batch.
pub fn thin(batch: &Bytes, stay: &[bool]) -> Result<Option<BytesMut>, ThinRefused> {
    let header = BatchHeader::parse(batch)?;
    let codec = header.compression()?;
    let records = Body::new(&header, batch)?.bytes;
    let mut walk = Walk::new(&header);
    let mut rest = &*records;
    let mut kept = KeptRecords::new(records.len());
    let mut stay = stay.iter();
    let mut publisher = None;
    let mut is_first = header.is_internal();
    while walk.left() > 0 {
        let before = rest;
        let record = walk.next(&mut rest)?;
        let stays = stay.next().copied().unwrap_or(true);
        if std::mem::take(&mut is_first) && !stays && split_whole(record.headers).is_none() {
            publisher = publisher_of(&record);
        }
        if stays {
            let taken = before.len() - rest.len();
            let bytes = before.get(..taken).unwrap_or_default();
            match publisher
                .take()
                .and_then(|name| with_header(bytes, &record, name))
            {
                Some(with_header) => kept.push(&with_header, record.timestamp_ms),
                None => kept.push(bytes, record.timestamp_ms),
            }
        }
    }
    walk.finish(rest.len())?;
    if kept.count == 0 {
        return Ok(None);
    }
    kept.finish(&header, codec).map(Some)
}

/// The encoded header that names the publisher, if the record has it.
fn publisher_of<'a>(record: &RecordRef<'a>) -> Option<&'a [u8]> {
    let mut fields = record.headers;
    for _ in 0..record.header_count {
        let before = fields;
        let key = fields.nullable().ok()?;
        fields.nullable().ok()?;
        if key == Some(HEADER_PUBLISHER) {
            return before.get(..before.len() - fields.len());
        }
    }
    None
}

/// Re-encodes a record with `header` before its own headers.
fn with_header(bytes: &[u8], record: &RecordRef<'_>, header: &[u8]) -> Option<BytesMut> {
    let mut body = bytes;
    body.varint().ok()?;
    let count = i64::from(record.header_count);
    let tail = varint_len(count) + record.headers.len();
    let (front, back) = body.split_at_checked(body.len().checked_sub(tail)?)?;
    let (mut old_count, headers) = back.split_at_checked(varint_len(count))?;
    // Give up unless the header count uses its shortest varint encoding. The broker always writes that form.
    if old_count.varint().ok().map(i64::from) != Some(count) {
        return None;
    }
    let body = front.len() + varint_len(count + 1) + header.len() + headers.len();
    let mut with_header = BytesMut::with_capacity(VARINT_BYTES_MAX + body);
    put_varint(&mut with_header, body as i64);
    with_header.extend_from_slice(front);
    put_varint(&mut with_header, count + 1);
    with_header.extend_from_slice(header);
    with_header.extend_from_slice(headers);
    Some(with_header)
}

/// Space for the header, followed by the remaining records.
struct KeptRecords {
    bytes: BytesMut,
    count: i32,
    latest: i64,
}

impl KeptRecords {
    fn new(capacity: usize) -> Self {
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + capacity);
        bytes.resize(HEADER_BYTES, 0);
        Self {
            bytes,
            count: 0,
            latest: i64::MIN,
        }
    }

    fn push(&mut self, record: &[u8], timestamp_ms: i64) {
        self.bytes.extend_from_slice(record);
        self.count = self.count.saturating_add(1);
        self.latest = self.latest.max(timestamp_ms);
    }

    fn finish(self, header: &BatchHeader, codec: Compression) -> Result<BytesMut, ThinRefused> {
        let mut batch = self.bytes;
        if codec != Compression::None {
            let packed = pack(codec, batch.get(HEADER_BYTES..).unwrap_or_default())?;
            batch.truncate(HEADER_BYTES);
            batch.extend_from_slice(&packed);
        }
        let total = batch.len();
        if total > BATCH_BYTES_MAX {
            let limit = BATCH_BYTES_MAX;
            return Err(ThinRefused::TooLarge {
                bytes: total,
                limit,
            });
        }
        let header = BatchHeader {
            batch_length: i32::try_from(total - LENGTH_END).unwrap_or(i32::MAX),
            record_count: self.count,
            max_timestamp: match header.timestamp_type() {
                TimestampType::Create => self.latest,
                TimestampType::Append => header.max_timestamp,
            },
            ..*header
        };
        let mut front = BytesMut::with_capacity(HEADER_BYTES);
        put_header(&mut front, &header);
        if let Some(place) = batch.get_mut(..HEADER_BYTES) {
            place.copy_from_slice(&front);
        }
        debug_assert!(total > CRC_START);
        seal(&mut batch);
        Ok(batch)
    }
}

/// The position just after the length field. The batch's length counts only the bytes from here on.
const LENGTH_END: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions, ProducerStamp, verify};
    use crate::{
        Generation, InternalHeaders, NativeProducer, Offset, Payloads, ProducerId, Records,
        internal_headers, patch, records_from_payloads,
    };

    const CODECS: [Compression; 5] = [
        Compression::None,
        Compression::Gzip,
        Compression::Snappy,
        Compression::Lz4,
        Compression::Zstd,
    ];

    fn batch(compression: Compression, timestamp_type: TimestampType) -> Bytes {
        let producer = Some(ProducerStamp {
            id: ProducerId(7),
            epoch: 2,
            base_sequence: 40,
        });
        let mut builder = BatchBuilder::new(BatchOptions {
            compression,
            timestamp_type,
            producer,
            ..BatchOptions::default()
        });
        for record in 0..50_i64 {
            let value = format!("value {record}");
            let headers: &[(&[u8], Option<&[u8]>)] = &[(b"h", Some(b"1"))];
            let key = format!("key {}", record % 7);
            builder
                .push(
                    1_000 - record,
                    Some(key.as_bytes()),
                    Some(value.as_bytes()),
                    headers,
                )
                .unwrap();
        }
        let mut batch = builder.finish().unwrap();
        patch(&mut batch, Offset(100), Generation(3));
        batch.freeze()
    }

    #[test]
    fn a_thin_batch_keeps_its_offsets_producer_and_remaining_records() {
        for codec in CODECS {
            let whole = batch(codec, TimestampType::Create);
            let stay: Vec<bool> = (0..50).map(|record| record % 3 == 1).collect();
            let thinned = thin(&whole, &stay).unwrap().unwrap().freeze();
            let header = verify(&thinned).unwrap();
            let before = BatchHeader::parse(&whole).unwrap();
            assert_eq!(
                (header.base(), header.next_offset()),
                (Offset(100), Offset(150))
            );
            assert_eq!(
                BatchHeader {
                    batch_length: before.batch_length,
                    crc: before.crc,
                    record_count: before.record_count,
                    max_timestamp: before.max_timestamp,
                    ..header
                },
                before
            );
            assert_eq!(header.max_timestamp, 999);
            let wanted: Vec<_> = Records::new(&whole)
                .unwrap()
                .map(Result::unwrap)
                .filter(|record| (record.offset.0 - 100) % 3 == 1)
                .collect();
            let found: Vec<_> = Records::new(&thinned)
                .unwrap()
                .map(Result::unwrap)
                .collect();
            assert_eq!(found, wanted);
            // A later compaction can thin it again.
            let again = thin(&thinned, &[false, true]).unwrap().unwrap().freeze();
            assert_eq!(Records::new(&again).unwrap().count(), found.len() - 1);
        }
    }

    #[test]
    fn the_publisher_of_a_batch_is_still_named_when_its_first_record_is_gone() {
        let payloads = Payloads::build([b"a".as_slice(), b"b", b"c"]).unwrap();
        let sequence = Some(NativeProducer {
            producer: ProducerId(4),
            sequence: 9,
        });
        let headers = InternalHeaders {
            publisher: Some("svc"),
            sequence,
        };
        let whole = records_from_payloads(&payloads, Some(b"k"), 5, &headers).unwrap();
        let thinned = thin(&whole.freeze(), &[false, true, true])
            .unwrap()
            .unwrap();
        let found = internal_headers(&thinned).unwrap();
        assert_eq!((found.publisher, found.sequence), (Some("svc"), None));
        let thinned = thinned.freeze();
        verify(&thinned).unwrap();
        let again = thin(&thinned, &[false, true]).unwrap().unwrap().freeze();
        assert_eq!(internal_headers(&again).unwrap().publisher, Some("svc"));
        let record = Records::new(&again).unwrap().next().unwrap().unwrap();
        assert_eq!(
            (record.offset, record.value.as_deref()),
            (Offset(2), Some(b"c".as_slice()))
        );
        assert_eq!(
            (record.key.as_deref(), record.internal.len()),
            (Some(b"k".as_slice()), 1)
        );
        let first = thin(&thinned, &[true, false]).unwrap().unwrap();
        assert_eq!(internal_headers(&first).unwrap().publisher, Some("svc"));
    }

    #[test]
    fn thinning_drops_an_empty_batch_and_keeps_the_append_time() {
        let whole = batch(Compression::None, TimestampType::Append);
        assert_eq!(thin(&whole, &[false; 50]).unwrap(), None);
        let thinned = thin(&whole, &[false; 49]).unwrap().unwrap().freeze();
        let record = Records::new(&thinned).unwrap().next().unwrap().unwrap();
        assert_eq!((record.offset, record.timestamp_ms), (Offset(149), 1_000));
    }
}
