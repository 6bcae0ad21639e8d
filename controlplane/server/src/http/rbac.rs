//! Routes that manage rules and role assignments.
//!
//! A caller can grant access only to objects that the caller may administer. This is checked for the object of a new
//! rule, and for every rule of a role that is assigned. An ordinary tenant cannot administer the cluster or its nodes.
//! Rules that grant such access are written at bootstrap, or by an administrator in the system tenant.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use felix_auth::{Action, Object, Permission, TENANT_ADMIN_ROLE, granted};
use felix_meta::http::Page;
use felix_meta::{Catalogue, Command, Grouping, Policy, SAFE_DEFAULTS, TenantEntry, installation};
use felix_model::TenantId;
use serde::Serialize;

use super::body::{Raw, name};
use super::caller::{Caller, Credentials};
use super::error::Refusal;
use super::fleet::check_enabled;
use super::page::{Paging, Window};
use super::token_size;
use crate::app::App;
use crate::clock::now;
use crate::rule_migration;

const WHERE_OPERATORS_ARE: &str =
    "permissions on the cluster are granted to accounts of the tenant felix-system";

/// Lists the rules. A rule is included only if the caller has `rbac.view` over its object. Returns a page if `limit` or
/// `cursor` is given, and a bare array otherwise.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/rbac/policies", tag = "rbac",
    params(("tenant_id" = String, Path), ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<Policy>, description = "a bare array when neither limit nor cursor is given")))]
pub(crate) async fn policies(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Response, Refusal> {
    let caller = viewer(&app, &credentials, &tenant)?;
    let catalogue = app.authority.catalogue();
    let all = catalogue
        .tenant(&tenant)
        .into_iter()
        .flat_map(|entry| entry.policies.iter());
    let visible = all
        .filter(|policy| {
            policy
                .object
                .parse()
                .is_ok_and(|object: Object| may_see(&caller, &object))
        })
        .map(|policy| {
            (
                key(&[&policy.subject, &policy.object, &policy.action]),
                policy.clone(),
            )
        });
    listing(&paging, visible)
}

/// Adds a rule.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/rbac/policies", tag = "rbac",
    params(("tenant_id" = String, Path)), request_body = Policy, responses((status = 204)))]
pub(crate) async fn add_policy(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    let (tenant, policy) = permitted_policy(&app, &credentials, &tenant, &body)?;
    let rule = permission(&policy)?;
    check_readable(&app, &rule)?;
    if policy.is_subscription() {
        app.catch_up().await?;
        rule_migration::migrate(&app.authority, &tenant).await?;
    }
    if rule.action.is_kafka() {
        add_acl(&app, tenant, policy).await?;
    } else {
        let command = Command::AddPolicy(tenant, policy);
        app.authority.submit(command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Adds the rule of a Kafka ACL, unless it would make a token too large. Kafka clients cannot ask for a narrower token
/// as native clients can, so such a rule would lock them out.
async fn add_acl(app: &App, tenant: TenantId, policy: Policy) -> Result<(), Refusal> {
    app.catch_up().await?;
    let has_it = |entry: &Arc<TenantEntry>| entry.policies.iter().any(|it| *it == policy);
    let catalogue = app.authority.catalogue();
    if catalogue.tenant(tenant.as_str()).is_some_and(has_it) {
        return Ok(());
    }
    token_size::check(app, &tenant, &policy)?;
    let command = Command::AddPolicy(tenant.clone(), policy.clone());
    app.authority.submit(command).await?;
    // Check again, because concurrent requests may have used the same room.
    let checked = token_size::check(app, &tenant, &policy);
    if checked.is_err() {
        let command = Command::RemovePolicy(tenant, policy, now());
        app.authority.submit(command).await?;
    }
    checked
}

/// Removes a rule, named by the body.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/rbac/policies", tag = "rbac",
    params(("tenant_id" = String, Path)), request_body = Policy, responses((status = 204)))]
pub(crate) async fn remove_policy(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    let (tenant, policy) = permitted_policy(&app, &credentials, &tenant, &body)?;
    check_not_built_in(&app, &tenant, &policy.subject)?;
    app.authority
        .submit(Command::RemovePolicy(tenant, policy, now()))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists the role assignments. An assignment is included only if the caller may view all rules of its role. Returns a
/// page if `limit` or `cursor` is given, and a bare array otherwise.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/rbac/groupings", tag = "rbac",
    params(("tenant_id" = String, Path), ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<Grouping>, description = "a bare array when neither limit nor cursor is given")))]
pub(crate) async fn groupings(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    paging: Paging,
) -> Result<Response, Refusal> {
    let caller = viewer(&app, &credentials, &tenant)?;
    let catalogue = app.authority.catalogue();
    let all = catalogue
        .tenant(&tenant)
        .into_iter()
        .flat_map(|entry| entry.groupings.iter());
    // Cache the result per role, because a role may be assigned many times and each check scans all rules.
    let mut within: BTreeMap<&str, bool> = BTreeMap::new();
    let visible = all
        .filter(|grouping| {
            *within.entry(&grouping.role).or_insert_with(|| {
                role_is_within(
                    &catalogue,
                    &caller,
                    Action::RbacView,
                    &tenant,
                    &grouping.role,
                )
            })
        })
        .map(|grouping| (key(&[&grouping.user, &grouping.role]), grouping.clone()));
    listing(&paging, visible)
}

/// Assigns a role.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/rbac/groupings", tag = "rbac",
    params(("tenant_id" = String, Path)), request_body = Grouping, responses((status = 204)))]
pub(crate) async fn add_grouping(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    let (tenant, grouping) = permitted_grouping(&app, &credentials, &tenant, &body)?;
    check_not_of_installation(&app.authority.catalogue(), &tenant, &grouping.role)?;
    app.authority
        .submit(Command::AddGrouping(tenant, grouping))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a role assignment, named by the body.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/rbac/groupings", tag = "rbac",
    params(("tenant_id" = String, Path)), request_body = Grouping, responses((status = 204)))]
pub(crate) async fn remove_grouping(
    State(app): State<App>,
    Path(tenant): Path<String>,
    credentials: Credentials,
    body: Raw,
) -> Result<StatusCode, Refusal> {
    let (tenant, grouping) = permitted_grouping(&app, &credentials, &tenant, &body)?;
    check_not_built_in(&app, &tenant, &grouping.user)?;
    app.authority
        .submit(Command::RemoveGrouping(tenant, grouping, now()))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Parses a rule into a permission.
pub(super) fn permission(policy: &Policy) -> Result<Permission, Refusal> {
    let action: Action = policy
        .action
        .parse()
        .map_err(|_| Refusal::invalid("invalid action"))?;
    let object: Object = policy
        .object
        .parse()
        .map_err(|error| Refusal::invalid(format!("invalid object: {error}")))?;
    Permission::new(action, object).map_err(|error| Refusal::invalid(error.to_string()))
}

/// Refuses a new rule that older members of the cluster could not read.
pub(super) fn check_readable(app: &App, rule: &Permission) -> Result<(), Refusal> {
    if rule.object.is_prefix_of_caches() {
        check_enabled(app, SAFE_DEFAULTS)?;
    }
    Ok(())
}

/// Refuses a group name without an issuer, because it would match groups of that name at every identity provider.
fn check_group(who: &str) -> Result<(), Refusal> {
    let Some(group) = who.strip_prefix("group:") else {
        return Ok(());
    };
    match group.split_once('#') {
        Some((issuer, name)) if !issuer.is_empty() && !name.is_empty() => Ok(()),
        _ => Err(Refusal::invalid(
            "a group must have the form `group:{issuer}#{name}`",
        )),
    }
}

fn permitted_policy(
    app: &App,
    credentials: &Credentials,
    tenant: &str,
    body: &Raw,
) -> Result<(TenantId, Policy), Refusal> {
    let caller = app.caller_of(credentials, tenant)?;
    let policy: Policy = body.read()?;
    check_group(&policy.subject)?;
    let object = permission(&policy)?.object;
    if !caller
        .permissions()
        .holds(Action::RbacPolicyManage, &object)
    {
        let has_installation = app.authority.catalogue().installation().is_some();
        let message = "you are not allowed to manage rules on this object";
        return Err(Refusal::forbidden(
            match object.tenant().is_none() && has_installation {
                true => format!("{message}; {WHERE_OPERATORS_ARE}"),
                false => message.into(),
            },
        ));
    }
    Ok((name("tenant_id", tenant)?, policy))
}

fn permitted_grouping(
    app: &App,
    credentials: &Credentials,
    tenant: &str,
    body: &Raw,
) -> Result<(TenantId, Grouping), Refusal> {
    let caller = app.caller_of(credentials, tenant)?;
    let grouping: Grouping = body.read()?;
    check_group(&grouping.user)?;
    let catalogue = app.authority.catalogue();
    let action = Action::RbacAssignmentManage;
    if !role_is_within(&catalogue, &caller, action, tenant, &grouping.role) {
        return Err(Refusal::forbidden(
            "the role has permissions that you are not allowed to grant",
        ));
    }
    Ok((name("tenant_id", tenant)?, grouping))
}

/// Refuses to assign a system role, such as the cluster administrator's, in a tenant that has no rules for that role.
fn check_not_of_installation(
    catalogue: &Catalogue,
    tenant: &TenantId,
    role: &str,
) -> Result<(), Refusal> {
    let is_defined =
        |entry: &Arc<TenantEntry>| entry.policies.iter().any(|rule| rule.subject == role);
    let is_reserved = installation::ROLES.iter().any(|(name, _)| *name == role);
    if is_reserved
        && catalogue.installation().is_some()
        && !catalogue.tenant(tenant.as_str()).is_some_and(is_defined)
    {
        return Err(Refusal::forbidden(format!(
            "{role} has no rules in tenant {tenant}; {WHERE_OPERATORS_ARE}"
        )));
    }
    Ok(())
}

/// Refuses to remove rules or roles from the installation's administrators, members and brokers, because no caller
/// could restore them.
fn check_not_built_in(app: &App, tenant: &TenantId, holder: &str) -> Result<(), Refusal> {
    let account = holder.strip_prefix("sa:").unwrap_or_default();
    let is_built_in = [installation::ADMIN_ROLE, TENANT_ADMIN_ROLE].contains(&holder)
        || holder.starts_with(installation::NODE_PREFIX)
        || account.starts_with(installation::MEMBER_PREFIX);
    if is_built_in && app.authority.catalogue().is_installation(tenant.as_str()) {
        return Err(Refusal::forbidden(format!(
            "the cluster needs the rules and roles of {holder}, so they cannot be removed"
        )));
    }
    Ok(())
}

fn viewer(app: &App, credentials: &Credentials, tenant: &str) -> Result<Caller, Refusal> {
    let caller = app.caller_of(credentials, tenant)?;
    let views = caller
        .permissions()
        .grants()
        .iter()
        .any(|one| one.action == Action::RbacView);
    if views {
        Ok(caller)
    } else {
        Err(Refusal::forbidden("this needs `rbac.view`"))
    }
}

fn may_see(caller: &Caller, object: &Object) -> bool {
    caller.permissions().holds(Action::RbacView, object)
}

/// Whether the caller may perform `action` on every object that the role's rules name. For a role without rules, the
/// caller needs `action` on the whole tenant, because the role may get any permission later.
fn role_is_within(
    catalogue: &Catalogue,
    caller: &Caller,
    action: Action,
    tenant: &str,
    role: &str,
) -> bool {
    let whole = Object::Tenant(tenant.into());
    let Some(entry) = catalogue.tenant(tenant) else {
        return false;
    };
    let brings = granted(
        role,
        entry.groupings.iter().map(|grouping| felix_auth::Grouping {
            user: &grouping.user,
            role: &grouping.role,
        }),
        entry.policies.iter().map(|policy| felix_auth::Policy {
            subject: &policy.subject,
            object: &policy.object,
            action: &policy.action,
        }),
    );
    if brings.is_empty() {
        return caller.permissions().holds(action, &whole);
    }
    brings
        .iter()
        .all(|one| caller.permissions().holds(action, &one.object))
}

/// Joins the parts into a paging key that sorts in the same order as the parts do.
fn key(parts: &[&str]) -> String {
    parts.join("\u{0}")
}

fn listing<T: Serialize>(
    paging: &Paging,
    items: impl Iterator<Item = (String, T)>,
) -> Result<Response, Refusal> {
    if paging.is_asked_for() {
        return Ok(Json(paging.read()?.cut(items)).into_response());
    }
    Ok(Json(Window::all().cut(items).items).into_response())
}
