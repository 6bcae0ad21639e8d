//! FindCoordinator: finds the broker that coordinates a group or a transactional id, and returns the listener that
//! represents that broker (see `routes.rs`).

use std::sync::Arc;

use felix_model::routing::transaction_shard;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, FindCoordinatorResponse};

use super::{Head, RequestContext, text};
use crate::routes::Node;
use crate::wire::codes::{COORDINATOR_NOT_AVAILABLE, INVALID_GROUP_ID, INVALID_REQUEST};

/// Kafka's coordinator key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

pub(super) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    let coordinator = |key: &str| match find(&context, request.key_type, key) {
        Ok(node) => Coordinator::default()
            .with_error_message(None)
            .with_node_id(BrokerId(node.id))
            .with_host(text(&node.host))
            .with_port(node.port.into()),
        Err((error, message)) => Coordinator::default()
            .with_error_code(error)
            .with_error_message(Some(text(message)))
            .with_node_id(BrokerId(-1))
            .with_port(-1),
    };
    if head.version >= 4 {
        let keys = request.coordinator_keys.iter();
        let all = keys.map(|key| coordinator(key.as_str()).with_key(key.clone()));
        return FindCoordinatorResponse::default().with_coordinators(all.collect());
    }
    let found = coordinator(request.key.as_str());
    FindCoordinatorResponse::default()
        .with_error_code(found.error_code)
        .with_error_message(found.error_message.filter(|_| head.version >= 1))
        .with_node_id(found.node_id)
        .with_host(found.host)
        .with_port(found.port)
}

fn find(context: &RequestContext, kind: i8, key: &str) -> Result<Node, (i16, &'static str)> {
    let routes = context.routes();
    let tenant = context.login.tenant();
    let broker = match kind {
        GROUP if key.is_empty() => return Err((INVALID_GROUP_ID, "the group id is empty")),
        GROUP => routes.coordinator(tenant, key),
        TRANSACTION => routes.transaction_coordinator(transaction_shard(tenant.as_str(), key)),
        _ => {
            return Err((
                INVALID_REQUEST,
                "only groups and transactions have coordinators",
            ));
        }
    };
    if !routes.is_live(broker) {
        return Err((
            COORDINATOR_NOT_AVAILABLE,
            "the coordinator's broker is down",
        ));
    }
    Ok(routes.listener(broker))
}
