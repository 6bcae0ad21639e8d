//! Runs the device flow (RFC 8628): the user opens a page on any machine and types a short code.
//!
//! The OpenID Connect library has its own device flow, which is not used here. That flow refuses an answer that has
//! both `verification_uri` and `verification_url`, and does not handle Google's deviations from the standard.

use std::time::Duration;

use openidconnect::core::CoreTokenResponse;
use openidconnect::url::form_urlencoded::{Serializer, byte_serialize};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::failure::NOT_OIDC;
use crate::provider::Call;
use crate::{Provider, ProviderFailed, Secret, Tokens};

/// Seconds between polls when the provider names no interval. Each `slow_down` answer also adds this many seconds.
const INTERVAL_SECONDS: u64 = 5;
const INTERVAL_SECONDS_MAX: u64 = 60;
const LIFE_SECONDS_MAX: u64 = 1_800;
const GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";

/// A device sign-in that waits for the user. Its strings come from the provider, so escape them before printing them to
/// a terminal.
#[derive(Debug, Deserialize)]
pub struct Device {
    /// The code to type.
    pub user_code: String,
    /// The page with the code already filled in.
    pub verification_uri_complete: Option<String>,
    verification_uri: Option<String>,
    /// Google's name for `verification_uri`.
    verification_url: Option<String>,
    device_code: Secret,
    expires_in: u64,
    interval: Option<u64>,
}

impl Device {
    /// The page to open.
    #[must_use]
    pub fn page(&self) -> &str {
        let page = self
            .verification_uri
            .as_ref()
            .or(self.verification_url.as_ref());
        page.map_or("", String::as_str)
    }
}

#[derive(Deserialize)]
struct Refusal {
    error: String,
    error_description: Option<String>,
}

impl Provider {
    /// Asks for a device code.
    pub fn begin_device(&self) -> Call<'_, Device> {
        Box::pin(async move {
            let metadata = self.metadata().await?;
            let url = metadata
                .additional_metadata()
                .device_authorization_endpoint
                .as_deref();
            let url =
                url.ok_or_else(|| ProviderFailed::invalid("the provider offers no device flow"))?;
            let scope = self.scopes(&metadata).join(" ");
            let mut fields = self.audience_fields();
            fields.push(("scope", &scope));
            let secret = self.basic_secret(&metadata);
            let answer = self.post(url, &fields, secret).await;
            // Google expects the client id in the body of this request, so retry a refusal without the Basic header.
            if matches!(answer, Err(ProviderFailed::Refused(_))) && secret.is_some() {
                return self.post(url, &fields, None).await.or(answer);
            }
            answer
        })
    }

    /// Polls at the interval that the provider asks for, until the user has agreed or refused.
    pub fn poll_device<'a>(&'a self, device: &'a Device) -> Call<'a, Tokens> {
        Box::pin(async move {
            let metadata = self.metadata().await?;
            let url = metadata.token_endpoint().ok_or(NOT_OIDC)?.as_str();
            let secret = self.basic_secret(&metadata);
            let code = device.device_code.reveal();
            let mut fields = vec![("grant_type", GRANT), ("device_code", code)];
            fields.extend(self.settings.audience.as_deref().map(|it| ("resource", it)));
            let life = Duration::from_secs(device.expires_in.min(LIFE_SECONDS_MAX));
            let deadline = Instant::now() + life;
            let mut seconds = device.interval.unwrap_or(INTERVAL_SECONDS);
            let mut at_deadline = ProviderFailed::Expired;
            while Instant::now() < deadline {
                seconds = seconds.clamp(1, INTERVAL_SECONDS_MAX);
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                at_deadline = ProviderFailed::Expired;
                match self.post::<CoreTokenResponse>(url, &fields, secret).await {
                    Ok(answer) => return self.tokens(&answer, None).await,
                    Err(ProviderFailed::Refused(text)) => match text.split(':').next() {
                        Some("authorization_pending") => {}
                        Some("slow_down") => seconds += INTERVAL_SECONDS,
                        Some("expired_token") => break,
                        _ => return Err(ProviderFailed::Refused(text)),
                    },
                    Err(failed @ ProviderFailed::Unreachable(_)) => {
                        seconds *= 2;
                        at_deadline = failed;
                    }
                    Err(failed) => return Err(failed),
                }
            }
            Err(at_deadline)
        })
    }

    /// Posts a form to the provider. The client id goes in a Basic header if `basic_secret` is given, and otherwise in
    /// the body. Okta refuses a request that has both.
    async fn post<T: DeserializeOwned>(
        &self,
        url: &str,
        fields: &[(&str, &str)],
        basic_secret: Option<&Secret>,
    ) -> Result<T, ProviderFailed> {
        let mut request = self.http.client.post(url);
        let mut fields = fields.to_vec();
        let id = self.settings.client_id.as_str();
        if let Some(secret) = basic_secret {
            // RFC 6749 section 2.3.1: the client id and the secret are each form-encoded before they are joined.
            let encode = |text: &str| byte_serialize(text.as_bytes()).collect::<String>();
            request = request.basic_auth(encode(id), Some(encode(secret.reveal())));
        } else {
            let secret = self.settings.client_secret.as_ref();
            fields.push(("client_id", id));
            fields.extend(secret.map(|secret| ("client_secret", secret.reveal())));
        }
        let body = Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = request
            .header("content-type", "application/x-www-form-urlencoded")
            .header("accept", "application/json")
            .body(body);
        let answer = self.http.send(request.build()).await?;
        if answer.status().is_success() {
            return serde_json::from_slice(answer.body()).map_err(|_| NOT_OIDC);
        }
        Err(match serde_json::from_slice::<Refusal>(answer.body()) {
            Ok(it) => ProviderFailed::refused(&it.error, it.error_description.as_deref()),
            Err(_) => ProviderFailed::Refused(answer.status().to_string()),
        })
    }
}
