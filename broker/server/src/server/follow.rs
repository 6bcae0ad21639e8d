//! Follows the catalogue and applies its changes to logins, quotas and shards.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use felix_controlplane_client::{Api, Credential, Follower, Given, Held, Trust};
use felix_meta::{Catalogue, ResourceId};
use felix_model::{CacheId, ShardIndex, StreamId};
use tokio::time::{Instant, sleep_until};

use super::refused::StartRefused;
use crate::config::Config;
use crate::logs::cache::CacheSpec;
use crate::logs::registry::Registry;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::StreamSpec;
use crate::metrics::Metrics;
use crate::operations::catalogue::spec;
use crate::operations::shared::BrokerContext;
use crate::protocol::service::Service;

/// How long after a catalogue change all streams and caches are checked again. A request that raced
/// with the change may have opened one of them with the older catalogue.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// The broker's link to the control plane.
pub(crate) struct Following {
    pub(crate) api: Api,
    pub(crate) follower: Follower,
    /// The credential to renew, if there is one.
    pub(crate) credential: Option<Credential>,
}

/// Fetches the first copy of the catalogue.
pub(crate) async fn follow(
    config: &Config,
    token: Option<Held>,
    metrics: &Metrics,
) -> Result<Following, StartRefused> {
    let refused = |error: &dyn std::fmt::Display| StartRefused::Endpoint(error.to_string());
    let trust = match &config.controlplane_ca {
        Some(file) => Trust::roots_file(file).map_err(|error| refused(&error))?,
        None => Trust::default(),
    };
    let given = Given {
        token,
        token_file: config.node_token_file.clone(),
        refresh_token_file: config.node_refresh_token_file.clone(),
    };
    let url = &config.controlplane_url;
    let (source, credential) = given.source(url, &trust).map_err(|error| refused(&error))?;
    let api = Api::with_trust(url, source, &trust).map_err(|error| refused(&error))?;
    let tell = |event| metrics.credential(event);
    let follower = Follower::start_with(api.clone(), credential.as_ref(), tell).await?;
    Ok(Following {
        api,
        follower,
        credential,
    })
}

/// Applies catalogue changes to the served streams and caches: deletions, new incarnations and new settings.
pub(crate) async fn follow_changes(service: &Service) {
    let shared = &service.shared;
    let mut changes = shared.names.follower().watch();
    // Read the catalogue before scanning the disk, so that a deletion during the scan is noticed.
    let mut before = shared.names.catalogue();
    apply_assignments(shared, &Catalogue::default(), &before);
    // Opening every log can take minutes, and revocations and failovers must not wait for it.
    tokio::select! {
        () = shared.verify_shards() => {}
        () = follow_urgent_changes(service) => return,
    }
    let mut recheck_at: Option<Instant> = None;
    loop {
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep_until(recheck_at.unwrap_or_else(Instant::now)), if recheck_at.is_some() => {}
        }
        let after = Arc::clone(&changes.borrow_and_update());
        // Enforce revocations first, so that the clients of a deleted tenant are told that their login was revoked.
        service.enforce(&before, &after);
        shared.quotas.follow(&after);
        let is_due = recheck_at.take_if(|at| *at <= Instant::now()).is_some();
        if !Arc::ptr_eq(&before, &after) {
            recheck_at.get_or_insert_with(|| Instant::now() + RECHECK_AFTER);
        }
        let changed = after.changed_since(&before).filter(|_| !is_due);
        apply_settings(shared, changed, &before, &after);
        apply_assignments(shared, &before, &after);
        before = after;
    }
}

/// Applies settings and deletions to the `changed` streams and caches, or to all if that is `None`.
fn apply_settings(
    shared: &BrokerContext,
    changed: Option<BTreeSet<&ResourceId>>,
    before: &Catalogue,
    after: &Catalogue,
) {
    let streams = &shared.shards;
    let caches = &shared.caches;
    let stream = |catalogue: &Catalogue, id: &StreamId| stream_spec(catalogue, id, &shared.config);
    let cache = |catalogue: &Catalogue, id: &CacheId| cache_spec(catalogue, id, &shared.config);
    let Some(changed) = changed else {
        streams.follow_catalogue(streams.handles(), before, after, stream);
        caches.follow_catalogue(caches.handles(), before, after, cache);
        return;
    };
    for resource in changed {
        match resource {
            ResourceId::Stream(id) => {
                streams.follow_catalogue(streams.get(id), before, after, stream)
            }
            ResourceId::Cache(id) => caches.follow_catalogue(caches.get(id), before, after, cache),
        }
    }
}

/// Applies changes of the catalogue to logins, quotas and assignments only.
async fn follow_urgent_changes(service: &Service) {
    let mut changes = service.shared.names.follower().watch();
    let mut before = Arc::new(Catalogue::default());
    loop {
        let after = Arc::clone(&changes.borrow_and_update());
        service.enforce(&before, &after);
        service.shared.quotas.follow(&after);
        apply_assignments(&service.shared, &before, &after);
        before = after;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

impl BrokerContext {
    /// Opens every unreplicated shard that has a directory, or had one.
    pub(crate) async fn verify_shards(&self) {
        let catalogue = self.names.catalogue();
        let orphans = self
            .shards
            .verify_all(
                &catalogue,
                |it, id| any_stream_spec(it, id, &self.config),
                ResourceId::Stream,
            )
            .await;
        self.metrics.shards_orphaned.set(f64::from(orphans));
        self.caches
            .verify_all(
                &catalogue,
                |it, id| any_cache_spec(it, id, &self.config),
                ResourceId::Cache,
            )
            .await;
        for (log, key) in self.shards.store.single_copies() {
            let catalogue = self.names.catalogue();
            match &key.resource {
                ResourceId::Stream(id) => {
                    let spec = any_stream_spec(&catalogue, id, &self.config);
                    self.shards.open_single_copy(&log, &key, spec).await;
                }
                ResourceId::Cache(id) => {
                    let spec = any_cache_spec(&catalogue, id, &self.config);
                    self.caches.open_single_copy(&log, &key, spec).await;
                }
            }
        }
    }
}

/// Updates the peers, and the shards whose assignments changed.
fn apply_assignments(shared: &BrokerContext, before: &Catalogue, after: &Catalogue) {
    shared.shards.cluster().set_peers(after);
    let old = before.cluster();
    let new = after.cluster();
    let changed = after.changed_since(before).unwrap_or_else(|| {
        let placements = new.changed_since(old).into_iter();
        placements.map(|(resource, _)| resource).collect()
    });
    for resource in changed {
        let Some(placement) = new.placement(resource) else {
            continue;
        };
        let shards = placement.changed_since(old.placement(resource).map(Arc::as_ref));
        match resource {
            _ if shards.is_empty() => {}
            ResourceId::Stream(id) => reconcile(
                &shared.shards,
                stream_spec(after, id, &shared.config),
                shards,
            ),
            ResourceId::Cache(id) => reconcile(
                &shared.caches,
                cache_spec(after, id, &shared.config),
                shards,
            ),
        }
    }
}

fn reconcile<S: Spec>(registry: &Arc<Registry<S>>, spec: Option<S>, shards: Vec<ShardIndex>) {
    let Some(spec) = spec else { return };
    let handle = registry.handle(spec);
    for shard in shards {
        registry.reconcile(&handle, shard);
    }
}

/// A stream that is being restored has no spec, because opening one of its shards before its upload would create an
/// empty log.
pub(super) fn stream_spec(
    catalogue: &Catalogue,
    id: &StreamId,
    config: &Config,
) -> Option<StreamSpec> {
    let spec = any_stream_spec(catalogue, id, config);
    spec.filter(|spec| !catalogue.is_restoring(&spec.resource()))
}

/// Like [`stream_spec`], for a cache.
pub(super) fn cache_spec(
    catalogue: &Catalogue,
    id: &CacheId,
    config: &Config,
) -> Option<CacheSpec> {
    let spec = any_cache_spec(catalogue, id, config);
    spec.filter(|spec| !catalogue.is_restoring(&spec.resource()))
}

/// Like [`stream_spec`], but includes a stream that is being restored.
pub(super) fn any_stream_spec(
    catalogue: &Catalogue,
    id: &StreamId,
    config: &Config,
) -> Option<StreamSpec> {
    if id.is_internal() {
        return Some(crate::logs::driver::attached::internal_spec(id.clone()));
    }
    let record = catalogue.stream(
        id.tenant.as_str(),
        id.namespace.as_str(),
        id.stream.as_str(),
    );
    record.map(|record| spec(record, catalogue, config))
}

/// Like [`cache_spec`], but includes a cache that is being restored.
pub(super) fn any_cache_spec(
    catalogue: &Catalogue,
    id: &CacheId,
    config: &Config,
) -> Option<CacheSpec> {
    let record = catalogue.cache(id.tenant.as_str(), id.namespace.as_str(), id.cache.as_str());
    record.map(|record| CacheSpec::of(record, config))
}
