//! Calls other hosts and the control plane over HTTPS.

use std::path::Path;
use std::time::Duration;

use felix_model::Remedy;
use felix_process::tls::{ReloadingRoots, client_config};
use reqwest::{Certificate, Client, ClientBuilder, RequestBuilder, Response, StatusCode};
use serde::de::DeserializeOwned;

use crate::address::{Address, port};
use crate::failure::Failure;
use crate::token::{JoinToken, fingerprint};

const CA_BYTES_MAX: u64 = 16 * 1024;

/// A client that trusts the cluster's authority and no other.
pub(crate) fn trusting(ca: &str) -> Result<Client, Failure> {
    Ok(builder()
        .tls_certs_only(Certificate::from_pem_bundle(ca.as_bytes())?)
        .build()?)
}

/// A client that trusts the authorities in `file`. It reloads the file, because a rotation changes it.
pub(crate) fn trusting_file(file: &Path) -> Result<Client, Failure> {
    let roots = ReloadingRoots::new(file).map_err(Failure::failed)?;
    let config = client_config(rustls::RootCertStore::empty(), None).map_err(Failure::failed)?;
    let config = roots.trusted_by(config);
    Ok(builder().tls_backend_preconfigured(config).build()?)
}

/// Fetches the authority's certificate. The connection cannot be verified yet, so the request holds no secret, and
/// the certificate must match the token's fingerprint.
pub(crate) async fn fetch_authority(
    member: &Address,
    token: &JoinToken,
) -> Result<String, Failure> {
    let client = builder().tls_danger_accept_invalid_certs(true).build()?;
    let response = client.get(member.url(port::HOST, "/v1/ca")).send().await;
    let response = response.map_err(|error| {
        let first: &dyn std::error::Error = &error;
        let causes = std::iter::successors(Some(first), |error| error.source());
        Failure::unavailable(format!(
            "cannot reach {}: {}; give the address as the invitation has it, check that the host runs, and open that TCP port",
            member.with_port(port::HOST),
            causes.last().unwrap_or(first)
        ))
    })?;
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        let message = format!("{member} is starting; try again, with the same token");
        return Err(Failure::unavailable(message));
    }
    if response
        .content_length()
        .is_some_and(|bytes| bytes <= CA_BYTES_MAX)
    {
        let ca = response.text().await?;
        if fingerprint(&ca) == token.fingerprint {
            return Ok(ca);
        }
    }
    let message = format!(
        "{member} is not in the cluster that made this token, or its authority was rotated since; check the address, or {}",
        Remedy::Invite
    );
    Err(Failure::refused("wrong_cluster", message))
}

pub(crate) async fn send(request: RequestBuilder) -> Result<Response, Failure> {
    let response = request.send().await?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let mut failure: Failure = response
        .json()
        .await
        .unwrap_or_else(|_| Failure::failed(status));
    failure.status = status;
    Err(failure)
}

pub(crate) async fn call<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, Failure> {
    Ok(send(request).await?.json().await?)
}

fn builder() -> ClientBuilder {
    Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(Duration::from_secs(10))
        .timeout(Duration::from_secs(60))
}
