//! Keeps the groups of one shard of `_groups`, and handles the calls of their members.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::TimeMs;

use super::assign::Partition;
use super::change::Change;
use super::consumer::{
    Beat, Consumer, HeartbeatRefused, MemberAssignment, NativeAssignment, NativeCall,
    NativeRequest, Topic, TopicName,
};
use super::consumer_protocol::FindTopic;
use super::group::{
    Group, GroupEffect, GroupId, GroupOptions, GroupView, Kind, Members, Position, Version,
};
use super::pending::Pending;
use super::share::ShareGroup;
use crate::input::Ticket;
use crate::membership::{
    CONSUMERS, ClassicAnswer, ClassicEffect, ClassicGroup, ClassicInput, MemberId,
    MembershipRefused,
};

/// The groups of one shard.
#[derive(Debug)]
pub struct Coordinator {
    options: GroupOptions,
    pub(super) groups: BTreeMap<GroupId, Group>,
    /// The number of groups of each tenant.
    tenants: BTreeMap<String, usize>,
    /// Each group's next deadline.
    deadlines: BTreeSet<(TimeMs, GroupId)>,
    pub(super) pending: Pending,
    pub(super) shares: BTreeMap<GroupId, ShareGroup>,
}

/// A group in a listing.
#[derive(Debug)]
pub struct ListedGroup<'a> {
    pub name: &'a str,
    pub protocol_type: &'a str,
    pub view: GroupView<'a>,
}

impl Coordinator {
    /// Creates a coordinator without groups.
    pub fn new(options: GroupOptions) -> Self {
        Self {
            options,
            groups: BTreeMap::new(),
            tenants: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            pending: Pending::default(),
            shares: BTreeMap::new(),
        }
    }

    /// Applies a change that has reached the log. Call it in log order. A change to a member does not alter the member
    /// in memory, which was updated before the write.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Group {
                group_id,
                kept: Some(kept),
            } => {
                let options = self.options;
                let known = self.group(&group_id);
                known.protocol_type.clone_from(&kept.protocol_type);
                let version = Version::of(&kept);
                known.durable = Some(version);
                // Keep `written` if it is newer: that version of the group's record is still being written.
                if !known
                    .written
                    .is_some_and(|written| written.is_after(version))
                {
                    known.written = known.durable;
                }
                // Update only an empty group. A group with members already has newer state in memory than in the log.
                if known.members.is_empty() && known.members.generation() < kept.generation {
                    known.members = Members::after(&options, kept.kind, kept.generation);
                }
            }
            Change::Group {
                group_id,
                kept: None,
            } => {
                if let Some(known) = self.groups.get_mut(&group_id) {
                    known.written = None;
                    known.durable = None;
                    if known.members.is_empty() && known.positions.is_empty() {
                        self.forget(&group_id);
                    }
                }
            }
            Change::Position {
                group_id,
                partition,
                position: Some(position),
            } => {
                self.pending.replace(&group_id, partition, u64::MAX);
                self.set_position(&group_id, partition, position);
            }
            Change::Position {
                group_id,
                partition,
                position: None,
            } => {
                self.pending.replace(&group_id, partition, u64::MAX);
                if let Some(known) = self.groups.get_mut(&group_id) {
                    known.positions.remove(&partition);
                    if known.positions.is_empty()
                        && known.members.is_empty()
                        && known.written.is_none()
                    {
                        self.forget(&group_id);
                    }
                }
            }
            Change::Member {
                group_id,
                member,
                kept,
            } => {
                if let Some(known) = self.groups.get_mut(&group_id) {
                    known.member_written(&member, kept.as_ref());
                }
            }
            Change::Share { group_id, kept } => self.share_written(group_id, kept),
        }
    }

    pub(super) fn set_position(&mut self, id: &GroupId, partition: Partition, position: Position) {
        let known = self.group(id);
        known.empty_since = known.empty_since.max(position.committed_at);
        known.positions.insert(partition, position);
    }

    pub(super) fn options(&self) -> GroupOptions {
        self.options
    }

    pub(super) fn has(&self, id: &GroupId) -> bool {
        self.groups.contains_key(id)
    }

    /// Starts every member's session. Also restarts the retention period of empty groups, because
    /// the log does not say when they became empty.
    pub(super) fn resume(&mut self, now: TimeMs) {
        for (id, group) in &mut self.groups {
            if group.members.generation() > 0 {
                group.empty_since = group.empty_since.max(now);
            }
            match &mut group.members {
                Members::Classic(classic) => classic.resume(now),
                Members::Consumer(consumer) => consumer.resume(now),
            }
            group.deadline = group.members.next_deadline();
            let deadline = group.deadline.map(|due| (due, id.clone()));
            self.deadlines.extend(deadline);
        }
    }

    pub(super) fn group(&mut self, id: &GroupId) -> &mut Group {
        let options = self.options.classic;
        let tenants = &mut self.tenants;
        self.groups.entry(id.clone()).or_insert_with(|| {
            *tenants.entry(id.tenant.clone()).or_default() += 1;
            Group {
                members: Members::Classic(ClassicGroup::new(options)),
                protocol_type: String::new(),
                positions: BTreeMap::new(),
                had_pending: false,
                unsure: BTreeSet::new(),
                written: None,
                durable: None,
                empty_since: TimeMs(0),
                deadline: None,
            }
        })
    }

    /// Checks that a group with this id may be created.
    pub(super) fn may_create(&self, id: &GroupId) -> Result<(), MembershipRefused> {
        if self.is_share_group(id) {
            return Err(MembershipRefused::ShareGroup);
        }
        let of_tenant = self.tenants.get(&id.tenant).copied().unwrap_or(0);
        self.options.check_room(of_tenant, self.groups.len())
    }

    fn forget(&mut self, id: &GroupId) {
        let Some(group) = self.groups.remove(id) else {
            return;
        };
        if let Some(deadline) = group.deadline {
            self.deadlines.remove(&(deadline, id.clone()));
        }
        if let Some(has) = self.tenants.get_mut(&id.tenant) {
            *has = has.saturating_sub(1);
            if *has == 0 {
                self.tenants.remove(&id.tenant);
            }
        }
    }

    /// Handles a call of the classic protocol. A join creates the group. `find` is used only in a KIP-848 group.
    /// `version` must change whenever `find` may give other results. Until then, heartbeats look up no topics.
    pub fn classic(
        &mut self,
        now: TimeMs,
        id: &GroupId,
        input: ClassicInput,
        find: FindTopic<'_>,
        version: u64,
        effects: &mut Vec<GroupEffect>,
    ) {
        let ticket = ticket(&input);
        let refuse = |refused, effects: &mut Vec<GroupEffect>| {
            if let Some(ticket) = ticket {
                let answer = Err(refused);
                effects.push(GroupEffect::Answer { ticket, answer });
            }
        };
        let joins = matches!(input, ClassicInput::Join { .. });
        if !self.groups.contains_key(id) {
            let allowed = if !joins {
                Err(MembershipRefused::UnknownMember)
            } else if self.is_share_group(id) {
                Err(MembershipRefused::InconsistentProtocol)
            } else {
                self.may_create(id)
            };
            if let Err(refused) = allowed {
                return refuse(refused, effects);
            }
        }
        let options = self.options;
        let known = self.group(id);
        if let Members::Consumer(consumer) = &known.members
            && joins
            && consumer.is_empty()
        {
            known.members = Members::after(&options, Kind::Classic, consumer.epoch());
        }
        let classic = match &mut known.members {
            Members::Classic(classic) => classic,
            Members::Consumer(consumer) => {
                let told = Recipients::caller(&input);
                let answer = consumer.classic(now, options.classic, input, find, version);
                effects.extend(ticket.map(|ticket| GroupEffect::Answer { ticket, answer }));
                return self.after_call(now, id, &told, effects);
            }
        };
        let mut answers = Vec::new();
        classic.handle(now, input, &mut answers);
        effects.extend(answers.into_iter().map(answered));
        if let Some(protocol_type) = classic.protocol_type() {
            known.protocol_type = protocol_type.as_str().to_owned();
        }
        let told = Recipients::of(effects);
        self.after_call(now, id, &told, effects);
    }

    /// Converts a classic group of consumers to KIP-848 if `beat` is a join. Call it before [`Self::beat`].
    pub fn upgrade(
        &mut self,
        now: TimeMs,
        id: &GroupId,
        beat: &Beat,
        find: FindTopic<'_>,
        effects: &mut Vec<GroupEffect>,
    ) {
        if beat.epoch == 0
            && beat.is_complete_join()
            && let Some(known) = self.groups.get_mut(id)
            && let Members::Classic(classic) = &mut known.members
            && let Some(consumer) =
                Consumer::from_classic(self.options.consumer, now, classic, find)
        {
            // Fail the pending joins and syncs with `RebalanceInProgress`, so that the clients send them again.
            let mut waiting = Vec::new();
            classic.close(&mut waiting);
            effects.extend(waiting.into_iter().map(|effect| GroupEffect::Answer {
                ticket: effect.ticket,
                answer: Err(MembershipRefused::RebalanceInProgress),
            }));
            known.members = Members::Consumer(consumer);
            self.after_call(now, id, &Recipients::Nobody, effects);
        }
    }

    /// Handles a KIP-848 heartbeat. A join creates the group. If this adds a write to `effects`, the caller must
    /// complete the write before it sends the answer.
    ///
    /// # Errors
    /// Why the heartbeat is refused.
    pub fn beat(
        &mut self,
        now: TimeMs,
        id: &GroupId,
        beat: Beat,
        find: &dyn Fn(&TopicName) -> Option<Topic>,
        effects: &mut Vec<GroupEffect>,
    ) -> Result<MemberAssignment, HeartbeatRefused> {
        let consumer = self
            .consumer(id, beat.epoch == 0)?
            .ok_or(HeartbeatRefused::OtherKind)?;
        let member = beat.who.member.clone();
        let held = consumer.beat(now, beat, find);
        self.after_call(now, id, &Recipients::Member(member), effects);
        held
    }

    /// Handles a call of a native member. If this adds a write to `effects`, the caller must complete the write before
    /// it sends the answer.
    pub fn native(
        &mut self,
        now: TimeMs,
        id: &GroupId,
        call: &NativeCall,
        effects: &mut Vec<GroupEffect>,
    ) -> Result<NativeAssignment, MembershipRefused> {
        let joins = matches!(call.request, NativeRequest::Join { .. });
        let assignment = self
            .consumer(id, joins)?
            .ok_or(MembershipRefused::InconsistentProtocol)?
            .native(now, call);
        self.after_call(now, id, &Recipients::Member(call.member.clone()), effects);
        assignment
    }

    /// Removes the native members that use a revoked login.
    pub fn expel(&mut self, now: TimeMs, login: u64, effects: &mut Vec<GroupEffect>) {
        let mut changed = Vec::new();
        for (id, group) in &mut self.groups {
            if let Members::Consumer(consumer) = &mut group.members
                && consumer.expel(now, login)
            {
                changed.push(id.clone());
            }
        }
        for id in changed {
            self.after_call(now, &id, &Recipients::Nobody, effects);
        }
    }

    /// Returns the KIP-848 or native group, and creates it if a member is joining. Returns `None` if a classic group
    /// with members has that id.
    fn consumer(
        &mut self,
        id: &GroupId,
        joins: bool,
    ) -> Result<Option<&mut Consumer>, MembershipRefused> {
        if !self.groups.contains_key(id) {
            if !joins {
                return Err(MembershipRefused::UnknownMember);
            }
            self.may_create(id)?;
        }
        let options = self.options;
        let known = self.group(id);
        if let Members::Classic(classic) = &known.members
            && classic.is_empty()
        {
            known.members = Members::after(&options, Kind::Consumer, classic.generation());
            known.protocol_type = CONSUMERS.to_owned();
        }
        Ok(match &mut known.members {
            Members::Consumer(consumer) => Some(consumer),
            Members::Classic(_) => None,
        })
    }

    /// Handles the timeouts of every group whose deadline has passed.
    pub fn tick(&mut self, now: TimeMs, effects: &mut Vec<GroupEffect>) {
        while let Some((_, id)) = self
            .deadlines
            .first()
            .filter(|(due, _)| *due <= now)
            .cloned()
        {
            let Some(known) = self.groups.get_mut(&id) else {
                self.deadlines.pop_first();
                continue;
            };
            match &mut known.members {
                Members::Classic(classic) => {
                    let mut answers = Vec::new();
                    classic.handle(now, ClassicInput::Tick, &mut answers);
                    effects.extend(answers.into_iter().map(answered));
                }
                Members::Consumer(consumer) => consumer.pass(now),
            }
            let told = Recipients::of(effects);
            self.after_call(now, &id, &told, effects);
        }
    }

    /// When [`Self::tick`] must next be called.
    pub fn next_deadline(&self) -> Option<TimeMs> {
        self.deadlines.first().map(|(due, _)| *due)
    }

    /// Runs after each call to a group: updates its deadline and adds any changes that must be written to `effects`.
    fn after_call(
        &mut self,
        now: TimeMs,
        id: &GroupId,
        told: &Recipients,
        effects: &mut Vec<GroupEffect>,
    ) {
        let Some(known) = self.groups.get_mut(id) else {
            return;
        };
        known.downgrade(now, self.options.classic);
        if let Some(before) = known.deadline.take() {
            self.deadlines.remove(&(before, id.clone()));
        }
        // Keep the deadline in the future. The call has just handled every timeout that is due now.
        known.deadline = known
            .members
            .next_deadline()
            .map(|due| due.max(now.plus(1)));
        if let Some(deadline) = known.deadline {
            self.deadlines.insert((deadline, id.clone()));
        }
        known.empty_since = known.empty_since.max(now);
        let changes = to_write(id, known, told);
        if !changes.is_empty() {
            let mut then = Vec::new();
            effects.retain_mut(|effect| match effect {
                GroupEffect::Answer { ticket, answer } => {
                    let answer = std::mem::replace(answer, Ok(ClassicAnswer::Alive));
                    then.push((*ticket, answer));
                    false
                }
                GroupEffect::Write { .. } => true,
            });
            effects.push(GroupEffect::Write { changes, then });
        } else if known.members.is_empty()
            && known.members.generation() == 0
            && known.positions.is_empty()
            && !known.had_pending
        {
            // The group never had a member and has nothing stored.
            if known.members.next_deadline().is_none() {
                self.forget(id);
            }
        }
    }

    /// The groups of a tenant, by name.
    pub fn groups(&self, tenant: &str) -> impl Iterator<Item = ListedGroup<'_>> {
        let first = GroupId {
            tenant: tenant.to_owned(),
            group: String::new(),
        };
        let tenant = tenant.to_owned();
        self.groups
            .range(first..)
            .take_while(move |(id, _)| id.tenant == tenant)
            .map(|(id, group)| ListedGroup {
                name: &id.group,
                protocol_type: &group.protocol_type,
                view: group.view(),
            })
    }

    /// A group's protocol type and state.
    pub fn view(&self, id: &GroupId) -> Option<(&str, GroupView<'_>)> {
        let group = self.groups.get(id)?;
        Some((&group.protocol_type, group.view()))
    }
}

/// The members that are about to get an answer.
enum Recipients {
    Nobody,
    /// Members of a classic group. The answer gives them their generation or their assignment.
    ClassicMembers,
    /// A member of a KIP-848 or native group.
    Member(MemberId),
}

impl Recipients {
    /// The recipient of the answer to a classic-protocol call in a KIP-848 group.
    fn caller(input: &ClassicInput) -> Self {
        match input {
            ClassicInput::Join { join, .. } => Self::Member(join.member().clone()),
            ClassicInput::Sync { sync, .. } => Self::Member(sync.who.member.clone()),
            ClassicInput::Beat { .. }
            | ClassicInput::Leave { .. }
            | ClassicInput::Tick
            | ClassicInput::Close => Self::Nobody,
        }
    }

    fn of(effects: &[GroupEffect]) -> Self {
        let mut effects = effects.iter();
        match effects.any(|effect| {
            matches!(
                effect,
                GroupEffect::Answer {
                    answer: Ok(ClassicAnswer::Joined(_) | ClassicAnswer::Synced { .. }),
                    ..
                }
            )
        }) {
            true => Self::ClassicMembers,
            false => Self::Nobody,
        }
    }
}

/// The changes that must be in the log before members are answered. If an answer depends on a change that is still in
/// flight, that change is included again, so that the answer has only one write to wait for.
fn to_write(id: &GroupId, known: &mut Group, told: &Recipients) -> Vec<Change> {
    let mut changes = Vec::new();
    let stands = known.version();
    let is_new = known.written != Some(stands);
    let is_awaited = !matches!(told, Recipients::Nobody) && known.durable != Some(stands);
    if known.members.generation() > 0 && (is_new || is_awaited) {
        known.written = Some(stands);
        changes.push(Change::Group {
            group_id: id.clone(),
            kept: Some(known.record()),
        });
    }
    let member = match told {
        Recipients::Member(member) => Some(member),
        Recipients::Nobody | Recipients::ClassicMembers => None,
    };
    let members = known.members_to_write(member);
    changes.extend(members.into_iter().map(|(member, kept)| Change::Member {
        group_id: id.clone(),
        member,
        kept,
    }));
    changes
}

fn answered(effect: ClassicEffect) -> GroupEffect {
    GroupEffect::Answer {
        ticket: effect.ticket,
        answer: effect.outcome,
    }
}

fn ticket(input: &ClassicInput) -> Option<Ticket> {
    match input {
        ClassicInput::Join { ticket, .. }
        | ClassicInput::Sync { ticket, .. }
        | ClassicInput::Beat { ticket, .. }
        | ClassicInput::Leave { ticket, .. } => Some(*ticket),
        ClassicInput::Tick | ClassicInput::Close => None,
    }
}
