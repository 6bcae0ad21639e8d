//! Runs a broker and its Kafka listener in one process. The listener calls the broker directly.

use std::io::ErrorKind;
use std::sync::Arc;

use felix_controlplane_client::Held;

use crate::wiring::BrokerConfigs;

/// Why a [`Broker`] did not start or did not stop cleanly.
#[derive(Debug, thiserror::Error)]
pub enum BrokerFailed {
    /// The broker did not start.
    #[error("the broker cannot start: {0}")]
    Broker(#[from] felix_broker::StartRefused),
    /// The Kafka listener did not start.
    #[error("the Kafka listener cannot start: {0}")]
    Kafka(#[from] felix_kafka::StartRefused),
    /// This many logs could not be flushed.
    #[error("the last records of {0} logs could not be flushed")]
    Unflushed(usize),
}

impl BrokerFailed {
    /// Whether another process holds a port or the data directory.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        match self {
            Self::Broker(refused) => refused.is_in_use(),
            Self::Kafka(felix_kafka::StartRefused::Listen { source, .. }) => {
                source.kind() == ErrorKind::AddrInUse
            }
            Self::Kafka(_) | Self::Unflushed(_) => false,
        }
    }
}

/// The credentials of a broker and its Kafka listener that are not in their configurations.
#[derive(Clone, Debug, Default)]
pub struct BrokerIdentity {
    /// The token with which both follow the catalogue.
    pub token: Option<Held>,
    /// The cluster's name, if it is not the default. A broker refuses a data directory of another cluster.
    pub cluster: Option<String>,
    /// The identity of Kafka clients that do not log in.
    pub anonymous: Option<felix_kafka::Anonymous>,
}

/// A running broker with its Kafka listener.
#[derive(Debug)]
pub struct Broker {
    /// The Kafka listener.
    pub kafka: felix_kafka::Running,
    pub broker: felix_broker::Running,
}

impl Broker {
    /// Like [`Self::start`], but gives both servers the same identity.
    pub async fn start_as(
        identity: BrokerIdentity,
        configs: BrokerConfigs,
    ) -> Result<Self, BrokerFailed> {
        let broker_embedding = felix_broker::Embedding {
            token: identity.token.clone(),
            cluster: identity.cluster,
            ..felix_broker::Embedding::default()
        };
        let kafka_embedding = felix_kafka::Embedding {
            token: identity.token,
            near: None,
            anonymous: identity.anonymous,
        };
        Self::start(
            configs.broker,
            broker_embedding,
            configs.kafka,
            kafka_embedding,
        )
        .await
    }

    /// Starts the broker, then a listener that is connected to it.
    pub async fn start(
        broker: felix_broker::Config,
        broker_embedding: felix_broker::Embedding,
        mut kafka: felix_kafka::Config,
        mut kafka_embedding: felix_kafka::Embedding,
    ) -> Result<Self, BrokerFailed> {
        let advertised = broker.advertise.clone();
        let broker = Box::pin(felix_broker::start(broker, broker_embedding)).await?;
        kafka.brokers = vec![advertised.unwrap_or_else(|| broker.address().to_string())];
        kafka_embedding.near = Some(Arc::new(InProcess(broker.in_process())));
        match felix_kafka::start(kafka, kafka_embedding).await {
            Ok(kafka) => {
                kafka.require_ready(broker.readiness());
                Ok(Self { kafka, broker })
            }
            Err(error) => {
                // Stop the broker, so that its ports and directory are free if the caller tries again.
                broker.shutdown().await;
                Err(error.into())
            }
        }
    }

    /// Answers the requests that were already accepted, flushes the logs, and stops.
    pub async fn stop(self) -> Result<(), BrokerFailed> {
        self.kafka.shutdown().await;
        match self.broker.shutdown().await.unflushed_logs {
            0 => Ok(()),
            logs => Err(BrokerFailed::Unflushed(logs)),
        }
    }
}

#[derive(Debug)]
struct InProcess(felix_broker::InProcess);

impl felix_client::Near for InProcess {
    fn open<'a>(&'a self, tenant: &'a str, token: &'a str) -> felix_client::Opening<'a> {
        Box::pin(self.0.open(tenant, token))
    }
}
