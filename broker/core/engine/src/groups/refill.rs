//! Reads the records of a group's [`Backlog`] again, and opens those whose turn has come.
//!
//! A read begins at the lowest cursor of a key that has no open record. It also serves every other key whose cursor it
//! passes, so that busy keys share their reads.

use std::collections::BTreeSet;
use std::ops::Range;

use felix_model::{Offset, key_hash};

use super::backlog::Backlog;
use super::core::{Core, Reading};
use super::group::Group;
use super::io::{LogKind, RecordRead, RecordToRead};
use super::limits;
use super::log::Change;
use super::ranges::Run;
use super::request::GroupRefused;

impl Group {
    /// Starts a read if a key waits for one, and if the workers will soon need its records.
    pub(super) fn refill(&mut self, core: &mut Core) {
        if self.is_refilling || self.owed.len() >= limits::REFILL_RECORDS || self.room(core) == 0 {
            return;
        }
        let backlog = &mut self.fold.backlog;
        let Some(from) = backlog.first_ready() else {
            return;
        };
        let offsets = backlog.offsets_from(from).take(limits::REFILL_RECORDS);
        let wants: Vec<RecordToRead> = offsets
            .map(|offset| RecordToRead {
                place: LogKind::Data,
                at: Offset(offset),
            })
            .collect();
        if wants.is_empty() {
            // The records of these keys were cancelled or lost.
            for key in backlog.ready_in(from..u64::MAX).collect::<Vec<_>>() {
                backlog.advance(key, u64::MAX);
            }
            return;
        }
        self.is_refilling = true;
        let group = self.id;
        core.read(Reading::Backlog { group, from }, wants);
    }

    /// Handles the first records of the backlog at or above `from`.
    pub(super) fn refilled(
        &mut self,
        core: &mut Core,
        from: u64,
        found: Vec<(RecordToRead, RecordRead)>,
    ) {
        self.is_refilling = false;
        let mut records = Vec::with_capacity(found.len());
        let mut gone = Vec::new();
        let mut end = from;
        for (RecordToRead { at, .. }, read) in found {
            if self.fold.backlog.contains(at.0) {
                match read {
                    RecordRead::Record(record) => {
                        records.extend(record.key.as_deref().map(|key| (at.0, key_hash(key))));
                    }
                    RecordRead::Nothing => gone.push(at.0),
                    // Any key may be the record's, so no cursor may pass it.
                    RecordRead::Unreadable if end > from => break,
                    RecordRead::Unreadable => {
                        return self.refuse_waiting(core, GroupRefused::Unreadable { offset: at });
                    }
                }
            }
            end = at.0 + 1;
        }
        self.trim(core);
        gone.retain(|offset| self.fold.backlog.contains(*offset));
        self.lose(core, gone);
        records.retain(|(offset, _)| self.fold.backlog.contains(*offset));
        self.open_from_backlog(core, from..end, records);
        self.serve(core);
        self.dismiss(core);
    }

    /// `records` has the offset and key of every backlog record in `read`.
    fn open_from_backlog(&mut self, core: &mut Core, read: Range<u64>, records: Vec<(u64, u64)>) {
        let ready: BTreeSet<u64> = self.fold.backlog.ready_in(read.clone()).collect();
        let room = self.room(core);
        // Keys that are stuck may have used up the usual room for blocked records. Without more room, each other key
        // would need one read for each of its records.
        let blocked_max = self.blocked_room(core, core.options.blocked_max);
        let ready_blocked_max = self.blocked_room(core, 2 * core.options.blocked_max);
        let backlog = &mut self.fold.backlog;
        let mut keys = Vec::new();
        let mut opened = BTreeSet::new();
        let mut stopped = BTreeSet::new();
        let mut blocked = 0;
        for (offset, key) in records {
            // A key whose cursor is lower may have earlier records, which this read has not seen.
            if backlog.cursor(key).is_none_or(|from| from < read.start) || stopped.contains(&key) {
                continue;
            }
            let is_ready = ready.contains(&key);
            let is_blocked = !is_ready || opened.contains(&key);
            let most = if is_ready {
                ready_blocked_max
            } else {
                blocked_max
            };
            if keys.len() >= room || (is_blocked && blocked >= most) {
                backlog.advance(key, offset);
                stopped.insert(key);
                continue;
            }
            blocked += usize::from(is_blocked);
            opened.insert(key);
            keys.push((offset, key));
        }
        if !keys.is_empty() {
            let offsets: Vec<u64> = keys.iter().map(|(offset, _)| *offset).collect();
            let queued = Change::Queued {
                next: self.fold.next,
                runs: Run::covering(offsets.iter().copied()),
                keys,
                backlog: Backlog::default(),
            };
            self.commit(core, &queued);
            self.owe(core, offsets);
        }
        for key in ready.union(&opened).filter(|key| !stopped.contains(key)) {
            self.fold.backlog.advance(*key, read.end);
        }
    }
}
