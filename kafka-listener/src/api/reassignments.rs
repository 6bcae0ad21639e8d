//! ListPartitionReassignments: lists the partitions that are gaining or losing a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, TopicName,
};

use super::{Head, RequestContext, text};
use crate::routes::Routes;
use crate::topics::Topic;

pub(super) async fn answer(
    context: Arc<RequestContext>,
    _head: Head,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let mut asked = BTreeMap::<&str, BTreeSet<i32>>::new();
    for topic in request.topics.iter().flatten() {
        let indexes = asked.entry(topic.name.as_str()).or_default();
        indexes.extend(&topic.partition_indexes);
    }
    let is_asked = |topic: &Topic, index: u32| {
        let indexes = asked.get(topic.name.as_str());
        request.topics.is_none() || indexes.is_some_and(|it| it.contains(&index.cast_signed()))
    };
    let topics = context.topics();
    let routes = context.routes();
    let visible = topics
        .iter()
        .filter(|topic| context.login.may_see(&topic.stream));
    let listed = visible.filter_map(|topic| {
        let partitions: Vec<_> = (0..topic.stream.shards)
            .filter(|index| is_asked(topic, *index))
            .filter_map(|index| reassignment(&routes, topic, index))
            .collect();
        (!partitions.is_empty()).then(|| {
            OngoingTopicReassignment::default()
                .with_name(TopicName(text(&topic.name)))
                .with_partitions(partitions)
        })
    });
    ListPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_topics(listed.collect())
}

fn reassignment(
    routes: &Routes<'_>,
    topic: &Topic,
    index: u32,
) -> Option<OngoingPartitionReassignment> {
    let shard = routes.assignment(topic, index)?;
    // `joining` is the next replica set. A departing leader stays in it until it has handed over, so also check which
    // replica the move replaces.
    let replaced = shard.moving.and_then(|moving| moving.replaces);
    let next = if shard.target.is_empty() {
        &shard.joining
    } else {
        &shard.target
    };
    let leaves = |id: &_| replaced == Some(*id) || !(next.is_empty() || next.contains(id));
    let adding = next.iter().copied();
    let adding = adding.filter(|id| !shard.replicas.contains(id)).map(Some);
    let removing = shard.replicas.iter().copied().filter(leaves).map(Some);
    if adding.clone().chain(removing.clone()).count() == 0 {
        return None;
    }
    let replicas = routes.replicas(topic, index).into_iter();
    Some(
        OngoingPartitionReassignment::default()
            .with_partition_index(index.cast_signed())
            .with_replicas(routes.node_ids(replicas.chain(adding.clone())))
            .with_adding_replicas(routes.node_ids(adding))
            .with_removing_replicas(routes.node_ids(removing)),
    )
}
