//! Starts a host's servers in order, keeps its certificate fresh, and stops them.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use felix_controlplane::{ControlPlane, RaftState, StorageBackend};
use felix_controlplane_client::{Exchanger, Held, wait_for_control_plane};
use felix_host::Broker;
use felix_meta::http::{ExchangeSpec, Page, TokenAnswer};
use felix_process::stop_signal;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::api::{self, Host};
use crate::certificates::{self, PublicKey, SHARED_NAME};
use crate::client::{self, call, send};
use crate::failure::Failure;
use crate::home::{self, Address, Home, Settings, port};
use crate::registrar::Registrar;
use crate::{forward, listener};

const POLL: Duration = Duration::from_millis(200);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// The servers' own configuration files. `run` overrides their addresses, directories and credentials.
#[derive(Debug, clap::Args)]
pub(crate) struct ConfigFiles {
    /// The broker's TOML file
    #[arg(long, env = "FELIX_BROKER_CONFIG", value_name = "FILE")]
    broker_config: Option<PathBuf>,
    /// The Kafka listener's TOML file
    #[arg(long, env = "FELIX_KAFKA_CONFIG", value_name = "FILE")]
    kafka_config: Option<PathBuf>,
    /// The control plane's TOML file
    #[arg(long, env = "FELIX_CONTROLPLANE_CONFIG", value_name = "FILE")]
    controlplane_config: Option<PathBuf>,
}

impl ConfigFiles {
    fn load(&self) -> Result<(felix_broker::Config, felix_kafka::Config), Failure> {
        Ok((
            felix_broker::Config::load(self.broker_config.as_deref()).map_err(Failure::failed)?,
            felix_kafka::Config::load(self.kafka_config.as_deref()).map_err(Failure::failed)?,
        ))
    }
}

/// Runs a broker and its Kafka listener as they are configured. The listener uses the broker's credential.
pub(crate) async fn broker_only(files: &ConfigFiles) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop_signal());
    crate::start_logging();
    let (broker, mut kafka) = files.load()?;
    kafka.controlplane_url.clone_from(&broker.controlplane_url);
    kafka.node_token_file.clone_from(&broker.node_token_file);
    kafka.node_refresh_token_file = None;
    let token = match (&broker.node_token_file, &broker.node_refresh_token_file) {
        (Some(file), Some(_)) => Some(std::fs::read_to_string(file)?),
        _ => felix_broker::Config::node_token(),
    };
    let running = tokio::select! {
        started = start_broker(broker, kafka, token.map(|token| Held::new(token.trim()))) => started?,
        () = &mut stop => return Ok(()),
    };
    stop.await;
    running.stop().await.map_err(Failure::failed)
}

pub(crate) async fn host(home: Home, files: &ConfigFiles) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop_signal());
    crate::start_logging();
    let _running = lock(&home, home::RUNNING_LOCK).await?;
    let mut servers = Servers::default();
    let started = tokio::select! {
        started = Box::pin(servers.start(&home, files)) => started,
        () = &mut stop => return servers.stop().await,
    };
    if started.is_ok() {
        stop.await;
    }
    let stopped = servers.stop().await;
    started.and(stopped)
}

pub(crate) fn save_credential(home: &Home, credential: &TokenAnswer) -> Result<(), Failure> {
    home.write(home::NODE_TOKEN, &credential.felix_token)?;
    home.write(
        home::NODE_REFRESH_TOKEN,
        credential.refresh_token.as_deref().unwrap_or_default(),
    )
}

/// The parts that have started so far.
#[derive(Default)]
struct Servers {
    ready: Option<File>,
    broker: Option<Broker>,
    tasks: JoinSet<()>,
    control_plane: Option<ControlPlane>,
}

impl Servers {
    async fn start(&mut self, home: &Home, files: &ConfigFiles) -> Result<(), Failure> {
        let (mut broker, mut kafka) = files.load()?;
        if !home.path(home::SETTINGS).exists() {
            tracing::info!("waiting for `felixctl cluster init` or `felixctl cluster join`");
        }
        while !home.path(home::SETTINGS).exists() {
            sleep(POLL).await;
        }
        let settings = home.settings()?;
        let http = client::trusting(&home.read(home::CA)?)?;
        let registrar = match settings.member {
            Some(member) => {
                renew_own_certificate(home, &settings)?;
                let config = member_config(home, &settings, member, files, broker.metrics_listen)?;
                let control_plane = ControlPlane::start(config).await.map_err(Failure::failed)?;
                let registrar =
                    Registrar::new(home, &settings, self.control_plane.insert(control_plane))?;
                if let Some(sponsor) = &settings.sponsor {
                    retry("a vote in the control plane", || {
                        get_vote(home, &settings, sponsor, &http)
                    })
                    .await;
                    home.write_json(
                        home::SETTINGS,
                        &Settings {
                            sponsor: None,
                            ..settings.clone()
                        },
                    )?;
                }
                // A new credential at every start lets a member return after any time away.
                let credential =
                    retry("the control plane", || registrar.credential(&settings.name)).await;
                save_credential(home, &credential)?;
                Some(registrar)
            }
            None => {
                let local =
                    listener::bind(SocketAddr::from(([127, 0, 0, 1], port::CONTROL_PLANE))).await?;
                self.tasks.spawn(forward::serve(local, home.clone()));
                retry("the control plane", || {
                    send(http.get(client::control_plane("/v1/system/ready")))
                })
                .await;
                None
            }
        };
        connect_configs(home, &settings, &mut broker, &mut kafka);
        let token = Held::new(&home.read(home::NODE_TOKEN)?);
        let copier = self
            .broker
            .insert(start_broker(broker, kafka, Some(token.clone())).await?)
            .broker
            .copier();
        let socket = listener::bind(settings.address.listen(port::HOST)).await?;
        let host = Arc::new(Host::new(home.clone(), settings, http, registrar, copier)?);
        self.tasks.spawn(listener::serve(
            socket,
            home,
            api::router(Arc::clone(&host)),
        )?);
        if host.settings.member.is_none() {
            self.tasks
                .spawn(forward::learn_peers(Arc::clone(&host), token.clone()));
        }
        self.tasks.spawn(keep_certificate(host, token));
        self.ready = Some(lock(home, home::READY_LOCK).await?);
        tracing::info!("the host is ready");
        Ok(())
    }

    /// The broker stops first, because it needs the control plane to hand its shards over.
    async fn stop(mut self) -> Result<(), Failure> {
        drop(self.ready);
        let stopped = match self.broker {
            Some(broker) => broker.stop().await.map_err(Failure::failed),
            None => Ok(()),
        };
        self.tasks.shutdown().await;
        if let Some(control_plane) = self.control_plane {
            control_plane.shutdown().await;
        }
        stopped
    }
}

async fn start_broker(
    broker: felix_broker::Config,
    kafka: felix_kafka::Config,
    token: Option<Held>,
) -> Result<Broker, Failure> {
    let of_broker = || felix_broker::Embedding {
        token: token.clone(),
        ..Default::default()
    };
    let of_kafka = || felix_kafka::Embedding {
        token: token.clone(),
        ..Default::default()
    };
    let start = || Broker::start((broker.clone(), of_broker()), (kafka.clone(), of_kafka()));
    Box::pin(wait_for_control_plane(start))
        .await
        .map_err(Failure::failed)
}

fn member_config(
    home: &Home,
    settings: &Settings,
    member: u64,
    files: &ConfigFiles,
    broker_metrics: SocketAddr,
) -> Result<felix_controlplane::Config, Failure> {
    let no_flags = BTreeMap::<String, String>::new();
    let loaded = felix_controlplane::Config::load(files.controlplane_config.as_deref(), &no_flags);
    let (address, file) = (&settings.address, |name| Some(home.path(name)));
    Ok(felix_controlplane::Config {
        data_dir: home.path(home::CONTROL_PLANE),
        storage_backend: Some(StorageBackend::Raft),
        bind: address.listen(port::CONTROL_PLANE),
        metrics_bind: ports_above(broker_metrics, 1),
        tls_cert: file(home::CERTIFICATE),
        tls_key: file(home::KEY),
        raft_node_id: member,
        // The other members' addresses are in the ledger.
        raft_peers: format!("{member}={}", address.with_port(port::RAFT)),
        raft_bind_addr: address.listen(port::RAFT),
        raft_initial_cluster_state: RaftState::Existing,
        raft_tls_cert: file(home::CERTIFICATE),
        raft_tls_key: file(home::KEY),
        raft_tls_ca: file(home::CA),
        ..loaded.map_err(Failure::failed)?
    })
}

fn connect_configs(
    home: &Home,
    settings: &Settings,
    broker: &mut felix_broker::Config,
    kafka: &mut felix_kafka::Config,
) {
    let (address, file) = (&settings.address, |name| Some(home.path(name)));
    broker.node_id = settings.name.to_string();
    broker.zone.clone_from(&settings.zone);
    broker.data_dir = file(home::BROKER);
    broker.listen = address.listen(port::CLIENTS);
    broker.advertise = Some(address.with_port(port::CLIENTS));
    broker.peer_listen = Some(address.listen(port::PEERS));
    broker.peer_advertise = Some(address.with_port(port::PEERS));
    broker.kafka_advertise = Some(address.with_port(port::KAFKA));
    broker.controlplane_url = client::control_plane("");
    broker.controlplane_ca = file(home::CA);
    // The broker renews the token, which the listener shares.
    broker.node_token_file = file(home::NODE_TOKEN);
    broker.node_refresh_token_file = file(home::NODE_REFRESH_TOKEN);
    (broker.tls_cert, broker.tls_key) = (file(home::CERTIFICATE), file(home::KEY));

    kafka.listen = address.listen(port::KAFKA);
    kafka.advertise.clone_from(&broker.kafka_advertise);
    kafka.metrics_listen = ports_above(broker.metrics_listen, 2);
    kafka.controlplane_url = client::control_plane("");
    kafka.broker_ca = file(home::CA);
    kafka.broker_name = Some(SHARED_NAME.to_owned());
    kafka.node_refresh_token_file = None;
    (kafka.tls_cert, kafka.tls_key) = (file(home::CERTIFICATE), file(home::KEY));
}

fn ports_above(address: SocketAddr, step: u16) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port().saturating_add(step))
}

/// Asks the sponsor to add this member, and waits until it votes.
async fn get_vote(
    home: &Home,
    settings: &Settings,
    sponsor: &Address,
    http: &reqwest::Client,
) -> Result<(), Failure> {
    let (url, ca) = (sponsor.url(port::CONTROL_PLANE, ""), home.read(home::CA)?);
    let exchanger = Exchanger::new(&url, settings.tenant.clone(), Some(ca.as_bytes()))
        .map_err(Failure::failed)?;
    let audience = Some(felix_auth::Audience::ControlPlane.name().to_owned());
    let (key, spec) = (
        home.read(home::ADMIN_KEY)?,
        ExchangeSpec {
            audience,
            ..ExchangeSpec::default()
        },
    );
    let token = exchanger
        .exchange(&key, &spec)
        .await
        .map_err(Failure::failed)?
        .felix_token;
    let url = format!("{url}/v1/controlplane/members");
    let body =
        json!({ "member": settings.member, "address": settings.address.with_port(port::RAFT) });
    loop {
        let members: Page<Value> = call(http.get(&url).bearer_auth(&token)).await?;
        match members
            .items
            .iter()
            .find(|row| row.get("member") == body.get("member"))
        {
            Some(row) if row.get("role").is_some_and(|role| role == "voter") => return Ok(()),
            Some(_) => {}
            None => drop(send(http.post(&url).bearer_auth(&token).json(&body)).await?),
        }
        sleep(POLL).await;
    }
}

/// The servers notice the new file by themselves.
async fn keep_certificate(host: Arc<Host>, token: Held) {
    loop {
        retry("a new certificate", || renew_certificate(&host, &token)).await;
        sleep(RENEWAL_INTERVAL).await;
    }
}

async fn renew_certificate(host: &Host, token: &Held) -> Result<(), Failure> {
    if host.settings.member.is_some() {
        return renew_own_certificate(&host.home, &host.settings);
    }
    let key = PublicKey::of_host(&host.home)?;
    let mut failure = Failure::unavailable("no member is known");
    for peer in host.home.read_json::<Vec<Address>>(home::PEERS)? {
        let request = host.http.post(peer.url(port::HOST, "/v1/certificate"));
        match call::<String>(request.bearer_auth(token.token()).json(&key)).await {
            Ok(certificate) => return host.home.write(home::CERTIFICATE, &certificate),
            Err(next) => failure = next,
        }
    }
    Err(failure)
}

fn renew_own_certificate(home: &Home, settings: &Settings) -> Result<(), Failure> {
    let certificate = certificates::issue(
        home,
        &PublicKey::of_host(home)?,
        &settings.address,
        settings.member,
    )?;
    home.write(home::CERTIFICATE, &certificate)
}

async fn retry<T, F: Future<Output = Result<T, Failure>>>(
    what: &str,
    attempt: impl Fn() -> F,
) -> T {
    let mut pause = POLL;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => tracing::warn!(%error, "waiting for {what}"),
        }
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_secs(5));
    }
}

/// A setup tests these locks by taking them for a moment, so one failure means nothing.
async fn lock(home: &Home, name: &str) -> Result<File, Failure> {
    for _ in 0..10 {
        if let Some(lock) = home.try_lock(name)? {
            return Ok(lock);
        }
        sleep(POLL).await;
    }
    Err(Failure::conflict(
        "in_use",
        format!("another felix-host runs in {}", home.path("").display()),
    ))
}
