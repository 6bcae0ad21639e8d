//! Finds a second process that has this host's key, as after a machine was cloned. The process that answers at the
//! host's address stays, and reports the other.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{ConnectInfo, State};
use axum::routing::post;
use axum::{Json, Router};
use felix_meta::health::HostProblem;
use rcgen::{KeyPair, SigningKey as _};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use crate::address::port;
use crate::certificates::PublicKey;
use crate::client::send;
use crate::failure::Failure;
use crate::home::{self, Home, Settings};

/// The code that refuses a second holder of a running host's key.
pub(crate) const KEY_IN_USE: &str = "key_in_use";
/// A host that does not answer within this time counts as stopped.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(2);

const CLAIM_ROUTE: &str = "/v1/key-claim";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a second holder of the key is reported after its last attempt.
const REPORT_TIME: Duration = Duration::from_secs(10 * 60);

#[derive(Debug)]
pub(crate) struct KeyGuard {
    /// Tells this process from another that has a copy of its directory.
    pub(crate) process: String,
    home: Home,
    settings: Settings,
    last_copy: Mutex<Option<SeenCopy>>,
}

/// Another process that has proved this host's key.
#[derive(Clone, Copy, Debug)]
struct SeenCopy {
    from: IpAddr,
    at: Instant,
}

/// A process that has proved the host's key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeyHolder {
    pub(crate) process: String,
    pub(crate) from: IpAddr,
}

/// A process's own proof that it has the key. It needs no control plane.
#[derive(Debug, Serialize, Deserialize)]
struct Claim {
    process: String,
    signature: Vec<u8>,
}

impl KeyGuard {
    pub(crate) fn new(home: &Home, settings: &Settings) -> Result<Self, Failure> {
        Ok(Self {
            process: felix_auth::random_id().map_err(Failure::failed)?,
            home: home.clone(),
            settings: settings.clone(),
            last_copy: Mutex::default(),
        })
    }

    pub(crate) fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route(CLAIM_ROUTE, post(judge_claim))
            .with_state(Arc::clone(self))
    }

    /// Fails if another holder of the key answers at this host's address.
    pub(crate) async fn check_address(&self, http: &reqwest::Client) -> Result<(), Failure> {
        let key = KeyPair::from_pem(&self.home.read(home::KEY)?)?;
        let claim = Claim {
            process: self.process.clone(),
            signature: key.sign(signed_text(&self.process).as_bytes())?,
        };
        let request = http.post(self.settings.address.url(port::HOST, CLAIM_ROUTE));
        match send(request.json(&claim).timeout(ANSWER_TIME)).await {
            Err(failure) if failure.code == KEY_IN_USE => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns once this process turns out to be a copy, which started while the host was stopped.
    pub(crate) async fn superseded(&self, http: &reqwest::Client) -> Failure {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(failure) = self.check_address(http).await
                && failure.code == KEY_IN_USE
            {
                return failure;
            }
        }
    }

    /// Refuses and remembers a holder of this host's key that is not this process.
    pub(crate) async fn check_holder(&self, holder: KeyHolder) -> Result<(), Failure> {
        if holder.process == self.process {
            return Ok(());
        }
        *self.last_copy.lock().await = Some(SeenCopy {
            from: holder.from,
            at: Instant::now(),
        });
        let Settings { name, address, .. } = &self.settings;
        let message = format!(
            "host {name} is running at {address} with the same key; empty this copy of its directory, and join as a new host"
        );
        Err(Failure::conflict(KEY_IN_USE, message))
    }

    pub(crate) async fn problem(&self) -> Option<HostProblem> {
        let SeenCopy { from, at } = (*self.last_copy.lock().await)?;
        let from = from.to_string();
        (at.elapsed() < REPORT_TIME).then_some(HostProblem::KeyCopied { from })
    }
}

async fn judge_claim(
    State(guard): State<Arc<KeyGuard>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    Json(claim): Json<Claim>,
) -> Result<(), Failure> {
    let key = PublicKey::of_host(&guard.home)?;
    if !key.has_signed(&signed_text(&claim.process), &claim.signature) {
        let message = "the claim was not signed with this host's key";
        return Err(Failure::refused("bad_proof", message));
    }
    let holder = KeyHolder {
        process: claim.process,
        from: peer.ip().to_canonical(),
    };
    guard.check_holder(holder).await
}

/// Its beginning keeps the signature from passing for one of TLS or of a sign-in, which use the same key.
fn signed_text(process: &str) -> String {
    format!("felix host key claim\n{process}")
}
