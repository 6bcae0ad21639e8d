//! Brings this instance up to date for the requests that need it.
//!
//! A read uses this instance's catalogue, which may lag slightly behind other instances, unless it has the parameter
//! `?consistency=linearizable`. Confirming the newest revision causes work on every Raft member, so a request with this
//! parameter needs a token even on public paths.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::caller::Credentials;
use super::error::Refusal;
use super::tokens::{failed, may_pass};
use crate::app::App;

/// The name of the query parameter. [`VALUES`] lists the values that it accepts.
pub(super) const PARAMETER: &str = "consistency";
pub(super) const VALUES: [&str; 2] = ["local", "linearizable"];

/// How long a request waits for its token's signing key to arrive.
const KEY_WAIT_MAX: Duration = Duration::from_secs(5);
const KEY_PAUSE: Duration = Duration::from_millis(10);

pub(super) async fn confirm(State(app): State<App>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let credentials = Credentials::of(&parts);
    if matches!(parts.method, Method::GET | Method::HEAD)
        && let Err(refusal) = confirm_if_asked(&app, parts.uri.query(), &credentials).await
    {
        return refusal.into_response();
    }
    if app.lacks_key_of(&credentials) {
        let fetched = tokio::time::timeout(KEY_WAIT_MAX, fetch_key(&app, &credentials)).await;
        if fetched != Ok(true) && app.lacks_key_of(&credentials) {
            let why = "this instance does not know the token's key, and may be behind the others; try again";
            return Refusal::not_ready(why).into_response();
        }
    }
    next.run(Request::from_parts(parts, body)).await
}

/// Catches up, because another instance may have just created the token's signing key. Anyone can name an unknown key,
/// so such requests take turns, with a pause between them. Returns whether the token can now be judged.
async fn fetch_key(app: &App, credentials: &Credentials) -> bool {
    let turn = Arc::clone(&app.fetching_key).lock_owned().await;
    if !app.lacks_key_of(credentials) {
        return true;
    }
    let app = app.clone();
    // The task keeps the turn if the request ends first.
    let fetching = tokio::spawn(async move {
        let _turn = turn;
        tokio::time::sleep(KEY_PAUSE).await;
        app.catch_up().await.is_ok()
    });
    fetching.await.unwrap_or(false)
}

async fn confirm_if_asked(
    app: &App,
    query: Option<&str>,
    credentials: &Credentials,
) -> Result<(), Refusal> {
    match asked(query.unwrap_or_default()) {
        None | Some("local") => Ok(()),
        Some("linearizable") => confirm_for(app, credentials).await,
        Some(_) => Err(Refusal::invalid(
            "`consistency` must be `local` or `linearizable`",
        )),
    }
}

/// Authenticates the caller and brings the local catalogue up to date. If the token's signing key is unknown here,
/// another instance may have just created it. In that case the request is throttled like a login, and the token is
/// verified again after the update.
async fn confirm_for(app: &App, credentials: &Credentials) -> Result<(), Refusal> {
    if app.is_known_here(credentials)? {
        return app.catch_up().await;
    }
    may_pass(app).await?;
    app.catch_up().await?;
    app.caller(credentials)
        .map(drop)
        .inspect_err(|_| failed(app))
}

/// Returns the value of the last `consistency` parameter.
fn asked(query: &str) -> Option<&str> {
    let mut pairs = query.rsplit('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == PARAMETER)?;
    Some(value)
}

impl App {
    /// Waits until the local catalogue has every write acknowledged before this call.
    pub(super) async fn catch_up(&self) -> Result<(), Refusal> {
        let confirmed = self.authority.confirmed().await;
        confirmed
            .map(|_| ())
            .map_err(|failed| Refusal::not_ready(failed.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parameter_is_found_among_others_and_the_last_one_counts() {
        assert_eq!(asked(""), None);
        assert_eq!(asked("limit=3&inconsistency=x"), None);
        assert_eq!(asked("limit=3&consistency=local"), Some("local"));
        let twice = "consistency=local&consistency=linearizable&a";
        assert_eq!(asked(twice), Some("linearizable"));
    }
}
