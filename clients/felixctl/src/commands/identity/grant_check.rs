//! Warns about grants that the control plane accepts but that will not work as intended.

use std::collections::BTreeSet;

use felix_auth::{Action, Object};
use felix_controlplane_client::routes::TenantRoutes;
use felix_meta::{Grouping, Policy};
use felix_model::close_matches;

use super::actions::objects;
use crate::api::Api;
use crate::exit::Exit;
use crate::output::Output;
use crate::parse::show_size;
use crate::settings::TOKEN_BYTES_MAX;

/// The approximate size of a token without its permissions: the header, signature and other claims.
const TOKEN_BASE_BYTES: usize = 600;

/// Warns if a role has no rules, or if it makes the token of a principal with that role too large. The change to the
/// role has already succeeded, so this check is silently skipped if the caller may not list the rules.
pub(super) async fn check_role(output: Output, api: &Api, tenant: &TenantRoutes, role: &str) {
    let groupings = api.fetch_all(tenant.groupings()).await.unwrap_or_default();
    let holders: Vec<&str> = groupings
        .iter()
        .filter(|it| it.role == role)
        .map(|it| it.user.as_str())
        .collect();
    if holders.is_empty() {
        return;
    }
    let Ok(rules) = api.fetch_all(tenant.policies()).await else {
        return;
    };
    if permissions(role, &groupings, &rules).is_empty() {
        let close = close_matches(role, rules.iter().map(|it| it.subject.as_str()));
        let advice = close.first().map_or_else(
            || "add some with `felixctl rbac policy add`".to_owned(),
            |close| format!("did you mean {close}?"),
        );
        output.warn(&format!(
            "{role} has no rules, so it allows nothing; {advice}"
        ));
    }
    for holder in holders {
        // Estimate the token's size. Each permission appears as `"action:object",` in the token's JSON, and the JSON is
        // encoded as base64.
        let permissions = permissions(holder, &groupings, &rules);
        let json: usize = permissions
            .iter()
            .map(|(action, object)| action.len() + object.len() + 4)
            .sum();
        let bytes = (TOKEN_BASE_BYTES + json * 4 / 3) as u64;
        if bytes > TOKEN_BYTES_MAX {
            return output.warn(&format!(
                "{holder} may be unable to sign in: its {} rules need a token of about {}, and the limit is {}; \
                 combine rules with a wildcard such as orders.*",
                permissions.len(), show_size(bytes), show_size(TOKEN_BYTES_MAX),
            ));
        }
    }
}

/// Warns if `id` was meant to name a service account, but does not. Other principals are not known in advance.
pub(super) async fn check_principal(output: Output, api: &Api, tenant: &TenantRoutes, id: &str) {
    let name = id.strip_prefix("sa:");
    if name.is_none() && id.contains(':') {
        return;
    }
    let account = api.call(tenant.account(name.unwrap_or(id))).await;
    match (name, account) {
        (Some(_), Err(failure)) if failure.exit == Exit::NotFound => output.warn(&format!(
            "this tenant has no principal {id}; check the spelling"
        )),
        (None, Ok(_)) => output.warn(&format!(
            "this does not apply to the service account {id}, whose principal is sa:{id}"
        )),
        _ => {}
    }
}

/// Warns of a rule on a stream or a cache whose action is never checked against one.
pub(super) fn check_object(output: Output, action: Action, object: &Object) {
    let kind = if matches!(object, Object::Stream { .. }) {
        "stream:"
    } else if matches!(object, Object::Cache { .. }) {
        "cache:"
    } else {
        return;
    };
    let fitting = objects(action);
    if !fitting.iter().any(|it| it.starts_with(kind)) {
        output.warn(&format!(
            "this rule allows nothing, because {action} applies to {}",
            fitting.join(" or ")
        ));
    }
}

/// Each action and object that a subject gets, directly or through roles.
fn permissions<'a>(
    subject: &'a str,
    groupings: &'a [Grouping],
    rules: &'a [Policy],
) -> BTreeSet<(&'a str, &'a str)> {
    let mut subjects = BTreeSet::new();
    let mut pending = vec![subject];
    while let Some(next) = pending.pop() {
        if subjects.insert(next) {
            let held = groupings.iter().filter(|it| it.user == next);
            pending.extend(held.map(|it| it.role.as_str()));
        }
    }
    let rules = rules
        .iter()
        .filter(|it| subjects.contains(it.subject.as_str()));
    rules
        .map(|it| (it.action.as_str(), it.object.as_str()))
        .collect()
}
