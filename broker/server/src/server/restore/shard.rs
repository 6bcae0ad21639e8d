//! Receives one shard, on the broker that leads it.
//!
//! The archive is unpacked and checked in the staging directory, and then renamed into place. So a shard's directory
//! exists only once it is complete, and a repeated upload leaves it alone.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_engine::replica::StartRecord;
use felix_journal::backup::{skip, tree};
use felix_journal::{data_dir, durable};
use felix_meta::backup::ShardUpload;
use felix_meta::{ResourceId, SAFE_DEFAULTS};
use felix_model::{Incarnation, ShardIndex};
use felix_process::http::Upload;
use felix_wire::error::Failure;

use super::refused::{UploadRefused, unavailable};
use super::{Unpacked, check_restoring, read_upload};
use crate::logs::log::{Log, Store};
use crate::logs::registry::Registry;
use crate::logs::registry::handle::Handle;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::retention::log_start;
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::restored::{detach_cache, detach_stream};
use crate::server::follow::{any_cache_spec, any_stream_spec};

pub(super) async fn receive(
    shared: &Arc<BrokerContext>,
    wanted: &ShardUpload,
    upload: Upload,
) -> Result<(), UploadRefused> {
    read_upload(shared, wanted, upload, install).await?;
    let logs = Box::pin(open(shared, wanted)).await?;
    let flush = move || logs.iter().try_for_each(|log| log.flush().map(drop));
    let flushed = tokio::task::spawn_blocking(flush).await;
    flushed.map_err(unavailable)?.map_err(unavailable)
}

/// Checks an archive, and moves its shard into the data directory. Blocking.
fn install(
    shared: &BrokerContext,
    wanted: &ShardUpload,
    upload: &mut Upload,
) -> Result<(), UploadRefused> {
    check_target(shared, wanted)?;
    let store = &shared.shards.store;
    let disk = store.disk.as_ref();
    let target = directory(
        &store.root,
        &wanted.resource,
        wanted.incarnation,
        wanted.shard,
    );
    if target.exists() {
        return Ok(());
    }
    let unpacked = Unpacked::new(store, wanted, upload)?;
    let source = directory(
        &unpacked.root,
        &wanted.source,
        wanted.source_incarnation,
        wanted.shard,
    );
    if !source.is_dir() {
        let why = "the archive does not hold this shard";
        return Err(UploadRefused::Damaged(why.into()));
    }
    let checked = unpacked.beside("checked");
    tree::read(&source, &[""], Some(&checked), &|_| ())?;
    let log = checked.join("data");
    if let Some(start) = wanted.start {
        log_start::store(disk, &log, start, &[])?;
    }
    let now = crate::clock::now();
    let catalogue = shared.names.catalogue();
    match wanted.resource {
        ResourceId::Cache(_) => skip::cache(disk, &log, now)?,
        // The last release would count the gap as a group's backlog.
        ResourceId::Stream(_) if catalogue.cluster().awaits_finalize(SAFE_DEFAULTS) => {}
        ResourceId::Stream(_) => {
            let marker = StartRecord::of_restore(now).map_err(unavailable)?;
            skip::stream(disk, &log, now, marker)?;
        }
    }
    let resource = target.parent().unwrap_or(&target);
    store.journal.claim_spelling(&target)?;
    durable::create_dirs(disk, resource)?;
    durable::rename(disk, &checked, &target)?;
    remove_if_deleted(shared, store, wanted, resource)
}

/// Removes the files of a target that was deleted during the upload, because nothing else would until the next start.
fn remove_if_deleted(
    shared: &BrokerContext,
    store: &Store,
    wanted: &ShardUpload,
    resource: &Path,
) -> Result<(), UploadRefused> {
    let catalogue = shared.names.catalogue();
    if catalogue
        .cluster()
        .was_deleted(&wanted.resource, wanted.incarnation)
    {
        durable::remove_tree(store.disk.as_ref(), resource)?;
    }
    Ok(())
}

fn check_target(shared: &BrokerContext, wanted: &ShardUpload) -> Result<(), UploadRefused> {
    check_restoring(shared, wanted)?;
    let catalogue = shared.names.catalogue();
    let assignment = catalogue
        .cluster()
        .assignment(&wanted.resource, wanted.shard);
    let me = shared.shards.cluster().me;
    match assignment.is_some_and(|it| it.leader == me) {
        true => Ok(()),
        false => Err(UploadRefused::NotRestoring),
    }
}

/// Opens an installed shard, which proves that it can be served, and ends its transactions. Returns its logs.
async fn open(shared: &BrokerContext, wanted: &ShardUpload) -> Result<Vec<Log>, UploadRefused> {
    check_target(shared, wanted)?;
    let catalogue = shared.names.catalogue();
    let config = &shared.config;
    let logs = match &wanted.resource {
        ResourceId::Stream(id) => {
            let handle = handle(
                &shared.shards,
                any_stream_spec(&catalogue, id, config),
                wanted,
            )?;
            let detached = detach_stream(shared, &handle, wanted.shard).await;
            detached.map_err(Failure::from)
        }
        ResourceId::Cache(id) => {
            let handle = handle(
                &shared.caches,
                any_cache_spec(&catalogue, id, config),
                wanted,
            )?;
            detach_cache(shared, &handle, wanted.shard).await
        }
    };
    logs.map_err(|failure| unavailable(failure.message))
}

/// The target's handle. Fails if a later restore has taken its name, whose shards must not be opened yet.
fn handle<S: Spec>(
    registry: &Arc<Registry<S>>,
    spec: Option<S>,
    wanted: &ShardUpload,
) -> Result<Arc<Handle<S>>, UploadRefused> {
    let handle = spec.map(|spec| registry.handle(spec));
    let handle = handle.filter(|it| it.spec().incarnation() == wanted.incarnation);
    handle.ok_or(UploadRefused::NotRestoring)
}

/// The directory with a shard's logs and the files beside them.
fn directory(
    root: &Path,
    resource: &ResourceId,
    incarnation: Incarnation,
    shard: ShardIndex,
) -> PathBuf {
    let mut log = match resource {
        ResourceId::Stream(id) => data_dir::log_dir(root, id, incarnation, shard),
        ResourceId::Cache(id) => data_dir::cache_log_dir(root, id, incarnation, shard),
    };
    log.pop();
    log
}
