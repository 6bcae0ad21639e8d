//! The bootstrap listener, which initialises tenants and issues development tokens.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::HeaderMap;
use axum::routing::post;
use felix_meta::http::{DevTokenSpec, InitializeAnswer, TokenAnswer};
use sha2::{Digest, Sha256};

use super::body::{NoStore, Raw, name};
use super::error::Refusal;
use super::tokens;
use crate::app::App;
use crate::audit::Note;
use crate::config::Secret;
use crate::limits::BODY_BYTES_MAX;
use crate::request;

/// The principal that the audit records for a caller with the bootstrap token.
const BOOTSTRAP: &str = "bootstrap";

/// The prefix of this listener's paths. No API path has it.
pub(super) const BOOTSTRAP_PATHS: &str = "/internal/bootstrap/";

const HEADER: &str = "x-felix-bootstrap-token";

pub(crate) fn router(app: App) -> Router {
    Router::new()
        .route(
            "/internal/bootstrap/tenants/{tenant_id}/initialize",
            post(initialize),
        )
        .route(
            "/internal/bootstrap/tenants/{tenant_id}/dev-token",
            post(dev_token),
        )
        .fallback(|| async { Refusal::not_found("no such path on the bootstrap listener") })
        .method_not_allowed_fallback(|| async { Refusal::method_not_allowed() })
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(axum::middleware::from_fn_with_state(
            app.clone(),
            super::watch::bootstrap,
        ))
        .with_state(app)
}

async fn initialize(
    State(app): State<App>,
    Path(tenant): Path<String>,
    headers: HeaderMap,
    body: Raw,
) -> Result<NoStore<InitializeAnswer>, Refusal> {
    let outcome = async {
        must_know_the_token(&app, &headers)?;
        let tenant = name("tenant_id", &tenant)?;
        request::identify_as(BOOTSTRAP, &tenant, None);
        tokens::initialize(&app, &tenant, body.read()?).await
    };
    counted(&app, "initialized", outcome.await)
}

async fn dev_token(
    State(app): State<App>,
    Path(tenant): Path<String>,
    headers: HeaderMap,
    body: Raw,
) -> Result<NoStore<TokenAnswer>, Refusal> {
    let outcome = async {
        must_know_the_token(&app, &headers)?;
        if !app.config.bootstrap_dev_tokens {
            return Err(Refusal::not_enabled("bootstrap_dev_tokens is off"));
        }
        let tenant = name("tenant_id", &tenant)?;
        let spec: DevTokenSpec = body.read()?;
        request::identify_as(&spec.principal, &tenant, None);
        let minted = tokens::dev_session(&app, &tenant, &spec).await?;
        app.audit(Note {
            tenant: Some(&tenant),
            what: "login",
            reason: "dev_token",
        });
        Ok(minted)
    };
    counted(&app, "dev_token", outcome.await)
}

fn counted<T>(
    app: &App,
    done: &'static str,
    outcome: Result<T, Refusal>,
) -> Result<NoStore<T>, Refusal> {
    match &outcome {
        Ok(_) => app.stats.bootstrap("ok", done),
        Err(refusal) => app.stats.bootstrap("refused", refusal.code),
    }
    outcome.map(NoStore)
}

fn must_know_the_token(app: &App, headers: &HeaderMap) -> Result<(), Refusal> {
    if has_bootstrap_token(app, headers) {
        return Ok(());
    }
    Err(Refusal::unauthorized("this needs the bootstrap token"))
}

pub(super) fn has_bootstrap_token(app: &App, headers: &HeaderMap) -> bool {
    let presented = headers
        .get(HEADER)
        .map_or(&b""[..], |value| value.as_bytes());
    let current = is_same(presented, &app.config.bootstrap_token);
    let previous = is_same(presented, &app.config.bootstrap_token_previous);
    current | previous
}

/// Compares the digests of a presented token and the secret in constant time, so that timing reveals neither the
/// secret's length nor where the two differ.
fn is_same(presented: &[u8], secret: &Secret) -> bool {
    let presented_digest = Sha256::digest(presented);
    let secret_digest = Sha256::digest(secret.0.as_bytes());
    let difference = presented_digest
        .iter()
        .zip(secret_digest.iter())
        .fold(0, |sum, (presented_digest, secret_digest)| {
            sum | (presented_digest ^ secret_digest)
        });
    difference == 0 && !secret.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_non_empty_secret_matches() {
        let secret = Secret("s3cret".into());
        assert!(is_same(b"s3cret", &secret));
        assert!(!is_same(b"s3cre", &secret));
        assert!(!is_same(b"", &secret));
        assert!(!is_same(b"", &Secret::default()));
    }
}
