//! Keeps a host that is not a member signed in. The host proves its key. Until the cluster has that key, it uses the
//! refresh token that it got when it joined.

use std::sync::Arc;
use std::time::Duration;

use felix_controlplane_client::{
    Credential, CredentialEvent, CredentialFiles, Exchanger, Held, Trust,
};
use felix_model::Remedy;
use rcgen::{KeyPair, SigningKey as _};
use tokio::sync::watch;

use crate::address::{Address, port};
use crate::challenge::Proof;
use crate::client::{call, send};
use crate::failure::{Failure, REMOVED};
use crate::home::{self, Home, Settings};
use crate::key_guard::KEY_IN_USE;

/// The timeout of a call, after which the next member is tried.
const CALL_TIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct SignIn {
    /// The member to which the host forwards requests.
    pub(crate) member: watch::Receiver<Option<Address>>,
    pub(crate) token: Held,
    home: Home,
    settings: Settings,
    http: reqwest::Client,
    refresh: Credential,
    /// The id that the host's `KeyGuard` gave this process.
    process: String,
}

impl SignIn {
    pub(crate) fn new(
        home: &Home,
        settings: &Settings,
        http: &reqwest::Client,
        member: watch::Receiver<Option<Address>>,
        process: &str,
    ) -> Result<Self, Failure> {
        let token = Held::new(&home.read(home::NODE_TOKEN)?);
        let trust = Trust::roots_file(&home.path(home::CA)).map_err(Failure::failed)?;
        let tenant = felix_auth::claimed_tenant(&token.token()).map_err(Failure::failed)?;
        let exchanger = Exchanger::with_trust(&settings.address.control_plane(""), tenant, &trust);
        let files = CredentialFiles {
            refresh: home.path(home::NODE_REFRESH_TOKEN),
            token: None,
        };
        Ok(Self {
            refresh: Credential::new(token.clone(), files, exchanger.map_err(Failure::failed)?),
            member,
            token,
            home: home.clone(),
            settings: settings.clone(),
            http: http.clone(),
            process: process.to_owned(),
        })
    }

    /// Gets the token with which the broker starts.
    pub(crate) async fn start(&self) -> Result<(), Failure> {
        let Err(failure) = self.prove_key().await else {
            return Ok(());
        };
        // Prefer the saved token to a refresh, whose answer must not be lost.
        let request = self
            .http
            .get(self.settings.address.control_plane("/v1/nodes?limit=1"));
        if failure.code != KEY_IN_USE && send(request.bearer_auth(self.token.token())).await.is_ok()
        {
            return Ok(());
        }
        self.refresh_instead(failure).await
    }

    /// Renews the token until the future is dropped. No refusal makes it give up.
    pub(crate) async fn keep_fresh(self: Arc<Self>, count: impl Fn(CredentialEvent)) {
        let renew = || async {
            if let Err(failure) = self.prove_key().await
                && let Err(error) = self.refresh_instead(failure).await
            {
                tracing::warn!(%error, "cannot renew the host's token; trying again");
                count(CredentialEvent::Failed);
                return false;
            }
            count(CredentialEvent::Renewed);
            true
        };
        self.token.keep_fresh(renew).await;
    }

    async fn refresh_instead(&self, mut failure: Failure) -> Result<(), Failure> {
        if failure.code == KEY_IN_USE || failure.code == REMOVED {
            return Err(failure);
        }
        if self.refresh.renew_now(|_| {}).await {
            return Ok(());
        }
        if failure.status.is_client_error() {
            failure.message += &format!(
                "; to admit this host again, {}",
                Remedy::AdmitAgain {
                    host: self.settings.name.as_str()
                }
            );
        }
        Err(failure)
    }

    /// Tries the chosen member, and then the other hosts until a member answers.
    async fn prove_key(&self) -> Result<(), Failure> {
        let chosen = self.member.borrow().clone();
        let mut hosts: Vec<Address> = self.home.read_json(home::PEERS)?;
        hosts.sort_by_key(|host| Some(host) != chosen.as_ref());
        let mut first_failure = None;
        for host in hosts {
            match self.prove_key_to(&host).await {
                Err(failure)
                    if failure.status.is_server_error() || failure.code == "not_a_member" =>
                {
                    first_failure.get_or_insert(failure);
                }
                outcome => return outcome,
            }
        }
        Err(first_failure.unwrap_or_else(|| Failure::unavailable("no other host is known")))
    }

    async fn prove_key_to(&self, member: &Address) -> Result<(), Failure> {
        let post = |path: &str| {
            self.http
                .post(member.url(port::HOST, path))
                .timeout(CALL_TIME)
        };
        let mut proof = Proof {
            member: member.clone(),
            name: self.settings.name.clone(),
            process: self.process.clone(),
            signature: Vec::new(),
        };
        let challenge: String = call(post("/v1/challenge").json(&proof.name)).await?;
        let key = KeyPair::from_pem(&self.home.read(home::KEY)?)?;
        proof.signature = key.sign(proof.signed_text(&challenge).as_bytes())?;
        let token: String = call(post("/v1/sign-in").json(&proof)).await?;
        self.token.replace(&token);
        Ok(())
    }
}
