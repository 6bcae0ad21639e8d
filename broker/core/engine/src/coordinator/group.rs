//! One group's state, and the types that describe it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_model::TimeMs;

use super::assign::Partition;
use super::change::{Change, GroupRecord};
use super::consumer::{Consumer, ConsumerOptions, ConsumerState, MemberRecord};
use crate::input::Ticket;
use crate::membership::{
    CONSUMERS, ClassicAnswer, ClassicGroup, ClassicOptions, ClassicState, MemberId,
    MembershipRefused,
};

/// A group's committed offset in one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The next offset to read.
    pub offset: u64,
    /// The generation of the last record read; -1 when that is not known.
    pub generation: i64,
    /// The client's own metadata.
    pub metadata: Arc<str>,
    /// When it was committed.
    pub committed_at: TimeMs,
}

/// Identifies a group by tenant and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    pub tenant: String,
    pub group: String,
}

impl GroupId {
    /// The id of a native group that reads the stream with this number. The id's tenant field contains a slash. Real
    /// tenant names cannot contain one, so Kafka clients cannot reach the group.
    pub fn native(tenant: &str, stream: u64, group: &str) -> Self {
        Self {
            tenant: format!("{tenant}/native"),
            group: format!("{stream:016x}/{group}"),
        }
    }
}

/// Whether a member or the broker assigns a group's partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The group's leader, one of its members, assigns the partitions.
    Classic,
    /// The broker assigns the partitions.
    Consumer,
}

/// The limits of groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOptions {
    /// The limits of classic groups.
    pub classic: ClassicOptions,
    /// The limits of groups whose partitions the broker assigns.
    pub consumer: ConsumerOptions,
    /// How long positions of a group without members are kept even if room is short, in milliseconds.
    pub retention_ms: u64,
    /// The most groups in one shard.
    pub groups_max: usize,
    /// The most groups of one tenant in one shard.
    pub groups_of_tenant_max: usize,
}

impl GroupOptions {
    /// Whether more than nine tenths of a limit on groups are used.
    pub(super) fn is_crowded(&self, of_tenant: usize, all: usize) -> bool {
        let is_near =
            |count: usize, limit: usize| count.saturating_mul(10) > limit.saturating_mul(9);
        is_near(of_tenant, self.groups_of_tenant_max) || is_near(all, self.groups_max)
    }

    /// Checks that there is room for one more group. The limit per tenant keeps one tenant from filling the shard.
    pub(super) fn check_room(&self, of_tenant: usize, all: usize) -> Result<(), MembershipRefused> {
        let limits = [
            (of_tenant, self.groups_of_tenant_max),
            (all, self.groups_max),
        ];
        match limits.into_iter().find(|(count, limit)| count >= limit) {
            Some((_, limit)) => Err(MembershipRefused::Full { limit }),
            None => Ok(()),
        }
    }
}

/// The state of a group of either kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// The state of a classic group.
    Classic(ClassicState),
    /// The state of a KIP-848 or native group.
    Consumer(ConsumerState),
}

/// A group as an operator sees it.
#[derive(Debug)]
pub enum GroupView<'a> {
    /// A classic group.
    Classic(&'a ClassicGroup),
    /// A KIP-848 or native group.
    Consumer(&'a Consumer),
}

/// The answer to a membership call that may have had to wait.
pub type GroupAnswer = Result<ClassicAnswer, MembershipRefused>;

/// An action that the coordinator asks its caller to carry out.
#[derive(Debug)]
pub enum GroupEffect {
    /// Answer a membership call.
    Answer {
        /// The call.
        ticket: Ticket,
        answer: GroupAnswer,
    },
    /// Append the changes to the log. Once they are committed, apply them and then answer the calls in `then`. This
    /// order ensures that a generation is never given out twice, even across a restart.
    Write {
        /// The changes to append.
        changes: Vec<Change>,
        /// The calls to answer afterwards.
        then: Vec<(Ticket, GroupAnswer)>,
    },
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) members: Members,
    pub(super) protocol_type: String,
    pub(super) positions: BTreeMap<Partition, Position>,
    /// Whether a transaction has sent offsets for this group. As in Kafka, the group then exists until it expires, even
    /// if the transaction aborts.
    pub(super) had_pending: bool,
    /// Members whose current state may not be in the log yet.
    pub(super) unsure: BTreeSet<MemberId>,
    /// The newest version of the group's record that is in the log or is being written to it.
    pub(super) written: Option<Version>,
    /// The newest version of the group's record that has reached the log.
    pub(super) durable: Option<Version>,
    /// When its last member left.
    pub(super) empty_since: TimeMs,
    pub(super) deadline: Option<TimeMs>,
}

/// Identifies one state of a group's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    kind: Kind,
    generation: u32,
    revision: u64,
}

impl Version {
    pub(super) fn of(record: &GroupRecord) -> Self {
        Self {
            kind: record.kind,
            generation: record.generation,
            revision: record
                .classic
                .as_ref()
                .map_or(0, |classic| classic.revision),
        }
    }

    pub(super) fn is_after(self, other: Self) -> bool {
        (self.generation, self.revision) > (other.generation, other.revision)
    }
}

#[derive(Debug)]
pub(super) enum Members {
    Classic(ClassicGroup),
    Consumer(Consumer),
}

impl Members {
    /// An empty group of `kind` that has given out generations up to `generation`.
    pub(super) fn after(options: &GroupOptions, kind: Kind, generation: u32) -> Self {
        match kind {
            Kind::Classic => Self::Classic(ClassicGroup::after(options.classic, generation)),
            Kind::Consumer => Self::Consumer(Consumer::new(options.consumer, generation)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Classic(classic) => classic.is_empty(),
            Self::Consumer(consumer) => consumer.is_empty(),
        }
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Classic(_) => Kind::Classic,
            Self::Consumer(_) => Kind::Consumer,
        }
    }

    pub(super) fn generation(&self) -> u32 {
        match self {
            Self::Classic(classic) => classic.generation(),
            Self::Consumer(consumer) => consumer.epoch(),
        }
    }

    pub(super) fn next_deadline(&self) -> Option<TimeMs> {
        match self {
            Self::Classic(classic) => classic.next_deadline(),
            Self::Consumer(consumer) => consumer.next_deadline(),
        }
    }
}

impl Group {
    pub(super) fn version(&self) -> Version {
        Version {
            kind: self.members.kind(),
            generation: self.members.generation(),
            revision: self.as_classic().map_or(0, ClassicGroup::revision),
        }
    }

    pub(super) fn record(&self) -> GroupRecord {
        GroupRecord {
            kind: self.members.kind(),
            generation: self.members.generation(),
            protocol_type: self.protocol_type.clone(),
            classic: self.as_classic().map(ClassicGroup::snapshot),
        }
    }

    /// Converts the group back to a classic group once all remaining members use the classic protocol.
    pub(super) fn downgrade(&mut self, now: TimeMs, options: ClassicOptions) {
        if let Members::Consumer(consumer) = &mut self.members
            && let Some(saved) = consumer.to_classic()
        {
            self.unsure.extend(consumer.touched());
            self.unsure
                .extend(saved.members.iter().map(|it| it.who.member.clone()));
            let mut classic = ClassicGroup::restore(options, consumer.epoch(), CONSUMERS, saved);
            classic.resume(now);
            self.members = Members::Classic(classic);
        }
    }

    fn as_classic(&self) -> Option<&ClassicGroup> {
        match &self.members {
            Members::Classic(classic) => Some(classic),
            Members::Consumer(_) => None,
        }
    }

    /// The member records to write: those of the members that changed, and that of `told`, the member about to be
    /// answered, if its record may not be in the log yet.
    pub(super) fn members_to_write(
        &mut self,
        told: Option<&MemberId>,
    ) -> Vec<(MemberId, Option<MemberRecord>)> {
        let Members::Consumer(consumer) = &mut self.members else {
            // A classic group stores its members in the group's record, so delete any separate member records.
            return self.unsure.iter().map(|id| (id.clone(), None)).collect();
        };
        let mut ids = consumer.touched();
        // The log still holds this group as a classic one. The write that converts it must include every member.
        if self.durable.is_some_and(|it| it.kind == Kind::Classic) {
            ids.extend(self.unsure.iter().cloned());
        }
        self.unsure.extend(ids.iter().cloned());
        ids.extend(told.filter(|id| self.unsure.contains(id)).cloned());
        let kept = ids.into_iter().map(|id| {
            let kept = consumer.kept(&id).cloned();
            (id, kept)
        });
        kept.collect()
    }

    /// Marks a member as stored, now that its record has reached the log.
    pub(super) fn member_written(&mut self, id: &MemberId, kept: Option<&MemberRecord>) {
        let stands = match &self.members {
            Members::Consumer(consumer) => consumer.kept(id),
            Members::Classic(_) => None,
        };
        // Mark the member as stored only if this record matches the member in memory. Otherwise a newer record is still
        // being written, or its write failed.
        if stands == kept {
            self.unsure.remove(id);
        }
    }

    pub(super) fn view(&self) -> GroupView<'_> {
        match &self.members {
            Members::Classic(classic) => GroupView::Classic(classic),
            Members::Consumer(consumer) => GroupView::Consumer(consumer),
        }
    }
}

impl GroupView<'_> {
    /// The group's state.
    pub fn state(&self) -> GroupState {
        match self {
            Self::Classic(classic) => GroupState::Classic(classic.state()),
            Self::Consumer(consumer) => GroupState::Consumer(consumer.state()),
        }
    }
}
