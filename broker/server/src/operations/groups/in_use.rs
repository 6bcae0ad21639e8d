//! Refuses to delete a group that has members. Their coordinators may be on other brokers.

use std::sync::Arc;

use felix_engine::coordinator::{Coordinator, GroupId, GroupView};
use felix_engine::groups::GroupName;
use felix_model::StreamId;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::raw::ShareGet;
use felix_wire::extension::requests::{Ask, MemberList, Reply};
use tokio::sync::oneshot;

use crate::clock::steady;
use crate::logs::coordinator::shard_of;
use crate::logs::stream::StreamSpec;
use crate::logs::stream::shard::StreamActor;
use crate::operations::client::Client;
use crate::operations::forward::{Leader, unreadable};
use crate::operations::submit::{Request, Target, interrupted, submit};

/// Force overrides only native workers. They stop when their group is deleted, but a share consumer would create it
/// again.
pub(super) async fn check(
    client: &Arc<Client>,
    spec: &StreamSpec,
    name: &GroupName,
    is_forced: bool,
) -> Result<(), Failure> {
    let stream = &spec.id;
    let tenant = stream.tenant.as_str();
    let number = spec
        .incarnation
        .number(stream.namespace.as_str(), stream.stream.as_str());
    let has_members = |id: GroupId, ask: Ask| async move {
        let to = Target {
            client,
            handle: client.shared.coordinators.handle(&client.shared.shards),
            shard: shard_of(&id),
        };
        let (answer, answered) = oneshot::channel();
        let question = HasMembers {
            stream: stream.clone(),
            number,
            id,
            ask,
            answer,
        };
        submit(to, question).await;
        answered.await.map_err(|_| interrupted())?
    };
    let shares = GroupId {
        tenant: tenant.to_owned(),
        group: name.to_string(),
    };
    let group = || name.as_str().into();
    if has_members(shares, ShareGet { group: group() }.into()).await? {
        let message = format!("group {name} has Kafka share consumers; stop them first");
        return Err(Failure::new(Code::InvalidRequest, message).with_reason("share_group_in_use"));
    }
    let workers = GroupId::native(tenant, number, name.as_str());
    if !is_forced && has_members(workers, MemberList { group: group() }.into()).await? {
        let message = format!(
            "group {name} has workers; stop them first, or delete it by force. A worker that was killed counts until its session ends"
        );
        return Err(Failure::new(Code::InvalidRequest, message).with_reason("group_in_use"));
    }
    Ok(())
}

/// Asks the coordinator of `id` whether it has members that read the stream with this `number`.
struct HasMembers {
    stream: StreamId,
    number: u64,
    id: GroupId,
    /// The same question as a call to another broker.
    ask: Ask,
    answer: oneshot::Sender<Result<bool, Failure>>,
}

impl HasMembers {
    fn look(&self, core: &Coordinator) -> bool {
        if let Some(group) = core.share(&self.id) {
            return group.record().streams.contains_key(&self.number)
                && group.members(steady()).next().is_some();
        }
        matches!(core.view(&self.id), Some((_, GroupView::Consumer(group))) if group.native_members().next().is_some())
    }
}

impl Request for HasMembers {
    type Spec = StreamSpec;

    fn bytes(&self) -> usize {
        0
    }

    fn may_forward(&self) -> bool {
        true
    }

    async fn serve(self, to: Target<'_, StreamSpec>, actor: &Arc<StreamActor>) {
        let shared = &to.client.shared;
        let opening = shared
            .coordinators
            .of_open_shard(&shared.shards, to.shard, actor);
        let found = opening
            .await
            .map(|it| it.with_state(|core| self.look(core)));
        drop(self.answer.send(found));
    }

    async fn forward(self, _: Target<'_, StreamSpec>, leader: Leader) {
        let Self {
            stream,
            number,
            ask,
            answer,
            ..
        } = self;
        let on_reply = move |reply: Result<Reply, Refused>| {
            drop(answer.send(match reply {
                Ok(Reply::MemberList(listed)) => Ok(!listed.members.is_empty()),
                Ok(Reply::ShareGet(state)) => {
                    Ok(state.members > 0 && state.streams.iter().any(|it| it.number == number))
                }
                Ok(_) => Err(unreadable()),
                Err(refused) => Err(refused.failure),
            }));
        };
        let names = [
            stream.tenant.as_str(),
            stream.namespace.as_str(),
            stream.stream.as_str(),
        ];
        leader.call(names, ask, on_reply).await;
    }

    fn refuse(self, _: Target<'_, StreamSpec>, failure: Failure) {
        drop(self.answer.send(Err(failure)));
    }
}
