//! Coordinates Kafka consumer groups: their members and committed offsets.
//!
//! One [`Coordinator`] has the groups of one shard of the stream `_groups`. It decides about a call with a time and answers
//! it, parks it, or says what is to be written; what was written is applied when the log has it. [`Replay`] makes a
//! coordinator from the log when the shard is opened. So nothing is answered that a restart would forget.
//!
//! Members and assignments are written before a member learns of them, so members carry on after a restart.

mod assign;
mod change;
mod classic_record;
mod consumer;
mod coordinator;
mod kept;
mod offsets;
mod replay;
mod team;

pub use self::assign::{Assignor, Partition, Wish, share_out};
pub use self::change::{BadChange, Change, Kept};
pub use self::consumer::{
    Beat, Consumer, ConsumerMemberView, ConsumerOptions, ConsumerState, Held, KeptMember, NotHeld,
    Topic, TopicName,
};
pub use self::coordinator::Coordinator;
pub use self::offsets::{CommitAsk, METADATA_BYTES_MAX, NotCommitted, Position};
pub use self::replay::Replay;
pub use self::team::{Kind, TeamAnswer, TeamEffect, TeamId, TeamOptions, TeamState, TeamView};
