//! A shard's state, and the dispatch of its inputs.

mod append;
mod commit;
mod overflow;
mod readers;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use felix_model::{Generation, Offset, TimeMs};

use crate::batch::Batch;
use crate::effect::Effect;
use crate::input::{CloseReason, Input};
use crate::options::{CommitWhen, ShardOptions, Storage};
use crate::producers::ProducerTable;
use crate::stats::Stats;
use crate::transactions::{AbortBlock, AbortList, TransactionTable};
use crate::window::Window;

use append::BlockedAppends;
use commit::AckQueue;
use overflow::OverflowBatches;
use readers::Readers;

pub use readers::ReaderView;

/// One shard of one stream.
///
/// Invariant: `start ≤ committed ≤ end`, and every reader's position is at most `committed`.
#[derive(Debug)]
pub struct Shard {
    options: ShardOptions,
    status: Status,
    is_full: bool,
    /// The first offset the log still holds.
    start: Offset,
    /// The next offset to assign.
    end: Offset,
    /// Records below this offset may be read and acknowledged.
    committed: Offset,
    /// The offsets of the last run of leader-change and history records.
    start_records: Range<Offset>,
    /// The batches that are admitted but not yet committed, in order. They cover exactly `committed..end`.
    in_flight: VecDeque<Arc<Batch>>,
    in_flight_bytes: u64,
    answers: AckQueue,
    producers: ProducerTable,
    /// The newest committed batches, kept in memory. They end at `committed`.
    window: Window,
    /// Batches that left the window but that a slow reader still needs (`overflow: drop_new`).
    kept: OverflowBatches,
    /// Appends that wait for slow readers (`overflow: block`).
    held: BlockedAppends,
    readers: Readers,
    stats: Stats,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Open,
    /// The journal failed. Appends are no longer admitted or acknowledged, but readers are still served.
    Poisoned,
    /// Readers are gone; appends in flight are still answered.
    Closing(CloseReason),
    Closed(CloseReason),
}

impl Shard {
    /// Opens a shard with the offsets and producers that recovery found.
    pub fn new(options: ShardOptions, mut producers: ProducerTable) -> Self {
        let ShardOptions { start, end, .. } = options;
        debug_assert!(start <= end, "the log ends before it starts");
        producers.transactions.finish_replay(end);
        producers.transactions.start_at(end);
        Self {
            options,
            status: Status::Open,
            is_full: false,
            start,
            end,
            committed: end,
            start_records: end..end,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            answers: AckQueue::default(),
            producers,
            window: Window::new(end),
            kept: OverflowBatches::default(),
            held: BlockedAppends::default(),
            readers: Readers::default(),
            stats: Stats::default(),
        }
    }

    /// Sets the end of the last data batch, for a recovered log that holds only control batches
    /// from `visible_end` on. This has no effect on a log with transactions, whose transaction
    /// table already knows that end.
    #[must_use]
    pub fn with_visible_end(mut self, visible_end: Offset) -> Self {
        self.producers
            .transactions
            .start_at(visible_end.min(self.end));
        self
    }

    /// Declares that the recovered log holds only leader-change and history records from `first` on. The next
    /// conditional append may expect any of their offsets, so that a change of leader or an upload does not fail it.
    #[must_use]
    pub fn with_start_records(mut self, first: Offset) -> Self {
        self.start_records = first..self.end;
        self
    }

    /// Takes the readers' ends from the history record, if the last records before them may have left the disk.
    #[must_use]
    pub fn with_uploaded_ends(mut self) -> Self {
        if let Some((_, record)) = &self.producers.remote {
            self.producers.transactions.recall_ends(record);
        }
        self
    }

    /// Sets whether the shard is full. A full shard refuses new records, but still answers duplicate batches and
    /// accepts control batches.
    pub fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    /// The end of the last committed record that is delivered to readers. Control batches may follow it.
    pub fn visible_end(&self) -> Offset {
        self.transactions().visibility().visible_end()
    }

    /// The stable mark: the offset of the oldest undecided transaction's `Begin`, or else the committed mark. Readers
    /// stop there.
    pub fn stable(&self) -> Offset {
        let oldest = self.transactions().visibility().oldest_undecided();
        oldest.unwrap_or(self.committed)
    }

    /// The shard's transactions.
    pub fn transactions(&self) -> &TransactionTable {
        &self.producers.transactions
    }

    /// Forgets the aborted transactions that ended below `offset`, once compaction has removed their records.
    pub fn forget_compacted(&mut self, offset: Offset) {
        let offset = offset.min(self.window.start());
        self.producers.transactions.forget_compacted(offset);
    }

    /// Drops a durable shard's batches below `end` from memory, so that readers get only what is stored.
    pub fn evict_before(&mut self, end: Offset) {
        if self.is_durable() {
            self.window.trim(end);
        }
    }

    /// The oldest aborted transactions, if there are enough to fill a file and none of their batches is in memory.
    pub fn aborts_to_archive(&self) -> Option<AbortList> {
        self.transactions().aborts().next_list(self.window.start())
    }

    /// Drops the last result of [`Self::aborts_to_archive`] from memory. From then on, the driver must hide those
    /// transactions' batches in each page that it passes to the shard.
    pub fn archive_aborts(&mut self, block: AbortBlock) {
        self.producers.transactions.archive_aborts(block);
    }

    /// Handles one input and adds the resulting effects. `now` must not decrease.
    pub fn handle(&mut self, now: TimeMs, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Append(append) => self.append(now, append, effects),
            Input::Written { end } => self.written(end, effects),
            Input::Flushed { end } => self.flushed(end, effects),
            Input::WriteFailed { from, why } => self.write_failed(from, why, effects),
            Input::Subscribe { reader, start } => self.subscribe(reader, start, effects),
            Input::Pull { reader, max_bytes } => self.pull(reader, max_bytes, effects),
            Input::PageRead { reader, from, page } => {
                self.page_read(reader, from, &page, effects);
            }
            Input::Unsubscribe { reader } => self.unsubscribe(reader, effects),
            Input::Trimmed { start } => self.trimmed(start),
            Input::Timeout => self.timeout(now, effects),
            Input::Close { reason } => self.close(reason, effects),
        }
        self.check();
    }

    /// When to pass in the next [`Input::Timeout`].
    pub fn next_timeout(&self) -> Option<TimeMs> {
        self.held.deadline()
    }

    /// How many appends the driver may pass in before it handles completions again. At 0 it should stop reading
    /// requests, so that flow control slows the clients.
    pub fn room(&self) -> usize {
        if self.in_flight_bytes >= self.options.limits.in_flight_bytes_max {
            return 0;
        }
        commit::ANSWERS_MAX.saturating_sub(self.answers.len())
    }

    /// The options that the shard was opened with.
    pub fn options(&self) -> &ShardOptions {
        &self.options
    }

    /// The first offset that the log holds. For an in-memory stream, the oldest that a new reader can get.
    pub fn start(&self) -> Offset {
        match self.options.storage {
            Storage::Durable { .. } => self.start,
            Storage::Memory { .. } => self.window.start(),
        }
    }

    /// The next offset to assign.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The committed mark. The records below it are never lost.
    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// The bytes that are admitted and not yet committed.
    pub fn in_flight_bytes(&self) -> u64 {
        self.in_flight_bytes
    }

    /// Bytes of the newest batches, which are kept in memory.
    #[must_use]
    pub fn window_bytes(&self) -> u64 {
        self.window.bytes()
    }

    /// Why the shard is closing or closed, if it is.
    pub fn close_reason(&self) -> Option<CloseReason> {
        match self.status {
            Status::Open | Status::Poisoned => None,
            Status::Closing(reason) | Status::Closed(reason) => Some(reason),
        }
    }

    /// Whether the journal failed, so that the shard must be reopened.
    pub fn is_poisoned(&self) -> bool {
        self.status == Status::Poisoned
    }

    /// The shard's table of idempotent producers.
    pub fn producers(&self) -> &ProducerTable {
        &self.producers
    }

    /// The generation that new batches get.
    pub fn generation(&self) -> Generation {
        self.options.generation
    }

    /// Committed batches in memory, starting with the one that holds `from`. Returns up to `max_bytes`, but at least
    /// one batch if there is any. `None` if `from` is no longer in memory or is above the committed mark.
    pub fn recent(&self, from: Offset, max_bytes: u64) -> Option<Vec<Arc<Batch>>> {
        (self.window.start()..=self.committed)
            .contains(&from)
            .then(|| self.window.from(from, max_bytes))
    }

    /// The shard's counters and gauges.
    pub fn stats(&self) -> Stats {
        Stats {
            lost_records: self.stats.lost_records + self.lost_so_far(),
            readers: self.readers.len() as u64,
            parked_readers: self.readers.parked_len() as u64,
            in_flight_bytes: self.in_flight_bytes,
            in_flight_batches: self.in_flight.len() as u64,
            held_batches: self.held.len() as u64,
            window_bytes: self.window.bytes() + self.kept.bytes(),
            producers: self.producers.len() as u64,
            ..self.stats
        }
    }

    fn trimmed(&mut self, start: Offset) {
        if !self.is_durable() {
            return;
        }
        self.start = self.start.max(start.min(self.committed));
        self.window.trim(self.start);
        self.producers.transactions.forget_aborted(self.start);
    }

    fn timeout(&mut self, now: TimeMs, effects: &mut Vec<Effect>) {
        self.refuse_overdue(now);
        // A smaller batch may fit now that a large one ahead of it was refused.
        self.decide_held(effects);
    }

    fn close(&mut self, reason: CloseReason, effects: &mut Vec<Effect>) {
        match self.status {
            Status::Open | Status::Poisoned => {}
            Status::Closing(_) => return,
            Status::Closed(_) => return effects.push(Effect::Closed),
        }
        self.status = Status::Closing(reason);
        self.refuse_held(reason);
        self.answers.release(self.committed, effects);
        self.end_readers(reason, effects);
        self.close_if_drained(effects);
    }

    fn close_if_drained(&mut self, effects: &mut Vec<Effect>) {
        if let Status::Closing(reason) = self.status
            && self.in_flight.is_empty()
            && self.answers.is_empty()
        {
            self.status = Status::Closed(reason);
            effects.push(Effect::Closed);
        }
    }

    fn commits_when_flushed(&self) -> bool {
        matches!(
            self.options.storage,
            Storage::Durable {
                commit: CommitWhen::Flushed
            }
        )
    }

    fn is_durable(&self) -> bool {
        matches!(self.options.storage, Storage::Durable { .. })
    }

    fn check(&self) {
        debug_assert!(self.start <= self.committed && self.committed <= self.end);
        debug_assert_eq!(
            self.in_flight.front().map_or(self.end, |batch| batch.base),
            self.committed,
            "the batches in flight must begin at the committed mark"
        );
    }
}
