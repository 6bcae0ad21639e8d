//! A ledger replicated across a few members. openraft runs the consensus, and our journal stores the data.
//!
//! [`Core`] is one member. It uses only a disk ([`felix_journal::Disk`]) and a [`Transport`], so the simulator runs the
//! same code as a real process. [`RaftLedger`] wraps it as a blocking [`Ledger`](super::Ledger). It has its own
//! runtime, because the member's disk IO blocks and must not stall anything else.
//!
//! Begin with `core.rs`. Then read `propose.rs` for appends, `members.rs` for the membership, and `raft_dir.rs` for the
//! files on disk.

mod adopt;
mod codec;
mod core;
mod facade;
mod frozen;
mod heartbeats;
mod last_heard;
mod lateness;
mod links;
mod log_failed;
mod log_store;
mod machine;
mod members;
mod message;
mod network;
pub mod peers;
mod probes;
mod propose;
mod raft_dir;
mod records;
mod room;
mod runtime;
mod serve;
mod snapshot;
mod stats;
#[cfg(test)]
mod storage_tests;
#[cfg(test)]
mod tests;
mod transport;
mod types;

pub use self::core::{Core, Layout, MemberFailed, MemberOptions, Timing};
pub use adopt::AdoptFailed;
pub use codec::Malformed;
pub use facade::{PeerOptions, RaftLedger, RaftRefused};
pub use log_failed::LogFailed;
pub use machine::InstallFailed;
pub use members::Listed;
pub use message::{Change, Refused};
pub use raft_dir::{Draw, Identity, RAFT, RaftDirRefused, member_of};
pub use records::{Reach, RecordLog, RecordsFailed};
pub use snapshot::StageFailed;
pub use transport::{CallFailed, CallFuture, Peer, SingleVoter, Transport};
pub use types::{ApplyOutcome, Member, Proposal, ProposalId, StorageId, Types, Write};
