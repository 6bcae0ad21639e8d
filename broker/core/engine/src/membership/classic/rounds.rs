//! Starts and ends rebalances, and expires sessions.

use std::collections::BTreeMap;

use felix_model::TimeMs;

use super::super::{MemberId, MembershipRefused};
use super::types::{ClassicEffect, ClassicState};
use super::{ClassicGroup, answer};
use crate::input::Ticket;

impl ClassicGroup {
    /// Removes members whose session has expired. A member that is waiting for the answer to a join or sync does not
    /// expire.
    pub(super) fn pass(&mut self, now: TimeMs, effects: &mut Vec<ClassicEffect>) {
        self.promised.retain(|_, until| *until > now);
        let lost: Vec<MemberId> = self
            .members
            .iter()
            .filter(|(_, member)| !member.is_waiting() && member.expires <= now)
            .map(|(id, _)| id.clone())
            .collect();
        for id in &lost {
            self.forget(id, effects);
        }
        if !lost.is_empty() {
            self.after_loss(now, effects);
        }
        self.end_round(now, effects);
    }

    /// Ends the current phase of a rebalance if all members have joined or its deadline has passed.
    pub(super) fn end_round(&mut self, now: TimeMs, effects: &mut Vec<ClassicEffect>) {
        let is_over = self.round_ends.is_some_and(|ends| ends <= now);
        match self.state {
            ClassicState::Preparing => {
                let all_joined = self.gathering.is_none()
                    && self.promised.is_empty()
                    && self.members.values().all(|member| member.joining.is_some());
                if all_joined || is_over {
                    self.complete(now, effects);
                }
            }
            ClassicState::Completing if is_over => {
                let generation = self.generation;
                self.keep_only(
                    |member| member.syncing.is_some() || member.joined_in != generation,
                    effects,
                );
                self.after_loss(now, effects);
            }
            ClassicState::Completing
            | ClassicState::Empty
            | ClassicState::Stable
            | ClassicState::Dead => {}
        }
    }

    /// Extends the first rebalance's wait for more members, because another member has joined.
    pub(super) fn extend_first_round(&mut self, now: TimeMs) {
        let delay = self.options.initial_delay_ms;
        if let Some(at_most) = self.gathering {
            self.round_ends = Some(now.plus(delay).min(at_most));
        }
    }

    /// Starts a rebalance, in which all members must join again, unless one has already started.
    pub(super) fn prepare(&mut self, now: TimeMs, effects: &mut Vec<ClassicEffect>) {
        if self.state == ClassicState::Preparing {
            return;
        }
        let was_empty = self.state == ClassicState::Empty;
        self.state = ClassicState::Preparing;
        self.revision += 1;
        for member in self.members.values_mut() {
            if let Some(ticket) = member.syncing.take() {
                // Restart the member's session, because it could send no heartbeats while it waited for its sync.
                member.expires = now.plus(member.session_ms);
                answer(ticket, Err(MembershipRefused::RebalanceInProgress), effects);
            }
        }
        let longest = now.plus(self.longest_rebalance_ms());
        let delay = self.options.initial_delay_ms;
        if was_empty && delay > 0 {
            self.gathering = Some(longest);
            self.round_ends = Some(now.plus(delay).min(longest));
        } else {
            self.round_ends = Some(longest);
        }
    }

    pub(super) fn longest_rebalance_ms(&self) -> u64 {
        let all = self.members.values().map(|member| member.rebalance_ms);
        all.max().unwrap_or(0)
    }

    /// Ends the join phase and begins the next generation.
    fn complete(&mut self, now: TimeMs, effects: &mut Vec<ClassicEffect>) {
        self.gathering = None;
        self.round_ends = None;
        // Remove the members that did not rejoin. A static member stays until its session expires.
        self.keep_only(
            |member| member.joining.is_some() || member.instance.is_some(),
            effects,
        );
        if self.members.is_empty() {
            return self.empty();
        }
        if self.members.values().all(|member| member.joining.is_none()) {
            // Only absent static members are left, so no member could receive a new generation.
            self.round_ends = Some(now.plus(self.longest_rebalance_ms().max(1)));
            return;
        }
        self.generation += 1;
        self.protocol = self.vote();
        self.elect();
        self.state = ClassicState::Completing;
        self.round_ends = Some(now.plus(self.longest_rebalance_ms()));
        let generation = self.generation;
        let joined: Vec<(MemberId, Ticket)> = self
            .members
            .iter_mut()
            .filter_map(|(id, member)| {
                let ticket = member.joining.take()?;
                member.joined_in = generation;
                member.expires = now.plus(member.session_ms);
                Some((id.clone(), ticket))
            })
            .collect();
        for (id, ticket) in joined {
            self.answer_join(&id, ticket, effects);
        }
    }

    /// Keeps the current leader if it has joined this rebalance. Otherwise picks the first member that has joined.
    fn elect(&mut self) {
        let joined = |id: &MemberId| {
            self.members
                .get(id)
                .is_some_and(|member| member.joining.is_some())
        };
        if self.leader.as_ref().is_some_and(joined) {
            return;
        }
        let first_joined = self.members.keys().find(|id| joined(id));
        self.leader = first_joined.or_else(|| self.members.keys().next()).cloned();
    }

    /// The protocol that most members prefer, among the protocols that every member supports. A tie goes to the first
    /// by name.
    pub(super) fn vote(&self) -> Option<MemberId> {
        let spoken = |name: &MemberId| self.members.values().all(|member| member.speaks(name));
        let mut votes: BTreeMap<&MemberId, u32> = BTreeMap::new();
        for member in self.members.values() {
            let liked = member.protocols.iter().find(|known| spoken(&known.name));
            if let Some(liked) = liked {
                *votes.entry(&liked.name).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        let (name, _) = votes.into_iter().find(|(_, count)| *count == most)?;
        Some(name.clone())
    }

    fn keep_only(
        &mut self,
        stays: impl Fn(&super::Member) -> bool,
        effects: &mut Vec<ClassicEffect>,
    ) {
        let missing: Vec<MemberId> = self
            .members
            .iter()
            .filter(|(_, member)| !stays(member))
            .map(|(id, _)| id.clone())
            .collect();
        for id in missing {
            self.forget(&id, effects);
        }
    }

    /// Removes a member, and fails its pending requests with `UnknownMember`.
    pub(super) fn forget(&mut self, id: &MemberId, effects: &mut Vec<ClassicEffect>) {
        let Some(member) = self.members.remove(id) else {
            return;
        };
        if let Some(instance) = &member.instance {
            self.instances.remove(instance);
        }
        if self.leader.as_ref() == Some(id) {
            self.leader = None;
        }
        for ticket in [member.joining, member.syncing].into_iter().flatten() {
            answer(ticket, Err(MembershipRefused::UnknownMember), effects);
        }
    }

    /// Starts a rebalance after a member has gone, or empties the group if it was the last.
    pub(super) fn after_loss(&mut self, now: TimeMs, effects: &mut Vec<ClassicEffect>) {
        match self.state {
            ClassicState::Completing | ClassicState::Stable => {
                if self.members.is_empty() {
                    self.generation += 1;
                    self.empty();
                } else {
                    self.prepare(now, effects);
                }
            }
            ClassicState::Preparing if self.members.is_empty() => self.empty(),
            ClassicState::Preparing | ClassicState::Empty | ClassicState::Dead => {}
        }
    }

    fn empty(&mut self) {
        self.state = ClassicState::Empty;
        self.revision += 1;
        self.protocol = None;
        self.protocol_type = None;
        self.leader = None;
        self.round_ends = None;
        self.gathering = None;
    }

    pub(crate) fn close(&mut self, effects: &mut Vec<ClassicEffect>) {
        for member in std::mem::take(&mut self.members).into_values() {
            for ticket in [member.joining, member.syncing].into_iter().flatten() {
                answer(ticket, Err(MembershipRefused::NotCoordinator), effects);
            }
        }
        self.instances.clear();
        self.promised.clear();
        self.empty();
        self.state = ClassicState::Dead;
    }
}
