//! Decodes and answers the calls about the members of native groups.

use std::sync::Arc;

use felix_engine::coordinator::{NativeAssignment, NativeRequest, Origin};
use felix_model::StreamId;
use felix_wire::error::Failure;
use felix_wire::extension::requests::{
    List, MemberAssigned, MemberLeft, MemberListed, MemberListing, Reply,
};

use crate::operations::caller::Caller as _;
use crate::operations::client::Client;
use crate::operations::families::MemberCall;
use crate::operations::groups::members::Members;
use crate::protocol::extensions::families::Turn;
use crate::protocol::stream::StreamState;

/// Runs the calls on a separate task, so that a coordinator's failover does not delay polls or acks.
pub(crate) fn turn(state: &StreamState, turn: Turn<MemberCall>) {
    let Turn { names, requests } = turn;
    let id = state
        .client
        .stream_id(names.tenant(), names.namespace(), names.stream());
    let client = Arc::clone(&state.client);
    let origin = Origin {
        connection: state.connection.id,
        login: state.login.id,
    };
    tokio::spawn(async move {
        for (request, caller) in requests {
            let outcome = match &id {
                Ok(id) => one(&client, id, origin, request).await,
                Err(failure) => Err(failure.clone()),
            };
            caller.reply(outcome);
        }
    });
}

async fn one(
    client: &Arc<Client>,
    id: &StreamId,
    origin: Origin,
    request: MemberCall,
) -> Result<Reply, Failure> {
    let open = |group| Members::open_as_member(client, id, group);
    Ok(match &request {
        MemberCall::MemberJoin(request) => {
            let group = open(request.group.as_str()).await?;
            let join = NativeRequest::Join {
                session_ms: request.session_ms.into(),
            };
            let answer = group.call(
                request.member.as_str(),
                origin,
                join,
                request.held.iter().collect(),
            );
            Reply::MemberJoin(assigned(&group, answer.await?))
        }
        MemberCall::MemberHeartbeat(request) => {
            let group = open(request.group.as_str()).await?;
            let beat = NativeRequest::Heartbeat {
                generation: request.generation,
            };
            let answer = group.call(
                request.member.as_str(),
                origin,
                beat,
                request.held.iter().collect(),
            );
            Reply::MemberHeartbeat(assigned(&group, answer.await?))
        }
        MemberCall::MemberLeave(request) => {
            let group = open(request.group.as_str()).await?;
            let existed = match group
                .call(
                    request.member.as_str(),
                    origin,
                    NativeRequest::Leave,
                    Vec::new(),
                )
                .await
            {
                Ok(_) => true,
                Err(failure) if failure.reason() == Some("unknown_member") => false,
                Err(failure) => return Err(failure),
            };
            Reply::MemberLeave(MemberLeft { existed })
        }
        MemberCall::MemberList(request) => {
            let group = Members::open(client, id, request.group.as_str()).await?;
            let members = group.list().into_iter();
            let members = members.map(|summary| MemberListing {
                member: summary.member.as_str().into(),
                silent_ms: summary.silent_ms,
                assigned: List::build(summary.shards).unwrap_or_default(),
            });
            Reply::MemberList(MemberListed {
                members: List::build(members).unwrap_or_default(),
            })
        }
    })
}

fn assigned(group: &Members, assignment: NativeAssignment) -> MemberAssigned {
    MemberAssigned {
        generation: assignment.generation,
        shards: group.shards(),
        heartbeat_ms: u32::try_from(assignment.heartbeat_ms).unwrap_or(u32::MAX),
        assigned: List::build(assignment.shards).unwrap_or_default(),
    }
}
