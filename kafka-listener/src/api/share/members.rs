//! ShareGroupHeartbeat and ShareGroupDescribe.

use std::sync::Arc;
use std::time::Duration;

use felix_client::raw::{
    ConsumerGroup, ConsumerMember, List, ShareDescribe, ShareHeartbeat, StreamName,
};
use kafka_protocol::messages::share_group_describe_response::{
    Assignment as Shown, DescribedGroup, Member, TopicPartitions as ShownPartitions,
};
use kafka_protocol::messages::share_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, TopicName,
};

use super::super::admin::Refused;
use super::super::groups::consumer::{
    HIDDEN_TOPIC, assignment, names_any, place, shown_share, subscribed_names,
};
use super::super::groups::{call, call_each, narrow, to_kafka, to_text};
use super::super::once::once;
use super::super::{Head, RequestContext, metadata, text, utf8};
use super::calls::{check_durable, check_group};
use crate::topics::{Topic, Topics};
use crate::wire::codes::{INVALID_REQUEST, NONE, TOPIC_AUTHORIZATION_FAILED};

pub(in super::super) async fn heartbeat(
    context: Arc<RequestContext>,
    head: Head,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    Box::pin(beat(&context, &head, request))
        .await
        .unwrap_or_else(|refused| {
            ShareGroupHeartbeatResponse::default()
                .with_error_code(refused.code)
                .with_error_message(Some(text(&refused.message)))
        })
}

async fn beat(
    context: &RequestContext,
    head: &Head,
    request: ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, Refused> {
    check_group(request.group_id.as_str())?;
    let streams = match &request.subscribed_topic_names {
        Some(names) => Some(streams(context, names).await?),
        None => None,
    };
    let group = to_text(&request.group_id);
    let heartbeat = ShareHeartbeat {
        group: group.clone(),
        member: to_text(&request.member_id),
        epoch: request.member_epoch.into(),
        rack: request.rack_id.as_ref().map(to_text),
        streams,
        client: utf8(&head.client_id).into(),
        host: format!("/{}", context.peer.ip()).into(),
    };
    let held = call(context, &group, heartbeat, Duration::ZERO).await?;
    if held.error != NONE {
        return Err(Refused::new(
            held.error,
            held.message.unwrap_or_default().as_str(),
        ));
    }
    let mut response = ShareGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id))
        .with_member_epoch(narrow(held.epoch))
        .with_heartbeat_interval_ms(narrow(held.heartbeat_ms.into()));
    if let Some(assigned) = &held.assigned {
        let partitions = assignment(context, assigned).await?.into_iter().map(|it| {
            TopicPartitions::default()
                .with_topic_id(it.topic_id)
                .with_partitions(it.partitions)
        });
        response.assignment =
            Some(Assignment::default().with_topic_partitions(partitions.collect()));
    }
    Ok(response)
}

/// The streams of a subscription. A topic that the member could never read is refused here, because clients show the
/// message of a heartbeat, but not that of a fetch.
async fn streams(
    context: &RequestContext,
    names: &[TopicName],
) -> Result<List<StreamName>, Refused> {
    let names = names.iter().map(|name| name.as_str());
    let topics = context.topics_with(names.clone()).await;
    for name in names.clone() {
        if let Ok(topic) = metadata::named(context, &topics, name) {
            check_durable(&topic)?;
        }
    }
    List::build(names.filter_map(|name| place(context, &topics, name)))
        .map_err(|_| Refused::new(INVALID_REQUEST, "the request is too long"))
}

pub(in super::super) async fn describe(
    context: Arc<RequestContext>,
    _head: Head,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let asked = once(request.group_ids, GroupId::clone);
    let described = call_each(
        &context,
        &asked,
        |groups| ShareDescribe { groups },
        |reply| reply.groups.iter().collect(),
    )
    .await;
    let topics = context.topics();
    let hidden = |topic: &Topic| !context.login.may_see(&topic.stream);
    let groups = asked.into_iter().zip(described).map(|(id, group)| {
        let shown = match group {
            Ok(group) if names_any(&topics, &group, &hidden) => DescribedGroup::default()
                .with_error_code(TOPIC_AUTHORIZATION_FAILED)
                .with_error_message(Some(text(HIDDEN_TOPIC))),
            Ok(group) => shown(&topics, &group),
            Err(error) => DescribedGroup::default().with_error_code(error),
        };
        shown.with_group_id(id)
    });
    ShareGroupDescribeResponse::default().with_groups(groups.collect())
}

fn shown(topics: &Topics, group: &ConsumerGroup) -> DescribedGroup {
    let members = group
        .members
        .iter()
        .map(|member| shown_member(topics, &member));
    DescribedGroup::default()
        .with_error_code(group.error)
        .with_group_state(to_kafka(&group.state))
        .with_group_epoch(narrow(group.epoch))
        .with_assignment_epoch(narrow(group.target_epoch))
        .with_assignor_name(to_kafka(&group.assignor))
        .with_members(members.collect())
}

fn shown_member(topics: &Topics, member: &ConsumerMember) -> Member {
    let assigned = shown_share(topics, &member.assigned).topic_partitions;
    let assigned = assigned.into_iter().map(|it| {
        ShownPartitions::default()
            .with_topic_id(it.topic_id)
            .with_topic_name(it.topic_name)
            .with_partitions(it.partitions)
    });
    Member::default()
        .with_member_id(to_kafka(&member.member))
        .with_rack_id(member.rack.as_ref().map(to_kafka))
        .with_member_epoch(narrow(member.epoch))
        .with_client_id(to_kafka(&member.client))
        .with_client_host(to_kafka(&member.host))
        .with_subscribed_topic_names(subscribed_names(topics, member))
        .with_assignment(Shown::default().with_topic_partitions(assigned.collect()))
}
