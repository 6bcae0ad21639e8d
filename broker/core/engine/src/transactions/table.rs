//! Keeps a participant's transactions in step with its log.

use felix_model::transaction::{Control, Outcome, Step};
use felix_model::{BatchHeader, Offset};

use super::aborts::{AbortBlock, AbortList, Aborts};
use super::gate::Gate;
use super::visibility::Visibility;
use crate::batch::{Batch, BatchKind};
use crate::history::HistoryRecord;

/// The transactions of one log. It can be rebuilt by observing the log's batches in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionTable {
    /// The gate with the batches in flight applied. New batches are checked against it.
    admitted: Gate,
    committed: Gate,
    visibility: Visibility,
}

impl TransactionTable {
    /// The open transactions and fences, including the batches in flight.
    pub fn admitted(&self) -> &Gate {
        &self.admitted
    }

    /// The open transactions and fences as of the committed mark.
    pub fn committed(&self) -> &Gate {
        &self.committed
    }

    /// The state that decides which batches readers may see.
    pub fn visibility(&self) -> &Visibility {
        &self.visibility
    }

    /// The aborted transactions.
    pub fn aborts(&self) -> &Aborts {
        &self.visibility.aborts
    }

    /// Whether the log has no trace of a transaction.
    pub fn is_unused(&self) -> bool {
        self.committed.is_unused() && self.visibility.is_unused()
    }

    /// Sets the end of the last visible record. Does nothing if the log has had transactions.
    pub fn start_at(&mut self, visible_end: Offset) {
        if self.is_unused() {
            self.visibility.set_visible_end(visible_end);
        }
    }

    pub(crate) fn recall_ends(&mut self, record: &HistoryRecord) {
        if self.visibility.visible_end() <= record.end {
            self.visibility.set_visible_end(record.visible_end);
        }
        self.visibility.raise_listed_end(record.listed_end);
    }

    /// Forgets the aborted transactions that ended below `offset`. Their records must already be unreachable for every
    /// reader.
    pub fn forget_aborted(&mut self, offset: Offset) {
        self.visibility.aborts.forget(offset);
    }

    /// Like [`Self::forget_aborted`], for the transactions whose records compaction has removed.
    pub fn forget_compacted(&mut self, offset: Offset) {
        self.visibility.aborts.forget_compacted(offset);
    }

    /// The oldest aborted transactions, if there are enough to fill a file. Use this only during a replay. A running
    /// shard uses [`Shard::aborts_to_archive`](crate::Shard::aborts_to_archive).
    pub fn aborts_to_archive(&self) -> Option<AbortList> {
        self.aborts().next_list(Offset::MAX)
    }

    /// Drops the last result of [`Self::aborts_to_archive`] from memory.
    pub fn archive_aborts(&mut self, block: AbortBlock) {
        self.visibility.aborts.archive(block);
    }

    /// Records a batch that is in the log, of any kind. Call it in offset order.
    pub fn observe(&mut self, batch: &Batch) {
        self.admit(batch);
        self.commit(batch);
    }

    /// Treats transactional records that have neither a `Begin` nor a marker as committed. Earlier releases stored a
    /// native publish with whatever transactional bit the client had set, and delivered those records to readers.
    pub(crate) fn finish_replay(&mut self, end: Offset) {
        for producer in self.visibility.undecided_producers() {
            if self.committed.open(producer).is_none() {
                self.visibility.resolve(producer, Outcome::Commit, end);
            }
        }
    }

    pub(crate) fn admit(&mut self, batch: &Batch) {
        if let Some(control) = control(batch) {
            self.admitted.apply(control, batch.base, batch.timestamp_ms);
        }
    }

    #[inline]
    pub(crate) fn commit(&mut self, batch: &Batch) {
        if batch.is_transactional {
            self.commit_transactional(batch);
        } else {
            let has_records = batch.kind == BatchKind::Data;
            self.visibility.plain(batch.end, has_records);
        }
    }

    #[inline(never)]
    fn commit_transactional(&mut self, batch: &Batch) {
        let has_records = batch.kind == BatchKind::Data;
        if let Some(control) = control(batch) {
            let applies = self
                .committed
                .apply(control, batch.base, batch.timestamp_ms);
            let view = &mut self.visibility;
            let producer = control.producer.id;
            match control.step {
                Step::Begin { .. } => view.begin(producer, batch.base),
                Step::Marker(it) => view.marker(producer, applies.then_some(it), batch.base),
            }
        } else if has_records && let Some(producer) = header(batch).and_then(|it| it.producer()) {
            self.visibility.write(producer, batch.base..batch.end);
        } else {
            self.visibility.plain(batch.end, has_records);
        }
    }

    /// Forgets the batches whose write failed. `in_flight` lists the batches that are still in flight.
    pub(crate) fn roll_back<'a>(&mut self, in_flight: impl Iterator<Item = &'a Batch>) {
        self.admitted = self.committed.clone();
        in_flight.for_each(|batch| self.admit(batch));
    }

    /// Whether readers must skip a committed batch. Archived aborts are not checked.
    #[inline]
    pub(crate) fn hides(&self, batch: &Batch) -> bool {
        batch.kind == BatchKind::Control
            || (batch.is_transactional
                && header(batch).is_some_and(|header| self.visibility.is_aborted(&header)))
    }

    /// A copy without the batches in flight.
    pub(crate) fn as_committed(&self) -> Self {
        let mut copy = self.clone();
        copy.roll_back(std::iter::empty());
        copy
    }

    /// Appends the committed state to a snapshot.
    pub fn put(&self, to: &mut Vec<u8>) {
        self.committed.put(to);
        self.visibility.put(to);
    }

    /// Reads a table from a snapshot. Returns `None` if the bytes are malformed.
    pub fn read(from: &mut &[u8]) -> Option<Self> {
        let committed = Gate::read(from)?;
        Some(Self {
            admitted: committed.clone(),
            committed,
            visibility: Visibility::read(from)?,
        })
    }
}

fn header(batch: &Batch) -> Option<BatchHeader> {
    BatchHeader::parse(batch.log()?).ok()
}

fn control(batch: &Batch) -> Option<Control> {
    let is_control = batch.is_transactional && batch.kind == BatchKind::Control;
    Control::parse(batch.log().filter(|_| is_control)?)
}
