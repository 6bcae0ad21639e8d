//! Decides which brokers are down from the heartbeats seen at each periodic check. It has no IO and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use felix_meta::BrokerId;

use crate::limits::{LIVENESS_ROUND, SILENCE_OF_ALL, SILENCE_OF_ALL_MAX};

/// The heartbeats and closed connections since the last liveness check.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// Brokers that sent a heartbeat.
    pub(super) heard: BTreeSet<BrokerId>,
    /// Brokers whose connection closed after their latest heartbeat.
    pub(super) closed: BTreeSet<BrokerId>,
}

/// Times how long each broker has sent no heartbeat. Time during which this process was stalled does not count.
#[derive(Debug)]
pub(super) struct Detector {
    /// How long a broker may send no heartbeat.
    timeout: Duration,
    /// The time left until each live broker's heartbeat timeout.
    allowed: BTreeMap<BrokerId, Duration>,
    /// The time since each live broker was heard or closed its connection.
    silent: BTreeMap<BrokerId, Duration>,
    /// The time since the last heartbeat from any broker.
    all_silent: Duration,
}

impl Detector {
    pub(super) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            allowed: BTreeMap::new(),
            silent: BTreeMap::new(),
            all_silent: Duration::ZERO,
        }
    }

    /// How recently a witness must have heard a broker to prove this detector wrong.
    pub(super) fn silence(&self, id: BrokerId) -> Duration {
        let silent = self.silent.get(&id).copied().unwrap_or_default();
        silent.clamp(self.timeout / 3, self.timeout)
    }

    /// The live brokers that should be marked down.
    pub(super) fn judge(
        &mut self,
        live: &[BrokerId],
        round: &Round,
        elapsed: Duration,
    ) -> Vec<BrokerId> {
        // Cap the elapsed time. A long gap means that this process stalled, and unread heartbeats may still be waiting
        // in its sockets.
        let elapsed = elapsed.min(2 * LIVENESS_ROUND);
        if round.heard.is_empty() {
            self.all_silent += elapsed;
        } else if std::mem::take(&mut self.all_silent) >= SILENCE_OF_ALL {
            self.allowed.clear();
        }
        self.allowed.retain(|id, _| live.contains(id));
        self.silent.retain(|id, _| live.contains(id));
        for id in live {
            if round.heard.contains(id) || round.closed.contains(id) {
                self.silent.remove(id);
            } else {
                *self.silent.entry(*id).or_default() += elapsed;
            }
            let allowed = self.allowed.entry(*id).or_insert(self.timeout);
            *allowed = if round.heard.contains(id) {
                self.timeout
            } else {
                allowed.saturating_sub(elapsed)
            };
            if round.closed.contains(id) {
                // A broker that is still alive reconnects well within this time.
                *allowed = (self.timeout / 3).min(*allowed);
            }
        }
        // Mark a broker down only if another broker's heartbeat proves that this process is reachable, or if all
        // brokers have been silent for `SILENCE_OF_ALL_MAX`.
        if round.heard.is_empty() && self.all_silent < SILENCE_OF_ALL_MAX {
            return Vec::new();
        }
        let expired = self.allowed.iter().filter(|(_, allowed)| allowed.is_zero());
        expired.map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::FAILURE_TIMEOUT_MS;

    const LIVE: [BrokerId; 2] = [BrokerId(1), BrokerId(2)];

    #[test]
    fn a_silent_broker_is_down_after_fifteen_rounds() {
        assert_eq!(
            first_verdict(&mut usual(), &[1]),
            Some((15, vec![BrokerId(2)]))
        );
        assert_eq!(first_verdict(&mut usual(), &[1, 2]), None);
    }

    #[test]
    fn a_closed_connection_shortens_the_wait_unless_the_broker_reconnects() {
        for (heard, verdict) in [(&[1][..], Some((5, vec![BrokerId(2)]))), (&[1, 2], None)] {
            let mut detector = usual();
            let closed = Round {
                closed: [BrokerId(2)].into(),
                ..round(&[1, 2])
            };
            detector.judge(&LIVE, &closed, LIVENESS_ROUND);
            assert_eq!(first_verdict(&mut detector, heard), verdict);
        }
    }

    #[test]
    fn a_longer_timeout_stretches_the_wait_for_silent_and_for_closed_connections() {
        for (closed, rounds) in [(BTreeSet::new(), 60), ([BrokerId(2)].into(), 20)] {
            let mut detector = Detector::new(Duration::from_secs(6));
            let first = Round {
                closed,
                ..round(&[1, 2])
            };
            detector.judge(&LIVE, &first, LIVENESS_ROUND);
            assert_eq!(
                first_verdict(&mut detector, &[1]),
                Some((rounds, vec![BrokerId(2)]))
            );
        }
    }

    #[test]
    fn a_stalled_control_plane_marks_no_broker_down() {
        let hour = Duration::from_secs(3600);
        assert_eq!(usual().judge(&LIVE, &round(&[1]), hour), []);
    }

    #[test]
    fn a_control_plane_that_was_cut_off_gives_every_broker_time_to_return() {
        let mut detector = usual();
        for _ in 0..100 {
            assert_eq!(detector.judge(&LIVE, &round(&[]), LIVENESS_ROUND), []);
        }
        assert_eq!(
            first_verdict(&mut detector, &[1]),
            Some((15, vec![BrokerId(2)]))
        );
    }

    #[test]
    fn the_last_brokers_are_marked_down_in_the_end() {
        assert_eq!(first_verdict(&mut usual(), &[]), Some((300, LIVE.to_vec())));
    }

    fn usual() -> Detector {
        Detector::new(Duration::from_millis(FAILURE_TIMEOUT_MS))
    }

    fn first_verdict(detector: &mut Detector, heard: &[u32]) -> Option<(u32, Vec<BrokerId>)> {
        (1..1000)
            .map(|n| (n, detector.judge(&LIVE, &round(heard), LIVENESS_ROUND)))
            .find(|(_, down)| !down.is_empty())
    }

    fn round(heard: &[u32]) -> Round {
        Round {
            heard: heard.iter().copied().map(BrokerId).collect(),
            ..Round::default()
        }
    }
}
