//! Reads a log while it is being written.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::transaction::{Control, Step};
use felix_model::{BatchHeader, BatchRefused, Offset, Record, Records};

use crate::disk::DiskError;
use crate::limits;
use crate::log::{Damage, DamageKind, Kind, SearchFailed, Segment, SharedLog};

mod check;
mod cursor;
mod gaps;
mod generations;

use cursor::Cursor;

/// Some batches of a log, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Whole batches, as written. The first may begin below the offset asked for.
    pub batches: Vec<Bytes>,
    /// Oldest offset the log held when the page was read.
    pub start: Offset,
    /// Whether the page comes from a compacted part of the log, so that batches and records may be missing anywhere in
    /// it.
    pub is_sparse: bool,
    /// The offset for the next read. Every record from the requested offset up to it is in the page or was compacted
    /// away.
    pub next: Offset,
}

/// The batches that a lookup by time may find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeScope {
    /// Only batches of records, not control batches.
    Records,
    /// Batches of records, and also the commit and abort markers of transactions, as in Kafka.
    RecordsAndMarkers,
}

impl TimeScope {
    /// Whether a lookup may find this batch.
    #[must_use]
    pub fn includes(self, header: &BatchHeader, batch: &Bytes) -> bool {
        let is_marker = |control: Control| matches!(control.step, Step::Marker(_));
        !header.is_control()
            || (self == Self::RecordsAndMarkers && Control::parse(batch).is_some_and(is_marker))
    }
}

/// Why nothing was read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadRefused {
    /// Retention has removed that offset.
    #[error("cannot read before the log's first offset, {oldest}")]
    BelowStart {
        /// Oldest offset held.
        oldest: Offset,
    },
    /// The offset is past the end of the log.
    #[error("cannot read past the end of the log, which is at offset {end}")]
    PastEnd {
        /// One past the newest offset readable (exclusive).
        end: Offset,
    },
    /// The disk failed.
    #[error(transparent)]
    Io(#[from] DiskError),
    /// The data on disk is damaged.
    #[error(transparent)]
    Damaged(#[from] Damage),
}

/// The first record at or after a given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimePoint {
    pub offset: Offset,
    /// The record's time in Unix ms, which is at or after the requested time.
    pub timestamp_ms: i64,
}

/// The totals of a full check of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Batches that passed.
    pub batches: u64,
    pub bytes: u64,
}

/// Reads a log from any thread while the writer appends, rolls and removes segments. Blocking. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LogReader {
    shared: Arc<SharedLog>,
}

/// The maximum number of attempts at a read. A read starts over if its segment was removed or had a wrong index.
const ATTEMPTS: usize = 8;

/// The smallest read. A smaller one would be no faster.
const READ_BYTES_MIN: usize = 4 * 1024;

/// A page up to this size is read together with the batches before it, in one system call. For a larger page, it is
/// cheaper to find its first batch by the headers.
const ONE_READ_BYTES_MAX: usize = 64 * 1024;

/// Largest read at once, unless a single batch is larger.
const READ_BYTES_MAX: usize = 16 * 1024 * 1024;

impl LogReader {
    pub(crate) fn new(shared: Arc<SharedLog>) -> Self {
        Self { shared }
    }

    pub(crate) fn shared(&self) -> &Arc<SharedLog> {
        &self.shared
    }

    /// Reads whole batches, starting with the one that holds `from` and ending at or below `until` (exclusive). Returns
    /// at most `max_bytes`, but at least one batch if there is one. In a compacted part, batches may be missing.
    ///
    /// A page stops at the end of its segment or at an index entry, so it may be short although more follows. Continue at [`Page::next`]. In
    /// a replica, a read that finds damage waits until it is repaired from another replica.
    pub fn read(&self, from: Offset, max_bytes: usize, until: Offset) -> Result<Page, ReadRefused> {
        self.mending(|| self.read_page(from, max_bytes, until))
    }

    /// Runs a read. If it finds damage that can be repaired from another replica, repairs it and reads again.
    fn mending<T>(&self, read: impl Fn() -> Result<T, ReadRefused>) -> Result<T, ReadRefused> {
        match read() {
            Err(ReadRefused::Damaged(_)) if self.mend().is_ok() => read(),
            result => result,
        }
    }

    fn read_page(
        &self,
        from: Offset,
        max_bytes: usize,
        until: Offset,
    ) -> Result<Page, ReadRefused> {
        let mut attempts = ATTEMPTS;
        let mut position = from;
        while attempts > 0 {
            let start = Offset(self.shared.start());
            let end = Offset(self.shared.readable_end());
            if from < start {
                return Err(ReadRefused::BelowStart { oldest: start });
            }
            if from > end {
                return Err(ReadRefused::PastEnd { end });
            }
            let until = until.min(end);
            if position >= until {
                return Ok(Page {
                    batches: Vec::new(),
                    start,
                    is_sparse: position > from,
                    next: position,
                });
            }
            let Some(segment) = self.shared.segment_of(position.0) else {
                attempts -= 1;
                continue;
            };
            match self.read_segment(&segment, position, max_bytes, until) {
                Ok(PagePart { batches, next }) if !batches.is_empty() || next == position => {
                    return Ok(Page {
                        batches,
                        start,
                        is_sparse: position > from || segment.sparse.is_some(),
                        next,
                    });
                }
                // The rest of this segment was compacted away.
                Ok(PagePart { next, .. }) => position = next,
                Err(refused) => {
                    attempts -= 1;
                    self.try_again(&segment, refused)?;
                }
            }
        }
        // All attempts failed because retention removed segments faster than we could read them. Report that `from` has
        // been removed.
        Err(ReadRefused::BelowStart {
            oldest: Offset(self.shared.start()),
        })
    }

    /// Returns the record at an offset, or `None` if compaction has removed it.
    ///
    /// # Errors
    /// See [`ReadRefused`]. Reading at the end offset is `PastEnd`, and records that do not decode are `Damaged`.
    pub fn record(&self, offset: Offset) -> Result<Option<Record>, ReadRefused> {
        match self.find_record(offset, 1)? {
            // A corrupt batch offset can make the record look missing. Retry with a larger read, because a single-batch
            // read may skip the check of the segment's offsets.
            None => self.find_record(offset, READ_BYTES_MIN),
            found => Ok(found),
        }
    }

    fn find_record(&self, offset: Offset, max_bytes: usize) -> Result<Option<Record>, ReadRefused> {
        let end = Offset(self.shared.readable_end());
        if offset >= end {
            return Err(ReadRefused::PastEnd { end });
        }
        let page = self.read(offset, max_bytes, end)?;
        let Some(batch) = page.batches.first() else {
            return Ok(None);
        };
        let records = Records::new(batch).map_err(|refused| self.unreadable(offset, &refused))?;
        for record in records {
            let record = record.map_err(|refused| self.unreadable(offset, &refused))?;
            if record.offset >= offset {
                return Ok(Some(record).filter(|record| record.offset == offset));
            }
        }
        Ok(None)
    }

    /// Builds the error for a batch that passed its checksum but whose records do not decode.
    fn unreadable(&self, offset: Offset, refused: &BatchRefused) -> ReadRefused {
        let base = self
            .shared
            .segment_of(offset.0)
            .map_or(0, |segment| segment.base);
        ReadRefused::Damaged(Damage {
            file: self.shared.path(base, Kind::Log),
            position: 0,
            offset,
            kind: DamageKind::Batch(refused.to_string()),
        })
    }

    /// Returns `Ok` if the read should be retried: the segment is gone, or its index was wrong and has been rebuilt.
    fn try_again(&self, segment: &Segment, refused: Refused) -> Result<(), ReadRefused> {
        match refused {
            Refused::Gone => Ok(()),
            Refused::WrongIndex => match segment.rebuild_index(&self.shared) {
                Ok(()) | Err(SearchFailed::Gone) => Ok(()),
                Err(SearchFailed::Io(error)) => Err(error.into()),
            },
            Refused::Because(refused) => Err(refused),
        }
    }

    fn read_segment(
        &self,
        segment: &Segment,
        from: Offset,
        max_bytes: usize,
        until: Offset,
    ) -> Result<PagePart, Refused> {
        let file = segment.file(&self.shared)?;
        self.check_offsets(segment, file.as_ref(), max_bytes)
            .map_err(|damage| Refused::Because(damage.into()))?;
        let mut cursor = Cursor::find(&self.shared, segment, file.as_ref(), from.0)?;
        let want = max_bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        if want <= ONE_READ_BYTES_MAX {
            cursor.fill(want + limits::INDEX_SPACING_BYTES as usize)?;
            cursor.skip_to(from.0, want)?;
        } else {
            cursor.skip_to(from.0, READ_BYTES_MIN)?;
            cursor.fill_whole_batches(want)?;
        }
        let mut found = PagePart {
            batches: Vec::new(),
            next: from,
        };
        let mut bytes = 0;
        loop {
            match cursor.take(until.0, found.batches.is_empty()) {
                Ok(Some((batch, next)))
                    if found.batches.is_empty() || bytes + batch.len() <= max_bytes =>
                {
                    bytes += batch.len();
                    found.batches.push(batch);
                    found.next = next;
                }
                Ok(None) if found.batches.is_empty() => {
                    let base = cursor.next_base()?.unwrap_or_else(|| segment.next());
                    found.next = from.max(Offset(base).min(until));
                    return Ok(found);
                }
                Ok(_) => return Ok(found),
                // Return the good batches. The next read starts at the bad one and reports it.
                Err(_) if !found.batches.is_empty() => return Ok(found),
                Err(refused) => return Err(refused),
            }
        }
    }

    /// Finds the first record below `until` (exclusive) whose time is at or after `time_ms`. Times need not be in
    /// order. Control batches never match. The time index includes them, so the search may land on a control batch and
    /// then continues past it.
    pub fn offset_for_time(
        &self,
        time_ms: i64,
        until: Offset,
    ) -> Result<Option<TimePoint>, ReadRefused> {
        self.offset_for_time_in(TimeScope::Records, time_ms, until)
    }

    /// Like [`Self::offset_for_time`], but `scope` selects which batches can match.
    pub fn offset_for_time_in(
        &self,
        scope: TimeScope,
        time_ms: i64,
        until: Offset,
    ) -> Result<Option<TimePoint>, ReadRefused> {
        self.mending(|| self.find_time(scope, time_ms, until))
    }

    fn find_time(
        &self,
        scope: TimeScope,
        time_ms: i64,
        until: Offset,
    ) -> Result<Option<TimePoint>, ReadRefused> {
        let until = until.min(Offset(self.shared.readable_end()));
        let mut attempts = ATTEMPTS;
        let mut from = 0;
        while let Some(segment) = self.late_enough(from, time_ms, until) {
            match self.time_in(&segment, scope, time_ms, until) {
                Ok(Some(found)) => return Ok(Some(found).filter(|found| found.offset < until)),
                Err(refused) if attempts > 0 => {
                    attempts -= 1;
                    self.try_again(&segment, refused)?;
                }
                Err(Refused::Because(refused)) => return Err(refused),
                Ok(None) | Err(Refused::Gone | Refused::WrongIndex) => from = segment.next(),
            }
        }
        Ok(None)
    }

    /// The first segment that begins between `from` and `until` and has a time at or after `time_ms`.
    fn late_enough(&self, from: u64, time_ms: i64, until: Offset) -> Option<Arc<Segment>> {
        let segments = self.shared.segments();
        let mut later = segments.iter().filter(|segment| segment.base >= from);
        later
            .find(|segment| segment.max_timestamp() >= time_ms)
            .filter(|segment| segment.base < until.0)
            .cloned()
    }

    fn time_in(
        &self,
        segment: &Segment,
        scope: TimeScope,
        time_ms: i64,
        until: Offset,
    ) -> Result<Option<TimePoint>, Refused> {
        let earlier = segment.with_index(&self.shared, |index| index.earlier(time_ms))?;
        let file = segment.file(&self.shared)?;
        let from = earlier.map_or(segment.base, |moment| segment.base + u64::from(moment.last));
        let mut cursor = Cursor::find(&self.shared, segment, file.as_ref(), from)?;
        cursor.fill(limits::INDEX_SPACING_BYTES as usize)?;
        cursor.skip_to(from, limits::INDEX_SPACING_BYTES as usize)?;
        let mut promised = earlier.map(|moment| (moment.timestamp, from));
        loop {
            cursor.fill_for_next()?;
            // Check the index entry against its batch, even if that batch lies past `until`.
            let limit = if promised.is_some() {
                u64::MAX
            } else {
                until.0
            };
            let Some((batch, next)) = cursor.take(limit, true)? else {
                return if promised.is_some() {
                    Err(Refused::WrongIndex)
                } else {
                    Ok(None)
                };
            };
            let header = cursor.header(&batch)?;
            if promised
                .take()
                .is_some_and(|told| told != (header.max_timestamp, next.0 - 1))
            {
                return Err(Refused::WrongIndex);
            }
            if next > until {
                return Ok(None);
            }
            if header.max_timestamp >= time_ms && scope.includes(&header, &batch) {
                return Ok(Some(first_in(&batch, &header, time_ms)));
            }
        }
    }

    /// The oldest offset in the log.
    #[must_use]
    pub fn start(&self) -> Offset {
        Offset(self.shared.start())
    }

    /// One past the newest offset that can be read (exclusive).
    #[must_use]
    pub fn end(&self) -> Offset {
        Offset(self.shared.readable_end())
    }

    /// Like [`LogReader::end`], but still includes the unsynced records after a disk failure has poisoned the log.
    #[must_use]
    pub fn written_end(&self) -> Offset {
        Offset(self.shared.end())
    }

    /// One past the newest offset known to be durable (exclusive).
    #[must_use]
    pub fn durable_end(&self) -> Offset {
        Offset(self.shared.durable())
    }

    /// The log is compacted below this offset (exclusive): only each key's newest record remains.
    #[must_use]
    pub fn cleaned_to(&self) -> Offset {
        Offset(self.shared.cleaned_to())
    }

    /// Tombstones below this offset (exclusive) may be gone. A reader that resumes below it may miss a deletion.
    #[must_use]
    pub fn tombstone_floor(&self) -> Offset {
        Offset(self.shared.tombstone_floor())
    }

    /// The first offset of the active segment. Records below it can be compacted.
    #[must_use]
    pub fn closed_end(&self) -> Offset {
        let segments = self.shared.segments();
        Offset(segments.last().map_or(0, |segment| segment.base))
    }

    /// The first offset of the segment that holds `offset`. An offset below the log's start is returned as it is.
    #[must_use]
    pub fn segment_start(&self, offset: Offset) -> Offset {
        let segments = self.shared.segments();
        let holder = segments.iter().rfind(|segment| segment.base <= offset.0);
        holder.map_or(offset, |segment| Offset(segment.base))
    }

    /// Bytes of the segments that reach past [`LogReader::cleaned_to`].
    #[must_use]
    pub fn dirty_bytes(&self) -> u64 {
        let cleaned_to = self.shared.cleaned_to();
        let segments = self.shared.segments();
        let dirty = segments
            .iter()
            .filter(|segment| segment.next() > cleaned_to);
        dirty.map(|segment| segment.bytes()).sum()
    }

    /// The log's size in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.shared.bytes()
    }

    /// About how many bytes lie below an offset.
    #[must_use]
    pub fn bytes_below(&self, offset: Offset) -> u64 {
        let segments = self.shared.segments().clone();
        let below = |segment: &Arc<Segment>| segment.bytes_below(&self.shared, offset.0);
        segments.iter().map(below).sum()
    }

    /// The largest record timestamp in the log, in Unix ms, or -1 if there is none.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        self.shared
            .segments()
            .iter()
            .map(|segment| segment.max_timestamp())
            .max()
            .unwrap_or(-1)
    }

    /// The largest time of a record in `offsets`, or -1. Only the batches of `scope` count. Reads every segment that
    /// could hold the record with the largest time.
    pub fn max_record_time(
        &self,
        scope: TimeScope,
        offsets: Range<Offset>,
    ) -> Result<i64, ReadRefused> {
        const PAGE_BYTES: usize = 1024 * 1024;
        let mut segments = Vec::from_iter(self.shared.segments().iter().cloned());
        segments.sort_by_cached_key(|segment| Reverse(segment.max_timestamp()));
        let mut max = -1;
        for segment in segments {
            let mut from = offsets.start.max(Offset(segment.base));
            while from < offsets.end.min(Offset(segment.next())) && segment.max_timestamp() > max {
                let page = self.read(from, PAGE_BYTES, offsets.end)?;
                for batch in &page.batches {
                    if let Ok(records) = Records::new(batch)
                        && records.header().max_timestamp > max
                        && scope.includes(records.header(), batch)
                    {
                        let kept = records.flatten().filter(|record| record.offset >= from);
                        max = kept.fold(max, |max, record| max.max(record.timestamp_ms));
                    }
                }
                if page.next <= from {
                    break;
                }
                from = page.next;
            }
        }
        Ok(max)
    }

    /// Damage that was found since the log was opened, unless it has been repaired or removed from the log.
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        self.shared.damage()
    }

    /// How many segments the log has.
    #[must_use]
    pub fn segments(&self) -> usize {
        self.shared.segments().len()
    }
}

/// Part of a page.
struct PagePart {
    batches: Vec<Bytes>,
    next: Offset,
}

/// Why a segment was not read.
enum Refused {
    /// Retention removed the segment in the meantime, or compaction replaced it.
    Gone,
    /// Its index had a wrong entry.
    WrongIndex,
    Because(ReadRefused),
}

impl From<SearchFailed> for Refused {
    fn from(failed: SearchFailed) -> Self {
        match failed {
            SearchFailed::Gone => Self::Gone,
            SearchFailed::Io(error) => Self::Because(ReadRefused::Io(error)),
        }
    }
}

/// Finds a batch's first record at or after a time. Returns the start of the batch if its records do not decode.
fn first_in(batch: &Bytes, header: &BatchHeader, time_ms: i64) -> TimePoint {
    let whole = TimePoint {
        offset: Offset(u64::try_from(header.base_offset).unwrap_or(0)),
        timestamp_ms: header.max_timestamp,
    };
    let Ok(records) = Records::new(batch) else {
        return whole;
    };
    for record in records {
        let Ok(record) = record else { return whole };
        if record.timestamp_ms >= time_ms {
            return TimePoint {
                offset: record.offset,
                timestamp_ms: record.timestamp_ms,
            };
        }
    }
    whole
}
