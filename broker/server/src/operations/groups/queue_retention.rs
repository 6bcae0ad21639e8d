//! Removes the finished jobs of queues, once the coordinators have confirmed that Kafka's groups are past them.

use std::sync::Arc;

use felix_engine::coordinator::SavedGroup;
use felix_model::routing::KAFKA_GROUP_SHARDS;
use felix_model::{Incarnation, Offset};
use felix_wire::error::Failure;
use felix_wire::extension::requests::QueueReaders;
use felix_wire::extension::transactions::ParticipantAnswer;
use felix_wire::publish::Names;
use tokio::task::JoinSet;

use crate::logs::registry::OpenShard;
use crate::logs::stream::StreamSpec;
use crate::logs::stream::retention::queue::Removal;
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::courier;
use crate::operations::transactions::participant::{NotDone, found};

/// Runs the passes that are due. Call it once a second, with a rising `second`. Blocking.
pub(crate) fn apply(shared: &Arc<BrokerContext>, second: u64) {
    let streams = &shared.shards;
    let removals = streams.plan_removals(second);
    if !removals.is_empty() {
        let removals = streams.runtime.block_on(spare_unread(shared, removals));
        streams.remove_from_queues(&removals);
    }
}

/// Limits each removal to the records that Kafka's groups have read.
async fn spare_unread(shared: &Arc<BrokerContext>, removals: Vec<Removal>) -> Vec<Removal> {
    let mut asking = JoinSet::new();
    for mut removal in removals {
        let shared = Arc::clone(shared);
        asking.spawn(async move {
            if !removal.is_empty() {
                let lowest = lowest_position(&shared, &removal.served).await;
                let lowest = lowest.unwrap_or_else(|failure| {
                    tracing::debug!(stream = %removal.served.handle.spec().id, %failure, "a queue keeps its finished jobs, because a coordinator does not answer");
                    Offset::ZERO
                });
                removal.keep_from(lowest);
            }
            removal
        });
    }
    let mut limited = Vec::new();
    while let Some(removal) = asking.join_next().await {
        limited.extend(removal.ok());
    }
    limited
}

/// Fails unless every coordinator answers.
async fn lowest_position(
    shared: &Arc<BrokerContext>,
    served: &OpenShard<StreamSpec>,
) -> Result<Offset, Failure> {
    let spec = served.handle.spec();
    let mut lowest = Offset::MAX;
    for coordinator in 0..KAFKA_GROUP_SHARDS {
        let request = QueueReaders {
            coordinator,
            incarnation: spec.incarnation.0,
            shard: served.shard.0,
        };
        let positions = courier::look_up(shared, &spec.id, request.into()).await?;
        lowest = positions.iter().map(Offset).fold(lowest, Offset::min);
    }
    Ok(lowest)
}

/// Answers with the lowest position that the groups of one coordinator have committed, if this broker leads it.
pub(in crate::operations) async fn readers(
    shared: &BrokerContext,
    names: &Names,
    request: &QueueReaders,
) -> Result<ParticipantAnswer, NotDone> {
    let streams = &shared.shards;
    let handle = shared.coordinators.handle(streams);
    let shard = handle.index(request.coordinator)?;
    if streams.is_unused(handle, shard).await {
        return Ok(found([])?);
    }
    let actor = streams.open(handle, shard).await?;
    let coordinator = shared.coordinators.of_open_shard(streams, shard, &actor);
    let number = Incarnation(request.incarnation).number(names.namespace(), names.stream());
    let groups = coordinator
        .await?
        .with_state(|core| core.groups_of_stream(names.tenant(), number));
    let positions = groups.iter().filter_map(|(_, group)| match group {
        SavedGroup::Positions(positions) => Some(positions.get(&request.shard)?.offset),
        // The queue's shard has the position of a share group.
        SavedGroup::Share { .. } => None,
    });
    Ok(found(positions.min())?)
}
