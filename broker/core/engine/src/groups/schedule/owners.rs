//! Checks who added a schedule before a request changes it.
//!
//! The owner is stored with the scheduled record, so the check needs a read. Meanwhile, later requests for the same id
//! wait, which keeps their order.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_model::Offset;

use super::{Schedules, owner_of, want};
use crate::groups::core::Reading;
use crate::groups::{
    GroupRefused, GroupReply, GroupRequest, Groups, RecordRead, RecordToRead, ScheduleId, Ticket,
    log,
};

/// The checks in progress.
pub(super) type OwnerChecks = BTreeMap<ScheduleId, OwnerCheck>;

#[derive(Clone, Debug)]
pub(super) struct OwnerCheck {
    ticket: Ticket,
    principal: Arc<str>,
    request: GroupRequest,
    /// The offset of the scheduled record in the group log.
    at: u64,
    /// The requests for the same id that came later.
    later: Vec<(Ticket, GroupRequest)>,
}

impl Schedules {
    /// Holds a request back if the owner of its schedule is being checked. Otherwise returns it.
    pub(in crate::groups) fn hold_during_check(
        &mut self,
        ticket: Ticket,
        request: GroupRequest,
    ) -> Option<GroupRequest> {
        let id = if let GroupRequest::Schedule { id, .. } | GroupRequest::FindSchedule { id } =
            &request
        {
            Some(id)
        } else {
            request.changed_schedule()
        };
        let Some(check) = id.and_then(|id| self.owner_checks.get_mut(id)) else {
            return Some(request);
        };
        check.later.push((ticket, request));
        None
    }

    /// Abandons the checks, and returns the tickets of all requests that waited for them.
    pub(in crate::groups) fn abandon_checks(&mut self) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        for check in std::mem::take(&mut self.owner_checks).into_values() {
            tickets.push(check.ticket);
            tickets.extend(check.later.iter().map(|(ticket, _)| *ticket));
        }
        tickets
    }

    /// The offset of a pending schedule's record in the group log.
    pub(in crate::groups) fn offset_of(&self, id: &ScheduleId) -> Option<u64> {
        let held = self.by_id.get(id).map(|schedule| schedule.group_log);
        held.or_else(|| Some(self.shelved.find(id)?.job.at()))
    }
}

impl Groups {
    /// Starts a [`GroupRequest::AsOwner`]. The shelves must be loaded.
    pub(in crate::groups) fn ask_as_owner(
        &mut self,
        ticket: Ticket,
        principal: Arc<str>,
        request: GroupRequest,
    ) {
        let id = request.changed_schedule();
        let Some((id, at)) = id.and_then(|id| Some((id.clone(), self.schedules.offset_of(id)?)))
        else {
            return self.ask(ticket, request);
        };
        let check = OwnerCheck {
            ticket,
            principal,
            request,
            at,
            later: Vec::new(),
        };
        self.schedules.owner_checks.insert(id.clone(), check);
        self.core.read(Reading::Owner(id), vec![want(at)]);
    }

    /// Carries out or refuses the request that waited for this read, and then those behind it.
    pub(in crate::groups) fn owner_was_read(
        &mut self,
        id: &ScheduleId,
        mut found: Vec<(RecordToRead, RecordRead)>,
    ) {
        let Some(OwnerCheck {
            ticket,
            principal,
            request,
            at,
            later,
        }) = self.schedules.owner_checks.remove(id)
        else {
            return;
        };
        let record = found.pop().and_then(|(_, found)| log::read_schedule(found));
        let refused = match record.map(|(_, record)| owner_of(&record)) {
            None => Some(GroupRefused::Unreadable { offset: Offset(at) }),
            Some(Some(owner)) if *owner != *principal => Some(GroupRefused::NotOwner),
            Some(_) => None,
        };
        if self.schedules.offset_of(id) != Some(at) {
            // The record was appended during the read.
            self.ask_as_owner(ticket, principal, request);
        } else if let Some(refused) = refused {
            self.core.answer(ticket, GroupReply::Refused(refused));
        } else {
            self.ask(ticket, request);
        }
        for (ticket, request) in later {
            self.ask(ticket, request);
        }
    }
}
