//! Handles the redirect back from the identity provider after a user has signed in there.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use felix_login::ProviderFailed;

use super::login::{no_randomness, refusal};
use super::store::LIFE;
use super::{SignIn, answer, cookie, field, go, session_cookie};
use crate::identity::Secret;

/// The maximum length of the `code` and `state` parameters, in bytes.
const ANSWER_BYTES_MAX: usize = 4_096;

pub(super) async fn callback(State(sign_in): State<Arc<SignIn>>, request: Parts) -> Response {
    sign_in
        .finish(&request)
        .await
        .unwrap_or_else(|refused| refused)
}

impl SignIn {
    async fn finish(&self, request: &Parts) -> Result<Response, Response> {
        let bad = |message: &str| answer(StatusCode::BAD_REQUEST, message);
        let state = secret_field(request, "state")?
            .ok_or_else(|| bad("the callback has no `state` to say which login it is for\n"))?;
        let browser = cookie::read(&request.headers, cookie::LOGIN);
        let taken = self
            .pending()
            .take(&state, browser.as_ref(), Instant::now());
        let login = taken.map_err(|refused| {
            tracing::info!(%refused, "refused a sign-in callback");
            bad(&format!("{refused}; begin at /auth/login\n"))
        })?;
        let failed = |failed: ProviderFailed| {
            tracing::info!(%failed, "a login failed");
            refusal(&failed)
        };
        let issuer = field(request, "iss")?;
        self.provider
            .check_issuer(issuer.as_deref())
            .await
            .map_err(failed)?;
        if let Some(error) = field(request, "error")? {
            let description = field(request, "error_description")?;
            return Err(failed(ProviderFailed::refused(
                &error,
                description.as_deref(),
            )));
        }
        let code = secret_field(request, "code")?
            .ok_or_else(|| bad("the provider's callback has no `code`\n"))?;
        let redeemed = self.provider.redeem(code.reveal(), &login.proof).await;
        let tokens = redeemed.map_err(failed)?;
        let no_id_token = || failed(ProviderFailed::Invalid("it contains no ID token".into()));
        let user = tokens.user.ok_or_else(no_id_token)?;
        tracing::info!("a user signed in");
        // Always issue a new session id and end the old one, which prevents session fixation.
        if let Some(before) = session_cookie(&request.headers) {
            self.sessions.end(&before);
        }
        let opened = self
            .sessions
            .open(user, tokens.refresh_token, Arc::clone(&self.provider));
        let id = opened.map_err(|error| no_randomness(&error))?;
        let cookie = cookie::set(cookie::SESSION, &id, LIFE.as_secs());
        let cookies = [cookie, cookie::clear(cookie::SIGNED_OUT)];
        Ok(go(&login.return_to, &cookies))
    }
}

pub(super) fn secret_field(request: &Parts, name: &str) -> Result<Option<Secret>, Response> {
    let value = field(request, name)?;
    match value {
        Some(value) if value.is_empty() || value.len() > ANSWER_BYTES_MAX => Err(answer(
            StatusCode::BAD_REQUEST,
            &format!("`{name}` is empty or too long\n"),
        )),
        value => Ok(value.map(Secret::new)),
    }
}
