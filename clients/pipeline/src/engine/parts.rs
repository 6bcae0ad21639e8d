//! Tracks the parts of a split record, and decides the record's outcome at one destination.

use std::collections::BTreeMap;

use crate::dead_letter::Failed;

/// How a record, or one of its parts, left the queue.
pub(super) enum End<'a> {
    Delivered,
    /// An operator skipped the record.
    Skipped,
    Failed(Failed<'a>),
}

/// For each split record in the queue, by sequence number: how many parts remain, and the worst outcome so far.
#[derive(Default)]
pub(super) struct Parts<'a>(BTreeMap<u64, (usize, End<'a>)>);

impl<'a> Parts<'a> {
    pub(super) fn begin(&mut self, number: u64, count: usize) {
        self.0.insert(number, (count, End::Delivered));
    }

    /// Records one part's outcome. Returns the whole record's outcome once no parts remain.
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
