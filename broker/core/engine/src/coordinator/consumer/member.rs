//! One member of a group whose partitions the broker assigns.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::TimeMs;

use super::super::assign::{Assignor, MemberInterest, Partition};
use super::classic::ClassicSession;
use super::native::{NativeSession, Origin};
use super::types::{ConsumerMemberView, HeartbeatRefused, Pattern, Topic, TopicName};
use crate::membership::{MemberId, MemberIdentity};

/// The stored state of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecord {
    /// The instance id of a static member, which survives its restarts.
    pub instance: Option<MemberId>,
    pub rack: Option<String>,
    /// How long it may take to give up partitions, in milliseconds.
    pub rebalance_ms: u64,
    /// The member's subscribed streams, as resolved at its last heartbeat. `None` if the stream
    /// does not exist or the member may not read it.
    pub reads: BTreeMap<TopicName, Option<Topic>>,
    /// The member's pattern, and the streams in `reads` that it subscribes to only through the pattern.
    pub pattern: Option<Box<Pattern>>,
    /// The assignor that it asks for.
    pub assignor: Option<Assignor>,
    /// The client id.
    pub client: String,
    /// The client's host.
    pub host: String,
    pub epoch: u32,
    /// The member's previous epoch. The member keeps sending this epoch if it missed the answer that carried the new
    /// epoch.
    pub epoch_before: u32,
    /// Whether this static member has left temporarily. It is removed unless it returns within its session timeout.
    pub is_away: bool,
    /// The partitions that it may own now.
    pub assigned: BTreeSet<Partition>,
    /// The revoked partitions that the member has not released yet.
    pub revoking: BTreeSet<Partition>,
    /// The partitions that the member should own once the rebalance is complete.
    pub target: BTreeSet<Partition>,
    /// Set for a member of a native group.
    pub native: Option<NativeSession>,
    /// Set for a member that uses the classic protocol.
    pub classic: Option<Box<ClassicSession>>,
}

impl MemberRecord {
    /// Updates the subscription with a heartbeat's names and pattern, and resolves all its streams with `find`. Returns
    /// whether the streams changed.
    pub(super) fn subscribe(
        &mut self,
        names: Option<Vec<TopicName>>,
        pattern: Option<Pattern>,
        find: &dyn Fn(&TopicName) -> Option<Topic>,
    ) -> bool {
        let before = self.pattern.take();
        let is_named =
            |name: &&TopicName| before.as_ref().is_none_or(|it| !it.matches.contains(*name));
        let mut names: BTreeSet<TopicName> = match names {
            Some(names) => names.into_iter().collect(),
            None => self.reads.keys().filter(is_named).cloned().collect(),
        };
        self.pattern = pattern
            .map(Box::new)
            .or(before)
            .filter(|it| !it.text.is_empty());
        if let Some(pattern) = &mut self.pattern {
            pattern.matches.retain(|name| names.insert(name.clone()));
        }
        let found = names.into_iter().map(|name| {
            let topic = find(&name);
            (name, topic)
        });
        std::mem::replace(&mut self.reads, found.collect()) != self.reads
    }
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) kept: MemberRecord,
    /// Whether the next answer must include the member's assignment.
    pub(super) needs_assignment: bool,
    /// Whether the member has confirmed its current epoch.
    pub(super) knows_epoch: bool,
    pub(super) expires: TimeMs,
    /// The deadline for giving up the revoked partitions.
    pub(super) revoke_until: Option<TimeMs>,
    /// The connection and login of a native member's last call. Unknown after a restart.
    pub(super) origin: Option<Origin>,
    /// The version of the lookup that last resolved the member's pattern, or a classic member's topics. Unknown after a
    /// restart.
    pub(super) looked_up: Option<u64>,
}

impl Member {
    /// Restores a member from the log. Its session starts in [`Self::resume`].
    pub(super) fn restored(kept: MemberRecord) -> Self {
        Self {
            kept,
            // The member may have missed the last answer before the restart, so send its assignment again.
            needs_assignment: true,
            knows_epoch: false,
            expires: TimeMs(0),
            revoke_until: None,
            origin: None,
            looked_up: None,
        }
    }

    pub(super) fn resume(&mut self, now: TimeMs, session_ms: u64) {
        let native = self.kept.native.map(|it| it.timeout_ms);
        let classic = self.kept.classic.as_ref().map(|it| it.timeout_ms);
        self.expires = now.plus(native.or(classic).unwrap_or(session_ms));
        if !self.kept.revoking.is_empty() {
            self.revoke_until = Some(now.plus(self.kept.rebalance_ms.max(1)));
        }
    }

    /// Drops the partitions that other members own.
    pub(super) fn lose(&mut self, others: &BTreeSet<Partition>) {
        let is_mine = |partition: &Partition| !others.contains(partition);
        self.kept.assigned.retain(is_mine);
        self.kept.revoking.retain(is_mine);
    }

    /// Checks the epoch that the member reports.
    pub(super) fn check_epoch(
        &mut self,
        epoch: i64,
        held: Option<&BTreeSet<Partition>>,
    ) -> Result<(), HeartbeatRefused> {
        let kept = &self.kept;
        let current = i64::from(kept.epoch);
        self.knows_epoch = epoch == current;
        if self.knows_epoch {
            return Ok(());
        }
        // The member still sends its previous epoch if an answer was lost. Accept that epoch only if the member owns no
        // partition outside its assignment.
        let held = held.is_none_or(|held| {
            held.iter()
                .all(|it| kept.assigned.contains(it) || kept.revoking.contains(it))
        });
        if epoch != i64::from(kept.epoch_before) || !held {
            return Err(HeartbeatRefused::FencedEpoch { current });
        }
        self.needs_assignment = true;
        Ok(())
    }

    /// Records the partitions that the member reports as owned.
    pub(super) fn update_owned(&mut self, held: &BTreeSet<Partition>) {
        self.kept.revoking.retain(|it| held.contains(it));
        if self.kept.revoking.is_empty() {
            self.revoke_until = None;
        }
        // If the member reports other partitions than it was assigned, it may have missed an answer, so send the
        // assignment again.
        self.needs_assignment |= *held != self.kept.assigned;
    }

    /// Moves the member towards its target assignment. The partitions in `taken` are skipped, because other members own
    /// them. Returns whether the member's assignment changed.
    pub(super) fn approach(
        &mut self,
        now: TimeMs,
        target_epoch: u32,
        taken: &BTreeSet<Partition>,
    ) -> bool {
        let kept = &mut self.kept;
        if !kept.revoking.is_empty() {
            return false;
        }
        let surplus = kept.assigned.difference(&kept.target);
        let surplus: BTreeSet<Partition> = surplus.copied().collect();
        if surplus.is_empty() {
            if kept.epoch != target_epoch {
                // Update `epoch_before` only if the member has confirmed its current epoch. If several answers in a row
                // are lost, the member keeps sending the last epoch that it confirmed.
                if std::mem::take(&mut self.knows_epoch) {
                    kept.epoch_before = kept.epoch;
                }
                kept.epoch = target_epoch;
            }
            let free = kept.target.difference(taken).copied();
            let before = kept.assigned.len();
            kept.assigned.extend(free);
            return kept.assigned.len() != before;
        }
        kept.assigned.retain(|it| kept.target.contains(it));
        kept.revoking = surplus;
        self.revoke_until = Some(now.plus(kept.rebalance_ms.max(1)));
        true
    }

    pub(super) fn wish(&self) -> MemberInterest {
        let topics = self.kept.reads.values().flatten();
        MemberInterest {
            reads: topics.map(|topic| topic.number).collect(),
            had: self.kept.target.clone(),
        }
    }

    pub(super) fn view(&self, id: &MemberId) -> ConsumerMemberView {
        let kept = &self.kept;
        ConsumerMemberView {
            who: MemberIdentity {
                member: id.clone(),
                instance: kept.instance.clone(),
            },
            rack: kept.rack.clone(),
            epoch: if kept.is_away { -2 } else { kept.epoch.into() },
            client: kept.client.clone(),
            host: kept.host.clone(),
            reads: kept.reads.keys().cloned().collect(),
            pattern: kept.pattern.as_deref().cloned(),
            assigned: kept.assigned.clone(),
            target: kept.target.clone(),
        }
    }
}
