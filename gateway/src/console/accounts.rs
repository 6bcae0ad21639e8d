//! Lists the tenant's service accounts, role assignments and rules.

use axum::Json;
use felix_controlplane_client::CallFailed;
use serde_json::{Value, json};

use super::caller::Caller;
use super::refusal::Refusal;

/// Lists service accounts, role assignments and rules. In the reply, `accounts` is null if the caller may see
/// the rules but not the service accounts.
pub(super) async fn list(caller: Caller) -> Result<Json<Value>, Refusal> {
    let api = caller.api().await?;
    let tenant = caller.app.console.tenant();
    let (policies, groupings) = tokio::try_join!(api.policies(tenant), api.groupings(tenant))?;
    let accounts = match api.list_accounts(tenant).await {
        Err(CallFailed::Refused { status: 403, .. }) => None,
        listed => Some(listed?),
    };
    Ok(Json(
        json!({ "accounts": accounts, "groupings": groupings, "policies": policies }),
    ))
}
