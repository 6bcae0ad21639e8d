//! Asks the brokers for the leader epoch and size of each partition.

use std::sync::Arc;

use felix_client::raw::{DescribedShard, List, RawDescribe, StreamName};

use super::{Ctx, too_long};
use crate::limits::{DESCRIBE_TIMEOUT, DESCRIBED_AT_ONCE};
use crate::topics::Topic;
use crate::wire::codes::{LEADER_NOT_AVAILABLE, NONE, REQUEST_TIMED_OUT};

/// The state of one partition, or the error code that says why it is unknown.
pub(super) type Described = Result<DescribedShard, i16>;

/// Describes every partition of these topics, in their order.
pub(super) async fn describe(ctx: &Ctx, topics: &[Arc<Topic>]) -> Vec<Vec<Described>> {
    let deadline = tokio::time::Instant::now() + DESCRIBE_TIMEOUT;
    let mut all = Vec::with_capacity(topics.len());
    for topics in topics.chunks(DESCRIBED_AT_ONCE) {
        let reply = tokio::time::timeout_at(deadline, ask(ctx, topics)).await;
        let reply = reply.unwrap_or(Err(REQUEST_TIMED_OUT));
        all.extend(topics.iter().enumerate().map(|(at, topic)| {
            let shards = 0..topic.stream.shards as usize;
            shards.map(|shard| pick(&reply, at, shard)).collect()
        }));
    }
    all
}

type Reply = Result<Vec<Vec<DescribedShard>>, i16>;

fn pick(reply: &Reply, topic: usize, shard: usize) -> Described {
    let shards = reply.as_ref().map_err(|error| *error)?.get(topic);
    match shards.and_then(|shards| shards.get(shard)) {
        Some(shard) if shard.error == NONE => Ok(shard.clone()),
        Some(shard) => Err(shard.error),
        None => Err(LEADER_NOT_AVAILABLE),
    }
}

async fn ask(ctx: &Ctx, topics: &[Arc<Topic>]) -> Reply {
    let streams = List::build(topics.iter().map(|topic| StreamName {
        namespace: topic.stream.namespace.as_str().into(),
        stream: topic.stream.stream.as_str().into(),
    }));
    let described = async {
        let ask = RawDescribe {
            streams: Some(streams.map_err(too_long)?),
            want_shards: true,
        };
        ctx.raw().await?.describe(ask).await
    };
    let described = described
        .await
        .map_err(|failed| failed.raw_error().number())?;
    let shards = described.streams.iter().zip(topics).map(|(stream, topic)| {
        // Clients never accept a lower epoch for a topic id, so they must not see that of a deleted namesake.
        let is_same = stream.incarnation == topic.stream.incarnation.0;
        stream.shards.iter().filter(|_| is_same).collect()
    });
    Ok(shards.collect())
}
