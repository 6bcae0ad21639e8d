//! Calls for Kafka groups whose partitions the broker assigns (KIP-848). A member reports its subscription and the
//! shards that it owns, and receives its assignment.

use super::StreamName;
use crate::extension::requests::field::{List, Text, item, layout};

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
        /// The member's full subscription; absent if unchanged. The sender must expand any topic pattern into stream
        /// names.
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
        /// The streams it reads.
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
