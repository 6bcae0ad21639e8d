//! Starts the browser gateway and its console inside a host.

use std::path::Path;

use felix_gateway::{Config, Embedding, Running};
use felix_model::TenantId;

use crate::failure::Failure;

/// Starts the gateway if a configuration file or an identity provider is set. It reaches the cluster through this
/// host's broker.
pub(crate) async fn start(
    file: Option<&Path>,
    tenant: &TenantId,
    broker: &felix_broker::Config,
) -> Result<Option<Running>, Failure> {
    let refused = |error: &dyn std::fmt::Display| Failure::failed(format!("gateway: {error}"));
    let mut config = Config::load(file).map_err(|error| refused(&error))?;
    if file.is_none() && config.oidc_client_id.is_empty() {
        return Ok(None);
    }
    if config.tenant.is_empty() {
        config.tenant = tenant.to_string();
    }
    config.brokers = broker.advertise.iter().cloned().collect();
    config.broker_ca.clone_from(&broker.controlplane_ca);
    config.controlplane_url.clone_from(&broker.controlplane_url);
    let started = felix_gateway::start(config, Embedding::default()).await;
    started.map(Some).map_err(|error| refused(&error))
}
