//! Stores what a group knows beyond its position: whether it is paused, why jobs failed, and how jobs ended.
//!
//! A job that a worker simply acknowledged leaves no note. Only the exceptions do, and each kind of note is bounded.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::counts::RecentCounts;
use super::limits;
use super::log::{Fields, Writer};
use super::ranges::{Ranges, Run};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct JobNotes {
    pub(super) is_paused: bool,
    /// Below this offset, a finished job without a note may have been cancelled, skipped or finished with a receipt.
    pub(super) known_from: u64,
    /// The last error of each unfinished job that has one.
    pub(super) errors: BTreeMap<u64, Arc<str>>,
    /// The total size of `errors`.
    pub(super) error_bytes: usize,
    pub(super) cancelled: Ranges,
    /// The receipts with which workers finished jobs, by offset.
    pub(super) receipts: BTreeMap<u64, u64>,
    /// Whether only polls without a consumer's name have used the group. Its first worker can then still share it.
    pub(super) is_undecided: bool,
    pub(super) counts: RecentCounts,
}

impl JobNotes {
    /// Whether there is a note to store, apart from the counts.
    pub(super) fn has_notes(&self) -> bool {
        self.is_paused
            || self.is_undecided
            || self.errors.len() + self.cancelled.len() + self.receipts.len() > 0
    }

    pub(super) fn set_error(&mut self, offset: u64, error: Arc<str>) {
        self.remove_error(offset);
        self.error_bytes += error.len();
        self.errors.insert(offset, error);
    }

    pub(super) fn remove_error(&mut self, offset: u64) {
        if let Some(error) = self.errors.remove(&offset) {
            self.error_bytes -= error.len();
        }
    }

    pub(super) fn add_cancelled(&mut self, run: Run) {
        self.cancelled.insert(run);
        let oldest = self.cancelled.iter().next();
        if let Some(oldest) = oldest.filter(|_| self.cancelled.len() > limits::NOTES_MAX) {
            let end = oldest.offsets().end;
            self.cancelled.remove_below(end);
            self.known_from = self.known_from.max(end);
        }
    }

    pub(super) fn add_receipt(&mut self, offset: u64, receipt: u64) {
        self.receipts.insert(offset, receipt);
        if self.receipts.len() > limits::NOTES_MAX
            && let Some((oldest, _)) = self.receipts.pop_first()
        {
            self.known_from = self.known_from.max(oldest.saturating_add(1));
        }
    }

    /// Forgets the jobs at or above `end`, because those offsets will be delivered anew.
    pub(super) fn remove_from(&mut self, end: u64) {
        let errors = self.errors.split_off(&end);
        self.error_bytes -= errors.values().map(|error| error.len()).sum::<usize>();
        self.cancelled.remove_from(end);
        self.receipts.retain(|offset, _| *offset < end);
        self.known_from = self.known_from.min(end);
    }

    /// Applies a seek from the group's position `from`. Only a backward seek undoes cancellations.
    pub(super) fn seek(&mut self, from: u64, to: u64) {
        self.errors.clear();
        self.error_bytes = 0;
        let kept = (to >= from).then(|| std::mem::take(&mut self.cancelled));
        self.remove_from(to);
        if let Some(cancelled) = kept {
            self.cancelled = cancelled;
        }
        if to > from {
            self.known_from = to;
        }
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.number(self.is_paused.into());
        out.number(self.known_from);
        out.number(self.errors.len() as u64);
        for (offset, error) in &self.errors {
            out.number(*offset);
            out.bytes(error.as_bytes());
        }
        out.runs(self.cancelled.iter(), self.cancelled.len());
        let receipts = self.receipts.iter();
        out.number_pairs(receipts.map(|(offset, receipt)| (*offset, *receipt)));
        if self.is_undecided || !self.counts.is_empty() {
            out.number(self.is_undecided.into());
            self.counts.encode(out);
        }
    }

    /// Returns `None` if the fields are malformed.
    pub(super) fn decode(fields: &mut Fields) -> Option<Self> {
        let mut notes = Self {
            is_paused: fields.number()? != 0,
            known_from: fields.number()?,
            ..Self::default()
        };
        for (offset, error) in fields.pairs(|it| Some((it.number()?, it.text()?)))? {
            notes.set_error(offset, error);
        }
        for run in fields.runs()? {
            notes.cancelled.insert(run);
        }
        notes.receipts.extend(fields.number_pairs()?);
        if !fields.is_empty() {
            notes.is_undecided = fields.number()? != 0;
            notes.counts = RecentCounts::decode(fields)?;
        }
        Some(notes)
    }
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use felix_model::TimeMs;

    use super::*;
    use crate::golden;
    use crate::groups::log::Change;

    #[test]
    fn job_notes_keep_their_encoding() {
        let mut notes = JobNotes {
            is_paused: true,
            known_from: 3,
            ..JobNotes::default()
        };
        notes.set_error(9, "down".into());
        notes.add_cancelled(Run { start: 4, count: 2 });
        notes.add_receipt(7, 300);
        notes.is_undecided = true;
        let failed = Change::Returned(vec![(9, 0)]);
        notes.counts.note(&failed, TimeMs(600_000));
        let mut out = Writer(BytesMut::new());
        notes.encode(&mut out);
        golden::check("group-log-job-notes", &notes, &out.0, |bytes| {
            JobNotes::decode(&mut Fields(Bytes::copy_from_slice(bytes)))
        });
    }
}
