//! Receives a shard of `_groups` from the backup, on the broker that now coordinates that shard's groups.
//!
//! A group never changes its shard. So the coordinator reads the old shard, and takes from it only the positions in the
//! restored stream.

use std::sync::Arc;

use felix_engine::coordinator::{GroupId, SavedGroup};
use felix_journal::backup::open_copy;
use felix_journal::data_dir;
use felix_meta::backup::{RestoredGroups, ShardUpload};
use felix_model::{Incarnation, StreamId};
use felix_process::http::Upload;
use felix_wire::error::Failure;
use tokio::sync::oneshot;

use super::refused::{UploadRefused, unavailable};
use super::{Unpacked, check_restoring, read_upload, source_and_target};
use crate::clock;
use crate::logs::coordinator::{CoordinatorShard, OPTIONS, read_groups, shard_of};
use crate::operations::shared::BrokerContext;

pub(super) async fn receive(
    shared: &Arc<BrokerContext>,
    wanted: &ShardUpload,
    upload: Upload,
) -> Result<RestoredGroups, UploadRefused> {
    let saved = read_upload(shared, wanted, upload, read).await?;
    let mut groups = RestoredGroups::default();
    if saved.is_empty() {
        return Ok(groups);
    }
    let (_, target) = source_and_target(wanted)?;
    let number = number(target, wanted.incarnation);
    let opening = Box::pin(coordinator(shared, wanted)).await;
    let coordinator = opening.map_err(|failure| unavailable(failure.message))?;
    for (id, saved) in saved {
        let (sender, outcome) = oneshot::channel();
        coordinator.decide(
            |now, core, effects| core.restore_group(now, clock::now(), &id, number, saved, effects),
            move |result, is_committed| drop(sender.send(is_committed.then_some(result))),
        );
        match outcome.await.ok().flatten() {
            Some(Ok(())) => groups.restored.push(id.group),
            Some(Err(why)) => drop(groups.refused.insert(id.group, why.to_string())),
            None => {
                return Err(unavailable(
                    "the coordinator cannot write the groups' offsets",
                ));
            }
        }
    }
    Ok(groups)
}

/// Finds the groups that had read the stream in the archive. Blocking.
fn read(
    shared: &BrokerContext,
    wanted: &ShardUpload,
    upload: &mut Upload,
) -> Result<Vec<(GroupId, SavedGroup)>, UploadRefused> {
    check_restoring(shared, wanted)?;
    let (source, target) = source_and_target(wanted)?;
    if source.tenant != target.tenant {
        return Err(UploadRefused::Invalid("groups cannot change their tenant"));
    }
    let store = &shared.shards.store;
    let unpacked = Unpacked::new(store, wanted, upload)?;
    let logs = data_dir::logs(store.disk.as_ref(), &unpacked.root)?;
    let Some(found) = logs.iter().find(|it| it.stream == StreamId::kafka_groups()) else {
        return Ok(Vec::new());
    };
    let log = open_copy(&store.disk, &found.dir)?;
    let old = read_groups(&log, log.start()..log.durable_end(), OPTIONS);
    let old = old.map_err(|why| UploadRefused::Damaged(why.to_string()))?;
    let saved = old.groups_of_stream(
        source.tenant.as_str(),
        number(source, wanted.source_incarnation),
    );
    match saved.iter().all(|(id, _)| shard_of(id) == wanted.shard) {
        true => Ok(saved),
        false => Err(UploadRefused::Invalid(
            "the archive holds another shard's groups",
        )),
    }
}

async fn coordinator(
    shared: &BrokerContext,
    wanted: &ShardUpload,
) -> Result<Arc<CoordinatorShard>, Failure> {
    let BrokerContext {
        shards,
        coordinators,
        ..
    } = shared;
    let actor = shards
        .open(coordinators.handle(shards), wanted.shard)
        .await?;
    coordinators
        .of_open_shard(shards, wanted.shard, &actor)
        .await
}

fn number(stream: &StreamId, incarnation: Incarnation) -> u64 {
    incarnation.number(stream.namespace.as_str(), stream.stream.as_str())
}
