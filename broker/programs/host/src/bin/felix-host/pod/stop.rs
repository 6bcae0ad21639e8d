//! Keeps a deleted pod serving until `can-stop` allows it to stop.
//!
//! A rollout ignores the disruption budget, and deletes the next pod even while another is down. But it waits for the
//! deleted pod to end.

use std::time::Duration;

use felix_controlplane_client::Held;
use reqwest::StatusCode;
use serde_json::Value;
use tokio::time::sleep;

use super::probes::get_json;
use super::{Pod, WaitLog};
use crate::api::Host;
use crate::failure::Failure;

const INTERVAL: Duration = Duration::from_secs(2);
/// How often in a row the pod's token may be refused. An expired token is renewed in that time, and a removed host's is not.
const REFUSALS_MAX: u32 = 30;
/// The chart's grace period is long enough to repair another pod, so the host limits its own shutdown.
const SHUTDOWN_TIME: Duration = Duration::from_secs(120);

impl Pod {
    /// Returns once the host may stop, and then ends the process if it takes too long for that.
    pub(crate) async fn wait_to_stop(&self, host: &Host, token: &Held) {
        let mut waiting = WaitLog::default();
        let mut refusals = 0;
        while self.will_be_replaced().await
            && let Err(obstacle) = check_can_stop(host, token).await
        {
            refusals = match obstacle.status {
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => refusals + 1,
                _ => 0,
            };
            if refusals > REFUSALS_MAX {
                break;
            }
            let what = "this pod keeps serving until it can stop; `kubectl delete pod --now` ends it anyway";
            waiting.note(what, Err(obstacle));
            sleep(INTERVAL).await;
        }
        std::thread::spawn(|| {
            std::thread::sleep(SHUTDOWN_TIME);
            tracing::error!("the host has not stopped in time; exiting");
            std::process::exit(1);
        });
    }

    /// `false` once the release is uninstalled, or scaled down so far that this pod goes.
    async fn will_be_replaced(&self) -> bool {
        let set = match self.kubernetes.stateful_set().await {
            Ok(set) => set,
            // An uninstall also deletes the pod's account and role.
            Err(failure) => return failure.status == StatusCode::SERVICE_UNAVAILABLE,
        };
        let ordinal = self.options.name.as_str().rsplit('-').next();
        let replicas = set.pointer("/spec/replicas").and_then(Value::as_u64);
        set.pointer("/metadata/deletionTimestamp").is_none()
            // With fewer pods, every restart is an outage, and waiting cannot avoid it.
            && replicas >= Some(3)
            && ordinal.and_then(|it| it.parse().ok()) < replicas
    }
}

async fn check_can_stop(host: &Host, token: &Held) -> Result<(), Failure> {
    let path = format!("/v1/nodes/{}/can-stop", host.settings.name);
    let answer: Value = match get_json(host, token, &path).await {
        // The broker was removed.
        Err(failure) if failure.status == StatusCode::NOT_FOUND => return Ok(()),
        answer => answer?,
    };
    let obstacles = answer.get("obstacles").and_then(Value::as_array);
    for obstacle in obstacles.into_iter().flatten() {
        let field = |name: &str| {
            obstacle
                .get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
        };
        // Waiting does not add copies.
        if field("code") != "too_few_copies" {
            return Err(Failure::conflict(field("code"), field("reason")));
        }
    }
    Ok(())
}
