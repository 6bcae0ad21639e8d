//! Reports retention that is not applied: during a hold, and on streams that wait for an operator to confirm it.

use std::collections::BTreeSet;

use felix_controlplane_client::routes;
use felix_meta::http::BrokerItem;

use super::{Findings, Status};
use crate::api::Api;
use crate::exit::Failure;

pub(super) async fn check_hold(api: &Api, findings: &mut Findings) -> Result<(), Failure> {
    if let Some(until) = api.fetch(routes::retention_hold()).await?.until_ms {
        let until = felix_process::show_time(until.cast_signed());
        let detail = format!("no record is removed for its age until {until}");
        let advice = "read or copy the old records that you need by then; `felixctl cluster hold-retention` extends or ends the hold";
        findings.add(Status::Warning, "retention hold", detail, advice);
    }
    Ok(())
}

/// Finds streams that are exempt from retention.
pub(super) fn check_brokers(brokers: &[BrokerItem], findings: &mut Findings) {
    let statuses = brokers.iter().map(|broker| &broker.node.status);
    let streams: BTreeSet<_> = statuses
        .filter_map(|it| it.retention_suspended.as_ref())
        .flatten()
        .collect();
    for stream in streams {
        let mut parts = stream.splitn(3, '/');
        let tenant = parts.next().unwrap_or_default();
        let namespace = parts.next().unwrap_or_default();
        let name = parts.next().unwrap_or_default();
        let detail = format!(
            "stream {stream} keeps every record, because it has commits from an older release"
        );
        let advice = format!(
            "to remove its old events and keep its state, run `felixctl stream set {name} \
             --tenant {tenant} --namespace {namespace} --retention-covers-commits`"
        );
        findings.add(Status::Warning, "retention", detail, &advice);
    }
}
