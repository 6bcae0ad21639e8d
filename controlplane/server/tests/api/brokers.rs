//! Brokers register, send heartbeats and lose their shards, over HTTP.

use std::time::Duration;

use felix_controlplane_client::{Follower, Membership};
use felix_meta::{
    BrokerSpec, Cluster, ClusterCommand, Command, Registration, ResourceId, ShardChange,
    ShardRequest,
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
async fn a_registration_returns_the_highest_progress_that_the_disk_has_sent() {
    let world = World::new().await;
    let api = world.api();
    assert_eq!(api.register_broker(&spec(1)).await.unwrap().progress, 0);
    for progress in [7, 3] {
        let beat = json!({"disk_id": spec(1).disk_id, "progress": progress});
        let path = "/v1/nodes/b1/heartbeat";
        world.call("POST", path, &world.operator, Some(&beat)).await;
    }
    let broker = Membership::join(api, spec(1)).await.unwrap();
    assert_eq!(broker.remembered_progress(), 7);
}

#[tokio::test]
async fn a_broker_whose_tasks_are_late_stays_live_until_they_are_stuck() {
    let world = World::new().await;
    let follower = Follower::start(world.api()).await.unwrap();
    let api = world.api();
    // Register on a runtime that then stays idle, so that this broker's async tasks never run.
    let (runtime, late) = tokio::task::spawn_blocking(move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().unwrap();
        let late = runtime.block_on(Membership::join(api, spec(1))).unwrap();
        (runtime, late)
    })
    .await
    .unwrap();
    let _live = Membership::join(world.api(), spec(2)).await.unwrap();
    let silent = world.api().register_broker(&spec(3)).await.unwrap();
    follower.wait_for(silent.revision).await;
    until(&follower, |cluster| !cluster.is_live(silent.broker_id)).await;
    let was_live = follower.current().cluster().is_live(late.id());
    until(&follower, |cluster| !cluster.is_live(late.id())).await;
    runtime.shutdown_background();
    assert!(was_live);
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
        ("nodes", json!(Registration::from(copied)), 409),
        ("nodes", json!(Registration::from(spec(1))), 200),
        ("nodes", json!(spec(2)), 403),
        ("nodes/b2/heartbeat", json!({"disk_id": "disk-2"}), 403),
        ("nodes/b2/shards", as_other.clone(), 403),
        ("nodes/b1/shards", as_other, 403),
        ("nodes/b1/adopt", json!({}), 403),
        ("placement/promote", json!({}), 403),
        ("nodes/b2/drain", json!({}), 403),
        ("shard-moves", json!({}), 403),
        ("placement/pause", json!({}), 403),
        ("placement/rebalance", json!({}), 403),
        ("fleet/finalize", json!({}), 403),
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
    for path in [
        "/v1/nodes",
        "/v1/nodes/b1",
        "/v1/shard-assignments",
        "/v1/shard-moves",
        "/v1/placement/plan",
        "/v1/placement/replication",
        "/v1/placement/lagging",
        "/v1/nodes/b1/can-stop",
        "/v1/fleet/features",
    ] {
        assert_eq!(world.get(path).await.status, 403);
    }
}

#[tokio::test]
async fn an_operator_moves_cancels_drains_and_removes_by_the_published_routes() {
    let world = World::new().await;
    let _first = Membership::join(world.api(), spec(1)).await.unwrap();
    let mut single_copy = stream("s");
    single_copy["replication_factor"] = json!(1);
    world
        .post("/v1/tenants/acme/namespaces/ns/streams", &single_copy)
        .await;
    let _second = Membership::join(world.api(), spec(2)).await.unwrap();
    let call = async |method: &str, path: &str, body: serde_json::Value| {
        world
            .call(method, &format!("/v1/{path}"), &world.operator, Some(&body))
            .await
    };
    let to = |broker: &str, dry_run: bool| json!({"tenant_id": "acme", "namespace": "ns", "stream": "s", "shard": 0, "destination": broker, "dry_run": dry_run});
    assert_eq!(
        call("POST", "placement/pause", json!({})).await.body["paused"],
        true
    );
    assert_eq!(
        call("POST", "shard-moves", to("b1", false)).await.code(),
        "already_leader"
    );
    assert_eq!(
        call("POST", "shard-moves", to("b9", false)).await.status,
        404
    );
    for dry_run in [true, false] {
        assert_eq!(
            call("POST", "shard-moves", to("b2", dry_run)).await.body["step"],
            "stage"
        );
    }
    assert_eq!(
        call("POST", "shard-moves", to("b2", false)).await.code(),
        "already_moving"
    );
    let listed = &call("GET", "shard-moves", json!({})).await.body["items"][0];
    assert_eq!(
        [&listed["step"], &listed["destination"], &listed["reason"]],
        ["staged", "b2", "operator"]
    );
    assert_eq!(
        call("DELETE", "shard-moves/acme/ns/s/0", json!({}))
            .await
            .body["step"],
        "cancel"
    );
    assert_eq!(
        call("DELETE", "shard-moves/acme/ns/s/0", json!({}))
            .await
            .code(),
        "not_moving"
    );

    let drained = call("POST", "nodes/b1/drain", json!({})).await.body;
    assert_eq!(drained["node"]["status"]["lifecycle"], "draining");
    assert_eq!(drained["placement"]["moves_left"], 33);
    assert_eq!(
        call("GET", "placement/plan", json!({})).await.body["items"][32]["reason"],
        "drain"
    );
    let refused = call("DELETE", "nodes/b1", json!({})).await;
    assert_eq!(refused.code(), "no_majority");
    assert!(
        refused.body["message"]
            .as_str()
            .unwrap()
            .contains("acme/ns/s/0"),
        "{refused:?}"
    );
    assert_eq!(
        call("PATCH", "nodes/b1", json!({"lifecycle": "down"}))
            .await
            .status,
        400
    );
    assert_eq!(
        call("PATCH", "nodes/b1", json!({"lifecycle": "live"}))
            .await
            .status,
        200
    );
    assert_eq!(call("DELETE", "nodes/b2", json!({})).await.status, 204);
    assert_eq!(
        call("GET", "placement/replication", json!({})).await.body["under_replicated"],
        0
    );
    let finalized = call("POST", "fleet/finalize", json!({})).await.body;
    assert_eq!(
        finalized,
        json!({"dry_run": false, "enabled": ["compaction_stubs", "dense_offsets", "disk_recovery", "host_keys", "installation_tenant", "job_control", "reassignments", "safe_defaults", "shard_moves", "share_groups", "storage_quotas", "stream_restore", "transactions", "write_series"], "newly_enabled": [], "lacking": []})
    );
}

#[tokio::test]
async fn a_heartbeat_from_ahead_of_the_ledger_starts_one_new_epoch_that_followers_take() {
    let world = World::new().await;
    let follower = Follower::start(world.api()).await.unwrap();
    let _broker = Membership::rejoin(world.api(), spec(1), None, follower.clone(), || None)
        .await
        .unwrap();
    let ahead = json!({"disk_id": "disk-1", "seen": {"epoch": 0, "revision": 1000}});
    let mut epochs = Vec::new();
    for _ in 0..2 {
        world
            .call(
                "POST",
                "/v1/nodes/b1/heartbeat",
                &world.operator,
                Some(&ahead),
            )
            .await;
        epochs.push(world.plane.authority().catalogue().cluster().epoch());
    }
    assert!(epochs[0] > 0 && epochs[0] == epochs[1]);
    until(&follower, |cluster| cluster.epoch() == epochs[0]).await;
}

#[tokio::test]
async fn neither_more_copies_nor_a_registration_sends_a_shard_to_a_full_broker() {
    let world = World::new().await;
    let _first = Membership::join(world.api(), spec(1)).await.unwrap();
    let streams = "/v1/tenants/acme/namespaces/ns/streams";
    assert_eq!(world.post(streams, &stream("s")).await.status, 201);
    let _full = Membership::join(world.api(), spec(2)).await.unwrap();
    let beat = json!({"disk_id": "disk-2", "disk": {"free_bytes": 0, "total_bytes": 1 << 30}});
    let path = "/v1/nodes/b2/heartbeat";
    world.call("POST", path, &world.operator, Some(&beat)).await;
    let generation = || {
        let resource = ResourceId::Stream(StreamId::new("acme", "ns", "s").unwrap());
        let catalogue = world.plane.authority().catalogue();
        let shard = catalogue.cluster().assignment(&resource, ShardIndex(0));
        shard.unwrap().generation
    };

    let (path, patch) = (format!("{streams}/s"), json!({"replication_factor": 2}));
    assert_eq!(world.patch(&path, &patch).await.status, 200);
    assert_eq!(generation(), Generation(1));

    let moved = BrokerSpec {
        client_addr: "b:6000".into(),
        ..spec(1)
    };
    world.api().register_broker(&moved).await.unwrap();
    assert_eq!(generation(), Generation(1));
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
