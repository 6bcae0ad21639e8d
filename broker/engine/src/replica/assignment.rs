//! The assignments that a replica gets from the control plane, and the events that it reports back.

use std::collections::BTreeSet;

use felix_model::{Generation, Offset};

/// A broker together with its disk. A broker with a new disk is a new member, which has promised nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u32);

/// The brokers that hold a log, and the one assigned to lead it.
///
/// Within one generation only one change is allowed: after [`Event::Seated`], `joining` becomes `replicas`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// Given out once, to one leader. At least 1.
    pub generation: Generation,
    /// The assigned leader.
    pub leader: MemberId,
    /// The current replica set.
    pub replicas: Vec<MemberId>,
    /// The whole next replica set while a change is open, otherwise empty.
    pub joining: Vec<MemberId>,
    /// Set once an operator has accepted the loss of records.
    pub loss: Option<Loss>,
}

/// An accepted loss. The first leader after it skips offsets, so that those of the lost records are not used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The generation in which the latest loss was accepted.
    pub generation: Generation,
    /// How many losses were accepted so far.
    pub count: u32,
}

impl Assignment {
    /// The brokers of both sets.
    #[must_use]
    pub fn members(&self) -> BTreeSet<MemberId> {
        self.replicas.iter().chain(&self.joining).copied().collect()
    }
}

/// A change that the broker must act on. Each is reported once: the broker retries its own requests to the control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The start record is committed, and the log can be served.
    Leading {
        /// The generation to write under.
        generation: Generation,
    },
    /// The log must no longer be served. Writes that were not committed may or may not survive.
    Deposed {
        /// The generation that ended.
        generation: Generation,
    },
    /// This broker is the assigned leader but cannot use the assigned generation. Repeated if it is assigned again.
    NeedsGeneration {
        /// The next generation must be higher than this one.
        above: Generation,
        /// Tells whether another broker would be a better leader.
        cause: Cause,
    },
    /// The take-over has made no progress for a commit deadline. It goes on, but another broker may do better.
    Stalled {
        /// The generation that has not started.
        generation: Generation,
    },
    /// The joining set holds the log. The control plane may make it the replica set, but only if the generation is still
    /// this one.
    Seated {
        /// The generation to compare.
        generation: Generation,
    },
}

/// Why a leader needs a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The generation was used before, or a replica has promised a higher one. The same broker can lead again.
    Used,
    /// The other replicas did not answer in time.
    NoMajority,
    /// The local disk is full or failed. Another broker should lead.
    Disk,
}

/// The phase of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// Its log is being opened, or its disk fails.
    #[default]
    Opening,
    /// Its log is damaged and waits to be copied from another replica.
    Damaged,
    /// It waits for a leader, or for a new generation.
    Waiting,
    /// It receives the leader's records.
    Following,
    /// It waits for promises from enough replicas that have lost no records.
    Fencing,
    /// It fetches the furthest log.
    Fetching,
    /// It waits for a majority to hold its start record.
    Starting,
    /// It serves.
    Leading,
}

/// A replica's state, for operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Its phase.
    pub phase: Phase,
    /// The highest generation it has promised.
    pub generation: Generation,
    /// How far it holds the log (exclusive).
    pub end: Offset,
    /// The committed mark. A follower learns it with the next append.
    pub committed: Offset,
    /// Whether it may lack records that it once acknowledged.
    pub may_have_forgotten: bool,
    /// On a leader: how far each other member is known to hold the log.
    pub followers: Vec<(MemberId, Offset)>,
}
