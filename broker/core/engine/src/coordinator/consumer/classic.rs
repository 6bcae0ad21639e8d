//! Serves members of the classic protocol in a KIP-848 group, and converts groups between the two.
//!
//! The broker assigns partitions to both kinds of member, so no member is the leader. A classic
//! member's epoch serves as its generation. The answer to a heartbeat tells the member when to join
//! again. In its join, the member reports the partitions that it still owns, and its sync fetches
//! the resulting assignment. No request waits for other members.

use std::collections::BTreeSet;

use bytes::Bytes;
use felix_model::TimeMs;

use super::super::assign::Partition;
use super::super::consumer_protocol::{Assignment, FindTopic, Subscription};
use super::{Consumer, ConsumerOptions, Member, MemberRecord};
use crate::membership::{
    CONSUMERS, ClassicAnswer, ClassicGroup, ClassicInput, ClassicJoin, ClassicOptions,
    ClassicSnapshot, ClassicSync, Client, Joined, MemberId, MemberIdentity, MemberSnapshot,
    MembershipRefused, Protocol,
};

/// The assignors that come with Kafka's clients. They need no user data in an assignment, so the broker's assignor can
/// replace them.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// The stored session of a member that uses the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClassicSession {
    pub timeout_ms: u64,
    /// The assignment protocols of its last join.
    pub protocols: Vec<Protocol>,
    /// The encoded assignment, which answers the member's sync.
    pub assignment: Bytes,
}

type ClassicOutcome = Result<ClassicAnswer, MembershipRefused>;

impl Consumer {
    /// Converts a classic group, keeping its members and their partitions. Returns `None` if the
    /// members are not consumers, or if a custom assignor has put user data in their assignments.
    pub(in crate::coordinator) fn from_classic(
        options: ConsumerOptions,
        now: TimeMs,
        classic: &ClassicGroup,
        find: FindTopic<'_>,
    ) -> Option<Self> {
        classic
            .protocol_type()
            .filter(|name| name.as_str() == CONSUMERS)?;
        let is_standard = classic
            .protocol()
            .is_some_and(|name| STANDARD_ASSIGNORS.contains(&name.as_str()));
        let mut records = Vec::new();
        let mut taken = BTreeSet::new();
        for saved in classic.snapshot().members {
            let subscription = Subscription::read(&saved.protocols, find)?;
            let assignment = Assignment::read(&saved.assignment, find)
                .filter(|assignment| is_standard || !assignment.has_user_data)?;
            let assigned: BTreeSet<Partition> = &assignment.partitions - &taken;
            taken.extend(assigned.iter().copied());
            let kept = MemberRecord {
                instance: saved.who.instance,
                rebalance_ms: saved.rebalance_ms,
                reads: subscription.reads(),
                client: saved.client.id,
                host: saved.client.host,
                epoch: classic.generation(),
                epoch_before: classic.generation(),
                target: assigned.clone(),
                assigned,
                revoking: subscription.owned,
                classic: Some(Box::new(ClassicSession {
                    timeout_ms: saved.session_ms,
                    protocols: saved.protocols,
                    assignment: saved.assignment,
                })),
                ..MemberRecord::default()
            };
            records.push((saved.who.member, kept));
        }
        let mut group = Self::new(options, classic.generation() + 1);
        for (id, mut kept) in records {
            // A member that rebalances cooperatively may still be working on partitions that the leader assigned to no
            // member. Keep only those as partitions to revoke.
            kept.revoking.retain(|partition| taken.insert(*partition));
            let mut member = Member::restored(kept);
            member.resume(now, options.session_ms);
            group.insert(id, member);
        }
        group.share_out();
        Some(group)
    }

    /// Converts the members into a classic group that must rebalance. Returns `None` until every member uses the
    /// classic protocol and has reached the group's epoch. The epoch matters because the classic group would refuse the
    /// offset commits of a member that is still on an older epoch.
    pub(in crate::coordinator) fn to_classic(&self) -> Option<ClassicSnapshot> {
        if self.members.is_empty() {
            return None;
        }
        let members = self.members.iter().map(|(id, Member { kept, .. })| {
            let session = kept.classic.as_ref().filter(|_| kept.epoch == self.epoch)?;
            Some(MemberSnapshot {
                who: MemberIdentity {
                    member: id.clone(),
                    instance: kept.instance.clone(),
                },
                client: Client {
                    id: kept.client.clone(),
                    host: kept.host.clone(),
                },
                session_ms: session.timeout_ms,
                rebalance_ms: kept.rebalance_ms,
                protocols: session.protocols.clone(),
                assignment: session.assignment.clone(),
            })
        });
        Some(ClassicSnapshot {
            revision: 1,
            members: members.collect::<Option<_>>()?,
            ..ClassicSnapshot::default()
        })
    }

    /// Answers a call of the classic protocol.
    pub(in crate::coordinator) fn classic(
        &mut self,
        now: TimeMs,
        options: ClassicOptions,
        input: ClassicInput,
        find: FindTopic<'_>,
        version: u64,
    ) -> ClassicOutcome {
        self.pass(now);
        match input {
            ClassicInput::Join { join, .. } => {
                options.check_session(join.session_ms)?;
                self.join_classic(now, join, find)
            }
            ClassicInput::Sync { sync, .. } => self.sync_classic(now, sync),
            ClassicInput::Beat {
                who, generation, ..
            } => self.beat_classic(now, &who, generation, find, version),
            ClassicInput::Leave { members, .. } => {
                let left = members.into_iter().map(|who| self.leave_classic(who));
                Ok(ClassicAnswer::Left(left.collect()))
            }
            ClassicInput::Tick | ClassicInput::Close => Ok(ClassicAnswer::Alive),
        }
    }

    fn join_classic(
        &mut self,
        now: TimeMs,
        join: ClassicJoin,
        find: FindTopic<'_>,
    ) -> ClassicOutcome {
        let subscription = Subscription::read(&join.protocols, find)
            .filter(|_| join.protocol_type.as_str() == CONSUMERS)
            .ok_or(MembershipRefused::InconsistentProtocol)?;
        let before = self.admit_classic(&join)?;
        let id = join.member().clone();
        let known = before.and_then(|before| {
            let member = self.members.remove(&before)?;
            self.release_instance(&before, &member.kept, None);
            self.touched.insert(before);
            Some(member)
        });
        let reads = subscription.reads();
        let changes_shares = known.as_ref().is_none_or(|known| known.kept.reads != reads);
        let mut member = known.unwrap_or_else(|| Member::restored(MemberRecord::default()));
        member
            .kept
            .assigned
            .retain(|it| subscription.owned.contains(it));
        member.update_owned(&subscription.owned);
        member.expires = now.plus(join.session_ms);
        member.looked_up = None;
        member.kept = MemberRecord {
            instance: join.who.instance,
            rebalance_ms: join.rebalance_ms,
            reads,
            pattern: None,
            assignor: None,
            client: join.client.id,
            host: join.client.host,
            is_away: false,
            ..member.kept
        };
        self.insert(id.clone(), member);
        if changes_shares {
            self.epoch += 1;
            self.share_out();
        }
        let taken = self.held_by_others(&id);
        let member = self
            .members
            .get_mut(&id)
            .ok_or(MembershipRefused::UnknownMember)?;
        member.approach(now, self.target_epoch, &taken);
        let protocol = join.protocols.first().map(|first| first.name.clone());
        member.kept.classic = Some(Box::new(ClassicSession {
            timeout_ms: join.session_ms,
            protocols: join.protocols,
            assignment: subscription.assignment(&member.kept.assigned),
        }));
        Ok(ClassicAnswer::Joined(Joined {
            member: id,
            generation: member.kept.epoch,
            protocol_type: Some(join.protocol_type),
            protocol,
            leader: "".into(),
            members: Vec::new(),
            skip_assignment: false,
        }))
    }

    /// Checks a join request. Returns the id of the member that it replaces, if any: the same member, or an earlier
    /// process with the same instance id.
    fn admit_classic(&self, join: &ClassicJoin) -> Result<Option<MemberId>, MembershipRefused> {
        let who = &join.who;
        let before = if who.member.is_empty() {
            self.id_of_instance(who).cloned()
        } else if who.instance.is_some() || self.members.contains_key(&who.member) {
            self.classic_session(who)?;
            Some(who.member.clone())
        } else {
            None
        };
        // Require an assignment protocol in common with the other members, or the group could not convert back to a
        // classic group.
        let others = self
            .members
            .iter()
            .filter(|(id, _)| Some(*id) != before.as_ref());
        let others: Vec<_> = others
            .filter_map(|(_, other)| other.kept.classic.as_ref())
            .collect();
        let is_common =
            |protocol: &Protocol| others.iter().all(|other| other.offers(&protocol.name));
        if !join.protocols.iter().any(is_common) {
            return Err(MembershipRefused::InconsistentProtocol);
        }
        let limit = self.options.members_max;
        if before.is_none() && self.members.len() >= limit {
            return Err(MembershipRefused::Full { limit });
        }
        if who.member.is_empty() && who.instance.is_none() && join.id_required {
            return Err(MembershipRefused::IdRequired {
                id: join.fresh.clone(),
            });
        }
        Ok(before)
    }

    fn sync_classic(&mut self, now: TimeMs, sync: ClassicSync) -> ClassicOutcome {
        let session = self.renew_classic(now, &sync.who, sync.generation)?;
        if sync
            .protocol_type
            .is_some_and(|name| name.as_str() != CONSUMERS)
            || sync
                .protocol
                .as_ref()
                .is_some_and(|name| !session.offers(name))
        {
            return Err(MembershipRefused::InconsistentProtocol);
        }
        Ok(ClassicAnswer::Synced {
            protocol_type: Some(CONSUMERS.into()),
            protocol: sync.protocol,
            assignment: session.assignment,
        })
    }

    fn beat_classic(
        &mut self,
        now: TimeMs,
        who: &MemberIdentity,
        generation: u32,
        find: FindTopic<'_>,
        version: u64,
    ) -> ClassicOutcome {
        let session = self.renew_classic(now, who, generation)?;
        let id = &who.member;
        // Resolve the member's topics again, because one may have been created, deleted or given more partitions. In a
        // classic group the leader would notice that, but this group has no leader.
        if let Some(member) = self.members.get_mut(id)
            && member.looked_up.replace(version) != Some(version)
            && let Some(reads) = Subscription::read(&session.protocols, find).map(|it| it.reads())
            && member.kept.reads != reads
        {
            member.kept.reads = reads;
            self.touched.insert(id.clone());
            self.epoch += 1;
            self.share_out();
        }
        let kept = self.kept(id).ok_or(MembershipRefused::UnknownMember)?;
        // At the group's epoch a member owns nothing outside its target, so it is enough to compare the counts.
        let rest_is_free = || {
            kept.assigned.len() != kept.target.len()
                && kept.target.is_disjoint(&self.held_by_others(id))
        };
        if kept.epoch == self.epoch && kept.revoking.is_empty() && !rest_is_free() {
            return Ok(ClassicAnswer::Alive);
        }
        let deadline = now.plus(kept.rebalance_ms.max(1));
        if let Some(member) = self.members.get_mut(id) {
            member.revoke_until.get_or_insert(deadline);
        }
        Err(MembershipRefused::RebalanceInProgress)
    }

    /// Removes a member of either protocol. An operator may identify a static member by its instance id alone.
    fn leave_classic(
        &mut self,
        mut who: MemberIdentity,
    ) -> (MemberIdentity, Result<(), MembershipRefused>) {
        if who.member.is_empty()
            && let Some(id) = self.id_of_instance(&who)
        {
            who.member = id.clone();
        }
        let outcome = self.named(&who).map(|_| ());
        if outcome.is_ok() {
            self.remove(&who.member);
            self.share_out();
        }
        (who, outcome)
    }

    /// Renews a classic member's session, if the request has the member's current generation.
    fn renew_classic(
        &mut self,
        now: TimeMs,
        who: &MemberIdentity,
        named: u32,
    ) -> Result<ClassicSession, MembershipRefused> {
        let session = self.classic_session(who)?.clone();
        let member = self
            .members
            .get_mut(&who.member)
            .ok_or(MembershipRefused::UnknownMember)?;
        let current = member.kept.epoch;
        if named != current {
            return Err(MembershipRefused::IllegalGeneration { current, named });
        }
        member.expires = now.plus(session.timeout_ms);
        Ok(session)
    }

    fn classic_session(&self, who: &MemberIdentity) -> Result<&ClassicSession, MembershipRefused> {
        self.named(who)?
            .classic
            .as_deref()
            .ok_or(MembershipRefused::UnknownMember)
    }

    /// Looks up the member that made a request. Fails if it is unknown or another process has taken its instance id.
    fn named(&self, who: &MemberIdentity) -> Result<&MemberRecord, MembershipRefused> {
        match self.id_of_instance(who) {
            Some(id) if *id != who.member => Err(MembershipRefused::Fenced),
            None if who.instance.is_some() => Err(MembershipRefused::UnknownMember),
            Some(_) | None => self
                .kept(&who.member)
                .ok_or(MembershipRefused::UnknownMember),
        }
    }

    fn id_of_instance(&self, who: &MemberIdentity) -> Option<&MemberId> {
        self.instances.get(who.instance.as_ref()?)
    }

    fn insert(&mut self, id: MemberId, member: Member) {
        if let Some(instance) = &member.kept.instance {
            self.instances.insert(instance.clone(), id.clone());
        }
        self.touched.insert(id.clone());
        self.members.insert(id, member);
    }
}

impl ClassicSession {
    fn offers(&self, protocol: &MemberId) -> bool {
        self.protocols.iter().any(|it| it.name == *protocol)
    }
}
