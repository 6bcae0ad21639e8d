//! Asks each instance of a control plane that runs without `felix-host` whether it takes writes.

use felix_controlplane_client::{Addresses, routes};
use tokio::task::JoinSet;

use super::hosts::ANSWER_TIME;
use super::{Findings, Status, is_not_ready};
use crate::api::Api;
use crate::exit::Failure;
use crate::settings::Settings;

/// Only the context knows the instances, because PostgreSQL keeps no list of them.
pub(super) async fn check(settings: &Settings, findings: &mut Findings) -> Result<(), Failure> {
    let urls: Vec<_> = Addresses::split(settings.controlplane_urls()?).collect();
    if urls.len() < 2 {
        return Ok(());
    }
    let tls = settings.controlplane_tls()?;
    let mut calls = JoinSet::new();
    for url in urls {
        let api = Api::new(url, None, &tls, ANSWER_TIME, "the instance")?;
        let check = format!("instance {url}");
        calls.spawn(async move { api.call(routes::ready()).await.err().map(|it| (check, it)) });
    }
    let mut failures: Vec<_> = calls.join_all().await.into_iter().flatten().collect();
    failures.sort_by(|a, b| a.0.cmp(&b.0));
    for (check, failure) in failures {
        let (status, advice) = match is_not_ready(&failure) {
            true => (
                Status::Problem,
                "check its disk, and its connection to the database or to the other members",
            ),
            false => (
                Status::Warning,
                "start it and open its port; if it is retired, remove its address from the context",
            ),
        };
        findings.add(status, &check, failure.message, advice);
    }
    Ok(())
}
