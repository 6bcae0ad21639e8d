//! One group, and what is said of it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_model::TimeMs;

use super::assign::Partition;
use super::change::{Change, GroupRecord};
use super::consumer::{Consumer, ConsumerOptions, ConsumerState, MemberRecord};
use super::consumer_protocol::CONSUMERS;
use crate::input::Ticket;
use crate::membership::{
    ClassicAnswer, ClassicGroup, ClassicOptions, ClassicState, MemberId, MembershipRefused,
};

/// Where a group is in a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The next offset to read.
    pub offset: u64,
    /// The generation of the last record read; -1 when that is not known.
    pub generation: i64,
    /// Whatever the group keeps beside it.
    pub metadata: Arc<str>,
    /// When it was committed.
    pub committed_at: TimeMs,
}

/// A group: a tenant's, by its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    /// The tenant.
    pub tenant: String,
    /// The group.
    pub group: String,
}

impl GroupId {
    /// A native group of the stream with this number. No tenant's name has a slash, so Kafka clients cannot reach it.
    pub fn native(tenant: &str, stream: u64, group: &str) -> Self {
        Self {
            tenant: format!("{tenant}/native"),
            group: format!("{stream:016x}/{group}"),
        }
    }
}

/// Who shares out in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One of its members.
    Classic,
    /// The broker.
    Consumer,
}

/// The bounds of groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupOptions {
    /// Of those whose members share out.
    pub classic: ClassicOptions,
    /// Of those in which the broker does.
    pub consumer: ConsumerOptions,
    /// How long positions of a group without members are kept, in milliseconds.
    pub retention_ms: u64,
    /// Groups that one shard may have.
    pub groups_max: usize,
    /// Groups of them that one tenant may have.
    pub groups_of_tenant_max: usize,
}

/// Where a group stands, whatever its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupState {
    /// A classic group's.
    Classic(ClassicState),
    /// Another's.
    Consumer(ConsumerState),
}

/// A group as an operator sees it.
#[derive(Debug)]
pub enum GroupView<'a> {
    /// One whose members share out.
    Classic(&'a ClassicGroup),
    /// One in which the broker does.
    Consumer(&'a Consumer),
}

/// The answer to a parked call.
pub type GroupAnswer = Result<ClassicAnswer, MembershipRefused>;

/// What follows from a call.
#[derive(Debug)]
pub enum GroupEffect {
    /// Answer a call about members.
    Answer {
        /// Which call.
        ticket: Ticket,
        /// What became of it.
        answer: GroupAnswer,
    },
    /// Append these to the log. When it has them, apply them and then answer these calls: a generation that a member was
    /// told of is never given out again, also not after a restart.
    Write {
        /// What the log is to have.
        changes: Vec<Change>,
        /// Whom it concerns.
        then: Vec<(Ticket, GroupAnswer)>,
    },
}

#[derive(Debug)]
pub(super) struct Group {
    pub(super) members: Members,
    pub(super) protocol_type: String,
    pub(super) positions: BTreeMap<Partition, Position>,
    /// Members of whom it is not known that the log has them as they are.
    pub(super) unsure: BTreeSet<MemberId>,
    /// The version that the log has, or is about to have.
    pub(super) written: Option<Version>,
    /// The version that the log has.
    pub(super) durable: Option<Version>,
    /// Since when it has no members.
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
    /// Nobody, in a group of a kind that gave out generations up to `generation`.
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

    /// Makes the group classic again once only members of that protocol are left.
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

    /// What the log is to have of members: of those who changed, and of the one that is about to be told something, if it is
    /// not known to have that.
    pub(super) fn members_to_write(
        &mut self,
        told: Option<&MemberId>,
    ) -> Vec<(MemberId, Option<MemberRecord>)> {
        let Members::Consumer(consumer) = &mut self.members else {
            // A classic group's members are in its own record.
            return self.unsure.iter().map(|id| (id.clone(), None)).collect();
        };
        let mut ids = consumer.touched();
        // The record that ends a classic group in the log must bring all of its members.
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

    /// The log has a member like this.
    pub(super) fn member_written(&mut self, id: &MemberId, kept: Option<&MemberRecord>) {
        let stands = match &self.members {
            Members::Consumer(consumer) => consumer.kept(id),
            Members::Classic(_) => None,
        };
        // If not, a newer one is on its way, or did not get there.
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
    /// Where it stands.
    pub fn state(&self) -> GroupState {
        match self {
            Self::Classic(classic) => GroupState::Classic(classic.state()),
            Self::Consumer(consumer) => GroupState::Consumer(consumer.state()),
        }
    }
}
