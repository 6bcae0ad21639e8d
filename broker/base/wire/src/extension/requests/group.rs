//! Calls for consumer groups: polling, settling claims in batches, dead letters and administration. A worker *settles*
//! a claim by acknowledging the record, returning it for redelivery, or moving it to the dead letters.
//!
//! Every call names a shard and a group. A claim is identified by offset and attempt, so that a late answer for an
//! earlier delivery has no effect.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::field::{Field, List, Text, item, layout};
use crate::cursor::{Cursor, Malformed};
use crate::message::Start;
use crate::publish::PublishTooLong;

layout! {
    /// Asks for records to work on.
    GroupPoll {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// At most this many records.
        max_records: u32,
        /// The size limit for the records in bytes, not counting the first record; 0 for the broker's limit.
        max_bytes: u32,
        /// How long to wait for the first record, in milliseconds.
        wait_ms: u32,
        /// How long the claims last, in milliseconds; 0 for the broker's default.
        visibility_ms: u32,
        /// The consumer's name. Only that consumer can then settle the claims.
        consumer: Option<Text> = 0x0001,
        /// Before claiming new records, takes over the claims that this consumer held on an older connection.
        reclaim: bool = 0x0002,
        /// How long ago the worker joined, in milliseconds. If the group was deleted since, the call is refused.
        worker_age_ms: Option<u64> = 0x0004,
    }
}

item! {
    /// A header of a record.
    Header {
        /// Its name; any bytes.
        key: Bytes,
        /// Its value.
        value: Option<Bytes>,
    }
}

item! {
    /// One claimed record.
    Claimed {
        /// The record's offset.
        offset: u64,
        /// The number of deliveries, including this one.
        attempts: u32,
        /// How many offsets immediately before this record hold no event.
        skipped_before: u64,
        /// When it was appended, Unix milliseconds.
        timestamp_ms: i64,
        /// Its key.
        key: Option<Bytes>,
        /// Its headers, in order.
        headers: List<Header>,
        /// The record's value; absent for a tombstone.
        value: Option<Bytes>,
    }
}

layout! {
    /// The records that a poll claimed. Empty if the wait timed out.
    GroupPolled {
        /// Redeliveries first, then new records, each in offset order.
        records: List<Claimed>,
        /// The stream's incarnation. Sent only with the `incarnations` extension.
        incarnation: Option<u64> = 0x0001,
        /// A job must run alone, because it may have killed a worker. The worker claims nothing more until all its jobs
        /// are settled, and then asks this shard first. Sent only if the claim has `isolates`.
        alone: bool = 0x0002,
    }
}

item! {
    /// One delivery of one record.
    Claim {
        /// The record's offset.
        offset: u64,
        /// The delivery's attempt number, or 0 to mean whichever delivery is current.
        attempts: u32,
    }
}

layout! {
    /// Acknowledges claimed records as finished.
    GroupAck {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The deliveries.
        claims: List<Claim>,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
        /// The stream's incarnation when the claims were made.
        incarnation: Option<u64> = 0x0002,
    }
}

layout! {
    /// Returns claimed records to the group for redelivery.
    GroupNack {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The delay before redelivery, in milliseconds.
        delay_ms: u64,
        /// The deliveries.
        claims: List<Claim>,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
        /// The stream's incarnation when the claims were made.
        incarnation: Option<u64> = 0x0002,
    }
}

layout! {
    /// Moves records that cannot be processed to the dead letters.
    GroupSetAside {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The reason, which is stored with the dead letters.
        reason: Text,
        /// The deliveries.
        claims: List<Claim>,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
        /// The stream's incarnation when the claims were made.
        incarnation: Option<u64> = 0x0002,
    }
}

item! {
    /// A delivery that was not settled, and why.
    Unsettled {
        /// The record's offset.
        offset: u64,
        /// The attempt number that the request gave.
        attempts: u32,
        /// The error code's number. The record's state was not changed.
        code: u16,
    }
}

layout! {
    /// The deliveries were settled durably, except for those listed.
    Settled {
        /// The deliveries that were not settled.
        unsettled: List<Unsettled>,
    }
}

layout! {
    /// Extends claims.
    GroupExtend {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The new duration of the claims, in milliseconds from now. Must be above 0.
        extend_ms: u64,
        /// The deliveries.
        claims: List<Claim>,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
        /// The stream's incarnation when the claims were made.
        incarnation: Option<u64> = 0x0002,
    }
}

layout! {
    /// The result of extending claims.
    GroupExtended {
        /// The granted duration, in milliseconds from now.
        visible_ms: u64,
        /// Claims that are no longer valid.
        unsettled: List<Unsettled>,
    }
}

layout! {
    /// Lists dead letters.
    GroupDeadLetters {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The most items to return; 0 for a full page.
        limit: u32,
        /// Only offsets greater than this one.
        after: Option<u64> = 0x0001,
        /// Whether to send keys, headers and values too.
        want_values: bool = 0x0002,
    }
}

item! {
    /// A record that was set aside.
    DeadLetter {
        /// The record's offset.
        offset: u64,
        /// How many times the record was delivered.
        attempts: u32,
        /// Why it was set aside.
        reason: Text,
        /// When it was set aside, Unix milliseconds.
        set_aside_at_ms: i64,
        /// When it was appended, Unix milliseconds.
        timestamp_ms: i64,
        /// Its key.
        key: Option<Bytes>,
        /// Its headers, in order.
        headers: List<Header>,
        /// Its value.
        value: Option<Bytes>,
    }
}

layout! {
    /// One page of dead letters.
    DeadLetters {
        /// Ascending by offset.
        letters: List<DeadLetter>,
        /// Whether more dead letters follow this page.
        more: bool = 0x0001,
    }
}

layout! {
    /// Queues dead letters for redelivery.
    GroupRedrive {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The offsets of the dead letters; absent for all.
        offsets: Option<List<u64>> = 0x0001,
    }
}

layout! {
    /// Discards dead letters.
    GroupDiscard {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The offsets of the dead letters; absent for all.
        offsets: Option<List<u64>> = 0x0001,
    }
}

layout! {
    /// The result of a redrive or a discard.
    LettersMoved {
        /// How many dead letters were queued or discarded.
        count: u64,
        /// The offsets that are not dead letters of the group.
        missing: List<u64>,
    }
}

layout! {
    /// Moves a group's position and cancels its claims. With `if_new`, a group that is already in use is left
    /// unchanged.
    GroupSeek {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The new position.
        start: Start,
        /// Seek only if the group has no position and has delivered nothing yet.
        if_new: bool = 0x0001,
    }
}

layout! {
    /// A group's position.
    GroupSought {
        /// All records below this offset are finished.
        offset: u64,
        /// Whether the seek changed the group's position.
        moved: bool = 0x0001,
    }
}

layout! {
    /// Asks what a seek would do. Changes nothing.
    GroupSeekPlan {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The new position.
        start: Start,
    }
}

item! {
    /// Consecutive offsets.
    OffsetRange {
        /// The first offset.
        start: u64,
        /// The offset after the last one.
        end: u64,
    }
}

layout! {
    /// What a seek would do now.
    GroupSeekPlanned {
        /// The new position.
        offset: u64,
        /// The finished jobs that would run again.
        repeated: u64,
        /// The running and retrying jobs that would start again from their first attempt.
        restarted: u64,
        /// The unfinished jobs that would never run.
        dropped: u64,
        /// The offsets of the dropped jobs, ascending. Only the first 100 ranges are listed.
        dropped_offsets: List<OffsetRange>,
    }
}

layout! {
    /// Asks for a group's progress.
    GroupDescribe {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
    }
}

item! {
    /// A group's progress on one shard.
    GroupStanding {
        /// All records below this offset are finished. Absent until the group has stored a position.
        committed: Option<u64>,
        /// The shard's next offset (exclusive end).
        tail: u64,
        /// The number of records that have never been delivered.
        lag: u64,
        /// The number of records that workers currently have claimed.
        in_flight: u64,
        /// The number of records waiting for redelivery.
        owed: u64,
        /// The number of dead letters.
        dead_letters: u64,
    }
}

layout! {
    /// A group's progress.
    GroupDescribed {
        /// The progress on the requested shard.
        standing: GroupStanding,
    }
}

layout! {
    /// Deletes a group with its position, claims and dead letters.
    GroupDelete {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// Deletes the group even if it has members.
        force: bool = 0x0001,
    }
}

layout! {
    /// The result of deleting a group.
    GroupDeleted {
        /// Whether the group existed.
        existed: bool = 0x0001,
    }
}

layout! {
    /// Lists the groups of a shard in the order of their names.
    GroupList {
        /// The shard.
        shard: u32,
        /// The most items to return; 0 for a full page.
        limit: u32,
        /// Only names greater than this one.
        after: Option<Text> = 0x0001,
    }
}

item! {
    /// One group of a list.
    GroupListing {
        /// Its name.
        group: Text,
        /// Its progress.
        standing: GroupStanding,
    }
}

layout! {
    /// One page of groups.
    GroupListed {
        /// Ascending by name.
        groups: List<GroupListing>,
        /// Whether more groups follow this page.
        more: bool = 0x0001,
    }
}

/// Encoded as a tag byte. For an explicit offset, the offset follows.
impl Field for Start {
    fn put(&self, into: &mut BytesMut, _field: &'static str) -> Result<(), PublishTooLong> {
        match *self {
            Self::Latest => into.put_u8(0),
            Self::Earliest => into.put_u8(1),
            Self::Offset(offset) => {
                into.put_u8(2);
                into.put_u64(offset);
            }
        }
        Ok(())
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        match cursor.u8(field)? {
            0 => Ok(Self::Latest),
            1 => Ok(Self::Earliest),
            2 => cursor.u64(field).map(Self::Offset),
            other => Err(Malformed::Value {
                field,
                value: other.into(),
            }),
        }
    }
}
