//! Fills in `--replication` and `--consistency` when a stream or cache is created.

use serde_json::Value;

use super::stream::{pascal, put};
use crate::api::Api;
use crate::cli::Replication;
use crate::exit::Failure;

impl Replication {
    /// Adds both settings to the body that creates the stream or cache at `path`.
    pub(super) async fn complete(
        &self,
        api: &Api,
        path: &str,
        body: &mut Value,
    ) -> Result<(), Failure> {
        let number = |from: &Value, name: &str| from.get(name).and_then(Value::as_u64);
        // Repeating a create must succeed after the cluster has grown, so an existing stream supplies the defaults.
        let existing = api.get(path).await.unwrap_or_default();
        let copies = match self
            .replication_factor
            .map(u64::from)
            .or_else(|| number(&existing, "replication_factor"))
        {
            Some(copies) => copies,
            None if body.get("durable") == Some(&Value::Bool(false)) => 1,
            None => number(
                &api.get("/v1/system/info").await?,
                "default_replication_factor",
            )
            .unwrap_or(1),
        };
        let default = if copies > 1 { "quorum" } else { "leader" };
        let consistency = self
            .consistency
            .as_deref()
            .or_else(|| existing.get("consistency")?.as_str());
        if let Some(body) = body.as_object_mut() {
            put(body, "replication_factor", Some(copies));
            put(
                body,
                "consistency",
                Some(pascal(consistency.unwrap_or(default))),
            );
        }
        Ok(())
    }
}
