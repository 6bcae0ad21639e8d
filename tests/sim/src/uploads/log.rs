//! Models a replicated log in which every batch takes one offset.

use felix_engine::history::HistoryRecord;
use felix_model::{Offset, TimeMs};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    /// Differs between any two batches, even at one offset.
    pub(super) id: u64,
    pub(super) appended: TimeMs,
    pub(super) record: Option<HistoryRecord>,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    /// Every batch from offset 0. Only the checks may read below the local start.
    pub(super) batches: Vec<Batch>,
    pub(super) start: Offset,
    pub(super) local_start: Offset,
    pub(super) flushed: Offset,
    pub(super) committed: Offset,
    last_id: u64,
}

impl Log {
    pub(super) fn end(&self) -> Offset {
        Offset(self.batches.len() as u64)
    }

    pub(super) fn get(&self, offset: Offset) -> Option<Batch> {
        self.batches.get(offset.0 as usize).copied()
    }

    pub(super) fn append(&mut self, appended: TimeMs, record: Option<HistoryRecord>) {
        self.last_id += 1;
        self.batches.push(Batch {
            id: self.last_id,
            appended,
            record,
        });
    }

    /// The committed batches from `offset` on.
    pub(super) fn committed_from(&self, offset: Offset) -> impl Iterator<Item = &Batch> {
        let committed = self.batches.iter().take(self.committed.0 as usize);
        committed.skip(offset.0 as usize)
    }

    /// The committed records that name a manifest, oldest first.
    pub(super) fn records(&self) -> impl Iterator<Item = HistoryRecord> {
        self.committed_from(Offset::ZERO)
            .filter_map(|batch| batch.record)
    }

    /// Cuts the log at `end` and commits all that is left, as a take-over does.
    pub(super) fn take_over(&mut self, end: Offset) {
        self.batches.truncate(end.0 as usize);
        (self.committed, self.flushed) = (end, end);
    }
}
