//! Starts the browser gateway and its console inside a host.

use std::path::Path;

use felix_gateway::{Config, Embedding};
use felix_host::{Servers, Wiring};
use felix_model::TenantId;

use crate::failure::Failure;

/// Starts the gateway if a configuration file or an identity provider is set. It reaches the cluster through this
/// host's broker.
pub(crate) async fn start(
    servers: &mut Servers,
    file: Option<&Path>,
    tenant: &TenantId,
    wiring: &Wiring,
) -> Result<(), Failure> {
    let refused = |error: &dyn std::fmt::Display| Failure::failed(format!("gateway: {error}"));
    let mut config = Config::load(file).map_err(|error| refused(&error))?;
    if file.is_none() && config.oidc_client_id.is_empty() {
        return Ok(());
    }
    if config.tenant.is_empty() {
        config.tenant = tenant.to_string();
    }
    wiring.connect_gateway(Vec::from_iter(wiring.advertise.clone()), &mut config);
    let started = servers.start_gateway(config, Embedding::default()).await;
    started.map(drop).map_err(|error| refused(&error))
}
