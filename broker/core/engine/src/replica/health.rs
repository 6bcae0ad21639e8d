//! Describes a replica and, on a leader, the other copies of its log.

use felix_model::{Generation, Offset};

use super::assignment::{MemberId, Phase, Status};
use super::io::Forgotten;
use super::local::Disk;
use super::member::{Replica, Role};
use super::send::Sender;
use super::start::{OFFSETS_SKIPPED, Shortfall};

/// The state of one log, as one of its replicas knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The replica's phase.
    pub phase: Phase,
    /// The highest generation that the replica has accepted. It rejects leaders of lower ones.
    pub generation: Generation,
    /// The committed mark. A follower learns it with the next append.
    pub committed: Offset,
    /// Whether the replica may have lost records that it acknowledged.
    pub may_have_forgotten: bool,
    /// Whether a majority has accepted this replica as the new leader, but too many replicas in that majority may have
    /// lost records. The take-over then waits for the other replicas, or for an operator to accept the loss.
    pub lacks_trusted_copies: bool,
    /// The other members of the current and the next replica set, while this replica leads or takes over.
    pub followers: Vec<Follower>,
}

/// Another member, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    pub member: MemberId,
    /// Whether it keeps up.
    pub state: FollowerState,
    /// How many committed records the follower may be missing. If the follower has not answered this leader yet, only
    /// the records of the current generation are counted.
    pub lag: u64,
    /// Whether the follower may have lost records that it acknowledged.
    pub may_have_forgotten: bool,
}

/// Whether a follower keeps up. An idle log sends nothing, so its leader does not notice a follower that has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerState {
    /// The follower does not answer, or cannot open its log.
    Silent,
    /// The follower answers, but needs batches that are no longer in the leader's memory.
    CatchingUp,
    /// The follower receives new batches as they are written.
    Current,
}

/// How far a replica's log is stored and committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredMarks {
    /// The end of the stored records.
    pub held: Offset,
    pub committed: Offset,
}

impl Replica {
    /// Takes the report of lost records from the latest take-over, if that take-over found a loss.
    pub fn take_shortfall(&mut self) -> Option<Shortfall> {
        self.shortfall.take()
    }

    /// Writes the current state into `health`. Reusing the struct saves an allocation on each write to the log.
    pub fn update_health(&self, health: &mut Health) {
        health.phase = self.phase();
        health.generation = self.local.promise.generation;
        health.committed = self.local.committed;
        health.may_have_forgotten = self.local.promise.forgotten != Forgotten::Nothing;
        health.lacks_trusted_copies = self.lacks_trusted_copies();
        let senders = self.senders.iter().filter(|_| self.local.is_leader());
        let followers = senders.map(|(member, sender)| {
            let state = if sender.is_probing() {
                FollowerState::Silent
            } else if sender.is_in_sync(&self.local) {
                FollowerState::Current
            } else {
                FollowerState::CatchingUp
            };
            let forgotten = sender.answer.map(|answer| answer.forgotten);
            Follower {
                member: *member,
                state,
                lag: self.lag_of(*member, sender),
                may_have_forgotten: state != FollowerState::Current
                    && forgotten > Some(Forgotten::Nothing),
            }
        });
        health.followers.clear();
        health.followers.extend(followers);
    }

    fn lag_of(&self, member: MemberId, sender: &Sender) -> u64 {
        let is_unheard = sender.answer.is_none() && self.assignment.replicas.contains(&member);
        let generation = self.local.promise.history.starts.last();
        let matched = sender.matched.unwrap_or_default();
        let held = match generation {
            Some((_, start)) if is_unheard => matched.max(*start),
            _ => matched,
        };
        let lag = self.local.committed.0.saturating_sub(held.0);
        match self.assignment.loss {
            Some(_) => lag % u64::from(OFFSETS_SKIPPED),
            None => lag,
        }
    }

    /// The end of the log that this replica has stored, and how much of that it knows to be committed.
    #[must_use]
    pub fn stored_marks(&self) -> StoredMarks {
        StoredMarks {
            held: self.local.held,
            committed: self.local.known_committed(),
        }
    }

    /// Its state, for operators.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            phase: self.phase(),
            generation: self.local.promise.generation,
            end: self.local.held,
            committed: self.local.committed,
            may_have_forgotten: self.local.promise.forgotten != Forgotten::Nothing,
            followers: self
                .senders
                .iter()
                .map(|(id, sender)| (*id, sender.matched.unwrap_or_default()))
                .collect(),
        }
    }

    fn phase(&self) -> Phase {
        match (self.local.disk, &self.role) {
            (Disk::Closed(_) | Disk::Busy, _) => Phase::Opening,
            (Disk::Damaged, _) => Phase::Damaged,
            (_, Role::Follower) if self.is_following() => Phase::Following,
            (_, Role::Follower) => Phase::Waiting,
            (_, Role::Fencing) => Phase::Fencing,
            (_, Role::Fetching(_)) => Phase::Fetching,
            (_, Role::Leading(_)) if self.is_serving() => Phase::Leading,
            (_, Role::Leading(_)) => Phase::Starting,
        }
    }
}
