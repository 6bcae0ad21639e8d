//! Calls for the positions (offsets) that Kafka groups commit.

use crate::extension::requests::field::{List, Text, item, layout};

item! {
    /// A position in a shard.
    OffsetOf {
        /// The shard.
        shard: u32,
        /// The next offset to read.
        offset: u64,
        /// The generation of the last record read; -1 when that is not known.
        generation: i64,
        /// Optional metadata that the group stores with the position.
        metadata: Option<Text>,
    }
}

item! {
    /// Positions in the shards of one stream.
    OffsetsOf {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The positions.
        shards: List<OffsetOf>,
    }
}

layout! {
    /// Commits positions of a group. Answered when they are durable.
    KafkaCommit {
        /// The group.
        group: Text,
        /// The group's generation, or the member's epoch in a KIP-848 group; -1 if the sender is not a member.
        generation: i64,
        /// The member's id; empty if the sender is not a member.
        member: Text,
        /// The member's static instance id, which survives restarts.
        instance: Option<Text> = 0x0001,
        /// The positions.
        streams: List<OffsetsOf>,
    }
}

layout! {
    /// The result of a commit. The accepted positions are durable.
    KafkaCommits {
        /// A Kafka error code for the whole call, or 0 for success.
        error: i16,
        /// A Kafka error code or 0 for each shard, in request order.
        errors: List<i16>,
    }
}

item! {
    /// Some shards of one stream.
    ShardsOf {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The shards.
        shards: List<u32>,
    }
}

layout! {
    /// Asks for the positions of a group.
    KafkaOffsets {
        /// The group.
        group: Text,
        /// The shards to look up. If absent, returns all of the group's positions.
        streams: Option<List<ShardsOf>> = 0x0001,
        /// The sender's member id, if it belongs to a KIP-848 group.
        member: Option<Text> = 0x0002,
        /// The sender's member epoch; -1 if the sender is not a member.
        epoch: i64,
        /// Returns an error for any position that an open transaction is changing (Kafka's `require_stable`).
        stable: bool = 0x0004,
    }
}

item! {
    /// A position in a shard.
    CommittedShard {
        /// The shard.
        shard: u32,
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// The next offset to read; -1 when none was committed.
        offset: i64,
        /// The generation of the last record read; -1 when that is not known.
        generation: i64,
        /// The metadata that the group stored with the position.
        metadata: Text,
    }
}

item! {
    /// Positions in the shards of one stream.
    CommittedStream {
        /// The namespace.
        namespace: Text,
        /// The stream.
        stream: Text,
        /// The positions.
        shards: List<CommittedShard>,
    }
}

layout! {
    /// The positions of a group.
    KafkaCommitted {
        /// A Kafka error code for the whole call, or 0 for success.
        error: i16,
        /// The requested streams in request order, or all streams sorted by name.
        streams: List<CommittedStream>,
    }
}

layout! {
    /// Deletes a group's positions in streams to which no member subscribes.
    KafkaForget {
        /// The group.
        group: Text,
        /// The shards whose positions to delete.
        streams: List<ShardsOf>,
    }
}

layout! {
    /// The result of deleting positions. The deletions are durable.
    KafkaForgotten {
        /// A Kafka error code for the whole call, or 0 for success.
        error: i16,
        /// A Kafka error code or 0 for each shard, in request order.
        errors: List<i16>,
    }
}
