//! Reads the state of the cluster as JSON, for programs that only show it.

use serde_json::Value;

use crate::api::Api;
use crate::call::CallFailed;

impl Api {
    /// The items of `/v1/nodes`. Needs `node.view` over the cluster.
    ///
    /// # Errors
    /// [`CallFailed`].
    pub async fn list_brokers(&self) -> Result<Vec<Value>, CallFailed> {
        self.all(&["v1", "nodes"]).await
    }

    /// The items of `/v1/shard-assignments`. Needs `node.view` over the cluster.
    ///
    /// # Errors
    /// [`CallFailed`].
    pub async fn list_assignments(&self) -> Result<Vec<Value>, CallFailed> {
        self.all(&["v1", "shard-assignments"]).await
    }

    /// The answer of `/v1/shard-moves`. Needs `node.view` over the cluster.
    ///
    /// # Errors
    /// [`CallFailed`].
    pub async fn list_moves(&self) -> Result<Value, CallFailed> {
        self.get(&["v1", "shard-moves"]).await
    }

    /// The answer of `/v1/system/info`.
    ///
    /// # Errors
    /// [`CallFailed`].
    pub async fn system_info(&self) -> Result<Value, CallFailed> {
        self.get(&["v1", "system", "info"]).await
    }
}
