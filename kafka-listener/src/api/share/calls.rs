//! Calls a share group's coordinator, and its native groups at the leaders of their partitions.

use std::time::Duration;

use felix_client::CallFailed;
use felix_client::raw::{Asks, ShareAttach, ShareGet, ShareState, Text};
use felix_wire::extension::requests::{GroupDescribe, GroupStanding};
use futures_util::{StreamExt as _, stream};

use super::super::admin::Refused;
use super::super::{RequestContext, groups, shards};
use crate::limits::{GATHERED_AT_ONCE, SHARE_GROUP_NAME_BYTES_MAX};
use crate::topics::Topic;
use crate::wire::codes::{
    INVALID_GROUP_ID, INVALID_REQUEST, NONE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT,
    THROTTLING_QUOTA_EXCEEDED,
};

/// Checks that a share group can have this name.
pub(super) fn check_group(group: &str) -> Result<(), Refused> {
    if !(1..=SHARE_GROUP_NAME_BYTES_MAX).contains(&group.len()) {
        let message =
            format!("a share group's name must have 1 to {SHARE_GROUP_NAME_BYTES_MAX} bytes");
        return Err(Refused::new(INVALID_GROUP_ID, message));
    }
    Ok(())
}

pub(super) fn check_durable(topic: &Topic) -> Result<(), Refused> {
    if topic.stream.durable {
        return Ok(());
    }
    let message = format!(
        "a share group needs a durable topic, but {} is in memory",
        topic.name
    );
    Err(Refused::new(INVALID_REQUEST, message))
}

/// Sends a call to the group's coordinator, and returns the group's state after it.
pub(super) async fn coordinator<A: Asks<Reply = ShareState>>(
    context: &RequestContext,
    group: &Text,
    request: A,
) -> Result<ShareState, Refused> {
    check_group(group.as_str())?;
    let state = groups::call(context, group, request, Duration::ZERO).await?;
    match state.error {
        NONE => Ok(state),
        code => Err(Refused::new(
            code,
            state.message.unwrap_or_default().as_str(),
        )),
    }
}

pub(super) async fn state(context: &RequestContext, group: &Text) -> Result<ShareState, Refused> {
    let request = ShareGet {
        group: group.clone(),
    };
    coordinator(context, group, request).await
}

/// Adds a topic to the group. Several listeners may do so at once, and the coordinator keeps what the first one saw.
pub(super) async fn attach(
    context: &RequestContext,
    group: &Text,
    topic: &Topic,
) -> Result<ShareState, Refused> {
    check_durable(topic)?;
    let standings = each_shard(topic, |shard| standing(context, group, topic, shard)).await?;
    let request = ShareAttach {
        group: group.clone(),
        stream: shards::stream_name(topic),
        is_new: standings.iter().all(|it| it.committed.is_none()),
    };
    coordinator(context, group, request).await
}

/// Sends a call to the leader of a partition.
pub(super) async fn leader<A: Asks>(
    context: &RequestContext,
    topic: &Topic,
    shard: u32,
    request: A,
) -> Result<A::Reply, Refused> {
    let broker = context.route(&context.routes(), topic, shard)?;
    let call = Box::pin(async {
        let stream = context.stream(topic, broker).await?;
        stream.group(request, Duration::ZERO).await
    });
    let reply = context.while_served(broker, topic, shard, call).await;
    reply.map_err(|failed| refused(&failed))
}

pub(super) fn refused(failed: &CallFailed) -> Refused {
    let code = match failed.raw_error().number() {
        // Share consumers treat these codes as fatal.
        REQUEST_TIMED_OUT | THROTTLING_QUOTA_EXCEEDED => NOT_LEADER_OR_FOLLOWER,
        code => code,
    };
    Refused::new(code, failed.to_string())
}

pub(super) async fn standing(
    context: &RequestContext,
    group: &Text,
    topic: &Topic,
    shard: u32,
) -> Result<GroupStanding, Refused> {
    let group = group.clone();
    let described = leader(context, topic, shard, GroupDescribe { shard, group }).await?;
    Ok(described.standing)
}

/// Runs `work` for every partition of a topic, and returns the results or the first error.
pub(super) async fn each_shard<T, W: Future<Output = Result<T, Refused>>>(
    topic: &Topic,
    work: impl FnMut(u32) -> W,
) -> Result<Vec<T>, Refused> {
    let results = stream::iter(0..topic.stream.shards).map(work);
    let results: Vec<_> = results.buffered(GATHERED_AT_ONCE).collect().await;
    results.into_iter().collect()
}
