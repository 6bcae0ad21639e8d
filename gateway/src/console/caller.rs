//! Identifies the caller of a console request, and checks whether the request may make changes.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::extract::{ConnectInfo, FromRequestParts, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH, TRANSFER_ENCODING};
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, HeaderName, Method};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use felix_client::Client;
use felix_controlplane_client::Api;
use felix_process::Slot;

use super::limits::{BODY_BYTES, CALLS, LIVES};
use super::refusal::Refusal;
use super::user_limits::BodyReservation;
use super::users::{Credential, User, Via};
use crate::address::RequestOrigin;
use crate::app::App;
use crate::identity::Secret;
use crate::sign_in::session_of;

/// The CSRF header that every write request must carry. Another site's page cannot send it without a CORS
/// preflight.
const HEADER: HeaderName = HeaderName::from_static("x-felix-console");

/// The user behind a request. Holds one of the user's request slots, and memory for the request body.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) app: App,
    pub(super) person: Arc<User>,
    _place: Slot<Arc<str>>,
    _room: Option<BodyReservation>,
}

/// The user behind a live view (a stream of server-sent events). Counts against the user's limit on live views.
#[derive(Debug)]
pub(super) struct Viewer {
    pub(super) app: App,
    pub(super) person: Arc<User>,
    _place: Slot<Arc<str>>,
}

impl Caller {
    /// A client for the brokers, with the caller's token.
    pub(super) async fn client(&self, namespace: &str) -> Result<Client, Refusal> {
        self.person.client(&self.app, namespace).await
    }

    /// The control plane, called with the caller's token.
    pub(super) async fn api(&self) -> Result<Api, Refusal> {
        let message = match self.person.via {
            Via::Token => {
                "a pasted token cannot do this; sign in as a user who has a role at the control plane"
            }
            Via::Session | Via::Context => "this action needs a role at the control plane",
        };
        let api = self.person.api(&self.app.console).await?;
        api.ok_or_else(|| Refusal::forbidden("forbidden", message))
    }
}

impl FromRequestParts<App> for Caller {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Refusal> {
        let person = person(parts, app).await?;
        let places = &app.console.places;
        let place = places.calls.take(person.principal(), usize::MAX, CALLS);
        let place = place.ok_or_else(|| Refusal::too_many("requests", CALLS))?;
        let room = match parts.method {
            Method::GET | Method::HEAD => None,
            _ => Some(places.room(person.principal(), body_bytes(&parts.headers))?),
        };
        let app = app.clone();
        Ok(Self {
            app,
            person,
            _place: place,
            _room: room,
        })
    }
}

impl FromRequestParts<App> for Viewer {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Refusal> {
        let person = person(parts, app).await?;
        let places = &app.console.places.lives;
        let place = places.take(person.principal(), usize::MAX, LIVES);
        let place = place.ok_or_else(|| Refusal::too_many("live views", LIVES))?;
        let app = app.clone();
        Ok(Self {
            app,
            person,
            _place: place,
        })
    }
}

/// An upper bound on the size of the request body, whose exact length is not always in the headers.
fn body_bytes(headers: &HeaderMap) -> usize {
    if headers.contains_key(TRANSFER_ENCODING) {
        return BODY_BYTES;
    }
    let length = headers
        .get(CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok());
    length.map_or(0, |length| {
        length.parse().unwrap_or(BODY_BYTES).min(BODY_BYTES)
    })
}

async fn person(parts: &Parts, app: &App) -> Result<Arc<User>, Refusal> {
    if let Some(local) = &app.console.local {
        return local.person(&parts.headers);
    }
    let credential = match bearer(&parts.headers) {
        Some(token) => Credential::Token(token),
        None => Credential::Session(
            session_of(&parts.headers)
                .ok_or_else(|| Refusal::signed_out("you are not signed in"))?,
        ),
    };
    let seen = seen(app, &parts.headers, &parts.extensions);
    let person = app.console.person(app, &seen, credential).await?;
    felix_process::http::note_login(&parts.extensions);
    Ok(person)
}

fn seen(app: &App, headers: &HeaderMap, extensions: &Extensions) -> RequestOrigin {
    let peer = extensions.get::<ConnectInfo<SocketAddr>>();
    let peer = peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.0.ip());
    RequestOrigin::read(headers, peer, app.auth.trusted_proxies)
}

pub(super) fn bearer(headers: &HeaderMap) -> Option<Secret> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| Secret::new(token.trim()))
}

/// Guards write requests. The gateway must allow console writes, and the request must carry the CSRF header and
/// come from an allowed origin.
pub(super) async fn guard(State(app): State<App>, request: Request, next: Next) -> Response {
    if let Err(refusal) = may_change(&app, &request) {
        return refusal.into_response();
    }
    let response = next.run(request).await;
    match &app.console.local {
        Some(local) => local.explain(response).await,
        None => response,
    }
}

fn may_change(app: &App, request: &Request) -> Result<(), Refusal> {
    let headers = request.headers();
    let seen = seen(app, headers, request.extensions());
    let foreign = |refused| Refusal::forbidden("foreign_origin", refused);
    if request.method() == Method::GET {
        app.auth.origins.check(headers, &seen).map_err(foreign)?;
        return Ok(());
    }
    if !headers.contains_key(&HEADER) {
        let message = format!("the request lacks the CSRF header; send the header {HEADER}: 1");
        return Err(Refusal::forbidden("csrf", message));
    }
    // A request that relies on a cookie must have an `Origin` header, because any page can make the browser send a
    // cookie. A request with a bearer token may omit the header, because other pages do not know the token.
    match bearer(headers) {
        Some(_) => app.auth.origins.check(headers, &seen).map(drop),
        None => app.auth.origins.must(headers, &seen),
    }
    .map_err(foreign)?;
    // A read-only local console still accepts its one-time link, because redeeming the link changes nothing in the
    // cluster.
    if !app.config.console_writes && request.uri().path() != "/link" {
        let message =
            "this console is read-only; set console_writes on the gateway to allow changes";
        return Err(Refusal::forbidden("read_only", message));
    }
    Ok(())
}
