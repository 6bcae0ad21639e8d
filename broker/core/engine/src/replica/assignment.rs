//! The assignments that a replica gets from the control plane, and the events that it reports back.

use std::collections::BTreeSet;

use felix_model::{Generation, Offset};

/// Identifies a broker together with its disk. A broker with a new disk counts as a new member, with no state from
/// earlier generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u32);

/// The brokers that hold a log, and the one assigned to lead it.
///
/// Within a generation, the assignment can change in only one way: `joining` becomes `replicas` once the leader reports
/// [`Event::Seated`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The generation, which is at least 1. Each is given out only once, to one leader.
    pub generation: Generation,
    /// The assigned leader.
    pub leader: MemberId,
    /// The current replica set.
    pub replicas: Vec<MemberId>,
    /// The complete next replica set while the set is being changed, otherwise empty.
    pub joining: Vec<MemberId>,
    /// Set once an operator has accepted the loss of records.
    pub loss: Option<Loss>,
}

/// A loss of records that an operator has accepted. The first leader after it skips offsets, so that the offsets of the
/// lost records are not used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The generation in which the latest loss was accepted.
    pub generation: Generation,
    /// How many losses were accepted so far.
    pub count: u32,
}

impl Assignment {
    /// The brokers of the current and the next replica set.
    #[must_use]
    pub fn members(&self) -> BTreeSet<MemberId> {
        self.replicas.iter().chain(&self.joining).copied().collect()
    }
}

/// A change that the broker must act on. Each event is reported only once. If the resulting request to the control
/// plane fails, the broker must retry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A majority has stored the start of the new generation, so this broker can serve the log.
    Leading {
        /// The generation to write under.
        generation: Generation,
    },
    /// The log must no longer be served. Writes that were not committed may or may not survive.
    Deposed {
        /// The generation that ended.
        generation: Generation,
    },
    /// This broker is the assigned leader but cannot use the assigned generation. The event is repeated if the same
    /// generation is assigned again.
    NeedsGeneration {
        /// The next generation must be higher than this one.
        above: Generation,
        /// Why a new generation is needed. The cause shows whether another broker would be a better leader.
        cause: Cause,
    },
    /// The take-over has made no progress for [`Limits::commit_deadline_ms`](super::Limits::commit_deadline_ms). It
    /// continues, but another broker may do better as leader.
    Stalled {
        /// The generation that has not started.
        generation: Generation,
    },
    /// The next replica set has caught up with the log. The control plane may make it the current set, but only while
    /// `generation` is still current.
    Seated {
        /// The generation that must still be current.
        generation: Generation,
    },
}

/// Why a leader needs a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The generation was used before, or a replica has already accepted a higher one. The same broker can lead again.
    Used,
    /// The other replicas did not answer in time.
    NoMajority,
    /// The local disk is full or failed. Another broker should lead.
    Disk,
}

/// The phase of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The replica's log is being opened, or its disk is failing.
    #[default]
    Opening,
    /// The replica's log is damaged and waits to be copied from another replica.
    Damaged,
    /// The replica waits for a leader, or for a new generation.
    Waiting,
    /// The replica receives the leader's records.
    Following,
    /// The new leader waits for the replicas to promise that they will reject older leaders. Enough of the promises
    /// must come from replicas that have lost no records.
    Fencing,
    /// The new leader fetches the most up-to-date log from another replica.
    Fetching,
    /// The new leader waits for a majority to store the start of its generation.
    Starting,
    /// The replica is the leader and serves requests.
    Leading,
}

/// A replica's state, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub phase: Phase,
    /// The highest generation that the replica has accepted. It rejects leaders of lower ones.
    pub generation: Generation,
    /// The offset below which the replica has stored the log.
    pub end: Offset,
    /// The committed mark. A follower learns it with the next append.
    pub committed: Offset,
    /// Whether the replica may have lost records that it acknowledged.
    pub may_have_forgotten: bool,
    /// On a leader: each other member, with the offset below which it is known to have stored the log.
    pub followers: Vec<(MemberId, Offset)>,
}
