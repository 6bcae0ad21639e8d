//! Brokers register, send heartbeats and lose their shards, over HTTP.

use std::time::Duration;

use felix_controlplane_client::{Follower, Membership};
use felix_meta::{
    BrokerSpec, Cluster, ClusterCommand, Command, ResourceId, ShardChange, ShardRequest,
};
use felix_model::{Generation, ShardIndex, StreamId};
use serde_json::json;

use super::common::{World, stream};

#[tokio::test]
async fn followers_see_the_shards_of_a_dead_broker_move() {
    let world = World::new().await;
    let follower = Follower::start(world.api()).await.unwrap();
    let mut brokers = Vec::new();
    for n in 1..=3 {
        brokers.push(Membership::join(world.api(), spec(n)).await.unwrap());
    }
    let mut body = stream("s");
    body["replication_factor"] = json!(3);
    assert_eq!(
        world
            .post("/v1/tenants/acme/namespaces/ns/streams", &body)
            .await
            .status,
        201
    );
    let resource = ResourceId::Stream(StreamId::new("acme", "ns", "s").unwrap());
    let leader = |cluster: &Cluster| cluster.assignment(&resource, ShardIndex(0)).unwrap().leader;
    let dead = leader(follower.refresh().await.unwrap().cluster());
    brokers.retain(|broker| broker.id() != dead);
    until(&follower, |cluster| {
        !cluster.is_live(dead) && leader(cluster) != dead
    })
    .await;
}

#[tokio::test]
async fn a_broker_that_was_marked_down_comes_back_and_gets_new_generations() {
    let world = World::new().await;
    let broker = Membership::join(world.api(), spec(1)).await.unwrap();
    let down = Command::Cluster(ClusterCommand::MarkDown(broker.id()));
    world.plane.authority().submit(down).await.unwrap().unwrap();
    let follower = Follower::start(world.api()).await.unwrap();
    until(&follower, |cluster| cluster.is_live(broker.id())).await;
    let request = ShardRequest {
        resource: ResourceId::Stream(StreamId::kafka_groups()),
        incarnation: felix_model::Incarnation(1),
        shard: ShardIndex(15),
        generation: Generation(1),
        change: ShardChange::NewGeneration {
            above: Generation(7),
        },
    };
    broker.change_shards(&[request]).await.unwrap();
    let page = async |query: &str| {
        world
            .call(
                "GET",
                &format!("/v1/shard-assignments?{query}"),
                &world.operator,
                None,
            )
            .await
            .body
    };
    let first = page("limit=15").await;
    let last = page(&format!(
        "cursor={}",
        first["next_cursor"].as_str().unwrap()
    ))
    .await;
    assert_eq!(last["items"][0]["generation"], 8);
    assert_eq!(last["items"][0]["leader"], "b1");
}

#[tokio::test]
async fn a_broker_speaks_only_for_itself() {
    let world = World::new().await;
    let other = world.api().register_broker(&spec(2)).await.unwrap();
    let made = world
        .call("POST", "/v1/nodes/b1/credential", &world.operator, None)
        .await;
    let token = made.body["felix_token"].as_str().unwrap();
    let as_other = json!({"broker_id": other.broker_id, "requests": []});
    let unreachable = BrokerSpec {
        peer_addr: "0.0.0.0:5001".into(),
        ..spec(1)
    };
    let copied = BrokerSpec {
        fingerprint: spec(2).fingerprint,
        ..spec(1)
    };
    for (path, body, status) in [
        ("nodes", json!(unreachable), 400),
        ("nodes", json!(copied), 409),
        ("nodes", json!(spec(1)), 200),
        ("nodes", json!(spec(2)), 403),
        ("nodes/b2/heartbeat", json!({"disk_id": "disk-2"}), 403),
        ("nodes/b2/shards", as_other.clone(), 403),
        ("nodes/b1/shards", as_other, 403),
        ("nodes/b1/adopt", json!({}), 403),
        ("placement/promote", json!({}), 403),
    ] {
        let path = format!("/v1/{path}");
        assert_eq!(
            world.call("POST", &path, token, Some(&body)).await.status,
            status,
            "{path} {body}"
        );
        assert_eq!(
            world.post(&path, &body).await.status,
            403,
            "a tenant's administrator at {path}"
        );
    }
    for path in ["/v1/nodes", "/v1/nodes/b1", "/v1/shard-assignments"] {
        assert_eq!(world.get(path).await.status, 403);
    }
}

async fn until(follower: &Follower, holds: impl Fn(&Cluster) -> bool) {
    let mut changes = follower.watch();
    let seen = changes.wait_for(|catalogue| holds(catalogue.cluster()));
    tokio::time::timeout(Duration::from_secs(120), seen)
        .await
        .unwrap()
        .unwrap();
}

fn spec(n: u32) -> BrokerSpec {
    let body = json!({
        "node_id": format!("b{n}"), "client_addr": "b:5000", "advertise_addr": "b:5001",
        "disk_id": format!("disk-{n}"), "fingerprint": format!("{n:064x}"),
    });
    serde_json::from_value(body).unwrap()
}
