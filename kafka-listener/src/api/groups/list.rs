//! ListGroups: lists the groups on the coordinators that this listener represents (see `routes.rs`). Clients ask every
//! listener and merge the results.

use std::sync::Arc;
use std::time::Duration;

use felix_client::raw::{KafkaList, List};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{GroupId, ListGroupsRequest, ListGroupsResponse};

use super::super::{Head, RequestContext};
use super::{call_at, to_kafka, to_text};
use crate::wire::codes::{COORDINATOR_NOT_AVAILABLE, INVALID_REQUEST};

pub(in super::super) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let refused = |error| ListGroupsResponse::default().with_error_code(error);
    let states = List::build(request.states_filter.iter().map(to_text));
    let types = List::build(request.types_filter.iter().map(to_text));
    let (Ok(states), Ok(types)) = (states, types) else {
        return refused(INVALID_REQUEST);
    };
    let broker_request = KafkaList { states, types };
    let mut listed = Vec::new();
    let coordinators = context.routes().own_coordinators();
    // Check first, because a live coordinator may wait long for the same brokers.
    if !coordinators.iter().all(|it| context.routes().is_live(*it)) {
        return refused(COORDINATOR_NOT_AVAILABLE);
    }
    for broker in coordinators {
        match call_at(&context, broker, broker_request.clone(), Duration::ZERO).await {
            Ok(reply) if reply.error == 0 => listed.extend(reply.groups.iter()),
            Ok(reply) => return refused(reply.error),
            Err(error) => return refused(error),
        }
    }
    let groups = listed.iter().map(|group| {
        let mut shown = ListedGroup::default()
            .with_group_id(GroupId(to_kafka(&group.group)))
            .with_protocol_type(to_kafka(&group.protocol_type));
        if head.version >= 4 {
            shown.group_state = to_kafka(&group.state);
        }
        if head.version >= 5 {
            shown.group_type = to_kafka(&group.kind);
        }
        shown
    });
    ListGroupsResponse::default().with_groups(groups.collect())
}
