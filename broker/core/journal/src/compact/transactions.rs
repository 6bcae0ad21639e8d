//! Compacts transactions. Drops aborted batches, and later the control records of transactions with no records left.
//!
//! Each pass notes the transactions that have no records left. The first pass after a grace period drops their `Begin`
//! and their marker (the commit or abort record). Segments are replaced oldest first, so a crash cannot leave a `Begin`
//! without its marker.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

use bytes::Bytes;
use felix_model::codec::{Cursor, Field};
use felix_model::transaction::{Control, Step, is_stub};
use felix_model::{BatchHeader, Offset, ProducerId, Record, TimeMs};

use crate::limits::EMPTIED_RUNS_MAX;
use crate::log::{BatchFate, Compacted, Keep};

/// Tells compaction the outcome of the transactions that began below a shard's stable mark, the offset below which
/// every transaction is decided. Their commit or abort markers may lie above that offset.
pub trait Decisions {
    /// Whether a batch holds records of an aborted transaction. `None` if that cannot be found out, which stops the pass.
    fn is_aborted(&self, batch: &BatchHeader) -> Option<bool>;

    /// Whether `marker` is the newest commit or abort marker from its transaction coordinator. That marker must stay,
    /// so that the shard still refuses a late `Begin` after it has replayed the log.
    fn is_fence(&self, marker: &Control) -> bool;
}

/// The transactions that an earlier pass left without records. This set is valid only for the copy of the log that the
/// pass compacted. Losing the set only delays the removal of their control records.
#[derive(Debug, Default)]
pub struct EmptyTransactions {
    since: TimeMs,
    /// Maps the start of each offset range to its end. Every `Begin` in these ranges belongs to a transaction with no
    /// records left. The same holds for every marker in them whose `Begin` is already gone.
    runs: BTreeMap<Offset, Offset>,
}

impl EmptyTransactions {
    /// Appends the encoded set to `to`: `since u64 | each run: start u64, end u64`.
    pub fn put(&self, to: &mut Vec<u8>) {
        self.since.put(to);
        for (start, end) in &self.runs {
            (*start..*end).put(to);
        }
    }

    /// Decodes a set that [`Self::put`] wrote. If the stored grace period begins after `now`, it begins at `now`
    /// instead.
    #[must_use]
    pub fn read(mut from: &[u8], now: TimeMs) -> Option<Self> {
        let since = from.field::<TimeMs>()?.min(now);
        let runs = from.whole_fields::<(Offset, Offset)>().collect();
        Some(Self { since, runs })
    }

    fn contains(&self, offset: Offset) -> bool {
        let run = self.runs.range(..=offset).next_back();
        run.is_some_and(|(_, end)| offset < *end)
    }

    fn insert(&mut self, Range { mut start, end }: Range<Offset>) {
        let end = self.runs.remove(&end).unwrap_or(end);
        if let Some((before, _)) = self
            .runs
            .range(..start)
            .next_back()
            .filter(|(_, end)| **end == start)
        {
            start = *before;
        }
        self.runs.insert(start, end);
        if self.runs.len() > EMPTIED_RUNS_MAX {
            // Keep only the longest half of the ranges. A later pass finds the others again.
            let mut runs = Vec::from_iter(std::mem::take(&mut self.runs));
            runs.sort_by_key(|(start, end)| end.since(*start));
            self.runs = runs.into_iter().skip(EMPTIED_RUNS_MAX / 2).collect();
        }
    }
}

/// Wraps another compaction rule and adds the handling of transactions. Used for one pass below the stable mark.
pub struct WithTransactions<'a> {
    records: &'a mut dyn Keep,
    decisions: &'a dyn Decisions,
    /// The first offset of each producer's last batch.
    last_batches: &'a BTreeSet<Offset>,
    earlier: EmptyTransactions,
    is_grace_over: bool,
    found: EmptyTransactions,
    open: HashMap<ProducerId, UndecidedTransaction>,
    /// The end of the range that `next_range` returned last.
    ranged_to: Offset,
}

/// A transaction whose commit or abort marker this compaction pass has not reached yet.
#[derive(Default)]
struct UndecidedTransaction {
    /// The transaction's `Begin` and its range from `next_range`. `None` if retention or an interrupted pass removed
    /// the `Begin`.
    begin: Option<(Control, Range<Offset>)>,
    had_records: bool,
    kept_batches: u64,
}

impl<'a> WithTransactions<'a> {
    /// Wraps the rule `records` for one pass. `earlier` is the result of the previous pass's [`Self::finish`].
    pub fn new(
        records: &'a mut dyn Keep,
        decisions: &'a dyn Decisions,
        last_batches: &'a BTreeSet<Offset>,
        earlier: EmptyTransactions,
        now: TimeMs,
        grace_ms: u64,
    ) -> Self {
        Self {
            records,
            decisions,
            last_batches,
            is_grace_over: earlier.runs.is_empty() || now.since(earlier.since) >= grace_ms,
            earlier,
            found: EmptyTransactions::default(),
            open: HashMap::new(),
            ranged_to: Offset::ZERO,
        }
    }

    /// Returns the emptied transactions for the next pass. `done` is `None` if this pass failed.
    #[must_use]
    pub fn finish(self, done: Option<&Compacted>, now: TimeMs) -> EmptyTransactions {
        if self.is_grace_over && done.is_some_and(|done| done.is_complete) {
            let runs = self.found.runs;
            return EmptyTransactions { since: now, runs };
        }
        self.earlier
    }

    /// Assigns an offset range to the transaction that is first seen at `offset`. The range starts where the previous
    /// transaction's range ended, so that the ranges of consecutive emptied transactions can be merged.
    fn next_range(&mut self, offset: Offset) -> Range<Offset> {
        std::mem::replace(&mut self.ranged_to, offset.plus(1))..offset.plus(1)
    }

    /// Notes a `Begin` or a marker, and returns whether to drop it.
    fn control(&mut self, control: Control, offset: Offset) -> bool {
        let producer = control.producer.id;
        if let Step::Begin { .. } = control.step {
            let seen = UndecidedTransaction {
                begin: Some((control, self.next_range(offset))),
                ..UndecidedTransaction::default()
            };
            self.open.insert(producer, seen);
            return self.is_grace_over && self.earlier.contains(offset);
        }
        let name = |control: &Control| (control.coordinator, control.number);
        let begin = self.open.get(&producer).and_then(|it| it.begin.as_ref());
        // A marker ends the producer's open transaction only if it names the same coordinator and transaction number as
        // the `Begin`.
        let seen = match begin.is_none_or(|(begin, _)| name(begin) == name(&control)) {
            true => self.open.remove(&producer).unwrap_or_default(),
            false => UndecidedTransaction::default(),
        };
        let range = seen
            .begin
            .map_or_else(|| self.next_range(offset), |(_, range)| range);
        let is_due = self.is_grace_over && self.earlier.contains(Offset(range.end.0 - 1));
        if seen.kept_batches == 0 {
            self.found.insert(range);
        }
        is_due && !seen.had_records && !self.decisions.is_fence(&control)
    }

    fn seen(&mut self, batch: &BatchHeader) -> Option<&mut UndecidedTransaction> {
        let producer = batch.producer().filter(|_| batch.is_transactional())?;
        Some(self.open.entry(producer).or_default())
    }
}

impl Keep for WithTransactions<'_> {
    fn judge(&mut self, header: &BatchHeader, batch: &Bytes) -> BatchFate {
        let is_last = self.last_batches.contains(&header.base());
        if header.is_control() {
            let is_dropped = match Control::parse(batch) {
                Some(control) => self.control(control, header.base()),
                None => is_stub(header) && !is_last && !self.records.needs_stub(header),
            };
            return if is_dropped {
                BatchFate::Dropped
            } else {
                BatchFate::ByRecord
            };
        }
        let Some(is_aborted) = self.decisions.is_aborted(header) else {
            return BatchFate::Unknown;
        };
        if let Some(seen) = self.seen(header) {
            seen.had_records = true;
            seen.kept_batches += u64::from(!is_aborted);
        }
        match (is_aborted, is_last && !header.is_internal()) {
            (false, _) => BatchFate::ByRecord,
            (true, false) => BatchFate::Dropped,
            (true, true) => BatchFate::Stub,
        }
    }

    fn keep(&mut self, batch: &BatchHeader, records: &[Record], stay: &mut Vec<bool>) {
        self.records.keep(batch, records, stay);
        let is_gone = stay.len() >= records.len() && !stay.contains(&true);
        if let Some(seen) = self.seen(batch).filter(|_| is_gone) {
            seen.kept_batches = seen.kept_batches.saturating_sub(1);
        }
    }

    fn needs_stub(&self, batch: &BatchHeader) -> bool {
        self.records.needs_stub(batch)
    }

    fn deletions_below(&self) -> Offset {
        self.records.deletions_below()
    }
}

impl std::fmt::Debug for WithTransactions<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WithTransactions").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn emptied_transactions_keep_their_bytes() {
        let emptied = EmptyTransactions {
            since: TimeMs(1_000),
            runs: [(Offset(3), Offset(5)), (Offset(8), Offset(13))].into(),
        };
        let mut saved = Vec::new();
        emptied.put(&mut saved);
        golden::check(
            "compaction-emptied",
            &(emptied.since, emptied.runs),
            &saved,
            |saved| {
                EmptyTransactions::read(saved, TimeMs(2_000)).map(|read| (read.since, read.runs))
            },
        );
    }
}
