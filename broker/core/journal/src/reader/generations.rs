//! Finds where a generation ends in a log.

use std::ops::Range;

use felix_model::{BatchHeader, Generation, Offset};

use super::{LogReader, ReadRefused};

impl LogReader {
    /// Finds where the given generation ends: the first offset in `range` with a batch of a later generation, or else
    /// the end of the range. Generations never decrease within a log, so this uses a binary search.
    pub fn generation_end(
        &self,
        generation: Generation,
        range: Range<Offset>,
    ) -> Result<Offset, ReadRefused> {
        let mut low = range.start;
        let mut high = range.end;
        let mut end = range.end;
        while low < high {
            let middle = Offset(low.0.midpoint(high.0));
            // If compaction removed the batch at `middle`, this read returns the next remaining one.
            let page = self.read(middle, 1, self.end())?;
            match page
                .batches
                .first()
                .and_then(|batch| BatchHeader::parse(batch).ok())
            {
                Some(header) if header.generation() > Some(generation) => {
                    end = header.base().clamp(range.start, end);
                    high = middle.min(end);
                }
                Some(header) => low = header.next_offset().max(middle.plus(1)),
                None => high = middle,
            }
        }
        Ok(end)
    }
}
