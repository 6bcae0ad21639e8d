//! Sums up a broker's recent attempts to connect to other brokers' ports. This module has no IO and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::LinkReport;
use crate::cluster::BrokerId;

/// The pause between rounds.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// Above a round trip between continents, and below the second after which TCP repeats a lost packet.
pub const LATE_AFTER: Duration = Duration::from_millis(400);
/// How long an attempt may take.
pub const TIMEOUT: Duration = Duration::from_millis(2500);

/// A port counts as closed after this many failures in a row.
const FAILURES_MIN: u32 = 3;
/// A link counts as slow once connections were late in this many of the last [`WINDOW`] rounds. When a closed port
/// opens, those of up to two rounds are late.
const LATE_ROUNDS_MIN: usize = 4;
const WINDOW: u64 = 10;

/// The result of one attempt to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The port answered in time.
    Quick,
    /// A packet was lost or waited in a long queue.
    Late,
    /// The machine refused a port on which only some hosts listen. That is a failure if the port has accepted before.
    Refused,
    /// The port did not answer.
    Failed,
}

/// The links to the brokers that this one probes.
#[derive(Debug, Default)]
pub struct Ports(BTreeMap<BrokerId, Link>);

#[derive(Debug, Default)]
struct Link {
    is_live: bool,
    /// The failures since each port last answered.
    failures: BTreeMap<u16, u32>,
    /// The ports that have accepted a connection since the broker was last down.
    accepted: BTreeSet<u16>,
    late_rounds: BTreeSet<u64>,
}

impl Ports {
    /// `peers` has the brokers that this round probes, and whether each is live.
    pub fn begin_round(&mut self, round: u64, peers: &BTreeMap<BrokerId, bool>) {
        self.0.retain(|id, _| peers.contains_key(id));
        for (id, is_live) in peers {
            let link = self.0.entry(*id).or_default();
            link.late_rounds.retain(|late| late + WINDOW >= round);
            // The ports of a stopped broker are closed too, and must not look so once it has started.
            if !std::mem::replace(&mut link.is_live, *is_live) {
                link.failures.clear();
                link.accepted.clear();
            }
        }
    }

    /// Records an attempt that began in `round`.
    pub fn observe(&mut self, round: u64, peer: BrokerId, port: u16, outcome: Outcome) {
        let Some(link) = self.0.get_mut(&peer) else {
            return;
        };
        let failures = link.failures.entry(port).or_default();
        *failures = match outcome {
            Outcome::Refused if !link.accepted.contains(&port) => 0,
            Outcome::Refused | Outcome::Failed => failures.saturating_add(1),
            Outcome::Quick | Outcome::Late => {
                link.accepted.insert(port);
                0
            }
        };
        if outcome == Outcome::Late {
            link.late_rounds.insert(round);
        }
    }

    /// The state of each link.
    #[must_use]
    pub fn reports(&self) -> Vec<LinkReport> {
        let reports = self.0.iter().map(|(broker, link)| {
            let ports = |wanted: fn(u32) -> bool| {
                let found = link.failures.iter().filter(|(_, count)| wanted(**count));
                found.map(|(port, _)| *port).collect()
            };
            let open: BTreeSet<u16> = ports(|failures| failures == 0);
            LinkReport {
                broker: *broker,
                unused: &open - &link.accepted,
                open,
                closed: ports(|failures| failures >= FAILURES_MIN),
                is_slow: link.late_rounds.len() >= LATE_ROUNDS_MIN,
            }
        });
        reports.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Failed, Late, Quick, Refused};
    use super::*;

    #[test]
    fn a_port_is_closed_after_three_failures_unless_its_broker_is_down() {
        assert_eq!(after(true, &[Failed; 3]).closed, [5000].into());
        assert_eq!(after(false, &[Failed; 9]).closed, [].into());
        let unsure = after(true, &[Failed, Quick, Failed, Failed]);
        assert_eq!((unsure.open.len(), unsure.closed.len()), (0, 0));
    }

    #[test]
    fn a_port_that_refuses_is_closed_only_if_it_has_accepted_before() {
        assert_eq!(after(true, &[Refused; 3]).unused, [5000].into());
        let rejected = after(true, &[Quick, Refused, Refused, Refused]);
        assert_eq!(rejected.closed, [5000].into());
    }

    #[test]
    fn a_link_is_slow_while_many_recent_rounds_were_late() {
        assert!(!after(true, &[Failed, Failed, Late, Late, Quick]).is_slow);
        let lossy = [Late, Quick, Late, Late, Failed, Late];
        assert!(after(true, &lossy).is_slow);
        assert!(!after(true, &[lossy, [Quick; 6]].concat()).is_slow);
    }

    fn after(is_live: bool, outcomes: &[Outcome]) -> LinkReport {
        let mut ports = Ports::default();
        for (round, outcome) in (0..).zip(outcomes) {
            ports.begin_round(round, &[(BrokerId(2), is_live)].into());
            ports.observe(round, BrokerId(2), 5000, *outcome);
        }
        ports.reports().remove(0)
    }
}
