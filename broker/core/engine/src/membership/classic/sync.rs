//! Handles syncs, heartbeats and leaves.

use std::collections::BTreeMap;

use bytes::Bytes;
use felix_model::TimeMs;

use super::super::{MemberId, MembershipRefused};
use super::types::{ClassicAnswer, ClassicEffect, ClassicState, ClassicSync, MemberIdentity};
use super::{ClassicGroup, answer};
use crate::input::Ticket;

impl ClassicGroup {
    pub(super) fn sync(
        &mut self,
        now: TimeMs,
        ticket: Ticket,
        sync: ClassicSync,
        effects: &mut Vec<ClassicEffect>,
    ) -> Result<(), MembershipRefused> {
        self.member(&sync.who)?;
        self.same_generation(sync.generation)?;
        let differs = |said: &Option<MemberId>, actual: &Option<MemberId>| {
            said.is_some() && actual.is_some() && said != actual
        };
        if differs(&sync.protocol_type, &self.protocol_type)
            || differs(&sync.protocol, &self.protocol)
        {
            return Err(MembershipRefused::InconsistentProtocol);
        }
        let leads = self.leader.as_ref() == Some(&sync.who.member);
        let state = self.state;
        let Some(member) = self.members.get_mut(&sync.who.member) else {
            return Err(MembershipRefused::UnknownMember);
        };
        member.expires = now.plus(member.session_ms);
        match state {
            ClassicState::Empty | ClassicState::Dead => Err(MembershipRefused::UnknownMember),
            ClassicState::Preparing => Err(MembershipRefused::RebalanceInProgress),
            ClassicState::Completing => {
                if let Some(before) = member.syncing.replace(ticket) {
                    answer(before, Err(MembershipRefused::RebalanceInProgress), effects);
                }
                if leads {
                    self.assign(now, sync.assignments, effects);
                }
                Ok(())
            }
            ClassicState::Stable => {
                self.answer_sync(&sync.who.member, ticket, effects);
                Ok(())
            }
        }
    }

    /// Stores the leader's assignments and answers the pending syncs. A member that the leader left out gets an empty
    /// assignment.
    fn assign(
        &mut self,
        now: TimeMs,
        assignments: Vec<(MemberId, Bytes)>,
        effects: &mut Vec<ClassicEffect>,
    ) {
        let mut assignments: BTreeMap<MemberId, Bytes> = assignments.into_iter().collect();
        self.state = ClassicState::Stable;
        self.revision += 1;
        self.round_ends = None;
        let mut waiting = Vec::new();
        for (id, member) in &mut self.members {
            member.assignment = assignments.remove(id).unwrap_or_default();
            if let Some(ticket) = member.syncing.take() {
                member.expires = now.plus(member.session_ms);
                waiting.push((id.clone(), ticket));
            }
        }
        for (id, ticket) in waiting {
            self.answer_sync(&id, ticket, effects);
        }
    }

    fn answer_sync(&self, id: &MemberId, ticket: Ticket, effects: &mut Vec<ClassicEffect>) {
        let synced = ClassicAnswer::Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: self.assignment(id).cloned().unwrap_or_default(),
        };
        answer(ticket, Ok(synced), effects);
    }

    pub(super) fn beat(
        &mut self,
        now: TimeMs,
        who: &MemberIdentity,
        generation: u32,
    ) -> Result<(), MembershipRefused> {
        self.member(who)?;
        self.same_generation(generation)?;
        if let Some(member) = self.members.get_mut(&who.member) {
            member.expires = now.plus(member.session_ms);
        }
        match self.state {
            ClassicState::Preparing => Err(MembershipRefused::RebalanceInProgress),
            // A member may send heartbeats between its join and its sync.
            ClassicState::Completing
            | ClassicState::Stable
            | ClassicState::Empty
            | ClassicState::Dead => Ok(()),
        }
    }

    pub(super) fn leave(
        &mut self,
        now: TimeMs,
        mut who: MemberIdentity,
        effects: &mut Vec<ClassicEffect>,
    ) -> (MemberIdentity, Result<(), MembershipRefused>) {
        // An operator may remove a static member by its instance id alone.
        if who.member.is_empty()
            && let Some(id) = who
                .instance
                .as_ref()
                .and_then(|name| self.instances.get(name))
        {
            who.member = id.clone();
        }
        if self.promised.remove(&who.member).is_some() {
            return (who, Ok(()));
        }
        if let Err(refused) = self.member(&who) {
            return (who, Err(refused));
        }
        self.forget(&who.member, effects);
        self.after_loss(now, effects);
        (who, Ok(()))
    }
}
