//! Members of a group, and which shards of the stream each may poll.
//!
//! A shard moves in two steps. The broker first removes it from its member's assignment. It assigns the shard to
//! another member only after a heartbeat no longer lists it as held.

use super::field::{List, Text, item, layout};

layout! {
    /// Joins a group, or joins again after the broker forgot the member.
    MemberJoin {
        /// The group.
        group: Text,
        /// Unique within the group.
        member: Text,
        /// The session timeout in milliseconds. After that long without a heartbeat, the member's shards go to others.
        session_ms: u32,
        /// Shards the member still holds from before.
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
        /// The generation of the assignment it knows.
        generation: u64,
        /// Shards it holds: those it was assigned and has not given back.
        held: List<u32>,
    }
}

layout! {
    /// The shards that a member may poll.
    MemberAssigned {
        /// Grows with every change of the group's assignment.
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
    /// The member is gone.
    MemberLeft {
        /// Whether the group knew it.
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
