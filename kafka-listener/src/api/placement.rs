//! Carries out replica assignments, AlterPartitionReassignments and ElectLeaders with the control plane's moves.
//!
//! A partition's first replica is always its leader. So a reassignment also moves the leadership, and an election finds
//! nothing left to do.

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_controlplane_client::CallFailed;
use felix_meta::http::ReassignmentSpec;
use felix_meta::{Assignment, Catalogue};
use felix_model::{Remedy, ShardIndex};
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, BrokerId,
    ElectLeadersRequest, ElectLeadersResponse, TopicName,
};

use super::admin::{self, Refused};
use super::{Head, RequestContext, metadata, text};
use crate::limits::PLACEMENT_WAIT_MAX;
use crate::listener::now;
use crate::routes::Node;
use crate::topics::Topic;
use crate::wire::codes::{
    CLUSTER_AUTHORIZATION_FAILED, ELECTION_NOT_NEEDED, ELIGIBLE_LEADERS_NOT_AVAILABLE,
    INVALID_REPLICA_ASSIGNMENT, INVALID_REPLICATION_FACTOR, NO_REASSIGNMENT_IN_PROGRESS, NONE,
    PREFERRED_LEADER_NOT_AVAILABLE,
};

/// Kafka's type of election that accepts the loss of records.
const UNCLEAN: i8 = 1;

/// The names of the brokers that are to hold a partition, leader first. It is empty if this listener is the only node
/// that clients know, so that they have nothing to choose.
pub(super) type Replicas = Vec<String>;

/// Finds the brokers with these node ids.
pub(super) fn resolve(
    context: &RequestContext,
    ids: &[BrokerId],
    copies: usize,
) -> Result<Replicas, Refused> {
    let invalid = |message: String| Refused::new(INVALID_REPLICA_ASSIGNMENT, message);
    if ids.is_empty() || ids.len() != copies || BTreeSet::from_iter(ids).len() != copies {
        return Err(invalid(format!(
            "each partition needs {} different broker(s)",
            copies.max(1)
        )));
    }
    let catalogue = context.shared.names.catalogue();
    let find = |id: &BrokerId| {
        let mut brokers = catalogue.cluster().brokers();
        let broker = brokers.find(|it| Node::beside(it).is_some_and(|node| node.id == id.0));
        broker
            .map(|it| it.spec.node_id.to_string())
            .ok_or_else(|| invalid(format!("there is no broker {}", id.0)))
    };
    match ids.iter().map(find).collect() {
        Err(_) if ids == [BrokerId(context.shared.node.id)] => Ok(Vec::new()),
        found => found,
    }
}

/// Like [`resolve`], for a partition that is yet to be created. Refuses a choice that the client may not make, so that
/// the partition is not created on other brokers.
pub(super) fn resolve_new(
    context: &RequestContext,
    ids: &[BrokerId],
    copies: usize,
) -> Result<Replicas, Refused> {
    let replicas = resolve(context, ids, copies)?;
    let names = &context.shared.names;
    if replicas.is_empty() || names.catalogue().cluster().has_one_broker() {
        return Ok(Vec::new());
    }
    if !context.login.may_move_shards(names, now()) {
        let message = "a replica assignment needs node.manage on the cluster; leave it out, and Felix chooses the brokers";
        return Err(Refused::new(CLUSTER_AUTHORIZATION_FAILED, message));
    }
    Ok(replicas)
}

async fn reassign(
    context: &RequestContext,
    topic: &Topic,
    shard: u32,
    replicas: Replicas,
) -> Result<(), Refused> {
    if replicas.is_empty() {
        return Ok(());
    }
    let spec = ReassignmentSpec {
        tenant_id: topic.stream.tenant_id.to_string(),
        namespace: topic.stream.namespace.to_string(),
        stream: topic.stream.stream.to_string(),
        shard,
        replicas,
    };
    admin::control(context)?
        .reassign(&spec)
        .await
        .map_err(|failed| refusal(&failed))
}

fn refusal(failed: &CallFailed) -> Refused {
    let mut refused = admin::cluster_refusal(failed);
    if let CallFailed::Refused {
        status: 400 | 409 | 422,
        code,
        ..
    } = failed
    {
        refused.code = match code.as_str() {
            "not_moving" => NO_REASSIGNMENT_IN_PROGRESS,
            _ => INVALID_REPLICA_ASSIGNMENT,
        };
    }
    refused
}

/// Moves new partitions, from number `first` on, to the brokers that the client chose.
pub(super) async fn place_new(
    context: &RequestContext,
    name: &str,
    first: u32,
    all: Vec<Replicas>,
) -> Result<(), Refused> {
    let topics = context.topics();
    let Some(topic) = topics.named(name).filter(|_| !all.is_empty()) else {
        return Ok(());
    };
    for (shard, replicas) in (first..).zip(all) {
        reassign(context, topic, shard, replicas)
            .await
            .map_err(|refused| {
                let message = format!(
                    "partition {shard} was created, but on other brokers: {}",
                    refused.message
                );
                Refused::new(refused.code, message)
            })?;
    }
    let is_still = |shard: &Assignment| shard.moving.is_none() && shard.target.is_empty();
    let are_placed = |catalogue: &Catalogue| {
        (first..topic.stream.shards).all(|shard| {
            catalogue
                .cluster()
                .assignment(&topic.resource, ShardIndex(shard))
                .is_none_or(is_still)
        })
    };
    // Empty partitions move quickly. If they do not, their moves go on after the response.
    let names = &context.shared.names;
    names.refresh_briefly().await;
    let _ = tokio::time::timeout(PLACEMENT_WAIT_MAX, names.wait_for(are_placed)).await;
    Ok(())
}

pub(super) async fn alter(
    context: Arc<RequestContext>,
    _head: Head,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let topics = context
        .topics_with(request.topics.iter().map(|it| it.name.as_str()))
        .await;
    let mut responses = Vec::new();
    for asked in request.topics {
        let topic = metadata::named(&context, &topics, asked.name.as_str());
        let mut partitions = Vec::new();
        for partition in &asked.partitions {
            let refused = match &topic {
                Ok(topic) => alter_partition(&context, topic, partition).await.err(),
                Err(code) => Some(Refused::from(*code)),
            };
            partitions.push(
                ReassignablePartitionResponse::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(refused.as_ref().map_or(NONE, |it| it.code))
                    .with_error_message(refused.map(|it| text(&it.message))),
            );
        }
        responses.push(
            ReassignableTopicResponse::default()
                .with_name(asked.name)
                .with_partitions(partitions),
        );
    }
    context.shared.names.refresh_briefly().await;
    AlterPartitionReassignmentsResponse::default()
        .with_allow_replication_factor_change(request.allow_replication_factor_change)
        .with_error_message(None)
        .with_responses(responses)
}

async fn alter_partition(
    context: &RequestContext,
    topic: &Topic,
    asked: &ReassignablePartition,
) -> Result<(), Refused> {
    let shard = topic.shard(asked.partition_index)?;
    let Some(ids) = &asked.replicas else {
        let cancelled = admin::control(context)?
            .cancel_reassignment(&topic.stream, shard)
            .await;
        return cancelled.map_err(|failed| refusal(&failed));
    };
    let copies = topic.copies();
    let replicas = resolve(context, ids, ids.len())?;
    if ids.len() != copies {
        let message = format!(
            "the topic has {copies} replica(s) of each partition; {}",
            Remedy::ChangeCopies
        );
        return Err(Refused::new(INVALID_REPLICATION_FACTOR, message));
    }
    reassign(context, topic, shard, replicas).await
}

pub(super) async fn elect(
    context: Arc<RequestContext>,
    _head: Head,
    request: ElectLeadersRequest,
) -> ElectLeadersResponse {
    context.shared.names.refresh_briefly().await;
    let topics = context.topics();
    let asks_for_all = request.topic_partitions.is_none();
    let asked: Vec<(TopicName, Vec<i32>)> = match request.topic_partitions {
        Some(asked) => asked
            .into_iter()
            .map(|it| (it.topic, it.partitions))
            .collect(),
        None => {
            let visible = topics.iter().filter(|it| context.login.may_see(&it.stream));
            visible
                .map(|it| {
                    (
                        TopicName(text(&it.name)),
                        (0..it.stream.shards.cast_signed()).collect(),
                    )
                })
                .collect()
        }
    };
    let routes = context.routes();
    let results = asked.into_iter().map(|(name, partitions)| {
        let topic = metadata::named(&context, &topics, name.as_str());
        let partitions = partitions.into_iter().map(|index| {
            let leader = topic
                .clone()
                .and_then(|topic| Ok(routes.leader(&topic, topic.shard(index)?)));
            let refused = match leader.map(|it| routes.is_live(it)) {
                Err(code) => Refused::from(code),
                Ok(true) => Refused::from(ELECTION_NOT_NEEDED),
                Ok(false) if request.election_type == UNCLEAN => Refused::new(
                    ELIGIBLE_LEADERS_NOT_AVAILABLE,
                    format!(
                        "Felix holds no unclean election; {}",
                        Remedy::StartOrPromote {
                            shard: &format!("{} --shard {index}", name.as_str())
                        }
                    ),
                ),
                Ok(false) => Refused::from(PREFERRED_LEADER_NOT_AVAILABLE),
            };
            PartitionResult::default()
                .with_partition_id(index)
                .with_error_code(refused.code)
                .with_error_message(Some(text(&refused.message)))
        });
        // Like Kafka, list only the partitions that need an election if the request names none.
        let partitions =
            partitions.filter(|it| !asks_for_all || it.error_code != ELECTION_NOT_NEEDED);
        let partitions = partitions.collect();
        ReplicaElectionResult::default()
            .with_topic(name)
            .with_partition_result(partitions)
    });
    ElectLeadersResponse::default().with_replica_election_results(results.collect())
}
