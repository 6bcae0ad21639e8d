//! Asks the leader of each partition for its leader epoch and size.

use std::sync::Arc;

use felix_client::CallFailed;
use felix_client::raw::{DescribedShard, DescribedStream, List, RawDescribe, StreamName};
use felix_controlplane_client::FollowerState;
use tokio::time::{Instant, timeout_at};

use super::brokers::Route;
use super::{RequestContext, too_long};
use crate::limits::{DESCRIBE_TIMEOUT, DESCRIBED_AT_ONCE};
use crate::routes::{Routes, Target};
use crate::topics::Topic;
use crate::wire::codes::{LEADER_NOT_AVAILABLE, NONE};

/// The state of one partition, or the error code that says why it is unknown.
pub(super) type Described = Result<DescribedShard, i16>;

type Partition = (Arc<Topic>, u32);

/// Describes every partition of these topics, in their order.
pub(super) async fn describe(
    context: &RequestContext,
    routes: &Routes<'_>,
    topics: &[Arc<Topic>],
) -> Vec<Vec<Described>> {
    let mut partitions = Vec::new();
    for topic in topics {
        partitions.extend((0..topic.stream.shards).map(|shard| {
            (
                context.route(routes, topic, shard),
                (Arc::clone(topic), shard),
            )
        }));
    }
    let mut described = describe_partitions(context, partitions).await.into_iter();
    let by_topic = topics.iter().map(|topic| {
        described
            .by_ref()
            .take(topic.stream.shards as usize)
            .collect()
    });
    by_topic.collect()
}

/// Describes partitions, in their order.
pub(super) async fn describe_partitions(
    context: &RequestContext,
    partitions: Vec<(Route, Partition)>,
) -> Vec<Described> {
    let described = context.scatter(partitions, |broker, share| async move {
        let silence = &context.shared.silence;
        let now = Instant::now();
        let deadline = broker.map_or(now + DESCRIBE_TIMEOUT, |id| silence.on_call(id, now));
        let reply = timeout_at(deadline, ask(context, broker, &share)).await;
        let shards = reply.unwrap_or_else(|_| Ok(vec![Err(LEADER_NOT_AVAILABLE); share.len()]))?;
        // After a failed connection another broker answers instead, and describes none of these partitions.
        if let Some(id) = broker.filter(|_| shards.iter().any(Result::is_ok)) {
            silence.on_answer(id);
        }
        Ok(shards)
    });
    described.await.into_iter().map(Result::flatten).collect()
}

/// The leader epoch that the catalogue gives a partition, for a leader on another host that did not tell it. Clients
/// may reach that leader although this listener cannot. `None` for a partition with one copy, whose leader raises the
/// epoch by itself.
pub(super) fn assigned_epoch(
    context: &RequestContext,
    routes: &Routes<'_>,
    topic: &Topic,
    shard: u32,
) -> Option<u64> {
    let placement = routes.catalogue.cluster().placement(&topic.resource)?;
    let assignment = placement.shards.get(shard as usize)?;
    let leader = context.route(routes, topic, shard).ok()?;
    let is_current = context.shared.names.state() == FollowerState::Following
        && placement.incarnation == topic.stream.incarnation;
    let is_replicated = topic.stream.durable && assignment.replicas.len() > 1;
    let is_served_elsewhere = routes.is_live(leader) && routes.listener(leader) != *routes.own;
    (is_current && is_replicated && is_served_elsewhere).then_some(assignment.generation.0.into())
}

/// Whether the leader of every partition agrees that the topic may gain partitions.
pub(super) async fn can_grow(context: &RequestContext, topic: &Topic) -> Result<bool, i16> {
    let shards = (0..topic.stream.shards)
        .map(|shard| (context.route(&context.routes(), topic, shard), shard))
        .collect();
    let verdicts = context.scatter(shards, |broker, led: Vec<u32>| async move {
        let streams = Some(List::build([stream_name(topic)]).map_err(too_long)?);
        let request = RawDescribe {
            streams,
            want_shards: true,
        };
        let stream = context
            .raw(broker)
            .await?
            .describe(request)
            .await?
            .streams
            .iter()
            .next();
        let verdict = |index: &u32| {
            let stream = stream.as_ref()?;
            // A stream that holds atomic commits cannot grow, but a broker sees only the commits in the shards that it
            // serves. So use its answer only for those shards.
            let is_served = stream.shards.iter().nth(*index as usize)?.error == NONE;
            is_served.then(|| stream.is(DescribedStream::CAN_GROW))
        };
        Ok(led.iter().map(verdict).collect())
    });
    let verdicts: Vec<Result<Option<bool>, i16>> = verdicts.await;
    verdicts.into_iter().try_fold(
        true,
        |all, one| Ok(one?.ok_or(LEADER_NOT_AVAILABLE)? && all),
    )
}

pub(super) fn stream_name(topic: &Topic) -> StreamName {
    StreamName {
        namespace: topic.stream.namespace.as_str().into(),
        stream: topic.stream.stream.as_str().into(),
    }
}

async fn ask(
    context: &RequestContext,
    broker: Target,
    partitions: &[Partition],
) -> Result<Vec<Described>, CallFailed> {
    let raw = context.raw(broker).await?;
    let by_topic: Vec<&[Partition]> = partitions.chunk_by(|a, b| a.0.id == b.0.id).collect();
    let mut all = Vec::with_capacity(partitions.len());
    for topics in by_topic.chunks(DESCRIBED_AT_ONCE) {
        let streams = List::build(
            topics
                .iter()
                .filter_map(|partitions| partitions.first())
                .map(|(topic, _)| stream_name(topic)),
        );
        let request = RawDescribe {
            streams: Some(streams.map_err(too_long)?),
            want_shards: true,
        };
        let reply = raw.describe(request).await?;
        for (stream, partitions) in reply.streams.iter().zip(topics) {
            let shards: Vec<_> = stream.shards.iter().collect();
            all.extend(partitions.iter().map(|(topic, index)| {
                // Ignore a reply about a deleted topic of the same name. Its epoch could be higher than the new
                // topic's, and clients never accept a lower epoch for the same topic id.
                let is_same = stream.incarnation == topic.stream.incarnation.0;
                let shard = shards
                    .get(*index as usize)
                    .filter(|shard| is_same && shard.error == NONE);
                shard.cloned().ok_or(LEADER_NOT_AVAILABLE)
            }));
        }
    }
    Ok(all)
}
