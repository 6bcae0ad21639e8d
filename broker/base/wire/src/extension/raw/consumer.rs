//! Calls for Kafka groups whose partitions the broker assigns (KIP-848). A member reports its subscription and the
//! shards that it owns, and receives its assignment.

use super::StreamName;
use crate::cursor::{Cursor, Malformed};
use crate::extension::requests::Body;
use crate::extension::requests::field::{Field, List, Text, item, layout};
use crate::publish::PublishTooLong;

item! {
    /// Some of the shards of one stream. The stream is identified by its number.
    ConsumerTopic {
        /// The stream's number, [`felix_model::Incarnation::number`].
        number: u64,
        /// The shards, ascending.
        shards: List<u32>,
    }
}

layout! {
    /// Sends a member's heartbeat, with any changes to its state.
    ConsumerHeartbeat {
        /// The group.
        group: Text,
        /// The member's id, which the member chooses.
        member: Text,
        /// The member's epoch, or a special value: 0 to join, -1 to leave, or -2 to leave temporarily and keep the
        /// instance id.
        epoch: i64,
        /// The member's static instance id, which survives restarts.
        instance: Option<Text> = 0x0001,
        /// The member's rack, for the assignor.
        rack: Option<Text> = 0x0002,
        /// How long the member may take to give up shards, in milliseconds.
        rebalance_ms: Option<u32> = 0x0004,
        /// The streams that the member subscribes to by name; absent if unchanged.
        streams: Option<List<StreamName>> = 0x0008,
        /// The preferred assignor, `uniform` or `range`; absent for no preference.
        assignor: Option<Text> = 0x0010,
        /// The shards that the member owns; absent if unchanged.
        held: Option<List<ConsumerTopic>> = 0x0020,
        /// The member's client id.
        client: Text,
        /// The member's host.
        host: Text,
    }
}

/// Sends a member's heartbeat, and sets the pattern that it subscribes to. The member keeps the pattern until it sets
/// another or joins again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatternHeartbeat {
    /// A regular expression that must match a topic's whole name. An empty one removes the pattern.
    pub pattern: Text,
    /// The heartbeat.
    pub heartbeat: Box<ConsumerHeartbeat>,
}

impl Body for PatternHeartbeat {
    const FLAGS: u16 = ConsumerHeartbeat::FLAGS;

    fn put(&self, into: &mut bytes::BytesMut) -> Result<u16, PublishTooLong> {
        Field::put(&self.pattern, into, "pattern")?;
        self.heartbeat.put(into)
    }

    fn read(flags: u16, cursor: &mut Cursor) -> Result<Self, Malformed> {
        Ok(Self {
            pattern: Field::read(cursor, "pattern")?,
            heartbeat: Box::new(ConsumerHeartbeat::read(flags, cursor)?),
        })
    }
}

layout! {
    /// The result of a heartbeat.
    ConsumerHeld {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// A description of the error, for people.
        message: Option<Text> = 0x0001,
        /// The member's epoch.
        epoch: i64,
        /// The heartbeat interval, in milliseconds.
        heartbeat_ms: u32,
        /// The member's assignment; absent if unchanged.
        assigned: Option<List<ConsumerTopic>> = 0x0002,
    }
}

layout! {
    /// Describes groups.
    ConsumerDescribe {
        /// The ids of the groups.
        groups: List<Text>,
    }
}

item! {
    /// A member of a group.
    ConsumerMember {
        /// Its id.
        member: Text,
        /// Its static instance id.
        instance: Option<Text>,
        /// Its rack.
        rack: Option<Text>,
        /// Its epoch.
        epoch: i64,
        /// Its client id.
        client: Text,
        /// Its host.
        host: Text,
        /// The streams that it subscribes to by name. If it also has a pattern, a last entry has an empty namespace
        /// and the pattern as its stream.
        streams: List<StreamName>,
        /// Its current assignment.
        assigned: List<ConsumerTopic>,
        /// Its target assignment.
        target: List<ConsumerTopic>,
    }
}

item! {
    /// A group.
    ConsumerGroup {
        /// Its id.
        group: Text,
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// `Empty`, `Assigning`, `Reconciling`, `Stable` or `Dead`.
        state: Text,
        /// Its epoch.
        epoch: i64,
        /// The epoch of the target assignment.
        target_epoch: i64,
        /// The name of its assignor.
        assignor: Text,
        /// Its members.
        members: List<ConsumerMember>,
    }
}

layout! {
    /// The groups.
    ConsumerDescribed {
        /// The results, in request order.
        groups: List<ConsumerGroup>,
    }
}
