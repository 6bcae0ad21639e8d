//! Owns the servers of one process, and stops them in the right order.

use felix_controlplane::{ControlPlane, RunFailed};
use tokio::task::JoinSet;

use crate::broker::{Broker, BrokerFailed};

/// The servers that have started so far. Dropping this stops them at once, and [`Servers::stop`] stops them cleanly.
#[derive(Debug, Default)]
pub struct Servers {
    gateway: Option<felix_gateway::Running>,
    /// The broker, unless it runs in another process.
    pub broker: Option<Broker>,
    /// The tasks that the broker depends on, such as the renewal of its token. They may hold the control plane.
    pub tasks: JoinSet<()>,
    control_plane: Option<ControlPlane>,
}

impl Servers {
    pub async fn start_control_plane(
        &mut self,
        config: felix_controlplane::Config,
    ) -> Result<&ControlPlane, RunFailed> {
        let control_plane = ControlPlane::start(config).await?;
        Ok(self.control_plane.insert(control_plane))
    }

    pub async fn start_gateway(
        &mut self,
        config: felix_gateway::Config,
        embedding: felix_gateway::Embedding,
    ) -> Result<&felix_gateway::Running, felix_gateway::StartRefused> {
        let gateway = felix_gateway::start(config, embedding).await?;
        Ok(self.gateway.insert(gateway))
    }

    /// Stops only the gateway. Call it before stopping brokers that run in other processes.
    pub async fn stop_gateway(&mut self) {
        if let Some(gateway) = self.gateway.take() {
            gateway.shutdown().await;
        }
    }

    /// Stops the gateway first, so that the broker can still answer the requests that it has forwarded. The broker
    /// stops before the control plane, which it needs to hand its shards over.
    pub async fn stop(mut self) -> Result<(), BrokerFailed> {
        self.stop_gateway().await;
        let stopped = match self.broker {
            Some(broker) => broker.stop().await,
            None => Ok(()),
        };
        self.tasks.shutdown().await;
        if let Some(control_plane) = self.control_plane {
            control_plane.shutdown().await;
        }
        stopped
    }
}
