//! The provider's HTTP endpoints.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::rejection::{FormRejection, QueryRejection};
use axum::extract::{ConnectInfo, DefaultBodyLimit, Form, Query, Request, State as Shared};
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, LOCATION, ORIGIN,
    REFERRER_POLICY, VARY, X_CONTENT_TYPE_OPTIONS, X_FRAME_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::Url;
use serde::Deserialize;
use serde_json::{Value, json};

use super::desk::{NoTokens, SignedIn, refresh_token};
use super::request::{
    AuthorizeParams, Choice, Denied, Grantable, HOSTS, Request as Authorize, loopback,
};
use super::users::User;
use super::{CLIENT_ID, State, pages};

/// The largest form, in bytes.
const FORM_BYTES_MAX: usize = 32 * 1024;
/// Bytes of randomness in a code and in a refresh token.
const SECRET_BYTES: usize = 32;
/// Bytes of randomness in a sign-in's id.
const SIGN_IN_BYTES: usize = 12;
/// The content security policy. Pages may load only the style sheet. Forms may post and redirect only to this machine.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; style-src 'self'; form-action 'self' http://127.0.0.1:* http://localhost:*; \
     frame-ancestors 'none'; base-uri 'none'",
);

type AppState = Arc<State>;

pub(super) fn router(state: AppState) -> Router {
    let own_user = from_fn_with_state(Arc::clone(&state), refuse_other_users);
    Router::new()
        .route("/", get(welcome))
        .route("/.well-known/openid-configuration", get(discovery))
        .route("/jwks.json", get(jwks))
        .route("/authorize", get(authorize).post(decide).layer(own_user))
        .route("/token", axum::routing::post(token))
        .route("/end-session", get(end_session))
        .route("/style.css", get(style))
        .fallback(|| async { (StatusCode::NOT_FOUND, "not found") })
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(from_fn_with_state(Arc::clone(&state), guard))
        .with_state(state)
}

/// Refuses requests whose `Host` is not a loopback name, and adds security headers to every response. The host check
/// stops DNS rebinding, because a page from another site still sends that site's name as `Host`.
async fn guard(Shared(state): Shared<AppState>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    let name = host.and_then(|host| host.strip_suffix(&format!(":{}", state.address.port())));
    if !name.is_some_and(|name| HOSTS.contains(&name)) {
        let text = "wrong host name; open the development sign-in at its loopback address";
        return (StatusCode::MISDIRECTED_REQUEST, text).into_response();
    }
    let origin = own_origin(headers);
    let preflight = request.method() == Method::OPTIONS && origin.is_some();
    let mut response = match preflight {
        true => StatusCode::NO_CONTENT.into_response(),
        false => next.run(request).await,
    };
    let answer = response.headers_mut();
    if let Some(origin) = origin {
        answer.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        answer.insert(
            ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("GET, POST"),
        );
        answer.insert(
            ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("content-type"),
        );
    }
    answer.insert(VARY, HeaderValue::from_static("origin"));
    answer.insert(CONTENT_SECURITY_POLICY, POLICY);
    answer.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    answer.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer.insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    answer.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn refuse_other_users(
    Shared(state): Shared<AppState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    if felix_process::is_another_user(peer, state.address) {
        let text = "only programs of the user who runs `felixctl dev` can sign in here";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    next.run(request).await
}

/// Returns the request's origin if it is on this machine. CORS lets only pages from these origins read responses.
fn own_origin(headers: &HeaderMap) -> Option<HeaderValue> {
    let origin = headers.get(ORIGIN)?;
    loopback(origin.to_str().ok()?).map(|_| origin.clone())
}

async fn welcome(Shared(state): Shared<AppState>) -> Html<String> {
    let text = format!(
        "This is the development identity provider {}. Programs sign people in here as client {CLIENT_ID}; there is \
         nothing else to see.",
        state.issuer
    );
    Html(pages::message_page("Felix development sign-in", &text))
}

async fn style() -> impl IntoResponse {
    ([(CONTENT_TYPE, "text/css; charset=utf-8")], pages::STYLE)
}

async fn discovery(Shared(state): Shared<AppState>) -> Json<Value> {
    let issuer = &state.issuer;
    Json(json!({
        "issuer": issuer,
        "authorization_endpoint": format!("{issuer}/authorize"),
        "token_endpoint": format!("{issuer}/token"),
        "end_session_endpoint": format!("{issuer}/end-session"),
        "jwks_uri": format!("{issuer}/jwks.json"),
        "response_types_supported": ["code"],
        "response_modes_supported": ["query"],
        "grant_types_supported": ["authorization_code", "refresh_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
        "token_endpoint_auth_methods_supported": ["none"],
        "code_challenge_methods_supported": ["S256"],
        "scopes_supported": ["openid", "profile", "email", "groups", "offline_access"],
        "claims_supported": ["sub", "name", "preferred_username", "email", "groups", "sid", "auth_time", "nonce"],
        "prompt_values_supported": ["none", "login", "select_account"],
        "authorization_response_iss_parameter_supported": true,
        "request_parameter_supported": false,
        "request_uri_parameter_supported": false,
    }))
}

async fn jwks(Shared(state): Shared<AppState>) -> Json<Value> {
    Json(state.keys.jwks())
}

/// Shows the sign-in page. With `prompt=none`, signs in the user that `login_hint` names.
async fn authorize(
    Shared(state): Shared<AppState>,
    asked: Result<Query<AuthorizeParams>, QueryRejection>,
) -> Response {
    let Ok(Query(asked)) = asked else {
        return refused("The request is invalid; a parameter may be repeated.");
    };
    let request = match asked.request() {
        Ok(request) => request,
        Err(unknown) => return refused(&unknown.to_string()),
    };
    let choice = asked
        .grantable(&request)
        .and_then(|grantable| Ok((grantable, asked.choice()?)));
    match choice {
        Ok((_, Choice::Open)) => Html(pages::choose(&asked)).into_response(),
        Ok((grantable, Choice::Made(person))) => grant(&state, &request, person, grantable),
        Err(denied) => redirect_to(&request.denied(&state.issuer, denied)),
    }
}

/// Handles the form of the sign-in page. The form repeats the request's parameters, so they are validated again.
async fn decide(
    Shared(state): Shared<AppState>,
    asked: Result<Form<AuthorizeParams>, FormRejection>,
) -> Response {
    let Ok(Form(asked)) = asked else {
        return refused("The form cannot be read.");
    };
    let request = match asked.request() {
        Ok(request) => request,
        Err(unknown) => return refused(&unknown.to_string()),
    };
    let chosen = asked
        .grantable(&request)
        .and_then(|grantable| Ok((grantable, asked.chosen()?)));
    match chosen {
        Ok((grantable, person)) => grant(&state, &request, person, grantable),
        Err(Denied::InvalidName) => Html(pages::choose(&asked)).into_response(),
        Err(denied) => redirect_to(&request.denied(&state.issuer, denied)),
    }
}

fn grant(state: &State, request: &Authorize, person: User, grantable: Grantable) -> Response {
    let (Some(code), Some(sign_in)) = (random(SECRET_BYTES), random(SIGN_IN_BYTES)) else {
        return internal_error();
    };
    tracing::info!(
        who = person.name(),
        "the development provider signed a user in"
    );
    let mut desk = state.desk.lock();
    desk.give_code(&code, &sign_in, person, grantable, now());
    drop(desk);
    redirect_to(&request.granted(&state.issuer, &code))
}

/// The form of the token endpoint.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenForm {
    grant_type: Option<String>,
    client_id: Option<String>,
    client_secret: Option<String>,
    code: Option<String>,
    redirect_uri: Option<String>,
    code_verifier: Option<String>,
    refresh_token: Option<String>,
}

async fn token(
    Shared(state): Shared<AppState>,
    headers: HeaderMap,
    form: Result<Form<TokenForm>, FormRejection>,
) -> Response {
    let Ok(Form(form)) = form else {
        return token_error(
            "invalid_request",
            "the form is invalid; a field may be repeated",
        );
    };
    if form.client_secret.is_some() || headers.contains_key(AUTHORIZATION) {
        return token_error(
            "invalid_client",
            "this client has no secret; do not send one",
        );
    }
    if form.client_id.as_deref() != Some(CLIENT_ID) {
        return token_error(
            "invalid_client",
            "this provider knows one client, `felix-dev`",
        );
    }
    let Some(secret) = random(SECRET_BYTES) else {
        return internal_error();
    };
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let given = match form.grant_type.as_deref() {
        Some("authorization_code") => {
            let code = text(&form.code);
            let redirect = text(&form.redirect_uri);
            let verifier = text(&form.code_verifier);
            let mut desk = state.desk.lock();
            desk.redeem(&code, &redirect, &verifier, &secret, now())
        }
        Some("refresh_token") => {
            let mut desk = state.desk.lock();
            desk.refresh(&text(&form.refresh_token), &secret, now())
        }
        _ => {
            return token_error(
                "unsupported_grant_type",
                "grant_type must be authorization_code or refresh_token",
            );
        }
    };
    match given {
        Ok(signed_in) => tokens(&state, &signed_in, &secret),
        Err(refused) => grant_refused(refused),
    }
}

fn tokens(state: &State, signed_in: &SignedIn, secret: &str) -> Response {
    let seconds = state.id_token_seconds;
    let id_token = state
        .keys
        .id_token(&state.issuer, CLIENT_ID, signed_in, now(), seconds);
    // The access token grants nothing. The ID token holds all the claims.
    let (Ok(id_token), Some(access_token)) = (id_token, random(SECRET_BYTES)) else {
        return internal_error();
    };
    Json(json!({
        "token_type": "Bearer",
        "access_token": access_token,
        "expires_in": seconds,
        "id_token": id_token,
        "refresh_token": refresh_token(&signed_in.sign_in, secret),
        "scope": signed_in.scope,
    }))
    .into_response()
}

/// The query parameters of the end-session endpoint.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EndSessionQuery {
    id_token_hint: Option<String>,
    post_logout_redirect_uri: Option<String>,
    state: Option<String>,
}

async fn end_session(
    Shared(state): Shared<AppState>,
    asked: Result<Query<EndSessionQuery>, QueryRejection>,
) -> Response {
    let Ok(Query(asked)) = asked else {
        return refused("The request cannot be read.");
    };
    let hint = asked.id_token_hint.as_deref();
    let hint = hint.and_then(|token| state.keys.hint(&state.issuer, CLIENT_ID, token));
    if let Some(hint) = &hint {
        let mut desk = state.desk.lock();
        desk.end(&hint.sid);
    }
    let Some(back) = asked.post_logout_redirect_uri.as_deref() else {
        return Html(pages::message_page(
            "You are signed out",
            "You may close this page.",
        ))
        .into_response();
    };
    let Some(mut back) = loopback(back) else {
        return refused("The redirect address must be on this machine.");
    };
    if let Some(state) = &asked.state {
        back.query_pairs_mut().append_pair("state", state);
    }
    redirect_to(&back)
}

fn grant_refused(refused: NoTokens) -> Response {
    token_error("invalid_grant", &refused.to_string())
}

fn token_error(error: &str, description: &str) -> Response {
    let status = match error {
        "invalid_client" => StatusCode::UNAUTHORIZED,
        _ => StatusCode::BAD_REQUEST,
    };
    let body = json!({ "error": error, "error_description": description });
    (status, Json(body)).into_response()
}

fn refused(text: &str) -> Response {
    let page = pages::message_page("Sign-in failed", text);
    (StatusCode::BAD_REQUEST, Html(page)).into_response()
}

fn internal_error() -> Response {
    (
        StatusCode::INTERNAL_SERVER_ERROR,
        "cannot generate or sign a token",
    )
        .into_response()
}

/// Redirects with 303, so that the browser does not post the form again.
fn redirect_to(url: &Url) -> Response {
    (StatusCode::SEE_OTHER, [(LOCATION, url.as_str().to_owned())]).into_response()
}

fn random(bytes: usize) -> Option<String> {
    let mut buffer = vec![0; bytes];
    getrandom::fill(&mut buffer).ok()?;
    Some(URL_SAFE_NO_PAD.encode(buffer))
}

/// Unix seconds.
fn now() -> u64 {
    felix_process::unix_time().as_secs()
}
