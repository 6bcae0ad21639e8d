//! ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848): groups whose partitions the broker assigns.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use felix_client::raw::{
    ConsumerDescribe, ConsumerGroup, ConsumerHeartbeat, ConsumerHeld, ConsumerMember,
    ConsumerTopic, List, PatternHeartbeat, StreamName, Text,
};
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment as Shown, DescribedGroup, Member, TopicPartitions as ShownPartitions,
};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions as OwnedPartitions;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId, TopicName,
};
use uuid::Uuid;

use super::super::admin::Refused;
use super::super::once::once;
use super::super::{Head, RequestContext, metadata, text, utf8};
use super::{call, call_each, millis, narrow, to_kafka, to_text};
use crate::topics::{Topic, Topics};
use crate::wire::codes::{
    COORDINATOR_NOT_AVAILABLE, GROUP_ID_NOT_FOUND, INVALID_REGULAR_EXPRESSION, INVALID_REQUEST,
    NONE, TOPIC_AUTHORIZATION_FAILED, UNKNOWN_MEMBER_ID,
};

pub(in super::super) const HIDDEN_TOPIC: &str =
    "a member of the group reads a topic that you may not see";

pub(in super::super) async fn heartbeat(
    context: Arc<RequestContext>,
    head: Head,
    mut request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    if is_unnamed(&head, &request) {
        let Some(drawn) = member_id() else {
            return refused(COORDINATOR_NOT_AVAILABLE, None);
        };
        request.member_id = text(&drawn);
    }
    let topics = match &request.subscribed_topic_names {
        Some(names) => {
            context
                .topics_with(names.iter().map(|name| name.as_str()))
                .await
        }
        None => context.topics(),
    };
    let heartbeat = match to_heartbeat(&context, &head, &topics, &request) {
        Ok(heartbeat) => heartbeat,
        Err(HeartbeatError {
            code: error,
            message,
        }) => return refused(error, Some(message)),
    };
    let pattern = request.subscribed_topic_regex.as_ref().map(to_text);
    match Box::pin(send(&context, heartbeat, pattern)).await {
        // This member's session ended, and the group has since switched to the classic protocol.
        Ok(held) if held.error == GROUP_ID_NOT_FOUND && request.member_epoch != 0 => {
            refused(UNKNOWN_MEMBER_ID, None)
        }
        Ok(held) => answer(&context, &request, &held).await,
        Err(error) => refused(error, None),
    }
}

/// Sends a heartbeat, and the member's pattern if the request has one.
async fn send(
    context: &RequestContext,
    heartbeat: ConsumerHeartbeat,
    pattern: Option<Text>,
) -> Result<ConsumerHeld, i16> {
    let group = heartbeat.group.clone();
    if let Some(pattern) = pattern {
        let heartbeat = Box::new(heartbeat);
        let request = PatternHeartbeat { pattern, heartbeat };
        return call(context, &group, request, Duration::ZERO).await;
    }
    call(context, &group, heartbeat, Duration::ZERO).await
}

/// Whether a member joins without an id. From version 1 on, the client generates its own id.
fn is_unnamed(head: &Head, request: &ConsumerGroupHeartbeatRequest) -> bool {
    head.version == 0 && request.member_epoch == 0 && request.member_id.is_empty()
}

/// Generates a member id in Kafka's format. Returns `None` if the system's random source fails.
fn member_id() -> Option<String> {
    let mut bytes = [0; 16];
    // As in Kafka, skip ids that start with `-`, which look like command-line options.
    (0..16).find_map(|_| {
        getrandom::fill(&mut bytes).ok()?;
        let id = uuid::Builder::from_random_bytes(bytes).into_uuid();
        let id = URL_SAFE_NO_PAD.encode(id.as_bytes());
        (!id.starts_with('-')).then_some(id)
    })
}

fn refused(error: i16, message: Option<&str>) -> ConsumerGroupHeartbeatResponse {
    ConsumerGroupHeartbeatResponse::default()
        .with_error_code(error)
        .with_error_message(message.map(text))
}

struct HeartbeatError {
    code: i16,
    message: &'static str,
}

fn to_heartbeat(
    context: &RequestContext,
    head: &Head,
    topics: &Topics,
    request: &ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerHeartbeat, HeartbeatError> {
    let pattern = request.subscribed_topic_regex.as_ref();
    if pattern.is_some_and(|pattern| pattern.len() > usize::from(u16::MAX)) {
        return Err(HeartbeatError {
            code: INVALID_REGULAR_EXPRESSION,
            message: "the pattern is too long",
        });
    }
    let too_long = |_| HeartbeatError {
        code: INVALID_REQUEST,
        message: "the request is too long",
    };
    let streams = request.subscribed_topic_names.as_ref().map(|names| {
        let streams = names
            .iter()
            .filter_map(|name| place(context, topics, name.as_str()));
        List::build(streams)
    });
    let held = request
        .topic_partitions
        .as_ref()
        .map(|held| holds(topics, held));
    Ok(ConsumerHeartbeat {
        group: to_text(&request.group_id),
        member: to_text(&request.member_id),
        epoch: request.member_epoch.into(),
        instance: request.instance_id.as_ref().map(to_text),
        rack: request.rack_id.as_ref().map(to_text),
        rebalance_ms: (request.rebalance_timeout_ms >= 0)
            .then(|| millis(request.rebalance_timeout_ms)),
        streams: streams.transpose().map_err(too_long)?,
        assignor: request.server_assignor.as_ref().map(to_text),
        held: held.transpose()?,
        client: utf8(&head.client_id).into(),
        host: format!("/{}", context.peer.ip()).into(),
    })
}

/// Returns the name of a topic's stream. A topic that does not exist yet gets a name too, so that its partitions are
/// assigned once it is created.
pub(in super::super) fn place(
    context: &RequestContext,
    topics: &Topics,
    name: &str,
) -> Option<StreamName> {
    let (namespace, stream) = match metadata::named(context, topics, name) {
        Ok(topic) => (topic.stream.namespace.clone(), topic.stream.stream.clone()),
        Err(_) => {
            let place = context.shared.names.place(context.login.tenant(), name)?;
            (place.namespace, place.stream)
        }
    };
    Some(StreamName {
        namespace: namespace.as_str().into(),
        stream: stream.as_str().into(),
    })
}

fn holds(topics: &Topics, held: &[OwnedPartitions]) -> Result<List<ConsumerTopic>, HeartbeatError> {
    let too_long = |_| HeartbeatError {
        code: INVALID_REQUEST,
        message: "the request is too long",
    };
    let mut all = Vec::with_capacity(held.len());
    for held in held {
        // Skip a topic that has been deleted.
        let Some(topic) = topics.with_id(held.topic_id.as_bytes()) else {
            continue;
        };
        let mut shards: Vec<u32> = held
            .partitions
            .iter()
            .map(|one| one.unsigned_abs())
            .collect();
        shards.sort_unstable();
        all.push(ConsumerTopic {
            number: topic.number,
            shards: List::build(shards).map_err(too_long)?,
        });
    }
    List::build(all).map_err(too_long)
}

async fn answer(
    context: &RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
    held: &ConsumerHeld,
) -> ConsumerGroupHeartbeatResponse {
    if held.error != NONE {
        return refused(
            held.error,
            held.message.as_ref().map(|message| message.as_str()),
        );
    }
    let response = ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id.clone()))
        .with_member_epoch(narrow(held.epoch))
        .with_heartbeat_interval_ms(i32::try_from(held.heartbeat_ms).unwrap_or(i32::MAX));
    let Some(assigned) = &held.assigned else {
        return response;
    };
    match assignment(context, assigned).await {
        Ok(partitions) => response.with_assignment(Some(
            Assignment::default().with_topic_partitions(partitions),
        )),
        Err(why) => refused(why.code, Some(&why.message)),
    }
}

pub(in super::super) async fn assignment(
    context: &RequestContext,
    assigned: &List<ConsumerTopic>,
) -> Result<Vec<TopicPartitions>, Refused> {
    if let Some(partitions) = shares(&context.topics(), assigned) {
        return Ok(partitions);
    }
    // The broker may know of a stream before this listener does.
    context.shared.names.lookups.refresh().await;
    // Use `COORDINATOR_NOT_AVAILABLE`, because clients treat unexpected codes as fatal. It makes the client send a full
    // heartbeat and receive its assignment again.
    let message = "this listener does not know one of the assigned topics yet";
    shares(&context.topics(), assigned)
        .ok_or_else(|| Refused::new(COORDINATOR_NOT_AVAILABLE, message))
}

/// Converts an assignment to Kafka's form. Returns `None` if one of its topics is still unknown.
fn shares(topics: &Topics, assigned: &List<ConsumerTopic>) -> Option<Vec<TopicPartitions>> {
    let shares = assigned.iter().map(|share| {
        let topic = topics.by_number(share.number)?;
        let shards = share.shards.iter();
        let shards = shards.map(|shard| i32::try_from(shard).unwrap_or(i32::MAX));
        Some(
            TopicPartitions::default()
                .with_topic_id(Uuid::from_bytes(topic.id))
                .with_partitions(shards.collect()),
        )
    });
    shares.collect()
}

pub(in super::super) async fn describe(
    context: Arc<RequestContext>,
    head: Head,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let asked = once(request.group_ids, GroupId::clone);
    let described = call_each(
        &context,
        &asked,
        |groups| ConsumerDescribe { groups },
        |reply| reply.groups.iter().collect(),
    )
    .await;
    let topics = context.topics();
    let hidden = |topic: &Topic| !context.login.may_see(&topic.stream);
    let groups = asked
        .into_iter()
        .zip(described)
        .map(|(id, group)| match group {
            Ok(group) if names_any(&topics, &group, &hidden) => withheld(&group),
            Ok(group) => shown(&head, &topics, &group),
            Err(error) => DescribedGroup::default()
                .with_group_id(id)
                .with_error_code(error),
        })
        .collect();
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

/// Whether any member has a `hidden` topic in its subscription, its assignment or its target assignment.
pub(in super::super) fn names_any(
    topics: &Topics,
    group: &ConsumerGroup,
    hidden: &dyn Fn(&Topic) -> bool,
) -> bool {
    let is_hidden = |topic: Option<&Arc<Topic>>| topic.is_some_and(|topic| hidden(topic));
    let shares = |shares: &List<ConsumerTopic>| {
        let mut shares = shares.iter();
        shares.any(|share| is_hidden(topics.by_number(share.number)))
    };
    group.members.iter().any(|member| {
        let mut streams = member.streams.iter();
        streams.any(|stream| {
            is_hidden(topics.of_stream(stream.namespace.as_str(), stream.stream.as_str()))
        }) || shares(&member.assigned)
            || shares(&member.target)
    })
}

/// Kafka's response for a group that uses a topic which the client may not see.
fn withheld(group: &ConsumerGroup) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(GroupId(to_kafka(&group.group)))
        .with_error_code(TOPIC_AUTHORIZATION_FAILED)
        .with_error_message(Some(text(HIDDEN_TOPIC)))
}

fn shown(head: &Head, topics: &Topics, group: &ConsumerGroup) -> DescribedGroup {
    let members = group.members.iter();
    DescribedGroup::default()
        .with_group_id(GroupId(to_kafka(&group.group)))
        .with_error_code(group.error)
        .with_group_state(to_kafka(&group.state))
        .with_group_epoch(narrow(group.epoch))
        .with_assignment_epoch(narrow(group.target_epoch))
        .with_assignor_name(to_kafka(&group.assignor))
        .with_members(
            members
                .map(|member| shown_member(head, topics, &member))
                .collect(),
        )
}

pub(in super::super) fn subscribed_names(
    topics: &Topics,
    member: &ConsumerMember,
) -> Vec<TopicName> {
    let names = member.streams.iter().filter_map(|stream| {
        let topic = topics.of_stream(stream.namespace.as_str(), stream.stream.as_str())?;
        Some(TopicName(text(&topic.name)))
    });
    names.collect()
}

fn shown_member(head: &Head, topics: &Topics, member: &ConsumerMember) -> Member {
    let pattern = member
        .streams
        .iter()
        .find(|it| it.namespace.as_str().is_empty());
    let mut shown = Member::default()
        .with_subscribed_topic_regex(pattern.map(|it| to_kafka(&it.stream)))
        .with_member_id(to_kafka(&member.member))
        .with_instance_id(member.instance.as_ref().map(to_kafka))
        .with_rack_id(member.rack.as_ref().map(to_kafka))
        .with_member_epoch(narrow(member.epoch))
        .with_client_id(to_kafka(&member.client))
        .with_client_host(to_kafka(&member.host))
        .with_subscribed_topic_names(subscribed_names(topics, member))
        .with_assignment(shown_share(topics, &member.assigned))
        .with_target_assignment(shown_share(topics, &member.target));
    if head.version >= 1 {
        // Report every member as type 1 (consumer protocol), because the broker does not say which members use the
        // classic protocol.
        shown.member_type = 1;
    }
    shown
}

pub(in super::super) fn shown_share(topics: &Topics, share: &List<ConsumerTopic>) -> Shown {
    let partitions = share.iter().filter_map(|share| {
        let topic = topics.by_number(share.number)?;
        let shards = share.shards.iter();
        let shards = shards.map(|shard| i32::try_from(shard).unwrap_or(i32::MAX));
        Some(
            ShownPartitions::default()
                .with_topic_id(Uuid::from_bytes(topic.id))
                .with_topic_name(TopicName(text(&topic.name)))
                .with_partitions(shards.collect()),
        )
    });
    Shown::default().with_topic_partitions(partitions.collect())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::topics::tests::topics;
    use crate::wire::api::Api;

    fn share(number: u64) -> List<ConsumerTopic> {
        let shards = List::build([0, 1]).unwrap();
        List::build([ConsumerTopic { number, shards }]).unwrap()
    }

    #[test]
    fn an_assignment_is_sent_once_all_its_topics_are_known() {
        let topics = topics(&[("default", "orders")]);
        let orders = topics.named("orders").unwrap();
        let assigned = shares(&topics, &share(orders.number)).unwrap();
        assert_eq!(assigned[0].topic_id.as_bytes(), &orders.id);
        assert_eq!(assigned[0].partitions, [0, 1]);
        assert_eq!(shares(&topics, &share(orders.number + 1)), None);
        assert_eq!(shares(&topics, &List::default()), Some(Vec::new()));
    }

    #[test]
    fn a_version_0_member_gets_an_id_when_it_joins() {
        let head = |version| Head {
            api: Api::ConsumerGroupHeartbeat,
            version,
            correlation: 1,
            client_id: Bytes::new(),
        };
        let joins = ConsumerGroupHeartbeatRequest::default();
        assert!(is_unnamed(&head(0), &joins));
        assert!(!is_unnamed(&head(1), &joins));
        assert!(!is_unnamed(&head(0), &joins.clone().with_member_epoch(1)));
        assert!(!is_unnamed(&head(0), &joins.with_member_id(text("own"))));
        let (one, other) = (member_id().unwrap(), member_id().unwrap());
        assert_eq!((one.len(), other.len()), (22, 22));
        assert_ne!(one, other);
    }

    #[test]
    fn a_group_is_withheld_for_any_topic_that_is_hidden() {
        let topics = topics(&[("default", "orders"), ("default", "secret")]);
        let number = |name| topics.named(name).unwrap().number;
        let member = |stream: &str, assigned, target| ConsumerMember {
            member: "m".into(),
            instance: None,
            rack: None,
            epoch: 1,
            client: "c".into(),
            host: "/h".into(),
            streams: List::build([StreamName {
                namespace: "default".into(),
                stream: stream.into(),
            }])
            .unwrap(),
            assigned: share(number(assigned)),
            target: share(number(target)),
        };
        let hidden = |topic: &Topic| topic.name == "secret";
        for (stream, assigned, target, is_withheld) in [
            ("orders", "orders", "orders", false),
            ("secret", "orders", "orders", true),
            ("orders", "secret", "orders", true),
            ("orders", "orders", "secret", true),
            ("unheard-of", "orders", "orders", false),
        ] {
            let group = ConsumerGroup {
                group: "g".into(),
                error: NONE,
                state: "Stable".into(),
                epoch: 1,
                target_epoch: 1,
                assignor: "uniform".into(),
                members: List::build([member(stream, assigned, target)]).unwrap(),
            };
            assert_eq!(names_any(&topics, &group, &hidden), is_withheld);
        }
    }
}
