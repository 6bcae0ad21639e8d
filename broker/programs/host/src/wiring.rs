//! Connects the configurations of one machine's servers to each other, and to the control plane.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The addresses on which a broker and its Kafka listener listen.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BrokerPorts {
    /// The listener for clients (QUIC and TCP).
    pub broker: SocketAddr,
    /// The broker's metrics and administration.
    pub broker_admin: SocketAddr,
    pub kafka: SocketAddr,
    /// The Kafka listener's metrics.
    pub kafka_admin: SocketAddr,
    /// The listener for other brokers, or `None` if there are none.
    pub peer: Option<SocketAddr>,
}

/// The settings that place a broker in its cluster. They override those of files and of the environment.
#[derive(Clone, Debug)]
pub struct Wiring {
    /// The broker's name in the catalogue.
    pub name: String,
    pub data_dir: PathBuf,
    pub ports: BrokerPorts,
    /// The `host:port` for native clients, if it is not the address that the broker listens on.
    pub advertise: Option<String>,
    /// The `host:port` for Kafka clients that a broker of a cluster registers.
    pub kafka_advertise: Option<String>,
    pub controlplane_url: String,
    /// The broker's certificate.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The authority that signed the brokers' certificates.
    pub authority: PathBuf,
    /// The name in the brokers' certificates, if it is not their address.
    pub server_name: Option<String>,
}

/// The configurations of a broker and its Kafka listener.
#[derive(Clone, Debug)]
pub struct BrokerConfigs {
    pub broker: felix_broker::Config,
    pub kafka: felix_kafka::Config,
}

impl Wiring {
    /// Applies these settings to a broker and its Kafka listener.
    pub fn connect_broker(&self, configs: &mut BrokerConfigs) {
        let broker = &mut configs.broker;
        broker.node_id.clone_from(&self.name);
        broker.data_dir.clone_from(&self.data_dir);
        broker.listen = self.ports.broker;
        broker.metrics_listen = self.ports.broker_admin;
        broker.peer_listen = self.ports.peer;
        broker.advertise.clone_from(&self.advertise);
        broker.kafka_advertise.clone_from(&self.kafka_advertise);
        broker.controlplane_url.clone_from(&self.controlplane_url);
        broker.tls_cert = Some(self.certificate.clone());
        broker.tls_key = Some(self.key.clone());

        let kafka = &mut configs.kafka;
        kafka.listen = self.ports.kafka;
        kafka.metrics_listen = self.ports.kafka_admin;
        kafka.controlplane_url.clone_from(&self.controlplane_url);
        kafka.broker_ca = Some(self.authority.clone());
        kafka.broker_name.clone_from(&self.server_name);
    }

    /// Makes a gateway reach the cluster through `brokers`.
    pub fn connect_gateway(&self, brokers: Vec<String>, gateway: &mut felix_gateway::Config) {
        gateway.brokers = brokers;
        gateway.broker_ca = Some(self.authority.clone());
        gateway.controlplane_url.clone_from(&self.controlplane_url);
        if self.server_name.is_some() {
            gateway.broker_name.clone_from(&self.server_name);
        }
    }
}

/// Loads a control plane's configuration from the environment, and from `file` if there is one.
pub fn load_control_plane(
    file: Option<&Path>,
) -> Result<felix_controlplane::Config, felix_controlplane::ConfigRefused> {
    let no_flags = BTreeMap::<String, String>::new();
    felix_controlplane::Config::load(file, &no_flags)
}
