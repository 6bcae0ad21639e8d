//! Opens the host's sockets, and serves its routes over TLS.

use std::net::SocketAddr;

use axum::Router;
use felix_process::http::{ALPN, Limits, Listener};
use felix_process::tls::reloading_server_config;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::failure::Failure;
use crate::home::{self, Home};

/// Low limits, because only operators and other hosts call these routes, and rarely.
const LIMITS: Limits = Limits {
    connections: 512,
    per_address: 32,
    per_loopback_address: 32,
    ..Limits::API
};

pub(crate) async fn bind(address: SocketAddr) -> Result<TcpListener, Failure> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| Failure::failed(format!("cannot listen on {address}: {error}")))
}

/// Serves until the future is dropped.
pub(crate) fn serve(
    tcp: TcpListener,
    home: &Home,
    router: Router,
) -> Result<impl Future<Output = ()> + use<>, Failure> {
    let tls = reloading_server_config(
        &home.path(home::CERTIFICATE),
        &home.path(home::KEY),
        None,
        ALPN,
    );
    let listener = Listener {
        tcp,
        tls: Some(tls.map_err(Failure::failed)?),
        limits: LIMITS,
    };
    Ok(async {
        let stop = CancellationToken::new();
        let _ends_connections = stop.clone().drop_guard();
        listener.serve(router, stop, |_| {}).await;
    })
}
