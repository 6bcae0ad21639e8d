//! Answers the kubelet's probes.
//!
//! While one broker is behind, `can-stop` fails for all the other brokers. Using it for readiness would remove them all
//! from the Service. Instead, the pod that is behind reports unready, and the disruption budget then keeps Kubernetes
//! from evicting the other pods.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use felix_controlplane_client::Held;
use felix_meta::BrokerId;
use felix_meta::health::LaggingCopies;
use felix_process::http::Listener;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::WaitLog;
use crate::address::Address;
use crate::api::Host;
use crate::client::call;
use crate::failure::Failure;
use crate::listener;

const PORT: u16 = 8446;
const INTERVAL: Duration = Duration::from_secs(2);

/// Serves `/live` and `/ready` until the future is dropped. `/live` succeeds even while the pod waits for other pods.
pub(super) async fn serve(
    address: &Address,
    is_ready: Arc<AtomicBool>,
) -> Result<impl Future<Output = ()> + use<>, Failure> {
    let socket = listener::bind(address.listen(PORT)).await?;
    let ready = move || {
        std::future::ready(match is_ready.load(Ordering::Relaxed) {
            true => (StatusCode::OK, "ready\n"),
            false => (
                StatusCode::SERVICE_UNAVAILABLE,
                "not ready; see the pod's log\n",
            ),
        })
    };
    let router = Router::new()
        .route("/live", get(|| async { "ok\n" }))
        .route("/ready", get(ready));
    Ok(async {
        let stop = CancellationToken::new();
        let _ends_connections = stop.clone().drop_guard();
        Listener::plain(socket).serve(router, stop, |_| {}).await;
    })
}

/// Keeps `is_ready` up to date. The flag keeps its value while the control plane is unreachable, if the broker keeps
/// serving.
pub(super) async fn update_readiness(
    host: Arc<Host>,
    token: Held,
    broker_readiness: impl Fn() -> Result<(), String>,
    is_ready: Arc<AtomicBool>,
) {
    let mut waiting = WaitLog::default();
    let mut has_caught_up = false;
    loop {
        if let Err(why) = broker_readiness() {
            is_ready.store(false, Ordering::Relaxed);
            waiting.note("this pod is not ready", Err(Failure::unavailable(why)));
            sleep(INTERVAL).await;
            continue;
        }
        let outcome = obstacle(&host, &token, has_caught_up).await;
        if let Ok(obstacle) = outcome {
            is_ready.store(obstacle.is_none(), Ordering::Relaxed);
            has_caught_up |= obstacle.is_none();
        }
        match outcome {
            Ok(None) => waiting.note("", Ok(())),
            Ok(Some(why)) => waiting.note("this pod is not ready", Err(Failure::unavailable(why))),
            Err(failure) => waiting.note("cannot read the health report", Err(failure)),
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the reason that the pod is not ready, if there is one.
async fn obstacle(
    host: &Host,
    token: &Held,
    has_caught_up: bool,
) -> Result<Option<&'static str>, Failure> {
    let path = format!("/v1/nodes/{}", host.settings.name);
    let node: Value = get_json(host, token, &path).await?;
    if node.pointer("/placement/routable") != Some(&Value::Bool(true)) {
        return Ok(Some("its broker is marked down"));
    }
    if !has_caught_up {
        // Wait until the leaders have reported on this broker since it started.
        let answer: Value = get_json(host, token, &format!("{path}/can-stop")).await?;
        let obstacles = answer.get("obstacles").and_then(Value::as_array);
        let obstacles = obstacles.into_iter().flatten();
        let mut codes = obstacles.filter_map(|it| it.get("code")?.as_str());
        if codes.any(|code| matches!(code, "not_reported" | "taking_over")) {
            return Ok(Some(
                "the shard leaders have not yet reported on this broker's copies",
            ));
        }
    }
    let lagging: LaggingCopies = get_json(host, token, "/v1/placement/lagging").await?;
    let behind = lagging.items.iter().flat_map(|shard| &shard.brokers);
    let mut behind = behind.map(|BrokerId(id)| u64::from(*id));
    let own = node.pointer("/node/broker_id").and_then(Value::as_u64);
    // Under overload all brokers fall behind. Once a broker has caught up, it reports unready only if it has the lowest
    // id of the lagging brokers. One unready pod is enough to use up the disruption budget.
    let is_behind = match has_caught_up {
        true => behind.min().is_some_and(|id| Some(id) == own),
        false => behind.any(|id| Some(id) == own),
    };
    Ok(is_behind.then_some("its copies are catching up"))
}

pub(super) async fn get_json<T: DeserializeOwned>(
    host: &Host,
    token: &Held,
    path: &str,
) -> Result<T, Failure> {
    let request = host.http.get(host.settings.address.control_plane(path));
    call(request.bearer_auth(token.token())).await
}
