//! Calls that read how much storage tenants use.

use felix_meta::{StorageItem, StorageReport};
use felix_model::TenantId;

use crate::api::Api;
use crate::call::CallFailed;
use crate::routes;

impl Api {
    /// The storage of a tenant, and then of each of its namespaces. The token needs `quota.manage`.
    pub async fn storage(&self, tenant: &TenantId) -> Result<Vec<StorageItem>, CallFailed> {
        self.all(routes::tenant(tenant).storage()).await
    }

    /// What the brokers other than `node` hold for the tenants that have a storage quota.
    pub async fn storage_elsewhere(&self, node: &str) -> Result<StorageReport, CallFailed> {
        self.caller.read(routes::storage_elsewhere(node)).await
    }
}
