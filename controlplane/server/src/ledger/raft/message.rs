//! The messages between Raft members.
//!
//! A message is a JSON head and a binary body: `length of the head u32 | head | body`. Every call names the cluster,
//! the sender and the receiver. Raft RPCs also name the storage id that the sender expects the receiver to have.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use felix_meta::BrokerId;
use felix_model::ClusterId;
use felix_model::codec::{Cursor, Prefixed};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::codec::Malformed;
use super::frozen;
use super::links::View;
use super::machine::Meta;
use super::types::{ApplyOutcome, LogId, StorageId, Vote};
use crate::ledger::{DiskReports, HeartbeatCounts, PooledReport, RefreshChange, ReportExchange};

/// The head of a call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Call {
    pub(crate) cluster: ClusterId,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The receiver's expected storage id, or `None` if any disk may answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) storage: Option<StorageId>,
    pub(crate) ask: PeerRequest,
}

/// The request in a call.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PeerRequest {
    /// Raft: appends the list of entries in the body.
    Append {
        #[serde(with = "frozen")]
        vote: Vote,
        #[serde(default, with = "frozen")]
        prev: Option<LogId>,
        #[serde(default, with = "frozen")]
        commit: Option<LogId>,
    },
    /// Raft: requests a vote.
    Vote(Candidate),
    /// Raft: asks whether the receiver would grant a vote.
    PreVote(Candidate),
    /// Raft: starts a snapshot transfer. The reply is [`Reply::Have`].
    SnapshotBegin {
        #[serde(with = "frozen")]
        vote: Vote,
        id: String,
    },
    /// Raft: carries a snapshot's next batches in the body.
    SnapshotChunk { id: String, after: u64, sum: u32 },
    /// Raft: carries some of a snapshot's refreshes. The reply is [`Reply::Appended`].
    SnapshotRefreshes(RefreshChange),
    /// Raft: ends a snapshot transfer.
    SnapshotEnd {
        #[serde(with = "frozen")]
        vote: Vote,
        meta: Meta,
        revision: u64,
        sum: String,
    },
    /// Forwards the proposal in the body to the leader.
    Propose { wait_ms: u64 },
    /// Forwards a change of refreshes to the leader.
    ProposeRefreshes { wait_ms: u64, change: RefreshChange },
    /// Asks the leader for a log index that includes every acknowledged write.
    ReadIndex,
    /// Asks a member to identify itself.
    Hello,
    /// Forwards a membership change to the leader.
    Change(Change),
    /// Tells the leader which brokers sent heartbeats to the calling member.
    Heartbeats(Vec<BrokerId>),
    /// Sends the leader the disk space that brokers reported to the caller.
    Disks(DiskReports),
    /// Exchanges shard reports with the leader.
    Reports(ReportExchange),
}

/// A member that asks for a vote.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Candidate {
    #[serde(with = "frozen")]
    pub(crate) vote: Vote,
    #[serde(default, with = "frozen")]
    pub(crate) last_log_id: Option<LogId>,
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "change")]
pub enum Change {
    /// Adds a member as a learner. It becomes a voter once it has caught up.
    Add {
        /// Its number.
        member: u64,
        /// Its peer address, `host:port`.
        address: String,
    },
    /// Removes a member.
    Remove {
        /// Its number.
        member: u64,
    },
}

/// The reply to a call.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    /// All entries were appended.
    Appended,
    /// The entries were appended up to this one.
    PartlyAppended(#[serde(with = "frozen")] Option<LogId>),
    /// The entry that precedes the sent entries does not match the receiver's log.
    Conflict,
    /// The receiver of an append or a snapshot knows a higher vote.
    HigherVote(#[serde(with = "frozen")] Vote),
    /// The reply to a vote request.
    Vote {
        #[serde(with = "frozen")]
        vote: Vote,
        vote_granted: bool,
        #[serde(default, with = "frozen")]
        last_log_id: Option<LogId>,
    },
    /// The number of records that a snapshot's receiver has so far.
    Have(u64),
    /// The snapshot was installed. Carries the receiver's vote.
    Installed(#[serde(with = "frozen")] Vote),
    /// The outcome of a proposal.
    Decided(ApplyOutcome),
    /// The read index.
    Index(#[serde(with = "frozen")] Option<LogId>),
    /// The reply to a hello.
    Here(MemberHello),
    /// The membership change was committed.
    Changed,
    /// The brokers' heartbeat counts, collected from all members.
    Heartbeats(HeartbeatCounts),
    /// The brokers' disk space, collected from all members.
    Disks(DiskReports),
    /// The shard reports that the caller lacks.
    Reports(Vec<PooledReport>),
    /// The call was refused.
    Refused(Refused),
}

/// A member's description of itself, in reply to a hello.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberHello {
    pub(crate) member: u64,
    pub(crate) storage: StorageId,
    /// Whether the member has never voted or stored an entry.
    pub(crate) blank: bool,
    /// The peers with which the member would form a new cluster. `None` if it is not configured to form one.
    pub(crate) forms: Option<BTreeMap<u64, String>>,
    #[serde(default)]
    pub(crate) view: View,
}

/// Why a call was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case", tag = "why")]
pub enum Refused {
    /// The call was for another cluster.
    #[error("the call reached a member of another cluster, {here}")]
    Cluster {
        /// The receiver's cluster.
        here: ClusterId,
    },
    /// The call was for another member.
    #[error("the call reached the wrong member, number {here}")]
    Member {
        /// The receiver's number.
        here: u64,
    },
    /// The receiver's storage id is not the one in the membership.
    #[error("this member's disk has an unexpected storage id, {here}")]
    Storage {
        /// The receiver's storage id.
        here: StorageId,
    },
    /// The receiver is not the leader. Nothing was done.
    #[error("this member is not the leader")]
    NotLeader {
        /// The leader, if the receiver knows one.
        leader: Option<u64>,
    },
    /// The call may have taken effect, or may do so later.
    #[error("the outcome is not known: {detail}")]
    Unknown {
        /// The cause.
        detail: String,
    },
    /// The call could not be carried out, for the reason in `code`. Nothing was done.
    #[error("{detail}")]
    Not {
        /// A code: `full`, `unfit`, `busy`, `last_voter`, `unknown_member`, `malformed`, `failed`.
        code: String,
        /// The message.
        detail: String,
    },
}

impl Refused {
    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers pass errors by value"
    )]
    pub(crate) fn not(code: &str, detail: impl ToString) -> Self {
        Self::Not {
            code: code.to_owned(),
            detail: detail.to_string(),
        }
    }

    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers pass errors by value"
    )]
    pub(crate) fn unknown(detail: impl ToString) -> Self {
        Self::Unknown {
            detail: detail.to_string(),
        }
    }
}

/// Writes a message.
pub(crate) fn encode<T: Serialize>(head: &T, body: &[u8]) -> Bytes {
    let head = serde_json::to_vec(head).unwrap_or_default();
    let mut out = BytesMut::with_capacity(4 + head.len() + body.len());
    Prefixed::<u32>::put_slice(&head, &mut out);
    out.put_slice(body);
    out.freeze()
}

/// Reads a message.
pub(crate) fn decode<T: DeserializeOwned>(mut bytes: Bytes) -> Result<(T, Bytes), Malformed> {
    let short = Malformed::Short {
        what: "a message",
        bytes: bytes.len(),
    };
    let head: Bytes = bytes.field().ok_or(short)?;
    let head = serde_json::from_slice(&head).map_err(|error| Malformed::Json {
        what: "a message",
        why: error.to_string(),
    })?;
    Ok((head, bytes))
}
