//! Describes, alters and deletes the offsets of share groups, and deletes the groups.

use std::sync::Arc;

use felix_client::raw::{List, ShareAcquire, ShareDetach, ShareState, Text};
use felix_wire::extension::requests::{GroupDelete, GroupSeek, MemberList};
use felix_wire::message::Start;
use futures_util::{StreamExt as _, stream};
use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest,
};
use uuid::Uuid;

use super::super::admin::Refused;
use super::super::groups::to_text;
use super::super::once::once;
use super::super::{
    Call, EncodedResponse, Head, RequestContext, Unreadable, decode, finish, metadata, start, text,
};
use super::calls::{self, each_shard, leader, standing};
use super::settings::GroupSettings;
use crate::connection::Work;
use crate::limits::GATHERED_AT_ONCE;
use crate::topics::Topic;
use crate::wire::codes::{
    GROUP_ID_NOT_FOUND, INVALID_REQUEST, NON_EMPTY_GROUP, OFFSET_OUT_OF_RANGE,
    UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::wire::write::Writer;

/// Decodes DescribeShareGroupOffsets. The library lacks version 1, which differs only in its response.
pub(in super::super) fn decode_describe(
    mut call: Call,
) -> Result<DescribeShareGroupOffsetsRequest, Unreadable> {
    call.head.version = 0;
    decode(&call)
}

pub(in super::super) fn begin_describe(
    context: &Arc<RequestContext>,
    call: Call,
) -> Result<Work<EncodedResponse>, Unreadable> {
    let head = call.head.clone();
    let groups = once(decode_describe(call)?.groups, |it| it.group_id.clone());
    let context = Arc::clone(context);
    Ok(Box::pin(async move {
        let mut out = start(&head);
        // The throttle time.
        out.i32(0);
        out.count(groups.len());
        for group in groups {
            describe_group(&context, &head, group, &mut out).await;
        }
        out.no_tags();
        finish(out)
    }))
}

async fn describe_group(
    context: &RequestContext,
    head: &Head,
    asked: DescribeShareGroupOffsetsRequestGroup,
    out: &mut Writer,
) {
    let group = &to_text(&asked.group_id);
    let state = calls::state(context, group).await;
    let wanted: Vec<(String, Vec<i32>)> = match (&state, asked.topics) {
        (Err(_), _) => Vec::new(),
        (Ok(_), Some(topics)) => topics
            .into_iter()
            .map(|it| (it.topic_name.to_string(), it.partitions))
            .collect(),
        (Ok(state), None) => {
            let topics = topics_of(context, state).await.into_iter();
            let topics = topics.filter(|topic| context.login.may_see(&topic.stream));
            topics
                .map(|it| {
                    (
                        it.name.clone(),
                        (0..it.stream.shards.cast_signed()).collect(),
                    )
                })
                .collect()
        }
    };
    let topics = context
        .topics_with(wanted.iter().map(|(name, _)| name.as_str()))
        .await;
    out.text(group.bytes());
    out.count(wanted.len());
    for (name, partitions) in wanted {
        let topic = &metadata::named(context, &topics, &name);
        out.text(name.as_bytes());
        out.uuid(&topic.as_ref().map(|it| it.id).unwrap_or_default());
        out.count(partitions.len());
        let found = stream::iter(partitions)
            .map(|index| async move { (index, progress(context, group, topic, index).await) });
        let mut found = found.buffered(GATHERED_AT_ONCE);
        while let Some((index, progress)) = found.next().await {
            let (offset, lag) = progress.clone().ok().flatten().unwrap_or((-1, -1));
            out.i32(index);
            out.i64(offset);
            // The leader epoch.
            out.i32(-1);
            if head.version >= 1 {
                out.i64(lag);
            }
            out.error(progress.as_ref().err().map(Refused::parts));
            out.no_tags();
        }
        out.no_tags();
    }
    out.error(state.as_ref().err().map(Refused::parts));
    out.no_tags();
}

/// The group's start offset and lag in a partition. As in Kafka, a partition that does not exist has none.
async fn progress(
    context: &RequestContext,
    group: &Text,
    topic: &Result<Arc<Topic>, i16>,
    index: i32,
) -> Result<Option<(i64, i64)>, Refused> {
    let found = topic.as_ref().map_err(|code| *code);
    let (topic, shard) = match found.and_then(|topic| Ok((topic, topic.shard(index)?))) {
        Ok((topic, shard)) if topic.stream.durable => (topic, shard),
        Ok(_) | Err(UNKNOWN_TOPIC_OR_PARTITION) => return Ok(None),
        Err(code) => return Err(code.into()),
    };
    let standing = standing(context, group, topic, shard).await?;
    let lag = standing.lag + standing.in_flight + standing.owed;
    Ok(standing
        .committed
        .map(|offset| (offset.cast_signed(), lag.cast_signed())))
}

/// The topics that a group has read and that still exist.
async fn topics_of(context: &RequestContext, state: &ShareState) -> Vec<Arc<Topic>> {
    context.shared.names.refresh_briefly().await;
    let topics = context.topics();
    state
        .streams
        .iter()
        .filter_map(|it| topics.by_number(it.number).cloned())
        .collect()
}

/// Checks that the group has no share consumers, and no native workers on any of `topics`.
async fn check_idle(
    context: &RequestContext,
    group: &Text,
    state: &ShareState,
    topics: &[Arc<Topic>],
) -> Result<(), Refused> {
    if state.members > 0 {
        return Err(Refused::new(
            NON_EMPTY_GROUP,
            "the share group has members; stop them first",
        ));
    }
    for topic in topics.iter().filter(|it| it.stream.durable) {
        let listed = leader(
            context,
            topic,
            0,
            MemberList {
                group: group.clone(),
            },
        )
        .await?;
        if !listed.members.is_empty() {
            let message = format!(
                "the group has native workers on {}; stop them first",
                topic.name
            );
            return Err(Refused::new(NON_EMPTY_GROUP, message));
        }
    }
    Ok(())
}

pub(in super::super) async fn alter(
    context: Arc<RequestContext>,
    _head: Head,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let response = AlterShareGroupOffsetsResponse::default();
    match Box::pin(alter_topics(&context, request)).await {
        Ok(topics) => response.with_responses(topics),
        Err(refused) => response
            .with_error_code(refused.code)
            .with_error_message(Some(text(&refused.message))),
    }
}

async fn alter_topics(
    context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Refused> {
    let group = to_text(&request.group_id);
    let state = calls::state(context, &group).await?;
    let asked = once(request.topics, |it| it.topic_name.clone());
    let topics = context
        .topics_with(asked.iter().map(|it| it.topic_name.as_str()))
        .await;
    let found: Vec<_> = asked
        .iter()
        .map(|it| metadata::named(context, &topics, it.topic_name.as_str()))
        .collect();
    check_idle(
        context,
        &group,
        &state,
        &Vec::from_iter(found.iter().flatten().cloned()),
    )
    .await?;
    let settings = GroupSettings::of(&state);
    let mut responses = Vec::new();
    for (asked, topic) in asked.into_iter().zip(found) {
        let mut topic = topic.map_err(Refused::from);
        if let Ok(found) = &topic {
            match calls::attach(context, &group, found).await {
                Ok(_) => {}
                Err(refused) if refused.code == GROUP_ID_NOT_FOUND => return Err(refused),
                Err(refused) => topic = Err(refused),
            }
        }
        responses.push(alter_topic(context, &group, &settings, topic, asked).await);
    }
    Ok(responses)
}

async fn alter_topic(
    context: &RequestContext,
    group: &Text,
    settings: &GroupSettings,
    topic: Result<Arc<Topic>, Refused>,
    asked: AlterShareGroupOffsetsRequestTopic,
) -> AlterShareGroupOffsetsResponseTopic {
    let topic = &topic;
    let partitions = stream::iter(asked.partitions).map(|asked| async move {
        let moved = match topic {
            Ok(topic) => {
                seek(
                    context,
                    group,
                    settings,
                    topic,
                    asked.partition_index,
                    asked.start_offset,
                )
                .await
            }
            Err(refused) => Err(refused.clone()),
        };
        let response = AlterShareGroupOffsetsResponsePartition::default()
            .with_partition_index(asked.partition_index);
        match moved {
            Ok(()) => response,
            Err(refused) => response
                .with_error_code(refused.code)
                .with_error_message(Some(text(&refused.message))),
        }
    });
    AlterShareGroupOffsetsResponseTopic::default()
        .with_topic_name(asked.topic_name)
        .with_topic_id(Uuid::from_bytes(
            topic.as_ref().map(|it| it.id).unwrap_or_default(),
        ))
        .with_partitions(partitions.buffered(GATHERED_AT_ONCE).collect().await)
}

async fn seek(
    context: &RequestContext,
    group: &Text,
    settings: &GroupSettings,
    topic: &Topic,
    index: i32,
    offset: i64,
) -> Result<(), Refused> {
    let shard = topic.shard(index)?;
    let tail = standing(context, group, topic, shard).await?.tail;
    let Some(offset) = u64::try_from(offset).ok().filter(|it| *it <= tail) else {
        let message = format!("offset {offset} is outside the partition, which ends at {tail}");
        return Err(Refused::new(OFFSET_OUT_OF_RANGE, message));
    };
    // Create a new group as a share consumer would. A seek would create one that keeps the order of each key.
    let create = ShareAcquire {
        shard,
        group: group.clone(),
        consumer: "admin".into(),
        max_records: 0,
        max_bytes: 0,
        visibility_ms: 0,
        start: Start::Offset(offset),
        policy: settings.policy(),
    };
    leader(context, topic, shard, create).await?;
    let to = |start| {
        leader(
            context,
            topic,
            shard,
            GroupSeek {
                shard,
                group: group.clone(),
                start,
                if_new: false,
            },
        )
    };
    match to(Start::Offset(offset)).await {
        // Retention has passed the offset.
        Err(refused) if refused.code == INVALID_REQUEST => to(Start::Earliest).await.map(drop),
        sought => sought.map(drop),
    }
}

pub(in super::super) async fn delete(
    context: Arc<RequestContext>,
    _head: Head,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let response = DeleteShareGroupOffsetsResponse::default();
    match Box::pin(delete_topics(&context, request)).await {
        Ok(topics) => response.with_responses(topics),
        Err(refused) => response
            .with_error_code(refused.code)
            .with_error_message(Some(text(&refused.message))),
    }
}

async fn delete_topics(
    context: &RequestContext,
    request: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeleteShareGroupOffsetsResponseTopic>, Refused> {
    let group = to_text(&request.group_id);
    let state = existing(context, &group).await?;
    let asked = once(request.topics, |it| it.topic_name.clone());
    let topics = context
        .topics_with(asked.iter().map(|it| it.topic_name.as_str()))
        .await;
    let mut deleted = Vec::new();
    let responses = asked.into_iter().map(|asked| {
        let found = metadata::named(context, &topics, asked.topic_name.as_str());
        let response =
            DeleteShareGroupOffsetsResponseTopic::default().with_topic_name(asked.topic_name);
        match found {
            Ok(topic) if state.streams.iter().any(|it| it.number == topic.number) => {
                let id = Uuid::from_bytes(topic.id);
                deleted.push(topic);
                response.with_topic_id(id)
            }
            Ok(_) => response
                .with_error_code(UNKNOWN_TOPIC_OR_PARTITION)
                .with_error_message(Some(text("the group has no offsets in this topic"))),
            Err(code) => response.with_error_code(code),
        }
    });
    let responses = responses.collect();
    let numbers = List::build(deleted.iter().map(|it| it.number)).map_err(|_| INVALID_REQUEST)?;
    remove(context, group, &state, &deleted, Some(numbers)).await?;
    Ok(responses)
}

/// Deletes a share group, with its native groups.
pub(in super::super) async fn delete_group(
    context: &RequestContext,
    group: &str,
) -> Result<(), Refused> {
    calls::check_group(group).map_err(|_| GROUP_ID_NOT_FOUND)?;
    let group = Text::from(group);
    let state = existing(context, &group).await?;
    remove(
        context,
        group,
        &state,
        &topics_of(context, &state).await,
        None,
    )
    .await
}

async fn existing(context: &RequestContext, group: &Text) -> Result<ShareState, Refused> {
    let state = Some(calls::state(context, group).await?).filter(|it| it.exists);
    state.ok_or_else(|| Refused::new(GROUP_ID_NOT_FOUND, "there is no such share group"))
}

/// A dead letter may be the only copy of its record, and Kafka's tools cannot ask before they delete it.
async fn check_no_dead_letters(
    context: &RequestContext,
    group: &Text,
    topics: &[Arc<Topic>],
) -> Result<(), Refused> {
    for topic in topics {
        let standings = each_shard(topic, |shard| standing(context, group, topic, shard)).await?;
        if standings.iter().any(|it| it.dead_letters > 0) {
            let message = format!(
                "the group has dead letters on {}; redrive or discard them first",
                topic.name
            );
            return Err(Refused::new(NON_EMPTY_GROUP, message));
        }
    }
    Ok(())
}

/// Deletes the native groups first, so that a request that fails can be repeated.
async fn remove(
    context: &RequestContext,
    group: Text,
    state: &ShareState,
    topics: &[Arc<Topic>],
    streams: Option<List<u64>>,
) -> Result<(), Refused> {
    check_idle(context, &group, state, topics).await?;
    check_no_dead_letters(context, &group, topics).await?;
    for topic in topics {
        each_shard(topic, |shard| {
            leader(
                context,
                topic,
                shard,
                GroupDelete {
                    shard,
                    group: group.clone(),
                    force: false,
                },
            )
        })
        .await?;
    }
    let detach = ShareDetach {
        group: group.clone(),
        streams,
    };
    calls::coordinator(context, &group, detach).await.map(drop)
}
