//! ListOffsets: finds a partition's start offset, its end offset, or the offset of a timestamp.

use std::sync::Arc;

use felix_client::raw::transactions::KafkaListOffsets;
use felix_client::raw::{List, OffsetAsk, OffsetFound};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse};

use super::{Head, RequestContext, gather, metadata};
use crate::topics::Topic;
use crate::wire::codes::{INVALID_REQUEST, NONE, UNKNOWN_TOPIC_OR_PARTITION};

/// The lowest special timestamp that brokers support; they know -1 (latest) to -5. Kafka also has -6, which asks for
/// the first offset that is waiting for upload to tiered storage.
const OLDEST_KNOWN: i64 = -5;
const UPLOAD: i64 = -6;

/// The `read_committed` isolation level.
const READ_COMMITTED: i8 = 1;

pub(super) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let names = request.topics.iter().map(|topic| topic.name.as_str());
    context.topics_with(names).await;
    let committed = request.isolation_level == READ_COMMITTED;
    let work = request.topics.into_iter().map(|topic| {
        let context = Arc::clone(&context);
        let version = head.version;
        async move { one(&context, version, committed, topic).await }
    });
    ListOffsetsResponse::default().with_topics(gather(work).await)
}

async fn one(
    context: &RequestContext,
    version: i16,
    committed: bool,
    asked: ListOffsetsTopic,
) -> ListOffsetsTopicResponse {
    let found = match metadata::named(context, &context.topics(), asked.name.as_str()) {
        Ok(topic) => look_up(context, &topic, committed, &asked.partitions).await,
        Err(error) => asked.partitions.iter().map(|_| missing(error)).collect(),
    };
    let partitions = asked.partitions.iter().zip(found).map(|(asked, found)| {
        let mut answer = ListOffsetsPartitionResponse::default()
            .with_partition_index(asked.partition_index)
            .with_error_code(found.error)
            .with_offset(found.offset)
            .with_timestamp(found.timestamp_ms);
        if version >= 4 {
            answer.leader_epoch = i32::try_from(found.generation).unwrap_or(-1);
        }
        answer
    });
    let partitions = partitions.collect();
    ListOffsetsTopicResponse::default()
        .with_name(asked.name)
        .with_partitions(partitions)
}

const fn missing(error: i16) -> OffsetFound {
    OffsetFound {
        error,
        offset: -1,
        timestamp_ms: -1,
        generation: -1,
    }
}

/// Returns a result for each partition, in the same order.
async fn look_up(
    context: &RequestContext,
    topic: &Topic,
    committed: bool,
    asked: &[ListOffsetsPartition],
) -> Vec<OffsetFound> {
    let judged: Vec<Result<OffsetAsk, OffsetFound>> = asked
        .iter()
        .map(|asked| check_partition(topic, asked))
        .collect();
    let asks = judged.iter().filter_map(|judged| judged.as_ref().ok());
    let asks: Vec<OffsetAsk> = asks.cloned().collect();
    let found = if asks.is_empty() {
        Vec::new()
    } else {
        ask(context, topic, committed, asks).await
    };
    let mut found = found.into_iter();
    judged
        .into_iter()
        .map(|judged| match judged {
            Ok(_) => found.next().unwrap_or(missing(UNKNOWN_TOPIC_OR_PARTITION)),
            Err(answer) => answer,
        })
        .collect()
}

fn check_partition(topic: &Topic, asked: &ListOffsetsPartition) -> Result<OffsetAsk, OffsetFound> {
    let shards = i64::from(topic.stream.shards);
    if !(0..shards).contains(&i64::from(asked.partition_index)) {
        return Err(missing(UNKNOWN_TOPIC_OR_PARTITION));
    }
    match asked.timestamp {
        UPLOAD => Err(missing(NONE)),
        at if at < OLDEST_KNOWN => Err(missing(INVALID_REQUEST)),
        at => Ok(OffsetAsk {
            shard: asked.partition_index.unsigned_abs(),
            at,
            generation: u64::try_from(asked.current_leader_epoch).ok(),
        }),
    }
}

async fn ask(
    context: &RequestContext,
    topic: &Topic,
    committed: bool,
    asks: Vec<OffsetAsk>,
) -> Vec<OffsetFound> {
    let asks = asks
        .into_iter()
        .map(|request| {
            (
                context.route(&context.routes(), topic, request.shard),
                request,
            )
        })
        .collect();
    let found = context.scatter(asks, |broker, asks: Vec<OffsetAsk>| async move {
        let stream = context.stream(topic, broker).await?;
        let asks = List::build(asks).map_err(super::too_long)?;
        let reply = stream
            .kafka_offsets(KafkaListOffsets { asks, committed })
            .await?;
        Ok(reply.found.iter().collect())
    });
    found
        .await
        .into_iter()
        .map(|found| found.unwrap_or_else(missing))
        .collect()
}
