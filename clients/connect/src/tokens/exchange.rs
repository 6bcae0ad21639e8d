//! Gets Felix tokens from the control plane, by exchanging a credential or by using a refresh token.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use felix_model::Audience;
use reqwest::Client;
use rustls::ClientConfig;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Issued, now_seconds};
use crate::http::{self, ErrorBody, HttpFailed};
use crate::limits::{ACCOUNT_REFRESH_TIMEOUT, ANSWER_BYTES_MAX, BUSY_WAITS, PROBE_TIMEOUT};
use crate::{Addresses, Secret, Terms};

type MakeTls = dyn Fn(&str) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> + Send + Sync;

/// The token routes of one tenant at one control plane.
#[derive(Clone)]
pub struct Exchange {
    pub addresses: Arc<Addresses>,
    pub tenant: String,
    /// How long one request may take.
    pub timeout: Duration,
    /// Makes the TLS configuration for a comma-separated list of URLs. It is called for each request, so that renewed
    /// certificates need no restart.
    pub tls: Arc<MakeTls>,
}

/// Why a request to a token route failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeFailed {
    /// The TLS configuration or the HTTP client could not be made. Nothing was sent.
    #[error("{0}")]
    Client(Box<dyn Error + Send + Sync>),
    #[error("{url}: {failed}")]
    Http {
        url: String,
        failed: Box<HttpFailed>,
    },
    #[error("the control plane's answer holds no token")]
    Malformed,
}

impl ExchangeFailed {
    /// Whether the control plane refused the credential. Every other member would refuse it too.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(self.answer(), Some((401 | 403, _)))
    }

    /// Whether the control plane answered that it cannot serve now, as during an election.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        matches!(self.answer(), Some((429 | 500.., _)))
    }

    pub(super) fn is_unreachable(&self) -> bool {
        matches!(self, Self::Http { failed, .. } if matches!(**failed, HttpFailed::Unreachable(_)))
    }

    fn answer(&self) -> Option<(u16, &ErrorBody)> {
        if let Self::Http { failed, .. } = self
            && let HttpFailed::Refused(status, Some(body)) = &**failed
        {
            return Some((status.as_u16(), body));
        }
        None
    }
}

impl Exchange {
    /// Exchanges an identity provider's token or a service account's key for a Felix token.
    pub async fn exchange(
        &self,
        credential: &Secret,
        audience: Audience,
    ) -> Result<Issued, ExchangeFailed> {
        let body = json!({ "audience": audience.name() });
        issued(
            &self
                .post("exchange", Some(credential), &body, self.timeout)
                .await?,
        )
    }

    /// Redeems a refresh token for a new token and the next refresh token. A service account also shows its key, which
    /// must still be valid. A refusal is final.
    pub(super) async fn refresh(
        &self,
        refresh_token: &Secret,
        key: Option<&Secret>,
        audience: Audience,
    ) -> Result<Issued, ExchangeFailed> {
        let timeout = match key {
            Some(_) => self.timeout.min(ACCOUNT_REFRESH_TIMEOUT),
            None => self.timeout,
        };
        let body = json!({ "refresh_token": refresh_token, "audience": audience.name() });
        issued(&self.post("refresh", key, &body, timeout).await?)
    }

    /// Ends the session of a refresh token.
    pub async fn end(&self, refresh_token: &Secret) -> Result<(), ExchangeFailed> {
        let body = json!({ "refresh_token": refresh_token });
        self.post("revoke", None, &body, self.timeout)
            .await
            .map(drop)
    }

    /// An HTTP client for the control plane.
    pub fn client(&self) -> Result<Client, ExchangeFailed> {
        let urls = self.addresses.known();
        http::client_for(&urls, (self.tls)(&urls).map_err(ExchangeFailed::Client)?)
            .connect_timeout(self.timeout.min(PROBE_TIMEOUT))
            .build()
            .map_err(|error| ExchangeFailed::Client(http::cause(&error).into()))
    }

    async fn post(
        &self,
        route: &str,
        bearer: Option<&Secret>,
        body: &Value,
        timeout: Duration,
    ) -> Result<Vec<u8>, ExchangeFailed> {
        let client = self.client()?;
        let tenant = http::quote(&self.tenant);
        let build = |url: &str| {
            let request = client.post(format!("{url}/v1/tenants/{tenant}/token/{route}"));
            let request = request.json(body).timeout(timeout);
            match bearer {
                Some(bearer) => request.bearer_auth(bearer.reveal()),
                None => request,
            }
        };
        let terms = Terms {
            // A second exchange only opens a second session.
            may_repeat: route == "exchange",
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        let mut waits = BUSY_WAITS.into_iter();
        loop {
            let failed = match self.addresses.send(&client, terms, &build).await {
                (_, Ok((_, answer))) => return Ok(answer),
                (url, Err(failed)) => ExchangeFailed::Http {
                    url,
                    failed: Box::new(failed),
                },
            };
            let is_busy = failed.answer().is_some_and(|(_, body)| body.code == "busy");
            match waits.next().filter(|_| is_busy) {
                Some(wait) => tokio::time::sleep(wait).await,
                None => return Err(failed),
            }
        }
    }
}

impl fmt::Debug for Exchange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Exchange")
            .field("addresses", &self.addresses.given())
            .field("tenant", &self.tenant)
            .finish_non_exhaustive()
    }
}

fn issued(answer: &[u8]) -> Result<Issued, ExchangeFailed> {
    #[derive(Deserialize)]
    struct Answer {
        felix_token: Secret,
        expires_in: u64,
        refresh_token: Option<Secret>,
        refresh_expires_in: Option<u64>,
    }
    // The parser's error could quote a token, so do not show it.
    let answer: Answer = serde_json::from_slice(answer).map_err(|_| ExchangeFailed::Malformed)?;
    let now = now_seconds();
    Ok(Issued {
        token: answer.felix_token,
        issued_at: now,
        expires_at: now.saturating_add(answer.expires_in),
        refresh_token: answer.refresh_token,
        refresh_expires_at: answer
            .refresh_expires_in
            .map(|seconds| now.saturating_add(seconds)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_times_come_from_the_local_clock() {
        let before = now_seconds();
        let answer = br#"{"felix_token": "t", "expires_in": 900, "refresh_token": "r"}"#;
        let token = issued(answer).expect("a token");
        assert!(token.issued_at >= before);
        assert_eq!(token.expires_at - token.issued_at, 900);
        assert_eq!(token.refresh_token, Some("r".into()));
    }

    #[test]
    fn an_invalid_answer_is_not_quoted_in_the_error() {
        let failure = issued(br#"{"felix_token": "sesame", "expires_in": "sesame"}"#).unwrap_err();
        assert!(!format!("{failure} {failure:?}").contains("sesame"));
    }
}
