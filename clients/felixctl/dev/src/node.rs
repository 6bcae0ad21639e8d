//! Starts the servers of a development node in order, and stops them in reverse order.

use std::fs;
use std::path::PathBuf;

use felix_controlplane::ControlPlane;
use felix_controlplane_client::{Api, TokenSource};
use felix_host::Servers;

use super::broker::{BrokerPlan, SERVER_NAME};
use super::cluster::{Cluster, Launch};
use super::home::Home;
use super::ports::Ports;
use super::provider::Provider;
use super::ready::{Ready, ReadyNode, own_command};
use super::tokens::NodeTokens;
use super::{BOOTSTRAP_URL_FILE, browsers, certificate, seed};
use crate::failure::Failure;
use felix_process::write_private;

/// A running development node.
#[derive(Debug)]
pub struct Node {
    tokens: NodeTokens,
    provider: Provider,
    /// The brokers' processes, if there are several brokers. A single broker is among the `servers`.
    cluster: Option<Cluster>,
    servers: Servers,
    url_file: PathBuf,
    // Fields drop in order. This field is last, so a temporary directory is removed only after its files are closed.
    _home: Home,
}

impl Node {
    /// Starts the control plane, creates the sample content, and starts the broker. Both are serving when this
    /// returns.
    ///
    /// # Errors
    /// When a server cannot start. Nothing is left running in that case.
    pub async fn start(home: Home, ports: &Ports) -> Result<(Self, Ready), Failure> {
        Self::start_with(home, ports, None).await
    }

    /// Like [`Self::start`], but with a given number of brokers. `None` starts as many as the directory already has.
    pub async fn start_with(
        home: Home,
        ports: &Ports,
        nodes: Option<u16>,
    ) -> Result<(Self, Ready), Failure> {
        Self::launch(home, ports, nodes, Launch::Automatic).await
    }

    /// Like [`Self::start_with`], but lets another program start the brokers of a cluster.
    pub async fn launch(
        home: Home,
        ports: &Ports,
        nodes: Option<u16>,
        launch: Launch,
    ) -> Result<(Self, Ready), Failure> {
        let secret = home.bootstrap_secret()?;
        let tls = loop {
            match certificate::prepare(&home.path().join("tls")) {
                Err(error) if error.is_disk_full() && home.release_ballast() => {}
                result => break result.map_err(|error| Failure::failed(error.to_string()))?,
            }
        };
        let mut servers = Servers::default();
        let config = controlplane_config(&home, ports, &secret)?;
        let controlplane = servers.start_control_plane(config).await?;
        let authority = controlplane.authority().clone();
        let count = broker_count(controlplane, nodes)?;
        let addresses = controlplane.addresses();
        let controlplane_url = format!("http://{}", addresses.api);
        let bootstrap_url = match addresses.bootstrap {
            Some(address) => format!("http://{address}"),
            None => {
                return Err(Failure::failed(
                    "the control plane has no bootstrap listener",
                ));
            }
        };
        let provider = Provider::start(ports.provider, &home.path().join("provider")).await?;
        let issuer = provider.issuer().to_owned();
        let accounts = seed::accounts(controlplane, &issuer, count).await;
        let first_tokens = accounts.map_err(seed_failed)?;
        let api = Api::new(
            &controlplane_url,
            TokenSource::fixed(&first_tokens.controlplane),
        )
        .map_err(|error| Failure::failed(error.to_string()))?;
        let tokens = NodeTokens::new(&first_tokens);
        let renewal = tokens.clone().keep_fresh(controlplane.dev_tokens());
        servers.tasks.spawn(renewal);
        let plans = (0..)
            .zip(ports.of_brokers(count)?)
            .map(|(index, ports)| BrokerPlan {
                name: seed::broker_name(index),
                data_dir: home.path().join(seed::with_index("broker", index)),
                ports,
                tls: tls.clone(),
                controlplane_url: controlplane_url.clone(),
            });
        let mut plans: Vec<BrokerPlan> = plans.collect();
        let mut cluster = None;
        let nodes = if let [plan] = plans.as_mut_slice() {
            seed::content(&api, 1).await.map_err(seed_failed)?;
            let broker = servers.broker.insert(plan.start(&tokens).await?);
            plan.ports = plan.ports_of(broker);
            vec![ReadyNode::new(plan, own_command())]
        } else {
            let directory = home.path().join("cluster");
            let starting = Cluster::start(directory, &plans, tokens.clone(), &authority, launch);
            let nodes = cluster.insert(starting.await?).nodes.clone();
            let copies = authority.catalogue().cluster().replication_factor_default();
            seed::content(&api, copies).await.map_err(seed_failed)?;
            nodes
        };
        let brokers = Vec::from_iter(nodes.iter().map(|node| node.address.clone()));
        let kafka = Vec::from_iter(nodes.iter().map(|node| node.kafka_address.as_str()));
        let mut config = browsers::config(ports.gateway, &issuer);
        // The brokers share their authority and their control plane, so any plan will do.
        if let Some(plan) = plans.first() {
            plan.wiring().connect_gateway(brokers.clone(), &mut config);
        }
        let gateway = servers
            .start_gateway(config, browsers::whiteboard())
            .await?;
        gateway.share_streams(browsers::OwnStreams(authority));
        let gateway_url = format!("http://{}", gateway.address());
        let url_file = home.path().join(BOOTSTRAP_URL_FILE);
        write_private(&url_file, bootstrap_url.as_bytes())
            .map_err(|error| Failure::failed(format!("{}: {error}", url_file.display())))?;
        let ready = Ready {
            brokers,
            ca_file: tls.ca,
            server_name: SERVER_NAME.to_owned(),
            tenant: seed::TENANT.to_owned(),
            namespace: seed::NAMESPACE.to_owned(),
            token: first_tokens.client,
            controlplane_url,
            controlplane_token: first_tokens.controlplane,
            broker_admin_url: nodes
                .first()
                .map(|node| node.admin_url.clone())
                .unwrap_or_default(),
            bootstrap_url,
            kafka_bootstrap: kafka.join(","),
            nodes,
            console_url: format!("{gateway_url}/console/"),
            whiteboard_url: format!("{gateway_url}/"),
            gateway_url,
            issuer_url: issuer,
            data_dir: home.kept_path().map(std::path::Path::to_path_buf),
        };
        let node = Self {
            tokens,
            provider,
            cluster,
            servers,
            url_file,
            _home: home,
        };
        Ok((node, ready))
    }

    /// The current tokens for brokers and for the control plane.
    pub const fn tokens(&self) -> &NodeTokens {
        &self.tokens
    }

    /// Stops the broker and then the control plane. The broker first answers accepted requests and flushes its logs.
    ///
    /// # Errors
    /// When accepted records could not be flushed.
    pub async fn stop(mut self) -> Result<(), Failure> {
        // The URL is valid only while the node runs.
        let _ = fs::remove_file(&self.url_file);
        // Stop the gateway and the provider first, so that the broker can still answer requests already forwarded.
        self.servers.stop_gateway().await;
        self.provider.shutdown().await;
        let cluster_stopped = match self.cluster {
            Some(cluster) => cluster.stop().await,
            None => Ok(()),
        };
        self.servers.stop().await?;
        cluster_stopped
    }
}

/// Decides how many brokers to run. Every registered broker must run, or its shards would not be served.
fn broker_count(controlplane: &ControlPlane, asked: Option<u16>) -> Result<u16, Failure> {
    let catalogue = controlplane.authority().catalogue();
    let is_registered = |index: &u16| {
        catalogue
            .cluster()
            .broker_named(&seed::broker_name(*index))
            .is_some()
    };
    let least = ((0..u16::MAX).take_while(is_registered).count() as u16).max(1);
    if asked.is_some_and(|asked| asked < least) {
        return Err(Failure::usage(format!(
            "this directory holds a cluster of {least} brokers, which cannot shrink"
        ))
        .with_hint("leave out --nodes, or choose another --data-dir"));
    }
    Ok(asked.unwrap_or(least))
}

/// Builds the control plane's configuration. Token lifetimes and allowed providers come from the environment, as they
/// do for a separately deployed control plane. This process sets the addresses and directories.
fn controlplane_config(
    home: &Home,
    ports: &Ports,
    secret: &str,
) -> Result<felix_controlplane::Config, Failure> {
    let from_environment =
        felix_host::load_control_plane(None).map_err(|error| Failure::usage(error.to_string()))?;
    Ok(felix_controlplane::Config {
        data_dir: home.path().join("controlplane"),
        bind: ports.controlplane,
        metrics_bind: ports.controlplane_metrics,
        bootstrap_enabled: true,
        bootstrap_bind_addr: ports.bootstrap,
        bootstrap_token: felix_controlplane::Secret(secret.to_owned()),
        bootstrap_dev_tokens: true,
        // A development node has no load balancer to wait for.
        shutdown_predrain_ms: 0,
        ..from_environment
    })
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "`map_err` passes the error by value"
)]
fn seed_failed(error: seed::SeedFailed) -> Failure {
    Failure::failed(error.to_string())
}
