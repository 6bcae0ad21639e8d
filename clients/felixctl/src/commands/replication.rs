//! Fills in `--replication` and `--consistency` when a stream or cache is created.

use felix_controlplane_client::routes;
use felix_meta::Consistency;
use serde::Deserialize;
use serde_json::Value;

use super::Collection;
use super::stream::put;
use crate::cli::Replication;
use crate::exit::Failure;

/// The number of copies that a request states for durable data, if the user gave none.
pub(super) async fn default_copies(all: &Collection) -> Result<Option<u32>, Failure> {
    let info = all.api.fetch(routes::cluster::system_info()).await?;
    Ok(info.copies_to_state())
}

/// The fields that the records of streams and caches share.
#[derive(Deserialize)]
struct Replicated {
    replication_factor: u32,
    consistency: Consistency,
}

impl Replication {
    /// Adds the replication factor and the consistency level to the request that creates the stream or cache `name`.
    pub(super) async fn complete(
        &self,
        all: &Collection,
        name: &str,
        is_durable: bool,
        body: &mut Value,
    ) -> Result<(), Failure> {
        // If the stream or cache exists, use its settings as the defaults. Repeating a create then succeeds even after
        // the cluster has grown.
        let existing = all.get::<Replicated>(name).await.ok();
        let existing_copies = existing.as_ref().map(|it| it.replication_factor);
        let copies = match self.replication_factor.or(existing_copies) {
            None if is_durable => default_copies(all).await?,
            copies => copies,
        };
        let consistency = match (self.consistency, existing) {
            (Some(given), _) => given,
            (None, Some(existing)) => existing.consistency,
            (None, None) if copies > Some(1) => Consistency::Quorum,
            (None, None) => Consistency::Leader,
        };
        if let Some(body) = body.as_object_mut() {
            put(body, "replication_factor", copies);
            put(body, "consistency", Some(consistency));
        }
        Ok(())
    }
}
