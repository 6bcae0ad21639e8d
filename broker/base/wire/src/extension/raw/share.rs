//! Calls for Kafka's share groups (KIP-932). A group's coordinator keeps its members, its settings and its list of
//! streams. Its records belong to the native group of the same name on each stream, and are settled with that group's
//! calls.

use felix_model::RetryPolicy;

use super::StreamName;
use crate::extension::requests::field::{List, Text, item, layout};
use crate::message::Start;

layout! {
    /// Sends a share consumer's heartbeat.
    ShareHeartbeat {
        /// The group.
        group: Text,
        /// The member's id, which the member chooses.
        member: Text,
        /// The member's epoch, 0 to join, or -1 to leave.
        epoch: i64,
        /// The member's rack.
        rack: Option<Text> = 0x0001,
        /// The streams that the member subscribes to; absent if unchanged.
        streams: Option<List<StreamName>> = 0x0002,
        /// The member's client id.
        client: Text,
        /// The member's host.
        host: Text,
    }
}

layout! {
    /// Describes share groups.
    ShareDescribe {
        /// The ids of the groups.
        groups: List<Text>,
    }
}

layout! {
    /// Reads a share group's settings and streams.
    ShareGet {
        /// The group.
        group: Text,
    }
}

item! {
    /// One of Kafka's group settings.
    ShareSetting {
        /// Its name.
        name: Text,
        /// Its value; absent to remove it.
        value: Option<Text>,
    }
}

layout! {
    /// Changes a share group's settings. The group need not exist.
    ShareConfigure {
        /// The group.
        group: Text,
        /// The changes.
        settings: List<ShareSetting>,
    }
}

layout! {
    /// Adds a stream to a share group, unless it has the stream already. Creates the group.
    ShareAttach {
        /// The group.
        group: Text,
        /// The stream.
        stream: StreamName,
        /// No shard of the stream had a native group of this name.
        is_new: bool = 0x0001,
    }
}

layout! {
    /// Removes streams from a share group without members, or deletes the group. The native groups stay.
    ShareDetach {
        /// The group.
        group: Text,
        /// The numbers of the streams; absent to delete the group.
        streams: Option<List<u64>> = 0x0001,
    }
}

item! {
    /// A stream that a share group has read.
    ShareStream {
        /// The stream's number, [`felix_model::Incarnation::number`].
        number: u64,
        /// The shards below this one start where the group's settings say, and the others at their oldest record.
        new_shards: u32,
    }
}

layout! {
    /// A share group after a call.
    ShareState {
        /// A Kafka error code, or 0 for success.
        error: i16,
        /// A description of the error, for people.
        message: Option<Text> = 0x0001,
        /// Whether the group exists.
        exists: bool = 0x0002,
        /// How many members it has.
        members: u32,
        /// The settings that have a value.
        settings: List<ShareSetting>,
        /// The streams that it has read.
        streams: List<ShareStream>,
    }
}

layout! {
    /// Claims records for a share consumer, without waiting. Creates the native group if it is new.
    ShareAcquire {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The member's id. Only that consumer can settle the claims.
        consumer: Text,
        /// At most this many records.
        max_records: u32,
        /// The size limit for the records in bytes, not counting the first record; 0 for the broker's limit.
        max_bytes: u32,
        /// How long the claims last, in milliseconds.
        visibility_ms: u32,
        /// The start position of a new group.
        start: Start,
        /// The retry policy of a new group.
        policy: Option<RetryPolicy> = 0x0001,
    }
}
