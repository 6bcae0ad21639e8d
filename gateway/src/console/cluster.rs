//! Shows operators the brokers, the shard assignments and how far replicas lag.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;
use felix_client::Client;
use felix_controlplane_client::{Api, CallFailed};
use felix_meta::http::{AssignmentItem, BrokerItem, Lifecycle, MemberItem, MoveList};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use serde::Serialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use super::caller::Caller;
use super::limits::{LAG_CALLS, LAG_SHARDS, LAG_TIME};
use super::refusal::Refusal;
use super::shown::Listing;

/// The whole cluster.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Cluster {
    brokers: Vec<BrokerItem>,
    shards: Vec<ClusterShard>,
    /// The members of the control plane, or null if the caller may not see them.
    #[schema(required)]
    members: Option<Vec<MemberItem>>,
    moves: MoveList,
}

/// The brokers, the control plane's members, and the shards that have a problem.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Health {
    brokers: Vec<BrokerItem>,
    shards: Vec<AssignmentItem>,
    /// Null if the caller may not see them.
    #[schema(required)]
    members: Option<Vec<MemberItem>>,
}

/// The brokers and, while one is down, the shards that are missing a replica.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Outage {
    brokers: Vec<BrokerItem>,
    shards: Vec<AssignmentItem>,
}

/// A shard's assignment, and the progress of its followers.
#[derive(Debug, Serialize, ToSchema)]
struct ClusterShard {
    #[serde(flatten)]
    assignment: AssignmentItem,
    /// Present if the leader answered in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    followers: Option<Vec<Follower>>,
}

/// One replica, as its leader sees it.
#[derive(Debug, Serialize, ToSchema)]
struct Follower {
    node_id: String,
    /// `follower` or `learner`.
    role: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    next_offset: Option<u64>,
    /// How many offsets it is behind the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    lag: Option<u64>,
    /// Whether it has accepted the current generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    fence: Option<bool>,
    /// `shipping`, `stalled`, `copying`, `rebuilding`, `halted` or `fencing`.
    state: String,
    /// Why replication to it was halted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    halted: Option<String>,
}

/// A shard whose lag is to be measured, and its place in the list of all shards.
#[derive(Clone, Copy, Debug)]
struct Replicated<'a> {
    index: usize,
    shard: &'a AssignmentItem,
}

/// Returns the control plane's lists, with the followers of each shard whose leader answers in time.
pub(super) async fn show(caller: Caller) -> Result<Json<Cluster>, Refusal> {
    let api = caller.api().await?;
    let (brokers, shards, members, moves) =
        tokio::try_join!(api.brokers(), api.assignments(), members(&api), api.moves())?;
    let mut followers = measure_lag(&caller, &brokers, &shards).await;
    let shards = shards
        .into_iter()
        .enumerate()
        .map(|(index, assignment)| ClusterShard {
            assignment,
            followers: followers.remove(&index),
        });
    Ok(Json(Cluster {
        brokers,
        shards: shards.collect(),
        members,
        moves,
    }))
}

/// Returns the cluster's health. Only the control plane is asked.
pub(super) async fn health(caller: Caller) -> Result<Json<Health>, Refusal> {
    let api = caller.api().await?;
    let (brokers, mut shards, members) =
        tokio::try_join!(api.brokers(), api.assignments(), members(&api))?;
    shards.retain(|shard| {
        shard
            .health
            .as_ref()
            .is_some_and(|health| health.problem.is_some())
    });
    Ok(Json(Health {
        brokers,
        shards,
        members,
    }))
}

/// Lists the leader and the copies of each shard of a stream.
pub(super) async fn copies(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
) -> Result<Json<Listing<AssignmentItem>>, Refusal> {
    let tenant = caller.app.console.tenant();
    let resource = format!("stream:{tenant}/{namespace}/{stream}");
    let shards = caller.api().await?.assignments_of(&resource).await?;
    Ok(Json(Listing::whole(shards)))
}

/// Lists the control plane's Raft members. Returns an empty list if the control plane does not use Raft, and `None`
/// if the caller may not see the members.
async fn members(api: &Api) -> Result<Option<Vec<MemberItem>>, CallFailed> {
    match api.probed_members().await {
        Err(CallFailed::Refused { status: 404, .. }) => Ok(Some(Vec::new())),
        Err(CallFailed::Refused { status: 403, .. }) => Ok(None),
        listed => listed.map(Some),
    }
}

/// Reports what is down. This route must be cheap because every page polls it, so it asks only the control plane.
pub(super) async fn outage(caller: Caller) -> Result<Json<Outage>, Refusal> {
    let api = caller.api().await?;
    let brokers = api.brokers().await?;
    let mut shards = Vec::new();
    if brokers.iter().any(is_down) {
        shards = api.assignments().await?;
        shards.retain(|shard| !shard.unavailable.is_empty());
    }
    Ok(Json(Outage { brokers, shards }))
}

fn is_down(broker: &BrokerItem) -> bool {
    broker.node.status.lifecycle == Lifecycle::Down
}

/// Returns the followers of the tenant's replicated streams, by the shard's index in `shards`.
async fn measure_lag(
    caller: &Caller,
    brokers: &[BrokerItem],
    shards: &[AssignmentItem],
) -> BTreeMap<usize, Vec<Follower>> {
    let tenant: &str = caller.app.console.tenant().as_ref();
    let mut replicated: Vec<Replicated<'_>> = shards
        .iter()
        .enumerate()
        .filter(|(_, shard)| shard.key.tenant_id == tenant && shard.key.kind == "stream")
        .filter(|(_, shard)| !shard.replicas.is_empty() || !shard.joining.is_empty())
        .map(|(index, shard)| Replicated { index, shard })
        .collect();
    // Put the shards that are being moved first, because there may not be time to measure the lag of all shards.
    replicated.sort_by_key(|one| one.shard.joining.is_empty());
    let asked = brokers
        .iter()
        .map(|broker| ask_leader(caller, broker, &replicated));
    join_all(asked).await.into_iter().flatten().collect()
}

/// Asks one broker for the replica lag of the shards that it leads. Only a leader knows its followers' progress.
async fn ask_leader(
    caller: &Caller,
    broker: &BrokerItem,
    shards: &[Replicated<'_>],
) -> BTreeMap<usize, Vec<Follower>> {
    let led: Vec<_> = shards
        .iter()
        .filter(|one| one.shard.leader == broker.name())
        .take(LAG_SHARDS)
        .collect();
    let mut found = BTreeMap::new();
    if is_down(broker) || led.is_empty() {
        return found;
    }
    let asking = async {
        let builder = caller.person.builder(&caller.app.config).clear_brokers();
        let address = broker.node.spec.client_addr.as_str();
        let client = builder.broker(address).connect().await.ok()?;
        let calls: Vec<_> = led.iter().map(|one| followers(&client, one)).collect();
        let mut answers = stream::iter(calls).buffer_unordered(LAG_CALLS);
        while let Some(answer) = answers.next().await {
            found.extend(answer);
        }
        client.close().await;
        Some(())
    };
    // A broker that does not answer must not hide the rest of the cluster.
    timeout(LAG_TIME, asking).await.ok();
    found
}

/// Returns a shard's index and its followers, if the broker still leads the shard.
async fn followers(client: &Client, replicated: &Replicated<'_>) -> Option<(usize, Vec<Follower>)> {
    let key = &replicated.shard.key;
    let client = client.in_namespace(&key.namespace).ok()?;
    let view = client.inspect_shard(&key.stream, key.shard).await.ok()?;
    let followers = view.replicas.into_iter().map(|replica| Follower {
        node_id: replica.node_id,
        role: replica.role,
        next_offset: replica.next_offset,
        lag: replica.lag,
        fence: replica.fence,
        state: replica.state,
        halted: replica.halted,
    });
    (view.role == "leader").then(|| (replicated.index, followers.collect()))
}
