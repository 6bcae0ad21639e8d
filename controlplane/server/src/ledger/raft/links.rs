//! Decides from the calls between voters whether this member should lead. It has no IO and reads no clock.
//!
//! Raft needs only the leader's calls to arrive. But followers forward writes and heartbeats, so a leader that takes no
//! calls, as behind a firewall, serves none of them. These rules only keep a member from leading, so Raft's safety does
//! not depend on them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::last_heard::Ages;
use super::lateness::Lateness;

/// One failed probe proves nothing, because this process may have been paused.
const FAILED_PROBES_MIN: u32 = 2;

/// A member's view of the other voters. The default holds no member back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct View {
    /// The voters that do not answer the member's probes.
    pub(crate) unreachable: BTreeSet<u64>,
    /// The voters whose answers are often late or missing.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) poor: BTreeSet<u64>,
    /// Whether the member leads or follows a working leader.
    pub(crate) has_leader: bool,
    /// The brokers that the member has heard lately, itself or through another member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) heard: Ages,
}

/// The state of one member's links with the other voters.
#[derive(Debug)]
pub(crate) struct Links {
    member: u64,
    /// How long probes must fail before their receiver counts as unreachable.
    timeout: Duration,
    /// The voters. During a membership change there are two sets, and a majority means one of each.
    voters: Vec<BTreeSet<u64>>,
    links: BTreeMap<u64, Link>,
    pub(crate) lateness: Lateness,
}

#[derive(Debug)]
struct Link {
    heartbeats_at: Instant,
    answered_at: Instant,
    failed_probes: u32,
    /// The voter's latest view, or `None` while it is unreachable.
    view: Option<View>,
}

impl Links {
    pub(crate) fn new(member: u64, timeout: Duration) -> Self {
        Self {
            member,
            timeout,
            voters: Vec::new(),
            links: BTreeMap::new(),
            lateness: Lateness::default(),
        }
    }

    /// Returns the voters to probe. A new link counts as working until it is seen to fail.
    pub(crate) fn set_voters(&mut self, voters: Vec<BTreeSet<u64>>, now: Instant) -> BTreeSet<u64> {
        let mut others: BTreeSet<u64> = voters.iter().flatten().copied().collect();
        others.remove(&self.member);
        self.links.retain(|member, _| others.contains(member));
        for member in &others {
            self.links.entry(*member).or_insert_with(|| Link {
                heartbeats_at: now,
                answered_at: now,
                failed_probes: 0,
                view: Some(View::default()),
            });
        }
        self.lateness.retain(&others);
        self.voters = voters;
        others
    }

    pub(crate) fn on_heartbeats(&mut self, from: u64, now: Instant) {
        if let Some(link) = self.links.get_mut(&from) {
            link.heartbeats_at = now;
        }
    }

    /// Records a probe's answer, or `None` if it failed.
    pub(crate) fn on_probe(&mut self, to: u64, answer: Option<View>, now: Instant) {
        let Some(link) = self.links.get_mut(&to) else {
            return;
        };
        if answer.is_some() {
            link.answered_at = now;
            link.failed_probes = 0;
            link.view = answer;
            return;
        }
        link.failed_probes = link.failed_probes.saturating_add(1);
        if link.failed_probes >= FAILED_PROBES_MIN && now - link.answered_at >= self.timeout {
            link.view = None;
        }
    }

    pub(crate) fn unreachable(&self) -> BTreeSet<u64> {
        let failed = self.links.iter().filter(|(_, link)| link.view.is_none());
        failed.map(|(member, _)| *member).collect()
    }

    /// Whether calls pass in both directions between this member and another.
    pub(crate) fn works(&self, member: u64) -> bool {
        self.links.get(&member).is_none_or(|it| self.is_two_way(it))
    }

    /// Whether calls pass in both directions between this member and a majority, and no majority is better off
    /// without it.
    pub(crate) fn may_lead(&self) -> bool {
        self.has_majority(|link| self.is_two_way(link)) && !self.should_give_way()
    }

    /// Whether such a majority also lacks a leader. Otherwise an election would only depose a leader that works.
    pub(crate) fn may_start_election(&self) -> bool {
        let lacks_leader = |link: &Link| link.view.as_ref().is_some_and(|view| !view.has_leader);
        self.has_majority(|link| self.is_two_way(link) && lacks_leader(link))
            && !self.should_give_way()
    }

    /// Whether a majority has passed on its heartbeats within the last `period`.
    pub(crate) fn hears_majority(&self, period: Duration, now: Instant) -> bool {
        self.has_majority(|link| now - link.heartbeats_at <= period)
    }

    pub(crate) fn is_majority(&self, members: &BTreeSet<u64>) -> bool {
        let mut sets = self.voters.iter();
        sets.all(|set| 2 * set.intersection(members).count() > set.len())
    }

    fn should_give_way(&self) -> bool {
        let others = self
            .lateness
            .better_off_without(self.member, &self.unreachable());
        !others.is_empty() && self.is_majority(&others)
    }

    fn is_two_way(&self, link: &Link) -> bool {
        let view = link.view.as_ref();
        view.is_some_and(|view| !view.unreachable.contains(&self.member))
    }

    /// Whether this member and the voters whose links pass a test are a majority.
    fn has_majority(&self, passes: impl Fn(&Link) -> bool) -> bool {
        let counts = |voter: &&u64| self.links.get(voter).is_none_or(&passes);
        let mut sets = self.voters.iter().filter(|set| !set.is_empty());
        sets.all(|set| 2 * set.iter().filter(counts).count() > set.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    #[test]
    fn a_member_may_lead_while_a_majority_can_call_it() {
        let (mut links, now) = first_of(&[&[1, 2, 3]]);
        links.on_probe(2, cannot_reach(1), now);
        assert!(links.may_lead() && !links.works(2));
        links.on_probe(3, cannot_reach(1), now);
        assert!(!links.may_lead() && !links.may_start_election());
        links.on_probe(3, cannot_reach(2), now);
        assert!(links.may_lead() && links.may_start_election());
    }

    #[test]
    fn a_member_starts_no_election_while_the_others_have_a_leader() {
        let (mut links, now) = first_of(&[&[1, 2, 3]]);
        let following = View {
            has_leader: true,
            ..View::default()
        };
        links.on_probe(2, Some(following.clone()), now);
        links.on_probe(3, Some(following), now);
        assert!(links.may_lead() && !links.may_start_election());
    }

    #[test]
    fn a_member_gives_way_only_to_a_majority_with_good_links_among_itself() {
        let (mut links, _) = first_of(&[&[1, 2, 3]]);
        links.lateness.on_probe(2, Some([1].into()), true);
        assert!(links.may_lead());
        links.lateness.on_probe(3, Some([1].into()), true);
        assert!(!links.may_lead() && !links.may_start_election());
        links.lateness.on_probe(3, Some([1, 2].into()), true);
        assert!(links.may_lead() && links.may_start_election());
    }

    #[test]
    fn neither_a_pause_nor_a_short_outage_makes_a_voter_unreachable() {
        let (mut links, now) = first_of(&[&[1, 2, 3]]);
        links.on_probe(2, None, now + 100 * TIMEOUT);
        for _ in 0..10 {
            links.on_probe(3, None, now + TIMEOUT / 2);
        }
        assert_eq!(links.unreachable(), BTreeSet::new());
        links.on_probe(3, None, now + TIMEOUT);
        assert_eq!(links.unreachable(), BTreeSet::from([3]));
    }

    #[test]
    fn a_membership_change_needs_calls_from_both_majorities() {
        let (mut links, start) = first_of(&[&[1, 2, 3], &[1, 4, 5]]);
        let now = start + 2 * TIMEOUT;
        links.on_heartbeats(2, now);
        links.on_heartbeats(3, now);
        assert!(!links.hears_majority(TIMEOUT, now));
        links.on_heartbeats(5, now);
        assert!(links.hears_majority(TIMEOUT, now));
    }

    fn first_of(voters: &[&[u64]]) -> (Links, Instant) {
        let now = Instant::now();
        let mut links = Links::new(1, TIMEOUT);
        let sets = voters.iter().map(|set| set.iter().copied().collect());
        links.set_voters(sets.collect(), now);
        (links, now)
    }

    fn cannot_reach(member: u64) -> Option<View> {
        Some(View {
            unreachable: [member].into(),
            ..View::default()
        })
    }
}
