//! Points the servers of a member host at another member while their own takes no writes. Its broker then stays live and
//! keeps following the catalogue.

use std::sync::Arc;
use std::time::Duration;

use felix_controlplane_client::Addresses;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::address::port;
use crate::client::send;
use crate::member::Member;

const INTERVAL: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(crate) async fn keep_choosing(member: Arc<Member>) {
    let own = member.settings.address.control_plane("");
    let addresses = Addresses::of(&own);
    let mut other = None;
    loop {
        if member.authority().is_healthy() {
            other = None;
        } else if first_ready(&member, Vec::from_iter(other.clone()))
            .await
            .is_none()
        {
            other = first_ready(&member, other_urls(&member)).await;
            if let Some(url) = &other {
                tracing::warn!(url, "this host's member takes no writes; using another");
            }
        }
        addresses.switch_to(other.as_ref().unwrap_or(&own));
        addresses.set_members(other.iter().flat_map(|_| other_urls(&member)).collect());
        sleep(INTERVAL).await;
    }
}

fn other_urls(member: &Member) -> Vec<String> {
    let hosts = member.other_hosts().into_iter();
    hosts.map(|it| it.url(port::CONTROL_PLANE, "")).collect()
}

async fn first_ready(member: &Member, urls: Vec<String>) -> Option<String> {
    let mut probes = JoinSet::new();
    for url in urls {
        let request = member.http.get(format!("{url}/v1/system/ready"));
        probes.spawn(async { send(request.timeout(PROBE_TIMEOUT)).await.map(|_| url) });
    }
    loop {
        if let Ok(Ok(url)) = probes.join_next().await? {
            return Some(url);
        }
    }
}
