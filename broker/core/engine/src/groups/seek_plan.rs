//! Computes what a seek would repeat and drop, without making it.

use std::ops::Range;

use felix_model::Offset;

use super::core::Core;
use super::group::Group;
use super::ranges::{Ranges, Run};

/// The most ranges of dropped offsets that a plan lists.
const RANGES_MAX: usize = 100;

/// What a seek would do now. The group does not read the stream, so a transaction's marker, an aborted record or a
/// record that compaction removed may count as a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeekPlan {
    /// The new position.
    pub offset: Offset,
    /// The finished jobs that would run again.
    pub repeated: u64,
    /// The running and retrying jobs that would start again from their first attempt.
    pub restarted: u64,
    /// The unfinished jobs that would never run.
    pub dropped: u64,
    /// The offsets of the first dropped jobs, ascending.
    pub dropped_offsets: Vec<Range<u64>>,
}

impl Group {
    pub(super) fn plan_seek(&self, core: &Core, to: Offset) -> SeekPlan {
        let fold = &self.fold;
        let end = core.moment.visible_end.0;
        let mut absent = Ranges::default();
        absent.insert(Run::of(0..core.moment.start.0));
        absent.extend(core.skipped.iter().map(|it| Run::of(it.start.0..it.end.0)));

        let mut not_new = absent.clone();
        not_new.extend(fold.ahead.iter());
        let mut unfinished = Ranges::default();
        unfinished.extend(not_new.gaps(fold.next..end));
        unfinished.extend(fold.open.keys().map(|&start| Run { start, count: 1 }));
        unfinished.extend(Run::covering(fold.backlog.offsets_from(0)));

        let mut not_repeated = absent;
        not_repeated.extend(unfinished.iter());
        // Only a backward seek undoes cancellations.
        if to.0 >= fold.position() {
            not_repeated.extend(fold.notes.cancelled.iter());
        }
        let repeated = not_repeated.gaps(to.0..end);
        let restarted = fold.open.range(to.0..).filter(|(_, it)| it.attempts > 0);
        unfinished.remove_from(to.0);
        SeekPlan {
            offset: to,
            repeated: repeated.iter().map(|run| run.count).sum(),
            restarted: restarted.count() as u64,
            dropped: unfinished.iter().map(|run| run.count).sum(),
            dropped_offsets: unfinished
                .iter()
                .take(RANGES_MAX)
                .map(Run::offsets)
                .collect(),
        }
    }
}
