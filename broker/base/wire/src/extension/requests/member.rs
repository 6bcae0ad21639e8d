//! Members of a group, and which shards of the stream each may poll.
//!
//! A shard moves between members in two steps. The broker first removes the shard from the old member's assignment. It
//! assigns the shard to the new member only after the old member's heartbeat stops listing it as held.

use super::field::{List, Text, item, layout};

layout! {
    /// Joins a group, or joins again after the broker forgot the member.
    MemberJoin {
        /// The group.
        group: Text,
        /// The member's name, which must be unique within the group.
        member: Text,
        /// The session timeout in milliseconds. After that long without a heartbeat, the member's shards go to others.
        session_ms: u32,
        /// The shards that the member still holds from its previous session.
        held: List<u32>,
    }
}

layout! {
    /// Sends a member's heartbeat, with the shards that it holds.
    MemberHeartbeat {
        /// The group.
        group: Text,
        /// The member.
        member: Text,
        /// The generation of the last assignment that the member received.
        generation: u64,
        /// The shards that the member was assigned and has not yet given back.
        held: List<u32>,
    }
}

layout! {
    /// The shards that a member may poll.
    MemberAssigned {
        /// The assignment's generation, which increases whenever the group's assignment changes.
        generation: u64,
        /// How many shards the stream has.
        shards: u32,
        /// The heartbeat interval, in milliseconds.
        heartbeat_ms: u32,
        /// The assigned shards, ascending. The member must finish and give back any other shard that it holds.
        assigned: List<u32>,
    }
}

layout! {
    /// Leaves a group; its shards go to others at once.
    MemberLeave {
        /// The group.
        group: Text,
        /// The member.
        member: Text,
    }
}

layout! {
    /// The result of leaving a group.
    MemberLeft {
        /// Whether the member was in the group.
        existed: bool = 0x0001,
    }
}

layout! {
    /// Lists a group's members.
    MemberList {
        /// The group.
        group: Text,
    }
}

item! {
    /// One member of a group.
    MemberListing {
        /// Its name.
        member: Text,
        /// Milliseconds since its last heartbeat.
        silent_ms: u64,
        /// Its shards, ascending.
        assigned: List<u32>,
    }
}

layout! {
    /// A group's members.
    MemberListed {
        /// Ordered by name.
        members: List<MemberListing>,
    }
}
