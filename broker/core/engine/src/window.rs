//! The newest committed batches, in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use felix_model::Offset;

use crate::batch::{Batch, Run};
use crate::transactions::TransactionTable;

/// Contiguous committed batches up to the committed mark.
#[derive(Debug)]
pub(crate) struct Window {
    batches: VecDeque<Arc<Batch>>,
    bytes: u64,
    end: Offset,
}

impl Window {
    /// Creates an empty window. Its first batch will begin at `end`.
    pub(crate) fn new(end: Offset) -> Self {
        Self {
            batches: VecDeque::new(),
            bytes: 0,
            end,
        }
    }

    /// The base of the oldest batch, or the end if the window is empty.
    pub(crate) fn start(&self) -> Offset {
        self.batches.front().map_or(self.end, |batch| batch.base)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Batch>> {
        self.batches.iter()
    }

    pub(crate) fn newest_base(&self) -> Option<Offset> {
        self.batches.back().map(|batch| batch.base)
    }

    pub(crate) fn push(&mut self, batch: Arc<Batch>) {
        debug_assert_eq!(
            batch.base, self.end,
            "a batch must begin where the window ends"
        );
        self.bytes += batch.bytes_len;
        self.end = batch.end;
        self.batches.push_back(batch);
    }

    /// Takes out the oldest batch if the window is over `bytes_max`. The newest one stays.
    pub(crate) fn pop_over(&mut self, bytes_max: u64) -> Option<Arc<Batch>> {
        if self.bytes <= bytes_max || self.batches.len() <= 1 {
            return None;
        }
        self.pop()
    }

    /// Drops the batches that end at or below `start`.
    pub(crate) fn trim(&mut self, start: Offset) {
        while self.batches.front().is_some_and(|batch| batch.end <= start) {
            self.pop();
        }
    }

    fn pop(&mut self) -> Option<Arc<Batch>> {
        let batch = self.batches.pop_front()?;
        self.bytes -= batch.bytes_len;
        Some(batch)
    }

    /// Whole batches, including control batches, starting with the one that holds `from`. Only the first may exceed
    /// `max_bytes`.
    pub(crate) fn from(&self, from: Offset, max_bytes: u64) -> Vec<Arc<Batch>> {
        let first = self.batches.partition_point(|batch| batch.end <= from);
        let mut bytes = 0;
        let mut found = Vec::new();
        for batch in self.batches.range(first..) {
            bytes += batch.size();
            if !found.is_empty() && bytes > max_bytes {
                break;
            }
            found.push(Arc::clone(batch));
        }
        found
    }

    /// The next batches to deliver to a reader. The reader's position must not be below the window's start.
    pub(crate) fn next_run(&self, want: &Pull, transactions: &TransactionTable) -> NextRun {
        let first = self
            .batches
            .partition_point(|batch| batch.end <= want.position);
        next_run(self.batches.range(first..), want, transactions)
    }
}

/// A reader's position and the limits of its pull.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pull {
    pub(crate) position: Offset,
    pub(crate) max_bytes: u32,
    /// Batches that begin at or beyond this offset are left out.
    pub(crate) until: Offset,
}

/// The next batches for a reader.
#[derive(Clone, Debug)]
pub(crate) struct NextRun {
    /// The run's first offset: the reader's position, moved past any hidden batches and compacted offsets.
    pub(crate) from: Offset,
    /// The data batches to deliver, or `None` if there are none.
    pub(crate) run: Option<Run>,
    pub(crate) bytes: u64,
    /// The reader's position after the run.
    pub(crate) next: Offset,
    /// Whether more batches were left out because of the size limit `max_bytes`.
    is_cut_short: bool,
}

impl NextRun {
    /// Whether these batches, which were chosen for the pull `made_for`, are also the right answer to `want`.
    pub(crate) fn answers(&self, made_for: &Pull, want: &Pull) -> bool {
        let same_batches = made_for.position == want.position && made_for.until == want.until;
        let fits = !self.is_cut_short
            && (self.bytes <= u64::from(want.max_bytes)
                || self.run.as_ref().is_none_or(|run| run.len() == 1));
        same_batches && (made_for.max_bytes == want.max_bytes || fits)
    }
}

/// Skips the control and aborted batches at the position, then takes data batches until the next hidden batch or until
/// a limit of `want` is reached. The first data batch may exceed `max_bytes`.
pub(crate) fn next_run<'a>(
    batches: impl Iterator<Item = &'a Arc<Batch>>,
    want: &Pull,
    transactions: &TransactionTable,
) -> NextRun {
    let mut from = want.position;
    let mut next = want.position;
    let mut bytes = 0;
    let mut is_cut_short = false;
    let mut run: Vec<Arc<Batch>> = Vec::new();
    for batch in batches.take_while(|batch| batch.base < want.until) {
        match transactions.hides(batch) {
            true if run.is_empty() => {
                from = batch.end;
                next = batch.end;
            }
            true => break,
            false => {
                if run.is_empty() {
                    // Any gap before this batch was compacted away.
                    from = from.max(batch.base);
                }
                if !run.is_empty() && bytes + batch.bytes_len > u64::from(want.max_bytes) {
                    is_cut_short = true;
                    break;
                }
                bytes += batch.bytes_len;
                next = batch.end;
                run.push(Arc::clone(batch));
            }
        }
    }
    NextRun {
        from,
        run: (!run.is_empty()).then(|| run.into()),
        bytes,
        next,
        is_cut_short,
    }
}

/// Whether a page is valid: its batches are contiguous and committed, and the first holds `position`.
///
/// An invalid page ends the subscription. If a page with a gap were accepted, the reader would silently skip the
/// missing records, as if those offsets had never held any.
pub(crate) fn is_page_at(batches: &[Arc<Batch>], position: Offset, committed: Offset) -> bool {
    let Some(first) = batches.first() else {
        return false;
    };
    first.base <= position
        && first.end > position
        && batches
            .windows(2)
            .all(|pair| matches!(pair, [one, two] if one.end == two.base))
        && batches.last().is_some_and(|last| last.end <= committed)
}

/// Whether a compacted page is valid: its batches are in order and in range, and `next` advances the reader.
pub(crate) fn is_sparse_page(
    batches: &[Arc<Batch>],
    next: Offset,
    position: Offset,
    committed: Offset,
) -> bool {
    let in_order = batches
        .windows(2)
        .all(|pair| matches!(pair, [one, two] if one.end <= two.base));
    in_order
        && batches.first().is_none_or(|first| first.end > position)
        && batches.last().is_none_or(|last| last.end <= next)
        && (position.plus(1)..=committed).contains(&next)
}
