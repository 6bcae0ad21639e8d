//! Lists the cluster's server addresses, so that a client keeps working after the hosts it was configured with are
//! gone.

use std::sync::Weak;

use axum::Json;
use axum::extract::State;
use felix_auth::{Audience, claimed_tenant};
use felix_meta::http::ClusterAddresses;
use felix_meta::{BrokerMode, BrokerState, Certificates};

use super::caller::Credentials;
use super::error::Refusal;
use crate::app::App;

/// The addresses of the control plane's members, the brokers and the Kafka listeners. Any valid token is accepted,
/// including one whose audience is the brokers.
#[utoipa::path(get, path = "/v1/addresses", tag = "system", responses((status = 200, body = ClusterAddresses)))]
pub(crate) async fn list(
    State(app): State<App>,
    credentials: Credentials,
) -> Result<Json<ClusterAddresses>, Refusal> {
    match credentials
        .bearer()
        .and_then(|token| claimed_tenant(token).ok())
    {
        Some(tenant) if !app.accepts_token(&credentials) => {
            app.principal_of(&credentials, &tenant, Audience::Broker)?;
        }
        _ => drop(app.caller(&credentials)?),
    }
    let catalogue = app.authority.catalogue();
    let trusted = catalogue
        .certificates()
        .into_iter()
        .flat_map(Certificates::trusted);
    let mut addresses = ClusterAddresses {
        authorities: trusted.map(str::to_owned).collect(),
        controlplane: member_urls(&app),
        ..ClusterAddresses::default()
    };
    for broker in catalogue.cluster().brokers() {
        if broker.state != BrokerState::Replaced && broker.mode != BrokerMode::Removed {
            addresses.brokers.push(broker.spec.client_addr.clone());
            addresses.kafka.extend(broker.spec.kafka_addr.clone());
        }
    }
    // A single broker that was not told its address registers loopback. The caller knows better how to reach it.
    if catalogue.cluster().has_one_broker() && catalogue.certificates().is_none() {
        addresses.brokers.retain(|it| !it.starts_with("127.0.0.1:"));
    }
    Ok(Json(addresses))
}

/// Guesses each member's API URL, because the ledger holds only Raft addresses. It assumes that the difference between
/// the Raft port number and the API port number is the same on every member.
fn member_urls(app: &App) -> Vec<String> {
    let Some(core) = app.member.as_ref().and_then(Weak::upgrade) else {
        return Vec::new();
    };
    let config = &app.config;
    let distance = i32::from(config.bind.port()) - i32::from(config.raft_bind_addr.port());
    let scheme = config.tls_cert.as_ref().map_or("http", |_| "https");
    let url = |raft_address: &str| {
        let (host, port) = raft_address.rsplit_once(':')?;
        let port = u16::try_from(i32::from(port.parse::<u16>().ok()?) + distance).ok()?;
        Some(format!("{scheme}://{host}:{port}"))
    };
    let members = core.members();
    members.iter().filter_map(|it| url(&it.address)).collect()
}
