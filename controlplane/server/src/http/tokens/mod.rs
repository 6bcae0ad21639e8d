//! Routes that issue, refresh, revoke and delegate tokens.

mod ask;
mod delegate;
mod exchange;
mod local;
mod mint;
mod node;
mod nonce;
mod operator;
mod refresh;
mod scram;

use std::future::Future;
use std::sync::Arc;

use axum::http::StatusCode;
use felix_meta::http::{TokenAnswer, lacks_permissions};
use felix_meta::{Command, TenantEntry};

use crate::app::App;
use crate::audit::Note;
use crate::authority::WriteFailed;
use crate::http::error::Refusal;
use crate::request;
use crate::throttle::{Source, TurnedAway};

// `routes!` needs each handler's generated `__path_` type next to it.
pub(crate) use delegate::{__path_delegate, delegate};
pub(crate) use exchange::{__path_exchange, exchange};
pub(crate) use local::{dev_session, dev_token, initialize};
pub(crate) use node::node_credential;
pub(crate) use refresh::{__path_refresh, __path_revoke, refresh, revoke};
pub(crate) use scram::{
    __path_remove_scram, __path_scram_challenge, __path_scram_login, __path_set_scram,
    remove_scram, scram_challenge, scram_login, set_scram,
};

/// The refusal for every well-formed credential that is not accepted. It is always the same, to hide the reason.
fn not_accepted() -> Refusal {
    Refusal::forbidden("the credential is not accepted for this tenant")
}

/// Returns the request's source address in the form that the ledger stores.
fn caller_address() -> String {
    request::current().map_or_else(String::new, |current| current.from())
}

/// Reads the tenant from the newest state, so that a credential just created at another instance works here. Returns
/// `None` unless the tenant is initialised. Every login makes this call, even one that is bound to fail, so that timing
/// does not reveal whether a tenant, account or session exists.
async fn newest(app: &App, tenant: &str) -> Result<Option<Arc<TenantEntry>>, Refusal> {
    let confirmed = app.authority.confirmed().await.map_err(|failed| {
        tracing::warn!(%failed, "refusing a login: cannot confirm that the catalogue is up to date");
        Refusal::unavailable("the control plane's ledger cannot be reached now")
    })?;
    let initialized = |entry: &&Arc<TenantEntry>| entry.initialized;
    Ok(confirmed.tenant(tenant).filter(initialized).map(Arc::clone))
}

/// Executes a login's command. If the tenant or account was just deleted, the caller gets the generic refusal.
async fn submitted(app: &App, command: Command) -> Result<(), Refusal> {
    match app.authority.submit(command).await {
        Ok(_) => Ok(()),
        Err(WriteFailed::Refused(felix_meta::Refused::Missing(_))) => Err(not_accepted()),
        Err(failed) => Err(failed.into()),
    }
}

/// Delays or refuses the request if its address has failed too often.
pub(super) async fn may_pass(app: &App) -> Result<(), Refusal> {
    let Some(from) = request::current().and_then(|current| current.ip()) else {
        return Ok(());
    };
    pass(app, from.into()).await
}

async fn pass(app: &App, source: Source) -> Result<(), Refusal> {
    app.throttle.pass(source).await.map_err(|TurnedAway| {
        app.stats.auth_rejected("turned_away");
        Refusal::too_many_attempts()
    })
}

/// Counts a failed attempt from the request's address.
pub(super) fn failed(app: &App) {
    if let Some(from) = request::current().and_then(|current| current.ip()) {
        app.throttle.failed(from);
    }
}

/// Runs a login under the throttle, and audits a success.
async fn login(
    app: &App,
    tenant: &str,
    act: impl Future<Output = Result<TokenAnswer, Refusal>>,
) -> Result<TokenAnswer, Refusal> {
    let answer = throttled(app, act).await?;
    app.audit(Note {
        tenant: tenant.parse().ok().as_ref(),
        what: "login",
        reason: match answer.refresh_token {
            Some(_) => "session",
            None => "token",
        },
    });
    Ok(answer)
}

/// Runs a request for a token under the throttle, and counts a failure against the address.
async fn throttled(
    app: &App,
    act: impl Future<Output = Result<TokenAnswer, Refusal>>,
) -> Result<TokenAnswer, Refusal> {
    may_pass(app).await?;
    let outcome = act.await;
    if outcome.as_ref().is_err_and(proves_nothing) {
        failed(app);
    }
    outcome
}

/// Whether a login was refused for a bad credential. Only such failures count towards throttling an address. Refusing a
/// valid user who lacks permissions does not count. All users behind a gateway share one address, so counting that
/// refusal would slow down the other users.
fn proves_nothing(refusal: &Refusal) -> bool {
    match refusal.status {
        StatusCode::UNAUTHORIZED => true,
        StatusCode::FORBIDDEN => !refusal.reason.is_some_and(lacks_permissions),
        _ => false,
    }
}
