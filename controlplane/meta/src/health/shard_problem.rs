//! The problems of a shard, as data, and their sentences.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Reason;

/// A problem with a shard. In JSON, `code` names the variant. Brokers are given by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum ShardProblem {
    NoMajority {
        down: Vec<String>,
    },
    NotReported {
        leader: String,
        /// Whether the leader has more problems than one report holds.
        is_left_out: bool,
    },
    TakingOver {
        leader: String,
    },
    CopiesUntrusted {
        /// The brokers, as the leader lists them. Empty if it names none.
        brokers: String,
    },
    Damaged {
        leader: String,
        detail: String,
    },
    DiskFull {
        brokers: Vec<String>,
    },
    Failed {
        leader: String,
        detail: String,
    },
    CopyDown {
        broker: String,
    },
    Diverged {
        broker: String,
        leader: String,
    },
    CopyUnreachable {
        broker: String,
        leader: String,
    },
    CopyFull {
        broker: String,
    },
    CopySilent {
        broker: String,
        leader: String,
    },
    CopyBehind {
        broker: String,
    },
    TooFewBrokers {
        wanted: u32,
        possible: u32,
    },
    NoRoom,
    NoDestination,
    Paused,
    Changing,
    TooFewCopies,
    /// A problem that only a newer release knows.
    #[serde(other)]
    Unknown,
}

impl ShardProblem {
    #[must_use]
    pub const fn reason(&self) -> Reason {
        match self {
            Self::NoMajority { .. } => Reason::NoMajority,
            Self::NotReported { .. } => Reason::NotReported,
            Self::TakingOver { .. } => Reason::TakingOver,
            Self::CopiesUntrusted { .. } => Reason::CopiesUntrusted,
            Self::Damaged { .. } => Reason::Damaged,
            Self::DiskFull { .. } => Reason::DiskFull,
            Self::Failed { .. } => Reason::Failed,
            Self::CopyDown { .. } => Reason::CopyDown,
            Self::Diverged { .. } => Reason::Diverged,
            Self::CopyUnreachable { .. } => Reason::CopyUnreachable,
            Self::CopyFull { .. } => Reason::CopyFull,
            Self::CopySilent { .. } => Reason::CopySilent,
            Self::CopyBehind { .. } => Reason::CopyBehind,
            Self::TooFewBrokers { .. } => Reason::TooFewBrokers,
            Self::NoRoom => Reason::NoRoom,
            Self::NoDestination => Reason::NoDestination,
            Self::Paused => Reason::Paused,
            Self::Changing => Reason::Changing,
            Self::TooFewCopies => Reason::TooFewCopies,
            Self::Unknown => Reason::Unknown,
        }
    }

    /// The problem in words. It does not name the shard, so that shards can be grouped by it.
    #[must_use]
    pub fn sentence(&self) -> String {
        match self {
            Self::NoMajority { down } => format!("too many copies are down: {}", down.join(", ")),
            Self::NotReported {
                leader,
                is_left_out,
            } => match is_left_out {
                true => format!("leader {leader} has more problems than one report holds"),
                false => format!("leader {leader} has not reported on this generation"),
            },
            Self::TakingOver { leader } => format!("{leader} has not finished taking over"),
            Self::CopiesUntrusted { brokers } => match brokers.is_empty() {
                true => "too many copies may have lost acknowledged records".into(),
                false => format!("the copies on {brokers} may have lost acknowledged records"),
            },
            Self::Damaged { leader, detail } => {
                format!("the copy on {leader} is damaged: {detail}")
            }
            Self::DiskFull { brokers } => format!(
                "writes are refused for lack of space on {}",
                brokers.join(", ")
            ),
            Self::Failed { leader, detail } => format!("{leader} cannot serve it: {detail}"),
            Self::CopyDown { broker } => format!("the copy on {broker} is down"),
            Self::Diverged { broker, leader } => {
                format!("the copy on {broker} is damaged or differs from that on {leader}")
            }
            Self::CopyUnreachable { broker, leader } => format!("{leader} cannot reach {broker}"),
            Self::CopyFull { broker } => format!("the disk of {broker} is full"),
            Self::CopySilent { broker, leader } => {
                format!("the copy on {broker} does not answer {leader}")
            }
            Self::CopyBehind { broker } => format!("the copy on {broker} is catching up"),
            Self::TooFewBrokers { wanted, possible } => format!(
                "{wanted} copies are wanted, but the cluster's brokers can hold only {possible}"
            ),
            Self::NoRoom => "no spare broker has room for a copy".into(),
            Self::NoDestination => "no spare broker is live to take a copy".into(),
            Self::Paused => "moves are paused".into(),
            Self::Changing => "the copies are changing".into(),
            Self::TooFewCopies => "with fewer than three copies, every copy is needed".into(),
            Self::Unknown => "only a newer release can describe the problem".into(),
        }
    }
}
