//! Stores how a group's jobs end, and how far they have come.

use std::ops::RangeBounds;

use bytes::Bytes;
use felix_model::{Offset, Record};

use super::{Ended, EndedAttempt, Ending, JobName, JobTag};
use crate::groups::core::{Core, Settled};
use crate::groups::group::Group;
use crate::groups::log::Change;
use crate::groups::ranges::Run;
use crate::groups::settle::{RecordState, at_once};
use crate::groups::{Holder, Item, Outcome, SettleRefused, limits};

impl Group {
    /// Writes a change, and notes the ends of the jobs that it finishes.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other change ends a job or an attempt"
    )]
    pub(in crate::groups) fn commit_to_queue(&mut self, core: &mut Core, change: &Change) {
        let of_runs = |runs: &[Run]| runs.iter().copied().flat_map(Run::offsets).collect();
        let (offsets, how): (Vec<u64>, _) = match change {
            Change::Finished(runs) => (of_runs(runs), Some(Ending::Done)),
            Change::Receipt { offset, .. } => (vec![*offset], Some(Ending::Done)),
            Change::Cancelled(runs) => (of_runs(runs), Some(Ending::Cancelled)),
            Change::Ended(ended) => (vec![ended.offset], Some(ended.how)),
            Change::DeadLetter(letter) => (vec![letter.offset], None),
            Change::Returned(jobs) => (jobs.iter().map(|(offset, _)| *offset).collect(), None),
            Change::Moved { to } | Change::Skipped { below: to } => {
                let from = self.fold.position().min(*to);
                self.write(core, change);
                self.note_ends(core, from..*to, Some(Ending::Cancelled));
                return core.queue.waits.wake_all();
            }
            Change::Redriven(runs) => {
                self.write(core, change);
                return core.stop_expiry(of_runs(runs));
            }
            Change::Deleted => {
                self.write(core, change);
                return core.queue.waits.wake_all();
            }
            _ => {
                self.write(core, change);
                return;
            }
        };
        let is_tracked = core.queue.table.tracks(&self.name);
        let mut ends = Vec::new();
        for offset in offsets {
            core.queue.waits.wake(JobName::Offset(Offset(offset)));
            if is_tracked {
                self.count_attempt(core, offset, how);
            }
            let ended = how.filter(|_| is_tracked && !matches!(change, Change::Ended(_)));
            ends.extend(ended.map(|how| self.ended(core, offset, how)));
        }
        let at = self.write(core, change);
        if let Change::Ended(ended) = change {
            core.queue.waits.offer(ended, at);
        }
        // The group itself remembers that a plain job is done, for as long as the stream has its record.
        for ended in ends {
            let table = &core.queue.table;
            if ended.how != Ending::Done
                || ended.copy.is_some()
                || table.by_offset.contains_key(&ended.offset)
                || table.outcome(&self.name, ended.offset).is_some()
            {
                self.write(core, &Change::Ended(ended));
            }
        }
    }

    fn count_attempt(&self, core: &mut Core, offset: u64, how: Option<Ending>) {
        let claimed_at = self.fold.open.get(&offset).and_then(|it| it.claimed_at);
        if let Some(claimed_at) = claimed_at
            && how.is_none_or(|how| how == Ending::Done)
            && core.queue.ended_attempts.len() < limits::ENDED_ATTEMPTS_MAX
        {
            let attempt = EndedAttempt {
                ran_ms: core.wall().since(claimed_at),
                has_failed: how.is_none(),
            };
            core.queue.ended_attempts.push(attempt);
        }
    }

    /// The record of an end at this moment, without a result.
    pub(super) fn ended(&self, core: &Core, offset: u64, how: Ending) -> Ended {
        let open = self.fold.open.get(&offset).map(|it| it.attempts);
        let letter = self.fold.dead_letters.get(&offset).map(|it| it.attempts);
        Ended {
            offset,
            how,
            attempts: open.or(letter).unwrap_or(0),
            at: core.wall(),
            copy: self.copy_of(offset),
            result: None,
        }
    }

    /// The offset in the group log of the copy of an unfinished job or a dead letter.
    pub(super) fn copy_of(&self, offset: u64) -> Option<u64> {
        let letter = self.fold.dead_letters.get(&offset);
        let letter = letter.filter(|it| it.bytes > 0).map(|it| it.group_log);
        self.fold
            .open
            .get(&offset)
            .and_then(|it| it.kept)
            .or(letter)
    }

    /// Whether a job is finished, and not a dead letter.
    pub(super) fn has_ended(&self, offset: u64) -> bool {
        self.fold.has_passed(offset)
            && !self.fold.open.contains_key(&offset)
            && !self.fold.dead_letters.contains_key(&offset)
    }

    /// Stores the missing ends of the jobs that the table knows. Without `how`, the group's notes decide.
    pub(super) fn note_ends(
        &mut self,
        core: &mut Core,
        within: impl RangeBounds<u64> + Clone,
        how: Option<Ending>,
    ) {
        let table = &core.queue.table;
        let Some(outcomes) = table.groups.get(&self.name) else {
            return;
        };
        let named = table.by_offset.range(within.clone()).map(|(at, _)| *at);
        let unnamed = outcomes.jobs.range(within).map(|(at, _)| *at);
        let unnamed = unnamed.filter(|at| !table.by_offset.contains_key(at));
        let lacks_end = |at: &u64| outcomes.jobs.get(at).is_none_or(|it| it.end.is_none());
        let missing = named.chain(unnamed).filter(lacks_end);
        let missing: Vec<u64> = missing.filter(|at| self.has_ended(*at)).collect();
        for offset in missing {
            let noted = match self.fold.notes.cancelled.contains(offset) {
                true => Ending::Cancelled,
                false => Ending::Done,
            };
            let ended = self.ended(core, offset, how.unwrap_or(noted));
            self.write(core, &Change::Ended(ended));
        }
    }

    pub(super) fn end(&mut self, core: &mut Core, offset: u64, how: Ending) {
        self.leave(core, offset);
        self.commit(core, &Change::Ended(self.ended(core, offset, how)));
    }

    /// Cancels a job that is unfinished or a dead letter.
    pub(super) fn end_unless_ended(&mut self, core: &mut Core, offset: u64) {
        if !self.has_ended(offset) {
            self.end(core, offset, Ending::Cancelled);
            self.serve(core);
        }
    }

    /// Ends a job that has expired before the table has learned of it. Returns whether it did.
    pub(in crate::groups) fn expire_early(&mut self, core: &mut Core, record: &Record) -> bool {
        let has_expired = record.offset.0 >= core.queue.indexed
            && core.queue.table.tracks(&self.name)
            && JobTag::of(record).is_some_and(|it| it.expires.is_some_and(|at| at <= core.wall()));
        if has_expired {
            self.end(core, record.offset.0, Ending::Expired);
        }
        has_expired
    }

    /// Acknowledges jobs, and stores the result of each that was unfinished.
    pub(in crate::groups) fn complete(
        &mut self,
        core: &mut Core,
        items: &[Item],
        holder: Option<&Holder>,
        results: Vec<Option<Bytes>>,
    ) -> Settled {
        let mut outcomes = Vec::with_capacity(items.len());
        for (&item, result) in items.iter().zip(results) {
            outcomes.push(match self.record_state(core, item, holder) {
                Ok(RecordState::Claimed(_) | RecordState::Open(_)) => {
                    self.finish_with(core, item.offset.0, result);
                    Ok(Outcome::Done)
                }
                Ok(RecordState::Done) => Ok(Outcome::Done),
                Ok(RecordState::Inherited) => Err(SettleRefused::NotHandedOut),
                Err(refused) => Err(refused),
            });
        }
        at_once(core, outcomes)
    }

    pub(super) fn finish_with(&mut self, core: &mut Core, offset: u64, result: Option<Bytes>) {
        self.leave(core, offset);
        let ended = Ended {
            result: Some(result),
            ..self.ended(core, offset, Ending::Done)
        };
        self.commit(core, &Change::Ended(ended));
    }

    /// Stores the progress of each attempt that is its job's latest.
    pub(in crate::groups) fn store_progress(
        &mut self,
        core: &mut Core,
        items: &[Item],
        value: &Bytes,
    ) -> Settled {
        let mut outcomes = Vec::with_capacity(items.len());
        for &Item { offset, attempts } in items {
            let open = self.fold.open.get(&offset.0);
            if attempts == 0 || open.is_none_or(|open| open.attempts != attempts) {
                outcomes.push(Err(SettleRefused::Stale));
                continue;
            }
            let progress = Change::Progress {
                offset: offset.0,
                attempts,
                value: value.clone(),
            };
            self.commit(core, &progress);
            outcomes.push(Ok(Outcome::Done));
        }
        at_once(core, outcomes)
    }
}
