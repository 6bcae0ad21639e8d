//! AddPartitionsToTxn: adds partitions to a transaction, and opens the transaction first if necessary. If one partition
//! is refused, none is added.

use std::sync::Arc;

use felix_client::raw::transactions::TransactionAdd;
use felix_client::raw::{List, ShardsOf};
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};

use super::check_id;
use super::codes::{for_version, of_reply};
use crate::api::{Head, RequestContext, metadata};
use crate::wire::codes::{
    INVALID_REQUEST, INVALID_TOPIC_EXCEPTION, NONE, OPERATION_NOT_ATTEMPTED,
    UNKNOWN_TOPIC_OR_PARTITION,
};

pub(in crate::api) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let (each, otherwise) = match add(&context, &request).await {
        Ok(errors) if errors.is_empty() => (errors, NONE),
        Ok(errors) => (errors, OPERATION_NOT_ATTEMPTED),
        Err(error) => (Vec::new(), for_version(&head, error)),
    };
    let mut each = each.into_iter();
    let topics = request.v3_and_below_topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|index| {
            let error = each.next().filter(|error| *error != NONE);
            AddPartitionsToTxnPartitionResult::default()
                .with_partition_index(*index)
                .with_partition_error_code(error.map_or(otherwise, of_reply))
        });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(partitions.collect())
            .with_name(topic.name)
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics.collect())
}

/// Returns an empty list if all partitions were added. If any was refused, returns an error code for each partition, in
/// request order.
async fn add(
    context: &RequestContext,
    request: &AddPartitionsToTxnRequest,
) -> Result<Vec<i16>, i16> {
    let mut session = context.transactions.lock().await;
    let id = check_id(request.v3_and_below_transactional_id.as_str())?;
    let asked = &request.v3_and_below_topics;
    let topics = context
        .topics_with(asked.iter().map(|topic| topic.name.as_str()))
        .await;
    let mut errors = Vec::new();
    let mut streams = Vec::new();
    for asked in asked.iter().filter(|asked| !asked.partitions.is_empty()) {
        let topic = metadata::named(context, &topics, asked.name.as_str());
        let shards = asked.partitions.iter().map(|index| index.cast_unsigned());
        errors.extend(shards.clone().map(|shard| match &topic {
            Ok(topic) if shard < topic.stream.shards => NONE,
            Ok(_) | Err(INVALID_TOPIC_EXCEPTION) => UNKNOWN_TOPIC_OR_PARTITION,
            Err(error) => *error,
        }));
        // Leave an in-memory topic to Produce, whose refusal can carry a message.
        if let Some(topic) = topic.ok().filter(|it| it.stream.durable) {
            streams.push(ShardsOf {
                namespace: topic.stream.namespace.as_str().into(),
                stream: topic.stream.stream.as_str().into(),
                shards: List::build(shards).map_err(|_| INVALID_REQUEST)?,
            });
        }
    }
    if errors.iter().any(|error| *error != NONE) {
        return Ok(errors);
    }
    let broker_request = TransactionAdd {
        id: id.clone(),
        producer: request.v3_and_below_producer_id.0.cast_unsigned(),
        epoch: request.v3_and_below_producer_epoch,
        // Skip the stamp check (see `session.rs`). This request carries neither records nor offsets, so a delayed
        // duplicate cannot change any outcome.
        checks_stamp: false,
        stamp: None,
        streams: List::build(streams).map_err(|_| INVALID_REQUEST)?,
        group: None,
    };
    Ok(session
        .call(context, id, broker_request)
        .await?
        .errors
        .iter()
        .collect())
}
