//! Sends requests to the control plane, and turns failures into messages and exit codes.

use std::sync::Arc;
use std::time::Duration;

use felix_connect::limits::BUSY_WAITS;
use felix_controlplane_client::Addresses;
use felix_controlplane_client::http::{self, ErrorBody, HttpFailed};
use felix_controlplane_client::limits::ANSWER_BYTES_MAX;
use felix_controlplane_client::routes::{Request, Route};
use felix_meta::http::Page;
use reqwest::header::{HeaderName, HeaderValue};
use reqwest::{Client, Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::credentials::Source;
use crate::exit::{Exit, Failure, PRINCIPAL_ID, REASON};
use crate::secret::Secret;
use crate::trust::{self, Tls};

/// The most pages that one listing reads, in case a server never stops returning a cursor.
const PAGES_MAX: u32 = 10_000;

/// A client for the control plane or another Felix HTTP listener, with its credential.
#[derive(Clone, Debug)]
pub struct Api {
    http: Client,
    addresses: Arc<Addresses>,
    token: Option<Secret>,
    renewal: Option<Arc<Source>>,
    header: Option<(HeaderName, HeaderValue)>,
    who: &'static str,
}

/// The result of a create request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Created {
    /// The server created the item.
    New,
    /// The item already existed with the same settings.
    Unchanged,
}

impl Created {
    /// Returns the words that report this result to the user, such as the "is created" in "stream orders is created".
    pub(crate) const fn outcome(self) -> &'static str {
        match self {
            Self::New => "is created",
            Self::Unchanged => "already exists with these settings",
        }
    }
}

impl Api {
    /// Creates a client for `url`, which may be a comma-separated list. `who` names the server in messages, and
    /// `tls` applies to `https` addresses. This does not connect yet.
    ///
    /// # Errors
    /// When an address is not an HTTP or HTTPS URL.
    pub fn new(
        url: &str,
        token: Option<Secret>,
        tls: &Tls,
        timeout: Duration,
        who: &'static str,
    ) -> Result<Self, Failure> {
        Self::check_urls(url, who)?;
        let http = http::client_for(url, trust::client_config(url, tls)?)
            .connect_timeout(timeout.min(Duration::from_secs(5)))
            .timeout(timeout)
            .build()
            .map_err(|error| Failure::failed(format!("cannot create the HTTP client: {error}")))?;
        Ok(Self {
            http,
            addresses: Addresses::of(url),
            token,
            renewal: None,
            header: None,
            who,
        })
    }

    pub(crate) fn check_urls(urls: &str, who: &str) -> Result<(), Failure> {
        let is_invalid = |url: &&str| !url.starts_with("http://") && !url.starts_with("https://");
        if let Some(url) = Addresses::split(urls).find(is_invalid) {
            return Err(Failure::usage(format!(
                "{url:?} is not a valid address for {who}; write it as http://127.0.0.1:8443"
            )));
        }
        Ok(())
    }

    /// Makes the client get a new token from `source` if the server refuses its current token. A new token can help if
    /// the old signing key was retired, or if the session has gained roles since the old token was issued.
    #[must_use]
    pub fn renewed_by(mut self, source: Arc<Source>) -> Self {
        self.renewal = Some(source);
        self
    }

    /// Makes the client send the same token as `other`, and renew it in the same way.
    #[must_use]
    pub(crate) fn with_credential_of(mut self, other: &Self) -> Self {
        self.token.clone_from(&other.token);
        self.renewal.clone_from(&other.renewal);
        self
    }

    /// Adds a header to every request.
    ///
    /// # Errors
    /// When the value is not valid in a header.
    pub fn with_header(mut self, name: &'static str, value: &str) -> Result<Self, Failure> {
        let mut value = HeaderValue::from_str(value).map_err(|_| {
            Failure::usage(format!(
                "the value for {name} is not valid in an HTTP header"
            ))
        })?;
        value.set_sensitive(true);
        self.header = Some((HeaderName::from_static(name), value));
        Ok(self)
    }

    /// Sends a request and returns its answer as JSON. To look into the answer, use [`Self::fetch`].
    pub(crate) async fn call<T>(&self, route: Route<T>) -> Result<Value, Failure> {
        let (_, body) = self.send(&route.request).await?;
        Ok(body)
    }

    /// Sends a request and returns its answer as the route's type.
    pub(crate) async fn fetch<T: DeserializeOwned>(&self, route: Route<T>) -> Result<T, Failure> {
        self.parse(self.call(route).await?)
    }

    /// Like [`Self::fetch`], for an answer that holds a secret. The error does not quote the answer.
    pub(crate) async fn fetch_secret<T: DeserializeOwned>(
        &self,
        route: Route<T>,
        secret: &str,
    ) -> Result<T, Failure> {
        let answer = serde_json::from_value(self.call(route).await?);
        answer.map_err(|_| Failure::failed(format!("the answer of {} holds no {secret}", self.who)))
    }

    /// Reads a listing to its end, page by page.
    pub(crate) async fn fetch_all<T: DeserializeOwned>(
        &self,
        route: Route<Page<T>>,
    ) -> Result<Vec<T>, Failure> {
        let mut items = Vec::new();
        let mut request = route.request.page(None);
        for _ in 0..PAGES_MAX {
            let (_, answer) = self.send(&request).await?;
            let page: Page<T> = self.parse(answer)?;
            items.extend(page.items);
            match page.next_cursor {
                None => return Ok(items),
                Some(cursor) => request = route.request.page(Some(&cursor)),
            }
        }
        let message = format!("the listing of {} has too many pages", route.request.target);
        Err(Failure::failed(message))
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, answer: Value) -> Result<T, Failure> {
        serde_json::from_value(answer).map_err(|error| {
            Failure::failed(format!(
                "the answer of {} cannot be read: {error}",
                self.who
            ))
            .with_hint("check its address, and that felixctl is not older than it")
        })
    }

    /// Like [`Self::make`], with an item of the route's type.
    pub(crate) async fn fetch_made<T: DeserializeOwned>(
        &self,
        route: Route<T>,
    ) -> Result<(Created, T), Failure> {
        let (created, answer) = self.make(route).await?;
        Ok((created, self.parse(answer)?))
    }

    /// Sends a create request. If an identical item exists, the server returns that item.
    pub(crate) async fn make<T>(&self, route: Route<T>) -> Result<(Created, Value), Failure> {
        Ok(match self.send(&route.request).await? {
            (StatusCode::CREATED, answer) => (Created::New, answer),
            (_, answer) => (Created::Unchanged, answer),
        })
    }

    async fn send(&self, request: &Request) -> Result<(StatusCode, Value), Failure> {
        // Refuse `.` and `..` as names. URL parsing would resolve them, and the request would reach another route.
        let path = request.target.split('?').next().unwrap_or_default();
        if let Some(name) = path.split('/').find(|part| matches!(*part, "." | "..")) {
            return Err(Failure::usage(format!("{name:?} is not a valid name")));
        }
        let mut waits = BUSY_WAITS.into_iter();
        let mut token = self.token.clone();
        let mut renewal = self.renewal.as_ref();
        loop {
            let failure = match self.send_once(request, token.as_ref()).await {
                Err(failure) => failure,
                answer => return answer,
            };
            match failure.code.as_deref() {
                Some("busy") => match waits.next() {
                    Some(wait) => tokio::time::sleep(wait).await,
                    None => return Err(failure),
                },
                // The server checks the credential before it changes anything, so a retry is safe.
                Some("unauthorized" | "revoked" | "forbidden") => match renewal.take() {
                    Some(source) => match Box::pin(source.next_token()).await {
                        Ok(another) if Some(&another) != token.as_ref() => token = Some(another),
                        _ => return Err(failure),
                    },
                    None => return Err(failure),
                },
                _ => return Err(failure),
            }
        }
    }

    async fn send_once(
        &self,
        wanted: &Request,
        token: Option<&Secret>,
    ) -> Result<(StatusCode, Value), Failure> {
        let writes = wanted.method != Method::GET;
        let build = |url: &str| {
            let url = format!("{url}{}", wanted.target);
            let mut request = self.http.request(wanted.method.clone(), url);
            if let Some(token) = token {
                request = request.bearer_auth(token.reveal());
            }
            if let Some((name, value)) = &self.header {
                request = request.header(name.clone(), value.clone());
            }
            if let Some(body) = &wanted.body {
                request = request.json(body);
            }
            request
        };
        let (url, sent) = self
            .addresses
            .send(&self.http, wanted.terms(), &build)
            .await;
        let (status, bytes) =
            sent.map_err(|failed| Self::failure(self.who, &url, failed, writes))?;
        if bytes.is_empty() {
            return Ok((status, Value::Null));
        }
        let value = serde_json::from_slice(&bytes).map_err(|error| {
            Failure::failed(format!("{} answered with invalid JSON: {error}", self.who))
        })?;
        Ok((status, value))
    }

    /// Converts an HTTP failure. The outcome is reported as unknown only for a write that may have reached the server.
    pub(crate) fn failure(who: &str, url: &str, failed: HttpFailed, writes: bool) -> Failure {
        match failed {
            HttpFailed::Refused(status, body) => Self::refused(who, status, body, writes),
            HttpFailed::Certificate { code, detail } => {
                let message =
                    format!("{who} refused this client during the TLS handshake: {detail}");
                let failure = Failure::new(Exit::Refused, message);
                failure.with_code(code).with_hint(CERTIFICATE_HINT)
            }
            HttpFailed::Unreachable(why) => {
                let message = format!("{who} at {url} cannot be reached: {why}");
                let hint = unreachable_hint(&message);
                Failure::new(Exit::Unavailable, message).with_hint(hint)
            }
            HttpFailed::Invalid(why) => {
                Failure::usage(format!("cannot send a request to {who} at {url}: {why}"))
            }
            HttpFailed::NoAnswer(why) if writes => {
                let message = format!("{who} did not answer; the change may have been made: {why}");
                Failure::new(Exit::OutcomeUnknown, message)
            }
            HttpFailed::NoAnswer(why) => {
                Failure::new(Exit::Unavailable, format!("{who} did not answer: {why}"))
            }
            HttpFailed::TooLarge => Failure::failed(format!(
                "{who} answered with more than {ANSWER_BYTES_MAX} bytes; check its address"
            )),
        }
    }

    fn refused(who: &str, status: StatusCode, body: Option<ErrorBody>, writes: bool) -> Failure {
        let unavailable = body.as_ref().is_some_and(|body| body.code == "unavailable");
        let exit = match status.as_u16() {
            503 if unavailable && writes => Exit::OutcomeUnknown,
            400 | 422 => Exit::Usage,
            401 | 403 => Exit::Refused,
            404 => Exit::NotFound,
            409 if body
                .as_ref()
                .is_some_and(|body| body.code == "quota_exceeded") =>
            {
                Exit::Refused
            }
            409 => Exit::Conflict,
            408 | 429 | 502..=504 => Exit::Unavailable,
            _ => Exit::Failed,
        };
        let mut failure = Failure::new(exit, format!("{who} answered {status}"));
        if let Some(body) = body {
            let message = format!("{who} says: {}", body.message);
            failure = Failure::new(exit, message).with_code(body.code);
            if let Some(reason) = &body.reason {
                failure = failure.with_detail(REASON, reason.as_str());
            }
            if let Some(principal) = &body.principal_id {
                failure = failure.with_detail(PRINCIPAL_ID, principal.as_str());
            }
        }
        if status == StatusCode::UNAUTHORIZED {
            // The control plane checks the credential before the tenant, so an unknown tenant looks like a bad
            // token.
            failure = failure.with_hint(
                "the token is wrong or expired, or the tenant does not exist; \
                 `felixctl token decode` shows its claims",
            );
        }
        failure
    }
}

/// The hint for when no server answers.
pub(crate) const UNREACHABLE_HINT: &str = "is it running? `felixctl dev` starts a node; `felixctl context show` lists the addresses in use";

/// Chooses the hint for a failed connection. QUIC and HTTP libraries pass the TLS library's error on only as text.
pub(crate) fn unreachable_hint(reason: &str) -> &'static str {
    if reason.contains("UnknownIssuer") || reason.contains("BadSignature") {
        "its certificate authority is not trusted; give --ca-file, or run `felixctl credentials renew FILE` with a working context, such as the one on a control plane member"
    } else if reason.contains("not valid for name") {
        "use an address that is in the server's certificate"
    } else {
        UNREACHABLE_HINT
    }
}

/// The hint for when a server refuses the client certificate.
pub(crate) const CERTIFICATE_HINT: &str =
    "give --client-cert-file and --client-key-file, signed by an authority that the server trusts";

#[cfg(test)]
mod tests {
    use super::*;
    use felix_controlplane_client::routes;

    fn api() -> Api {
        let timeout = Duration::from_secs(1);
        Api::new(
            "http://127.0.0.1:9/",
            None,
            &Tls::default(),
            timeout,
            "the control plane",
        )
        .expect("an api")
    }

    #[test]
    fn a_refusal_keeps_its_code_and_chooses_the_exit_status() {
        let table = [
            (400, "validation_error", false, Exit::Usage),
            (401, "unauthorized", false, Exit::Refused),
            (403, "forbidden", false, Exit::Refused),
            (404, "not_found", false, Exit::NotFound),
            (409, "conflict", true, Exit::Conflict),
            (500, "internal", true, Exit::Failed),
            (503, "busy", true, Exit::Unavailable),
            (503, "unavailable", true, Exit::OutcomeUnknown),
            (503, "unavailable", false, Exit::Unavailable),
            (503, "upgrade_in_progress", true, Exit::Unavailable),
        ];
        for (status, code, writes, exit) in table {
            let refusal = ErrorBody {
                reason: None,
                code: code.into(),
                message: "no".into(),
                principal_id: None,
            };
            let status = StatusCode::from_u16(status).expect("a status");
            let failure = Api::refused("the control plane", status, Some(refusal), writes);
            assert_eq!(failure.exit, exit, "{status} {code}");
            assert_eq!(failure.code.as_deref(), Some(code));
        }
    }

    #[test]
    fn an_error_without_a_felix_body_still_gets_an_exit_status() {
        let failure = Api::refused("the control plane", StatusCode::BAD_GATEWAY, None, true);
        assert_eq!(failure.exit, Exit::Unavailable);
        assert_eq!(
            failure.message,
            "the control plane answered 502 Bad Gateway"
        );
    }

    #[test]
    fn an_address_without_a_scheme_is_refused_before_anything_is_sent() {
        let refused = Api::new(
            "127.0.0.1:8443",
            None,
            &Tls::default(),
            Duration::from_secs(1),
            "the control plane",
        );
        assert_eq!(refused.expect_err("no scheme").exit, Exit::Usage);
    }

    #[tokio::test]
    async fn a_write_to_a_closed_port_is_reported_as_unavailable() {
        let failure = api()
            .call(routes::delete_tenant("x"))
            .await
            .expect_err("the port is closed");
        assert_eq!(failure.exit, Exit::Unavailable);
    }
}
