//! DescribeTransactions: shows the producer, state and partitions of transactional ids.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_client::raw::transactions::{TransactionDescribe, TransactionListing};
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState};
use kafka_protocol::messages::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, ProducerId, TopicName,
};

use super::{call, check_id, shard_of};
use crate::api::once::once;
use crate::api::{Head, RequestContext, gather, text};
use crate::wire::codes::TRANSACTIONAL_ID_NOT_FOUND;

pub(in crate::api) async fn answer(
    context: Arc<RequestContext>,
    _head: Head,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let ids = once(request.transactional_ids, Clone::clone);
    let work = ids.into_iter().map(|id| {
        let context = Arc::clone(&context);
        async move {
            let state = match look_up(&context, id.as_str()).await {
                Ok(listing) => state(&context, &listing),
                Err(error) => TransactionState::default().with_error_code(error),
            };
            state.with_transactional_id(id)
        }
    });
    DescribeTransactionsResponse::default().with_transaction_states(gather(work).await)
}

pub(super) async fn look_up(context: &RequestContext, id: &str) -> Result<TransactionListing, i16> {
    let id = check_id(id)?;
    let listed = call(context, shard_of(context, &id), TransactionDescribe { id }).await?;
    let listing = listed.transactions.iter().next();
    listing.ok_or(TRANSACTIONAL_ID_NOT_FOUND)
}

/// Kafka's name for the state. A transaction that InitProducerId aborted is shown as `Empty`, because Kafka forgets
/// such a transaction, although Felix's brokers remember it.
pub(super) fn state_name(listing: &TransactionListing) -> &str {
    match listing.started_ms {
        ..0 => "Empty",
        _ => listing.state.as_str(),
    }
}

/// Converts a listing to Kafka's form. Omits participants that are not topic partitions, such as caches, and topics
/// that the client may not see.
fn state(context: &RequestContext, listing: &TransactionListing) -> TransactionState {
    let topics = context.topics();
    let mut partitions: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for participant in listing.participants.iter() {
        if participant.kind.as_str() == "stream"
            && let Some(topic) =
                topics.of_stream(participant.namespace.as_str(), participant.name.as_str())
            && context.login.may_see(&topic.stream)
        {
            let of_topic = partitions.entry(&topic.name).or_default();
            of_topic.push(participant.shard.cast_signed());
        }
    }
    let topics = partitions.into_iter().map(|(name, partitions)| {
        TopicData::default()
            .with_topic(TopicName(text(name)))
            .with_partitions(partitions)
    });
    TransactionState::default()
        .with_transaction_state(text(state_name(listing)))
        .with_transaction_timeout_ms(listing.timeout_ms.cast_signed())
        .with_transaction_start_time_ms(listing.started_ms)
        .with_producer_id(ProducerId(listing.producer.cast_signed()))
        .with_producer_epoch(listing.epoch)
        .with_topics(topics.collect())
}
