//! Shows operators the brokers, the shard assignments and how far replicas lag.

use axum::Json;
use axum::extract::Path;
use felix_client::Client;
use felix_controlplane_client::{Api, CallFailed};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::caller::Caller;
use super::limits::{LAG_CALLS, LAG_SHARDS, LAG_TIME};
use super::refusal::Refusal;
use super::shown::Listing;

/// The fields of a shard assignment that are needed to ask the shard's leader for replica lag.
#[derive(Debug, Deserialize)]
struct Assignment {
    tenant_id: String,
    namespace: String,
    stream: String,
    kind: String,
    shard: u32,
    leader: String,
    replicas: Vec<String>,
    joining: Vec<String>,
}

/// Returns the control plane's lists of brokers and shards. Adds a `followers` field to each shard whose leader
/// answers in time.
pub(super) async fn show(caller: Caller) -> Result<Json<Value>, Refusal> {
    let api = caller.api().await?;
    let (brokers, mut shards, members) =
        tokio::try_join!(api.list_brokers(), api.list_assignments(), members(&api))?;
    // Older control planes have no such route.
    let moves = api.list_moves().await.ok();
    let tenant: &str = caller.app.console.tenant().as_ref();
    let mut replicated: Vec<(usize, Assignment)> = shards
        .iter()
        .enumerate()
        .filter_map(|(index, shard)| Some((index, Assignment::deserialize(shard).ok()?)))
        .filter(|(_, one)| one.tenant_id == tenant && one.kind == "stream")
        .filter(|(_, one)| !one.replicas.is_empty() || !one.joining.is_empty())
        .collect();
    // Put the shards that are being moved first, because there may not be time to measure the lag of all shards.
    replicated.sort_by_key(|(_, one)| one.joining.is_empty());
    let asked = brokers
        .iter()
        .map(|broker| ask_leader(&caller, broker, &replicated));
    for (index, followers) in join_all(asked).await.into_iter().flatten() {
        if let Some(shard) = shards.get_mut(index).and_then(Value::as_object_mut) {
            shard.insert("followers".into(), followers);
        }
    }
    Ok(Json(
        json!({ "brokers": brokers, "shards": shards, "members": members, "moves": moves }),
    ))
}

/// Lists the brokers, the control plane's members, and the unhealthy shards. Only the control plane is asked.
pub(super) async fn health(caller: Caller) -> Result<Json<Value>, Refusal> {
    let api = caller.api().await?;
    let (brokers, mut shards, members) =
        tokio::try_join!(api.list_brokers(), api.list_assignments(), members(&api))?;
    shards.retain(|shard| shard.pointer("/health/problem") != Some(&Value::Null));
    Ok(Json(
        json!({ "brokers": brokers, "shards": shards, "members": members }),
    ))
}

/// Lists the leader and the copies of each shard of a stream.
pub(super) async fn copies(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
) -> Result<Json<Listing<Value>>, Refusal> {
    let tenant = caller.app.console.tenant();
    let resource = format!("stream:{tenant}/{namespace}/{stream}");
    let shards = caller.api().await?.list_assignments_of(&resource).await?;
    Ok(Json(Listing::whole(shards)))
}

/// Lists the control plane's Raft members. Returns an empty list if the control plane does not use Raft, and `None`
/// if the caller may not see the members.
async fn members(api: &Api) -> Result<Option<Vec<Value>>, CallFailed> {
    match api.probe_members().await {
        Err(CallFailed::Refused { status: 404, .. }) => Ok(Some(Vec::new())),
        Err(CallFailed::Refused { status: 403, .. }) => Ok(None),
        listed => listed.map(Some),
    }
}

/// Lists the brokers and, while a broker is down, the shards that are missing a replica. This route must be cheap
/// because every page polls it, so it asks only the control plane.
pub(super) async fn outage(caller: Caller) -> Result<Json<Value>, Refusal> {
    let api = caller.api().await?;
    let brokers = api.list_brokers().await?;
    let mut shards = Vec::new();
    if brokers.iter().any(is_down) {
        shards = api.list_assignments().await?;
        shards.retain(|shard| shard.pointer("/unavailable/0").is_some());
    }
    Ok(Json(json!({ "brokers": brokers, "shards": shards })))
}

fn is_down(broker: &Value) -> bool {
    let lifecycle = broker.pointer("/node/status/lifecycle");
    lifecycle.and_then(Value::as_str) == Some("down")
}

/// Asks one broker for the replica lag of the shards that it leads. Only a leader knows its followers' progress.
async fn ask_leader(
    caller: &Caller,
    broker: &Value,
    shards: &[(usize, Assignment)],
) -> Vec<(usize, Value)> {
    let text = |path| broker.pointer(path).and_then(Value::as_str);
    let led: Vec<_> = shards
        .iter()
        .filter(|(_, one)| text("/node/node_id") == Some(one.leader.as_str()))
        .take(LAG_SHARDS)
        .collect();
    let address = text("/node/spec/client_addr").filter(|_| !is_down(broker) && !led.is_empty());
    let mut found = Vec::new();
    let ask = async {
        let builder = caller.person.builder(&caller.app.config).clear_brokers();
        let client = builder.broker(address?).connect().await.ok()?;
        let calls: Vec<_> = led.iter().map(|one| followers(&client, one)).collect();
        let mut answers = stream::iter(calls).buffer_unordered(LAG_CALLS);
        while let Some(answer) = answers.next().await {
            found.extend(answer);
        }
        client.close().await;
        Some(())
    };
    // A broker that does not answer must not hide the rest of the cluster.
    timeout(LAG_TIME, ask).await.ok();
    found
}

async fn followers(client: &Client, (index, one): &(usize, Assignment)) -> Option<(usize, Value)> {
    let client = client.in_namespace(&one.namespace).ok()?;
    let view = client.inspect_shard(&one.stream, one.shard).await.ok()?;
    (view.role == "leader").then(|| (*index, json!(view.replicas)))
}
