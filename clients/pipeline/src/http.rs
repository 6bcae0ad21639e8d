//! HTTP helpers for webhooks, token endpoints and schema registries.

use std::error::Error;

use reqwest::{Response, Url};

use crate::limits::REQUEST_TIMEOUT;

pub(crate) fn client() -> reqwest::ClientBuilder {
    // Ignore the result: installing fails only if a provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    reqwest::Client::builder()
        .no_proxy()
        .user_agent("felix-pipeline")
        .timeout(REQUEST_TIMEOUT)
        .connect_timeout(REQUEST_TIMEOUT / 3)
}

/// Whether a request to this URL is encrypted or stays on the machine.
pub(crate) fn is_confidential(url: &Url) -> bool {
    let is_loopback = url.host_str().is_some_and(felix_model::is_loopback);
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback)
}

/// Reads a response's body. Stops once it has more than `limit` bytes.
pub(crate) async fn body(answer: &mut Response, limit: u64) -> reqwest::Result<Vec<u8>> {
    let mut body = Vec::new();
    while body.len() as u64 <= limit
        && let Some(chunk) = answer.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

pub(crate) fn root_cause(error: &reqwest::Error) -> &(dyn Error + 'static) {
    let mut cause: &dyn Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause
}
