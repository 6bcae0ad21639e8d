//! Reports the streams that keep every record until an operator confirms that retention may apply to them.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Findings, Status, text};

/// Finds streams that are exempt from retention, using the reports from a cluster's brokers.
pub(super) fn check_brokers(brokers: &[Value], findings: &mut Findings) {
    let streams = brokers
        .iter()
        .filter_map(|broker| {
            broker
                .pointer("/node/status/retention_suspended")?
                .as_array()
        })
        .flatten()
        .filter_map(Value::as_str);
    let first = "finish the upgrade with `felixctl cluster finalize`; then, ";
    name(streams.collect(), first, findings);
}

/// Finds streams that are exempt from retention, using a standalone broker's list of logs.
pub(super) fn check_logs(logs: &[Value], findings: &mut Findings) {
    let streams = logs
        .iter()
        .filter(|log| text(log, "/detail").starts_with("retention is suspended"))
        .map(|log| text(log, "/stream"));
    name(streams.collect(), "", findings);
}

fn name(streams: BTreeSet<&str>, first: &str, findings: &mut Findings) {
    for stream in streams {
        let mut parts = stream.splitn(3, '/');
        let [tenant, namespace, name] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let detail = format!(
            "stream {stream} keeps every record, because it has commits from an older release"
        );
        let advice = format!(
            "{first}to remove its old events and keep its state, run `felixctl stream set {name} \
             --tenant {tenant} --namespace {namespace} --retention-covers-commits`"
        );
        findings.add(Status::Warning, "retention", detail, &advice);
    }
}
