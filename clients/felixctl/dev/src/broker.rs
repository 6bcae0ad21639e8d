//! Runs one development broker with its Kafka listener in this process.

use std::path::PathBuf;

use felix_host::{Broker, BrokerConfigs, BrokerIdentity, BrokerPorts, Wiring};
use serde::{Deserialize, Serialize};

use super::tokens::NodeTokens;
use super::{certificate, seed};
use crate::failure::Failure;

/// The cluster's name. A broker refuses a data directory that belongs to another cluster.
const CLUSTER: &str = "dev";
/// The name in the brokers' certificate.
pub(super) const SERVER_NAME: &str = "localhost";

/// The settings that a broker needs to start, apart from its tokens.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BrokerPlan {
    pub name: String,
    pub data_dir: PathBuf,
    pub ports: BrokerPorts,
    pub tls: certificate::Files,
    pub controlplane_url: String,
}

impl BrokerPlan {
    pub(super) fn wiring(&self) -> Wiring {
        Wiring {
            name: self.name.clone(),
            data_dir: self.data_dir.clone(),
            ports: self.ports,
            advertise: None,
            kafka_advertise: self.ports.peer.map(|_| self.ports.kafka.to_string()),
            controlplane_url: self.controlplane_url.clone(),
            certificate: self.tls.certificate.clone(),
            key: self.tls.key.clone(),
            authority: self.tls.ca.clone(),
            server_name: Some(SERVER_NAME.to_owned()),
        }
    }

    pub(super) async fn start(&self, tokens: &NodeTokens) -> Result<Broker, Failure> {
        let mut configs = BrokerConfigs {
            // Read the quotas and ack settings from the environment, as a separately deployed broker does.
            broker: felix_broker::Config::load(None)
                .map_err(|error| Failure::usage(error.to_string()))?,
            kafka: felix_kafka::Config {
                auto_create_topics: true,
                ..felix_process::load(None, &[("FELIX_KAFKA_NUM_PARTITIONS", "num_partitions")])
                    .map_err(|error| Failure::usage(error.to_string()))?
            },
        };
        self.wiring().connect_broker(&mut configs);
        let identity = BrokerIdentity {
            token: Some(tokens.node.clone()),
            cluster: Some(CLUSTER.to_owned()),
            anonymous: Some(felix_kafka::Anonymous {
                tenant: seed::TENANT.to_owned(),
                token: tokens.client.clone(),
                controlplane_token: tokens.controlplane.clone(),
            }),
        };
        Ok(Broker::start_as(identity, configs).await?)
    }

    /// Returns the planned ports, with each port 0 replaced by the port that the system chose.
    pub(super) fn ports_of(&self, running: &Broker) -> BrokerPorts {
        BrokerPorts {
            broker: running.broker.address(),
            broker_admin: running.broker.metrics_address(),
            kafka: running.kafka.address(),
            ..self.ports
        }
    }
}
