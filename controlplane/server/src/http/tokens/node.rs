//! Opens the sessions of brokers, and moves older sessions into the system tenant.

use felix_auth::{Action, Audience};
use felix_meta::http::{DevTokenSpec, TokenAnswer};
use felix_meta::installation::NODE_PREFIX;
use felix_meta::{Command, Policy, RevokedKind};
use felix_model::{NodeId, TenantId};

use super::local::dev_session;
use crate::app::App;
use crate::clock::now;
use crate::http::error::Refusal;
use crate::installation;

/// Creates a broker's access rules and session. They are stored in the system tenant or, if no system tenant exists, in
/// `tenant`.
pub(crate) async fn node_credential(
    app: &App,
    tenant: &TenantId,
    node: &NodeId,
) -> Result<TokenAnswer, Refusal> {
    let tenant = match app.authority.catalogue().installation() {
        Some(_) => installation::tenant()?,
        None => tenant.clone(),
    };
    let principal = format!("{NODE_PREFIX}{node}");
    let rules = [
        (Action::NodeManage, principal.clone()),
        (Action::NodeView, "cluster:*".to_owned()),
    ];
    for (action, object) in rules {
        let policy = Policy {
            subject: principal.clone(),
            object,
            action: action.to_string(),
        };
        let command = Command::AddPolicy(tenant.clone(), policy);
        app.authority.submit(command).await?;
    }
    open(app, &tenant, principal).await
}

/// Moves a broker's session from `tenant` to the system tenant. The broker must already have access rules there, and
/// must not have a session there yet. Its sessions in `tenant` are ended, so an old credential can be exchanged only
/// once.
pub(super) async fn move_session(
    app: &App,
    tenant: &TenantId,
    principal: &str,
) -> Result<Option<TokenAnswer>, Refusal> {
    let catalogue = app.authority.catalogue();
    let is_due = principal.starts_with(NODE_PREFIX)
        && catalogue.installation().is_some_and(|entry| {
            let rules = entry.policies.iter();
            entry.sessions.of(principal).next().is_none()
                && rules.filter(|rule| rule.subject == principal).count() >= 2
        });
    if !is_due {
        return Ok(None);
    }
    let credential = open(app, &installation::tenant()?, principal.to_owned()).await?;
    let now_ms = now();
    let revoke = Command::Revoke {
        tenant_id: tenant.clone(),
        kind: RevokedKind::Principal,
        id: principal.to_owned(),
        not_before_ms: now_ms,
        reason: "the broker moved to the installation's tenant".into(),
        now_ms,
    };
    // If the revocation fails, just log it, because the broker must still get its credential. The old sessions end
    // anyway once their access rules are removed.
    if let Err(error) = app.authority.submit(revoke).await {
        tracing::warn!(%error, principal, "cannot end the broker's old sessions");
    }
    Ok(Some(credential))
}

async fn open(app: &App, tenant: &TenantId, principal: String) -> Result<TokenAnswer, Refusal> {
    let spec = DevTokenSpec {
        principal,
        audience: Some(Audience::ControlPlane.name().into()),
        ..DevTokenSpec::default()
    };
    dev_session(app, tenant, &spec).await
}
