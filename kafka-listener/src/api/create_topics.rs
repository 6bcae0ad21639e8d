//! CreateTopics: creates streams at the control plane with the client's own token.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::join_all;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use uuid::Uuid;

use super::admin::{self, NewTopic, Refused, Settings};
use super::placement::{self, Replicas};
use super::{Head, RequestContext, settings, text};
use crate::limits::TOPICS_CHANGED_AT_ONCE;
use crate::wire::codes::{
    INVALID_PARTITIONS, INVALID_REPLICA_ASSIGNMENT, INVALID_REPLICATION_FACTOR, INVALID_REQUEST,
    INVALID_TOPIC_EXCEPTION, TOPIC_ALREADY_EXISTS,
};

pub(super) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mut named: HashMap<&str, usize> = HashMap::with_capacity(request.topics.len());
    for topic in &request.topics {
        *named.entry(topic.name.as_str()).or_default() += 1;
    }
    context.shared.names.lookups.refresh().await;
    let create = async |topic: &CreatableTopic| {
        let made = if named
            .get(topic.name.as_str())
            .is_some_and(|times| *times > 1)
        {
            let message = "the request names the topic more than once";
            Err(Refused::new(INVALID_REQUEST, message))
        } else {
            make(&context, topic, request.validate_only).await
        };
        result(&context, &head, topic, made)
    };
    let mut results = Vec::with_capacity(request.topics.len());
    for topics in request.topics.chunks(TOPICS_CHANGED_AT_ONCE) {
        results.extend(join_all(topics.iter().map(&create)).await);
    }
    CreateTopicsResponse::default().with_topics(results)
}

async fn make(
    context: &RequestContext,
    topic: &CreatableTopic,
    validate_only: bool,
) -> Result<(), Refused> {
    let name = topic.name.as_str();
    let bad_name = || {
        Refused::new(
            INVALID_TOPIC_EXCEPTION,
            format!("{name:?} is not a valid topic name"),
        )
    };
    let place = context
        .shared
        .names
        .place(context.login.tenant(), name)
        .ok_or_else(bad_name)?;
    admin::control(context)?;
    // Check whether the topic exists before validating its settings. Kafka Connect tries to create its topics at every
    // start, with settings that Felix may refuse.
    if context.topics().named(name).is_some() {
        return Err(Refused::new(TOPIC_ALREADY_EXISTS, "the topic exists"));
    }
    let assigned = assigned(context, topic)?;
    let new = wanted(context, topic)?;
    new.settings.check_history(context, None)?;
    let replicas = new
        .replicas
        .unwrap_or_else(|| admin::replicas_default(context));
    new.settings.check_compaction_lags(None)?;
    new.settings.check_in_sync(replicas)?;
    if validate_only {
        let partitions = new
            .partitions
            .unwrap_or(context.shared.config.num_partitions);
        return admin::check_shard_quota(context, &place.namespace, partitions);
    }
    admin::create(context, &place, &new).await?;
    Box::pin(placement::place_new(context, name, 0, assigned)).await
}

/// The brokers that the client chose, by partition. Empty if it chose none.
fn assigned(context: &RequestContext, topic: &CreatableTopic) -> Result<Vec<Replicas>, Refused> {
    let Some(first) = topic.assignments.first() else {
        return Ok(Vec::new());
    };
    if (topic.num_partitions, topic.replication_factor) != (-1, -1) {
        let message = "give either a replica assignment, or the numbers of partitions and replicas";
        return Err(Refused::new(INVALID_REQUEST, message));
    }
    let mut sorted = Vec::from_iter(&topic.assignments);
    sorted.sort_by_key(|it| it.partition_index);
    if !sorted
        .iter()
        .zip(0..)
        .all(|(it, index)| it.partition_index == index)
    {
        let message = "a replica assignment must name each partition once, from 0 on";
        return Err(Refused::new(INVALID_REPLICA_ASSIGNMENT, message));
    }
    let resolve = |it: &CreatableReplicaAssignment| {
        placement::resolve_new(context, &it.broker_ids, first.broker_ids.len())
    };
    sorted.into_iter().map(resolve).collect()
}

/// The numbers of partitions and replicas that the client asks for. -1 is the default.
fn counts(topic: &CreatableTopic) -> (i32, i16) {
    match topic.assignments.first() {
        Some(first) => (
            topic.assignments.len().try_into().unwrap_or(i32::MAX),
            first.broker_ids.len().try_into().unwrap_or(i16::MAX),
        ),
        None => (topic.num_partitions, topic.replication_factor),
    }
}

fn wanted(context: &RequestContext, topic: &CreatableTopic) -> Result<NewTopic, Refused> {
    let (partitions, factor) = counts(topic);
    let partitions = match partitions {
        -1 => None,
        count => Some(
            u32::try_from(count)
                .ok()
                .filter(|count| (1..=felix_meta::limits::SHARDS_MAX).contains(count))
                .ok_or_else(|| {
                    let most = felix_meta::limits::SHARDS_MAX;
                    Refused::new(
                        INVALID_PARTITIONS,
                        format!("a topic can have 1 to {most} partitions, not {count}"),
                    )
                })?,
        ),
    };
    let most = context
        .shared
        .names
        .catalogue()
        .cluster()
        .replication_factor_max();
    let replicas = u32::try_from(factor)
        .ok()
        .filter(|count| (1..=most).contains(count));
    if replicas.is_none() && factor != -1 {
        let message =
            format!("a replication factor of {factor} is not possible with {most} broker(s)");
        return Err(Refused::new(INVALID_REPLICATION_FACTOR, message));
    }
    let pairs = topic
        .configs
        .iter()
        .map(|one| (&one.name, one.value.as_ref()));
    Ok(NewTopic {
        partitions,
        replicas,
        settings: settings::read(Settings::default(), pairs)?,
    })
}

fn result(
    context: &RequestContext,
    head: &Head,
    topic: &CreatableTopic,
    made: Result<(), Refused>,
) -> CreatableTopicResult {
    let result = CreatableTopicResult::default()
        .with_name(topic.name.clone())
        .with_error_message(None)
        .with_configs(None);
    match made {
        Err(refused) => result
            .with_error_code(refused.code)
            .with_error_message(Some(text(&refused.message)))
            .with_num_partitions(-1)
            .with_replication_factor(-1),
        Ok(()) if head.version >= 5 => described(result, context, topic),
        Ok(()) => result,
    }
}

fn described(
    result: CreatableTopicResult,
    context: &RequestContext,
    asked: &CreatableTopic,
) -> CreatableTopicResult {
    let topics = context.topics();
    let Some(topic) = topics.named(asked.name.as_str()) else {
        // The request had `validate_only`, so no topic was created.
        let (partitions, factor) = counts(asked);
        return result
            .with_num_partitions(match partitions {
                -1 => context.shared.config.num_partitions.cast_signed(),
                named => named,
            })
            .with_replication_factor(match factor {
                -1 => admin::replicas_default(context).try_into().unwrap_or(-1),
                named => named,
            });
    };
    let configs = settings::of_topic(
        &topic.stream,
        admin::retention_default(context, &topic.stream.namespace),
    )
    .into_iter()
    .map(|setting| {
        CreatableTopicConfigs::default()
            .with_name(text(setting.name))
            .with_value(Some(text(&setting.value)))
            .with_read_only(setting.read_only)
            .with_config_source(if setting.own { 1 } else { 5 })
    });
    result
        .with_topic_id(Uuid::from_bytes(topic.id))
        .with_num_partitions(i32::try_from(topic.stream.shards).unwrap_or(i32::MAX))
        .with_replication_factor(topic.stream.replication_factor.try_into().unwrap_or(-1))
        .with_configs(Some(configs.collect()))
}
