//! Keeps a leader's newest batches in memory until they are written and sent.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use felix_model::Offset;

/// Consecutive batches that reach the end of the log.
#[derive(Debug, Default)]
pub(super) struct Tail {
    batches: VecDeque<(Range<Offset>, Bytes)>,
    bytes: usize,
}

impl Tail {
    pub(super) fn push(&mut self, offsets: Range<Offset>, batch: Bytes) {
        self.bytes += batch.len();
        self.batches.push_back((offsets, batch));
    }

    pub(super) fn covers(&self, offset: Offset) -> bool {
        self.batches
            .front()
            .is_some_and(|(offsets, _)| offsets.start <= offset)
    }

    /// Returns the batch that begins at `from` and as many later ones as fit `bytes_max`, with the offset after the
    /// last.
    pub(super) fn read(&self, from: Offset, bytes_max: usize) -> Option<(Vec<Bytes>, Offset)> {
        let first = self
            .batches
            .binary_search_by_key(&from, |(offsets, _)| offsets.start)
            .ok()?;
        let mut batches = Vec::new();
        let mut bytes = 0;
        let mut end = from;
        for (offsets, batch) in self.batches.range(first..) {
            bytes += batch.len();
            if bytes > bytes_max && !batches.is_empty() {
                break;
            }
            batches.push(batch.clone());
            end = offsets.end;
        }
        Some((batches, end))
    }

    /// Drops the batches below `held`, which are already on disk. Batches from `wanted` on are kept for the followers,
    /// as long as the total size stays within `bytes_max`.
    pub(super) fn release(&mut self, held: Offset, wanted: Option<Offset>, bytes_max: usize) {
        while let Some((offsets, batch)) = self.batches.front()
            && offsets.end <= held
            && (self.bytes > bytes_max || wanted.is_none_or(|wanted| offsets.end <= wanted))
        {
            self.bytes -= batch.len();
            self.batches.pop_front();
        }
    }
}
