//! Runs one development broker with its Kafka listener in this process.

use std::path::PathBuf;

use felix_controlplane_client::Held;
use serde::{Deserialize, Serialize};

use super::ports::BrokerPorts;
use super::{certificate, seed, start_failed};
use crate::exit::Failure;

/// Name of the cluster: a directory of another one is refused rather than mixed up.
const CLUSTER: &str = "dev";

/// Everything but the tokens that a broker needs to start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BrokerPlan {
    pub name: String,
    pub data_dir: PathBuf,
    pub ports: BrokerPorts,
    pub tls: certificate::Files,
    pub controlplane_url: String,
}

#[derive(Debug)]
pub(super) struct Broker {
    kafka: felix_kafka::Running,
    broker: felix_broker::Running,
}

impl Broker {
    pub(super) async fn start(
        plan: &BrokerPlan,
        [client, controlplane, node]: [Held; 3],
    ) -> Result<Self, Failure> {
        // Quotas and the meaning of acks come from the environment, as for a broker on its own.
        let from_environment =
            felix_broker::Config::load(None).map_err(|error| Failure::usage(error.to_string()))?;
        let broker = felix_broker::Config {
            listen: plan.ports.broker,
            metrics_listen: plan.ports.broker_admin,
            peer_listen: plan.ports.peer,
            kafka_advertise: plan.ports.peer.map(|_| plan.ports.kafka.to_string()),
            data_dir: Some(plan.data_dir.clone()),
            node_id: plan.name.clone(),
            controlplane_url: plan.controlplane_url.clone(),
            tls_cert: Some(plan.tls.certificate.clone()),
            tls_key: Some(plan.tls.key.clone()),
            advertise: None,
            ..from_environment
        };
        let embedding = felix_broker::Embedding {
            token: Some(node.clone()),
            cluster: Some(CLUSTER.to_owned()),
            ..felix_broker::Embedding::default()
        };
        let broker = Box::pin(felix_broker::start(broker, embedding))
            .await
            .map_err(|error| start_failed("the broker", &error))?;
        let kafka = felix_kafka::Config {
            listen: plan.ports.kafka,
            metrics_listen: plan.ports.kafka_admin,
            brokers: vec![broker.address().to_string()],
            broker_ca: Some(plan.tls.ca.clone()),
            broker_name: Some("localhost".to_owned()),
            controlplane_url: plan.controlplane_url.clone(),
            auto_create_topics: true,
            ..felix_kafka::Config::default()
        };
        let embedding = felix_kafka::Embedding {
            token: Some(node),
            near: Some(std::sync::Arc::new(Beside(broker.near()))),
            anonymous: Some(felix_kafka::Anonymous {
                tenant: seed::TENANT.to_owned(),
                token: client,
                controlplane_token: controlplane,
            }),
        };
        let kafka = felix_kafka::start(kafka, embedding)
            .await
            .map_err(|error| start_failed("the Kafka listener", &error))?;
        Ok(Self { kafka, broker })
    }

    /// The planned ports, with those that the system chose filled in.
    pub(super) fn ports(&self, planned: BrokerPorts) -> BrokerPorts {
        BrokerPorts {
            broker: self.broker.address(),
            broker_admin: self.broker.metrics_address(),
            kafka: self.kafka.address(),
            ..planned
        }
    }

    /// Answers what was accepted, and flushes.
    pub(super) async fn stop(self) -> Result<(), Failure> {
        self.kafka.shutdown().await;
        match self.broker.shutdown().await.unflushed_logs {
            0 => Ok(()),
            logs => Err(Failure::failed(format!(
                "the last records of {logs} logs could not be flushed"
            ))),
        }
    }
}

/// The broker of this process, as the Kafka listener beside it reaches it.
#[derive(Debug)]
struct Beside(felix_broker::InProcess);

impl felix_client::Near for Beside {
    fn open<'a>(&'a self, tenant: &'a str, token: &'a str) -> felix_client::Opening<'a> {
        Box::pin(self.0.open(tenant, token))
    }
}
