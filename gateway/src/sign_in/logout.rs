//! Ends a sign-in and every socket that it opened. Then sends the browser to sign out at the provider, if the
//! provider supports OpenID Connect RP-Initiated Logout.
//!
//! The page never sees the ID token that the provider needs. Instead, the page opens a URL on this gateway,
//! which redirects the browser to the provider with that token.

use std::sync::Arc;
use std::time::Instant;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde::Serialize;

use super::callback::secret_field;
use super::leaving::LOGOUT_TIME;
use super::login::no_randomness;
use super::{SignIn, answer, cookie, go, guard, return_to, session_cookie, store};
use crate::identity::Secret;

/// The CSRF header that a sign-out must carry, with any value. Another site's page cannot send it without a
/// CORS preflight.
const HEADER: &str = "x-felix-sign-out";
/// The path that redirects a browser to the provider.
pub(super) const CONTINUE: &str = "/auth/logout/continue";
/// The path that the provider redirects back to. It must be registered at the provider.
pub(super) const DONE: &str = "/auth/logout/done";
/// How long a browser remembers that its user signed out: a year, which outlasts a session at the provider.
const SIGNED_OUT_SECONDS: u64 = 365 * 24 * 3_600;

/// The response to a sign-out that can continue at the provider.
#[derive(Debug, Serialize)]
struct SignedOut {
    continue_at: &'static str,
}

pub(super) async fn logout(State(sign_in): State<Arc<SignIn>>, request: Parts) -> Response {
    let seen = sign_in.seen(&request);
    let headers = &request.headers;
    if let Err(refused) = sign_in.origins.must(headers, &seen) {
        return answer(StatusCode::FORBIDDEN, &format!("{refused}\n"));
    }
    if !headers.contains_key(HEADER) {
        let message = format!("the request lacks the CSRF header; send the header {HEADER}: 1\n");
        return answer(StatusCode::FORBIDDEN, &message);
    }
    let hint = session_cookie(headers).and_then(|id| {
        sign_in.end(&id);
        sign_in.leaving().take(id.secret())
    });
    let mut cookies = vec![
        cookie::clear(cookie::SESSION),
        cookie::set(cookie::SIGNED_OUT, &Secret::new("1"), SIGNED_OUT_SECONDS),
    ];
    let mut response = match hint {
        None => answer(StatusCode::NO_CONTENT, ""),
        Some(hint) => {
            let browser = match cookie::random() {
                Ok(browser) => browser,
                Err(error) => return no_randomness(&error),
            };
            sign_in.leaving().begin(&browser, hint, Instant::now());
            cookies.push(cookie::set(cookie::LOGOUT, &browser, LOGOUT_TIME.as_secs()));
            let mut response = Json(SignedOut {
                continue_at: CONTINUE,
            })
            .into_response();
            guard(response.headers_mut());
            response
        }
    };
    store(&mut response, &cookies);
    response
}

/// Redirects a browser that has signed out at the gateway to the provider's sign-out page.
pub(super) async fn proceed(State(sign_in): State<Arc<SignIn>>, request: Parts) -> Response {
    sign_in.proceed(&request).unwrap_or_else(|refused| refused)
}

/// Handles a browser's return after it has signed out at the provider.
pub(super) async fn done(State(sign_in): State<Arc<SignIn>>, request: Parts) -> Response {
    sign_in.returned(&request).unwrap_or_else(|refused| refused)
}

impl SignIn {
    fn proceed(&self, request: &Parts) -> Result<Response, Response> {
        let back = return_to::of(request)?;
        let browser = leaving_browser(request)?;
        let state = cookie::random().map_err(|error| no_randomness(&error))?;
        let redirect_uri = self.own_url(&self.seen(request), DONE)?;
        let sent = self.leaving().send(&browser, &state, &back, Instant::now());
        let hint = sent.ok_or_else(nothing_under_way)?;
        let url = self.provider.sign_out_url(&hint, &redirect_uri, &state);
        Ok(go(&url.ok_or_else(nothing_under_way)?, &[]))
    }

    fn returned(&self, request: &Parts) -> Result<Response, Response> {
        let state = secret_field(request, "state")?.ok_or_else(nothing_under_way)?;
        let browser = leaving_browser(request)?;
        let back = self.leaving().finish(&browser, &state, Instant::now());
        let back = back.ok_or_else(nothing_under_way)?;
        Ok(go(&back, &[cookie::clear(cookie::LOGOUT)]))
    }
}

fn leaving_browser(request: &Parts) -> Result<Secret, Response> {
    cookie::read(&request.headers, cookie::LOGOUT).ok_or_else(nothing_under_way)
}

fn nothing_under_way() -> Response {
    let message = "there is no sign-out under way in this browser\n";
    answer(StatusCode::BAD_REQUEST, message)
}
