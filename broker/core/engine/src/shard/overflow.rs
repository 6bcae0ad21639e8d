//! Handles slow readers of an in-memory stream.
//!
//! The *window* holds the newest batches, and its size is the limit on one reader's backlog. Under `drop_old`, a batch
//! that leaves the window is lost. Under `block`, a batch stays in the window while a reader needs it. Under
//! `drop_new`, a batch that leaves the window is kept while a reader needs it and the ring buffer has room.
//!
//! ```text
//!             kept (holes where no reader needs it)  window (no holes)
//!        |##|     |####|                        |#####################|
//!        ^  ^                                   start                 committed
//!        |  cut: the end of that reader's backlog
//!        position of a slow reader
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use felix_model::Offset;

use super::Shard;
use super::readers::{Reader, Readers};
use crate::batch::Batch;
use crate::options::{Overflow, Storage};

/// Batches older than the window that slow readers still need, in offset order.
#[derive(Debug, Default)]
pub(super) struct OverflowBatches {
    batches: VecDeque<Arc<Batch>>,
    bytes: u64,
    /// Whether a slow reader has advanced or left, so that some batches may no longer be needed.
    loose: bool,
}

impl OverflowBatches {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The kept batches from `position` on.
    pub(super) fn from(&self, position: Offset) -> impl Iterator<Item = &Arc<Batch>> {
        let first = self.batches.partition_point(|batch| batch.end <= position);
        self.batches.range(first..)
    }

    fn push(&mut self, batch: Arc<Batch>) {
        self.bytes += batch.bytes_len;
        self.batches.push_back(batch);
    }

    fn pop(&mut self) -> Option<Arc<Batch>> {
        let batch = self.batches.pop_front()?;
        self.bytes -= batch.bytes_len;
        Some(batch)
    }

    /// Notes that a slow reader advanced or left.
    pub(super) fn loosen(&mut self) {
        self.loose = true;
    }

    /// Drops the batches that no reader needs, in one pass over readers and batches.
    fn sweep(&mut self, readers: &Readers) {
        if !std::mem::take(&mut self.loose) {
            return;
        }
        let backlog = |reader: &Reader| Some(reader.position..reader.cut?);
        let mut backlogs: Vec<_> = readers.iter().filter_map(backlog).collect();
        backlogs.sort_unstable_by_key(|backlog| (backlog.start, backlog.end));
        let mut backlogs = backlogs.into_iter().peekable();
        // `until` is the furthest backlog end among the readers seen so far. Both readers and batches come in offset
        // order.
        let mut until = Offset(0);
        self.batches.retain(|batch| {
            while let Some(backlog) = backlogs.next_if(|backlog| backlog.start < batch.end) {
                debug_assert!(
                    backlog.start < backlog.end,
                    "a reader that was cut off must have a backlog"
                );
                until = until.max(backlog.end);
            }
            batch.base < until
        });
        self.bytes = self.batches.iter().map(|batch| batch.bytes_len).sum();
    }
}

/// Whether the batch is in the backlog of a slow reader that was cut off from new records.
fn is_owed(readers: &Readers, batch: &Batch) -> bool {
    readers
        .iter()
        .any(|reader| reader.position < batch.end && reader.cut.is_some_and(|cut| cut > batch.base))
}

impl Shard {
    /// Brings the window back into its bounds after a batch was pushed.
    pub(super) fn make_room(&mut self) {
        let bound = self.window_bound();
        while let Some(batch) = self.window.pop_over(bound) {
            if self.drops_new() {
                self.cut_off(&batch);
                if is_owed(&self.readers, &batch) {
                    self.kept.push(batch);
                }
            }
        }
        if let Storage::Memory { ring_bytes, .. } = self.options.storage
            && self.window.bytes() + self.kept.bytes() > ring_bytes
        {
            self.kept.sweep(&self.readers);
            while self.window.bytes() + self.kept.bytes() > ring_bytes
                && let Some(batch) = self.kept.pop()
            {
                self.drop_from_backlogs(&batch);
            }
        }
    }

    /// The window's size limit in bytes.
    fn window_bound(&self) -> u64 {
        match self.options.storage {
            Storage::Durable { .. } => self.options.limits.window_bytes,
            Storage::Memory {
                ring_bytes,
                reader_bytes,
                overflow: Overflow::DropNew,
            } => {
                // At most half of the ring, which leaves room for a slow reader's backlog.
                reader_bytes.min(ring_bytes / 2)
            }
            Storage::Memory {
                ring_bytes,
                reader_bytes,
                ..
            } => reader_bytes.min(ring_bytes),
        }
    }

    fn drops_new(&self) -> bool {
        matches!(
            self.options.storage,
            Storage::Memory {
                overflow: Overflow::DropNew,
                ..
            }
        )
    }

    /// Stops new records from reaching each reader that still needs `batch`, which has just left the window. Those
    /// readers lose the newest batch and the batches after it.
    fn cut_off(&mut self, batch: &Batch) {
        let Some(newest) = self.window.newest_base() else {
            return;
        };
        for reader in self.readers.iter_mut() {
            if reader.cut.is_none() && reader.position < batch.end {
                reader.cut = Some(newest);
            }
        }
    }

    /// Drops `batch` from slow readers' backlogs, because the backlogs have filled the ring buffer.
    fn drop_from_backlogs(&mut self, batch: &Batch) {
        let end = self.committed;
        let mut lost = 0;
        for reader in self.readers.iter_mut() {
            if let Some(cut) = reader.cut
                && reader.position < batch.end
                && cut > batch.base
            {
                lost += reader.lose_until(if batch.end < cut { batch.end } else { end });
            }
        }
        self.stats.lost_records += lost;
    }

    /// Under `drop_old`: moves a reader that fell out of the window to the oldest batch.
    pub(super) fn settle(&mut self, slot: u32) {
        if self.is_durable() || self.drops_new() {
            return;
        }
        let oldest = self.window.start();
        if let Some(reader) = self.reader_mut(slot)
            && reader.position < oldest
        {
            let lost = reader.lose_until(oldest);
            self.stats.lost_records += lost;
        }
    }

    /// Under `drop_new`: once a slow reader has read its backlog, moves it to the end of the stream so that it gets new
    /// records again.
    pub(super) fn rejoin(&mut self, slot: u32) {
        let end = self.committed;
        let Some(reader) = self.reader_mut(slot) else {
            return;
        };
        let Some(cut) = reader.cut else { return };
        if reader.position >= cut {
            let lost = reader.lose_until(end);
            self.stats.lost_records += lost;
        }
        self.kept.loosen();
    }

    /// Under `block`: whether `bytes` fit without pushing out a batch that a reader needs.
    pub(super) fn has_ring_room(&self, bytes: u64) -> bool {
        let over = (self.window.bytes() + bytes).saturating_sub(self.window_bound());
        if over == 0 {
            return true;
        }
        let needed = self.readers.iter().map(|reader| reader.position).min();
        let mut free = 0;
        let free_enough = |batch: &Arc<Batch>| {
            free += batch.bytes_len;
            free >= over
        };
        match needed {
            None => true,
            Some(needed) if needed >= self.committed => true,
            Some(needed) => self
                .window
                .iter()
                .take_while(|batch| batch.end <= needed)
                .any(free_enough),
        }
    }

    /// Records that readers have lost and that their next delivery will report.
    pub(super) fn lost_so_far(&self) -> u64 {
        self.readers
            .iter()
            .map(|reader| self.lost_so_far_by(reader))
            .sum()
    }

    pub(super) fn lost_so_far_by(&self, reader: &Reader) -> u64 {
        if self.is_durable() {
            return 0;
        }
        match reader.cut {
            Some(cut) => self.committed.0 - cut.0,
            None if self.drops_new() => 0,
            None => self.window.start().0.saturating_sub(reader.position.0),
        }
    }
}

impl Reader {
    /// Skips to `position`, and counts the skipped records as lost. A reader that reaches the end of its backlog is no
    /// longer cut off from new records.
    fn lose_until(&mut self, position: Offset) -> u64 {
        let lost = position.0.saturating_sub(self.position.0);
        self.position = position;
        self.lost += lost;
        self.lost_total += lost;
        if self.cut.is_some_and(|cut| position >= cut) {
            self.cut = None;
        }
        lost
    }
}
