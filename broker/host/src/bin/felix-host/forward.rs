//! Gives a host that is no member a local address for the control plane, which keeps working when members fail or are
//! replaced. Connections are passed on as they are, still encrypted.

use std::sync::Arc;
use std::time::Duration;

use felix_controlplane_client::Held;
use felix_meta::http::Page;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::api::Host;
use crate::client::{call, control_plane};
use crate::failure::Failure;
use crate::home::{self, Address, Home, port};

const CONNECT_TIME: Duration = Duration::from_secs(5);
const LEARN_INTERVAL: Duration = Duration::from_secs(30);

pub(crate) async fn serve(socket: TcpListener, home: Home) {
    let mut connections = JoinSet::new();
    loop {
        match socket.accept().await {
            Ok((local, _)) => drop(connections.spawn(forward(local, home.clone()))),
            Err(_) => tokio::time::sleep(felix_process::http::ACCEPT_RETRY).await,
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn forward(mut local: TcpStream, home: Home) -> Result<(), Failure> {
    // Only members listen for other machines, so the first host that accepts is a running member.
    let mut attempts = JoinSet::new();
    for peer in home.read_json::<Vec<Address>>(home::PEERS)? {
        attempts.spawn(tokio::time::timeout(
            CONNECT_TIME,
            TcpStream::connect(peer.with_port(port::CONTROL_PLANE)),
        ));
    }
    while let Some(attempt) = attempts.join_next().await {
        if let Ok(Ok(Ok(mut member))) = attempt {
            drop(attempts);
            local.set_nodelay(true)?;
            member.set_nodelay(true)?;
            tokio::io::copy_bidirectional(&mut local, &mut member).await?;
            return Ok(());
        }
    }
    Err(Failure::unavailable(
        "no member of the control plane accepts connections",
    ))
}

/// Keeps the addresses of the other hosts on disk, for the next connection and the next start.
pub(crate) async fn learn_peers(host: Arc<Host>, token: Held) {
    loop {
        if let Err(error) = save_peers(&host, &token).await {
            tracing::warn!(%error, "the list of hosts was not updated");
        }
        tokio::time::sleep(LEARN_INTERVAL).await;
    }
}

async fn save_peers(host: &Host, token: &Held) -> Result<(), Failure> {
    let request = host.http.get(control_plane("/v1/nodes?limit=1000"));
    let brokers: Page<Value> = call(request.bearer_auth(token.token())).await?;
    let address =
        |broker: &Value| Address::of_endpoint(broker.pointer("/node/spec/client_addr")?.as_str()?);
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
