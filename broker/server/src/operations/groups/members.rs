//! Admits the calls of native members, and routes them to their group's coordinator.

use std::sync::Arc;

use felix_engine::coordinator::{
    GroupId, GroupView, NativeAssignment, NativeCall, NativeRequest, Origin, Topic, TopicName,
};
use felix_engine::groups::{GroupName, GroupRequest};
use felix_engine::membership::{MemberId, MembershipRefused};
use felix_model::StreamId;
use felix_wire::error::{Code, Failure, Retry};

use super::{check_durable, coordinators};
use crate::clock::steady;
use crate::logs::coordinator::{CoordinatorShard, shard_of};
use crate::operations::client::Client;
use crate::operations::permissions::{check_group, check_member};

/// A native group that this broker coordinates, and that the caller may see.
pub(crate) struct Members {
    coordinator: Arc<CoordinatorShard>,
    id: GroupId,
    stream: TopicName,
    topic: Topic,
}

pub(crate) struct MemberSummary {
    pub(crate) member: MemberId,
    pub(crate) shards: Vec<u32>,
    /// The time since its last call.
    pub(crate) silent_ms: u64,
}

impl Members {
    /// As [`Self::open`], for a caller that joins or leaves the group.
    pub(crate) async fn open_as_member(
        client: &Arc<Client>,
        stream: &StreamId,
        group: &str,
    ) -> Result<Self, Failure> {
        check_member(&client.principal, stream, &name("group", group)?)?;
        Self::open(client, stream, group).await
    }

    /// Fails with `not_leader` when another broker coordinates the group.
    pub(crate) async fn open(
        client: &Arc<Client>,
        stream: &StreamId,
        group: &str,
    ) -> Result<Self, Failure> {
        let principal = &client.principal;
        // A deletion must know whether there are members.
        let delete = GroupRequest::Delete {
            group: name("group", group)?,
        };
        let describe = GroupRequest::Describe {
            group: name("group", group)?,
        };
        check_group(principal, stream, &delete)
            .or_else(|_| check_group(principal, stream, &describe))?;
        let spec = client.shared.stream(stream, principal).await?.spec();
        check_durable(&spec)?;
        let name = TopicName {
            namespace: stream.namespace.as_str().to_owned(),
            stream: stream.stream.as_str().to_owned(),
        };
        let number = spec.incarnation.number(&name.namespace, &name.stream);
        let id = GroupId::native(stream.tenant.as_str(), number, group);
        Ok(Self {
            coordinator: coordinators::of_shard(client, shard_of(&id)).await?,
            id,
            stream: name,
            topic: Topic {
                number,
                width: spec.shards,
            },
        })
    }

    pub(crate) fn shards(&self) -> u32 {
        self.topic.width
    }

    /// Runs a member's call, and returns its assignment once that is committed to the log.
    pub(crate) async fn call(
        &self,
        member: &str,
        origin: Origin,
        request: NativeRequest,
        held: Vec<u32>,
    ) -> Result<NativeAssignment, Failure> {
        name("member", member)?;
        let shards = self.shards();
        if held.len() > shards as usize || held.iter().any(|shard| *shard >= shards) {
            let message = format!(
                "the member's list of its shards is invalid: the stream has {shards} shards"
            );
            return Err(Failure::new(Code::InvalidRequest, message));
        }
        let call = NativeCall {
            member: member.into(),
            origin,
            stream: self.stream.clone(),
            topic: self.topic,
            held,
            request,
        };
        let (sender, answer) = tokio::sync::oneshot::channel();
        self.coordinator.decide(
            |now, core, effects| core.native(now, &self.id, &call, effects),
            move |answer, committed| {
                if committed {
                    let _ = sender.send(answer);
                }
            },
        );
        answer
            .await
            .unwrap_or(Err(MembershipRefused::NotCoordinator))
            .map_err(|refused| refusal(&refused))
    }

    /// Lists the native members.
    pub(crate) fn list(&self) -> Vec<MemberSummary> {
        self.coordinator.with_state(|core| {
            let Some((_, GroupView::Consumer(group))) = core.view(&self.id) else {
                return Vec::new();
            };
            group
                .native_members()
                .map(|member| MemberSummary {
                    member: member.id.clone(),
                    shards: member.shards,
                    silent_ms: steady().since(member.last_call),
                })
                .collect()
        })
    }
}

fn name(what: &str, name: &str) -> Result<GroupName, Failure> {
    GroupName::new(name)
        .map_err(|bad| Failure::new(Code::InvalidRequest, format!("invalid {what} name: {bad}")))
}

fn refusal(refused: &MembershipRefused) -> Failure {
    let coded = |code, reason| Failure::new(code, refused.to_string()).with_reason(reason);
    match refused {
        MembershipRefused::UnknownMember => {
            coded(Code::StaleClaim, "unknown_member").with_retry(Retry::Fatal)
        }
        MembershipRefused::Fenced => {
            coded(Code::StaleClaim, "member_replaced").with_retry(Retry::Fatal)
        }
        MembershipRefused::InvalidSession { .. } => coded(Code::InvalidRequest, "session"),
        MembershipRefused::Full { .. } => coded(Code::LimitExceeded, "members"),
        MembershipRefused::NotCoordinator => coded(Code::ShardUnavailable, "not_ready"),
        // Only Kafka groups produce these errors.
        MembershipRefused::IllegalGeneration { .. }
        | MembershipRefused::RebalanceInProgress
        | MembershipRefused::InconsistentProtocol
        | MembershipRefused::ShareGroup
        | MembershipRefused::IdRequired { .. } => Failure::new(Code::Internal, refused.to_string()),
    }
}
