//! Replicates one log: a state machine without IO for one member of a replica set.
//!
//! The control plane names a leader and a generation. The leader makes a majority reject older leaders (fencing),
//! fetches the most up-to-date log, and starts its generation. It serves once a majority has stored that
//! start. `docs/internals/replication.md` gives the rules and their reasons.
//!
//! Pass inputs to [`Replica::handle`], then carry out what [`Replica::poll`] returns. `takeover.rs` and `lead.rs` are
//! the leader's side. `send.rs` and `receive.rs` move a log between two members, in either direction.

mod assignment;
mod confirm;
mod health;
mod history;
mod io;
mod layouts;
mod lead;
mod local;
mod member;
mod message;
mod progress;
mod receive;
mod send;
mod start;
mod tail;
mod takeover;
mod timer;

pub use assignment::{Assignment, Cause, Event, Loss, MemberId, Phase, Status};
pub use confirm::AcceptedLeader;
pub use health::{Follower, FollowerState, Health, StoredMarks};
pub use history::{History, LaterBatch, Tip};
pub use io::{
    DiskOp, Effect, Extent, Fault, Forgotten, Input, Limits, Loaded, OpenedLog, Promise, Read,
};
pub use member::Replica;
pub use message::{Body, Chunk, Downstream, Message, Offer, ReplicaReport, Upstream};
pub use progress::Progress;
pub use start::{OFFSETS_SKIPPED, Shortfall, StartRecord};
