//! Refuses the settings of a stream or cache that brokers would not obey.
//!
//! These checks look at the request alone, before defaults are filled in, so stored records and templates stay usable.

use felix_meta::record::CACHE_MEMORY_BYTES_DEFAULT;
use felix_meta::{
    CachePatch, CacheRecord, CacheSpec, Cleanup, Delivery, StreamPatch, StreamRecord, StreamSpec,
    SyncMode,
};

use super::error::Refusal;
use crate::app::App;

/// Checks the streams and caches that a request or a template creates.
pub(super) fn check_new(
    app: &App,
    streams: &[StreamSpec],
    caches: &[CacheSpec],
) -> Result<(), Refusal> {
    let own = &app.config.region_id;
    for spec in streams {
        check_storage(
            spec.durable,
            spec.replication_factor,
            spec.sync,
            spec.cleanup,
        )?;
        if spec.durable {
            check_durable_delivery(spec.delivery)?;
        }
        if spec.region.as_ref().is_some_and(|region| region != own) {
            return Err(Refusal::invalid(format!(
                "`region` must be `{own}`, because this cluster keeps all its records there; leave it out"
            )));
        }
    }
    for spec in caches {
        let is_durable = spec.durable.unwrap_or(true);
        check_storage(is_durable, spec.replication_factor, spec.sync, None)?;
        if is_durable
            && spec
                .memory_bytes
                .is_some_and(|bytes| bytes != CACHE_MEMORY_BYTES_DEFAULT)
        {
            return Err(Refusal::invalid(
                "a durable cache evicts nothing; leave out `memory_bytes`, or set `durable` to false",
            ));
        }
    }
    Ok(())
}

pub(super) fn check_stream_change(held: &StreamRecord, patch: &StreamPatch) -> Result<(), Refusal> {
    let is_durable = patch.durable.unwrap_or(held.durable);
    // A broker would have to open the shards again, and that empties them.
    if !held.durable && !is_durable && patch.overflow.is_some_and(|it| it != held.overflow) {
        return Err(Refusal::invalid(
            "an in-memory stream keeps the `overflow` that it was created with; remove the stream and create it again",
        ));
    }
    if is_durable && (patch.delivery.is_some() || !held.durable) {
        check_durable_delivery(patch.delivery.unwrap_or(held.delivery))?;
    }
    check_storage(
        is_durable,
        patch.replication_factor,
        patch.sync,
        patch.cleanup,
    )
}

pub(super) fn check_cache_change(held: &CacheRecord, patch: &CachePatch) -> Result<(), Refusal> {
    check_storage(held.durable, patch.replication_factor, patch.sync, None)
}

fn check_durable_delivery(delivery: Delivery) -> Result<(), Refusal> {
    match delivery {
        Delivery::AtLeastOnce => Ok(()),
        Delivery::AtMostOnce => Err(Refusal::invalid(
            "a durable stream cannot deliver at most once, because its groups retry jobs; set `delivery` to \
             `AtLeastOnce`, and give a group one attempt if it must run no job twice",
        )),
    }
}

/// Refuses what only a log on disk can promise.
fn check_storage(
    is_durable: bool,
    copies: Option<u32>,
    sync: Option<SyncMode>,
    cleanup: Option<Cleanup>,
) -> Result<(), Refusal> {
    let why = if is_durable {
        return Ok(());
    } else if copies > Some(1) {
        "has one copy; leave out `replication_factor`"
    } else if sync == Some(SyncMode::OnCommit) {
        "is never flushed to disk; leave out `sync`"
    } else if cleanup.is_some_and(|it| it != Cleanup::Delete) {
        "keeps no records to compact; leave out `cleanup`"
    } else {
        return Ok(());
    };
    Err(Refusal::invalid(format!(
        "data in memory {why}, or set `durable` to true"
    )))
}
