//! Accepts connections within limits, and serves the host's routes over TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::failure::Failure;
use crate::home::{self, Home};

const CONNECTIONS_MAX: usize = 256;
/// For the handshake, and for the head of each request.
const GREETING_TIME: Duration = Duration::from_secs(20);

pub(crate) async fn bind(address: SocketAddr) -> Result<TcpListener, Failure> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|error| Failure::failed(format!("cannot listen on {address}: {error}")))
}

/// Serves connections until this is dropped, which also ends them.
pub(crate) async fn accept<F>(socket: TcpListener, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = socket.accept() => match accepted {
                Ok((connection, _)) if connections.len() < CONNECTIONS_MAX && connection.set_nodelay(true).is_ok() => {
                    connections.spawn(serve(connection));
                }
                Ok(_) => {}
                // The process has run out of files.
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            },
            Some(Ok(Err(error))) = connections.join_next() => tracing::debug!(%error, "a connection ended"),
        }
        while connections.try_join_next().is_some() {}
    }
}

pub(crate) async fn serve(socket: TcpListener, home: Home, router: Router) {
    accept(socket, |connection| {
        serve_https(connection, home.clone(), router.clone())
    })
    .await;
}

async fn serve_https(connection: TcpStream, home: Home, router: Router) -> Result<(), Failure> {
    let handshake = tokio::time::timeout(GREETING_TIME, acceptor(&home)?.accept(connection));
    let stream = handshake.await.map_err(Failure::failed)??;
    hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(GREETING_TIME)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router))
        .await
        .map_err(Failure::failed)
}

/// Connections are rare here, so each one reads the current certificate.
fn acceptor(home: &Home) -> Result<TlsAcceptor, Failure> {
    let certificate =
        CertificateDer::from_pem_file(home.path(home::CERTIFICATE)).map_err(Failure::failed)?;
    let key = PrivateKeyDer::from_pem_file(home.path(home::KEY)).map_err(Failure::failed)?;
    let config = rustls::ServerConfig::builder()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key);
    Ok(Arc::new(config.map_err(Failure::failed)?).into())
}
