//! Tracks the members of a classic Kafka group, in which one member assigns the partitions.
//!
//! [`ClassicGroup`] parks a request under its [`Ticket`](crate::Ticket) until a later input answers it. The
//! [coordinator](crate::coordinator) runs it. [`MemberId`] and [`MembershipRefused`] are used for every kind of group.

mod classic;

use std::fmt;
use std::sync::Arc;

use felix_model::TimeMs;
use felix_model::codec::layout;

pub use classic::{
    ClassicAnswer, ClassicEffect, ClassicGroup, ClassicInput, ClassicJoin, ClassicOptions,
    ClassicSnapshot, ClassicState, ClassicSync, Client, Joined, JoinedMember, MemberIdentity,
    MemberSnapshot, Protocol,
};

/// The protocol type of a group of consumers.
pub(crate) const CONSUMERS: &str = "consumer";

/// Identifies a member within its group. A native member chooses its own id. A classic Kafka member gets its id from
/// the broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(Arc<str>);

layout! { MemberId { 0 } }

impl MemberId {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the id is empty, as it is for a client that has not been given one yet.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&str> for MemberId {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

impl From<String> for MemberId {
    fn from(name: String) -> Self {
        Self(name.into())
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Why a group refused a member. Nothing changed, except where a variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRefused {
    /// The member is not in the group. It must stop its work and join again. Kafka's `UNKNOWN_MEMBER_ID`.
    #[error("the group has no such member; it never joined, has left, or its session expired")]
    UnknownMember,
    /// Another process joined under the same name and replaced the caller, which must stop permanently. Kafka's
    /// `FENCED_INSTANCE_ID`.
    #[error("another process joined as this member and took its place")]
    Fenced,
    /// The name belongs to a share group. Kafka's `GROUP_ID_NOT_FOUND`.
    #[error("a share group has this name; use another name, or delete that group")]
    ShareGroup,
    /// The caller's generation is out of date. Kafka's `ILLEGAL_GENERATION`.
    #[error("the request is for generation {named}, but the group is in generation {current}")]
    IllegalGeneration {
        /// The group's generation.
        current: u32,
        /// The caller's generation.
        named: u32,
    },
    /// The group is rebalancing, and the member must join again. Kafka's `REBALANCE_IN_PROGRESS`.
    #[error("the group is rebalancing; join again")]
    RebalanceInProgress,
    /// The member has no assignment protocol in common with the others, or has another protocol type. Kafka's
    /// `INCONSISTENT_GROUP_PROTOCOL`.
    #[error("the member has no protocol in common with the group")]
    InconsistentProtocol,
    /// The session timeout is out of bounds. Kafka's `INVALID_SESSION_TIMEOUT`.
    #[error("the session timeout is {asked} ms, but must be from {min} to {max} ms")]
    InvalidSession {
        /// The requested timeout.
        asked: u64,
        /// The shortest timeout allowed.
        min: u64,
        /// The longest timeout allowed.
        max: u64,
    },
    /// The group is at its limit of members. Kafka's `GROUP_MAX_SIZE_REACHED`.
    #[error("the group has reached its limit of {limit} members")]
    Full { limit: usize },
    /// The caller must join again with this id, which is reserved for one session timeout. Kafka's
    /// `MEMBER_ID_REQUIRED`.
    #[error("a member id is required; join again as {id}")]
    IdRequired { id: MemberId },
    /// The group has moved, and the client must find its new coordinator. Kafka's `NOT_COORDINATOR`.
    #[error("this broker no longer coordinates the group")]
    NotCoordinator,
}

/// The earlier of two times, either of which may be missing.
fn earlier(left: Option<TimeMs>, right: Option<TimeMs>) -> Option<TimeMs> {
    match (left, right) {
        (Some(left), Some(right)) => Some(left.min(right)),
        (one, None) | (None, one) => one,
    }
}
