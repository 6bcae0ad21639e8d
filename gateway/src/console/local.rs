//! Guards the console that felixctl serves on loopback with its user's credentials.
//!
//! Other users of the machine can reach the port, so every API request needs an access key. felixctl
//! prints a one-time link, and the first browser to open it exchanges the link's secret for the key.
//!
//! The page sends the key in a header, not in a cookie. Cookies ignore ports, so a cookie would also be sent to
//! other users' servers on 127.0.0.1.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Json;
use axum::extract::{Request, State};
use axum::http::header::HOST;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use felix_client::{Builder, TokenSource};
use felix_controlplane_client::Api;
use felix_model::Remedy;
use serde::Serialize;
use utoipa::ToSchema;

use super::caller::bearer;
use super::refusal::Refusal;
use super::users::User;
use crate::app::App;
use crate::identity::Secret;

/// The user that a local console acts as.
#[derive(Debug)]
pub struct LocalUser {
    pub tenant: String,
    /// The namespace that the console shows when it opens.
    pub namespace: String,
    /// Connects to the brokers.
    pub client: Builder,
    /// Tokens for the brokers.
    pub tokens: TokenSource,
    /// A control plane client and its token source, if the user has control plane credentials.
    pub controlplane: Option<(Api, TokenSource)>,
    /// Whether the console may change anything.
    pub writes: bool,
    /// The secret in the link, `/console/#link=SECRET`. It works once.
    pub link_secret: Secret,
    /// The access key that the browser gets in exchange for the link's secret.
    pub key: Secret,
}

/// A local console's user and secrets.
#[derive(Debug)]
pub(crate) struct LocalConsole {
    user: Arc<LocalUser>,
    person: Arc<User>,
    port: u16,
    is_link_used: AtomicBool,
}

impl LocalConsole {
    pub(crate) fn new(user: LocalUser, address: SocketAddr) -> Self {
        let user = Arc::new(user);
        Self {
            person: Arc::new(User::local(Arc::clone(&user))),
            user,
            port: address.port(),
            is_link_used: AtomicBool::new(false),
        }
    }

    /// Returns the local user if the request carries the access key.
    pub(super) fn person(&self, headers: &HeaderMap) -> Result<Arc<User>, Refusal> {
        if !carries(headers, &self.user.key) {
            return Err(link_needed(
                "this browser has not opened the console's link",
            ));
        }
        Ok(Arc::clone(&self.person))
    }

    /// Rewords the error for a refused token, because a local console has no sign-in page to send the user to.
    /// The next request fetches a new token.
    pub(super) async fn explain(&self, response: Response) -> Response {
        let refusal = response.extensions().get::<Refusal>();
        let Some(refusal) = refusal
            .filter(|refusal| refusal.code() == "signed_out")
            .cloned()
        else {
            return response;
        };
        if let Some((_, tokens)) = &self.user.controlplane
            && let Ok(token) = tokens.token().await
        {
            tokens.invalidate(&token);
        }
        Refusal::unavailable("context_refused", refusal.message()).into_response()
    }

    fn is_own_host(&self, host: &str) -> bool {
        let (name, port) = host.split_once(':').unwrap_or((host, "80"));
        matches!(name, "127.0.0.1" | "localhost") && port.parse() == Ok(self.port)
    }
}

/// The key that a page sends with every request to a local console.
#[derive(Serialize, ToSchema)]
pub(super) struct AccessKey {
    #[schema(value_type = String)]
    key: Secret,
}

/// Exchanges the secret of the one-time link for the access key.
pub(super) async fn open_link(
    State(app): State<App>,
    headers: HeaderMap,
) -> Result<Json<AccessKey>, Refusal> {
    let Some(local) = &app.console.local else {
        return Err(Refusal::not_found(format!(
            "one-time links do not work with this gateway; {}",
            Remedy::UseLocalConsole
        )));
    };
    if !carries(&headers, &local.user.link_secret) {
        return Err(link_needed(
            "this link is incomplete, or belongs to an earlier console",
        ));
    }
    if local.is_link_used.swap(true, Ordering::Relaxed) {
        return Err(link_needed("this link was already used"));
    }
    Ok(Json(AccessKey {
        key: local.user.key.clone(),
    }))
}

/// Refuses requests to a local console whose `Host` is not its loopback address. This prevents DNS rebinding.
pub(crate) async fn check_host(State(app): State<App>, request: Request, next: Next) -> Response {
    if let Some(local) = &app.console.local {
        let host = request
            .headers()
            .get(HOST)
            .and_then(|host| host.to_str().ok());
        if !host.is_some_and(|host| local.is_own_host(host)) {
            let message = format!("open this console at http://127.0.0.1:{}/\n", local.port);
            return (StatusCode::MISDIRECTED_REQUEST, message).into_response();
        }
    }
    next.run(request).await
}

/// Whether the request carries `secret`. Compares digests, so that timing reveals nothing about the secret.
fn carries(headers: &HeaderMap, secret: &Secret) -> bool {
    bearer(headers).is_some_and(|sent| sent.digest() == secret.digest())
}

fn link_needed(message: &str) -> Refusal {
    Refusal::new(StatusCode::UNAUTHORIZED, "link_needed", message)
}
