//! Remembers when any member last heard each broker. Members tell each other in their answers to probes, so a healthy
//! broker has witnesses even if its heartbeats miss the leader. It has no IO and reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use felix_meta::BrokerId;
use felix_meta::limits::BROKERS_MAX;
use tokio::time::Instant;

/// Brokers, each with the milliseconds since its latest heartbeat.
pub(crate) type Ages = Vec<(BrokerId, u32)>;

#[derive(Debug)]
pub(crate) struct LastHeard {
    /// For how long a heartbeat is reported, and for how long a member that is not ready still counts new ones.
    valid_for: Duration,
    times: BTreeMap<BrokerId, Instant>,
    ready_at: Option<Instant>,
}

impl LastHeard {
    pub(crate) const fn new(valid_for: Duration) -> Self {
        Self {
            valid_for,
            times: BTreeMap::new(),
            ready_at: None,
        }
    }

    pub(crate) const fn on_ready(&mut self, now: Instant) {
        self.ready_at = Some(now);
    }

    /// A broker that stays with a member that is not ready cannot resign from its shards, so it must be marked down.
    pub(crate) fn on_heartbeat(&mut self, id: BrokerId, now: Instant) {
        if self.ready_at.is_some_and(|at| now - at <= self.valid_for) {
            self.times.insert(id, now);
        }
    }

    /// The ages count from the start of the probe, so a heartbeat never gets younger as it passes between members.
    pub(crate) fn on_probe(&mut self, ages: &Ages, began: Instant) {
        for (id, at) in times(ages, began).filter(|(id, _)| id.0 as usize <= BROKERS_MAX) {
            let latest = self.times.entry(id).or_insert(at);
            *latest = at.max(*latest);
        }
    }

    pub(crate) fn ages(&self, now: Instant) -> Ages {
        let ages = self.times.iter().map(|(id, at)| (*id, now - *at));
        let recent = ages.filter(|(_, age)| *age <= self.valid_for);
        recent
            .map(|(id, age)| (id, age.as_millis() as u32))
            .collect()
    }
}

/// Turns ages into times of this machine.
pub(crate) fn times(ages: &Ages, now: Instant) -> impl Iterator<Item = (BrokerId, Instant)> {
    let time = move |ms: u32| now.checked_sub(Duration::from_millis(ms.into()));
    ages.iter()
        .filter_map(move |(id, ms)| Some((*id, time(*ms)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_member_stops_counting_heartbeats_some_time_after_it_was_last_ready() {
        let (mut heard, start) = (LastHeard::new(3 * SECOND), Instant::now());
        heard.on_ready(start);
        heard.on_heartbeat(BrokerId(1), start + 3 * SECOND);
        heard.on_heartbeat(BrokerId(2), start + 4 * SECOND);
        assert_eq!(heard.ages(start + 4 * SECOND), [(BrokerId(1), 1000)]);
    }

    #[test]
    fn the_latest_heartbeat_that_any_member_reports_is_passed_on_until_it_is_old() {
        let (mut heard, start) = (LastHeard::new(3 * SECOND), Instant::now());
        for ms in [900, 200, 700] {
            heard.on_probe(&vec![(BrokerId(1), ms)], start + SECOND);
        }
        assert_eq!(heard.ages(start + 2 * SECOND), [(BrokerId(1), 1200)]);
        assert_eq!(heard.ages(start + 4 * SECOND), []);
    }
}
