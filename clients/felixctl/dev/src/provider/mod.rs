//! A development identity provider that signs users in without passwords, on this machine only.
//!
//! It supports OpenID Connect discovery, the authorization code flow with PKCE, single-use refresh tokens, `iss` in
//! the response (RFC 9207), and sign-out. So the gateway, the pages and `felixctl login` use it exactly as they use
//! a production provider.
//!
//! Other machines can never reach it. It binds a loopback address, accepts only loopback host names, and redirects
//! only to loopback addresses. A program can sign in under any name, so the programs of this machine's other users
//! are refused.
//!
//! Start at [`Provider::start`]. [`request`] validates requests, and [`desk`] tracks codes and refresh tokens.

mod desk;
mod http;
mod keys;
mod pages;
mod request;
#[cfg(test)]
mod tests;
mod users;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub(super) use users::{ADMINS, PEOPLE};

/// The only client id, shared by the web pages, the gateway and `felixctl`. The client has no secret, because these
/// programs could not keep it private.
pub const CLIENT_ID: &str = "felix-dev";

/// An ID token's lifetime in seconds. It is short, so that developers see renewal working.
const ID_TOKEN_SECONDS: u64 = 900;

/// Why the provider cannot run.
#[derive(Debug, thiserror::Error)]
pub enum ProviderFailed {
    /// The address is not a loopback address, so other machines could reach it.
    #[error(
        "the development provider signs anybody in, so it listens on loopback addresses only, not on {address}"
    )]
    NotLoopback {
        /// The requested address.
        address: SocketAddr,
    },
    /// The address could not be bound.
    #[error("the development provider cannot listen on {address}: {source}")]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The signing key could not be read or written.
    #[error("{file}: {source}", file = file.display())]
    KeyFile {
        file: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The signing key could not be generated, or is damaged.
    #[error("the development provider has no key: {0}")]
    Key(#[from] rcgen::Error),
}

/// The state that the handlers share.
#[derive(Debug)]
struct State {
    issuer: String,
    address: SocketAddr,
    keys: keys::Keys,
    id_token_seconds: u64,
    desk: Mutex<desk::Desk>,
}

/// A running provider.
#[derive(Debug)]
pub struct Provider {
    state: Arc<State>,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
}

impl Provider {
    /// Starts listening. The signing key is created in `directory` at the first start, and only its owner can read
    /// it.
    pub async fn start(address: SocketAddr, directory: &Path) -> Result<Self, ProviderFailed> {
        Self::with_life(address, directory, ID_TOKEN_SECONDS).await
    }

    async fn with_life(
        address: SocketAddr,
        directory: &Path,
        id_token_seconds: u64,
    ) -> Result<Self, ProviderFailed> {
        if !address.ip().is_loopback() {
            return Err(ProviderFailed::NotLoopback { address });
        }
        let keys = keys::Keys::kept(directory)?;
        let failed = |source| ProviderFailed::Listen { address, source };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let state = Arc::new(State {
            issuer: format!("http://{address}"),
            address,
            keys,
            id_token_seconds,
            desk: Mutex::new(desk::Desk::default()),
        });
        let (stop, stopped) = oneshot::channel::<()>();
        let router = http::router(Arc::clone(&state));
        let router = router.into_make_service_with_connect_info::<SocketAddr>();
        let serving = tokio::spawn(async move {
            let ended = async move {
                // A dropped sender also stops the server.
                let _ = stopped.await;
            };
            let served = axum::serve(listener, router).with_graceful_shutdown(ended);
            if let Err(error) = served.await {
                tracing::warn!(%error, "the development provider stopped with an error");
            }
        });
        tracing::warn!(
            issuer = state.issuer,
            "the development provider signs you in under any name, without a password"
        );
        Ok(Self {
            state,
            stop,
            serving,
        })
    }

    /// The issuer URL: `http://127.0.0.1:PORT`.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.state.issuer
    }

    /// Stops listening and finishes the requests in progress.
    pub async fn shutdown(self) {
        // This fails only if the server has already stopped.
        let _ = self.stop.send(());
        let mut serving = self.serving;
        // Limit the wait, because a browser that keeps its connection open would delay the shutdown.
        let ended = tokio::time::timeout(std::time::Duration::from_secs(1), &mut serving).await;
        if ended.is_err() {
            serving.abort();
        }
    }
}
