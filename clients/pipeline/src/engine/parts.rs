//! Decides when a record that was split has ended at one destination, and how.

use std::collections::BTreeMap;

use crate::dead_letter::Failed;

/// How a record, or one of its parts, left the queue.
pub(super) enum End<'a> {
    Delivered,
    /// An operator skipped it.
    Skipped,
    Failed(Failed<'a>),
}

/// The split records of one queue, by their number in the tracker: how many parts remain, and the worst end so far.
#[derive(Default)]
pub(super) struct Parts<'a>(BTreeMap<u64, (usize, End<'a>)>);

impl<'a> Parts<'a> {
    pub(super) fn begin(&mut self, number: u64, count: usize) {
        self.0.insert(number, (count, End::Delivered));
    }

    /// Notes the end of one part. Returns the end of its record if no other part remains.
    pub(super) fn end(&mut self, number: u64, end: End<'a>) -> Option<End<'a>> {
        let Some((count, before)) = self.0.remove(&number) else {
            return Some(end);
        };
        let worst = match (before, end) {
            (End::Failed(failed), _) | (_, End::Failed(failed)) => End::Failed(failed),
            (End::Skipped, _) | (_, End::Skipped) => End::Skipped,
            (End::Delivered, End::Delivered) => End::Delivered,
        };
        if count == 1 {
            return Some(worst);
        }
        self.0.insert(number, (count - 1, worst));
        None
    }
}
