//! Fetches the gateway's own tokens, with which it acts for users over shared connections.

use std::path::PathBuf;

use felix_controlplane_client::Exchanger;
use felix_meta::http::ExchangeSpec;
use felix_model::TimeMs;
use tokio::sync::Mutex;

use super::Secret;
use super::ask::Minted;
use super::now;
use super::refused::Failed;

/// A token is replaced this long before it expires, so that it cannot expire in transit.
const SPARE_MS: u64 = 60_000;

/// The gateway's own identity, with which it acts for users. The credential file is read again on each use.
#[derive(Debug)]
pub(super) struct Actor {
    exchanger: Exchanger,
    credential: PathBuf,
    /// The cached token. The lock is held during a fetch, so that concurrent callers share one fetch.
    held: Mutex<Option<Minted>>,
}

impl Actor {
    pub(super) fn new(exchanger: Exchanger, credential: PathBuf) -> Self {
        Self {
            exchanger,
            credential,
            held: Mutex::new(None),
        }
    }

    /// Returns a control plane token that allows the gateway to act on behalf of users.
    pub(super) async fn token(&self) -> Result<Secret, Failed> {
        let mut held = self.held.lock().await;
        let at = now();
        let good = |minted: &&Minted| at.0.saturating_add(SPARE_MS) < minted.expires_at.0;
        if let Some(minted) = held.as_ref().filter(good) {
            return Ok(minted.token.clone());
        }
        let spec = ExchangeSpec {
            audience: Some("felix-controlplane".into()),
            requested: Some(vec!["token.delegate".into()]),
            ..ExchangeSpec::default()
        };
        let minted = self.exchange(&spec, at).await?;
        let token = minted.token.clone();
        *held = Some(minted);
        Ok(token)
    }

    /// Drops a token that the control plane refused, so that the next caller fetches a new one.
    pub(super) async fn forget(&self, refused: &Secret) {
        let mut held = self.held.lock().await;
        if held
            .as_ref()
            .is_some_and(|minted| minted.token.reveal() == refused.reveal())
        {
            *held = None;
        }
    }

    /// Returns a broker token without permissions, which is good only for opening connections.
    pub(super) async fn connection_token(&self) -> Result<String, Failed> {
        let spec = ExchangeSpec {
            audience: Some("felix-broker".into()),
            requested: Some(Vec::new()),
            permissions: Some(Vec::new()),
            ..ExchangeSpec::default()
        };
        let minted = self.exchange(&spec, now()).await?;
        Ok(minted.token.reveal().to_owned())
    }

    async fn exchange(&self, spec: &ExchangeSpec, at: TimeMs) -> Result<Minted, Failed> {
        let undecided = |why: String| Failed::Undecided(why);
        let path = &self.credential;
        let file = path.clone();
        let read = tokio::task::spawn_blocking(move || felix_process::text::read_secret(&file));
        let credential = read
            .await
            .map_err(std::io::Error::other)
            .flatten()
            .map_err(|error| {
                undecided(format!(
                    "the credential file {} cannot be read: {error}",
                    path.display()
                ))
            })?;
        let credential = Secret::new(credential);
        let answer = self
            .exchanger
            .exchange_without_session(credential.reveal(), spec)
            .await;
        let answer = answer.map_err(|failed| {
            tracing::warn!(%failed, "the gateway cannot get a token with its own credential; check credential_file");
            match Failed::from(failed) {
                // A problem with the gateway's credential must not count as a refusal of the user.
                Failed::Decided(refused) | Failed::NotAccepted(refused) => {
                    Failed::Undecided(refused.to_string())
                }
                failed @ (Failed::ActorRefused
                | Failed::Unreachable { .. }
                | Failed::Undecided(_)) => failed,
            }
        })?;
        Minted::read(&answer.felix_token, at).map_err(|error| undecided(error.to_string()))
    }
}
