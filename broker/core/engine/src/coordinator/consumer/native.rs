//! Serves native groups. They use the same assignment logic and log records as KIP-848 groups.
//!
//! A native member differs in three ways. It chooses its own session timeout. A process that joins
//! under the same name replaces the member. Every change to its shards starts a new epoch, so that
//! a delayed heartbeat cannot release a shard.

use std::collections::BTreeSet;

use felix_model::TimeMs;

use super::member::Member;
use super::{Consumer, MemberRecord, Partition, Topic, TopicName};
use crate::membership::{MemberId, MembershipRefused};

/// A shorter session timeout would mistake a slow network for a crash.
const SESSION_MS_MIN: u64 = 1_000;
/// A longer session timeout would leave a crashed member's shards idle for too long.
const SESSION_MS_MAX: u64 = 300_000;

/// How long a member may take to give a shard back.
const REVOKE_MS: u64 = 60_000;

/// How long a group's first member waits for others to join. Also the heartbeat interval of a member that is waiting
/// for shards.
const WAIT_MS: u64 = 250;

/// The most members of a native group: one for each shard of the largest possible stream.
const MEMBERS_MAX: usize = 1_024;

/// The stored session of a native member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NativeSession {
    /// The session timeout: how long the member may go without a heartbeat.
    pub timeout_ms: u64,
    /// The epoch at which the member joined. A heartbeat with a lower epoch comes from a process that was replaced.
    pub joined: u32,
}

/// The connection and login of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub connection: u64,
    /// The login on that connection.
    pub login: u64,
}

/// A call of a native member.
#[derive(Clone, Debug)]
pub struct NativeCall {
    pub member: MemberId,
    /// The connection and login of the call.
    pub origin: Origin,
    /// The group's stream.
    pub stream: TopicName,
    /// The number and the width of that stream.
    pub topic: Topic,
    /// The shards that the member is working on.
    pub held: Vec<u32>,
    pub request: NativeRequest,
}

/// A native member's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NativeRequest {
    /// Joins the group. The member keeps the shards in `held` that no other member owns.
    Join {
        /// The session timeout.
        session_ms: u64,
    },
    /// Stays in the group.
    Heartbeat {
        /// The generation of the last assignment that the member received.
        generation: u64,
    },
    /// Leaves the group. The member must have stopped work on all its shards.
    Leave,
}

/// The shards that a native member may work on. Empty once it has left.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NativeAssignment {
    /// The assignment's generation, which grows whenever the member's shards change.
    pub generation: u64,
    /// The shards, in ascending order.
    pub shards: Vec<u32>,
    /// The time until the next heartbeat is due, in milliseconds.
    pub heartbeat_ms: u64,
}

impl NativeCall {
    fn held(&self) -> BTreeSet<Partition> {
        let number = self.topic.number;
        self.held
            .iter()
            .map(|&shard| Partition { number, shard })
            .collect()
    }
}

/// A native member in a listing.
#[derive(Debug)]
pub struct NativeMember<'a> {
    pub id: &'a MemberId,
    pub shards: Vec<u32>,
    pub last_call: TimeMs,
}

impl Consumer {
    pub(in crate::coordinator) fn native(
        &mut self,
        now: TimeMs,
        call: &NativeCall,
    ) -> Result<NativeAssignment, MembershipRefused> {
        self.pass(now);
        let before = self.kept(&call.member).cloned();
        match call.request {
            NativeRequest::Join { session_ms } => self.join_native(now, call, session_ms)?,
            NativeRequest::Heartbeat { generation } => {
                let member = self.member(call)?;
                if member
                    .kept
                    .native
                    .is_some_and(|native| generation < u64::from(native.joined))
                {
                    return Err(MembershipRefused::Fenced);
                }
                if generation == u64::from(member.kept.epoch) {
                    member.update_owned(&call.held());
                }
            }
            NativeRequest::Leave => {
                if self
                    .member(call)?
                    .origin
                    .is_some_and(|origin| origin.connection != call.origin.connection)
                {
                    return Err(MembershipRefused::Fenced);
                }
                self.remove(&call.member);
                self.share_out();
                return Ok(NativeAssignment::default());
            }
        }
        let assignment = self.assign_native(now, call);
        if self.kept(&call.member) != before.as_ref() {
            self.touched.insert(call.member.clone());
        }
        assignment
    }

    /// Lists the native members.
    pub fn native_members(&self) -> impl Iterator<Item = NativeMember<'_>> {
        self.members.iter().filter_map(|(id, member)| {
            let seen = member
                .expires
                .0
                .saturating_sub(member.kept.native?.timeout_ms);
            Some(NativeMember {
                id,
                shards: shards(&member.kept),
                last_call: TimeMs(seen),
            })
        })
    }

    /// Removes the members whose login id is `login`. Returns whether there were any.
    pub(in crate::coordinator) fn expel(&mut self, now: TimeMs, login: u64) -> bool {
        let mut found = false;
        for member in self.members.values_mut() {
            if member.origin.is_some_and(|origin| origin.login == login) {
                member.expires = now;
                found = true;
            }
        }
        if found {
            self.pass(now);
        }
        found
    }

    /// Takes revoked shards away from native members that have not given them back in time. The members stay in the
    /// group and keep their other shards.
    pub(super) fn end_native_revocations(&mut self, now: TimeMs) {
        for (id, member) in &mut self.members {
            if member.kept.native.is_some()
                && member.revoke_until.take_if(|until| *until <= now).is_some()
            {
                member.kept.revoking.clear();
                self.touched.insert(id.clone());
            }
        }
    }

    fn join_native(
        &mut self,
        now: TimeMs,
        call: &NativeCall,
        asked: u64,
    ) -> Result<(), MembershipRefused> {
        if !(SESSION_MS_MIN..=SESSION_MS_MAX).contains(&asked) {
            return Err(MembershipRefused::InvalidSession {
                asked,
                min: SESSION_MS_MIN,
                max: SESSION_MS_MAX,
            });
        }
        if self.members.len() >= MEMBERS_MAX && !self.members.contains_key(&call.member) {
            return Err(MembershipRefused::Full { limit: MEMBERS_MAX });
        }
        if self.members.is_empty() {
            self.assign_from = now.plus(WAIT_MS);
        }
        let free = &call.held() - &self.held_by_others(&call.member);
        self.epoch += 1;
        let new = || {
            Member::restored(MemberRecord {
                rebalance_ms: REVOKE_MS,
                assigned: free.clone(),
                target: free,
                ..MemberRecord::default()
            })
        };
        let kept = &mut self
            .members
            .entry(call.member.clone())
            .or_insert_with(new)
            .kept;
        kept.epoch = self.epoch;
        kept.native = Some(NativeSession {
            timeout_ms: asked,
            joined: self.epoch,
        });
        Ok(())
    }

    /// Renews a member's session and moves the member towards its target assignment.
    fn assign_native(
        &mut self,
        now: TimeMs,
        call: &NativeCall,
    ) -> Result<NativeAssignment, MembershipRefused> {
        let name = call.stream.clone();
        let topic = call.topic;
        if self.member(call)?.kept.reads.insert(name, Some(topic)) != Some(Some(topic)) {
            self.share_out();
        }
        let taken = self.held_by_others(&call.member);
        let member = self
            .members
            .get_mut(&call.member)
            .ok_or(MembershipRefused::UnknownMember)?;
        if now >= self.assign_from && member.approach(now, member.kept.epoch, &taken) {
            self.epoch += 1;
            member.kept.epoch = self.epoch;
        }
        let kept = &member.kept;
        let timeout_ms = kept.native.map_or(0, |native| native.timeout_ms);
        member.expires = now.plus(timeout_ms);
        member.origin = Some(call.origin);
        Ok(NativeAssignment {
            generation: kept.epoch.into(),
            shards: shards(kept),
            heartbeat_ms: if kept.assigned == kept.target {
                timeout_ms / 3
            } else {
                WAIT_MS
            },
        })
    }

    fn member(&mut self, call: &NativeCall) -> Result<&mut Member, MembershipRefused> {
        self.members
            .get_mut(&call.member)
            .ok_or(MembershipRefused::UnknownMember)
    }
}

fn shards(member: &MemberRecord) -> Vec<u32> {
    member
        .assigned
        .iter()
        .map(|partition| partition.shard)
        .collect()
}
