//! A queue's durable state, and how each record updates it. Live requests and replay both go through it.
//!
//! The table is too large for a checkpoint. Each of its entries therefore stays in the record that wrote it, and a
//! checkpoint only lists those records.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use felix_model::TimeMs;
use roaring::RoaringTreemap;

use super::JobId;
use super::records::{Ended, Ending, Named, QueueRecord};
use super::senders::Senders;
use crate::groups::GroupName;
use crate::groups::log::{Change, Writer};
use crate::groups::ranges::Run;

/// The approximate size of a record of the group log, without a result or a progress.
const RECORD_BYTES: u64 = 48;

#[derive(Debug, Default)]
pub(in crate::groups) struct Table {
    pub(super) keep_ms: u64,
    /// The group log has the id of every job of the stream below this offset.
    pub(in crate::groups) saved: u64,
    /// Times, each with an offset below which every group had finished or copied all records by then.
    pub(super) marks: VecDeque<(TimeMs, u64)>,
    pub(in crate::groups) senders: Senders,
    ids: BTreeMap<JobId, IdEntry>,
    /// The ids of the jobs that are in the stream.
    pub(super) by_offset: BTreeMap<u64, JobId>,
    /// When jobs expire, with their offsets.
    pub(super) expiries: BTreeSet<(TimeMs, u64)>,
    pub(super) cancelled: BTreeSet<(TimeMs, JobId)>,
    pub(super) pointers: BTreeSet<(TimeMs, JobId)>,
    /// The tracked groups.
    pub(super) groups: BTreeMap<GroupName, Outcomes>,
    live: Live,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct IdEntry {
    pub(super) named: Named,
    /// `None` until the entry is in the group log.
    pub(super) group_log: Option<u64>,
}

/// The progress and the ends of one group's jobs.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    pub(super) jobs: BTreeMap<u64, Outcome>,
    /// When jobs ended, with their offsets.
    pub(super) ended: BTreeSet<(TimeMs, u64)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    pub(super) progress: Option<Stored>,
    pub(super) end: Option<End>,
}

/// A record of the group log with an attempt's progress or result.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stored {
    pub(super) group_log: u64,
    pub(super) attempts: u32,
    /// The size of the progress or result.
    bytes: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct End {
    pub(super) stored: Stored,
    pub(super) at: TimeMs,
    pub(super) copy: Option<u64>,
    pub(super) how: Ending,
    pub(super) has_result: bool,
    /// Whether the result is more than nothing.
    pub(super) has_value: bool,
}

/// The records of the group log that the table needs.
#[derive(Debug, Default)]
struct Live {
    records: RoaringTreemap,
    value_bytes: u64,
}

impl Live {
    fn store(&mut self, group_log: u64, attempts: u32, value: Option<&Bytes>) -> Stored {
        let bytes = value.map_or(0, |it| u32::try_from(it.len()).unwrap_or(u32::MAX));
        self.records.insert(group_log);
        self.value_bytes += u64::from(bytes);
        Stored {
            group_log,
            attempts,
            bytes,
        }
    }

    fn release(&mut self, group_log: Option<u64>) {
        if let Some(group_log) = group_log {
            self.records.remove(group_log);
        }
    }

    fn release_stored(&mut self, stored: Option<Stored>) {
        self.release(stored.map(|it| it.group_log));
        self.value_bytes -= stored.map_or(0, |it| u64::from(it.bytes));
    }
}

impl Outcomes {
    fn remove(&mut self, offset: u64, live: &mut Live) {
        self.remove_end(offset, live);
        live.release_stored(self.jobs.remove(&offset).and_then(|it| it.progress));
    }

    fn remove_end(&mut self, offset: u64, live: &mut Live) {
        if let Some(end) = self.jobs.get_mut(&offset).and_then(|it| it.end.take()) {
            self.ended.remove(&(end.at, offset));
            live.release_stored(Some(end.stored));
            live.release(end.copy);
        }
    }

    fn remove_from(&mut self, from: u64, stays: impl Fn(u64) -> bool, live: &mut Live) {
        let offsets = self.jobs.range(from..).map(|(offset, _)| *offset);
        for offset in offsets.filter(|it| !stays(*it)).collect::<Vec<_>>() {
            self.remove(offset, live);
        }
    }

    fn set_end(&mut self, ended: &Ended, group_log: u64, live: &mut Live) {
        self.remove_end(ended.offset, live);
        let value = ended.result.as_ref().and_then(Option::as_ref);
        live.records.extend(ended.copy);
        self.ended.insert((ended.at, ended.offset));
        self.jobs.entry(ended.offset).or_default().end = Some(End {
            stored: live.store(group_log, ended.attempts, value),
            at: ended.at,
            copy: ended.copy,
            how: ended.how,
            has_result: ended.result.is_some(),
            has_value: value.is_some(),
        });
    }
}

impl Table {
    pub(in crate::groups) fn is_tracking(&self) -> bool {
        !self.groups.is_empty()
    }

    pub(in crate::groups) fn tracks(&self, group: &GroupName) -> bool {
        self.groups.contains_key(group)
    }

    /// About how many jobs take up memory.
    pub(super) fn len(&self) -> usize {
        let outcomes = self.groups.values().map(|it| it.jobs.len()).sum();
        self.ids.len().max(outcomes)
    }

    pub(super) fn id(&self, id: &JobId) -> Option<IdEntry> {
        self.ids.get(id).copied()
    }

    pub(super) fn outcome(&self, group: &GroupName, offset: u64) -> Option<Outcome> {
        self.groups.get(group)?.jobs.get(&offset).copied()
    }

    /// Whether the table knows of a record at or above `end`.
    pub(in crate::groups) fn reaches(&self, end: u64) -> bool {
        self.saved > end || self.by_offset.range(end..).next().is_some()
    }

    pub(in crate::groups) fn live_records(&self) -> &RoaringTreemap {
        &self.live.records
    }

    pub(in crate::groups) fn live_bytes(&self) -> u64 {
        self.live.records.len() * RECORD_BYTES + self.live.value_bytes
    }

    /// Applies a record that is, or will be, at offset `group_log` of the group log.
    pub(in crate::groups) fn apply(&mut self, key: &[u8], record: &QueueRecord, group_log: u64) {
        match record {
            QueueRecord::Id(named) => {
                if let Ok(id) = JobId::new(key) {
                    self.set_id(id, *named, Some(group_log));
                }
            }
            QueueRecord::Index {
                keep_ms,
                saved,
                marks,
                senders,
            } => {
                (self.keep_ms, self.saved) = (*keep_ms, *saved);
                self.marks.clone_from(marks);
                self.senders.extend(senders);
            }
            QueueRecord::Live { groups, .. } => {
                let groups = groups.iter().map(|it| (it.clone(), Outcomes::default()));
                self.groups.extend(groups);
            }
        }
    }

    /// Applies a group's change. `has_passed` says which records are open or finished after it.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other change concerns the table"
    )]
    pub(in crate::groups) fn apply_change(
        &mut self,
        group: &GroupName,
        change: &Change,
        group_log: u64,
        has_passed: impl Fn(u64) -> bool,
    ) {
        if matches!(change, Change::Tracked) {
            self.groups.entry(group.clone()).or_default();
        }
        let (Some(outcomes), live) = (self.groups.get_mut(group), &mut self.live) else {
            return;
        };
        match change {
            Change::Ended(ended) => outcomes.set_end(ended, group_log, live),
            Change::Progress {
                offset,
                attempts,
                value,
            } => {
                let stored = live.store(group_log, *attempts, Some(value));
                let job = outcomes.jobs.entry(*offset).or_default();
                live.release_stored(job.progress.replace(stored));
            }
            Change::Redriven(runs) => {
                for offset in runs.iter().copied().flat_map(Run::offsets) {
                    outcomes.remove(offset, live);
                }
            }
            Change::Moved { to } => {
                outcomes.remove_from(*to, has_passed, live);
                self.lower_marks(*to);
            }
            Change::Cut { end } => {
                outcomes.remove_from(*end, |_| false, live);
                self.cut(*end);
            }
            Change::Deleted => {
                outcomes.remove_from(0, |_| false, live);
                self.groups.remove(group);
                if !self.is_tracking() {
                    *self = Self::default();
                }
            }
            _ => {}
        }
    }

    fn cut(&mut self, end: u64) {
        for id in self.by_offset.split_off(&end).into_values() {
            self.remove_id(&id);
        }
        self.senders.cut(end);
        self.saved = self.saved.min(end);
        self.lower_marks(end);
    }

    pub(super) fn lower_marks(&mut self, to: u64) {
        for (_, offset) in &mut self.marks {
            *offset = to.min(*offset);
        }
    }

    pub(super) fn set_id(&mut self, id: JobId, named: Named, group_log: Option<u64>) {
        self.remove_id(&id);
        self.live.records.extend(group_log);
        match named {
            Named::InStream { offset, expires } => {
                self.by_offset.insert(offset, id.clone());
                self.expiries.extend(expires.map(|at| (at, offset)));
            }
            Named::Cancelled { at, schedule } => {
                self.live.records.extend(schedule);
                self.cancelled.insert((at, id.clone()));
            }
            Named::Elsewhere { at, .. } => {
                self.pointers.insert((at, id.clone()));
            }
        }
        self.ids.insert(id, IdEntry { named, group_log });
    }

    pub(super) fn remove_id(&mut self, id: &JobId) {
        let Some((id, entry)) = self.ids.remove_entry(id) else {
            return;
        };
        self.live.release(entry.group_log);
        match entry.named {
            Named::InStream { offset, expires } => {
                self.by_offset.remove(&offset);
                self.expiries.remove(&(expires.unwrap_or_default(), offset));
            }
            Named::Cancelled { at, schedule } => {
                self.live.release(schedule);
                self.cancelled.remove(&(at, id));
            }
            Named::Elsewhere { at, .. } => {
                self.pointers.remove(&(at, id));
            }
        }
    }

    pub(super) fn remove_outcome(&mut self, group: &GroupName, offset: u64) {
        if let Some(outcomes) = self.groups.get_mut(group) {
            outcomes.remove(offset, &mut self.live);
        }
    }

    /// Adds the table's records to a checkpoint.
    pub(in crate::groups) fn encode(&self, states: &mut Vec<(Bytes, Writer)>) {
        if !self.is_tracking() {
            return;
        }
        let mut records = self.live.records.clone();
        records.optimize();
        let groups = self.groups.keys().cloned().collect();
        let index = self.index(self.saved, self.senders.clone());
        for record in [QueueRecord::Live { groups, records }, index] {
            states.push((Bytes::new(), record.encode()));
        }
    }

    pub(super) fn index(&self, saved: u64, senders: Senders) -> QueueRecord {
        QueueRecord::Index {
            keep_ms: self.keep_ms,
            saved,
            marks: self.marks.clone(),
            senders,
        }
    }
}
