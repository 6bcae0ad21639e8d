//! Passes brokers' heartbeats through a third member when a member's calls to the leader are late. Otherwise a leader
//! with a bad link would have healthy brokers marked down. It has no IO and reads no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use felix_meta::BrokerId;
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct Relay {
    /// How long after its last exchange with the leader this member asks the others for help.
    late_after: Duration,
    /// For how long a heartbeat is offered. It must exceed the timeout of an exchange, during which none is noted.
    valid_for: Duration,
    /// When each broker's latest heartbeat reached this member.
    heard: BTreeMap<BrokerId, Instant>,
    delivered_at: Option<Instant>,
    /// The brokers that other members have offered since the last exchange.
    accepted: BTreeSet<BrokerId>,
}

impl Relay {
    pub(crate) const fn new(late_after: Duration, valid_for: Duration) -> Self {
        Self {
            late_after,
            valid_for,
            heard: BTreeMap::new(),
            delivered_at: None,
            accepted: BTreeSet::new(),
        }
    }

    /// Notes the brokers that this member has heard, and returns all that the leader must be told of.
    pub(crate) fn begin_exchange(&mut self, heard: &[BrokerId], now: Instant) -> Vec<BrokerId> {
        self.heard.extend(heard.iter().map(|id| (*id, now)));
        self.accepted.extend(heard);
        std::mem::take(&mut self.accepted).into_iter().collect()
    }

    pub(crate) const fn on_delivered(&mut self, now: Instant) {
        self.delivered_at = Some(now);
    }

    /// The brokers whose heartbeats another member should pass on.
    pub(crate) fn offer(&self, now: Instant) -> BTreeSet<BrokerId> {
        let is_late = self
            .delivered_at
            .is_none_or(|at| now - at > self.late_after);
        let recent = self
            .heard
            .iter()
            .filter(|(_, at)| is_late && now - **at <= self.valid_for);
        recent.map(|(id, _)| *id).collect()
    }

    pub(crate) fn accept(&mut self, offered: BTreeSet<BrokerId>) {
        self.accepted.extend(offered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn recent_heartbeats_are_offered_only_while_the_exchange_is_late() {
        let (mut relay, start) = (Relay::new(SECOND, 3 * SECOND), Instant::now());
        relay.begin_exchange(&[BrokerId(1)], start);
        relay.on_delivered(start);
        let offered = [1, 2, 3, 4].map(|seconds| relay.offer(start + seconds * SECOND).len());
        assert_eq!(offered, [0, 1, 1, 0]);
    }

    #[test]
    fn an_accepted_heartbeat_is_passed_on_once_and_never_offered_back() {
        let (mut relay, now) = (Relay::new(SECOND, 3 * SECOND), Instant::now());
        relay.accept([BrokerId(2)].into());
        assert_eq!(relay.begin_exchange(&[], now), [BrokerId(2)]);
        assert_eq!(relay.offer(now), BTreeSet::new());
        assert_eq!(relay.begin_exchange(&[], now), []);
    }
}
