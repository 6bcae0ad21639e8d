//! Keeps Kafka's share groups (KIP-932): their members, their settings, and the streams that they have read.
//!
//! The records of a share group belong to the native group of the same name on each stream, so members own no
//! partitions. Each gets all partitions of its topics. Members are therefore not stored: after a change of coordinator
//! they join again.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::TimeMs;
use felix_model::codec::layout;

use super::assign::Partition;
use super::change::Change;
use super::consumer::{
    Beat, ConsumerMemberView, ConsumerOptions, HeartbeatRefused, MemberAssignment, Topic, TopicName,
};
use super::core::Coordinator;
use super::group::{GroupEffect, GroupId};
use crate::membership::{MemberId, MembershipRefused};

const HEARTBEAT_INTERVAL: &str = "share.heartbeat.interval.ms";
const SESSION_TIMEOUT: &str = "share.session.timeout.ms";

/// The most settings of one group.
const SETTINGS_MAX: usize = 32;

/// The stored state of a share group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareRecord {
    /// Whether the group exists. As in Kafka, a name may have settings before and after that.
    pub exists: bool,
    /// Kafka's group settings, by name.
    pub settings: BTreeMap<String, String>,
    /// The numbers of the streams that the group has read. Each has the number of shards in which the group was new at
    /// that time. Only those shards start where the settings say; the others start at their oldest record.
    pub streams: BTreeMap<u64, u32>,
}

layout! { ShareRecord { exists, settings, streams } }

/// A change to a share group, other than a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShareRequest {
    /// Changes nothing.
    Get,
    /// Sets or removes settings. The caller has checked them.
    Configure(Vec<(String, Option<String>)>),
    /// Adds a stream, unless the group has it already. Creates the group.
    Attach { number: u64, new_shards: u32 },
    /// Removes streams from a group without members.
    Detach(Vec<u64>),
    /// Deletes a group without members. Its settings stay.
    Delete,
}

/// Why a [`ShareRequest`] was refused. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShareRefused {
    /// The shard or the group is at a limit.
    #[error(transparent)]
    Membership(#[from] MembershipRefused),
    /// A consumer group has the name.
    #[error("a consumer group has this name; use another name, or delete that group")]
    OtherKind,
    /// There is no such share group.
    #[error("there is no such share group")]
    NoGroup,
    /// The group has members.
    #[error("the share group has members; stop them first")]
    NotEmpty,
}

/// A share group.
#[derive(Debug, Default)]
pub struct ShareGroup {
    /// The newest state, which may not have reached the log yet.
    record: ShareRecord,
    /// The state that was last sent to the log.
    written: ShareRecord,
    /// The state that the log holds.
    durable: ShareRecord,
    epoch: u32,
    members: BTreeMap<MemberId, ShareMember>,
}

#[derive(Debug)]
struct ShareMember {
    view: ConsumerMemberView,
    /// The epoch that the member still sends if it missed an answer.
    epoch_before: i64,
    expires: TimeMs,
}

impl ShareGroup {
    /// The group's stored state.
    pub fn record(&self) -> &ShareRecord {
        &self.record
    }

    /// Grows when a member joins, leaves or gets another assignment.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// The members whose sessions have not expired, by id.
    pub fn members(&self, now: TimeMs) -> impl Iterator<Item = &ConsumerMemberView> {
        let live = self.members.values().filter(move |it| it.expires > now);
        live.map(|member| &member.view)
    }

    /// The interval between heartbeats, in milliseconds.
    pub fn heartbeat_ms(&self) -> Option<u32> {
        self.number(HEARTBEAT_INTERVAL)
    }

    fn number(&self, setting: &str) -> Option<u32> {
        self.record.settings.get(setting)?.parse().ok()
    }

    fn expire(&mut self, now: TimeMs) {
        let before = self.members.len();
        self.members.retain(|_, member| member.expires > now);
        self.epoch += u32::from(self.members.len() < before);
    }

    fn join(&mut self, beat: &Beat, limit: usize) -> Result<(), HeartbeatRefused> {
        if beat.reads.is_none() || beat.who.member.is_empty() {
            return Err(HeartbeatRefused::Incomplete);
        }
        if self.members.len() >= limit && !self.members.contains_key(&beat.who.member) {
            return Err(MembershipRefused::Full { limit }.into());
        }
        let view = ConsumerMemberView {
            who: beat.who.clone(),
            rack: beat.rack.clone(),
            epoch: 0,
            client: beat.client.clone(),
            host: beat.host.clone(),
            reads: Vec::new(),
            pattern: None,
            assigned: BTreeSet::new(),
            target: BTreeSet::new(),
        };
        let member = ShareMember {
            view,
            epoch_before: 0,
            expires: TimeMs::ZERO,
        };
        self.members.insert(beat.who.member.clone(), member);
        self.record.exists = true;
        Ok(())
    }

    fn beat(
        &mut self,
        now: TimeMs,
        options: ConsumerOptions,
        beat: Beat,
        find: &dyn Fn(&TopicName) -> Option<Topic>,
    ) -> Result<MemberAssignment, HeartbeatRefused> {
        self.expire(now);
        if beat.epoch < 0 {
            let left = self.members.remove(&beat.who.member);
            left.ok_or(MembershipRefused::UnknownMember)?;
            self.epoch += 1;
            return Ok(MemberAssignment {
                epoch: beat.epoch,
                assigned: None,
            });
        }
        if beat.epoch == 0 {
            self.join(&beat, options.members_max)?;
        }
        let session_ms = self.number(SESSION_TIMEOUT);
        let member = self.members.get_mut(&beat.who.member);
        let member = member.ok_or(MembershipRefused::UnknownMember)?;
        let current = member.view.epoch;
        if beat.epoch != current && beat.epoch != member.epoch_before {
            return Err(HeartbeatRefused::FencedEpoch { current });
        }
        member.expires = now.plus(session_ms.map_or(options.session_ms, u64::from));
        let needs_assignment = beat.reads.is_some() || beat.epoch != current;
        let view = &mut member.view;
        if let Some(reads) = beat.reads {
            view.reads = BTreeSet::from_iter(reads).into_iter().collect();
        }
        let assigned = partitions(&view.reads, find);
        let has_changed = current == 0 || assigned != view.assigned;
        if has_changed {
            self.epoch += 1;
            member.epoch_before = beat.epoch;
            view.epoch = self.epoch.into();
            view.assigned = assigned;
        }
        Ok(MemberAssignment {
            epoch: view.epoch,
            assigned: (has_changed || needs_assignment).then(|| view.assigned.clone()),
        })
    }

    fn change(&mut self, request: ShareRequest) -> Result<(), ShareRefused> {
        let record = &mut self.record;
        match request {
            ShareRequest::Get => {}
            ShareRequest::Configure(changes) => {
                let mut settings = record.settings.clone();
                for (name, value) in changes {
                    match value {
                        Some(value) => settings.insert(name, value),
                        None => settings.remove(&name),
                    };
                }
                if settings.len() > SETTINGS_MAX {
                    let limit = SETTINGS_MAX;
                    return Err(MembershipRefused::Full { limit }.into());
                }
                record.settings = settings;
            }
            ShareRequest::Attach { number, new_shards } => {
                record.exists = true;
                record.streams.entry(number).or_insert(new_shards);
            }
            ShareRequest::Detach(_) | ShareRequest::Delete if !record.exists => {
                return Err(ShareRefused::NoGroup);
            }
            ShareRequest::Detach(_) | ShareRequest::Delete if !self.members.is_empty() => {
                return Err(ShareRefused::NotEmpty);
            }
            ShareRequest::Detach(numbers) => {
                for number in numbers {
                    record.streams.remove(&number);
                }
            }
            ShareRequest::Delete => {
                record.exists = false;
                record.streams.clear();
            }
        }
        Ok(())
    }
}

fn partitions(
    names: &[TopicName],
    find: &dyn Fn(&TopicName) -> Option<Topic>,
) -> BTreeSet<Partition> {
    let all = |Topic { number, width }| (0..width).map(move |shard| Partition { number, shard });
    names.iter().filter_map(find).flat_map(all).collect()
}

impl Coordinator {
    /// Handles a share consumer's heartbeat. A join creates the group. If this adds a write to `effects`, the caller
    /// must complete the write before it sends the answer.
    pub fn share_beat(
        &mut self,
        now: TimeMs,
        id: &GroupId,
        beat: Beat,
        find: &dyn Fn(&TopicName) -> Option<Topic>,
        effects: &mut Vec<GroupEffect>,
    ) -> Result<MemberAssignment, HeartbeatRefused> {
        if self.is_consumer_group(id) {
            return Err(HeartbeatRefused::NotShared);
        }
        if beat.epoch == 0 {
            self.has_room_for_share(id)?;
        }
        let options = self.options().consumer;
        let group = self.shares.entry(id.clone()).or_default();
        let held = group.beat(now, options, beat, find);
        self.write_share(id, effects);
        held
    }

    /// Changes a share group. If this adds a write to `effects`, the caller must complete the write before it tells
    /// anyone the group's state.
    pub fn change_share(
        &mut self,
        now: TimeMs,
        id: &GroupId,
        request: ShareRequest,
        effects: &mut Vec<GroupEffect>,
    ) -> Result<(), ShareRefused> {
        let attaches = matches!(request, ShareRequest::Attach { .. });
        if attaches && self.is_consumer_group(id) {
            return Err(ShareRefused::OtherKind);
        }
        if attaches || matches!(request, ShareRequest::Configure(_)) {
            self.has_room_for_share(id)?;
        }
        let group = self.shares.entry(id.clone()).or_default();
        group.expire(now);
        let changed = group.change(request);
        self.write_share(id, effects);
        changed
    }

    /// Forgets the streams that no longer exist, and the members whose sessions have expired.
    pub fn sweep_shares(
        &mut self,
        now: TimeMs,
        exists: &dyn Fn(&str, u64) -> bool,
        effects: &mut Vec<GroupEffect>,
    ) {
        for (id, group) in &mut self.shares {
            group.expire(now);
            let streams = &mut group.record.streams;
            streams.retain(|number, _| exists(&id.tenant, *number));
        }
        for id in Vec::from_iter(self.shares.keys().cloned()) {
            self.write_share(&id, effects);
        }
    }

    /// A share group, or the settings of a name that is not a share group now.
    pub fn share(&self, id: &GroupId) -> Option<&ShareGroup> {
        self.shares.get(id)
    }

    /// Like [`Self::share`], for all names of a tenant.
    pub fn shares<'a>(
        &'a self,
        tenant: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a ShareGroup)> {
        let first = GroupId {
            tenant: tenant.to_owned(),
            group: String::new(),
        };
        self.shares
            .range(first..)
            .take_while(move |(id, _)| id.tenant == tenant)
            .map(|(id, group)| (id.group.as_str(), group))
    }

    pub(super) fn is_share_group(&self, id: &GroupId) -> bool {
        self.shares.get(id).is_some_and(|it| it.record.exists)
    }

    fn is_consumer_group(&self, id: &GroupId) -> bool {
        self.has(id) && !self.is_share_group(id)
    }

    fn has_room_for_share(&self, id: &GroupId) -> Result<(), MembershipRefused> {
        if self.shares.contains_key(id) {
            return Ok(());
        }
        let of_tenant = self.shares(&id.tenant).count();
        self.options().check_room(of_tenant, self.shares.len())
    }

    /// Writes the group's state unless the log holds it. So an answer also waits for a change that is still in flight.
    fn write_share(&mut self, id: &GroupId, effects: &mut Vec<GroupEffect>) {
        let Some(group) = self.shares.get_mut(id) else {
            return;
        };
        let is_blank = group.record == ShareRecord::default();
        if group.record != group.durable || group.record != group.written {
            group.written = group.record.clone();
            let changes = vec![Change::Share {
                group_id: id.clone(),
                kept: (!is_blank).then(|| group.record.clone()),
            }];
            let then = Vec::new();
            effects.push(GroupEffect::Write { changes, then });
        } else if is_blank {
            self.shares.remove(id);
        }
    }

    /// Notes that a state has reached the log.
    pub(super) fn share_written(&mut self, id: GroupId, kept: Option<ShareRecord>) {
        self.shares.entry(id).or_default().durable = kept.unwrap_or_default();
    }

    /// Takes a state from the log.
    pub(super) fn restore_share(&mut self, id: GroupId, kept: Option<ShareRecord>) {
        let Some(record) = kept else {
            self.shares.remove(&id);
            return;
        };
        let group = ShareGroup {
            written: record.clone(),
            durable: record.clone(),
            record,
            ..ShareGroup::default()
        };
        self.shares.insert(id, group);
    }
}
