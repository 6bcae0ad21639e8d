//! Cuts a restored shard off from the coordinators that wrote its transactions.
//!
//! No running coordinator is asked: it may belong to another cluster, or have committed the same transaction after the
//! backup. Every open transaction is aborted, and the fences are reset. Doing it again appends nothing.

use std::sync::Arc;

use felix_engine::transactions::Gate;
use felix_model::ShardIndex;
use felix_model::transaction::Control;
use felix_wire::error::Failure;

use super::hanging::abort_marker;
use super::participant::{self, NotDone};
use super::{caches, claims};
use crate::logs::cache::CacheHandle;
use crate::logs::groups::shard::GroupWrites;
use crate::logs::log::Log;
use crate::logs::stream::StreamHandle;
use crate::operations::shared::BrokerContext;

/// Opens a stream's shard and its groups, and ends their transactions. Returns their logs.
pub(crate) async fn detach_stream(
    shared: &BrokerContext,
    handle: &Arc<StreamHandle>,
    shard: ShardIndex,
) -> Result<Vec<Log>, NotDone> {
    let actor = shared.shards.open(handle, shard).await?;
    for marker in markers(&actor.gate()) {
        participant::append(shared, handle, shard, marker).await?;
    }
    let mut logs = Vec::from_iter(actor.log());
    if !shared.shards.with_group_log(handle).contains(&shard.0) {
        return Ok(logs);
    }
    let groups = shared.shards.open_groups(handle, shard).await?;
    for marker in markers(&groups.gate()) {
        claims::send(shared, handle, shard, marker, GroupWrites::default()).await?;
    }
    logs.push(groups.own_log());
    Ok(logs)
}

/// Opens a cache's shard, and ends its transactions. Returns its log.
pub(crate) async fn detach_cache(
    shared: &BrokerContext,
    handle: &Arc<CacheHandle>,
    shard: ShardIndex,
) -> Result<Vec<Log>, Failure> {
    let opened = shared.caches.open(handle, shard).await;
    let actor = opened.map_err(NotDone::from)?;
    for marker in markers(&actor.gate()) {
        caches::submit(&actor, marker, Vec::new()).await?;
    }
    Ok(Vec::from_iter(actor.log()))
}

fn markers(gate: &Gate) -> Vec<Control> {
    let reset = gate.has_fences().then(Control::fence_reset);
    gate.iter().map(abort_marker).chain(reset).collect()
}
