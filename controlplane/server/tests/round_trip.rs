//! Each kind of ledger gives back the settings that were stored in it.

use serde_json::{Value, json};

use crate::instances::test_server::TestServer;
use crate::support::{Process, http, settled, tenant_with_operator};

const STREAM: &str = "tenants/acme/namespaces/ns/streams/s";
const CACHE: &str = "tenants/acme/namespaces/ns/caches/c";

#[tokio::test]
async fn raft_keeps_three_copies_through_restarts_and_an_unrelated_patch() {
    let dir = tempfile::tempdir().unwrap();
    check(("FELIX_CONTROLPLANE_DATA_DIR", dir.path().to_str().unwrap())).await;
}

#[tokio::test]
async fn postgres_keeps_three_copies_through_restarts_and_an_unrelated_patch() {
    let Some(server) = TestServer::start() else {
        return;
    };
    check(("FELIX_CONTROLPLANE_POSTGRES_URL", &server.database("felix"))).await;
}

/// Each step runs in a new process, so it sees only what the ledger has kept.
async fn check(ledger: (&str, &str)) {
    let (http, mut process) = (http(), Process::start(&[ledger]));
    let token = tenant_with_operator(&http, &process).await;
    let call = async |process: &Process, method: &str, path: &str, body: Value| {
        let url = format!("http://{}/v1/{path}", process.api);
        let request = || http.request(method.parse().unwrap(), &url);
        let answer = settled(|| request().bearer_auth(&token).json(&body)).await;
        assert!(answer.is(200) || answer.is(201), "{path}: {answer:?}");
        answer.body
    };
    for n in 1..=3 {
        let broker = json!({
            "node_id": format!("b{n}"), "client_addr": "127.0.0.1:1", "advertise_addr": "127.0.0.1:1",
            "disk_id": format!("disk-{n}"), "fingerprint": format!("{n:064x}"), "features": felix_meta::features(),
        });
        call(&process, "POST", "nodes", broker).await;
    }
    let resources = json!({
        "streams": [{
            "stream": "s", "kind": "Stream", "shards": 2, "replication_factor": 3, "retention": {},
            "consistency": "Quorum", "delivery": "AtLeastOnce", "durable": true, "sync": "on_commit",
        }],
        "caches": [{"cache": "c", "shards": 2, "replication_factor": 3, "consistency": "Quorum"}],
    });
    let path = "tenants/acme/namespaces/ns/resources";
    call(&process, "POST", path, resources).await;

    let retention = json!({"max_age_seconds": 60, "max_size_bytes": null});
    for (path, field, value) in [
        (STREAM, "retention", retention),
        (CACHE, "display_name", json!("Renamed")),
    ] {
        let newest = format!("{path}?consistency=linearizable");
        let mut expected = call(&process, "GET", &newest, Value::Null).await;
        assert_eq!(expected["replication_factor"], 3);
        process.kill();
        process = Process::start(&[ledger]);
        call(&process, "PATCH", path, json!({ field: value })).await;
        process.kill();
        process = Process::start(&[ledger]);
        expected[field] = value;
        assert_eq!(call(&process, "GET", &newest, Value::Null).await, expected);
    }
}
