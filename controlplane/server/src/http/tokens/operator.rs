//! Gives an operator of the installation a token for an application's tenant.
//!
//! The token has the operator's permissions on the cluster. If those include `tenant.manage`, the token also has an
//! administrator's permissions in the application's tenant. The token has no session. The application's tenant
//! therefore never stores a credential that gives access to the system tenant.

use felix_auth::{Action, Claims, Held, Object, tenant_admin_policies};
use felix_meta::TenantEntry;
use felix_meta::http::TokenAnswer;
use felix_meta::installation::OPERATOR_PREFIX;
use felix_model::TenantId;

use super::ask::TokenScope;
use super::mint::{Holder, held, sign};
use crate::app::App;
use crate::clock::now;
use crate::http::error::Refusal;
use crate::request;

pub(super) fn token(
    app: &App,
    tenant: &TenantId,
    entry: &TenantEntry,
    installation: &TenantEntry,
    operator: &Holder,
    wanted: &TokenScope,
    life: u64,
) -> Result<TokenAnswer, Refusal> {
    let Held {
        mut permissions,
        roles,
    } = held(installation, operator);
    // Drop the operator's permissions to manage rules and role assignments. Otherwise this token could write rules
    // about the cluster into an application's tenant.
    let writes_rules = [Action::RbacPolicyManage, Action::RbacAssignmentManage];
    permissions.retain(|one| one.object.tenant().is_none() && !writes_rules.contains(&one.action));
    let mut on_cluster = permissions
        .iter()
        .filter(|one| one.object == Object::Cluster);
    if on_cluster.any(|one| one.action == Action::TenantManage) {
        permissions.extend(tenant_admin_policies(tenant.as_str()));
    }
    let prefixed = |name: &String| format!("{OPERATOR_PREFIX}{name}");
    let held = Held {
        permissions,
        roles: roles.iter().map(prefixed).collect(),
    };
    let subject = prefixed(&operator.principal_id);
    request::identify_as(&subject, tenant, None);
    let permissions = wanted.narrow(app, &held)?;
    let mut claims = Claims::new(
        tenant.clone(),
        subject,
        wanted.audience,
        (now(), life),
        permissions,
    );
    claims.roles = held.roles;
    Ok(TokenAnswer {
        felix_token: sign(app, entry, claims)?,
        expires_in: life,
        token_type: "Bearer".into(),
        refresh_token: None,
        refresh_expires_in: None,
    })
}
