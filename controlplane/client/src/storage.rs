//! Calls that report and read how much storage tenants use.

use felix_meta::health::BrokerReport;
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

    /// Reports what a standalone broker holds. A cluster's brokers do that in the reports of their shards.
    pub async fn report_storage(
        &self,
        node: &str,
        storage: StorageReport,
    ) -> Result<(), CallFailed> {
        let report = BrokerReport {
            storage: Some(storage),
            ..BrokerReport::default()
        };
        self.caller
            .send_only(routes::report_shards(node, &report))
            .await
    }
}
