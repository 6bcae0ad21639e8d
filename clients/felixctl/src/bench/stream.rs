//! Creates a temporary stream or cache for a benchmark and deletes it afterwards, unless the user named a stream.

use felix_meta::{Consistency, Delivery, StreamKind, SyncMode};
use serde_json::{Value, json};

use crate::cli::Common;
use crate::commands::{App, Collection};
use crate::exit::Failure;
use crate::settings::Settings;

/// The settings of a temporary stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kind {
    pub(super) durable: bool,
    pub(super) sync: Option<SyncMode>,
    pub(super) shards: u32,
}

/// A stream or cache to measure on.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) name: String,
    /// The control plane API for deleting the stream or cache afterwards. Set only if the benchmark created it.
    own: Option<Collection>,
}

impl Stream {
    /// Uses the stream that the user named, or creates a temporary one.
    pub(super) async fn open(
        app: &App,
        settings: &Settings,
        common: &Common,
        kind: Kind,
    ) -> Result<Self, Failure> {
        if let Some(name) = &common.stream {
            return Ok(Self {
                name: name.clone(),
                own: None,
            });
        }
        Self::make(app, settings, "stream", |name| spec(name, kind)).await
    }

    /// Creates a durable cache with one shard.
    pub(super) async fn cache(
        app: &App,
        settings: &Settings,
        copies: u32,
    ) -> Result<Self, Failure> {
        let consistency = match copies > 1 {
            true => Consistency::Quorum,
            false => Consistency::Leader,
        };
        let spec = |name: &str| {
            json!({
                "cache": name,
                "shards": 1,
                "sync": SyncMode::Periodic,
                "replication_factor": copies,
                "consistency": consistency,
            })
        };
        Self::make(app, settings, "cache", spec).await
    }

    async fn make(
        app: &App,
        settings: &Settings,
        kind: &'static str,
        spec: impl FnOnce(&str) -> Value,
    ) -> Result<Self, Failure> {
        let number = getrandom::u32().map_err(|error| Failure::failed(error.to_string()))?;
        let name = format!("bench-{number:08x}");
        let all = Collection::open(app, settings, kind).await?;
        all.api.call(all.routes.create(kind, &spec(&name))).await?;
        Ok(Self {
            name,
            own: Some(all),
        })
    }

    /// Deletes the stream or cache if the benchmark created it. A failed delete is only a warning, because the results
    /// are still valid.
    pub(super) async fn close(self) {
        if let Some(all) = self.own
            && let Err(failure) = all.delete(&self.name).await
        {
            eprintln!("{} could not be removed: {}", self.name, failure.message);
        }
    }
}

fn spec(name: &str, kind: Kind) -> Value {
    let mut spec = json!({
        "stream": name,
        "kind": StreamKind::Stream,
        "shards": kind.shards,
        "replication_factor": 1,
        "retention": {"max_age_seconds": null, "max_size_bytes": null},
        "consistency": Consistency::Leader,
        "delivery": Delivery::AtLeastOnce,
        "durable": kind.durable,
    });
    if let (Some(spec), Some(sync)) = (spec.as_object_mut(), kind.sync) {
        spec.insert("sync".into(), json!(sync));
    }
    spec
}
