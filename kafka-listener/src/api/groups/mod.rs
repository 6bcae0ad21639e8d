//! Consumer group APIs. Every listener can forward a request to the broker that coordinates the group.

mod commit;
pub(super) mod consumer;
mod delete;
mod describe;
mod fetch_offsets;
mod forget;
mod heartbeat;
mod join;
mod leave;
mod list;
mod lost_tail;
mod sync;

pub(super) use self::commit::{answer as offset_commit, check_offsets, fill_errors};
pub(super) use self::consumer::{describe as consumer_describe, heartbeat as consumer_heartbeat};
pub(super) use self::delete::answer as delete_groups;
pub(super) use self::describe::answer as describe_groups;
pub(super) use self::fetch_offsets::answer as offset_fetch;
pub(super) use self::forget::answer as offset_delete;
pub(super) use self::heartbeat::answer as heartbeat;
pub(super) use self::join::answer as join_group;
pub(super) use self::leave::answer as leave_group;
pub(super) use self::list::answer as list_groups;
pub(super) use self::sync::answer as sync_group;

use std::time::Duration;

use felix_client::raw::{Asks, List, Text};
use kafka_protocol::messages::GroupId;
use kafka_protocol::protocol::StrBytes;

use super::{RequestContext, too_long};
use crate::routes::Target;
use crate::wire::codes::{
    COORDINATOR_NOT_AVAILABLE, GROUP_AUTHORIZATION_FAILED, KAFKA_STORAGE_ERROR,
    LEADER_NOT_AVAILABLE, NOT_COORDINATOR, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT,
    THROTTLING_QUOTA_EXCEEDED, TOPIC_AUTHORIZATION_FAILED,
};

/// Sends a call to the coordinator of a group.
pub(super) async fn call<A: Asks>(
    context: &RequestContext,
    group: &Text,
    request: A,
    wait: Duration,
) -> Result<A::Reply, i16> {
    let coordinator = context
        .routes()
        .coordinator(context.login.tenant(), group.as_str());
    call_at(context, coordinator, request, wait).await
}

/// Asks the coordinators of several groups, and returns a result for each group in order.
pub(super) async fn call_each<A: Asks, O>(
    context: &RequestContext,
    groups: &[GroupId],
    request_for: fn(List<Text>) -> A,
    results: fn(A::Reply) -> Vec<O>,
) -> Vec<Result<O, i16>> {
    let groups = groups
        .iter()
        .map(|group| {
            (
                Ok(context
                    .routes()
                    .coordinator(context.login.tenant(), group.as_str())),
                to_text(group),
            )
        })
        .collect();
    let replies = context.scatter(groups, |broker, groups: Vec<Text>| async move {
        let request = request_for(List::build(groups).map_err(too_long)?);
        context
            .raw(broker)
            .await?
            .group(request, Duration::ZERO)
            .await
            .map(results)
    });
    replies
        .await
        .into_iter()
        .map(|reply| reply.map_err(code))
        .collect()
}

async fn call_at<A: Asks>(
    context: &RequestContext,
    broker: Target,
    request: A,
    wait: Duration,
) -> Result<A::Reply, i16> {
    let called = Box::pin(async { context.raw(broker).await?.group(request, wait).await });
    let called = context.while_live(broker, called);
    let reply = if wait.is_zero() {
        called.await
    } else {
        // A join or sync may wait minutes for other members, and must not hold up a shutdown.
        let reply = context.shared.draining.run_until_cancelled(called).await;
        reply.ok_or(NOT_COORDINATOR)?
    };
    reply.map_err(|failed| {
        tracing::debug!(%failed, "a call to a group coordinator failed");
        code(failed.raw_error().number())
    })
}

/// Maps the error of a failed broker call to a code that group clients expect.
fn code(error: i16) -> i16 {
    match error {
        NOT_LEADER_OR_FOLLOWER | LEADER_NOT_AVAILABLE => NOT_COORDINATOR,
        // Use a code that makes the member look up its coordinator again and retry.
        REQUEST_TIMED_OUT | KAFKA_STORAGE_ERROR | THROTTLING_QUOTA_EXCEEDED => {
            COORDINATOR_NOT_AVAILABLE
        }
        TOPIC_AUTHORIZATION_FAILED => GROUP_AUTHORIZATION_FAILED,
        _ => error,
    }
}

/// Converts a Kafka string for a broker call.
pub(super) fn to_text(text: &StrBytes) -> Text {
    Text::from(text.as_str())
}

/// Converts a string from a broker's reply for a Kafka response.
pub(super) fn to_kafka(text: &Text) -> StrBytes {
    // Copy the string, because a slice would keep the reply's whole frame in memory.
    StrBytes::from_string(text.as_str().to_owned())
}

/// Converts a request's milliseconds. A negative value becomes 0.
fn millis(number: i32) -> u32 {
    u32::try_from(number).unwrap_or(0)
}

/// Narrows a generation or epoch to Kafka's `i32`. A value that does not fit becomes -1.
pub(super) fn narrow(number: i64) -> i32 {
    i32::try_from(number).unwrap_or(-1)
}
