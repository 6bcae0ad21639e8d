//! Shows the storage that a namespace and its tenant use, beside their quotas.

use axum::Json;
use axum::extract::Path;
use felix_controlplane_client::CallFailed;
use felix_meta::StorageItem;
use serde::Serialize;
use utoipa::ToSchema;

use super::caller::Caller;
use super::refusal::Refusal;
use super::shown::Listing;

/// The storage of a tenant or a namespace, in all copies and with history.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Storage {
    /// `tenant` or `namespace`.
    scope: String,
    bytes: u64,
    #[schema(required)]
    limit_bytes: Option<u64>,
}

/// Lists the tenant and then the namespace. The list is empty for a user who may not see quotas.
pub(super) async fn list(
    caller: Caller,
    Path(namespace): Path<String>,
) -> Result<Json<Listing<Storage>>, Refusal> {
    let api = caller.api().await?;
    let mut items = match api.storage(caller.app.console.tenant()).await {
        Err(CallFailed::Refused { status: 403, .. }) => Vec::new(),
        listed => listed?,
    };
    items.retain(|item| item.scope == "tenant" || item.name == namespace);
    let shown = |item: StorageItem| Storage {
        scope: item.scope,
        bytes: item.bytes,
        limit_bytes: item.limit_bytes,
    };
    Ok(Json(Listing::whole(items.into_iter().map(shown).collect())))
}
