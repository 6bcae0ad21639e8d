//! The Kafka listener's metrics. None of them has labels.

use felix_controlplane_client::CredentialEvent;

felix_process::metrics! {
    connections_total = "counter" "felix_kafka_connections_total"
        "Client connections accepted.";
    connections = "gauge" "felix_kafka_connections"
        "Client connections open now.";
    connections_refused = "counter" "felix_kafka_connections_refused_total"
        "Connections closed at once because a limit was reached.";
    handshake_failures = "counter" "felix_kafka_handshake_failures_total"
        "Failed TLS handshakes, including attempts on a plaintext port.";
    logins_refused = "counter" "felix_kafka_logins_refused_total"
        "Logins whose credentials were refused.";
    sessions_expired = "counter" "felix_kafka_sessions_expired_total"
        "Connections closed because their login expired or was revoked.";
    credential_renewals = "counter" "felix_kafka_node_credential_renewals_total"
        "Renewals of this listener's credential for the control plane.";
    credential_failures = "counter" "felix_kafka_node_credential_failures_total"
        "Failed renewals of this listener's credential. The listener keeps serving from its copy of the catalogue.";
    requests = "counter" "felix_kafka_requests_total"
        "Requests received.";
    malformed = "counter" "felix_kafka_requests_malformed_total"
        "Malformed requests. Each one closes its connection.";
    unserved = "counter" "felix_kafka_requests_unserved_total"
        "Requests for an unsupported API or version.";
    unencodable = "counter" "felix_kafka_answers_unencodable_total"
        "Responses that could not be encoded in the requested version. Each one is a bug and is logged.";
    throttled = "counter" "felix_kafka_requests_throttled_total"
        "Requests that were throttled because a quota was used up.";
    produced_batches = "counter" "felix_kafka_produced_batches_total"
        "Record batches accepted from clients.";
    produced_bytes = "counter" "felix_kafka_produced_bytes_total"
        "Bytes of record batches accepted from clients.";
    produce_refused = "counter" "felix_kafka_produce_refused_total"
        "Record batches that were refused, for any reason.";
    fetched_bytes = "counter" "felix_kafka_fetched_bytes_total"
        "Bytes of record batches handed to clients.";
    fetch_sessions = "gauge" "felix_kafka_fetch_sessions"
        "Fetch sessions open now.";
    request_seconds = "histogram" "felix_kafka_request_seconds"
        "Time from receiving a request until its response is ready, including waits for records or group members.";
    inflight_bytes = "gauge" "felix_kafka_inflight_bytes"
        "Bytes of requests read and not answered yet.";
    ready = "gauge" "felix_kafka_ready_state"
        "1 while the listener takes new clients.";
}

impl Metrics {
    /// Counts a successful or failed renewal of the listener's credential.
    pub(crate) fn credential(&self, event: CredentialEvent) {
        match event {
            CredentialEvent::Renewed => self.credential_renewals.increment(1),
            CredentialEvent::Failed => self.credential_failures.increment(1),
        }
    }

    /// The text of `/metrics`.
    pub(crate) fn render(&self) -> String {
        self.export.render()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_of_the_catalogue_is_exported_under_its_name() {
        let metrics = Metrics::new();
        metrics.requests.increment(1);
        let text = metrics.render();
        assert!(text.contains("felix_kafka_requests_total 1"), "{text}");
        for (kind, name, _) in CATALOGUE {
            assert!(*kind == "histogram" || text.contains(name), "{name}");
        }
    }
}
