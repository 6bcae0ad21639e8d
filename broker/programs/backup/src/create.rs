//! Copies each shard from its leader, and then the ledger.
//!
//! Copying the shards in the order of [`Turn`] keeps the backup consistent. A cluster that uses transactions or
//! history needs more steps, which are in `ends.rs`. The ledger is copied last, so it lists every stream that was copied. Then everything
//! is read back and checked.

mod copy;
mod ends;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use felix_backup::{Events, Failure, Kind, Options, Part, Phase, Source, Summary, Writer};
use felix_controlplane_client::{Api, CallFailed, TokenSource, Trust};
use felix_meta::backup::{ALPN, ShardEnd, Turn};
use felix_meta::installation::host_url;
use felix_meta::{BrokerRecord, Catalogue, ResourceId};
use felix_model::ShardIndex;
use felix_process::clock::{CLUSTER_TIME, uptime};
use felix_process::tls;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;

/// The most attempts at copying the shards before the backup fails.
const ATTEMPTS: u32 = 3;
/// How long to keep retrying a shard or the control plane, for example while a leader changes.
pub(crate) const RETRY_TIME: Duration = Duration::from_secs(60);
const TOKEN_CACHE_TIME: Duration = Duration::from_secs(20);
const CONNECT_TIME: Duration = Duration::from_secs(5);

/// How to reach the cluster. `felixctl` passes its own settings in these variables.
#[derive(Debug, clap::Args)]
pub(crate) struct Connection {
    /// The control plane
    #[arg(long, env = "FELIX_CONTROLPLANE_URL", value_name = "URL")]
    controlplane_url: String,
    /// The control plane's certificate authority [default: the brokers']
    #[arg(long, env = "FELIX_CONTROLPLANE_CA", value_name = "FILE")]
    controlplane_ca_file: Option<PathBuf>,
    /// The brokers' certificate authority [default: the control plane's]
    #[arg(long, env = "FELIX_CA_FILE", value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// A client certificate, for servers that need one
    #[arg(long, env = "FELIX_CLIENT_CERT_FILE", value_name = "FILE")]
    client_cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(
        long,
        env = "FELIX_CLIENT_KEY_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    client_key_file: Option<PathBuf>,
    /// The name in the brokers' certificates, if it is not their address
    #[arg(long, env = "FELIX_SERVER_NAME", value_name = "NAME")]
    server_name: Option<String>,
    /// The admin listener of a single broker on this machine, which needs no certificate
    #[arg(long, value_name = "URL")]
    broker_admin_url: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Cluster<'a> {
    connection: &'a Connection,
    pub(crate) api: Api,
    /// The client for hosts and the control plane.
    http: reqwest::Client,
    /// Whether the brokers run in `felix-host`, which serves backups on a port of its own. Other brokers serve them on
    /// their port for clients.
    has_hosts: bool,
    /// The admin listener through which a single broker is copied.
    admin_url: Option<&'a str>,
    without_history: bool,
    events: Events,
    token: Mutex<Option<CachedToken>>,
    /// The client for each broker's own port. Keeping its connection saves a handshake while transactions wait.
    broker_clients: Mutex<BTreeMap<String, reqwest::Client>>,
}

#[derive(Debug)]
struct CachedToken {
    token: String,
    fetched: Instant,
}

/// A shard to copy.
struct Shard {
    resource: ResourceId,
    index: ShardIndex,
    /// Where the copy stops. If `None`, the shard is copied up to its current end.
    until: Option<ShardEnd>,
}

/// A backup that is complete.
pub(crate) struct Created {
    pub(crate) location: String,
    pub(crate) shards: usize,
    pub(crate) uploaded_bytes: u64,
    pub(crate) summary: Summary,
}

/// Writes a backup.
pub(crate) async fn run(
    connection: &Connection,
    to: &str,
    options: &Options,
    without_history: bool,
) -> Result<Created, Failure> {
    let mut cluster = Cluster::new(connection, without_history)?;
    let catalogue = cluster.try_catalogue().await?;
    let missing = catalogue.cluster().missing_shares();
    if !missing.is_empty() {
        return Err(Failure::Unavailable(format!(
            "the cluster still waits for the shares {missing:?} of the backup that it is restored from"
        )));
    }
    if !catalogue.cluster().is_formed() {
        let why = "no broker has joined yet; start one, or back up a single node of an earlier release with that release's programs";
        return Err(Failure::Unavailable(why.into()));
    }
    cluster.find_ports(&catalogue).await;
    if let Some(source) = history_source(&catalogue) {
        source.check_outside(to)?;
    }
    if options.is_dated() {
        retrying(|| cluster.adopt_time()).await?;
    }
    let mut backup = Writer::begin(to, Kind::Cluster, options, cluster.events.clone()).await?;
    backup.set_cluster(catalogue.cluster().origin());
    let mut attempts = 1;
    let (shards, checked) = loop {
        let attempt = async {
            let parts = cluster.copy_all(&mut backup, &catalogue).await?;
            Ok((parts.len().saturating_sub(1), backup.check(parts).await?))
        };
        let outcome = Box::pin(attempt).await;
        let why = match outcome {
            // A leader whose hold has ended may have replaced a missing object.
            Err(Failure::StartOver(why) | Failure::HistoryMissing(why)) if attempts < ATTEMPTS => {
                why
            }
            Err(Failure::CheckFailed(why)) if attempts < ATTEMPTS && backup.has_bad_chunks() => why,
            outcome => break outcome?,
        };
        eprintln!("starting over: {why}");
        attempts += 1;
    };
    Ok(Created {
        location: backup.location().to_owned(),
        shards,
        uploaded_bytes: backup.uploaded_bytes(),
        summary: backup.commit(checked).await?,
    })
}

/// The files of a client certificate and its key.
struct IdentityFiles<'a> {
    cert: &'a PathBuf,
    key: &'a PathBuf,
}

impl Connection {
    fn authority(&self, of_brokers: bool) -> Result<Vec<u8>, Failure> {
        let control_plane = self.controlplane_ca_file.as_ref();
        let brokers = self.ca_file.as_ref();
        let file = match of_brokers {
            true => brokers.or(control_plane),
            false => control_plane.or(brokers),
        };
        match file {
            Some(file) => read_pem(file),
            None if self.broker_admin_url.is_some() => Ok(Vec::new()),
            None => Err(invalid(
                "give --ca-file or --controlplane-ca-file, with the cluster's certificate authority",
            )),
        }
    }

    fn identity(&self) -> Option<IdentityFiles<'_>> {
        let key = self.client_key_file.as_ref()?;
        let cert = self.client_cert_file.as_ref()?;
        Some(IdentityFiles { cert, key })
    }

    fn client(&self, of_brokers: bool) -> Result<reqwest::ClientBuilder, Failure> {
        let roots = match self.authority(of_brokers)?.as_slice() {
            [] => rustls::RootCertStore::empty(),
            pem => tls::parse_roots(pem).map_err(Failure::Invalid)?,
        };
        let identity = self.identity();
        let identity = identity.map(|files| tls::Identity::read(files.cert, files.key));
        let identity = identity.transpose().map_err(invalid)?;
        let mut config = tls::client_config(roots, identity).map_err(invalid)?;
        config.alpn_protocols = Vec::from_iter(of_brokers.then(|| ALPN.to_vec()));
        Ok(reqwest::Client::builder()
            .tls_backend_preconfigured(config)
            .no_proxy()
            .connect_timeout(CONNECT_TIME)
            // A broker sends nothing while it copies a large shard, so keepalives and `unless_down` detect a dead one.
            .tcp_keepalive(Duration::from_secs(15))
            .read_timeout(Duration::from_secs(6 * 3600)))
    }
}

impl<'a> Cluster<'a> {
    pub(crate) fn new(connection: &'a Connection, without_history: bool) -> Result<Self, Failure> {
        let mut trust = Trust::roots(Some(&connection.authority(false)?));
        if let Some(IdentityFiles { cert, key }) = connection.identity() {
            trust = trust.presenting(read_pem(cert)?, std::fs::read(key)?);
        }
        let api = Api::with_trust(&connection.controlplane_url, TokenSource::None, &trust);
        Ok(Self {
            connection,
            api: api.map_err(invalid)?,
            http: connection.client(false)?.build().map_err(invalid)?,
            has_hosts: false,
            admin_url: None,
            without_history,
            events: crate::events(),
            token: Mutex::default(),
            broker_clients: Mutex::default(),
        })
    }

    /// Makes this process use the cluster's time. `--keep` deletes the backups with the oldest dates, so a slow clock
    /// would make it delete new ones first.
    async fn adopt_time(&self) -> Result<(), Failure> {
        let info = self.api.system().await;
        let info = info.map_err(|error| Failure::Unavailable(error.to_string()))?;
        let time_ms = info.time_ms;
        CLUSTER_TIME
            .set_origin(time_ms.map(|it| Duration::from_millis(it).saturating_sub(uptime())));
        Ok(())
    }

    /// Finds out on which port the brokers serve backups.
    pub(crate) async fn find_ports(&mut self, catalogue: &Catalogue) {
        let is_single = catalogue.cluster().brokers().count() == 1;
        let admin_url = self.connection.broker_admin_url.as_deref();
        self.admin_url = admin_url.filter(|_| is_single);
        self.has_hosts = self.admin_url.is_none()
            && (catalogue.certificates().is_some() || self.finds_host(catalogue).await);
    }

    /// Whether any broker has a host's port open. Hosts of older releases leave no sign in the catalogue.
    async fn finds_host(&self, catalogue: &Catalogue) -> bool {
        for spec in catalogue.cluster().brokers().map(|broker| &broker.spec) {
            if let Some(url) = host_url(&spec.client_addr, spec.kafka_addr.as_deref()) {
                let request = self.http.get(format!("{url}/v1/ca"));
                if send(request.timeout(CONNECT_TIME)).await.is_ok() {
                    return true;
                }
            }
        }
        false
    }

    /// Copies every durable shard with its history, and then the ledger. `first` is the catalogue from before the first attempt.
    async fn copy_all(&self, backup: &mut Writer, first: &Catalogue) -> Result<Vec<Part>, Failure> {
        let catalogue = self.catalogue().await?;
        let shards = durable_shards(&catalogue).count();
        backup.restart(Phase::CopyingShards { shards }).await?;
        let history = history_source(&catalogue);
        let mut parts = if history.is_some() || self.uses_transactions().await? {
            backup.refuse_older_releases();
            self.copy_at_one_moment(backup, history).await?
        } else {
            self.copy_in_order(backup).await?
        };
        parts.push(retrying(|| Box::pin(self.copy_ledger(backup))).await?);
        let last = self.catalogue().await?;
        if history_source(&last).as_ref() != backup.history_source() {
            return Err(Failure::StartOver("the history store changed".into()));
        }
        warn_of_deletions(first, &last);
        Ok(parts)
    }

    /// Copies each shard up to its current end.
    async fn copy_in_order(&self, backup: &Writer) -> Result<Vec<Part>, Failure> {
        let mut parts = Vec::new();
        for turn in Turn::ALL {
            // Reload the catalogue, because the consumer positions just copied may refer to new streams.
            let catalogue = self.catalogue().await?;
            let shards =
                durable_shards(&catalogue).filter(|shard| Turn::of(&shard.resource) == turn);
            let shards = shards.collect();
            parts.extend(self.copy_shards(&catalogue, shards, backup).await?);
        }
        Ok(parts)
    }

    async fn request(
        &self,
        to: &BrokerRecord,
        kind: &str,
        body: &Value,
    ) -> Result<reqwest::RequestBuilder, Failure> {
        Ok(self.post(to, kind).await?.json(body))
    }

    /// Starts a request to one of a broker's routes for backups.
    pub(crate) async fn post(
        &self,
        to: &BrokerRecord,
        kind: &str,
    ) -> Result<reqwest::RequestBuilder, Failure> {
        let request = self.post_without_token(to, kind).await?;
        Ok(request.bearer_auth(self.token().await?))
    }

    async fn post_without_token(
        &self,
        to: &BrokerRecord,
        kind: &str,
    ) -> Result<reqwest::RequestBuilder, Failure> {
        if let Some(url) = self.admin_url {
            return Ok(self.http.post(format!("{url}/v1/backup/{kind}")));
        }
        let address = to.spec.client_addr.as_str();
        let host = host_url(address, to.spec.kafka_addr.as_deref());
        let (client, url) = match (
            host.filter(|_| self.has_hosts),
            &self.connection.server_name,
        ) {
            (Some(host), _) => (self.http.clone(), host),
            (None, Some(name)) => {
                let port = address.rsplit(':').next().unwrap_or_default();
                (
                    self.broker_client(address).await?,
                    format!("https://{name}:{port}"),
                )
            }
            (None, None) => (
                self.broker_client(address).await?,
                format!("https://{address}"),
            ),
        };
        Ok(client.post(format!("{url}/v1/backup/{kind}")))
    }

    async fn broker_client(&self, address: &str) -> Result<reqwest::Client, Failure> {
        let mut clients = self.broker_clients.lock().await;
        if let Some(client) = clients.get(address) {
            return Ok(client.clone());
        }
        let mut builder = self.connection.client(true)?;
        if let Some(name) = &self.connection.server_name {
            let found = tokio::net::lookup_host(address).await;
            let found = found.map_err(|error| Failure::Unavailable(error.to_string()))?;
            builder = builder.resolve_to_addrs(name, &Vec::from_iter(found));
        }
        let client = builder.build().map_err(invalid)?;
        clients.insert(address.to_owned(), client.clone());
        Ok(client)
    }

    pub(crate) async fn catalogue(&self) -> Result<Catalogue, Failure> {
        retrying(|| self.try_catalogue()).await
    }

    pub(crate) async fn try_catalogue(&self) -> Result<Catalogue, Failure> {
        match self
            .api
            .with_token(TokenSource::fixed(&self.token().await?))
            .catalogue()
            .await
        {
            Ok(snapshot) => Ok(snapshot.catalogue),
            Err(
                error @ CallFailed::Refused {
                    status: 401 | 403, ..
                },
            ) => Err(Failure::Refused(error.to_string())),
            Err(error) => Err(Failure::Unavailable(error.to_string())),
        }
    }

    /// Gets a token from `felixctl`, and caches it briefly. A backup can outlast a token, and `felixctl` can renew
    /// every kind of token.
    pub(crate) async fn token(&self) -> Result<String, Failure> {
        let mut cached = self.token.lock().await;
        if let Some(CachedToken { token, fetched }) = &*cached
            && fetched.elapsed() < TOKEN_CACHE_TIME
        {
            return Ok(token.clone());
        }
        let mut felixctl = tokio::process::Command::new("felixctl");
        let output = felixctl
            .args(["token", "show", "--controlplane"])
            .output()
            .await;
        let output =
            output.map_err(|error| Failure::Invalid(format!("felixctl cannot be run: {error}")))?;
        let text = |bytes: &[u8]| {
            String::from_utf8_lossy(bytes)
                .trim()
                .trim_start_matches("error: ")
                .to_owned()
        };
        match output.status.code() {
            Some(0) => {
                let token = text(&output.stdout);
                *cached = Some(CachedToken {
                    token: token.clone(),
                    fetched: Instant::now(),
                });
                Ok(token)
            }
            Some(5 | 6) => Err(Failure::Unavailable(text(&output.stderr))),
            _ => Err(Failure::Refused(text(&output.stderr))),
        }
    }
}

/// Repeats a call while the control plane is unavailable, so that its restart does not waste hours of copying.
pub(crate) async fn retrying<T, F: Future<Output = Result<T, Failure>>>(
    call: impl Fn() -> F,
) -> Result<T, Failure> {
    let mut deadline: Option<Instant> = None;
    loop {
        match call().await {
            Err(Failure::Unavailable(why)) if deadline.is_none() => {
                warn_of_retry(&format!("the control plane is unavailable: {why}"));
                deadline = Some(Instant::now() + RETRY_TIME);
            }
            Err(Failure::Unavailable(_)) if Some(Instant::now()) < deadline => {}
            outcome => return outcome,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Prints only the cause of a failure. The advice after it is for a caller that does not retry.
pub(crate) fn warn_of_retry(why: &str) {
    let cause = why.split([';', '\n']).next().unwrap_or(why);
    eprintln!("warning: {cause}; retrying");
}

fn history_source(catalogue: &Catalogue) -> Option<Source> {
    catalogue.history_store().map(|store| Source {
        url: store.url.clone(),
        owner: store.owner.clone(),
    })
}

fn warn_of_deletions(before: &Catalogue, after: &Catalogue) {
    let names = |catalogue: &Catalogue| -> BTreeSet<ResourceId> {
        durable_shards(catalogue)
            .map(|shard| shard.resource)
            .collect()
    };
    for name in names(before).difference(&names(after)) {
        eprintln!("warning: {name} was deleted during the backup, so a restore may lack it");
    }
}

fn read_pem(file: &Path) -> Result<Vec<u8>, Failure> {
    tls::read_pem(file)
        .map_err(|error| invalid(format!("{}: {error}", felix_model::show_path(file))))
}

fn invalid(error: impl std::fmt::Display) -> Failure {
    Failure::Invalid(error.to_string())
}

fn durable_shards(catalogue: &Catalogue) -> impl Iterator<Item = Shard> {
    let in_memory = |resource: &ResourceId| {
        let [_, tenant, namespace, name] = resource.parts();
        match resource {
            ResourceId::Stream(_) => catalogue
                .stream(tenant, namespace, name)
                .is_some_and(|stream| !stream.durable),
            ResourceId::Cache(_) => catalogue
                .cache(tenant, namespace, name)
                .is_some_and(|cache| !cache.durable),
        }
    };
    let durable = catalogue
        .cluster()
        .placements()
        .filter(move |(resource, _)| !in_memory(resource) && !catalogue.is_restoring(resource));
    durable.flat_map(|(resource, placement)| {
        (0..placement.shards.len() as u32).map(|index| Shard {
            resource: resource.clone(),
            index: ShardIndex(index),
            until: None,
        })
    })
}

pub(crate) async fn send(request: reqwest::RequestBuilder) -> Result<reqwest::Response, Failure> {
    let response = request.send().await.map_err(unavailable)?;
    match response.status().is_success() {
        true => Ok(response),
        false => Err(refusal(response).await),
    }
}

/// The fields that the errors of a broker, a host and a control plane have in common.
#[derive(Default, Deserialize)]
struct RefusalBody {
    code: Option<String>,
    message: Option<String>,
}

async fn refusal(response: reqwest::Response) -> Failure {
    let status = response.status();
    let body: RefusalBody = response.json().await.unwrap_or_default();
    let message = body.message.unwrap_or_else(|| status.to_string());
    match (status.as_u16(), body.code.as_deref()) {
        (403, _) => Failure::Refused(message),
        (409, Some("start_over")) => Failure::StartOver(message),
        (409, Some("history_missing")) => Failure::HistoryMissing(message),
        (400, Some("damaged_backup")) => Failure::Damaged(message),
        (409, Some(code @ ("no_room" | "restore_overtaken" | "wrong_key"))) => {
            conflict(code, message)
        }
        _ => Failure::Unavailable(message),
    }
}

/// A refusal that the cluster's state causes. It keeps the cluster's code if a restore can meet that code.
pub(crate) fn conflict(code: &str, message: String) -> Failure {
    const CODES: [&str; 7] = [
        "already_exists",
        "feature_not_enabled",
        "no_room",
        "quota_exceeded",
        "restore_overtaken",
        "restoring",
        "wrong_key",
    ];
    let code = CODES
        .into_iter()
        .find(|it| *it == code)
        .unwrap_or("conflict");
    Failure::Conflict { code, message }
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "it is the argument of map_err"
)]
fn unavailable(error: reqwest::Error) -> Failure {
    let cause =
        std::iter::successors(std::error::Error::source(&error), |cause| cause.source()).last();
    Failure::Unavailable(
        cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")),
    )
}
