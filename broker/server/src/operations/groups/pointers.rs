//! Lets the home shard of a job's id forget its pointer, once the shard that it points to has forgotten the job.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use felix_engine::groups::Pointer;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{QueueHolds, Text};
use felix_wire::extension::transactions::ParticipantAnswer;
use felix_wire::publish::Names;

use super::schedule::{id_text, schedule_id};
use crate::logs::groups::shard::GroupsActor;
use crate::logs::registry::OpenShard;
use crate::logs::stream::StreamSpec;
use crate::operations::kafka::shards::list;
use crate::operations::shared::BrokerContext;
use crate::operations::transactions::courier;
use crate::operations::transactions::participant::{self, NotDone, found};

/// The most batches of pointers that one shard checks in one pass.
const BATCHES_MAX: usize = 100;

/// Checks the due pointers of every shard that has jobs.
pub(crate) async fn check_all(shared: &Arc<BrokerContext>) {
    for OpenShard { handle, actor, .. } in shared.shards.open_shards() {
        let Some(groups) = actor.groups().filter(|groups| groups.has_queue()) else {
            continue;
        };
        // An idle shard would not notice that a hold on forgetting has ended.
        groups.follow_settings();
        for _ in 0..BATCHES_MAX {
            let pointers = groups.pointers_to_check();
            if pointers.is_empty() {
                break;
            }
            if let Err(failure) = check(shared, &handle.spec(), &groups, pointers).await {
                tracing::debug!(stream = %handle.spec().id, %failure, "a queue keeps some ids, because their shard does not answer");
                break;
            }
        }
    }
}

/// Fails if a shard does not answer. The other shards' answers are still applied.
async fn check(
    shared: &Arc<BrokerContext>,
    spec: &StreamSpec,
    groups: &Arc<GroupsActor>,
    pointers: Vec<Pointer>,
) -> Result<(), Failure> {
    let mut by_shard = BTreeMap::<_, Vec<_>>::new();
    for pointer in pointers {
        by_shard.entry(pointer.shard).or_default().push(pointer);
    }
    let mut outcome = Ok(());
    for (shard, pointers) in by_shard {
        let request = QueueHolds {
            incarnation: spec.incarnation.0,
            shard,
            ids: list::<Text>(pointers.iter().map(|pointer| id_text(&pointer.id)))?,
        };
        let held: BTreeSet<u64> = match courier::look_up(shared, &spec.id, request.into()).await {
            Ok(indexes) => indexes.iter().collect(),
            Err(failure) => {
                outcome = Err(failure);
                continue;
            }
        };
        let mut indexes = 0..;
        let is_held = |_: &Pointer| indexes.next().is_some_and(|index| held.contains(&index));
        let (needed, unneeded) = pointers.into_iter().partition(is_held);
        groups.pointers_checked(needed, unneeded);
    }
    outcome
}

/// Answers with the indexes of the ids that a shard knows, if this broker leads it.
pub(in crate::operations) async fn holds(
    shared: &BrokerContext,
    names: &Names,
    request: &QueueHolds,
) -> Result<ParticipantAnswer, NotDone> {
    let handle = participant::stream(shared, names, request.incarnation).await;
    let handle = handle.ok_or_else(|| Failure::new(Code::NotFound, "no such queue"))?;
    let shard = handle.index(request.shard)?;
    let groups = shared.shards.open_groups(&handle, shard).await?;
    let mut held = Vec::new();
    for (index, id) in (0..).zip(request.ids.iter()) {
        if groups.holds_job(&schedule_id(&id)?) {
            held.push(index);
        }
    }
    // A deposed leader would not know the newest jobs.
    groups.own_log().confirm().await?;
    Ok(found(held)?)
}
