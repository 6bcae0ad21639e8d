//! Checks that this broker can work beside the others, before it touches its data directory.

use std::time::Duration;

use felix_controlplane_client::Follower;
use felix_meta::{BrokerRecord, Catalogue};
use felix_model::NodeId;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::config::{Config, ConfigRefused};
use crate::server::refused::StartRefused;

/// How long a broker that was just upgraded may take from opening its peer port to registering its release.
const REGISTER_TIME: Duration = Duration::from_secs(10);
const CHECK_AGAIN: Duration = Duration::from_millis(200);
const CONNECT_TIME: Duration = Duration::from_secs(1);

pub(in crate::server) async fn check(
    config: &Config,
    follower: &Follower,
) -> Result<(), StartRefused> {
    if config.peer_listen.is_none() && others(&follower.current(), config).next().is_some() {
        let why =
            "this control plane has other brokers: set peer_listen so that this broker joins them";
        return Err(ConfigRefused::Conflict(why).into());
    }
    let deadline = Instant::now() + REGISTER_TIME;
    while let Some(name) = running_too_old(&follower.current(), config).await {
        if Instant::now() > deadline {
            return Err(StartRefused::PeerTooOld(name));
        }
        sleep(CHECK_AGAIN).await;
    }
    Ok(())
}

fn others<'a>(
    catalogue: &'a Catalogue,
    config: &'a Config,
) -> impl Iterator<Item = &'a BrokerRecord> {
    let brokers = catalogue.cluster().brokers();
    brokers.filter(|it| it.spec.node_id.as_str() != config.node_id)
}

/// Finds a broker whose release is too old, and that still runs. The catalogue cannot say that: if all hosts were
/// stopped together, it lists them as live.
async fn running_too_old(catalogue: &Catalogue, config: &Config) -> Option<NodeId> {
    let old: Vec<_> = others(catalogue, config)
        .filter(|it| it.is_too_old())
        .collect();
    for broker in old {
        let connecting = TcpStream::connect(&broker.spec.peer_addr);
        if let Ok(Ok(_)) = timeout(CONNECT_TIME, connecting).await {
            return Some(broker.spec.node_id.clone());
        }
    }
    None
}
