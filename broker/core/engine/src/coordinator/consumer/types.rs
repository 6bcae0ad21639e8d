//! The inputs and outputs of a group whose partitions the broker assigns.

use std::collections::BTreeSet;

use super::super::assign::{Assignor, Partition};
use crate::membership::{MemberIdentity, MembershipRefused};

/// The limits of a group whose partitions the broker assigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerOptions {
    /// The session timeout: how long a member may go without a heartbeat, in milliseconds.
    pub session_ms: u64,
    /// The interval between heartbeats, in milliseconds.
    pub heartbeat_ms: u32,
    /// The most members that the group may have.
    pub members_max: usize,
}

/// A stream by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicName {
    pub namespace: String,
    pub stream: String,
}

/// The stream that a name resolves to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The stream's number, [`felix_model::Incarnation::number`].
    pub number: u64,
    /// How many shards it has.
    pub width: u32,
}

/// A topic pattern, with the streams that it matches. The caller of the coordinator evaluates patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pattern {
    /// The regular expression.
    pub text: String,
    /// The streams that it matches. A member's record leaves out those that the member also subscribes to by name.
    pub matches: BTreeSet<TopicName>,
}

/// A member's heartbeat, with the fields that changed since its last one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beat {
    /// The member, which chooses its own id.
    pub who: MemberIdentity,
    /// The member's epoch. 0 means join, -1 means leave, and -2 means that a static member leaves temporarily.
    pub epoch: i64,
    /// The member's rack. It is stored but not used.
    pub rack: Option<String>,
    /// How long it may take to give up partitions, in milliseconds.
    pub rebalance_ms: Option<u64>,
    /// The streams that it subscribes to; `None` if unchanged.
    pub reads: Option<Vec<TopicName>>,
    /// Its pattern, with the version of the lookup that found the matches; `None` if neither changed. An empty pattern
    /// removes the stored one. A heartbeat with `reads` must repeat the pattern.
    pub pattern: Option<(Pattern, u64)>,
    /// The assignor that it asks for; `None` if it has no preference.
    pub assignor: Option<Assignor>,
    /// The partitions that it owns; `None` if unchanged.
    pub held: Option<BTreeSet<Partition>>,
    /// The client id.
    pub client: String,
    /// The client's host.
    pub host: String,
}

impl Beat {
    /// Whether it has every field that a join needs, and owns no partitions.
    pub(in crate::coordinator) fn is_complete_join(&self) -> bool {
        (self.reads.is_some() || self.pattern.is_some())
            && self.rebalance_ms.is_some()
            && self.held.as_ref().is_none_or(BTreeSet::is_empty)
            && !self.who.member.is_empty()
    }
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAssignment {
    pub epoch: i64,
    /// The partitions that it may own; `None` if unchanged since the last answer.
    pub assigned: Option<BTreeSet<Partition>>,
}

/// Why a heartbeat was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeartbeatRefused {
    /// A refusal common to all kinds of group.
    #[error(transparent)]
    Membership(#[from] MembershipRefused),
    /// The member named a wrong epoch. It must give up its partitions and join again.
    #[error("the request has the wrong member epoch; the current one is {current}")]
    FencedEpoch {
        /// The member's current epoch.
        current: i64,
    },
    /// The instance belongs to a member that has not left.
    #[error("another member of the group is using this instance id")]
    Unreleased,
    /// A join lacks a required field or reports owned partitions.
    #[error("a join must name its topics and rebalance timeout, and must own no partitions")]
    Incomplete,
    /// The group uses the classic protocol and cannot be converted, because its members are not consumers or use a
    /// custom assignor.
    #[error(
        "the group's members are not consumers or use a custom assignor; use another group or stop them first"
    )]
    OtherKind,
    /// A share consumer named a consumer group.
    #[error("a consumer group has this name; use another name, or delete that group")]
    NotShared,
}

/// Why a commit of offsets was refused. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotCommitted {
    /// The caller is not a current member.
    #[error(transparent)]
    Membership(#[from] MembershipRefused),
    /// The member named a stale epoch.
    #[error("the request has the wrong member epoch; the current one is {current}")]
    StaleEpoch {
        /// The member's current epoch.
        current: i64,
    },
    /// There is no such group.
    #[error("there is no such group")]
    NoGroup,
}

/// The state of a group whose partitions the broker assigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerState {
    /// The group has no members.
    Empty,
    /// Some members have not reached their target assignment.
    Reconciling,
    /// Every member has its target assignment.
    Stable,
}

/// A member as an operator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerMemberView {
    /// The member's ids.
    pub who: MemberIdentity,
    pub rack: Option<String>,
    pub epoch: i64,
    /// The client id.
    pub client: String,
    /// The client's host.
    pub host: String,
    /// The streams that it subscribes to.
    pub reads: Vec<TopicName>,
    /// Its pattern, and the streams in `reads` that it subscribes to only through the pattern.
    pub pattern: Option<Pattern>,
    /// The partitions that it may own now.
    pub assigned: BTreeSet<Partition>,
    /// The partitions that the member should own once the rebalance is complete.
    pub target: BTreeSet<Partition>,
}
