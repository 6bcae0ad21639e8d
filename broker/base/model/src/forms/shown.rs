//! Strips the broker's internal headers from a batch before readers see it.

use bytes::{BufMut, Bytes, BytesMut};

use super::HEADER_SCHEDULE;
use crate::batch::varint::{RecordFields as _, put_varint, varint_len};
use crate::batch::{
    ATTR_INTERNAL, BatchHeader, BatchRefused, Body, HEADER_BYTES, RecordRef, nullable_len, patch,
    put_header, put_nullable, seal,
};
use crate::codec::Field;
use crate::native::split_whole;
use crate::{Generation, Offset};

/// Returns the same records at the same offsets, without internal headers. Scheduled and idempotent records
/// keep their user headers. A batch that is not marked internal is returned unchanged.
///
/// # Errors
/// When the batch cannot be read to its end.
pub fn shown(batch: &Bytes) -> Result<Bytes, BatchRefused> {
    let header = BatchHeader::parse(batch)?;
    if !header.is_internal() {
        return Ok(batch.clone());
    }
    let Body {
        bytes,
        mut progress,
    } = Body::new(&header, batch)?;
    let mut out = BytesMut::with_capacity(batch.len());
    put_header(&mut out, &header);
    while let Some(record) = progress.next(&bytes) {
        put(&mut out, &header, &record?);
    }
    let mut shown = header;
    // The output is uncompressed, so clear the codec too. The new length fits its field, because removing headers
    // cannot make the decompressed records longer.
    shown.attributes &= !(ATTR_INTERNAL | COMPRESSION);
    shown.batch_length = i32::try_from(out.len() - LENGTH_FIELDS).unwrap_or(i32::MAX);
    let mut front = BytesMut::with_capacity(HEADER_BYTES);
    put_header(&mut front, &shown);
    if let Some(place) = out.get_mut(..HEADER_BYTES) {
        place.copy_from_slice(&front);
    }
    seal(&mut out);
    patch(
        &mut out,
        Offset(header.base_offset.unsigned_abs()),
        Generation(header.leader_epoch.unsigned_abs()),
    );
    Ok(out.freeze())
}

/// The attribute bits that name a codec.
const COMPRESSION: i16 = 7;

/// The size of the base offset and length fields, which the batch's length does not include.
const LENGTH_FIELDS: usize = 12;

/// The attributes of a record. Kafka defines none.
const NO_ATTRIBUTES: u8 = 0;

fn put(out: &mut BytesMut, header: &BatchHeader, record: &RecordRef<'_>) {
    let (count, headers) = users_headers(record);
    let time = record.timestamp_ms - header.base_timestamp;
    let delta = i64::from(record.offset_delta);
    let body = 1
        + varint_len(time)
        + varint_len(delta)
        + nullable_len(record.key)
        + nullable_len(record.value)
        + varint_len(i64::from(count))
        + headers.len();
    put_varint(out, body as i64);
    NO_ATTRIBUTES.put(out);
    put_varint(out, time);
    put_varint(out, delta);
    put_nullable(out, record.key);
    put_nullable(out, record.value);
    put_varint(out, i64::from(count));
    out.put_slice(headers);
}

/// The number of user headers, and their encoded bytes.
fn users_headers<'a>(record: &RecordRef<'a>) -> (u32, &'a [u8]) {
    if let Some((_, users)) = split_whole(record.headers) {
        return (record.header_count.saturating_sub(1), users);
    }
    let mut fields = record.headers;
    let first = (fields.nullable(), fields.nullable());
    match (first, record.header_count.checked_sub(1)) {
        ((Ok(Some(HEADER_SCHEDULE)), Ok(_)), Some(left)) => (left, fields),
        _ => (0, &[]),
    }
}
