//! Tracks how far a segment has been scanned, and builds the durable mark for that position.

use super::mark::{MARK_BYTES, Mark};
use super::scan::{Scan, ScannedBatch};
use crate::disk::Disk;

/// A batch boundary in a segment, with a summary of the batches before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct End {
    /// The segment, by its first offset.
    pub(crate) segment: u64,
    /// Bytes before the boundary.
    pub(crate) bytes: u64,
    /// The first offset after the boundary.
    pub(crate) next: u64,
    /// The largest record time in this segment before the boundary, or -1.
    pub(crate) max_timestamp: i64,
    /// The generation of the last batch before the boundary.
    pub(crate) generation: u32,
}

impl End {
    /// The beginning of a segment.
    pub(crate) fn empty(segment: u64) -> Self {
        Self {
            segment,
            bytes: 0,
            next: segment,
            max_timestamp: -1,
            generation: 0,
        }
    }

    /// Moves past a batch that a scan has just found.
    pub(crate) fn grow(&mut self, found: &ScannedBatch, scan: &Scan<'_>) {
        self.bytes = scan.position;
        self.next = scan.expected;
        self.max_timestamp = self.max_timestamp.max(found.header.max_timestamp);
        self.generation = u32::try_from(found.header.leader_epoch).unwrap_or(0);
    }

    /// Encodes the `durable.mark` file, which says that the log is synced up to this boundary.
    pub(crate) fn mark(&self, disk: &dyn Disk) -> [u8; MARK_BYTES] {
        let mark = Mark {
            boot: disk.boot(),
            segment: self.segment,
            bytes: self.bytes,
            next: self.next,
            max_timestamp: self.max_timestamp,
            last_generation: self.generation,
        };
        mark.encode()
    }
}
