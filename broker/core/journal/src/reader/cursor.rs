//! Reads the batches of one segment, starting at an index entry.

use bytes::Bytes;
use felix_model::limits::BATCH_BYTES_MAX;
use felix_model::{BatchHeader, HEADER_BYTES, Offset, verify_checksum};

use super::{READ_BYTES_MIN, ReadRefused, Refused};
use crate::disk::{DiskFile, IoContext};
use crate::limits;
use crate::log::{DamageKind, Segment, SharedLog};
use crate::replica::Generations;

/// A position in a segment, with a read buffer.
pub(super) struct Cursor<'a> {
    shared: &'a SharedLog,
    segment: &'a Segment,
    file: &'a dyn DiskFile,
    /// The byte position of the next batch.
    position: u64,
    /// The offset at which the next batch should start. `None` right after an index lookup, when only `promised` is
    /// known.
    expected: Option<u64>,
    /// The last offset of the next batch, according to the index.
    promised: Option<u64>,
    /// Bytes of the file from `position` on.
    buffer: Bytes,
    /// Length of the segment when the cursor was made.
    end: u64,
    /// The first offset of each generation, used to validate batches. Empty unless the log is a replica.
    generations: Generations,
}

impl<'a> Cursor<'a> {
    /// Creates a cursor at the nearest index entry before `offset`.
    pub(super) fn find(
        shared: &'a SharedLog,
        segment: &'a Segment,
        file: &'a dyn DiskFile,
        offset: u64,
    ) -> Result<Self, Refused> {
        let end = segment.bytes();
        // Read the segment's length first and the generations second, so that the generations cover every batch before
        // `end`.
        let generations = shared.source().as_ref().map(|source| source.generations());
        let point = segment.point_before(shared, offset)?;
        let (position, expected, promised) = match point {
            Some(point) => (
                u64::from(point.position),
                None,
                Some(segment.base + u64::from(point.last)),
            ),
            None => (0, Some(segment.base), None),
        };
        let mut cursor = Self {
            shared,
            segment,
            file,
            position,
            expected,
            promised,
            buffer: Bytes::new(),
            end,
            generations: generations.unwrap_or_default(),
        };
        cursor.leave_sparse();
        Ok(cursor)
    }

    /// Once the cursor passes the compacted part of the segment, sets the expected offset from the manifest. The last
    /// compacted batch may have ended earlier.
    fn leave_sparse(&mut self) {
        if let Some(sparse) = self.segment.sparse
            && self.position >= sparse.bytes
        {
            self.expected = self.expected.map(|expected| expected.max(sparse.next));
        }
    }

    /// Whether a batch's offsets are valid at the current position.
    fn follows(&self, header: &BatchHeader, base: u64) -> bool {
        let sparse = self.segment.sparse;
        match sparse.filter(|sparse| self.position < sparse.bytes) {
            Some(sparse) => {
                self.expected.is_none_or(|expected| expected <= base)
                    && header.next_offset().0 <= sparse.next
            }
            None => self.expected.is_none_or(|expected| expected == base),
        }
    }

    /// The first offset of the next batch, or `None` at the end of the segment.
    pub(super) fn next_base(&mut self) -> Result<Option<u64>, Refused> {
        if self.position >= self.end {
            return Ok(None);
        }
        if self.buffer.len() < HEADER_BYTES {
            self.fill(READ_BYTES_MIN)?;
        }
        let header = self.next_header()?;
        Ok(Some(u64::try_from(header.base_offset).unwrap_or(u64::MAX)))
    }

    /// Buffers up to `bytes` from the current position.
    pub(super) fn fill(&mut self, bytes: usize) -> Result<(), Refused> {
        let left = usize::try_from(self.end.saturating_sub(self.position)).unwrap_or(usize::MAX);
        let buffer = self
            .file
            .read_new(bytes.min(left), self.position)
            .doing("read", &self.segment.path(self.shared))
            .map_err(|error| Refused::Because(ReadRefused::Io(error)))?;
        self.buffer = Bytes::from(buffer);
        Ok(())
    }

    /// Buffers up to `bytes` from the current position, or the next batch if that is larger. It stops at a batch that
    /// the index names, so as not to read the start of a batch that does not fit.
    pub(super) fn fill_whole_batches(&mut self, bytes: usize) -> Result<(), Refused> {
        let limit = self.position + bytes as u64;
        if limit >= self.end {
            return self.fill(bytes);
        }
        let last = self
            .segment
            .with_index(self.shared, |index| index.last_start_within(limit))?;
        let first_batch = self.whole().unwrap_or(0).min(BATCH_BYTES_MAX);
        match last.saturating_sub(self.position) {
            0 => self.fill(first_batch.max(limits::INDEX_SPACING_BYTES as usize)),
            whole => self.fill(whole as usize),
        }
    }

    /// Buffers the whole next batch.
    pub(super) fn fill_for_next(&mut self) -> Result<(), Refused> {
        if self.whole().is_some_and(|total| total <= self.buffer.len()) {
            return Ok(());
        }
        self.fill(limits::INDEX_SPACING_BYTES as usize)?;
        match self.whole() {
            Some(total) if total > self.buffer.len() => self.fill(total),
            Some(_) | None => Ok(()),
        }
    }

    /// Length of the next batch, if its header is in the buffer.
    fn whole(&self) -> Option<usize> {
        BatchHeader::parse(self.buffer.get(..HEADER_BYTES)?)
            .ok()
            .map(|header| header.total_bytes())
    }

    /// Moves to the batch that holds `offset`. Reads only headers, unless the offset falls into a gap.
    pub(super) fn skip_to(&mut self, offset: u64, want: usize) -> Result<(), Refused> {
        let mut skipped = None;
        while self.position < self.end {
            if self.buffer.len() < HEADER_BYTES {
                self.fill(want)?;
            }
            let header = self.next_header()?;
            let next = header.next_offset().0;
            if next <= offset {
                skipped = Some((self.position, header));
                self.advance(header.total_bytes(), next);
            } else if header.base().0 <= offset {
                return Ok(());
            } else {
                break;
            }
        }
        // Verify the last skipped batch, because a damaged length or last offset looks like a gap left by compaction.
        if let Some((position, header)) = skipped {
            self.position = position;
            self.expected = Some(header.base().0);
            self.buffer = Bytes::new();
            self.checked(&header)?;
            self.advance(header.total_bytes(), header.next_offset().0);
            self.fill(want)?;
        }
        Ok(())
    }

    /// Parses the next header, and checks it against the index and the expected offset.
    fn next_header(&self) -> Result<BatchHeader, Refused> {
        let bytes = self.buffer.get(..HEADER_BYTES);
        let parsed = bytes.ok_or_else(|| "the file ends inside a batch".to_owned());
        let parsed = parsed
            .and_then(|bytes| BatchHeader::parse(bytes).map_err(|refused| refused.to_string()));
        let promised = self.promised.map(|last| last + 1);
        let header = match parsed {
            Ok(header) => header,
            Err(_) if promised.is_some() => return Err(Refused::WrongIndex),
            Err(why) => return Err(self.damaged(DamageKind::Batch(why))),
        };
        let base = u64::try_from(header.base_offset).unwrap_or(u64::MAX);
        if promised.is_some_and(|next| header.next_offset().0 != next) {
            return Err(Refused::WrongIndex);
        }
        if !self.follows(&header, base) {
            let kind = DamageKind::Gap {
                expected: Offset(self.expected.unwrap_or(self.segment.base)),
                found: Offset(base),
            };
            return Err(self.damaged(kind));
        }
        Ok(header)
    }

    fn advance(&mut self, bytes: usize, next: u64) {
        self.position += bytes as u64;
        self.expected = Some(next);
        self.promised = None;
        self.leave_sparse();
        self.buffer = if bytes <= self.buffer.len() {
            self.buffer.slice(bytes..)
        } else {
            Bytes::new()
        };
    }

    /// Returns the next checked batch and its end offset, if it ends at or below `until`. A batch that is not fully
    /// buffered is read only if it is `needed`.
    pub(super) fn take(
        &mut self,
        until: u64,
        needed: bool,
    ) -> Result<Option<(Bytes, Offset)>, Refused> {
        if self.position >= self.end {
            return Ok(None);
        }
        if self.buffer.len() < HEADER_BYTES {
            if !needed {
                return Ok(None);
            }
            self.fill(READ_BYTES_MIN)?;
        }
        let header = self.next_header()?;
        let total = header.total_bytes();
        let next = header.next_offset();
        if !needed && (next.0 > until || total > self.buffer.len()) {
            return Ok(None);
        }
        // Check the batch even if it ends past `until`, because its end offset may be the damaged field.
        let batch = self.checked(&header)?;
        if next.0 > until {
            return Ok(None);
        }
        self.advance(total, next.0);
        Ok(Some((batch, next)))
    }

    /// The batch at the position, if it is intact.
    fn checked(&mut self, header: &BatchHeader) -> Result<Bytes, Refused> {
        let total = header.total_bytes();
        if total > BATCH_BYTES_MAX || self.position + total as u64 > self.end {
            let why = format!("a batch of {total} bytes does not fit the segment");
            return Err(self.damaged(DamageKind::Batch(why)));
        }
        if total > self.buffer.len() {
            self.fill(total)?;
        }
        let Some(_) = self.buffer.get(..total) else {
            return Err(self.damaged(DamageKind::Batch("the file ends inside a batch".to_owned())));
        };
        let batch = self.buffer.slice(..total);
        if let Err(refused) = verify_checksum(&batch) {
            return Err(self.damaged(DamageKind::Batch(refused.to_string())));
        }
        if !self.generations.allow(header) {
            let why = format!("invalid generation {} for this offset", header.leader_epoch);
            return Err(self.damaged(DamageKind::Batch(why)));
        }
        Ok(batch)
    }

    pub(super) fn header(&self, batch: &Bytes) -> Result<BatchHeader, Refused> {
        BatchHeader::parse(batch)
            .map_err(|refused| self.damaged(DamageKind::Batch(refused.to_string())))
    }

    fn damaged(&self, kind: DamageKind) -> Refused {
        let offset = self.expected.or(self.promised).unwrap_or(self.segment.base);
        let damage = self
            .segment
            .damage(self.shared, self.position, offset, kind);
        Refused::Because(ReadRefused::Damaged(damage))
    }
}
