//! CreatePartitions: adds shards to a stream. A stream cannot gain shards if it is compacted or holds commits
//! (records that change the state of an entity).

use std::sync::Arc;

use felix_auth::Action;
use felix_meta::limits::SHARDS_MAX;
use felix_meta::{Cleanup, StreamPatch};
use futures_util::future::join_all;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use super::admin::{self, Refused};
use super::once::once;
use super::{Head, RequestContext, metadata, placement, shards, text};
use crate::limits::TOPICS_CHANGED_AT_ONCE;
use crate::wire::codes::{
    INVALID_PARTITIONS, INVALID_REPLICA_ASSIGNMENT, TOPIC_AUTHORIZATION_FAILED,
};

pub(super) async fn answer(
    context: Arc<RequestContext>,
    _head: Head,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    context.shared.names.lookups.refresh().await;
    let grow_one = async |asked: &CreatePartitionsTopic| {
        let refused = grow(&context, asked, request.validate_only).await.err();
        CreatePartitionsTopicResult::default()
            .with_name(asked.name.clone())
            .with_error_code(refused.as_ref().map_or(0, |refused| refused.code))
            .with_error_message(refused.map(|refused| text(&refused.message)))
    };
    let topics = Vec::from_iter(once(request.topics, |topic| topic.name.clone()));
    let mut results = Vec::with_capacity(topics.len());
    for topics in topics.chunks(TOPICS_CHANGED_AT_ONCE) {
        results.extend(join_all(topics.iter().map(&grow_one)).await);
    }
    CreatePartitionsResponse::default().with_results(results)
}

async fn grow(
    context: &RequestContext,
    asked: &CreatePartitionsTopic,
    validate_only: bool,
) -> Result<(), Refused> {
    let topic = metadata::named(context, &context.topics(), asked.name.as_str())?;
    let actions = [Action::StreamManage, Action::KafkaAlter];
    if !actions
        .into_iter()
        .any(|action| context.login.may(action, &topic.stream))
    {
        return Err(TOPIC_AUTHORIZATION_FAILED.into());
    }
    let invalid = |message: &str| Err(Refused::new(INVALID_PARTITIONS, message));
    let current = topic.stream.shards;
    let count = u32::try_from(asked.count).unwrap_or(0);
    if count <= current || count > SHARDS_MAX {
        return invalid(&format!(
            "the topic has {current} partitions; ask for more than that, up to {SHARDS_MAX}"
        ));
    }
    let assigned = asked.assignments.iter().flatten();
    let assigned =
        assigned.map(|it| placement::resolve_new(context, &it.broker_ids, topic.copies()));
    let assigned = assigned.collect::<Result<Vec<_>, _>>()?;
    let added = (count - current) as usize;
    if !assigned.is_empty() && assigned.len() != added {
        let message = format!("the replica assignment must cover the {added} new partition(s)");
        return Err(Refused::new(INVALID_REPLICA_ASSIGNMENT, message));
    }
    if topic.stream.cleanup != Cleanup::Delete {
        return invalid("a compacted topic cannot gain partitions; copy it to a new topic");
    }
    if !shards::can_grow(context, &topic).await? {
        return invalid(
            "the stream holds commits, or its broker is too old to add partitions; copy it to a new topic",
        );
    }
    if validate_only {
        return admin::check_shard_quota(context, &topic.stream.namespace, count - current);
    }
    let patch = StreamPatch {
        grow_shards_to: Some(count),
        ..StreamPatch::default()
    };
    admin::update(context, &topic.stream, &patch).await?;
    Box::pin(placement::place_new(
        context,
        &topic.name,
        current,
        assigned,
    ))
    .await
}
