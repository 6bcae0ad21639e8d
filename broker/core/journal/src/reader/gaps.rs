//! Finds the gaps that restores have left: ranges of offsets at the end of a segment that hold no batch.

use std::ops::Range;

use felix_model::{BatchHeader, Offset};

use super::{LogReader, ReadRefused};

/// More offsets than the batches of one segment can span.
const SPAN_MAX: u64 = u32::MAX as u64;

impl LogReader {
    /// Whether [`LogReader::gaps`] may find any. It reads no file.
    #[must_use]
    pub fn may_have_gaps(&self) -> bool {
        !self.gap_candidates().is_empty()
    }

    /// The gaps, in order. Blocking, if there may be any.
    pub fn gaps(&self) -> Result<Vec<Range<Offset>>, ReadRefused> {
        let mut gaps = Vec::new();
        for offsets in self.gap_candidates() {
            let gap = self.end_of_batches(&offsets)?..offsets.end;
            gaps.extend(Some(gap).filter(|gap| !gap.is_empty()));
        }
        Ok(gaps)
    }

    /// How many of these offsets are in none of the [`LogReader::gaps`]. Blocking.
    pub fn offsets_in(&self, range: Range<Offset>) -> Result<u64, ReadRefused> {
        let overlap =
            |gap: &Range<Offset>| gap.end.min(range.end).since(gap.start.max(range.start));
        Ok(range.end.since(range.start) - self.gaps()?.iter().map(overlap).sum::<u64>())
    }

    /// The offsets of each segment that may end in a gap. Once compaction has passed, only a wide gap stands out.
    fn gap_candidates(&self) -> Vec<Range<Offset>> {
        let cleaned_to = self.cleaned_to();
        let segments = self.shared.segments();
        segments
            .iter()
            .filter_map(|segment| Some(Offset(segment.base)..Offset(segment.sparse?.next)))
            .filter(|it| it.end > cleaned_to || it.end.since(it.start) > SPAN_MAX)
            .collect()
    }

    /// Where the last batch of a segment ends.
    fn end_of_batches(&self, segment: &Range<Offset>) -> Result<Offset, ReadRefused> {
        let mut low = segment.start;
        let mut high = low.plus(SPAN_MAX).min(segment.end);
        while low < high {
            let middle = Offset(low.0.midpoint(high.0));
            let page = self.read(middle, 1, segment.end)?;
            match page.batches.first().map(|batch| BatchHeader::parse(batch)) {
                Some(Ok(header)) => low = header.next_offset().max(middle.plus(1)),
                Some(Err(_)) | None => high = middle,
            }
        }
        Ok(low)
    }
}
