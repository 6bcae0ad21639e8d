//! Knows a queue's jobs by their ids, and keeps their progress and results. ADR 34 gives the design.
//!
//! A group says whether a job is finished. The [`Table`] adds what a group forgets: the job's id, and how it ended. It
//! does so only for *tracked* groups, which are those that a queue has named.

mod add;
mod adopt;
mod ends;
mod list;
mod lookup;
mod records;
mod request;
mod senders;
mod table;
mod tag;
mod transaction;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};

use felix_model::{Offset, TimeMs};

use self::add::{Add, Appending};
pub(super) use self::lookup::JobRead;
use self::lookup::{Action, Lookup, Waits};
pub(super) use self::records::{Ended, Ending, QueueRecord};
pub use self::request::{
    Added, AdoptedJob, EndedAttempt, FoundJob, JobId, JobName, JobPart, JobWrite, JobWriteAction,
    NewJob, Pointer, QueueCall, QueueCounts, QueueReply, QueueRequest, QueueSettings, RequestId,
};
pub(super) use self::table::Table;
pub(super) use self::tag::JobTag;
pub(super) use self::transaction::{Intent, Intents};
use super::core::Core;
use super::group::Group;
use super::log::Change;
use super::{GroupName, GroupRefused, GroupReply, GroupRequest, Groups, Ticket, limits};

/// The state of a shard's queue.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) table: Table,
    pub(super) intents: Intents,
    settings: Option<QueueSettings>,
    has_new_settings: bool,
    is_forgetting_held: bool,
    /// No job is appended until the group log is committed up to here. Recovery would otherwise not look for it, or
    /// find its id taken.
    pub(super) adds_wait_for: u64,
    /// The table has every job of the stream below this offset, though perhaps only in memory.
    indexed: u64,
    /// The offsets of the jobs whose ids are not in the group log yet.
    unsaved: Vec<u64>,
    /// Whether an append may have reached the stream unseen. Only recovery can find out.
    pub(super) is_in_doubt: bool,
    appending: BTreeMap<u64, Appending>,
    /// The ids and the senders of `appending`.
    appending_ids: BTreeSet<JobId>,
    appending_senders: BTreeSet<u64>,
    /// The requests that wait for an append or a transaction.
    deferred: Vec<(Ticket, Deferred)>,
    waits: Waits,
    ended_attempts: Vec<EndedAttempt>,
    /// When the next upkeep is due, by the monotonic clock.
    pub(super) tend_at: Option<TimeMs>,
    /// A recent time, and the first offset that the queue's group had not handed out then.
    passed: Option<(TimeMs, u64)>,
}

#[derive(Debug)]
enum Deferred {
    Add(Add),
    Lookup(Lookup),
}

impl Queue {
    pub(super) fn is_group(&self, name: &GroupName) -> bool {
        self.settings.as_ref().is_some_and(|it| it.group == *name)
    }
}

impl Core {
    fn write_queue(&mut self, key: &[u8], record: &QueueRecord) {
        let (now, value) = (self.wall(), record.encode());
        let at = self
            .group_log
            .push_keyed(now, key, &value, &mut self.effects);
        self.queue.table.apply(key, record, at);
    }
}

impl Groups {
    /// Passes in what the catalogue says about the stream. It takes effect with the next input.
    pub fn set_queue(&mut self, settings: Option<QueueSettings>) {
        let queue = &mut self.core.queue;
        queue.has_new_settings |= queue.settings != settings;
        queue.settings = settings;
    }

    /// Sets whether jobs that have ended are kept beyond their time.
    pub fn hold_forgetting(&mut self, is_held: bool) {
        self.core.queue.is_forgetting_held = is_held;
    }

    /// Whether the shard knows jobs by their ids.
    pub fn has_queue(&self) -> bool {
        self.core.queue.table.is_tracking()
    }

    /// Returns the attempts that have ended since the last call.
    pub fn take_ended_attempts(&mut self) -> Vec<EndedAttempt> {
        std::mem::take(&mut self.core.queue.ended_attempts)
    }

    /// Runs before each input, so that no request meets outdated settings or a job that has expired.
    pub(super) fn prepare_queue(&mut self) {
        if self.core.queue.has_new_settings {
            let settings = self.core.queue.settings.clone();
            let tracked = settings.map_or(Ok(()), |it| self.track(&it.group, None));
            self.core.queue.has_new_settings = tracked.is_err();
        }
        self.expire_jobs();
    }

    /// Runs after each input, and resumes the requests that it has let through.
    pub(super) fn resume_queue(&mut self) {
        for (ticket, deferred) in std::mem::take(&mut self.core.queue.deferred) {
            match deferred {
                Deferred::Add(add) => self.add_jobs(ticket, add),
                Deferred::Lookup(lookup) => self.look_up(ticket, lookup),
            }
        }
        self.wake_waits();
    }

    pub(super) fn ask_queue(&mut self, ticket: Ticket, request: Box<QueueRequest>) {
        if !self.schedules.is_loaded() {
            let request = GroupRequest::Queue(request);
            return self.schedules.defer(&mut self.core, ticket, request);
        }
        let QueueRequest {
            group,
            keep_ms,
            call,
        } = *request;
        let tracked = match call {
            QueueCall::Add { .. } => self.track_any(&group, keep_ms),
            QueueCall::Adopt(_) => self.track(&group, keep_ms),
            QueueCall::Get { .. }
            | QueueCall::IsTaken(_)
            | QueueCall::Cancel { .. }
            | QueueCall::List { .. } => Ok(()),
        };
        if let Err(refused) = tracked {
            return self.refuse(ticket, refused);
        }
        let (job, only_for, action) = match call {
            QueueCall::Add {
                sender,
                request,
                owner,
                jobs,
            } => {
                let add = Add {
                    sender,
                    request,
                    owner,
                    jobs,
                    arrived_at: self.core.group_log.end(),
                };
                return self.add_jobs(ticket, add);
            }
            QueueCall::List {
                state,
                after,
                limit,
            } => return self.list_queue(ticket, group, state, after, limit),
            QueueCall::Adopt(jobs) => return self.adopt(ticket, &group, jobs),
            QueueCall::Get {
                job,
                only_for,
                wait_ms,
                part,
            } => {
                let deadline = self.core.now().plus(wait_ms.min(limits::WAIT_MS_MAX));
                (job, only_for, Action::Get { deadline, part })
            }
            QueueCall::IsTaken(id) => (JobName::Id(id), None, Action::IsTaken),
            QueueCall::Cancel { job, only_for } => (job, only_for, Action::Cancel),
        };
        self.look_up(ticket, Lookup::new(group, job, only_for, action));
    }

    /// Tracks a group, and creates it if it is new.
    pub(super) fn track(
        &mut self,
        name: &GroupName,
        keep_ms: Option<u64>,
    ) -> Result<(), GroupRefused> {
        if self.core.queue.table.tracks(name) {
            self.set_keep(keep_ms);
            return Ok(());
        }
        self.make(name)?;
        self.deletions.remove(name);
        if !self.has_queue() {
            self.core.queue.indexed = self.core.stream_end();
        }
        self.set_keep(keep_ms);
        if let Some((group, core)) = self.find(name) {
            group.share_if_unused(core);
            group.configure(core, &Change::Tracked);
        }
        self.core.queue.adds_wait_for = self.core.group_log.end();
        self.core.plan_upkeep();
        Ok(())
    }

    /// Tracks a group only if no other is tracked. A tracked group holds back the removal of records, so a publisher
    /// must not be able to add one.
    fn track_any(&mut self, name: &GroupName, keep_ms: Option<u64>) -> Result<(), GroupRefused> {
        if !self.has_queue() {
            return self.track(name, keep_ms);
        }
        self.set_keep(keep_ms);
        Ok(())
    }

    /// A program's wish never shortens the time, because other programs may rely on it.
    fn set_keep(&mut self, wish_ms: Option<u64>) {
        let queue = &self.core.queue;
        let stored = queue.table.keep_ms;
        let keep_ms = match (&queue.settings, wish_ms) {
            (Some(settings), _) => settings.keep_ms,
            (None, Some(wish)) => wish.max(stored).max(limits::KEEP_MS_MIN),
            (None, None) if stored == 0 => limits::KEEP_MS,
            (None, None) => stored,
        };
        if keep_ms != stored {
            self.core.queue.table.keep_ms = keep_ms;
            self.core.save_index();
            self.core.plan_upkeep();
        }
    }

    /// Withdraws a request whose client has left.
    pub(super) fn forget_queue_request(&mut self, ticket: Ticket) {
        if self.core.take_wait(ticket).is_some() {
            self.refuse(ticket, GroupRefused::Closed);
        }
    }

    /// Refuses every request that has no answer yet.
    pub(super) fn stop_queue(&mut self, untouched: GroupRefused) {
        let queue = &mut self.core.queue;
        let appending = std::mem::take(&mut queue.appending).into_values();
        let appending = appending.map(|it| (it.ticket, GroupRefused::OutcomeUnknown));
        let deferred = std::mem::take(&mut queue.deferred).into_iter();
        let waiting = std::mem::take(&mut queue.waits).into_tickets();
        let unserved = deferred.map(|(ticket, _)| ticket).chain(waiting);
        for (ticket, refused) in appending.chain(unserved.map(|ticket| (ticket, untouched))) {
            self.core.answer_now(ticket, GroupReply::Refused(refused));
        }
    }

    /// Completes the table after a replay. `unindexed` has the jobs that were found in the stream.
    pub(super) fn recover_queue(&mut self, unindexed: Vec<(Offset, JobTag)>, end: u64) {
        if !self.has_queue() {
            return;
        }
        self.core.queue.indexed = self.core.queue.table.saved;
        for (offset, tag) in unindexed {
            self.index(offset.0, tag);
        }
        self.core.queue.indexed = end;
        // A crash may have come between the record that finished a job and the one that notes its end.
        self.note_all_ends();
        self.core.plan_upkeep();
    }

    /// Stores an end for each finished job that lacks one. Its id would otherwise never be forgotten.
    pub(super) fn note_all_ends(&mut self) {
        self.for_tracked(|group, core| group.note_ends(core, .., None));
    }

    fn for_tracked(&mut self, mut act: impl FnMut(&mut Group, &mut Core)) {
        for group in self.groups.values_mut() {
            if self.core.queue.table.tracks(&group.name) {
                act(group, &mut self.core);
            }
        }
    }

    fn group_named(&self, name: &GroupName) -> Option<&Group> {
        self.groups.get(self.names.get(name)?)
    }

    fn tracked(&self) -> impl Iterator<Item = &Group> {
        let names = self.core.queue.table.groups.keys();
        names.filter_map(|name| self.group_named(name))
    }
}
