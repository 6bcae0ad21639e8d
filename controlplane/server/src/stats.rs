//! The control plane's metrics.

use felix_process::Export;
use metrics::Gauge;

use crate::ledger::{LedgerStatus, Measure};

/// Kind, name and help of every metric that does not depend on the kind of ledger.
#[rustfmt::skip]
const CATALOGUE: &[(&str, &str, &str)] = &[
    ("gauge", "felix_ready_state", "1 while this instance is ready for requests."),
    ("gauge", "felix_controlplane_revision", "Events in the ledger."),
    ("gauge", "felix_inflight_requests", "Requests being answered."),
    ("counter", "felix_controlplane_tokens_minted_total", "Tokens signed."),
    ("counter", "felix_delegated_tokens_issued_total", "Delegated tokens signed."),
    ("gauge", "felix_controlplane_ledger_ready", "1 while the ledger accepts writes, by its kind."),
    ("gauge", "felix_controlplane_ledger_leads", "1 while this process leads the ledger."),
    ("counter", "felix_controlplane_requests_total", "Requests answered, by listener and status."),
    ("counter", "felix_controlplane_auth_rejected_total", "Tokens refused, by reason."),
    ("counter", "felix_bootstrap_attempts_total", "Calls of the bootstrap listener, by outcome and reason."),
    ("counter", "felix_controlplane_connections_refused_total", "Connections that were refused or timed out, by listener and reason."),
];

const IN_FLIGHT: &str = "felix_inflight_requests";
const MINTED: &str = "felix_controlplane_tokens_minted_total";
const DELEGATED: &str = "felix_delegated_tokens_issued_total";
const REQUESTS: &str = "felix_controlplane_requests_total";
const AUTH_REJECTED: &str = "felix_controlplane_auth_rejected_total";
const BOOTSTRAP: &str = "felix_bootstrap_attempts_total";
const REFUSED: &str = "felix_controlplane_connections_refused_total";

/// Counters of one control plane. Labels come from fixed sets only.
#[derive(Debug)]
pub(crate) struct Stats(Export);

/// Counts one request as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight(Gauge);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.decrement(1);
    }
}

impl Default for Stats {
    /// Gives every metric one series at zero, so that the first scrape shows them all.
    fn default() -> Self {
        let export = Export::new(CATALOGUE);
        export.gauge(IN_FLIGHT).set(0);
        for (name, labels) in [
            (MINTED, &[][..]),
            (DELEGATED, &[]),
            (REQUESTS, &[("listener", "api"), ("status", "200")]),
            (AUTH_REJECTED, &[("reason", "token_malformed")]),
            (
                BOOTSTRAP,
                &[("outcome", "refused"), ("reason", "unauthorized")],
            ),
            (REFUSED, &[("listener", "api"), ("reason", "too_many")]),
        ] {
            export.counter_with(name, labels).increment(0);
        }
        Self(export)
    }
}

impl Stats {
    pub(crate) fn begin(&self) -> InFlight {
        let gauge = self.0.gauge(IN_FLIGHT);
        gauge.increment(1);
        InFlight(gauge)
    }

    pub(crate) fn answered(&self, listener: &'static str, status: u16) {
        let status = status.to_string();
        self.count(REQUESTS, &[("listener", listener), ("status", &status)]);
    }

    pub(crate) fn auth_rejected(&self, reason: &'static str) {
        self.count(AUTH_REJECTED, &[("reason", reason)]);
    }

    pub(crate) fn bootstrap(&self, outcome: &'static str, reason: &'static str) {
        self.count(BOOTSTRAP, &[("outcome", outcome), ("reason", reason)]);
    }

    pub(crate) fn connection_refused(&self, listener: &'static str, reason: &'static str) {
        self.count(REFUSED, &[("listener", listener), ("reason", reason)]);
    }

    pub(crate) fn token_minted(&self) {
        self.count(MINTED, &[]);
    }

    pub(crate) fn token_delegated(&self) {
        self.count(DELEGATED, &[]);
    }

    fn count(&self, name: &'static str, labels: &[(&'static str, &str)]) {
        self.0.counter_with(name, labels).increment(1);
    }

    /// Renders all metrics in the Prometheus text format.
    pub(crate) fn to_prometheus(&self, ready: bool, revision: u64, ledger: &Ledger) -> String {
        let export = &self.0;
        let standing = &ledger.standing;
        let ready = u8::from(ready);
        let leads = u8::from(standing.leads);
        export.gauge("felix_ready_state").set(ready);
        export
            .gauge("felix_controlplane_revision")
            .set(revision as f64);
        export.gauge("felix_controlplane_ledger_leads").set(leads);
        export
            .gauge_with(
                "felix_controlplane_ledger_ready",
                &[("kind", standing.kind)],
            )
            .set(u8::from(standing.ready));
        for measure in &ledger.measures {
            export.describe(measure.kind, measure.name, measure.help);
            match measure.kind {
                "counter" => export.counter(measure.name).absolute(measure.value),
                _ => export.gauge(measure.name).set(measure.value as f64),
            }
        }
        export.render()
    }
}

/// The ledger's state and its own metrics.
#[derive(Debug)]
pub(crate) struct Ledger {
    pub(crate) standing: LedgerStatus,
    pub(crate) measures: Vec<Measure>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::MemoryLedger;

    #[test]
    fn every_metric_of_the_catalogue_is_exported_before_anything_happened() {
        let ledger = Ledger {
            standing: crate::Authority::start(Box::new(MemoryLedger::new()))
                .unwrap()
                .standing(),
            measures: Vec::new(),
        };
        let text = Stats::default().to_prometheus(true, 0, &ledger);
        for (kind, name, _) in CATALOGUE {
            assert!(text.contains(&format!("# TYPE {name} {kind}\n")), "{name}");
        }
        assert_eq!(text.matches("# TYPE").count(), CATALOGUE.len());
    }
}
