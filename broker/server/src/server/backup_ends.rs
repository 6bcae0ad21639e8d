//! Carries out the backup steps that record the end offsets of this broker's logs. See
//! [`felix_meta::backup`].

use std::sync::Arc;
use std::time::Duration;

use felix_meta::ResourceId;
use felix_meta::backup::{
    BackupId, LogEnd, PAUSE_MS_FIRST, PAUSE_MS_MAX, ShardEnd, Step, StepWanted,
};
use felix_model::{Offset, ShardIndex, StreamId};
use tokio::task::JoinSet;

use super::follow::{cache_spec, stream_spec};
use super::shard_copy::{CopyFailed, failed, open_cache, open_stream};
use crate::logs::log::Log;
use crate::logs::registry::spec::Spec;
use crate::logs::registry::{OpenShard, Registry};
use crate::logs::stream::StreamSpec;
use crate::logs::transactions::TransactionShard;
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::coordinator;

/// How many shards are opened and flushed at once.
const SHARDS_AT_ONCE: usize = 32;

/// How often to check whether a paused coordinator's markers are committed.
const QUIET_POLL: Duration = Duration::from_millis(2);

pub(super) async fn take_step(
    shared: &Arc<BrokerContext>,
    StepWanted {
        backup,
        step,
        pause_ms,
    }: StepWanted,
) -> Result<Vec<ShardEnd>, CopyFailed> {
    let store = &shared.shards.store;
    let holds = Arc::clone(&store.holds);
    if matches!(step, Step::Pause | Step::Confirm | Step::Renew) && !holds.renew(backup) {
        return Err(failed(
            "this broker no longer holds its logs for the backup: the broker has restarted, or a disk is full",
        ));
    }
    let mut ends = Vec::new();
    match step {
        Step::FindTransactions => {
            let shards = shards_of(shared, &StreamId::transactions());
            ends.extend(
                shards
                    .iter()
                    .filter(|it| is_used(it))
                    .filter_map(|it| note(backup, it)),
            );
        }
        Step::Hold => {
            let taking = tokio::task::spawn_blocking(move || holds.take(backup));
            taking.await.map_err(failed)?;
            ends = survey(shared, backup).await;
        }
        Step::Pause => pause(shared, backup, pause_ms.unwrap_or(PAUSE_MS_FIRST)).await?,
        Step::NoteGroups => {
            let shards = shards_of(shared, &StreamId::kafka_groups());
            ends.extend(shards.iter().filter_map(|it| note(backup, it)));
        }
        Step::NoteShards => {
            let streams = shared.shards.open_shards();
            let caches = shared.caches.open_shards();
            ends.extend(streams.iter().filter_map(|it| note(backup, it)));
            ends.extend(caches.iter().filter_map(|it| note(backup, it)));
            ends.retain(|end| !end.resource.is_internal());
        }
        Step::Resume => {
            for (served, coordinator) in coordinators(shared).await? {
                let end = note(backup, &served);
                let is_quiet = coordinator.with_state(|core| core.is_quiet(backup.0));
                ends.extend(end.filter(|_| is_quiet == Some(true)));
                coordinator.resume(backup);
            }
        }
        Step::Confirm => ends = survey(shared, backup).await,
        Step::Renew => {}
        Step::Release => {
            holds.release(backup);
            for coordinator in shared.transactions.open() {
                coordinator.resume(backup);
            }
        }
    }
    Ok(ends)
}

/// Whether a shard of `_transactions` has ever had a record.
pub(super) fn is_used(OpenShard { actor, .. }: &OpenShard<StreamSpec>) -> bool {
    actor.visible_end() > Offset::ZERO
}

fn shards_of(shared: &BrokerContext, id: &StreamId) -> Vec<OpenShard<StreamSpec>> {
    let Some(handle) = shared.shards.get(id) else {
        return Vec::new();
    };
    let open = |shard| {
        Some(OpenShard {
            handle: Arc::clone(&handle),
            shard,
            actor: handle.open_actor(shard)?,
        })
    };
    handle.indexes().filter_map(open).collect()
}

async fn coordinators(
    shared: &Arc<BrokerContext>,
) -> Result<Vec<(OpenShard<StreamSpec>, Arc<TransactionShard>)>, CopyFailed> {
    let mut found = Vec::new();
    for served in shards_of(shared, &StreamId::transactions()) {
        let coordinator = coordinator(shared, served.shard, &served.actor).await;
        found.push((served, coordinator.map_err(|it| failed(it.message))?));
    }
    Ok(found)
}

async fn pause(
    shared: &Arc<BrokerContext>,
    backup: BackupId,
    limit_ms: u64,
) -> Result<(), CopyFailed> {
    let coordinators = coordinators(shared).await?;
    coordinators
        .iter()
        .for_each(|(_, it)| it.pause(backup, limit_ms.min(PAUSE_MS_MAX)));
    for (_, coordinator) in coordinators {
        let late = "a transaction could not finish in time, or another backup is starting";
        let is_quiet = || coordinator.with_state(|core| core.is_quiet(backup.0));
        while !is_quiet().ok_or_else(|| failed(late))? {
            tokio::time::sleep(QUIET_POLL).await;
        }
    }
    Ok(())
}

/// Records the end offsets of an open shard's logs, without waiting. `None` for an in-memory shard.
fn note<S: Spec>(
    backup: BackupId,
    OpenShard {
        handle,
        shard,
        actor,
    }: &OpenShard<S>,
) -> Option<ShardEnd> {
    let spec = handle.spec();
    let log = actor.log()?;
    let end_of = |log: &Log, needed_from: Offset| LogEnd {
        needed_from: needed_from.max(log.reader().start()),
        cleaned_to: log.reader().cleaned_to(),
        end: log.written_end(),
    };
    // Read the group log's end and the shard's start before the data log's end, so that neither
    // points past the copied records.
    let groups = actor.group_log().map(|log| end_of(&log, Offset::ZERO));
    let marks = actor.marks();
    Some(ShardEnd {
        backup,
        resource: spec.resource(),
        incarnation: spec.incarnation(),
        shard: *shard,
        generation: actor.generation(),
        is_replicated: log.is_replicated(),
        start: marks.start,
        data: end_of(&log, marks.start.min(marks.stable)),
        groups,
    })
}

/// Opens and flushes every shard that this broker leads, and confirms its leadership. A shard that
/// fails is left out of the result.
async fn survey(shared: &Arc<BrokerContext>, backup: BackupId) -> Vec<ShardEnd> {
    let mut ends = Vec::new();
    for shards in led(shared).chunks(SHARDS_AT_ONCE) {
        let mut settling = JoinSet::new();
        for (resource, shard) in shards.iter().cloned() {
            let shared = Arc::clone(shared);
            settling.spawn(async move {
                let settled = settle(&shared, backup, &resource, shard).await;
                settled.unwrap_or_else(|error| {
                    tracing::warn!(%resource, shard = shard.0, %error, "a shard is not ready for a backup");
                    None
                })
            });
        }
        while let Some(settled) = settling.join_next().await {
            ends.extend(settled.ok().flatten());
        }
    }
    ends
}

/// The durable shards that are assigned to this broker.
fn led(shared: &BrokerContext) -> Vec<(ResourceId, ShardIndex)> {
    fn of<S: Spec>(registry: &Registry<S>, spec: Option<S>) -> Vec<(ResourceId, ShardIndex)> {
        let Some(spec) = spec.filter(|spec| spec.sync().is_some()) else {
            return Vec::new();
        };
        let shards = (0..spec.shards()).map(ShardIndex);
        let led = shards.filter(|shard| registry.role(&spec, *shard).is_ok());
        led.map(|shard| (spec.resource(), shard)).collect()
    }
    let catalogue = shared.names.catalogue();
    let config = &shared.config;
    let placed = catalogue.cluster().placements();
    let led = placed.flat_map(|(resource, _)| match resource {
        ResourceId::Stream(id) => of(&shared.shards, stream_spec(&catalogue, id, config)),
        ResourceId::Cache(id) => of(&shared.caches, cache_spec(&catalogue, id, config)),
    });
    led.collect()
}

/// Opens a shard, checks that this broker leads it, and waits until its earlier writes are committed and flushed.
async fn settle(
    shared: &BrokerContext,
    backup: BackupId,
    resource: &ResourceId,
    shard: ShardIndex,
) -> Result<Option<ShardEnd>, CopyFailed> {
    let (end, logs) = match resource {
        ResourceId::Stream(id) => {
            let (served, groups) = open_stream(shared, id, shard).await?;
            (note(backup, &served), [served.actor.log(), groups])
        }
        ResourceId::Cache(id) => {
            let served = open_cache(shared, id, shard).await?;
            (note(backup, &served), [served.actor.log(), None])
        }
    };
    let flush = move || {
        logs.iter()
            .flatten()
            .try_for_each(|log| log.flush().map(drop))
    };
    let flushed = tokio::task::spawn_blocking(flush).await;
    flushed.map_err(failed)?.map_err(failed)?;
    Ok(end)
}
