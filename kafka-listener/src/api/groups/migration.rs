//! Lets a group change between the classic and the consumer protocol in a rolling restart.
//!
//! A group has members of one protocol at a time. A member of the other stands by, with an error that clients retry,
//! until the last of them has left. Meanwhile the remaining members read every partition.

use std::time::Duration;

use felix_client::raw::{ConsumerDescribe, KafkaDescribe, List, Text};

use super::super::Ctx;
use super::call;
use super::describe::CONSUMERS;
use crate::wire::codes::{COORDINATOR_LOAD_IN_PROGRESS, NONE};

/// Some clients retry at once, so the answer is held for this long.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The error for a member that is to try again.
pub(super) async fn stand_by() -> i16 {
    tokio::time::sleep(RETRY_DELAY).await;
    COORDINATOR_LOAD_IN_PROGRESS
}

/// Whether the group uses the consumer protocol.
pub(super) async fn uses_consumer_protocol(ctx: &Ctx, group: &Text) -> bool {
    let groups = List::build([group.clone()]).unwrap_or_default();
    let described = call(ctx, group, ConsumerDescribe { groups }, Duration::ZERO).await;
    described.is_ok_and(|reply| reply.groups.iter().any(|group| group.error == NONE))
}

/// Whether the group's members are no consumers at all, but workers of Connect, for example.
pub(super) async fn has_other_members(ctx: &Ctx, group: &Text) -> bool {
    let groups = List::build([group.clone()]).unwrap_or_default();
    let described = call(ctx, group, KafkaDescribe { groups }, Duration::ZERO).await;
    described.is_ok_and(|reply| {
        let mut groups = reply.groups.iter();
        groups.any(|group| !group.members.is_empty() && group.protocol_type.as_str() != CONSUMERS)
    })
}
