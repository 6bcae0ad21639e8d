//! Does what time brings: expires jobs, forgets those that ended long ago, and finds the records that may be removed.

use felix_model::{Offset, TimeMs};

use super::records::Named;
use super::{Ending, JobId, Pointer};
use crate::groups::core::{Core, GroupId, Reading};
use crate::groups::group::Group;
use crate::groups::log::{self, Change};
use crate::groups::{GroupName, Groups, JobState, LogKind, RecordRead, RecordToRead, limits};

/// Records are removed, and jobs forgotten, at most about this fraction of `keep` late.
const STEPS_PER_KEEP: u64 = 16;

/// A job is copied once it has been open for this fraction of `keep`.
const COPY_AFTER_DIVISOR: u64 = 4;

/// Jobs are copied only if at most one in this many of the records around them is unfinished.
const COPY_SPARSENESS: u64 = 4;

impl Core {
    pub(super) fn plan_upkeep(&mut self) {
        let step = self.queue.table.keep_ms / STEPS_PER_KEEP;
        let pause = step.clamp(limits::TEND_MS_MIN, limits::TEND_MS_MAX);
        self.queue.tend_at = Some(self.now().plus(pause));
    }

    /// Keeps jobs that have started before from expiring.
    pub(super) fn stop_expiry(&mut self, offsets: Vec<u64>) {
        for offset in offsets {
            let table = &self.queue.table;
            let expires = None;
            let named = Named::InStream { offset, expires };
            if let Some(id) = table.by_offset.get(&offset).cloned()
                && table.id(&id).is_some_and(|entry| entry.named != named)
            {
                self.write_id(&id, named);
            }
        }
    }

    /// Jobs that ended at or before this time may be forgotten.
    fn kept_since(&self) -> Option<TimeMs> {
        let since = self.wall().0.checked_sub(self.queue.table.keep_ms);
        since.filter(|_| !self.queue.is_forgetting_held).map(TimeMs)
    }
}

impl Groups {
    /// Every group had finished or copied the records below this offset `keep` ago.
    pub fn removable_below(&self) -> Offset {
        let since = self.core.kept_since();
        let mut marks = self.core.queue.table.marks.iter();
        let old = marks.rfind(|(at, _)| Some(*at) <= since);
        Offset(old.map_or(0, |(_, offset)| self.first_needed().min(*offset)))
    }

    /// The pointers whose jobs may have been forgotten.
    pub fn pointers_to_check(&self) -> Vec<Pointer> {
        let (table, since) = (&self.core.queue.table, self.core.kept_since());
        let old = table.pointers.iter().take_while(|it| Some(it.0) <= since);
        let pointers = old.filter_map(|(_, id)| self.pointer(id));
        pointers.take(limits::POINTERS_CHECKED_MAX).collect()
    }

    /// Whether this shard knows a job with the id, or may be about to.
    pub fn holds_job(&self, id: &JobId) -> bool {
        let queue = &self.core.queue;
        self.is_stopped()
            || !self.schedules.is_loaded()
            || queue.is_in_doubt
            || queue.is_busy(id)
            || queue.table.id(id).is_some()
            || self.schedules.due_at(id).is_some()
    }

    fn pointer(&self, id: &JobId) -> Option<Pointer> {
        let entry = self.core.queue.table.id(id)?;
        let Named::Elsewhere { shard, .. } = entry.named else {
            return None;
        };
        Some(Pointer {
            id: id.clone(),
            shard,
            version: entry.group_log?,
        })
    }

    /// Neither outcome is stored, so a new leader checks the pointers again.
    pub(in crate::groups) fn pointers_checked(
        &mut self,
        needed: Vec<Pointer>,
        unneeded: &[Pointer],
    ) {
        for pointer in unneeded {
            if self.pointer(&pointer.id).as_ref() == Some(pointer) {
                self.core.queue.table.remove_id(&pointer.id);
            }
        }
        // Date it so that its next check comes in a quarter of `keep`.
        let keep_ms = self.core.queue.table.keep_ms;
        let at = TimeMs(self.core.wall().0.saturating_sub(keep_ms - keep_ms / 4));
        for pointer in needed {
            if self.pointer(&pointer.id).as_ref() == Some(&pointer) {
                let Pointer { id, shard, version } = pointer;
                let named = Named::Elsewhere { at, shard };
                self.core.queue.table.set_id(id, named, Some(version));
            }
        }
    }

    /// When the next job expires, by the wall clock.
    pub(in crate::groups) fn next_expiry(&self) -> Option<TimeMs> {
        self.core.queue.table.expiries.first().map(|(at, _)| *at)
    }

    pub(super) fn expire_jobs(&mut self) {
        let mut has_expired = false;
        while self.next_expiry().is_some_and(|at| at <= self.core.wall())
            && let Some((_, offset)) = self.core.queue.table.expiries.pop_first()
        {
            self.for_tracked(|group, core| {
                if group.job(core, offset).state == JobState::Waiting {
                    group.end(core, offset, Ending::Expired);
                    has_expired = true;
                }
            });
        }
        if has_expired {
            self.for_tracked(Group::serve);
        }
    }

    pub(in crate::groups) fn tend_queue(&mut self) {
        let now = self.core.now();
        if self.core.queue.tend_at.take_if(|at| *at <= now).is_none() || !self.has_queue() {
            return;
        }
        self.core.plan_upkeep();
        let (wall, end) = (self.core.wall(), self.core.stream_end());
        let has_new_mark = self.mark();
        let queue = &mut self.core.queue;
        if queue.appending.is_empty() && !queue.is_in_doubt && !self.schedules.has_appends() {
            queue.indexed = queue.indexed.max(end);
        }
        queue.table.senders.forget_idle(wall);
        if has_new_mark || queue.indexed > queue.table.saved || !queue.unsaved.is_empty() {
            self.core.save_index();
        }
        if let Some(since) = self.core.kept_since() {
            self.forget_jobs(since);
        }
        self.copy_old_jobs();
    }

    /// The first record of the stream that some group may still read.
    fn first_needed(&self) -> u64 {
        let groups = self.groups.values().filter(|group| group.fold.persisted);
        let needed = groups.map(|group| group.fold.first_uncopied()).min();
        needed.unwrap_or(0)
    }

    /// Notes how far the groups have come. Returns whether that adds a mark.
    fn mark(&mut self) -> bool {
        let (now, needed) = (self.core.wall(), self.first_needed());
        let since = self.core.kept_since();
        let table = &mut self.core.queue.table;
        table.lower_marks(needed);
        // Marks from the future were made while the clock was wrong.
        table.marks.retain(|(at, _)| *at <= now);
        while table.marks.get(1).is_some_and(|(at, _)| Some(*at) <= since) {
            table.marks.pop_front();
        }
        let step = table.keep_ms / STEPS_PER_KEEP;
        let is_due = match table.marks.back() {
            Some((at, offset)) => needed > *offset && now.since(*at) >= step,
            None => needed > 0,
        };
        if is_due {
            table.marks.push_back((now, needed));
        }
        is_due
    }

    /// An end that is not committed stays known. A crash could bring its job back after the id's pointer has gone.
    fn forget_jobs(&mut self, since: TimeMs) {
        while let Some((at, id)) = self.core.queue.table.cancelled.first().cloned()
            && at <= since
            && !self.is_being_freed(&id)
        {
            self.core.queue.table.remove_id(&id);
        }
        let names: Vec<GroupName> = self.core.queue.table.groups.keys().cloned().collect();
        for name in names {
            let table = &self.core.queue.table;
            let is_committed = |offset: &u64| {
                let end = table.outcome(&name, *offset).and_then(|it| it.end);
                end.is_none_or(|end| end.stored.group_log < self.core.committed())
            };
            let outcomes = table.groups.get(&name).into_iter();
            let old = outcomes.flat_map(|it| it.ended.range(..=(since, u64::MAX)));
            let old = old.map(|(_, offset)| *offset).take_while(is_committed);
            let old: Vec<u64> = old.take(limits::FORGOTTEN_MAX).collect();
            if old.len() == limits::FORGOTTEN_MAX {
                self.core.queue.tend_at = Some(self.core.now().plus(1));
            }
            for offset in old {
                self.forget_job(&name, offset);
            }
        }
    }

    fn forget_job(&mut self, name: &GroupName, offset: u64) {
        self.core.queue.table.remove_outcome(name, offset);
        let table = &self.core.queue.table;
        let knows = |it: &Group| !it.has_ended(offset) || table.outcome(&it.name, offset).is_some();
        if let Some(id) = table.by_offset.get(&offset).cloned()
            && !self.tracked().any(knows)
        {
            self.core.queue.table.remove_id(&id);
        }
    }

    /// Reads the jobs that have long been open, so that their copies let the stream's start move past them.
    fn copy_old_jobs(&mut self) {
        let core = &mut self.core;
        let named = core.queue.settings.as_ref();
        let Some(group) = named.and_then(|it| self.groups.get(self.names.get(&it.group)?)) else {
            return;
        };
        let passed = (core.now(), group.fold.next);
        let (at, next) = *core.queue.passed.get_or_insert(passed);
        let is_due = core.now().since(at) >= core.queue.table.keep_ms / COPY_AFTER_DIVISOR;
        if !is_due || core.are_dead_letters_paused {
            return;
        }
        let below = group.fold.backlog.first().unwrap_or(next).min(next);
        let open = group.fold.open.range(..below);
        let old: Vec<u64> = open
            .filter(|it| it.1.kept.is_none())
            .map(|it| *it.0)
            .collect();
        let span = old.first().map_or(0, |first| below - first);
        core.queue.passed = Some(passed);
        if old.is_empty() || old.len() as u64 * COPY_SPARSENESS > span {
            return;
        }
        let wants = old.into_iter().map(|offset| RecordToRead {
            place: LogKind::Data,
            at: Offset(offset),
        });
        core.read(Reading::Copies(group.id), wants.collect());
    }

    pub(in crate::groups) fn copies_were_read(
        &mut self,
        group: GroupId,
        found: Vec<(RecordToRead, RecordRead)>,
    ) {
        let Some(group) = self.groups.get_mut(&group) else {
            return;
        };
        for (RecordToRead { at, .. }, found) in found {
            if let RecordRead::Record(record) = found
                && group
                    .fold
                    .open
                    .get(&at.0)
                    .is_some_and(|it| it.kept.is_none())
                && let Ok(batch) = log::encode_single(&record)
            {
                let offset = at.0;
                group.commit(&mut self.core, &Change::Copied { offset, batch });
            }
        }
    }
}
