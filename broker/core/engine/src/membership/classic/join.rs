//! Admits members, and handles a join in each state of the group.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};
use felix_model::TimeMs;

use super::super::{CONSUMERS, MemberId, MembershipRefused};
use super::types::{
    ClassicAnswer, ClassicEffect, ClassicJoin, ClassicState, Joined, JoinedMember, MemberIdentity,
    Protocol,
};
use super::{ClassicGroup, Member, answer};
use crate::input::Ticket;

impl ClassicGroup {
    /// Holds the join until the rebalance completes, or answers it at once if no rebalance is needed.
    pub(super) fn join(
        &mut self,
        now: TimeMs,
        ticket: Ticket,
        join: ClassicJoin,
        effects: &mut Vec<ClassicEffect>,
    ) -> Result<(), MembershipRefused> {
        self.admissible(&join)?;
        if join.who.member.is_empty() {
            return self.join_new(now, ticket, join, effects);
        }
        let id = join.who.member.clone();
        if self.promised.contains_key(&id) {
            self.speaks(&join, None)?;
            self.promised.remove(&id);
            self.enter(now, ticket, id, join, effects);
            return Ok(());
        }
        self.member(&join.who)?;
        self.speaks(&join, Some(&id))?;
        self.join_again(now, ticket, &id, join, effects);
        Ok(())
    }

    fn admissible(&self, join: &ClassicJoin) -> Result<(), MembershipRefused> {
        if self.state == ClassicState::Dead {
            return Err(MembershipRefused::NotCoordinator);
        }
        self.options.check_session(join.session_ms)
    }

    /// Checks that the member has a protocol in common with all others.
    fn speaks(&self, join: &ClassicJoin, but: Option<&MemberId>) -> Result<(), MembershipRefused> {
        let mut others = self
            .members
            .iter()
            .filter(|(id, _)| Some(*id) != but)
            .map(|(_, member)| member)
            .peekable();
        let same_type =
            others.peek().is_none() || self.protocol_type.as_ref() == Some(&join.protocol_type);
        let others: Vec<&Member> = others.collect();
        let common = join
            .protocols
            .iter()
            .any(|known| others.iter().all(|other| other.speaks(&known.name)));
        if same_type && common && !join.protocol_type.is_empty() {
            Ok(())
        } else {
            Err(MembershipRefused::InconsistentProtocol)
        }
    }

    fn join_new(
        &mut self,
        now: TimeMs,
        ticket: Ticket,
        join: ClassicJoin,
        effects: &mut Vec<ClassicEffect>,
    ) -> Result<(), MembershipRefused> {
        let before = join
            .who
            .instance
            .as_ref()
            .and_then(|instance| self.instances.get(instance))
            .cloned();
        self.speaks(&join, before.as_ref())?;
        if let Some(before) = before {
            self.replace(now, ticket, &before, join, effects);
            return Ok(());
        }
        let limit = self.options.members_max;
        if self.members.len() + self.promised.len() >= limit {
            return Err(MembershipRefused::Full { limit });
        }
        let id = join.fresh.clone();
        if join.id_required && join.who.instance.is_none() {
            self.promised.insert(id.clone(), now.plus(join.session_ms));
            return Err(MembershipRefused::IdRequired { id });
        }
        self.enter(now, ticket, id, join, effects);
        Ok(())
    }

    /// Adds a new member and starts a rebalance.
    fn enter(
        &mut self,
        now: TimeMs,
        ticket: Ticket,
        id: MemberId,
        join: ClassicJoin,
        effects: &mut Vec<ClassicEffect>,
    ) {
        if let Some(instance) = &join.who.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        if self.members.is_empty() {
            self.protocol_type = Some(join.protocol_type);
        }
        let member = Member {
            instance: join.who.instance,
            client: join.client,
            session_ms: join.session_ms,
            rebalance_ms: join.rebalance_ms,
            expires: now.plus(join.session_ms),
            protocols: join.protocols,
            joining: Some(ticket),
            syncing: None,
            joined_in: 0,
            assignment: Bytes::new(),
        };
        self.members.insert(id, member);
        self.extend_first_round(now);
        self.prepare(now, effects);
    }

    fn join_again(
        &mut self,
        now: TimeMs,
        ticket: Ticket,
        id: &MemberId,
        join: ClassicJoin,
        effects: &mut Vec<ClassicEffect>,
    ) {
        let leads = self.leader.as_ref() == Some(id);
        let state = self.state;
        let Some(member) = self.members.get_mut(id) else {
            return;
        };
        member.expires = now.plus(join.session_ms);
        let is_new = member.protocols != join.protocols;
        // In a stable group, a join from the leader asks for a rebalance. If any other member joins with unchanged
        // protocols, that member has missed the answer to its last join.
        let missed_it = match state {
            ClassicState::Completing => !is_new,
            ClassicState::Stable => !is_new && !leads,
            ClassicState::Empty | ClassicState::Preparing | ClassicState::Dead => false,
        };
        if missed_it {
            return self.answer_join(id, ticket, effects);
        }
        update(member, join.session_ms, join.rebalance_ms, join.protocols);
        if let Some(before) = member.joining.replace(ticket) {
            answer(before, Err(MembershipRefused::RebalanceInProgress), effects);
        }
        self.prepare(now, effects);
    }

    /// Replaces a static member that has returned under a new member id. A stable group rebalances only if the member
    /// has other topics, or changes the choice of protocol. The rest of its metadata, such as the partitions that it
    /// owns, is expected to differ after a restart.
    fn replace(
        &mut self,
        now: TimeMs,
        ticket: Ticket,
        before: &MemberId,
        join: ClassicJoin,
        effects: &mut Vec<ClassicEffect>,
    ) {
        let Some(mut member) = self.members.remove(before) else {
            return;
        };
        let id = join.fresh;
        member.client = join.client;
        self.revision += 1;
        let parked = [member.joining.take(), member.syncing.take()];
        for ticket in parked.into_iter().flatten() {
            answer(ticket, Err(MembershipRefused::Fenced), effects);
        }
        let chosen = self.protocol.clone();
        let metadata = member.metadata(chosen.as_ref());
        update(
            &mut member,
            join.session_ms,
            join.rebalance_ms,
            join.protocols,
        );
        member.expires = now.plus(join.session_ms);
        let has_new_topics = join.protocol_type.as_str() == CONSUMERS
            && topics(&member.metadata(chosen.as_ref())) != topics(&metadata);
        if let Some(instance) = &member.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        self.members.insert(id.clone(), member);
        let leads = self.leader.as_ref() == Some(before);
        if leads {
            self.leader = Some(id.clone());
        }
        if self.state == ClassicState::Stable && !has_new_topics && self.vote() == chosen {
            let mut joined = self.joined(&id);
            if leads && join.can_skip_assignment {
                joined.skip_assignment = true;
            } else if leads {
                // An older client that is told it leads would assign again, and may then ask for a rebalance.
                joined.leader = before.clone();
                joined.members.clear();
            }
            return answer(ticket, Ok(ClassicAnswer::Joined(joined)), effects);
        }
        if let Some(member) = self.members.get_mut(&id) {
            member.joining = Some(ticket);
        }
        self.prepare(now, effects);
    }

    pub(super) fn answer_join(
        &self,
        id: &MemberId,
        ticket: Ticket,
        effects: &mut Vec<ClassicEffect>,
    ) {
        answer(ticket, Ok(ClassicAnswer::Joined(self.joined(id))), effects);
    }

    fn joined(&self, id: &MemberId) -> Joined {
        let leader = self.leader.clone().unwrap_or_else(|| id.clone());
        let members = if leader == *id {
            self.joined_members()
        } else {
            Vec::new()
        };
        Joined {
            member: id.clone(),
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader,
            members,
            skip_assignment: false,
        }
    }

    fn joined_members(&self) -> Vec<JoinedMember> {
        self.members
            .iter()
            .map(|(id, member)| JoinedMember {
                who: MemberIdentity {
                    member: id.clone(),
                    instance: member.instance.clone(),
                },
                metadata: member.metadata(self.protocol.as_ref()),
            })
            .collect()
    }
}

fn update(member: &mut Member, session_ms: u64, rebalance_ms: u64, protocols: Vec<Protocol>) {
    member.session_ms = session_ms;
    member.rebalance_ms = rebalance_ms;
    member.protocols = protocols;
}

/// The topics in a consumer's metadata, which begins with a version and a list of their names.
fn topics(metadata: &[u8]) -> Option<BTreeSet<&[u8]>> {
    let mut rest = metadata.get(size_of::<i16>()..)?;
    let count = rest.try_get_i32().ok()?;
    let names = (0..count).map(|_| {
        let length = rest.try_get_u16().ok()?;
        rest.split_off(..usize::from(length))
    });
    names.collect()
}
