//! Reads and checks the batches of a segment file in order.

use std::io;

use bytes::Bytes;
use felix_model::limits::BATCH_BYTES_MAX;
use felix_model::{BatchHeader, HEADER_BYTES, verify_checksum};

use super::DamageKind;
use super::manifest::Sparse;
use super::seal::UNCOVERED_BYTES;
use crate::disk::{DiskFile, read_full};

/// How much is read at a time.
const CHUNK_BYTES: usize = 256 * 1024;

/// One good batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScannedBatch {
    pub(crate) header: BatchHeader,
    /// Its byte position in the file.
    pub(crate) position: u64,
}

impl ScannedBatch {
    /// First offset.
    pub(crate) fn base(&self) -> u64 {
        u64::try_from(self.header.base_offset).unwrap_or(0)
    }

    /// The first offset after the batch.
    pub(crate) fn next(&self) -> u64 {
        self.header.next_offset().0
    }

    /// Length in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.header.total_bytes() as u64
    }
}

/// Why a scan stopped before the end.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The bytes at the scan's position are not the expected batch.
    Bad(DamageKind),
    /// The disk failed.
    Io(io::Error),
}

/// A scan of a segment file, batch by batch.
#[derive(Debug)]
pub(crate) struct Scan<'file> {
    file: &'file dyn DiskFile,
    /// The byte position of the next batch.
    pub(crate) position: u64,
    /// The byte position at which the scan ends.
    end: u64,
    /// The offset at which the next batch should start.
    pub(crate) expected: u64,
    /// A running checksum of the header bytes that each batch's own checksum does not cover; see the `seal` module.
    pub(crate) headers_crc: u32,
    /// The compacted front of the segment, in which offsets may be missing.
    sparse: Option<Sparse>,
    buffer: Vec<u8>,
    /// File position of the buffer's first byte.
    buffer_at: u64,
}

impl<'file> Scan<'file> {
    /// Scans from byte `position` to byte `end`. The first batch should start at offset `expected`.
    pub(crate) fn new(file: &'file dyn DiskFile, position: u64, expected: u64, end: u64) -> Self {
        Self {
            file,
            position,
            end,
            expected,
            headers_crc: 0,
            sparse: None,
            buffer: Vec::new(),
            buffer_at: position,
        }
    }

    /// Allows gaps between offsets in the segment's compacted front.
    pub(crate) fn sparse(mut self, sparse: Option<Sparse>) -> Self {
        self.sparse = sparse;
        self.leave_sparse();
        self
    }

    /// Once the scan passes the compacted part of the segment, sets the expected offset from the manifest. The last
    /// compacted batch may have ended earlier.
    fn leave_sparse(&mut self) {
        if let Some(sparse) = self.sparse.filter(|sparse| self.position >= sparse.bytes) {
            self.expected = self.expected.max(sparse.next);
        }
    }

    /// Whether a batch's offsets are valid at the current position.
    fn follows(&self, found: &ScannedBatch) -> bool {
        match self.sparse.filter(|sparse| self.position < sparse.bytes) {
            Some(sparse) => found.base() >= self.expected && found.next() <= sparse.next,
            None => found.base() == self.expected,
        }
    }

    /// The bytes of the batch that was found last.
    pub(crate) fn batch(&self, found: &ScannedBatch) -> Bytes {
        let from = usize::try_from(found.position - self.buffer_at).unwrap_or(usize::MAX);
        let bytes = from
            .checked_add(found.header.total_bytes())
            .and_then(|end| self.buffer.get(from..end));
        Bytes::copy_from_slice(bytes.unwrap_or_default())
    }

    /// Reads and checks the next batch. `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<ScannedBatch>, Stop> {
        if self.position >= self.end {
            return Ok(None);
        }
        let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
        if left < HEADER_BYTES {
            return Err(bad(format!(
                "incomplete batch: only {left} bytes are left in the file"
            )));
        }
        let header = parse(self.bytes(HEADER_BYTES).map_err(Stop::Io)?)?;
        let total = header.total_bytes();
        if total > left {
            return Err(bad(format!(
                "incomplete batch: it needs {total} bytes, but only {left} are left in the file"
            )));
        }
        if total > BATCH_BYTES_MAX {
            return Err(bad(format!(
                "the batch length of {total} bytes exceeds the maximum"
            )));
        }
        let crc_before = self.headers_crc;
        let bytes = self.bytes(total).map_err(Stop::Io)?;
        verify_checksum(bytes).map_err(|refused| bad(refused.to_string()))?;
        let uncovered = bytes.get(..UNCOVERED_BYTES).unwrap_or_default();
        let headers_crc = crc32c::crc32c_append(crc_before, uncovered);
        let found = ScannedBatch {
            header,
            position: self.position,
        };
        if header.base_offset < 0 || header.last_offset_delta < 0 || !self.follows(&found) {
            return Err(Stop::Bad(DamageKind::Gap {
                expected: felix_model::Offset(self.expected),
                found: felix_model::Offset(found.base()),
            }));
        }
        self.headers_crc = headers_crc;
        self.position += total as u64;
        self.expected = found.next();
        self.leave_sparse();
        Ok(Some(found))
    }

    /// Reads `count` bytes at the scan's position.
    fn bytes(&mut self, count: usize) -> io::Result<&[u8]> {
        let from = usize::try_from(self.position - self.buffer_at).unwrap_or(usize::MAX);
        if from.saturating_add(count) > self.buffer.len() {
            let left = usize::try_from(self.end - self.position).unwrap_or(usize::MAX);
            let want = count.max(CHUNK_BYTES).min(left.max(count));
            self.buffer.resize(want, 0);
            let read = read_full(self.file, &mut self.buffer, self.position)?;
            self.buffer.truncate(read);
            self.buffer_at = self.position;
            return self
                .buffer
                .get(..count)
                .ok_or_else(|| io::ErrorKind::UnexpectedEof.into());
        }
        self.buffer
            .get(from..from + count)
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

/// Reads a header.
pub(crate) fn parse(bytes: &[u8]) -> Result<BatchHeader, Stop> {
    BatchHeader::parse(bytes).map_err(|refused| bad(refused.to_string()))
}

fn bad(why: String) -> Stop {
    Stop::Bad(DamageKind::Batch(why))
}

/// Finds the first good batch between `position` and `end` whose offset is at least `expected`. If there is one, the
/// bad batch before it is damage and not a torn tail.
pub(crate) fn valid_after(
    file: &dyn DiskFile,
    position: u64,
    expected: u64,
    end: u64,
) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; CHUNK_BYTES + HEADER_BYTES];
    // If the bad batch has the expected offset, the next one has a higher offset. A batch with the same offset is only
    // part of a record's value.
    let read = read_full(file, &mut buffer, position)?;
    let bad = BatchHeader::parse(buffer.get(..read).unwrap_or_default());
    let expected = expected + u64::from(bad.is_ok_and(|bad| bad.base().0 == expected));
    let mut at = position + 1;
    while at + HEADER_BYTES as u64 <= end {
        let read = read_full(file, &mut buffer, at)?;
        let window = buffer.get(..read).unwrap_or_default();
        for (index, header) in window.windows(HEADER_BYTES).enumerate().take(CHUNK_BYTES) {
            if !plausible(header, expected) {
                continue;
            }
            let start = at + index as u64;
            if is_batch(file, header, start, end)? {
                return Ok(Some(start));
            }
        }
        at += CHUNK_BYTES as u64;
    }
    Ok(None)
}

/// A cheap test of whether these bytes could be a later batch's header. It rejects nearly all other bytes.
fn plausible(header: &[u8], expected: u64) -> bool {
    // Check the magic byte first, because it alone rules out runs of zeros and most payload bytes.
    if header.get(16) != Some(&2) {
        return false;
    }
    let Ok(header) = BatchHeader::parse(header) else {
        return false;
    };
    let Ok(base) = u64::try_from(header.base_offset) else {
        return false;
    };
    base >= expected && base - expected <= i32::MAX as u64
}

fn is_batch(file: &dyn DiskFile, header: &[u8], start: u64, end: u64) -> io::Result<bool> {
    let Ok(header) = BatchHeader::parse(header) else {
        return Ok(false);
    };
    let total = header.total_bytes();
    if total > BATCH_BYTES_MAX || start + total as u64 > end {
        return Ok(false);
    }
    let mut bytes = vec![0; total];
    let read = read_full(file, &mut bytes, start)?;
    Ok(read == total && verify_checksum(&bytes).is_ok())
}
