//! Signs users in at the gateway, for pages that should hold no token. It uses the authorization code flow
//! with PKCE, state and nonce, and then sets a cookie. The provider's tokens never leave this process.
//!
//! `GET /auth/login?return_to=PATH` · `GET /auth/callback` · `POST /auth/logout` · `GET /auth/logout/continue` ·
//! `GET /auth/logout/done` · `GET /auth/session`

mod callback;
mod cookie;
mod leaving;
mod login;
mod logout;
mod pending;
mod return_to;
mod session;
mod store;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{ConnectInfo, FromRef};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, LOCATION, REFERRER_POLICY, SET_COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use felix_login::Provider;
use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::CertificateDer;

use crate::address::RequestOrigin;
use crate::identity::Secret;
use crate::origin::Origins;

use leaving::Leaving;
use pending::Pending;

pub(crate) use store::{Session, SessionId, Sessions};

/// The time limit for one call to the provider.
const CALL_TIME: Duration = Duration::from_secs(5);

/// The settings of [`SignIn`].
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) issuer: String,
    pub(crate) client_id: String,
    pub(crate) client_secret: Option<Secret>,
    /// The scopes, separated by spaces.
    pub(crate) scopes: String,
    /// Roots that are trusted for the provider, in addition to the system's.
    pub(crate) provider_roots: Vec<CertificateDer<'static>>,
    pub(crate) origins: Origins,
    pub(crate) trusted_proxies: usize,
}

/// Signs users in through the identity provider.
#[derive(Debug)]
pub(crate) struct SignIn {
    provider: Arc<Provider>,
    pending: Mutex<Pending>,
    leaving: Mutex<Leaving>,
    sessions: Arc<Sessions>,
    origins: Origins,
    trusted_proxies: usize,
}

impl SignIn {
    /// Creates the service without making any request.
    ///
    /// # Errors
    /// When no HTTP client can be made.
    pub(crate) fn new(settings: Settings) -> Result<Self, reqwest::Error> {
        let others = settings
            .scopes
            .split_whitespace()
            .filter(|scope| *scope != "openid");
        let client = felix_login::Settings {
            issuer: settings.issuer,
            client_id: settings.client_id,
            client_secret: settings.client_secret,
            scopes: others.fold("openid".to_owned(), |all, scope| all + " " + scope),
            audience: None,
            native: false,
        };
        let provider = Provider::new(client, http_client(settings.provider_roots)?);
        Ok(Self {
            provider: Arc::new(provider),
            pending: Mutex::default(),
            leaving: Mutex::default(),
            sessions: Arc::default(),
            origins: settings.origins,
            trusted_proxies: settings.trusted_proxies,
        })
    }

    /// The store of sign-ins, in which a request's session cookie is looked up.
    pub(crate) fn sessions(&self) -> Arc<Sessions> {
        Arc::clone(&self.sessions)
    }

    /// Ends a sign-in. Keeps its ID token for a while, because the page may go on to sign out at the provider.
    pub(crate) fn end(&self, id: &SessionId) {
        // The lock is taken first, so that a concurrent request to sign out finds the token.
        let mut leaving = self.leaving();
        if let Some(hint) = self.sessions.end(id).filter(|_| self.provider.signs_out()) {
            leaving.begin(id.secret(), hint, Instant::now());
        }
    }

    fn seen(&self, request: &Parts) -> RequestOrigin {
        let peer = request.extensions.get::<ConnectInfo<SocketAddr>>();
        let peer = peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.0.ip());
        RequestOrigin::read(&request.headers, peer, self.trusted_proxies)
    }

    fn pending(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock()
    }

    fn leaving(&self) -> MutexGuard<'_, Leaving> {
        self.leaving.lock()
    }
}

/// An HTTP client that trusts the system's root certificates and `roots`. It follows no redirects and uses no proxy.
fn http_client(roots: Vec<CertificateDer<'static>>) -> Result<reqwest::Client, reqwest::Error> {
    let mut store = rustls::RootCertStore::empty();
    store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    store.add_parsable_certificates(roots);
    let mut builder = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .timeout(CALL_TIME);
    if let Ok(tls) = felix_process::tls::client_config(store, None) {
        builder = builder.tls_backend_preconfigured(tls);
    }
    builder.build()
}

/// The routes under `/auth`.
pub(crate) fn routes<S>() -> Router<S>
where
    S: Clone + Send + Sync + 'static,
    Arc<SignIn>: FromRef<S>,
{
    Router::new()
        .route("/auth/login", get(login::login))
        .route("/auth/callback", get(callback::callback))
        .route("/auth/logout", post(logout::logout))
        .route(logout::CONTINUE, get(logout::proceed))
        .route(logout::DONE, get(logout::done))
        .route("/auth/session", get(session::session))
}

/// The session id in a request's cookie. Before acting on it, the caller must check that the request comes
/// from an allowed origin.
pub(crate) fn session_of(headers: &HeaderMap) -> Option<SessionId> {
    session_cookie(headers).filter(|_| !cookie::is_signed_out(headers))
}

/// The session id in a request's cookie, even if the page has signed out.
fn session_cookie(headers: &HeaderMap) -> Option<SessionId> {
    cookie::read(headers, cookie::SESSION).map(SessionId::new)
}

/// Opens a sign-in for a test, as a finished login would.
#[cfg(test)]
pub(crate) fn opened(
    sessions: &Sessions,
    issuer: &str,
    subject: &str,
    id_token: Secret,
    refresh_token: Option<Secret>,
) -> SessionId {
    let client = felix_login::Settings {
        issuer: issuer.to_owned(),
        client_id: crate::stub::provider::CLIENT.to_owned(),
        client_secret: None,
        scopes: "openid".to_owned(),
        audience: None,
        native: false,
    };
    let provider = Provider::new(client, http_client(Vec::new()).unwrap());
    let user = felix_login::User {
        id_token,
        subject: subject.to_owned(),
        name: None,
    };
    SessionId::new(
        sessions
            .open(user, refresh_token, Arc::new(provider))
            .unwrap(),
    )
}

/// Builds a plain-text response with headers that disable caching and the referrer.
fn answer(status: StatusCode, text: &str) -> Response {
    let mut response = (status, text.to_owned()).into_response();
    let headers = response.headers_mut();
    let plain = HeaderValue::from_static("text/plain; charset=utf-8");
    headers.insert(CONTENT_TYPE, plain);
    guard(headers);
    response
}

/// Builds a redirect to `to` that also sets `cookies`.
fn go(to: &str, cookies: &[String]) -> Response {
    let Ok(to) = HeaderValue::from_str(to) else {
        return answer(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the redirect address is invalid\n",
        );
    };
    let mut response = StatusCode::SEE_OTHER.into_response();
    response.headers_mut().insert(LOCATION, to);
    store(&mut response, cookies);
    guard(response.headers_mut());
    response
}

fn store(response: &mut Response, cookies: &[String]) {
    for cookie in cookies {
        if let Ok(cookie) = HeaderValue::from_str(cookie) {
            response.headers_mut().append(SET_COOKIE, cookie);
        }
    }
}

fn guard(headers: &mut HeaderMap) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
}

/// Returns the value of a query parameter. Fails if the parameter appears more than once.
fn field(request: &Parts, name: &str) -> Result<Option<String>, Response> {
    let query = request.uri.query().unwrap_or_default();
    let pairs = felix_login::url::form_urlencoded::parse(query.as_bytes());
    let mut found = pairs.filter(|(key, _)| key == name);
    match (found.next(), found.next()) {
        (None, _) => Ok(None),
        (Some((_, value)), None) => Ok(Some(value.into_owned())),
        (Some(_), Some(_)) => Err(answer(
            StatusCode::BAD_REQUEST,
            &format!("`{name}` was given twice\n"),
        )),
    }
}
