//! Makes one HTTP call to the control plane and classifies its failures.

use std::sync::Arc;

use felix_meta::http::CatalogueSnapshot;
use reqwest::{RequestBuilder, StatusCode, Url};
use serde::de::DeserializeOwned;

use crate::Addresses;
use crate::http::{self, HttpFailed};
use crate::limits::{CONNECT_TIMEOUT, PROBE_TIMEOUT};
use crate::route::{Request, Route};
use crate::token::TokenSource;
use crate::trust::Trust;

/// Why an address cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEndpoint {
    /// It is not a URL.
    #[error("`{url}` is not a URL: {detail}")]
    NotAUrl {
        /// The given URL.
        url: String,
        /// The cause.
        detail: String,
    },
    /// Its scheme is neither `http` nor `https`.
    #[error("`{url}` has scheme `{scheme}`; use http or https")]
    Scheme {
        /// The given URL.
        url: String,
        /// Its scheme.
        scheme: String,
    },
    /// It is an `https` URL, but no trusted roots were given.
    #[error("`{url}` is https, so a file of trusted roots is needed (controlplane_ca)")]
    NoRoots {
        /// The given URL.
        url: String,
    },
    /// The trusted roots cannot be used.
    #[error("the trusted roots cannot be used: {detail}")]
    BadRoots {
        /// The cause.
        detail: String,
    },
    /// The client certificate cannot be used.
    #[error("the client certificate and its key cannot be used: {detail}")]
    BadIdentity {
        /// The cause.
        detail: String,
    },
    /// It carries a user name or a password, which would end up in logs.
    #[error("the URL carries credentials; give the token separately")]
    Credentials,
    /// The HTTP client could not be built.
    #[error("the HTTP client could not be created: {detail}")]
    Client {
        /// The cause.
        detail: String,
    },
}

/// Whether a call that failed may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The call was not carried out. Repeat it after a pause.
    Safe,
    /// The call may have been carried out. Check the state before repeating it.
    LookFirst,
    /// Repeating it gives the same answer.
    Useless,
}

/// Why a call gave no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallFailed {
    /// The control plane could not be reached; nothing was sent.
    #[error("control plane {url} cannot be reached: {detail}")]
    Unreachable {
        /// The control plane's address.
        url: String,
        /// The cause.
        detail: String,
    },
    /// The request was sent and no answer came, so it may or may not have been carried out.
    #[error("control plane {url} did not answer: {detail}; the change may have been made")]
    NoAnswer {
        /// The control plane's address.
        url: String,
        /// The cause.
        detail: String,
    },
    /// The control plane refused.
    #[error("{message} ({code})")]
    Refused {
        /// HTTP status.
        status: u16,
        /// The code of the error body.
        code: String,
        /// The message of the error body.
        message: String,
    },
    /// The answer does not look like a control plane's.
    #[error("{url} did not answer like a control plane: {detail}")]
    Malformed {
        /// The control plane's address.
        url: String,
        /// The cause.
        detail: String,
    },
    /// The token could not be read from its file.
    #[error("the token file {path} cannot be read: {detail}")]
    TokenFile {
        /// The file.
        path: String,
        /// The cause.
        detail: String,
    },
}

impl CallFailed {
    /// Whether the call may be repeated.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Unreachable { .. } => Retry::Safe,
            Self::NoAnswer { .. } => Retry::LookFirst,
            Self::Refused { code, .. } if code == "busy" || code == "too_many_attempts" => {
                Retry::Safe
            }
            Self::Refused { status, .. } if *status >= 500 => Retry::LookFirst,
            Self::Refused { .. } | Self::Malformed { .. } | Self::TokenFile { .. } => {
                Retry::Useless
            }
        }
    }

    /// Whether the control plane answered `not_found`.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, code, .. } if code == "not_found")
    }
}

/// Sends requests to one control plane.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    urls: String,
    addresses: Arc<Addresses>,
    client: reqwest::Client,
    token: TokenSource,
    trust: Arc<Trust>,
    /// Whether the reason of a refusal, if it has one, is reported in place of its code.
    pub(crate) prefers_reasons: bool,
}

fn check_url(url: &str, trust: &Trust) -> Result<String, BadEndpoint> {
    let base = Url::parse(url).map_err(|error| BadEndpoint::NotAUrl {
        url: url.to_owned(),
        detail: error.to_string(),
    })?;
    match (base.scheme(), &trust.roots) {
        ("http", _) | ("https", Some(_)) => {}
        ("https", None) => {
            return Err(BadEndpoint::NoRoots {
                url: url.to_owned(),
            });
        }
        (scheme, _) => {
            let scheme = scheme.to_owned();
            return Err(BadEndpoint::Scheme {
                url: url.to_owned(),
                scheme,
            });
        }
    }
    if !base.username().is_empty() || base.password().is_some() {
        return Err(BadEndpoint::Credentials);
    }
    Ok(base.into())
}

fn locate(base: &str, target: &str) -> String {
    let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
    // URL parsing resolves `.` and `..`, so such a name would select another route.
    let parts = path.split('/').filter(|part| !matches!(*part, "." | ".."));
    format!("{base}{}{query}", parts.collect::<Vec<_>>().join("/"))
}

impl Caller {
    pub(crate) fn new(urls: &str, token: TokenSource, trust: &Trust) -> Result<Self, BadEndpoint> {
        let urls = Addresses::split(urls).map(|url| check_url(url, trust));
        let urls = urls.collect::<Result<Vec<_>, _>>()?.join(",");
        let client = http::client(trust.config()?)
            .connect_timeout(CONNECT_TIMEOUT)
            .no_proxy()
            .build()
            .map_err(|error| BadEndpoint::Client {
                detail: http::cause(&error),
            })?;
        Ok(Self {
            addresses: Addresses::of(&urls),
            urls,
            client,
            token,
            trust: Arc::new(trust.clone()),
            prefers_reasons: false,
        })
    }

    /// Returns a caller with its own connection pool, for use on another runtime. A connection is driven by the runtime
    /// that opened it.
    pub(crate) fn with_own_connections(&self) -> Result<Self, BadEndpoint> {
        Self::new(self.url(), self.token.clone(), &self.trust)
    }

    pub(crate) fn url(&self) -> &str {
        &self.urls
    }

    pub(crate) fn learn_addresses(&self, token: &str) {
        self.addresses.learn(&self.client, token);
    }

    pub(crate) fn leave_address(&self) {
        self.addresses.leave(&self.client);
    }

    pub(crate) const fn token(&self) -> &TokenSource {
        &self.token
    }

    /// Returns a caller that shares these connections but uses another token.
    pub(crate) fn with_token(&self, token: TokenSource) -> Self {
        Self {
            token,
            ..self.clone()
        }
    }

    /// Sends a request and parses the JSON of a successful answer.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<(StatusCode, T), CallFailed> {
        let (status, bytes) = self.send(request).await?;
        let body =
            serde_json::from_slice(&bytes).map_err(|error| self.malformed(error.to_string()))?;
        Ok((status, body))
    }

    pub(crate) async fn read<T: DeserializeOwned>(&self, route: Route<T>) -> Result<T, CallFailed> {
        let (_, body) = self.call(route.request).await?;
        Ok(body)
    }

    pub(crate) async fn read_snapshot(
        &self,
        route: Route<CatalogueSnapshot>,
    ) -> Result<CatalogueSnapshot, CallFailed> {
        let (_, body) = self.send(route.request).await?;
        self.parse_snapshot(&body)
    }

    /// Parses a snapshot. This is a separate function because the parser is large. Inside an `async fn`, it would be
    /// compiled in every crate that awaits that function.
    #[inline(never)]
    fn parse_snapshot(&self, bytes: &[u8]) -> Result<CatalogueSnapshot, CallFailed> {
        serde_json::from_slice(bytes).map_err(|error| self.malformed(error.to_string()))
    }

    /// Sends a request and ignores the body of a successful answer.
    pub(crate) async fn send_only<T>(&self, route: Route<T>) -> Result<(), CallFailed> {
        self.send(route.request).await.map(|_| ())
    }

    /// Sends a request in the background to each address that is not in use, and ignores the outcomes.
    pub(crate) fn copy_to_others(&self, request: &Request) {
        let Ok(token) = self.token.read() else {
            return;
        };
        for base in self.addresses.for_copies() {
            // Wait long, because the control plane takes an abandoned heartbeat for a sign that its broker has died.
            let copy = self
                .build(&base, request, token.as_deref())
                .timeout(PROBE_TIMEOUT);
            tokio::spawn(http::send(copy, request.answer_bytes_max));
        }
    }

    pub(crate) fn read_token(&self) -> Result<Option<Arc<str>>, CallFailed> {
        let token = self.token.read();
        token.map_err(|(path, error)| CallFailed::TokenFile {
            path: path.display().to_string(),
            detail: error.to_string(),
        })
    }

    async fn send(&self, request: Request) -> Result<(StatusCode, Vec<u8>), CallFailed> {
        let token = self.read_token()?;
        let build = |base: &str| self.build(base, &request, token.as_deref());
        let (url, sent) = self
            .addresses
            .send(&self.client, request.terms(), &build)
            .await;
        if let (Ok(_), Some(token), false) = (&sent, &token, request.is_exchange()) {
            self.learn_addresses(token);
        }
        if let Err(HttpFailed::Refused(StatusCode::UNAUTHORIZED, _)) = &sent
            && let (TokenSource::Held(held), Some(token)) = (&self.token, &token)
        {
            held.refused(token);
        }
        sent.map_err(|failed| self.failure(url, failed, request.answer_bytes_max))
    }

    fn build(&self, base: &str, request: &Request, token: Option<&str>) -> RequestBuilder {
        let url = locate(base, &request.target);
        let mut builder = self.client.request(request.method.clone(), url);
        if let Some(token) = token {
            builder = builder.bearer_auth(token);
        }
        if let Some((name, value)) = &request.header {
            builder = builder.header(*name, &**value);
        }
        if let Some(body) = &request.body {
            builder = builder.json(body);
        }
        builder.timeout(request.timeout)
    }

    fn failure(&self, url: String, failed: HttpFailed, limit: usize) -> CallFailed {
        match failed {
            HttpFailed::Invalid(detail) | HttpFailed::Unreachable(detail) => {
                CallFailed::Unreachable { url, detail }
            }
            HttpFailed::Certificate { detail, .. } => {
                let detail = format!(
                    "{detail}; the server requires a client certificate from an authority that it trusts"
                );
                CallFailed::Unreachable { url, detail }
            }
            HttpFailed::NoAnswer(detail) => CallFailed::NoAnswer { url, detail },
            HttpFailed::TooLarge => {
                self.malformed(format!("the answer has more than {limit} bytes"))
            }
            HttpFailed::Refused(status, Some(body)) => CallFailed::Refused {
                status: status.as_u16(),
                code: body
                    .reason
                    .filter(|_| self.prefers_reasons)
                    .unwrap_or(body.code),
                message: body.message,
            },
            HttpFailed::Refused(status, None) if matches!(status.as_u16(), 502..=504) => {
                CallFailed::Refused {
                    status: status.as_u16(),
                    code: "unavailable".to_owned(),
                    message: format!("a proxy in front of the control plane answered {status}"),
                }
            }
            HttpFailed::Refused(status, None) => {
                self.malformed(format!("status {status} without an error body"))
            }
        }
    }

    fn malformed(&self, detail: String) -> CallFailed {
        let url = self.urls.clone();
        CallFailed::Malformed { url, detail }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_cannot_be_used_is_refused_with_its_reason() {
        let refused = |url| Caller::new(url, TokenSource::None, &Trust::default()).unwrap_err();
        assert!(matches!(refused("localhost"), BadEndpoint::NotAUrl { .. }));
        assert!(matches!(
            refused("ftp://localhost"),
            BadEndpoint::Scheme { .. }
        ));
        assert_eq!(
            refused("http://me:secret@localhost"),
            BadEndpoint::Credentials
        );
        assert!(matches!(
            refused("https://localhost"),
            BadEndpoint::NoRoots { .. }
        ));
    }

    #[test]
    fn https_needs_roots_that_are_certificates() {
        let with =
            |roots: &[u8]| Caller::new("https://cp", TokenSource::None, &Trust::roots(Some(roots)));
        assert!(matches!(
            with(b"no pem").unwrap_err(),
            BadEndpoint::BadRoots { .. }
        ));
        let own = rcgen::generate_simple_self_signed(["cp".to_owned()]).unwrap();
        assert!(with(own.cert.pem().as_bytes()).is_ok());
    }

    #[test]
    fn a_busy_server_is_safe_to_retry_but_a_server_fault_is_not() {
        let refused = |status, code: &str| CallFailed::Refused {
            status,
            code: code.into(),
            message: String::new(),
        };
        assert_eq!(refused(503, "busy").retry(), Retry::Safe);
        assert_eq!(refused(429, "too_many_attempts").retry(), Retry::Safe);
        assert_eq!(refused(503, "unavailable").retry(), Retry::LookFirst);
        assert_eq!(refused(409, "conflict").retry(), Retry::Useless);
    }

    #[test]
    fn dot_segments_cannot_escape_the_base_path() {
        let url = locate("http://cp/felix", "/v1/a%2Fb/../c?since=1");
        assert_eq!(url.as_str(), "http://cp/felix/v1/a%2Fb/c?since=1");
    }

    #[tokio::test]
    async fn a_closed_port_is_unreachable() {
        let free = std::net::TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap();
        let caller = Caller::new(
            &format!("http://{free}"),
            TokenSource::None,
            &Trust::default(),
        )
        .unwrap();
        let failed = caller.send_only(crate::routes::ready()).await.unwrap_err();
        assert!(matches!(failed, CallFailed::Unreachable { .. }), "{failed}");
        assert_eq!(failed.retry(), Retry::Safe);
    }
}
