//! Asks a host what keeps it from serving.

use std::time::Duration;

use felix_connect::limits::ERROR_BYTES_MAX;
use felix_meta::health::SelfCheck;

use crate::{http, routes};

/// Long enough for TCP to repeat a lost packet.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// Returns `None` if the host at `url` does not answer in time.
///
/// The host's certificate is not checked, because a wrong clock at either end makes it invalid. So the request carries
/// no token, and the answer is fit only to be shown.
pub async fn self_check(url: &str) -> Option<SelfCheck> {
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder()
        .tls_danger_accept_invalid_certs(true)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .timeout(ANSWER_TIME)
        .build();
    let url = format!("{url}{}", routes::host_self_check().request.target);
    let answer = http::send(client.ok()?.get(url), ERROR_BYTES_MAX).await;
    let (_, body) = answer.ok()?;
    serde_json::from_slice(&body).ok()
}
