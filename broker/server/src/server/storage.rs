//! Keeps the storage quotas up to date: measures this broker, and asks the control plane about the others.

use std::sync::Arc;
use std::time::Duration;

use felix_controlplane_client::Api;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::operations::shared::BrokerContext;

/// The shortest pause between two measurements.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// With many shards the pause grows, so that measuring takes only this part of a core.
const CORE_DIVISOR: u32 = 50;
/// A control plane that does not answer must not delay the next measurement for long.
const CALL_TIME: Duration = Duration::from_secs(2);

/// Runs until the broker stops.
pub(super) async fn run(shared: Arc<BrokerContext>, api: Api) {
    loop {
        let began = Instant::now();
        let measuring = Arc::clone(&shared);
        // A panic has already been reported, and must not stop later measurements.
        let _ = spawn_blocking(move || measuring.measure_storage()).await;
        let pause = PAUSE_MIN.max(began.elapsed() * CORE_DIVISOR);
        let catalogue = shared.names.catalogue();
        let node = &shared.config.node_id;
        let mut tenants = catalogue.tenants().map(|(tenant, _)| tenant.as_str());
        let has_quotas = tenants.any(|tenant| catalogue.limits_storage(tenant));
        let mut elsewhere = None;
        // Failures need no report, because the catalogue's follower meets and logs them too.
        if has_quotas {
            let asked = timeout(CALL_TIME, Box::pin(api.storage_elsewhere(node))).await;
            elsewhere = asked.ok().and_then(Result::ok);
        }
        shared.apply_storage(elsewhere);
        sleep(pause).await;
    }
}
