//! Keeps a host that is not a member signed in. The host proves its key. Until the cluster has that key, it uses the
//! refresh token that it got when it joined.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_controlplane_client::{
    Credential, CredentialEvent, CredentialFiles, Held, Renewal, Trust,
};
use felix_meta::health::HostProblem;
use rcgen::{KeyPair, SigningKey as _};
use tokio::sync::{Mutex, watch};

use crate::address::{Address, port};
use crate::challenge::{KEY_IN_USE, KeyHolder, Proof};
use crate::client::{call, send};
use crate::failure::Failure;
use crate::home::{self, Home, Settings};

/// The timeout of a call, after which the next member is tried.
const CALL_TIME: Duration = Duration::from_secs(5);
/// How often a host checks that no other process answers at its address.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a second holder of the key is reported after its last attempt.
const COPY_REPORT_TIME: Duration = Duration::from_secs(10 * 60);

#[derive(Debug)]
pub(crate) struct SignIn {
    /// The member to which the host forwards requests.
    pub(crate) member: watch::Receiver<Option<Address>>,
    pub(crate) token: Held,
    home: Home,
    settings: Settings,
    http: reqwest::Client,
    refresh: Credential,
    /// Tells this process from another that has a copy of its directory.
    process: String,
    last_copy: Mutex<Option<(IpAddr, Instant)>>,
}

impl SignIn {
    pub(crate) fn new(
        home: &Home,
        settings: &Settings,
        http: &reqwest::Client,
        member: watch::Receiver<Option<Address>>,
    ) -> Result<Self, Failure> {
        let token = Held::new(&home.read(home::NODE_TOKEN)?);
        let trust = Trust::roots_file(&home.path(home::CA)).map_err(Failure::failed)?;
        let tenant = felix_auth::claimed_tenant(&token.token()).map_err(Failure::failed)?;
        let renewal = Renewal::new(&settings.address.control_plane(""), tenant, &trust);
        let files = CredentialFiles {
            refresh: home.path(home::NODE_REFRESH_TOKEN),
            token: None,
        };
        Ok(Self {
            refresh: Credential::new(token.clone(), files, renewal.map_err(Failure::failed)?),
            member,
            token,
            home: home.clone(),
            settings: settings.clone(),
            http: http.clone(),
            process: felix_auth::random_id().map_err(Failure::failed)?,
            last_copy: Mutex::default(),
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

    /// Returns if another holder of the key answers at this host's address. This process is then a copy, which signed in
    /// while the host was stopped.
    pub(crate) async fn superseded(&self) -> Failure {
        let url = self.settings.address.url(port::HOST, "/v1/key-holder");
        let holder = KeyHolder {
            process: self.process.clone(),
            from: None,
        };
        loop {
            tokio::time::sleep(ADDRESS_CHECK_INTERVAL).await;
            let request = self.http.post(&url).bearer_auth(self.token.token());
            if let Err(failure) = send(request.json(&holder).timeout(CALL_TIME)).await
                && failure.code == KEY_IN_USE
            {
                // The member refuses this, and has the copy reported with its address.
                let _ = self.prove_key().await;
                return failure;
            }
        }
    }

    /// Refuses and remembers a holder of this host's key that is not this process.
    pub(crate) async fn check_holder(&self, holder: KeyHolder) -> Result<(), Failure> {
        if holder.process == self.process {
            return Ok(());
        }
        if let Some(from) = holder.from {
            *self.last_copy.lock().await = Some((from, Instant::now()));
        }
        let Settings { name, address, .. } = &self.settings;
        let message = format!(
            "host {name} is running at {address} with the same key; empty this copy of its directory, and join as a new host"
        );
        Err(Failure::conflict(KEY_IN_USE, message))
    }

    pub(crate) async fn problem(&self) -> Option<HostProblem> {
        let last_copy = self.last_copy.lock().await;
        let (from, at) = last_copy.as_ref()?;
        let from = from.to_string();
        (at.elapsed() < COPY_REPORT_TIME).then_some(HostProblem::KeyCopied { from })
    }

    async fn refresh_instead(&self, mut failure: Failure) -> Result<(), Failure> {
        if failure.code == KEY_IN_USE {
            return Err(failure);
        }
        if self.refresh.renew_now(|_| {}).await {
            return Ok(());
        }
        if failure.status.is_client_error() {
            failure.message += &format!(
                "; to admit this host again, stop it, run `felixctl cluster invite --replace {}` on a member, and join with --keep-data",
                self.settings.name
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
