//! Calls for classic Kafka groups. The broker tracks the members and distributes the assignment that the group's leader
//! computes.

use bytes::Bytes;

use crate::extension::requests::field::{List, Text, item, layout};

item! {
    /// An assignment protocol that a member supports.
    Protocol {
        /// Its name.
        name: Text,
        /// The member's metadata for this protocol.
        metadata: Bytes,
    }
}

layout! {
    /// Joins or rejoins a group. Answered when all members have joined, or the rebalance times out.
    KafkaJoin {
        /// The group.
        group: Text,
        /// The session timeout, in milliseconds.
        session_ms: u32,
        /// The rebalance timeout, in milliseconds.
        rebalance_ms: u32,
        /// The member's id; empty for a new member.
        member: Text,
        /// The member's static instance id, which survives restarts.
        instance: Option<Text> = 0x0001,
        /// The group's protocol type, such as `consumer`.
        protocol_type: Text,
        /// The protocols that the member supports, in order of preference.
        protocols: List<Protocol>,
        /// The member's client id.
        client: Text,
        /// The member's host.
        host: Text,
        /// If set, a new member without an instance id is only given a member id, and must then join again with that
        /// id.
        id_first: bool = 0x0002,
        /// The member understands `skip_assignment`.
        reads_skip: bool = 0x0004,
    }
}

item! {
    /// A member, as described to the group's leader.
    Member {
        /// Its id.
        member: Text,
        /// Its static instance id.
        instance: Option<Text>,
        /// Its metadata for the chosen protocol.
        metadata: Bytes,
    }
}

layout! {
    /// The result of a join.
    KafkaJoined {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The group's generation, or -1 if the join failed.
        generation: i64,
        /// The group's protocol type, such as `consumer`.
        protocol_type: Option<Text> = 0x0001,
        /// The protocol chosen.
        protocol: Option<Text> = 0x0002,
        /// The id of the member that computes the assignment.
        leader: Text,
        /// The id of this member.
        member: Text,
        /// This member is the leader, but should keep the current assignment.
        skip_assignment: bool = 0x0004,
        /// All members, in the reply to the leader. Empty for the others.
        members: List<Member>,
    }
}

item! {
    /// One member's assignment.
    Share {
        /// The member.
        member: Text,
        /// Its assignment, which is opaque to the broker.
        assignment: Bytes,
    }
}

layout! {
    /// Asks for the member's assignment. The leader also submits the assignments of all members.
    KafkaSync {
        /// The group.
        group: Text,
        /// The generation.
        generation: i64,
        /// The member.
        member: Text,
        /// The member's static instance id, which survives restarts.
        instance: Option<Text> = 0x0001,
        /// The protocol type that the sender expects.
        protocol_type: Option<Text> = 0x0002,
        /// The protocol that the sender expects.
        protocol: Option<Text> = 0x0004,
        /// The assignments of all members. Only the leader sends them.
        shares: List<Share>,
    }
}

layout! {
    /// The member's assignment.
    KafkaSynced {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The group's protocol type, such as `consumer`.
        protocol_type: Option<Text> = 0x0001,
        /// The protocol chosen.
        protocol: Option<Text> = 0x0002,
        /// The assignment that the leader computed for this member.
        assignment: Bytes,
    }
}

layout! {
    /// Sends a member's heartbeat.
    KafkaHeartbeat {
        /// The group.
        group: Text,
        /// The generation.
        generation: i64,
        /// The member.
        member: Text,
        /// The member's static instance id, which survives restarts.
        instance: Option<Text> = 0x0001,
    }
}

// The definition keeps its released name, because that name is part of public signatures.
pub use self::KafkaHeartbeaten as KafkaHeartbeatReply;

layout! {
    /// The result of a heartbeat.
    KafkaHeartbeaten {
        /// 0, or a Kafka error code that tells the member what to do.
        error: i16,
    }
}

item! {
    /// A member that leaves.
    Leaving {
        /// Its id. Empty if the instance id identifies it.
        member: Text,
        /// Its static instance id.
        instance: Option<Text>,
    }
}

layout! {
    /// Leaves a group.
    KafkaLeave {
        /// The group.
        group: Text,
        /// The members that leave.
        members: List<Leaving>,
    }
}

item! {
    /// The result for one member that leaves.
    Left {
        /// Its id.
        member: Text,
        /// Its static instance id.
        instance: Option<Text>,
        /// A Kafka error code, or 0 for success.
        error: i16,
    }
}

layout! {
    /// The result of a leave.
    KafkaLeft {
        /// A Kafka error code for the whole call, or 0 for success.
        error: i16,
        /// The results, in request order.
        members: List<Left>,
    }
}

layout! {
    /// Describes groups.
    KafkaDescribe {
        /// The ids of the groups.
        groups: List<Text>,
    }
}

item! {
    /// A member of a group.
    KafkaMember {
        /// Its id.
        member: Text,
        /// Its static instance id.
        instance: Option<Text>,
        /// Its client id.
        client: Text,
        /// Its host.
        host: Text,
        /// Its metadata for the chosen protocol.
        metadata: Bytes,
        /// Its assignment.
        assignment: Bytes,
    }
}

item! {
    /// A group.
    KafkaGroup {
        /// Its id.
        group: Text,
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// `Empty`, `PreparingRebalance`, `CompletingRebalance`, `Stable` or `Dead`.
        state: Text,
        /// Its protocol type, such as `consumer`.
        protocol_type: Text,
        /// The protocol chosen.
        protocol: Text,
        /// Its members.
        members: List<KafkaMember>,
    }
}

layout! {
    /// The groups.
    KafkaDescribed {
        /// The results, in request order.
        groups: List<KafkaGroup>,
    }
}

layout! {
    /// Lists the groups of a tenant.
    KafkaList {
        /// Only groups in one of these states; empty for all.
        states: List<Text>,
        /// Only groups of these types, `classic` or `consumer`; empty for both.
        types: List<Text>,
    }
}

item! {
    /// A group in a listing.
    KafkaListing {
        /// Its id.
        group: Text,
        /// Its protocol type, such as `consumer`.
        protocol_type: Text,
        /// Its state.
        state: Text,
        /// `classic` or `consumer`.
        kind: Text,
    }
}

layout! {
    /// The groups of a tenant that the caller may see.
    KafkaListed {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The groups, sorted by id.
        groups: List<KafkaListing>,
    }
}

layout! {
    /// Deletes groups that have no members.
    KafkaDelete {
        /// The ids of the groups.
        groups: List<Text>,
    }
}

layout! {
    /// The result of a delete. The deletions are durable.
    KafkaDeleted {
        /// A Kafka error code or 0 for each group, in request order.
        errors: List<i16>,
    }
}
