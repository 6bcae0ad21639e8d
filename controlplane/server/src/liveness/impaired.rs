//! Decides when an impaired broker loses its shards, and when it may get them back. It has no IO and no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use felix_meta::{BrokerId, Impairment};

use crate::limits::REBALANCE_AFTER;

/// The longest wait for a rebalance. A broker that stays well for twice as long starts afresh.
const WAIT_MAX: Duration = Duration::from_secs(12 * 3600);

#[derive(Debug, Default)]
pub(crate) struct Impaired {
    /// For how long each broker's current problem has lasted.
    suspected: BTreeMap<BrokerId, Duration>,
    confirmed: BTreeMap<BrokerId, Impairment>,
    recent: BTreeMap<BrokerId, Recovery>,
}

#[derive(Debug, Default)]
struct Recovery {
    well_for: Duration,
    /// It doubles if a fault returns after it. So a disk that is slow only under a leader's load does not keep moving
    /// shards back and forth.
    wait: Duration,
}

impl Impaired {
    /// Takes the brokers that reports show as impaired now. A problem counts once it has lasted for `patience`. Returns
    /// whether [`Self::confirmed`] has changed.
    pub(crate) fn observe(
        &mut self,
        mut found: BTreeMap<BrokerId, Impairment>,
        elapsed: Duration,
        patience: Duration,
    ) -> bool {
        self.suspected.retain(|id, _| found.contains_key(id));
        found.retain(|id, _| {
            let lasted = self.suspected.entry(*id).or_default();
            *lasted += elapsed;
            *lasted >= patience
        });
        self.recent.retain(|_, recovery| {
            recovery.well_for += elapsed;
            recovery.well_for < 2 * WAIT_MAX
        });
        for id in found.keys() {
            let recovery = self.recent.entry(*id).or_default();
            if std::mem::take(&mut recovery.well_for) >= recovery.wait {
                recovery.wait = (2 * recovery.wait).clamp(REBALANCE_AFTER, WAIT_MAX);
            }
        }
        std::mem::replace(&mut self.confirmed, found) != self.confirmed
    }

    pub(crate) const fn confirmed(&self) -> &BTreeMap<BrokerId, Impairment> {
        &self.confirmed
    }

    /// Whether a broker has recovered too recently to get shards back. One that is still impaired gets none anyway.
    pub(crate) fn delays_rebalance(&self, is_eligible: impl Fn(BrokerId) -> bool) -> bool {
        let mut recent = self.recent.iter().filter(|(id, _)| is_eligible(**id));
        recent.any(|(_, it)| !it.well_for.is_zero() && it.well_for < it.wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn a_problem_counts_only_once_it_has_lasted() {
        let mut impaired = Impaired::default();
        let counts = [true, false, true, true, false].map(|is_impaired| {
            impaired.observe(found(is_impaired), MINUTE, 2 * MINUTE);
            impaired.confirmed().len()
        });
        assert_eq!(counts, [0, 0, 0, 1, 0]);
    }

    #[test]
    fn the_wait_for_a_rebalance_doubles_whenever_the_fault_returns() {
        let mut impaired = Impaired::default();
        let waits = [(); 3].map(|()| {
            for is_impaired in [true, true, false, true] {
                impaired.observe(found(is_impaired), MINUTE, MINUTE);
            }
            (1..100).find(|_| {
                impaired.observe(found(false), MINUTE, MINUTE);
                !impaired.delays_rebalance(|_| true)
            })
        });
        assert_eq!(waits, [5, 10, 20].map(Some));
    }

    fn found(is_impaired: bool) -> BTreeMap<BrokerId, Impairment> {
        BTreeMap::from_iter(is_impaired.then_some((BrokerId(1), Impairment::Degraded)))
    }
}
