//! Calls for work queues: waiting for jobs, failing and releasing them, and the retry policy.

use std::time::Duration;

use bytes::BytesMut;
use felix_model::RetryPolicy;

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
    /// A record is available, or the wait is over.
    GroupWaited {}
}

layout! {
    /// Gives records back without counting their attempts.
    GroupRelease {
        /// The shard.
        shard: u32,
        /// The group.
        group: Text,
        /// The deliveries.
        claims: List<Claim>,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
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
        /// What went wrong. The dead letter carries it if this was the last attempt.
        reason: Text,
        /// The consumer's name, if it polled under one.
        consumer: Option<Text> = 0x0001,
        /// Replaces the backoff of the retry policy, in milliseconds.
        delay_ms: Option<u64> = 0x0002,
    }
}

layout! {
    /// What follows a failed attempt.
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
