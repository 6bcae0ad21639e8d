//! Calls for work queues: waiting for jobs, failing and releasing them, retry policies and settings.

use std::time::Duration;

use bytes::BytesMut;
use felix_model::{GroupSettings, Rate, RetryPolicy};

use super::field::{Field, List, Text, layout};
use super::group::Claim;
use crate::cursor::{Cursor, Malformed};
use crate::publish::PublishTooLong;

layout! {
    /// Waits until a poll would find a record. Claims nothing.
    GroupWait {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// How long to wait, in milliseconds.
        wait_ms: u32,
    }
}

layout! {
    /// A shard's message to shard 0 about a group's limits, or the answer to it. Only brokers may send it.
    GroupShare {
        /// The stream's incarnation.
        incarnation: u64,
        /// The group.
        group: Text,
        /// The shard that sends the message.
        from_shard: u32,
        /// The shard that receives it.
        to_shard: u32,
        /// The version of the reporting shard's share.
        version: u64,
        /// The most running jobs that the reporting shard can have.
        bound_running: u32,
        /// The most starts in one period that the reporting shard can have.
        bound_starts: u32,
        /// The running jobs that are wanted or granted.
        running: u32,
        /// The starts in one period that are wanted or granted.
        starts: u32,
        /// Makes this a question for the group's settings, from a shard that was added later.
        asks_settings: bool = 0x0001,
        /// Makes this the answer to that question. It is the shard count for which the settings were set, or 0.
        stored_shards: Option<u32> = 0x0002,
        /// In that answer, the settings. Absent if the group has not been used on shard 0.
        settings: Option<GroupSettings> = 0x0004,
        /// In that answer, the retry policy. Absent if the defaults apply.
        policy: Option<RetryPolicy> = 0x0008,
        /// In that answer, whether the group is paused.
        paused: bool = 0x0010,
    }
}

layout! {
    /// A record is available, or the wait is over.
    GroupWaited {}
}

layout! {
    /// Returns claimed records for redelivery, without counting the delivery as an attempt.
    GroupRelease {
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
    /// Reports a failed attempt.
    GroupFail {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The delivery.
        claim: Claim,
        /// The error. It is stored with the dead letter if this was the last attempt.
        reason: Text,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
        /// The delay before the next attempt, in milliseconds. It overrides the retry policy's backoff.
        delay_ms: Option<u64> = 0x0002,
        /// The stream's incarnation when the claim was made.
        incarnation: Option<u64> = 0x0004,
    }
}

layout! {
    /// The result of reporting a failed attempt.
    GroupFailed {
        /// Milliseconds until the next attempt; absent when the record is now a dead letter.
        retry_ms: Option<u64> = 0x0001,
    }
}

layout! {
    /// Reads a group's retry policy.
    GroupPolicyGet {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
    }
}

layout! {
    /// Sets a group's retry policy, and creates the group if it is new.
    GroupPolicySet {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// Absent to remove the policy.
        policy: Option<RetryPolicy> = 0x0001,
    }
}

layout! {
    /// A group's retry policy.
    GroupPolicy {
        /// Absent when the defaults apply.
        policy: Option<RetryPolicy> = 0x0001,
    }
}

layout! {
    /// Claims records, but skips any record that must wait for an unfinished earlier record with the same key. The call
    /// returns at once, even if it claims nothing. If the group is new, it is created in shared mode, where any worker
    /// may claim from any shard.
    GroupClaim {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The worker's name.
        consumer: Text,
        /// The most items to return.
        max_records: u32,
        /// How long the claims last; 0 for the default.
        visibility_ms: u32,
        /// Before claiming new records, takes over the claims that this worker held on older connections.
        reclaim: bool = 0x0001,
        /// Declares that the worker processes the records in order, so the broker may give it several with the same
        /// key.
        sequential: bool = 0x0002,
        /// How long ago the worker joined, in milliseconds. If the group was deleted since, the call is refused.
        worker_age_ms: Option<u64> = 0x0004,
        /// Declares that the worker follows the reply's `alone`.
        isolates: bool = 0x0008,
        /// With `isolates`, says that the worker has unsettled jobs, perhaps of other shards or groups.
        busy: bool = 0x0010,
    }
}

layout! {
    /// Reads a group's settings.
    GroupSettingsGet {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
    }
}

layout! {
    /// Changes a group's settings on one shard, and creates the group if it is new.
    GroupSettingsSet {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The new settings. Their limits apply to the whole group.
        settings: GroupSettings,
    }
}

layout! {
    /// A group's settings.
    GroupConfigured {
        /// The stream's shard count.
        shards: u32,
        /// Absent if the group has not been used on this shard.
        settings: Option<GroupSettings> = 0x0001,
    }
}

const SHARED: u16 = 1;
const MAX_RUNNING: u16 = 2;
const RATE: u16 = 4;

impl Field for GroupSettings {
    fn put(&self, into: &mut BytesMut, field: &'static str) -> Result<(), PublishTooLong> {
        let shared = if self.shared { SHARED } else { 0 };
        let flags =
            shared | self.max_running.map_or(0, |_| MAX_RUNNING) | self.rate.map_or(0, |_| RATE);
        flags.put(into, field)?;
        if let Some(jobs) = self.max_running {
            jobs.put(into, field)?;
        }
        if let Some(rate) = self.rate {
            rate.jobs.put(into, field)?;
            rate.per_ms().put(into, field)?;
        }
        Ok(())
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        let flags = cursor.u16(field)?;
        crate::extension::known_flags(flags, SHARED | MAX_RUNNING | RATE)?;
        let mut settings = Self::default();
        settings.shared = flags & SHARED != 0;
        if flags & MAX_RUNNING != 0 {
            settings.max_running = Some(cursor.u32(field)?);
        }
        if flags & RATE != 0 {
            settings.rate = Some(Rate {
                jobs: cursor.u32(field)?,
                per: Duration::from_millis(cursor.u64(field)?),
            });
        }
        Ok(settings)
    }
}

impl Field for RetryPolicy {
    fn put(&self, into: &mut BytesMut, field: &'static str) -> Result<(), PublishTooLong> {
        self.attempts.put(into, field)?;
        self.backoff_ms().put(into, field)?;
        self.backoff_max_ms().put(into, field)?;
        self.multiplier.put(into, field)?;
        self.jitter_percent.put(into, field)
    }

    fn read(cursor: &mut Cursor, field: &'static str) -> Result<Self, Malformed> {
        let mut policy = Self::default();
        policy.attempts = cursor.u32(field)?;
        policy.backoff = Duration::from_millis(cursor.u64(field)?);
        policy.backoff_max = Duration::from_millis(cursor.u64(field)?);
        policy.multiplier = cursor.u32(field)?;
        policy.jitter_percent = cursor.u32(field)?;
        Ok(policy)
    }
}
