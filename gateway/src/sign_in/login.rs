//! Starts a sign-in by redirecting the browser to the identity provider.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use felix_login::ProviderFailed;

use super::pending::{LOGIN_TIME, Login};
use super::{SignIn, answer, cookie, field, go, return_to};
use crate::address::RequestOrigin;

pub(super) async fn login(State(sign_in): State<Arc<SignIn>>, request: Parts) -> Response {
    sign_in
        .begin(&request)
        .await
        .unwrap_or_else(|refused| refused)
}

impl SignIn {
    async fn begin(&self, request: &Parts) -> Result<Response, Response> {
        let back = return_to::of(request)?;
        let prompt = prompt(field(request, "prompt")?.as_deref())?;
        // The provider may still know the user who signed out, and would sign them in again without a question.
        let prompt = prompt.or_else(|| cookie::is_signed_out(&request.headers).then_some("login"));
        let seen = self.seen(request);
        let redirect_uri = self.own_url(&seen, "/auth/callback")?;
        let asked = self.provider.begin(&redirect_uri, prompt).await;
        let asked = asked.map_err(|failed| refusal(&failed))?;
        // Reuse an existing login cookie. Replacing it would break a login that another tab has in progress.
        let browser = match cookie::read(&request.headers, cookie::LOGIN) {
            Some(browser) => browser,
            None => cookie::random().map_err(|error| no_randomness(&error))?,
        };
        let login = Login {
            browser: browser.digest(),
            proof: asked.proof,
            return_to: back,
            from: seen.ip,
            began_at: Instant::now(),
        };
        self.pending().begin(&asked.state, login);
        let cookie = cookie::set(cookie::LOGIN, &browser, LOGIN_TIME.as_secs());
        Ok(go(&asked.url, &[cookie]))
    }

    /// Builds the URL on this gateway that the provider redirects back to. The request's `Host` header is
    /// trusted only if it names loopback; any other host could be forged.
    pub(super) fn own_url(&self, seen: &RequestOrigin, path: &str) -> Result<String, Response> {
        let unusable = |message: &str| Err(answer(StatusCode::SERVICE_UNAVAILABLE, message));
        if !self.origins.is_configured() && !seen.is_loopback() {
            return unusable("signing in here needs `public_url` in the gateway's configuration\n");
        }
        let Some(own) = self.origins.own(seen) else {
            return unusable("the request has no valid Host header\n");
        };
        if own.starts_with("http://") && !seen.is_loopback() {
            return unusable(
                "signing in here needs https: browsers do not keep the cookie over http\n",
            );
        }
        Ok(format!("{own}{path}"))
    }
}

/// Parses the OpenID `prompt` parameter, which makes the provider show its sign-in page even to a signed-in user.
fn prompt(text: Option<&str>) -> Result<Option<&'static str>, Response> {
    match text {
        None => Ok(None),
        Some("login") => Ok(Some("login")),
        Some("select_account") => Ok(Some("select_account")),
        Some(_) => Err(answer(
            StatusCode::BAD_REQUEST,
            "`prompt` must be login or select_account\n",
        )),
    }
}

/// The page that explains a failed sign-in.
pub(super) fn refusal(failed: &ProviderFailed) -> Response {
    let status = match failed {
        ProviderFailed::Unreachable(_) => StatusCode::SERVICE_UNAVAILABLE,
        ProviderFailed::Refused(_) | ProviderFailed::Expired => StatusCode::FORBIDDEN,
        ProviderFailed::Invalid(_) | ProviderFailed::Malformed(_) => StatusCode::BAD_GATEWAY,
    };
    let reason = failed.to_string();
    let fix = felix_auth::oidc::advice(&reason).map(|fix| format!("To fix it: {fix}.\n"));
    let reason = reason.trim_end_matches('.');
    let fix = fix.unwrap_or_default();
    answer(
        status,
        &format!("Signing in did not work: {reason}.\n{fix}"),
    )
}

pub(super) fn no_randomness(error: &getrandom::Error) -> Response {
    tracing::error!(%error, "sign-in is unavailable: no random bytes");
    answer(
        StatusCode::INTERNAL_SERVER_ERROR,
        "sign-in is unavailable: the gateway has no source of random bytes\n",
    )
}
