//! The metrics of the PostgreSQL ledger.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::ledger::Measure;

#[derive(Debug, Default)]
pub(super) struct Counts {
    /// Appends that lost a race.
    pub(super) races: AtomicU64,
    /// Appends that were retried because their reply was lost.
    pub(super) settled: AtomicU64,
    /// Retried appends whose outcome stayed unknown.
    pub(super) unconfirmed: AtomicU64,
    /// Reconnections of the task that listens for new records.
    pub(super) reconnects: AtomicU64,
}

impl Counts {
    pub(super) fn measures(&self) -> Vec<Measure> {
        vec![
            measure(
                "counter",
                "felix_controlplane_postgres_races_total",
                "Ledger appends that lost a race with another process.",
                &self.races,
            ),
            measure(
                "counter",
                "felix_controlplane_postgres_settled_total",
                "Ledger appends that were retried because their reply was lost.",
                &self.settled,
            ),
            measure(
                "counter",
                "felix_controlplane_postgres_unconfirmed_total",
                "Ledger appends whose outcome stayed unknown.",
                &self.unconfirmed,
            ),
            measure(
                "counter",
                "felix_controlplane_postgres_reconnects_total",
                "Reconnections to the database after an outage.",
                &self.reconnects,
            ),
        ]
    }
}

fn measure(
    kind: &'static str,
    name: &'static str,
    help: &'static str,
    value: &AtomicU64,
) -> Measure {
    Measure {
        kind,
        name,
        help,
        value: value.load(Ordering::Relaxed),
    }
}
