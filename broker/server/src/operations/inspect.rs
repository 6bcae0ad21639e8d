//! Answers operators' requests about shards and subscriptions.

use std::sync::Arc;

use felix_auth::{Action, Resource};
use felix_meta::BrokerId;
use felix_model::{CacheId, ShardIndex, StreamId};
use felix_replication::Phase;
use felix_wire::error::{Code, Failure};
use felix_wire::message::{
    Message, ObjectKind, ReplicaView, ShardAssignment, ShardInspect, ShardInspection, ShardView,
    SubscriptionsList,
};

use crate::logs::cluster::{Cluster, ShardKey};
use crate::logs::registry::handle::Handle;
use crate::operations::client::Client;
use crate::operations::submit::{Registered, Target, open};

/// The rows in a page if the request gives no limit.
const PAGE_ROWS_DEFAULT: u32 = 100;
/// The most rows in a page.
const PAGE_ROWS_MAX: u32 = 1000;

fn check(client: &Client) -> Result<(), Failure> {
    if client
        .principal
        .allows(Action::NodeView, &Resource::Cluster)
    {
        Ok(())
    } else {
        Err(Failure::new(
            Code::Forbidden,
            "the token does not allow node.view on cluster:*",
        ))
    }
}

/// Answers `shard_inspect`.
pub(crate) async fn shard(client: &Arc<Client>, request: ShardInspect) -> Result<Message, Failure> {
    check(client)?;
    let shared = &client.shared;
    let mut view = ShardView {
        node_id: shared.config.node_id.clone(),
        role: "none".into(),
        phase: "unassigned".into(),
        shards: 0,
        serving: false,
        reason: Some("not_assigned_here".into()),
        detail: None,
        generation: None,
        tail: None,
        committed: None,
        accepted_generation: None,
        assignment: None,
        fence: None,
        lease: None,
        replicas: Vec::new(),
    };
    let tenant = &request.tenant_id;
    let namespace = &request.namespace;
    let name = &request.name;
    let shard = ShardIndex(request.shard);
    match request.kind {
        ObjectKind::Stream => {
            if let Ok(id) = StreamId::new(tenant, namespace, name)
                && let Ok(handle) = shared.stream(&id, &client.principal).await
            {
                describe(client, &handle, shard, &mut view).await;
            }
        }
        ObjectKind::Cache => {
            if let Ok(id) = CacheId::new(tenant, namespace, name)
                && let Ok(handle) = shared.cache(&id, &client.principal).await
            {
                describe(client, &handle, shard, &mut view).await;
            }
        }
    }
    Ok(ShardInspection {
        view: Box::new(view),
        request_id: request.request_id,
    }
    .into())
}

async fn describe<S: Registered>(
    client: &Arc<Client>,
    handle: &Arc<Handle<S>>,
    shard: ShardIndex,
    view: &mut ShardView,
) {
    let registry = S::registry(&client.shared);
    let spec = handle.spec();
    view.shards = spec.shards();
    if shard.0 >= view.shards {
        return;
    }
    describe_replica(registry.cluster(), &spec.key(shard), view).await;
    if let Err(why) = registry.role(&spec, shard) {
        view.reason = Some(why.reason().into());
        view.detail = Some(why.to_string());
        return;
    }
    match open(Target {
        client,
        handle,
        shard,
    })
    .await
    {
        Ok(actor) => {
            let marks = actor.marks();
            view.role = "leader".into();
            view.phase = "active".into();
            view.serving = true;
            view.reason = None;
            view.tail = Some(marks.end.0);
            view.committed = Some(marks.committed.0);
        }
        Err(error) => {
            view.phase = "failed".into();
            view.reason = Some("failed".into());
            view.detail = Some(error.message);
        }
    }
}

async fn describe_replica(cluster: &Cluster, key: &ShardKey, view: &mut ShardView) {
    let catalogue = cluster.catalogue.current();
    let Some(assignment) = key.assignment(&catalogue) else {
        return;
    };
    let name = |id: BrokerId| {
        catalogue
            .cluster()
            .broker(id)
            .map_or_else(|| id.to_string(), |broker| broker.spec.node_id.to_string())
    };
    let generation = assignment.generation.0.into();
    view.generation = Some(generation);
    view.assignment = Some(ShardAssignment {
        generation,
        leader: name(assignment.leader),
        replicas: assignment.replicas.iter().copied().map(name).collect(),
        draining: false,
        successor: assignment.successor.map(name),
    });
    let Some(status) = cluster.replicas.status(&key.log("data")).await else {
        return;
    };
    view.role = if assignment.leader == cluster.me {
        "leader"
    } else {
        "follower"
    }
    .into();
    view.phase = match status.phase {
        Phase::Opening | Phase::Waiting => "opening",
        Phase::Damaged => "failed",
        Phase::Fencing | Phase::Fetching | Phase::Starting => "fencing",
        Phase::Following | Phase::Leading => "active",
    }
    .into();
    view.tail = Some(status.end.0);
    view.committed = Some(status.committed.0);
    view.accepted_generation = Some(status.generation.0.into());
    for (member, end) in status.followers {
        let id = BrokerId(member.0);
        view.replicas.push(ReplicaView {
            node_id: name(id),
            role: if assignment.replicas.contains(&id) {
                "follower"
            } else {
                "learner"
            }
            .into(),
            next_offset: Some(end.0),
            lag: Some(status.end.0.saturating_sub(end.0)),
            fence: None,
            state: if cluster.reaches(id) {
                "shipping"
            } else {
                "stalled"
            }
            .into(),
            halted: None,
        });
    }
}

/// Answers `subscriptions_list`.
pub(crate) fn subscriptions(
    client: &Client,
    request: &SubscriptionsList,
) -> Result<Message, Failure> {
    check(client)?;
    let limit = request
        .limit
        .unwrap_or(PAGE_ROWS_DEFAULT)
        .clamp(1, PAGE_ROWS_MAX) as usize;
    Ok(client.shared.subscriptions.page(
        &client.shared.config.node_id,
        &request.filter,
        request.cursor.as_deref(),
        limit,
        request.request_id,
    ))
}
