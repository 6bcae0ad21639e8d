//! Assigns shards to the members of native and Kafka groups, and keeps the committed offsets of Kafka groups.
//!
//! One [`Coordinator`] keeps the groups of one shard of the stream `_groups`. It answers a call at
//! once, holds the call, or returns changes to write. The caller applies the changes once they are
//! in the log. [`Replay`] rebuilds a coordinator from the log when the shard opens.
//!
//! A member's id and assignment are written to the log before the member is told them. Members can therefore keep
//! working after a broker restarts.

mod assign;
mod change;
mod classic_record;
mod consumer;
mod consumer_protocol;
mod core;
mod group;
mod member_record;
mod offsets;
mod pending;
mod replay;
mod restore;
mod share;

pub use self::assign::{Assignor, MemberInterest, Partition, share_out};
pub use self::change::{BadChange, Change, GroupRecord};
pub use self::consumer::{
    Beat, ClassicSession, Consumer, ConsumerMemberView, ConsumerOptions, ConsumerState,
    HeartbeatRefused, MemberAssignment, MemberRecord, NativeAssignment, NativeCall, NativeMember,
    NativeRequest, NativeSession, NotCommitted, Origin, Pattern, Topic, TopicName,
};
pub use self::consumer_protocol::FindTopic;
pub use self::core::{Coordinator, ListedGroup};
pub use self::group::{
    GroupAnswer, GroupEffect, GroupId, GroupOptions, GroupState, GroupView, Kind, Position,
};
pub use self::offsets::{METADATA_BYTES_MAX, OffsetCommit};
pub use self::replay::Replay;
pub use self::restore::SavedGroup;
pub use self::share::{ShareGroup, ShareRecord, ShareRefused, ShareRequest};
