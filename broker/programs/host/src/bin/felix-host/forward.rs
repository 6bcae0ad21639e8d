//! Forwards a local port to the control plane on hosts that are not members. The port keeps working when members
//! fail or are replaced. Connections pass through still encrypted.

use std::sync::Arc;
use std::time::Duration;

use felix_controlplane_client::{Addresses, Held};
use felix_meta::http::{ClusterAddresses, Page};
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::address::{Address, port};
use crate::api::Host;
use crate::client::{call, send};
use crate::failure::Failure;
use crate::home::{self, Home};

const CONNECT_TIME: Duration = Duration::from_secs(5);
const LEARN_INTERVAL: Duration = Duration::from_secs(5);
/// A broker is marked down after 1.5 s without a heartbeat. The probe interval and timeout are short enough to switch
/// to another member and send a heartbeat within that time.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);

/// Keeps a ready member in `chosen`. Switches only when the current member fails to answer and another answers.
pub(crate) async fn choose(
    chosen: watch::Sender<Option<Address>>,
    home: Home,
    http: reqwest::Client,
) {
    let probe = |peer: Address| {
        let request = http.get(peer.url(port::CONTROL_PLANE, "/v1/system/ready"));
        async { send(request.timeout(CONNECT_TIME)).await.map(|_| peer) }
    };
    loop {
        let current = chosen.borrow().clone();
        let mut probes = JoinSet::new();
        if let Some(current) = &current {
            probes.spawn(probe(current.clone()));
        }
        let answer = timeout(PROBE_TIMEOUT, probes.join_next()).await;
        if !matches!(answer, Ok(Some(Ok(Ok(_))))) {
            // Probe every known host. Only members expose the control plane's port to other machines, so only they can
            // answer.
            match home.read_json::<Vec<Address>>(home::PEERS) {
                Ok(peers) => peers
                    .into_iter()
                    .for_each(|peer| drop(probes.spawn(probe(peer)))),
                Err(error) => tracing::error!(%error, "cannot read the list of hosts"),
            }
            while let Some(answer) = probes.join_next().await {
                if let Ok(Ok(ready)) = answer {
                    if current.as_ref() != Some(&ready) {
                        tracing::info!(member = %ready, "using this member of the control plane");
                        chosen.send_replace(Some(ready));
                    }
                    break;
                }
            }
        }
        drop(probes);
        sleep(PROBE_INTERVAL).await;
    }
}

pub(crate) async fn serve(socket: TcpListener, chosen: watch::Receiver<Option<Address>>) {
    let mut connections = JoinSet::new();
    loop {
        match socket.accept().await {
            Ok((local, _)) => drop(connections.spawn(forward(local, chosen.clone()))),
            Err(_) => sleep(felix_process::http::ACCEPT_RETRY).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

/// Passes a connection to the chosen member, and ends it when another is chosen.
async fn forward(
    mut local: TcpStream,
    mut chosen: watch::Receiver<Option<Address>>,
) -> std::io::Result<()> {
    let Some(address) = chosen.borrow_and_update().clone() else {
        return Ok(());
    };
    let relay = async {
        let connect = TcpStream::connect(address.with_port(port::CONTROL_PLANE));
        let mut member = timeout(CONNECT_TIME, connect).await??;
        local.set_nodelay(true)?;
        member.set_nodelay(true)?;
        let copied = tokio::io::copy_bidirectional(&mut local, &mut member).await;
        copied.map(drop)
    };
    tokio::select! {
        outcome = relay => outcome,
        _ = chosen.changed() => Ok(()),
    }
}

/// Keeps the addresses of the other hosts on disk, for the next connection and the next start.
pub(crate) async fn learn_peers(host: Arc<Host>, token: Held) {
    loop {
        if let Err(error) = save_peers(&host, &token).await {
            tracing::warn!(%error, "cannot update the list of hosts");
        }
        if let Err(error) = learn_members(&host, &token).await {
            tracing::warn!(%error, "cannot update the list of members");
        }
        sleep(LEARN_INTERVAL).await;
    }
}

/// Lets the broker send its heartbeats past the chosen member, which may answer probes and still lose heartbeats.
async fn learn_members(host: &Host, token: &Held) -> Result<(), Failure> {
    let address = &host.settings.address;
    let request = host.http.get(address.control_plane("/v1/addresses"));
    let found: ClusterAddresses = call(request.bearer_auth(token.token())).await?;
    Addresses::of(&address.control_plane("")).set_members(found.controlplane);
    Ok(())
}

async fn save_peers(host: &Host, token: &Held) -> Result<(), Failure> {
    let request = host
        .http
        .get(host.settings.address.control_plane("/v1/nodes?limit=1000"));
    let brokers: Page<Value> = call(request.bearer_auth(token.token())).await?;
    let address = |broker: &Value| {
        broker
            .pointer("/node/spec/client_addr")?
            .as_str()?
            .parse()
            .ok()
    };
    let peers: Vec<Address> = brokers
        .items
        .iter()
        .filter_map(address)
        .filter(|peer| *peer != host.settings.address)
        .collect();
    if !peers.is_empty() && peers != host.home.read_json::<Vec<Address>>(home::PEERS)? {
        host.home.write_json(home::PEERS, &peers)?;
    }
    Ok(())
}
