//! The inputs and outputs of a classic group.

use bytes::Bytes;

use super::super::{MemberId, MembershipRefused};
use crate::input::Ticket;

/// The limits of a classic group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClassicOptions {
    /// Shortest session a member may ask for, in milliseconds.
    pub session_ms_min: u64,
    /// Longest session a member may ask for, in milliseconds.
    pub session_ms_max: u64,
    /// The most members, counting ids that were given out but have not joined yet.
    pub members_max: usize,
    /// How long a group's first rebalance waits for more members, in milliseconds. Each join restarts the wait, up to
    /// the rebalance timeout.
    pub initial_delay_ms: u64,
}

impl ClassicOptions {
    pub(crate) fn check_session(&self, asked: u64) -> Result<(), MembershipRefused> {
        let min = self.session_ms_min;
        let max = self.session_ms_max;
        if (min..=max).contains(&asked) {
            return Ok(());
        }
        Err(MembershipRefused::InvalidSession { asked, min, max })
    }
}

/// The state of a classic group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClassicState {
    /// The group has no members.
    Empty,
    /// Members are joining.
    Preparing,
    /// All members have joined and wait for the leader's assignment.
    Completing,
    /// Every member has its assignment.
    Stable,
    /// This broker no longer coordinates the group.
    Dead,
}

/// Identifies a member by its member id and, if it is static, its instance id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    /// The member id. Empty in a leave that names only an instance.
    pub member: MemberId,
    /// The id that a static member keeps across restarts.
    pub instance: Option<MemberId>,
}

/// A member's program and host, shown to operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    pub id: String,
    /// The address it connected from.
    pub host: String,
}

/// An assignment protocol, with the member's metadata for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// The protocol's name, such as `range` or `cooperative-sticky`.
    pub name: MemberId,
    /// The member's metadata. This module decodes only a consumer's topics from it.
    pub metadata: Bytes,
}

/// A request to join the group or its next generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicJoin {
    /// The member. Its id is empty if it is new.
    pub who: MemberIdentity,
    /// Its program and host.
    pub client: Client,
    /// The id for a new member. The caller generates it and must never reuse one.
    pub fresh: MemberId,
    /// Whether a new member must first be told its id and then join again with that id.
    pub id_required: bool,
    /// Whether the member understands [`Joined::skip_assignment`].
    pub can_skip_assignment: bool,
    /// The session timeout, in milliseconds.
    pub session_ms: u64,
    /// How long it may take to join again, in milliseconds.
    pub rebalance_ms: u64,
    /// The protocol type, such as `consumer` or `connect`.
    pub protocol_type: MemberId,
    /// The protocols that it supports, in order of preference.
    pub protocols: Vec<Protocol>,
}

impl ClassicJoin {
    /// The id that the member has once it has joined.
    pub(crate) fn member(&self) -> &MemberId {
        if self.who.member.is_empty() {
            &self.fresh
        } else {
            &self.who.member
        }
    }
}

/// A member's request for its assignment. The leader's request carries all assignments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicSync {
    /// The member.
    pub who: MemberIdentity,
    /// The generation from the join's answer.
    pub generation: u32,
    /// The protocol type from the join's answer, if the client sends it.
    pub protocol_type: Option<MemberId>,
    /// The protocol from the join's answer, if the client sends it.
    pub protocol: Option<MemberId>,
    /// Every member's assignment. Only the leader sends these.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// An event for [`ClassicGroup::handle`](super::ClassicGroup::handle).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClassicInput {
    /// A join. Answered when all members have joined or the rebalance times out.
    Join {
        /// Identifies the request in its answer.
        ticket: Ticket,
        /// The request.
        join: ClassicJoin,
    },
    /// A sync. Answered once the leader has sent the assignments.
    Sync {
        /// Identifies the request in its answer.
        ticket: Ticket,
        /// The request.
        sync: ClassicSync,
    },
    /// A heartbeat. Answered at once.
    Beat {
        /// Identifies the request in its answer.
        ticket: Ticket,
        /// The member.
        who: MemberIdentity,
        /// The member's generation.
        generation: u32,
    },
    /// Members leave. Answered at once, with a result for each.
    Leave {
        /// Identifies the request in its answer.
        ticket: Ticket,
        members: Vec<MemberIdentity>,
    },
    /// The time given by [`ClassicGroup::next_deadline`](super::ClassicGroup::next_deadline) has passed.
    Tick,
    /// The group is coordinated elsewhere from now on.
    Close,
}

/// The answer to a join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The member's id.
    pub member: MemberId,
    /// The generation that begins.
    pub generation: u32,
    /// The group's protocol type.
    pub protocol_type: Option<MemberId>,
    /// The protocol that was chosen.
    pub protocol: Option<MemberId>,
    /// The member that assigns the partitions.
    pub leader: MemberId,
    /// The group's members. Only the leader's answer lists them; in other answers this is empty.
    pub members: Vec<JoinedMember>,
    /// Whether the leader must leave the assignments as they are. Set when a static leader returns after a restart.
    pub skip_assignment: bool,
}

/// A member in the leader's join answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its ids.
    pub who: MemberIdentity,
    /// Its metadata for the chosen protocol.
    pub metadata: Bytes,
}

/// The answer to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClassicAnswer {
    /// Answers a join.
    Joined(Joined),
    /// Answers a sync.
    Synced {
        /// As in the join's answer.
        protocol_type: Option<MemberId>,
        /// As in the join's answer.
        protocol: Option<MemberId>,
        /// The member's assignment; empty if the leader gave it nothing.
        assignment: Bytes,
    },
    /// Answers a heartbeat.
    Alive,
    /// Answers a leave, with one result for each member in the order of the request.
    Left(Vec<(MemberIdentity, Result<(), MembershipRefused>)>),
}

/// An answer for the caller to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicEffect {
    /// The request.
    pub ticket: Ticket,
    /// Its result.
    pub outcome: Result<ClassicAnswer, MembershipRefused>,
}
