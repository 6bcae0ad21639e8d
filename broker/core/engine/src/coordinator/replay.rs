//! Rebuilds a coordinator from its log.

use felix_model::transaction::Control;
use felix_model::{ProducerId, TimeMs};

use super::change::{Change, GroupRecord};
use super::consumer::MemberRecord;
use super::core::Coordinator;
use super::group::{GroupId, GroupOptions, Kind, Members};
use crate::membership::{ClassicGroup, MemberId};

/// A coordinator that is replaying its log and serves no calls yet.
#[derive(Debug)]
pub struct Replay {
    core: Coordinator,
}

impl Replay {
    /// Starts with no groups.
    pub fn new(options: GroupOptions) -> Self {
        Self {
            core: Coordinator::new(options),
        }
    }

    /// Applies the next change of the log.
    pub fn take(&mut self, change: Change) {
        match change {
            Change::Group {
                group_id,
                kept: Some(kept),
            } => {
                self.group(&group_id, &kept);
                let kept = Some(kept);
                self.core.apply(Change::Group { group_id, kept });
            }
            Change::Member {
                group_id,
                member,
                kept,
            } => self.member(&group_id, &member, kept),
            Change::Group {
                group_id,
                kept: None,
            } => {
                // Drop any replayed members first. The log can still list members of a deleted group, if the write that
                // removed its last member failed.
                let options = self.core.options();
                if let Members::Classic(classic) = &mut self.core.group(&group_id).members {
                    *classic = ClassicGroup::after(options.classic, classic.generation());
                }
                self.core.apply(Change::Group {
                    group_id,
                    kept: None,
                });
            }
            Change::Share { group_id, kept } => self.core.restore_share(group_id, kept),
            change @ Change::Position { .. } => self.core.apply(change),
        }
    }

    /// See [`Coordinator::hold`].
    pub fn hold(&mut self, producer: ProducerId, tag: u64, change: Change) {
        self.core.hold(producer, tag, change);
    }

    /// See [`Coordinator::apply_control`].
    pub fn apply_control(&mut self, control: Control) {
        self.core.apply_control(control);
    }

    /// Ends the replay and returns the coordinator. Sessions start at `now`.
    pub fn done(self, now: TimeMs) -> Coordinator {
        let mut core = self.core;
        core.resume(now);
        core
    }

    fn group(&mut self, group_id: &GroupId, kept: &GroupRecord) {
        let options = self.core.options();
        let known = self.core.group(group_id);
        let members = &mut known.members;
        if let Members::Consumer(consumer) = members
            && kept.kind == Kind::Consumer
        {
            consumer.restore_epoch(kept.generation);
        } else if let Some(saved) = kept.classic.clone() {
            *members = Members::Classic(ClassicGroup::restore(
                options.classic,
                kept.generation,
                &kept.protocol_type,
                saved,
            ));
        } else {
            // The group is new or has changed its kind. Either its members have left, or their records follow.
            *members = Members::after(&options, kept.kind, kept.generation);
        }
    }

    fn member(&mut self, group_id: &GroupId, id: &MemberId, kept: Option<MemberRecord>) {
        if kept.is_none() && !self.core.has(group_id) {
            return;
        }
        let options = self.core.options();
        let known = self.core.group(group_id);
        if let (Members::Classic(classic), Some(_)) = (&known.members, &kept) {
            known.members = Members::after(&options, Kind::Consumer, classic.generation());
        }
        if let Members::Consumer(consumer) = &mut known.members {
            if let Some(kept) = &kept {
                consumer.restore_epoch(kept.epoch);
            }
            consumer.restore(id, kept);
        }
    }
}
