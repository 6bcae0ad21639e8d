//! Verifies batches, either by checksum alone or by decoding every record.

use super::header::CRC_START;
use super::record::Walk;
use super::unpack::Window;
use super::{BatchHeader, BatchRefused, Compression, HEADER_BYTES, TimestampType};

/// Computes a CRC-32C. This lets other data that is stored with a log use the same checksum as batches.
#[must_use]
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

/// Checks the header and checksum of the batch at the front of `bytes`. More bytes may follow, starting at
/// [`BatchHeader::total_bytes`]. This is enough for recovery and scrubbing, because a matching checksum shows that the
/// batch has not changed since it was appended.
///
/// # Errors
/// When the header is invalid, the batch is truncated, or the checksum does not match.
pub fn verify_checksum(bytes: &[u8]) -> Result<BatchHeader, BatchRefused> {
    let header = BatchHeader::parse(bytes)?;
    let need = header.total_bytes();
    let Some(counted) = bytes.get(CRC_START..need) else {
        return Err(BatchRefused::Short {
            have: bytes.len(),
            need,
        });
    };
    let computed = crc32c::crc32c(counted);
    if computed != header.crc {
        return Err(BatchRefused::Checksum {
            stored: header.crc,
            computed,
        });
    }
    Ok(header)
}

/// Fully checks one batch from any source: length, checksum, attribute bits and every record. It needs memory
/// only for the codec and the largest record. Gaps between offsets are allowed, because compaction leaves
/// them.
///
/// # Errors
/// The first problem found.
pub fn verify(batch: &[u8]) -> Result<BatchHeader, BatchRefused> {
    let header = check_whole(batch)?;
    walk(&header, batch)?;
    Ok(header)
}

/// Fully checks a batch that a client wants to append. In addition to [`verify`], it requires:
/// - only attribute bits that a client may set;
/// - at least one record, and one for every offset;
/// - no record later than the header's maximum timestamp.
///
/// # Errors
/// The first problem found.
pub fn verify_from_client(batch: &[u8]) -> Result<BatchHeader, BatchRefused> {
    let header = check_whole(batch)?;
    header.check_client_bits()?;
    if header.records() == 0 {
        return Err(BatchRefused::Empty);
    }
    // Offset deltas strictly increase, so if there are as many records as offsets, there are no gaps.
    if header.records() != header.offsets() {
        return Err(BatchRefused::Sparse {
            count: header.records(),
            offsets: header.offsets(),
        });
    }
    let latest = walk(&header, batch)?;
    let max = header.max_timestamp;
    match (header.timestamp_type(), latest) {
        (TimestampType::Create, Some(found)) if found > max => {
            Err(BatchRefused::LaterThanMax { found, max })
        }
        _ => Ok(header),
    }
}

fn check_whole(batch: &[u8]) -> Result<BatchHeader, BatchRefused> {
    let header = verify_checksum(batch)?;
    match batch.len().saturating_sub(header.total_bytes()) {
        0 => {}
        extra => return Err(BatchRefused::Trailing { extra }),
    }
    header.check_known_bits()?;
    Ok(header)
}

/// Checks every record and returns the latest timestamp.
fn walk(header: &BatchHeader, batch: &[u8]) -> Result<Option<i64>, BatchRefused> {
    let packed = batch.get(HEADER_BYTES..).unwrap_or_default();
    let codec = header.compression()?;
    if codec == Compression::None {
        walk_slice(header, packed)
    } else {
        walk_window(header, Window::new(codec, packed)?)
    }
}

fn walk_slice(header: &BatchHeader, records: &[u8]) -> Result<Option<i64>, BatchRefused> {
    let mut walk = Walk::new(header);
    let mut rest = records;
    let mut latest = None;
    while walk.left() > 0 {
        latest = latest.max(Some(walk.next(&mut rest)?.timestamp_ms));
    }
    walk.finish(rest.len())?;
    Ok(latest)
}

/// Like [`walk_slice`], for compressed batches. It keeps only one record and one chunk of decompressed output in
/// memory.
fn walk_window(header: &BatchHeader, mut window: Window<'_>) -> Result<Option<i64>, BatchRefused> {
    let mut walk = Walk::new(header);
    let mut latest = None;
    while walk.left() > 0 {
        let visible = window.show_record()?;
        let mut rest = visible;
        let time = walk.next(&mut rest)?.timestamp_ms;
        let taken = visible.len() - rest.len();
        latest = latest.max(Some(time));
        window.advance(taken);
    }
    walk.finish(window.left()?)?;
    Ok(latest)
}
