//! Starts a host's servers in order, and stops them.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use felix_broker::StartRefused;
use felix_controlplane::{RaftState, StorageBackend};
use felix_controlplane_client::{CallFailed, Exchanger, Held, wait_for_control_plane};
use felix_host::{
    Broker, BrokerConfigs, BrokerFailed, BrokerIdentity, BrokerPorts, Servers, Wiring,
};
use felix_meta::http::{ExchangeSpec, Page};
use felix_model::Remedy;
use felix_process::stop_signal;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::address::{Address, port};
use crate::api::{self, Host, HostRole};
use crate::client::{self, call, send};
use crate::failure::{Failure, REMOVED};
use crate::home::{self, Home, Settings};
use crate::key_guard::KEY_IN_USE;
use crate::member::Member;
use crate::pod::Pod;
use crate::sign_in::SignIn;
use crate::starting::Starting;
use crate::{fallback, forward, listener, upkeep};

const POLL: Duration = Duration::from_millis(200);
const CHOICE_TIME: Duration = Duration::from_secs(5);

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
    /// The gateway's TOML file; with one, `run` also serves the gateway and the console
    #[arg(long, env = "FELIX_GATEWAY_CONFIG", value_name = "FILE")]
    gateway_config: Option<PathBuf>,
}

impl ConfigFiles {
    fn load(&self) -> Result<BrokerConfigs, Failure> {
        let broker = felix_broker::Config::load(self.broker_config.as_deref());
        let broker = broker.map_err(Failure::failed)?;
        let kafka = felix_kafka::Config::load(self.kafka_config.as_deref());
        let kafka = kafka.map_err(Failure::failed)?;
        Ok(BrokerConfigs { broker, kafka })
    }
}

/// Runs a broker and its Kafka listener as they are configured. The listener uses the broker's credential.
pub(crate) async fn broker_only(files: &ConfigFiles) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop_signal());
    crate::start_logging();
    let mut configs = files.load()?;
    let BrokerConfigs { broker, kafka } = &mut configs;
    kafka.controlplane_url.clone_from(&broker.controlplane_url);
    kafka.node_token_file.clone_from(&broker.node_token_file);
    kafka.node_refresh_token_file = None;
    let token = match (&broker.node_token_file, &broker.node_refresh_token_file) {
        (Some(file), Some(_)) => Some(std::fs::read_to_string(file)?),
        _ => felix_broker::Config::node_token(),
    };
    let running = tokio::select! {
        started = start_broker(&configs, token.map(|token| Held::new(token.trim()))) => started.map_err(Failure::failed)?,
        () = &mut stop => return Ok(()),
    };
    stop.await;
    running.stop().await.map_err(Failure::failed)
}

pub(crate) async fn host(
    home: Home,
    files: &ConfigFiles,
    pod: Option<Arc<Pod>>,
) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop_signal());
    crate::start_logging();
    let _running = tokio::select! {
        locked = Box::pin(lock_running(&home)) => locked?,
        () = &mut stop => return Ok(()),
    };
    let mut parts = HostParts {
        pod,
        ..HostParts::default()
    };
    let started = tokio::select! {
        started = Box::pin(parts.start(&home, files)) => started,
        () = &mut stop => return parts.stop().await,
    };
    // This drops the host, whose handle would keep the control plane from shutting down.
    let served = async {
        let Started { host, token } = started?;
        tokio::select! {
            () = stop => {}
            failure = host.guard.superseded(&host.http) => return Err(failure),
        }
        if let Some(pod) = &parts.pod {
            pod.wait_to_stop(&host, &token).await;
        }
        Ok(())
    };
    match Box::pin(served).await {
        // A clean stop would hand over the real host's shards.
        Err(failure) if failure.code == KEY_IN_USE => Err(failure),
        served => served.and(parts.stop().await),
    }
}

/// The parts that have started so far.
#[derive(Default)]
struct HostParts {
    pod: Option<Arc<Pod>>,
    ready: Option<File>,
    servers: Servers,
}

/// A host that is ready.
struct Started {
    host: Arc<Host>,
    /// The token of its broker.
    token: Held,
}

impl HostParts {
    async fn start(&mut self, home: &Home, files: &ConfigFiles) -> Result<Started, Failure> {
        let mut configs = files.load()?;
        if let Some(pod) = &self.pod {
            pod.prepare(home, &mut self.servers.tasks).await?;
        }
        if !home.path(home::SETTINGS).exists() {
            tracing::info!("waiting for {}", Remedy::SetUpHost);
        }
        while !home.path(home::SETTINGS).exists() {
            sleep(POLL).await;
        }
        let settings = home.settings()?;
        if let Some(directory) = std::env::var_os("RUNTIME_DIRECTORY") {
            self.servers
                .tasks
                .spawn(upkeep::publish_authorities(home.clone(), directory.into()));
        }
        let http = client::trusting_file(&home.path(home::CA))?;
        let wiring = wiring(home, &settings, configs.broker.metrics_listen);
        wiring.connect_broker(&mut configs);
        add_host_settings(home, &settings, &mut configs);
        let starting = Starting::begin(home).await?;
        let guard = Arc::clone(&starting.guard);
        // A copy of a member must not take part in Raft.
        guard.check_address(&http).await?;
        let standing = tokio::select! {
            standing = Box::pin(self.reach_control_plane(home, &settings, files, &wiring, &http, &starting)) => standing?,
            failure = guard.superseded(&http) => return Err(failure),
        };
        let file = files.gateway_config.as_deref();
        crate::gateway::start(&mut self.servers, file, &settings.tenant, &wiring).await?;
        let token = match &standing {
            HostRole::Member(_) => Held::new(&home.read(home::NODE_TOKEN)?),
            HostRole::Broker(sign_in) => sign_in.token.clone(),
        };
        let started = loop {
            let attempt = start_broker(&configs, Some(token.clone())).await;
            match (attempt, &standing) {
                (Err(failed), _) if is_removed(&failed) => {
                    return Err(Failure::removed(&settings.name));
                }
                (Err(_), HostRole::Member(member))
                    if replace_ended_session(member, &token).await =>
                {
                    sleep(POLL).await;
                }
                (attempt, _) => break attempt.map_err(Failure::failed)?,
            }
        };
        let running = &self.servers.broker.insert(started).broker;
        running.probe_host_ports();
        match &standing {
            HostRole::Member(member) => self
                .servers
                .tasks
                .spawn(fallback::keep_choosing(Arc::clone(member))),
            HostRole::Broker(sign_in) => self
                .servers
                .tasks
                .spawn(Arc::clone(sign_in).keep_fresh(running.renewal_counter())),
        };
        starting.end().await;
        let socket = listener::bind(settings.address.listen(port::HOST)).await?;
        let host = Arc::new(Host::new(
            home.clone(),
            settings,
            http,
            standing,
            guard,
            running,
        )?);
        self.servers.tasks.spawn(listener::serve(
            socket,
            home,
            api::router(Arc::clone(&host)),
        )?);
        match &host.standing {
            HostRole::Member(member) => self
                .servers
                .tasks
                .spawn(upkeep::keep_member(Arc::clone(member), token.clone())),
            HostRole::Broker(_) => self
                .servers
                .tasks
                .spawn(forward::learn_peers(Arc::clone(&host), token.clone())),
        };
        if let Some(pod) = self.pod.clone() {
            pod.start_tasks(&host, &token, running, &mut self.servers.tasks);
        }
        self.servers
            .tasks
            .spawn(upkeep::keep_certificate(Arc::clone(&host), token.clone()));
        self.ready = Some(lock(home, home::READY_LOCK).await?);
        tracing::info!("the host is ready");
        Ok(Started { host, token })
    }

    /// Starts the host's member or forwarder, and waits until the broker has a token.
    async fn reach_control_plane(
        &mut self,
        home: &Home,
        settings: &Settings,
        files: &ConfigFiles,
        wiring: &Wiring,
        http: &reqwest::Client,
        starting: &Starting,
    ) -> Result<HostRole, Failure> {
        if let Some(number) = settings.member {
            let config = member_config(home, settings, number, files, wiring.ports.broker_admin)?;
            let start = Box::pin(self.start_member(home, settings, config, starting));
            let member = upkeep::with_own_certificate(home, settings, start).await?;
            return Ok(HostRole::Member(member.into()));
        }
        starting.add_peers(home.read_json(home::PEERS)?);
        let member = self.start_forwarder(home, settings, http).await?;
        let sign_in = SignIn::new(home, settings, http, member, &starting.guard.process)?;
        Box::pin(retry("a token", || sign_in.start())).await;
        Ok(HostRole::Broker(sign_in.into()))
    }

    async fn start_member(
        &mut self,
        home: &Home,
        settings: &Settings,
        config: felix_controlplane::Config,
        starting: &Starting,
    ) -> Result<Member, Failure> {
        let control_plane = self.servers.start_control_plane(config).await;
        let member = Member::new(home, settings, control_plane.map_err(Failure::failed)?)?;
        starting.add_peers(member.other_hosts());
        if let Some(sponsor) = &settings.sponsor {
            let vote = || get_vote(home, settings, sponsor, &member.http);
            retry("the control plane to make this member a voter", vote).await;
            let settings = Settings {
                sponsor: None,
                ..settings.clone()
            };
            home.write_json(home::SETTINGS, &settings)?;
        }
        // A new credential at every start lets a member rejoin however long it was down.
        let credential = retry("the control plane", || member.credential(&settings.name)).await;
        home.save_credential(&credential)?;
        Ok(member)
    }

    /// Starts the forwarder, and waits until the control plane answers through it. Returns a watch on the chosen
    /// member.
    async fn start_forwarder(
        &mut self,
        home: &Home,
        settings: &Settings,
        http: &reqwest::Client,
    ) -> Result<watch::Receiver<Option<Address>>, Failure> {
        let local = match self.pod {
            // Listen on every interface, because the chart's Service sends control plane requests to every pod.
            Some(_) => settings.address.listen(port::CONTROL_PLANE),
            None => SocketAddr::from(([127, 0, 0, 1], settings.address.port(port::CONTROL_PLANE))),
        };
        let socket = listener::bind(local).await?;
        let (choice, chosen) = watch::channel(None);
        self.servers
            .tasks
            .spawn(forward::choose(choice, home.clone(), http.clone()));
        self.servers
            .tasks
            .spawn(forward::serve(socket, chosen.clone()));
        let choose = || async {
            let is_chosen = timeout(CHOICE_TIME, chosen.clone().wait_for(Option::is_some))
                .await
                .is_ok();
            let message = "no member of the control plane answers and is ready";
            is_chosen
                .then_some(())
                .ok_or_else(|| Failure::unavailable(message))
        };
        retry("the control plane", choose).await;
        let ready = settings.address.control_plane("/v1/system/ready");
        retry("the control plane", || send(http.get(&ready))).await;
        Ok(chosen)
    }

    async fn stop(self) -> Result<(), Failure> {
        drop(self.ready);
        self.servers.stop().await.map_err(Failure::failed)
    }
}

/// Returns whether the broker's session had ended. It is opened before the broker learns the cluster's time, so a very
/// slow clock makes it expire at once.
async fn replace_ended_session(member: &Member, token: &Held) -> bool {
    let before = token.token();
    upkeep::keep_session(member, token).await.is_ok() && token.token() != before
}

async fn start_broker(
    configs: &BrokerConfigs,
    token: Option<Held>,
) -> Result<Broker, BrokerFailed> {
    let identity = BrokerIdentity {
        token,
        ..BrokerIdentity::default()
    };
    let start = || Broker::start_as(identity.clone(), configs.clone());
    Box::pin(wait_for_control_plane(start)).await
}

fn is_removed(failed: &BrokerFailed) -> bool {
    matches!(failed, BrokerFailed::Broker(StartRefused::Register(CallFailed::Refused { code, .. })) if code == REMOVED)
}

fn member_config(
    home: &Home,
    settings: &Settings,
    member: u64,
    files: &ConfigFiles,
    broker_metrics: SocketAddr,
) -> Result<felix_controlplane::Config, Failure> {
    let loaded = felix_host::load_control_plane(files.controlplane_config.as_deref());
    let address = &settings.address;
    let file = |name| Some(home.path(name));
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

/// Places the host's broker in its cluster. `metrics` is the configured address of the broker's metrics.
fn wiring(home: &Home, settings: &Settings, mut metrics: SocketAddr) -> Wiring {
    let address = &settings.address;
    if metrics.port() == port::METRICS {
        metrics.set_port(address.port(port::METRICS));
    }
    Wiring {
        name: settings.name.to_string(),
        data_dir: home.path(home::BROKER),
        ports: BrokerPorts {
            broker: address.listen(port::CLIENTS),
            broker_admin: metrics,
            kafka: address.listen(port::KAFKA),
            kafka_admin: ports_above(metrics, 2),
            peer: Some(address.listen(port::PEERS)),
        },
        advertise: Some(address.with_port(port::CLIENTS)),
        kafka_advertise: Some(address.with_port(port::KAFKA)),
        controlplane_url: address.control_plane(""),
        certificate: home.path(home::CERTIFICATE),
        key: home.path(home::KEY),
        authority: home.path(home::CA),
        server_name: None,
    }
}

/// Adds the settings that a broker needs when other machines reach it: its zone, its public addresses, TLS on every
/// connection, and a stored credential.
fn add_host_settings(home: &Home, settings: &Settings, configs: &mut BrokerConfigs) {
    let BrokerConfigs { broker, kafka } = configs;
    let file = |name| Some(home.path(name));
    broker.zone.clone_from(&settings.zone);
    broker.peer_advertise = Some(settings.address.with_port(port::PEERS));
    broker.controlplane_ca = file(home::CA);
    // The Kafka listener uses this token too. A member's broker renews it, and on other hosts `SignIn` does.
    broker.node_token_file = file(home::NODE_TOKEN);
    broker.node_refresh_token_file = settings.member.and_then(|_| file(home::NODE_REFRESH_TOKEN));

    kafka.advertise.clone_from(&broker.kafka_advertise);
    kafka.node_refresh_token_file = None;
    kafka.tls_cert = file(home::CERTIFICATE);
    kafka.tls_key = file(home::KEY);
}

fn ports_above(address: SocketAddr, step: u16) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port().saturating_add(step))
}

/// Asks `sponsor`, the member that admitted this host, to add it to the control plane. Waits until it is a voter.
async fn get_vote(
    home: &Home,
    settings: &Settings,
    sponsor: &Address,
    http: &reqwest::Client,
) -> Result<(), Failure> {
    let url = sponsor.url(port::CONTROL_PLANE, "");
    let ca = home.read(home::CA)?;
    let exchanger = Exchanger::new(&url, settings.tenant.clone(), Some(ca.as_bytes()))
        .map_err(Failure::failed)?;
    let audience = Some(felix_auth::Audience::ControlPlane.name().to_owned());
    let key = home.read(home::ADMIN_KEY)?;
    let spec = ExchangeSpec {
        audience,
        ..ExchangeSpec::default()
    };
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

/// The lock is the first write. While a bad disk holds it up, a host that is set up answers on its port.
async fn lock_running(home: &Home) -> Result<File, Failure> {
    let Ok(starting) = Starting::begin(home).await else {
        return lock(home, home::RUNNING_LOCK).await;
    };
    starting.await_disk().await;
    let locked = lock(home, home::RUNNING_LOCK).await;
    starting.end().await;
    locked
}

/// Takes a lock, with a few retries, because `init` and `join` take it briefly to see whether the host is running.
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
