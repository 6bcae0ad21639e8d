//! Decodes and answers the calls about the members of native groups.

use std::sync::Arc;

use felix_auth::Principal;
use felix_engine::coordinator::{NativeAssignment, NativeRequest, Origin};
use felix_model::StreamId;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{
    Ask, List, MemberAssigned, MemberLeft, MemberListed, MemberListing, Reply,
};

use super::calls::Turn;
use crate::operations::members::Members;
use crate::operations::shared::Shared;
use crate::protocol::stream::StreamState;

/// Runs the calls on a separate task, so that a coordinator's failover does not delay polls or acks.
pub(crate) fn turn(state: &StreamState, turn: Turn) {
    let Turn { names, requests } = turn;
    let id = state
        .client
        .stream_id(names.tenant(), names.namespace(), names.stream());
    let (shared, principal) = (
        Arc::clone(&state.conn.shared),
        Arc::clone(&state.client.principal),
    );
    let origin = Origin {
        connection: state.conn.id,
        login: state.login.id,
    };
    tokio::spawn(async move {
        for (ask, caller) in requests {
            let outcome = match &id {
                Ok(id) => one(&shared, &principal, id, origin, ask).await,
                Err(failure) => Err(failure.clone()),
            };
            caller.answer(outcome.map_err(Into::into));
        }
    });
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "dispatch sends only this family's calls here"
)]
async fn one(
    shared: &Arc<Shared>,
    principal: &Principal,
    id: &StreamId,
    origin: Origin,
    ask: Ask,
) -> Result<Reply, Failure> {
    let open = |group| Members::open(shared, principal, id, group);
    Ok(match &ask {
        Ask::MemberJoin(ask) => {
            let group = open(ask.group.as_str()).await?;
            let join = NativeRequest::Join {
                session_ms: ask.session_ms.into(),
            };
            let answer = group.call(ask.member.as_str(), origin, join, ask.held.iter().collect());
            Reply::MemberJoin(assigned(&group, answer.await?))
        }
        Ask::MemberHeartbeat(ask) => {
            let group = open(ask.group.as_str()).await?;
            let beat = NativeRequest::Heartbeat {
                generation: ask.generation,
            };
            let answer = group.call(ask.member.as_str(), origin, beat, ask.held.iter().collect());
            Reply::MemberHeartbeat(assigned(&group, answer.await?))
        }
        Ask::MemberLeave(ask) => {
            let group = open(ask.group.as_str()).await?;
            let existed = match group
                .call(
                    ask.member.as_str(),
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
        Ask::MemberList(ask) => {
            let members = open(ask.group.as_str()).await?.list().into_iter();
            let members = members.map(|(member, shards, silent_ms)| MemberListing {
                member: member.as_str().into(),
                silent_ms,
                assigned: List::build(shards).unwrap_or_default(),
            });
            Reply::MemberList(MemberListed {
                members: List::build(members).unwrap_or_default(),
            })
        }
        _ => return Err(Failure::new(Code::Internal, "not a call about members")),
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
