//! Fills in `--replication` and `--consistency` when a stream or cache is created.

use felix_controlplane_client::routes;
use serde_json::Value;

use super::Collection;
use super::stream::{pascal, put};
use crate::cli::Replication;
use crate::exit::Failure;
use crate::output::Output;

/// The default number of copies for durable data.
pub(super) async fn default_copies(all: &Collection) -> Result<u32, Failure> {
    let info: Value = all.api.call(routes::system_info()).await?;
    let copies = info.get("default_replication_factor");
    let copies = copies.and_then(|copies| u32::try_from(copies.as_u64()?).ok());
    Ok(copies.unwrap_or(1))
}

/// Whether the control plane's record of a stream or cache says that it is not durable.
pub(super) fn is_in_memory(record: &Value) -> bool {
    record.get("durable") == Some(&Value::Bool(false))
}

/// Warns if an in-memory stream or cache asks for several copies, because brokers keep only one.
pub(super) fn warn_of_unused_copies(output: Output, record: &Value) {
    let copies = record.get("replication_factor").and_then(Value::as_u64);
    if let Some(copies @ 2..) = copies.filter(|_| is_in_memory(record)) {
        output.warn(&format!(
            "--replication {copies} has no effect: in-memory data has one copy, which is lost when its broker stops"
        ));
    }
}

impl Replication {
    /// Adds the replication factor and the consistency level to the request that creates the stream or cache `name`.
    pub(super) async fn complete(
        &self,
        all: &Collection,
        name: &str,
        body: &mut Value,
    ) -> Result<(), Failure> {
        let number = |from: &Value, field: &str| from.get(field).and_then(Value::as_u64);
        // If the stream or cache exists, use its settings as the defaults. Repeating a create then succeeds even after
        // the cluster has grown.
        let existing = all.get(name).await.unwrap_or_default();
        let copies = match self
            .replication_factor
            .map(u64::from)
            .or_else(|| number(&existing, "replication_factor"))
        {
            Some(copies) => copies,
            None if body.get("durable") == Some(&Value::Bool(false)) => 1,
            None => default_copies(all).await?.into(),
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
