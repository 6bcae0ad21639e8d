//! Decides when a majority agrees with the leader: to commit records, to confirm reads, and to change the replica set.

use std::collections::BTreeMap;

use felix_model::{Offset, TimeMs};

use super::assignment::{Assignment, Cause, Event, MemberId};
use super::confirm::Rounds;
use super::io::Effect;
use super::local::Local;
use super::member::{Replica, Role};
use super::send::Sender;

/// New replicas start to count towards the majority once they are less than this many milliseconds behind. That limits
/// how long writers must wait for them.
const NEAR_MS: u64 = 1_000;

/// The state of a leader that has started its generation.
#[derive(Debug)]
pub(super) struct Leading {
    /// The offset of the generation's first record for clients. Nothing is committed until a majority has saved the
    /// leader's history and holds the log below this offset.
    start_end: Offset,
    is_serving: bool,
    commit_by: Option<TimeMs>,
    change: Change,
    /// Until this time, a change of the replica set waits even for members that do not answer.
    answers_by: TimeMs,
    rounds: Rounds,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    None,
    /// The next replica set does not count towards commits yet, because it is still catching up. The fields are the log
    /// end that it must reach, and the time at which the log ended there.
    CatchingUp(Offset, TimeMs),
    /// A commit needs a majority of both the current and the next replica set.
    Joint,
    /// Like `Joint`, and the broker has been told that it can complete the change.
    Reported,
}

/// The members and what they have answered.
#[derive(Clone, Copy)]
struct Votes<'a> {
    me: MemberId,
    assignment: &'a Assignment,
    senders: &'a BTreeMap<MemberId, Sender>,
}

impl Replica {
    /// Whether this replica serves as leader: it has reported [`Event::Leading`], and not yet [`Event::Deposed`].
    #[must_use]
    pub fn is_serving(&self) -> bool {
        self.leading().is_some_and(|leading| leading.is_serving)
    }

    /// Requests a new round of messages in which a majority confirms that this replica still leads. Returns the round's
    /// number, or `None` if this replica is not serving as leader. [`Effect::Confirmed`] reports that number on
    /// success.
    pub fn confirm(&mut self) -> Option<u64> {
        let Role::Leading(leading) = &mut self.role else {
            return None;
        };
        leading.is_serving.then(|| leading.rounds.request())
    }

    pub(super) fn leading(&self) -> Option<&Leading> {
        if let Role::Leading(leading) = &self.role {
            Some(leading)
        } else {
            None
        }
    }

    pub(super) fn advance_leading(&mut self) {
        let Role::Leading(leading) = &mut self.role else {
            return;
        };
        let local = &mut self.local;
        let votes = Votes {
            me: local.me,
            assignment: &self.assignment,
            senders: &self.senders,
        };
        leading.commit(local, votes);
        if !leading.is_serving {
            return;
        }
        leading.change_set(local, votes);
        leading.confirm(local, votes);
        let is_late = |deadline: TimeMs| deadline <= local.now;
        if leading.commit_by.is_some_and(is_late) {
            let is_disk_slow = local.held == local.committed;
            self.step_down(if is_disk_slow {
                Cause::Disk
            } else {
                Cause::NoMajority
            });
        } else if leading.rounds.is_late(local.now) {
            self.step_down(Cause::NoMajority);
        }
    }
}

impl Leading {
    pub(super) fn new(local: &Local) -> Self {
        Self {
            start_end: local.end,
            is_serving: false,
            commit_by: None,
            change: Change::CatchingUp(local.end, local.now),
            answers_by: local.deadline(),
            rounds: Rounds::default(),
        }
    }

    pub(super) fn next_timeout(&self) -> Option<TimeMs> {
        let round = self.rounds.next_timeout();
        round.into_iter().chain(self.commit_by).min()
    }

    /// The highest value that both this leader and a majority of the replica set have reached. While both the current
    /// and the next set count, a majority of each set must have reached the value.
    fn agreed<T: Copy + Default + Ord>(
        &self,
        votes: Votes<'_>,
        own: T,
        value_of: fn(&Sender) -> T,
    ) -> T {
        let Assignment {
            replicas, joining, ..
        } = votes.assignment;
        let agreed = own.min(votes.majority(replicas, own, value_of));
        if matches!(self.change, Change::Joint | Change::Reported) && !joining.is_empty() {
            return agreed.min(votes.majority(joining, own, value_of));
        }
        agreed
    }

    fn commit(&mut self, local: &mut Local, votes: Votes<'_>) {
        if let Some(held) = self.agreed(votes, Some(local.held), |sender| sender.matched)
            && held >= self.start_end
            && (held > local.committed || !self.is_serving)
        {
            local.committed = held;
            self.commit_by = None;
            local.effects.push(Effect::Committed(held));
            if !std::mem::replace(&mut self.is_serving, true) {
                local.stalls_at = None;
                local.report(Event::Leading {
                    generation: local.promise.generation,
                });
            }
        }
        if self.is_serving && local.committed < local.end {
            self.commit_by.get_or_insert_with(|| local.deadline());
        }
    }

    fn change_set(&mut self, local: &mut Local, votes: Votes<'_>) {
        let Assignment {
            joining,
            generation,
            ..
        } = votes.assignment;
        if joining.is_empty() {
            self.change = Change::None;
            return;
        }
        let held = votes.majority(joining, Some(local.held), |sender| sender.matched);
        let slowest = votes
            .slowest_awaited(self.answers_by <= local.now)
            .min(held);
        while let Change::CatchingUp(target, since) = self.change
            && slowest >= Some(target)
        {
            self.change = if local.now.since(since) < NEAR_MS {
                Change::Joint
            } else {
                Change::CatchingUp(local.end, local.now)
            };
        }
        if self.change == Change::Joint
            && held >= Some(local.committed)
            && slowest >= Some(self.start_end)
        {
            self.change = Change::Reported;
            local.report(Event::Seated {
                generation: *generation,
            });
        }
    }

    fn confirm(&mut self, local: &mut Local, votes: Votes<'_>) {
        // Count again after a round begins, because a leader without followers is its own majority.
        loop {
            let agreed = self.agreed(votes, self.rounds.latest(), |sender| sender.confirmed);
            let answers = votes.senders.iter().map(|(id, it)| (*id, it.confirmed));
            self.rounds.agree(local, agreed, answers);
            if !self.rounds.ask(local, votes.senders.keys().copied()) {
                return;
            }
        }
    }
}

impl Votes<'_> {
    /// The lowest log end among the members that must catch up before the replica set changes. `None` if one of them
    /// has not saved the leader's history, or is silent.
    ///
    /// If any member leaves, the whole next set must catch up, because the leaving member deletes its copy. Otherwise
    /// only the new members must catch up. Once `is_overdue` is set, some unresponsive members are left out.
    fn slowest_awaited(self, is_overdue: bool) -> Option<Offset> {
        let Assignment {
            replicas, joining, ..
        } = self.assignment;
        let is_silent = |id: &MemberId| self.senders.get(id).is_some_and(Sender::is_probing);
        let leaving = replicas.iter().filter(|id| !joining.contains(id));
        let drops_a_copy = leaving.clone().next().is_some();
        let newcomers = joining.iter().filter(|id| !replicas.contains(id)).count();
        let is_replaced = leaving.filter(|id| !is_silent(id)).count() <= newcomers;
        let is_awaited = |id: &MemberId| {
            let is_gone = is_overdue && is_silent(id);
            if replicas.contains(id) {
                // Do not wait for an unresponsive member if the change does not reduce the number of live copies.
                drops_a_copy && !(is_replaced && is_gone)
            } else {
                // If several members join and none leaves, do not wait for an unresponsive new
                // member.
                drops_a_copy || newcomers == 1 || !is_gone
            }
        };
        let awaited = joining.iter().filter(|id| is_awaited(id));
        let senders = awaited.filter_map(|id| self.senders.get(id));
        let held = senders.map(|sender| sender.matched.filter(|_| !sender.is_probing()));
        held.min().unwrap_or(Some(Offset::MAX))
    }

    /// The highest value that more than half of `set` have reached.
    fn majority<T: Copy + Default + Ord>(
        self,
        set: &[MemberId],
        own: T,
        value_of: fn(&Sender) -> T,
    ) -> T {
        let values = set.iter().filter_map(|id| {
            if *id == self.me {
                Some(own)
            } else {
                self.senders.get(id).map(value_of)
            }
        });
        let is_reached =
            |value: &T| values.clone().filter(|other| other >= value).count() > set.len() / 2;
        values.clone().filter(is_reached).max().unwrap_or_default()
    }
}
