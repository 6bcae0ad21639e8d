//! Accepts the nonce of a SCRAM login once, at any instance.
//!
//! Used nonces are kept with the sessions' refreshes, so that a login adds no record to the ledger.

use felix_auth::random_id;
use felix_meta::{Command, SAFE_DEFAULTS};
use felix_model::{TenantId, TimeMs};

use super::refresh::may_have_older_instances;
use super::{newest, not_accepted, submitted};
use crate::app::App;
use crate::clock::now;
use crate::http::error::Refusal;
use crate::ledger::{NONCE_PREFIX, Refresh, RefreshChange};

/// Uses up the nonce of an account's login. Refuses one that was used before, or has expired.
pub(super) async fn spend(
    app: &App,
    tenant: &TenantId,
    account: &str,
    nonce: &str,
    expires_at_ms: TimeMs,
) -> Result<(), Refusal> {
    let command = || Command::UseScramNonce {
        tenant_id: tenant.clone(),
        name: account.to_owned(),
        nonce: nonce.to_owned(),
        expires_at_ms,
        now_ms: now(),
    };
    if may_have_older_instances(app, SAFE_DEFAULTS) {
        return submitted(app, command()).await;
    }
    // The first claim is stored. Its random value tells each request whether it was the first.
    let claim = Refresh {
        session_id: format!("{NONCE_PREFIX}{nonce}"),
        generation: 1,
        secret_sha256: random_id().map_err(|error| {
            tracing::error!(%error, "cannot generate an id for a login");
            Refusal::internal()
        })?,
        refreshed_at_ms: now(),
        expires_at_ms,
    };
    let change = RefreshChange::Store(vec![claim.clone()]);
    app.authority.change_refreshes(change).await?;
    newest(app, tenant.as_str()).await?;
    let ids = vec![claim.session_id.clone()];
    let is_first = app.authority.refreshes(Some(ids)).await? == [claim];
    // The catalogue refuses a nonce that has expired meanwhile, or that was used before the cluster was finalized.
    match is_first && app.authority.catalogue().decide(&command()).is_ok() {
        true => Ok(()),
        false => Err(not_accepted()),
    }
}
