//! Saves a classic group's members for the log and restores them after a restart.

use bytes::Bytes;
use felix_model::TimeMs;

use super::super::MemberId;
use super::types::{ClassicOptions, ClassicState, Client, MemberIdentity, Protocol};
use super::{ClassicGroup, Member};

/// A classic group without its timers and waiting requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClassicSnapshot {
    /// Increases whenever the stored state changes but the generation does not.
    pub revision: u64,
    /// Whether the assignments are current. If not, a restart begins a rebalance.
    pub is_stable: bool,
    /// The assignment protocol of the generation.
    pub protocol: Option<MemberId>,
    /// The member that assigns the partitions.
    pub leader: Option<MemberId>,
    /// The members that have completed a join.
    pub members: Vec<MemberSnapshot>,
}

/// One member of a [`ClassicSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSnapshot {
    /// Its member id and instance id.
    pub who: MemberIdentity,
    /// Its program and host.
    pub client: Client,
    /// Its session timeout.
    pub session_ms: u64,
    /// Its rebalance timeout.
    pub rebalance_ms: u64,
    /// The assignment protocols it offered.
    pub protocols: Vec<Protocol>,
    /// Its latest assignment.
    pub assignment: Bytes,
}

impl ClassicGroup {
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    pub(crate) fn snapshot(&self) -> ClassicSnapshot {
        // Leave out new members, which may not know their ids yet. After a restart, such a member would block the
        // rebalance until its session expired.
        let joined = self
            .members
            .iter()
            .filter(|(_, member)| member.joined_in > 0);
        let members = joined.map(|(id, member)| MemberSnapshot {
            who: MemberIdentity {
                member: id.clone(),
                instance: member.instance.clone(),
            },
            client: member.client.clone(),
            session_ms: member.session_ms,
            rebalance_ms: member.rebalance_ms,
            protocols: member.protocols.clone(),
            assignment: member.assignment.clone(),
        });
        ClassicSnapshot {
            revision: self.revision,
            is_stable: self.state == ClassicState::Stable,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            members: members.collect(),
        }
    }

    /// The group as it was saved. [`Self::resume`] starts its timers.
    pub(crate) fn restore(
        options: ClassicOptions,
        generation: u32,
        protocol_type: &str,
        saved: ClassicSnapshot,
    ) -> Self {
        let mut group = Self::after(options, generation);
        group.revision = saved.revision;
        if saved.members.is_empty() {
            return group;
        }
        group.state = if saved.is_stable {
            ClassicState::Stable
        } else {
            ClassicState::Preparing
        };
        group.protocol_type = Some(protocol_type.into());
        group.protocol = saved.protocol;
        group.leader = saved.leader;
        for saved in saved.members {
            let MemberIdentity {
                member: id,
                instance,
            } = saved.who;
            if let Some(instance) = &instance {
                group.instances.insert(instance.clone(), id.clone());
            }
            let member = Member {
                instance,
                client: saved.client,
                session_ms: saved.session_ms,
                rebalance_ms: saved.rebalance_ms,
                expires: TimeMs(0),
                protocols: saved.protocols,
                joining: None,
                syncing: None,
                joined_in: generation,
                assignment: saved.assignment,
            };
            group.members.insert(id, member);
        }
        group
    }

    /// Restarts the session timeout of every member, and the timeout of a rebalance in progress.
    pub(crate) fn resume(&mut self, now: TimeMs) {
        for member in self.members.values_mut() {
            member.expires = now.plus(member.session_ms);
        }
        if self.state == ClassicState::Preparing {
            self.round_ends = Some(now.plus(self.longest_rebalance_ms()));
        }
    }
}
