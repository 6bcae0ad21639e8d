//! Metadata: lists the live listeners, and the leader and leader epoch of each partition.

use std::sync::Arc;

use felix_auth::{Action, Resource};
use felix_model::ShardIndex;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};
use uuid::Uuid;

use super::admin::{self, NewTopic};
use super::once::once;
use super::shards::{self, Described};
use super::{Head, RequestContext, cluster_id, text};
use crate::lagging::Copies;
use crate::limits::ANSWER_PARTITIONS_MAX;
use crate::routes::{Routes, Target};
use crate::topics::{Topic, Topics};
use crate::wire::codes::{
    CLUSTER_AUTHORIZATION_FAILED, INVALID_TOPIC_EXCEPTION, LEADER_NOT_AVAILABLE, POLICY_VIOLATION,
    TOPIC_ALREADY_EXISTS, TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION,
};

/// Kafka's topic operation codes, and the Felix actions that allow each one, except DescribeConfigs.
const OPERATIONS: [(u32, Action); 10] = [
    (3, Action::StreamSubscribe),
    (4, Action::StreamPublish),
    (5, Action::StreamManage),
    (6, Action::StreamManage),
    (7, Action::StreamManage),
    (11, Action::StreamManage),
    (5, Action::KafkaCreate),
    (6, Action::KafkaDelete),
    (7, Action::KafkaAlter),
    (11, Action::KafkaAlterConfigs),
];

/// The operation code that allows a client to see a topic.
const DESCRIBE: u32 = 8;
const DESCRIBE_CONFIGS: u32 = 10;

pub(super) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: MetadataRequest,
) -> MetadataResponse {
    // In version 0, an empty list means all topics. In later versions it means no topics, and null means all.
    let asked = request
        .topics
        .filter(|asked| head.version > 0 || !asked.is_empty());
    let operations = request.include_topic_authorized_operations;
    // A leader may go down while the topics are described. Some clients fail on a leader that is not listed.
    let mut listeners = context.routes().listeners();
    let topics = match asked {
        None => {
            context.shared.names.refresh_briefly().await;
            all(&context, operations).await
        }
        Some(asked) => {
            let makes = request.allow_auto_topic_creation;
            some(&context, &head, distinct(asked), makes, operations).await
        }
    };
    listeners.extend(context.routes().listeners());
    let brokers = listeners.into_iter().map(|node| {
        MetadataResponseBroker::default()
            .with_node_id(BrokerId(node.id))
            .with_host(text(&node.host))
            .with_port(node.port.into())
    });
    let mut response = MetadataResponse::default()
        .with_brokers(brokers.collect())
        .with_topics(topics)
        .with_cluster_id(Some(text(&cluster_id(&context))))
        .with_controller_id(BrokerId(context.shared.node.id));
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = super::cluster::operations(&context);
    }
    response
}

async fn all(context: &RequestContext, operations: bool) -> Vec<MetadataResponseTopic> {
    let topics = context.topics();
    let seen = topics
        .iter()
        .filter(|topic| context.login.may_see(&topic.stream));
    let seen: Vec<_> = seen.cloned().collect();
    found(context, &seen, operations).await
}

/// Removes repeated topics.
fn distinct(asked: Vec<MetadataRequestTopic>) -> Vec<MetadataRequestTopic> {
    let name = |topic: &MetadataRequestTopic| {
        let name = topic.name.clone();
        name.filter(|_| topic.topic_id.is_nil())
    };
    once(asked, |topic| (topic.topic_id, name(topic)))
}

async fn some(
    context: &RequestContext,
    head: &Head,
    asked: Vec<MetadataRequestTopic>,
    makes: bool,
    operations: bool,
) -> Vec<MetadataResponseTopic> {
    let mut topics = context.topics_with(asked.iter().filter_map(name_of)).await;
    let mut all = Vec::with_capacity(asked.len());
    for topic in &asked {
        let looked = look_up(context, &topics, topic);
        let missing = |error| error == UNKNOWN_TOPIC_OR_PARTITION;
        let looked = match (looked, name_of(topic)) {
            (Err(error), Some(name)) if missing(error) && makes => {
                match make(context, name).await {
                    Some(with_it) => topics = with_it,
                    None => tracing::debug!(topic = name, "the topic was not auto-created"),
                }
                look_up(context, &topics, topic)
            }
            (looked, _) => looked,
        };
        all.push(looked);
    }
    let existing: Vec<_> = all.iter().flatten().cloned().collect();
    let mut found = found(context, &existing, operations).await.into_iter();
    let answers = asked
        .iter()
        .zip(all)
        .filter_map(|(asked, looked)| match looked {
            Ok(_) => found.next(),
            Err(error) => Some(not_found(head, asked, error)),
        });
    answers.collect()
}

fn look_up(
    context: &RequestContext,
    topics: &Topics,
    asked: &MetadataRequestTopic,
) -> Result<Arc<Topic>, i16> {
    match name_of(asked) {
        Some(name) => named(context, topics, name),
        // Report a topic that the client may not see as unknown.
        None => topics
            .with_id(asked.topic_id.as_bytes())
            .filter(|topic| context.login.may_see(&topic.stream))
            .cloned()
            .ok_or(UNKNOWN_TOPIC_ID),
    }
}

/// The requested topic's name, or `None` if the request gives an id. Java sends an empty name with an id.
fn name_of(asked: &MetadataRequestTopic) -> Option<&str> {
    let name = asked.name.as_ref().filter(|_| asked.topic_id.is_nil());
    name.map(|name| name.as_str())
}

/// Finds a topic by name.
///
/// # Errors
/// The error code for an invalid name, a missing permission or a missing topic. A client without permission gets the
/// same code whether or not the topic exists.
pub(super) fn named(
    context: &RequestContext,
    topics: &Topics,
    name: &str,
) -> Result<Arc<Topic>, i16> {
    if let Some(topic) = topics.named(name) {
        return if context.login.may_see(&topic.stream) {
            Ok(Arc::clone(topic))
        } else {
            Err(TOPIC_AUTHORIZATION_FAILED)
        };
    }
    let place = context
        .shared
        .names
        .place(context.login.tenant(), name)
        .ok_or(INVALID_TOPIC_EXCEPTION)?;
    let there = Resource::Stream {
        tenant: context.login.tenant().as_str(),
        namespace: place.namespace.as_str(),
        stream: place.stream.as_str(),
    };
    let may_see = [
        Action::StreamSubscribe,
        Action::StreamPublish,
        Action::StreamManage,
        Action::KafkaDescribe,
    ]
    .into_iter()
    .any(|action| context.login.principal.allows(action, &there));
    Err(if may_see {
        UNKNOWN_TOPIC_OR_PARTITION
    } else {
        TOPIC_AUTHORIZATION_FAILED
    })
}

/// Auto-creates a topic. Returns `None` if auto-creation is off or fails.
async fn make(context: &RequestContext, name: &str) -> Option<Arc<Topics>> {
    if !context.shared.config.auto_create_topics {
        return None;
    }
    let place = context.shared.names.place(context.login.tenant(), name)?;
    match admin::create(context, &place, &NewTopic::default()).await {
        Ok(_) => Some(context.topics()),
        // Another client was faster.
        Err(refused) if refused.code == TOPIC_ALREADY_EXISTS => {
            Some(context.topics_with([name].into_iter()).await)
        }
        Err(refused) => {
            tracing::info!(
                topic = name,
                why = refused.message,
                "cannot auto-create a topic"
            );
            None
        }
    }
}

/// Describes existing topics. If a topic would take the response over its partition limit, only its name and id are
/// listed.
async fn found(
    context: &RequestContext,
    topics: &[Arc<Topic>],
    operations: bool,
) -> Vec<MetadataResponseTopic> {
    let mut room = ANSWER_PARTITIONS_MAX;
    let fitting = topics
        .iter()
        .filter(|topic| takes(&mut room, topic.stream.shards));
    let fitting: Vec<_> = fitting.cloned().collect();
    let is_replicated = |topic: &Arc<Topic>| topic.stream.replication_factor > 1;
    let lagging = if fitting.iter().any(is_replicated) {
        context.shared.lagging.copies().await
    } else {
        Arc::default()
    };
    let routes = context.routes();
    let described = shards::describe(context, &routes, &fitting).await;
    let mut described = fitting.iter().zip(described).peekable();
    let answers = topics.iter().map(|topic| {
        let mut answer = MetadataResponseTopic::default()
            .with_name(Some(TopicName(text(&topic.name))))
            .with_topic_id(Uuid::from_bytes(topic.id));
        match described.next_if(|(next, _)| next.id == topic.id) {
            Some((_, shards)) => {
                answer.partitions = partitions(context, &routes, &lagging, topic, shards)
            }
            None => answer.error_code = POLICY_VIOLATION,
        }
        if operations {
            answer.topic_authorized_operations = operations_of(context, topic);
        }
        answer
    });
    answers.collect()
}

/// Subtracts `shards` from `room` if they fit, and returns whether they did.
fn takes(room: &mut usize, shards: u32) -> bool {
    let left = usize::try_from(shards)
        .ok()
        .and_then(|shards| room.checked_sub(shards));
    *room = left.unwrap_or(*room);
    left.is_some()
}

fn partitions(
    context: &RequestContext,
    routes: &Routes<'_>,
    lagging: &Copies,
    topic: &Topic,
    shards: Vec<Described>,
) -> Vec<MetadataResponsePartition> {
    let partitions = (0..).zip(shards).map(|(index, shard)| {
        let replicas = routes.replicas(topic, index);
        let replicas = || replicas.iter().copied();
        let live = || replicas().filter(|broker| routes.is_live(*broker));
        let all = routes.node_ids(replicas());
        let online = routes.node_ids(live());
        let offline = all.iter().copied().filter(|id| !online.contains(id));
        let leader = routes.leader(topic, index);
        // The lag report may predate this leader, so never count the leader as lagging.
        let lags = |broker: Target| {
            let copy = |id| (topic.resource.clone(), ShardIndex(index), id);
            broker != leader && broker.is_some_and(|id| lagging.contains(&copy(id)))
        };
        let partition = MetadataResponsePartition::default()
            .with_partition_index(u32::cast_signed(index))
            .with_leader_id(BrokerId(routes.listener(leader).id))
            .with_offline_replicas(offline.collect())
            .with_replica_nodes(all)
            .with_isr_nodes(routes.node_ids(live().filter(|broker| !lags(*broker))));
        let epoch = match shard {
            Ok(shard) => Ok(shard.generation),
            Err(error) => shards::assigned_epoch(context, routes, topic, index).ok_or(error),
        };
        match epoch {
            Ok(epoch) => partition.with_leader_epoch(epoch.try_into().unwrap_or(i32::MAX)),
            // Report no error here. The client's next request gets the authorisation error, which is more informative
            // than a missing leader.
            Err(CLUSTER_AUTHORIZATION_FAILED) => partition,
            // The epoch is unknown, so report no leader. Given a leader without an epoch, consumers would skip their
            // check for log truncation.
            Err(_) => partition
                .with_error_code(LEADER_NOT_AVAILABLE)
                .with_leader_id(BrokerId(-1)),
        }
    });
    partitions.collect()
}

fn operations_of(context: &RequestContext, topic: &Topic) -> i32 {
    let may = OPERATIONS
        .iter()
        .filter(|(_, action)| context.login.may(*action, &topic.stream));
    let settings = i32::from(context.login.may_see_settings(&topic.stream));
    may.fold(
        1 << DESCRIBE | settings << DESCRIBE_CONFIGS,
        |bits, (number, _)| bits | 1 << number,
    )
}

fn not_found(head: &Head, asked: &MetadataRequestTopic, error: i16) -> MetadataResponseTopic {
    // The name may be null from version 12 on.
    let name = asked.name.clone();
    let name = if head.version < 12 {
        Some(name.unwrap_or_default())
    } else {
        name
    };
    MetadataResponseTopic::default()
        .with_error_code(error)
        .with_name(name)
        .with_topic_id(asked.topic_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: Option<&str>, id: u8) -> MetadataRequestTopic {
        MetadataRequestTopic::default()
            .with_name(name.map(|name| TopicName(text(name))))
            .with_topic_id(Uuid::from_bytes([id; 16]))
    }

    #[test]
    fn a_topic_that_is_named_again_is_answered_once() {
        let asked = [
            topic(Some("a"), 0),
            topic(Some("b"), 0),
            topic(Some("a"), 0),
            topic(None, 1),
            // The name is ignored when there is an id.
            topic(Some(""), 1),
            topic(None, 2),
        ];
        let kept = distinct(asked.to_vec());
        assert_eq!(
            kept,
            [
                asked[0].clone(),
                asked[1].clone(),
                asked[3].clone(),
                asked[5].clone()
            ]
        );
    }

    #[test]
    fn a_response_holds_a_limited_number_of_partitions() {
        let mut room = 1500;
        let taken = [1024, 1024, 400, 77, 76].map(|shards| takes(&mut room, shards));
        assert_eq!(taken, [true, false, true, false, true]);
        assert_eq!(room, 0);
    }
}
