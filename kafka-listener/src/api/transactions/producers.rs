//! DescribeProducers: lists a partition's idempotent producers and their open transactions.

use std::collections::HashSet;
use std::sync::Arc;

use felix_client::raw::transactions::{ProducerListing, ShardProducers};
use kafka_protocol::messages::describe_producers_response::{
    PartitionResponse, ProducerState, TopicResponse,
};
use kafka_protocol::messages::{DescribeProducersRequest, DescribeProducersResponse, ProducerId};

use crate::api::{Head, RequestContext, gather, metadata};
use crate::topics::Topic;
use crate::wire::codes::UNKNOWN_TOPIC_OR_PARTITION;

pub(in crate::api) async fn answer(
    context: Arc<RequestContext>,
    _head: Head,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let names = request.topics.iter().map(|topic| topic.name.as_str());
    let topics = context.topics_with(names).await;
    let mut seen = HashSet::new();
    let mut described = Vec::new();
    for mut asked in request.topics {
        let topic = metadata::named(&context, &topics, asked.name.as_str());
        // A repeated partition is answered once, because it can have thousands of producers.
        let indexes = &mut asked.partition_indexes;
        indexes.retain(|index| seen.insert((asked.name.clone(), *index)));
        let work = asked.partition_indexes.into_iter().map(|index| {
            let context = Arc::clone(&context);
            let topic = topic.clone();
            async move {
                let response = PartitionResponse::default().with_partition_index(index);
                match async { producers(&context, &*topic?, index).await }.await {
                    Ok(producers) => response.with_active_producers(producers),
                    Err(error) => response.with_error_code(error),
                }
            }
        });
        let partitions = gather(work).await;
        described.push(
            TopicResponse::default()
                .with_name(asked.name)
                .with_partitions(partitions),
        );
    }
    DescribeProducersResponse::default().with_topics(described)
}

async fn producers(
    context: &RequestContext,
    topic: &Topic,
    index: i32,
) -> Result<Vec<ProducerState>, i16> {
    let shard = index.cast_unsigned();
    if shard >= topic.stream.shards {
        return Err(UNKNOWN_TOPIC_OR_PARTITION);
    }
    let leader = context.route(&context.routes(), topic, shard)?;
    let listed = Box::pin(async {
        let stream = context.stream(topic, leader).await?;
        stream.producers(ShardProducers { shard }).await
    });
    match context.while_served(leader, topic, shard, listed).await {
        Ok(listed) => Ok(listed.producers.iter().map(|one| state(&one)).collect()),
        Err(failed) => Err(failed.raw_error().number()),
    }
}

fn state(listing: &ProducerListing) -> ProducerState {
    ProducerState::default()
        .with_producer_id(ProducerId(listing.producer.cast_signed()))
        .with_producer_epoch(listing.epoch.into())
        .with_last_sequence(listing.last_sequence.try_into().unwrap_or(-1))
        // Report the transaction's start time, because `kafka-transactions find-hanging` computes an open transaction's
        // age from this field.
        .with_last_timestamp(listing.started_ms)
        .with_coordinator_epoch(-1)
        .with_current_txn_start_offset(listing.open_offset.map_or(-1, u64::cast_signed))
}
