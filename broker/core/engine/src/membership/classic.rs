//! Runs Kafka's classic group protocol, in which one member assigns the partitions.
//!
//! ```text
//!            first join              all joined, or time is up          leader's sync
//!   Empty ───────────▶ Preparing ──────────────────────────▶ Completing ─────────────▶ Stable
//!     ▲                   ▲  ▲                                   │                       │
//!     │ all are gone      │  └── a member leaves, is lost or ────┘                       │
//!     └───────────────────┘      joins with something new ◀──────────────────────────────┘
//! ```
//!
//! Joins are answered once all members have joined, which ends `Preparing`. The answer names the generation and the
//! leader, and only the leader gets the list of members. The leader sends all assignments with its sync, and each
//! member's sync is answered with that member's assignment. This module never decodes subscriptions or assignments.
//!
//! A member with an instance id may return under a new member id without a rebalance.

mod join;
mod rounds;
mod snapshot;
mod sync;
mod types;

use std::collections::BTreeMap;

use bytes::Bytes;
use felix_model::TimeMs;

use super::{MemberId, MembershipRefused, earlier};
use crate::input::Ticket;

pub use snapshot::{ClassicSnapshot, MemberSnapshot};
pub use types::{
    ClassicAnswer, ClassicEffect, ClassicInput, ClassicJoin, ClassicOptions, ClassicState,
    ClassicSync, Client, Joined, JoinedMember, MemberIdentity, Protocol,
};

type ClassicOutcome = Result<ClassicAnswer, MembershipRefused>;

/// A group in which one member, the leader, assigns the partitions.
#[derive(Debug)]
pub struct ClassicGroup {
    options: ClassicOptions,
    state: ClassicState,
    generation: u32,
    /// See [`ClassicSnapshot::revision`].
    revision: u64,
    protocol_type: Option<MemberId>,
    /// The assignment protocol of this generation.
    protocol: Option<MemberId>,
    leader: Option<MemberId>,
    members: BTreeMap<MemberId, Member>,
    instances: BTreeMap<MemberId, MemberId>,
    /// Member ids that were given out but have not joined yet, with their expiry times.
    promised: BTreeMap<MemberId, TimeMs>,
    /// The deadline of the `Preparing` or `Completing` phase. Once it passes, the rebalance goes on without the missing
    /// members.
    round_ends: Option<TimeMs>,
    /// While the group's first rebalance waits for more members, the time beyond which that wait cannot be extended.
    /// Otherwise `None`.
    gathering: Option<TimeMs>,
}

#[derive(Debug)]
struct Member {
    instance: Option<MemberId>,
    client: Client,
    session_ms: u64,
    rebalance_ms: u64,
    expires: TimeMs,
    protocols: Vec<Protocol>,
    joining: Option<Ticket>,
    syncing: Option<Ticket>,
    /// The generation of the last rebalance that the member took part in.
    joined_in: u32,
    assignment: Bytes,
}

impl Member {
    fn is_waiting(&self) -> bool {
        self.joining.is_some() || self.syncing.is_some()
    }

    fn speaks(&self, protocol: &MemberId) -> bool {
        self.protocols.iter().any(|known| known.name == *protocol)
    }

    fn metadata(&self, protocol: Option<&MemberId>) -> Bytes {
        let known = self
            .protocols
            .iter()
            .find(|known| Some(&known.name) == protocol);
        known.map_or_else(Bytes::new, |known| known.metadata.clone())
    }
}

impl ClassicGroup {
    /// A group without members.
    pub fn new(options: ClassicOptions) -> Self {
        Self {
            options,
            state: ClassicState::Empty,
            generation: 0,
            revision: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            instances: BTreeMap::new(),
            promised: BTreeMap::new(),
            round_ends: None,
            gathering: None,
        }
    }

    /// Handles one input and adds the answers that can be given now to `effects`. `now` must not decrease.
    pub fn handle(&mut self, now: TimeMs, input: ClassicInput, effects: &mut Vec<ClassicEffect>) {
        self.pass(now, effects);
        match input {
            ClassicInput::Join { ticket, join } => {
                if let Err(refused) = self.join(now, ticket, join, effects) {
                    answer(ticket, Err(refused), effects);
                }
            }
            ClassicInput::Sync { ticket, sync } => {
                if let Err(refused) = self.sync(now, ticket, sync, effects) {
                    answer(ticket, Err(refused), effects);
                }
            }
            ClassicInput::Beat {
                ticket,
                who,
                generation,
            } => {
                let beat = self.beat(now, &who, generation);
                answer(ticket, beat.map(|()| ClassicAnswer::Alive), effects);
            }
            ClassicInput::Leave { ticket, members } => {
                let left = members
                    .into_iter()
                    .map(|who| self.leave(now, who, effects))
                    .collect();
                answer(ticket, Ok(ClassicAnswer::Left(left)), effects);
            }
            ClassicInput::Tick => {}
            ClassicInput::Close => self.close(effects),
        }
        self.end_round(now, effects);
    }

    /// When to pass in the next [`ClassicInput::Tick`].
    pub fn next_deadline(&self) -> Option<TimeMs> {
        let silent = self.members.values().filter(|member| !member.is_waiting());
        let expiries = silent.map(|member| Some(member.expires));
        let promises = self.promised.values().map(|until| Some(*until));
        expiries.chain(promises).fold(self.round_ends, earlier)
    }

    /// Checks that a member may commit offsets. `generation` is `None` for a client that has not joined, which may
    /// commit only while the group is empty.
    ///
    /// # Errors
    /// Why the commit is refused. Members may still commit during `Preparing`, because they commit their offsets before
    /// they give up partitions.
    pub fn may_commit(
        &self,
        who: &MemberIdentity,
        generation: Option<u32>,
    ) -> Result<(), MembershipRefused> {
        let Some(generation) = generation else {
            return match self.state {
                ClassicState::Empty => Ok(()),
                ClassicState::Dead => Err(MembershipRefused::NotCoordinator),
                ClassicState::Preparing | ClassicState::Completing | ClassicState::Stable => {
                    Err(MembershipRefused::UnknownMember)
                }
            };
        };
        self.member(who)?;
        self.same_generation(generation)?;
        match self.state {
            ClassicState::Completing => Err(MembershipRefused::RebalanceInProgress),
            ClassicState::Empty
            | ClassicState::Preparing
            | ClassicState::Stable
            | ClassicState::Dead => Ok(()),
        }
    }

    /// Creates an empty group that has given out generations up to `generation`.
    pub fn after(options: ClassicOptions, generation: u32) -> Self {
        Self {
            generation,
            ..Self::new(options)
        }
    }

    /// The members' protocol type, or `None` while the group is empty.
    pub fn protocol_type(&self) -> Option<&MemberId> {
        self.protocol_type.as_ref()
    }

    /// The assignment protocol of this generation.
    pub fn protocol(&self) -> Option<&MemberId> {
        self.protocol.as_ref()
    }

    /// Each member with its metadata for the current protocol, and its assignment.
    pub fn members(&self) -> impl Iterator<Item = (JoinedMember, &Bytes)> {
        self.members.iter().map(|(id, member)| {
            let who = MemberIdentity {
                member: id.clone(),
                instance: member.instance.clone(),
            };
            let metadata = member.metadata(self.protocol.as_ref());
            (JoinedMember { who, metadata }, &member.assignment)
        })
    }

    /// The group's state.
    pub fn state(&self) -> ClassicState {
        self.state
    }

    /// The current generation.
    pub fn generation(&self) -> u32 {
        self.generation
    }

    /// The member that assigns the partitions.
    pub fn leader(&self) -> Option<&MemberId> {
        self.leader.as_ref()
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether the group has no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// A member's assignment in this generation.
    pub fn assignment(&self, member: &MemberId) -> Option<&Bytes> {
        self.members.get(member).map(|member| &member.assignment)
    }

    /// The program and host that a member joined from.
    pub fn client(&self, member: &MemberId) -> Option<&Client> {
        self.members.get(member).map(|member| &member.client)
    }

    /// Looks up the caller. Fails if it is unknown or another process has taken its instance id.
    fn member(&self, who: &MemberIdentity) -> Result<&Member, MembershipRefused> {
        if self.state == ClassicState::Dead {
            return Err(MembershipRefused::NotCoordinator);
        }
        if let Some(instance) = &who.instance {
            match self.instances.get(instance) {
                None => return Err(MembershipRefused::UnknownMember),
                Some(id) if *id != who.member => return Err(MembershipRefused::Fenced),
                Some(_) => {}
            }
        }
        self.members
            .get(&who.member)
            .ok_or(MembershipRefused::UnknownMember)
    }

    fn same_generation(&self, named: u32) -> Result<(), MembershipRefused> {
        let current = self.generation;
        if named == current {
            Ok(())
        } else {
            Err(MembershipRefused::IllegalGeneration { current, named })
        }
    }
}

fn answer(ticket: Ticket, outcome: ClassicOutcome, effects: &mut Vec<ClassicEffect>) {
    effects.push(ClassicEffect { ticket, outcome });
}
