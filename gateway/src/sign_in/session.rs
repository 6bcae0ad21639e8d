//! Tells a page which user is signed in.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::{SignIn, cookie, guard, session_cookie, session_of};
use crate::identity::now;

/// The details of a sign-in that a page may see. They include no token.
#[derive(Debug, Serialize)]
struct SessionStatus<'a> {
    signed_in: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<&'a str>,
    /// The longest that the sign-in can still last, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
}

pub(super) async fn session(State(sign_in): State<Arc<SignIn>>, request: Parts) -> Response {
    // Completes a sign-out that the page began by setting its cookie.
    if cookie::is_signed_out(&request.headers)
        && let Some(id) = session_cookie(&request.headers)
    {
        sign_in.end(&id);
    }
    let found = session_of(&request.headers).and_then(|id| sign_in.sessions.find(&id));
    let found = found.as_deref();
    let left = found.map(|session| session.ends_at().0.saturating_sub(now().0));
    let status = SessionStatus {
        signed_in: found.is_some(),
        subject: found.map(|session| session.subject()),
        name: found.and_then(|session| session.name()),
        expires_in_ms: left,
    };
    let mut response = Json(status).into_response();
    guard(response.headers_mut());
    response
}
