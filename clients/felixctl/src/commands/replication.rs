//! Fills in `--replication` and `--consistency` when a stream or cache is created.

use felix_controlplane_client::routes;
use serde_json::Value;

use super::Collection;
use super::stream::{pascal, put};
use crate::cli::Replication;
use crate::exit::Failure;

/// The default number of copies for durable data.
pub(super) async fn default_copies(all: &Collection) -> Result<u32, Failure> {
    let info: Value = all.api.call(routes::system_info()).await?;
    let copies = info.get("default_replication_factor");
    let copies = copies.and_then(|copies| u32::try_from(copies.as_u64()?).ok());
    Ok(copies.unwrap_or(1))
}

impl Replication {
    /// Adds both settings to the body that creates the stream or cache `name`.
    pub(super) async fn complete(
        &self,
        all: &Collection,
        name: &str,
        body: &mut Value,
    ) -> Result<(), Failure> {
        let number = |from: &Value, field: &str| from.get(field).and_then(Value::as_u64);
        // Repeating a create must succeed after the cluster has grown, so an existing stream supplies the defaults.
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
