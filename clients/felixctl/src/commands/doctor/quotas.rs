//! Reports the selected tenant's storage quotas that are nearly or wholly used.

use felix_model::Remedy;

use super::{App, Findings, Status};
use crate::commands::identity::tenant;
use crate::parse::show_size;

const WARNING_PERCENT: u64 = 90;

pub(super) async fn check(app: &App, findings: &mut Findings) {
    let usage = async {
        let (api, routes) = tenant(app).await?;
        api.fetch_all(routes.storage()).await
    };
    // An operator need not have a tenant, or the right to see its quotas.
    for item in Box::pin(usage).await.unwrap_or_default() {
        let Some(limit) = item.limit_bytes else {
            continue;
        };
        let (status, effect) = if item.bytes >= limit {
            (Status::Problem, ", so its new records are refused")
        } else if item.bytes >= limit / 100 * WARNING_PERCENT {
            (Status::Warning, "")
        } else {
            continue;
        };
        let [used, limit] = [item.bytes, limit].map(show_size);
        let detail = format!(
            "{} {} stores {used} of {limit}{effect}",
            item.scope, item.name
        );
        findings.add(status, "quota", detail, &Remedy::FreeQuota.to_string());
    }
}
