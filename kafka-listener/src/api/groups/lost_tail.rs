//! Keeps a group from skipping records after an unreplicated partition has lost its tail and reused those offsets.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use felix_client::raw::{CommittedShard, OffsetOf};
use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;

use super::super::{Ctx, leader_epoch, shards};
use crate::topics::Topic;
use crate::wire::codes::{FENCED_LEADER_EPOCH, NONE};

/// Marks an epoch that the listener recorded on a client's behalf. An epoch plus this value does not fit an `i32`, so
/// every release reports it as "no epoch".
const NOTED: i64 = i64::MIN / 2;

/// Adds the current leader epoch to commits that have none.
pub(super) async fn note_epochs(ctx: &Ctx, topic: &Arc<Topic>, commits: &mut [OffsetOf]) {
    if topic.stream.replication_factor > 1 || !topic.stream.durable {
        return;
    }
    let routes = ctx.routes();
    let bare: Vec<_> = commits.iter_mut().filter(|it| it.generation < 0).collect();
    let partitions = bare.iter().map(|commit| {
        let route = ctx.route(&routes, topic, commit.shard);
        (route, (Arc::clone(topic), commit.shard))
    });
    let described = shards::describe_partitions(ctx, partitions.collect()).await;
    for (commit, shard) in bare.into_iter().zip(described) {
        // An offset that was never in the log says nothing about a loss.
        if let Some(shard) = shard.ok().filter(|it| commit.offset <= it.high_watermark) {
            commit.generation = NOTED.saturating_add_unsigned(shard.generation);
        }
    }
}

/// Moves committed offsets that lie in a lost tail back to the cut, unless the client does that by itself.
pub(super) async fn rewind_to_cut(
    ctx: &Ctx,
    topic: &Topic,
    committed: &mut [(i32, CommittedShard)],
) {
    let needs_rewind = ctx.needs_rewind.load(Ordering::Relaxed);
    let (mut positions, mut asked) = (Vec::new(), Vec::new());
    for (partition, position) in committed {
        let own = i32::try_from(position.generation)
            .ok()
            .filter(|_| needs_rewind);
        let noted = i32::try_from(position.generation.saturating_sub(NOTED)).ok();
        let Some(epoch) = noted.or(own).filter(|epoch| *epoch >= 0) else {
            continue;
        };
        // Two questions: where the commit's epoch ends, and whether that epoch is over.
        asked.extend([-1, epoch].map(|current| {
            OffsetForLeaderPartition::default()
                .with_partition(*partition)
                .with_leader_epoch(epoch)
                .with_current_leader_epoch(current)
        }));
        positions.push(position);
    }
    let ends = leader_epoch::look_up(ctx, topic, &asked).await;
    for (position, [cut, probe]) in positions.into_iter().zip(ends.as_chunks::<2>().0) {
        if cut.error != NONE {
            tracing::warn!(topic = %topic.name, partition = position.shard, error = cut.error, "the leader did not say whether a committed offset lies in a lost tail; the consumer resumes there");
        } else if probe.error == FENCED_LEADER_EPOCH && (0..position.offset).contains(&cut.end) {
            tracing::warn!(topic = %topic.name, partition = position.shard, committed = position.offset, cut = cut.end, "a committed offset lies in a lost tail; the consumer resumes at the cut");
            position.offset = cut.end;
            // If the client committed no epoch, return none. Otherwise it might keep committing that epoch for ever.
            position.generation = if position.generation < 0 {
                -1
            } else {
                cut.generation
            };
        }
    }
}
