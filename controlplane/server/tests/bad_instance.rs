//! Tests two instances on PostgreSQL, one of which has a faulty link to it or a clock that the brokers disagree with.

use felix_controlplane_client::{Api, Membership, TokenSource};
use felix_meta::health::BrokerReport;
use serde_json::{Value, json};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::CancellationToken;

use crate::instances::test_server::TestServer;
use crate::support::{Process, http, pause, settled, tenant_with_operator};

const SOCKET: &str = ".s.PGSQL.5432";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_leaves_an_instance_that_is_cut_off_from_the_database() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let good = start(&server.database("felix"));
    let (dir, cut) = (tempfile::tempdir().unwrap(), CancellationToken::new());
    let link = UnixListener::bind(dir.path().join(SOCKET)).unwrap();
    tokio::spawn(forward(
        link,
        server.host().replace("%2F", "/"),
        cut.clone(),
    ));
    let host = dir.path().to_str().unwrap().replace('/', "%2F");
    let bad = start(&format!("postgres://felix@{host}/felix"));
    let token = tenant_with_operator(&http(), &bad).await;
    let _leaving = join(
        1,
        &format!("http://{},http://{}", bad.api, good.api),
        &token,
    )
    .await;
    let _staying = join(2, &format!("http://{}", bad.api), &token).await;
    await_state(&good, &token, "b2", "live").await;
    let _witness = join(3, &format!("http://{}", good.api), &token).await;

    cut.cancel();
    await_state(&good, &token, "b2", "down").await;
    // This one falls silent later, so any verdict on the first is in by then.
    drop(join(4, &format!("http://{}", good.api), &token).await);
    await_state(&good, &token, "b4", "down").await;
    assert_eq!(state(&good, &token, "b1").await, "live");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_checks_tokens_by_the_time_that_brokers_report_to_another() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    let (one, other) = (start(&url), start(&url));
    let token = tenant_with_operator(&http(), &one).await;
    let api = format!("http://{}", one.api);
    let brokers = [join(1, &api, &token).await, join(2, &api, &token).await];
    await_state(&other, &token, "b2", "live").await;
    let (http, nodes) = (http(), format!("http://{}/v1/nodes", other.api));
    for sequence in 1.. {
        // The first reports are true, so that both instances take the later ones for fresh.
        let days = if sequence < 100 { 0 } else { 40 };
        for broker in &brokers {
            let report = BrokerReport {
                disk_id: format!("disk-{}", broker.id().0),
                sequence,
                agreed_time_ms: Some(felix_process::unix_ms() + days * 86_400_000),
                ..BrokerReport::default()
            };
            drop(broker.report(&report).await);
        }
        if settled(|| http.get(&nodes).bearer_auth(&token))
            .await
            .is(401)
        {
            return assert_eq!(days, 40);
        }
        pause().await;
    }
}

fn start(url: &str) -> Process {
    Process::start(&[
        ("FELIX_CONTROLPLANE_POSTGRES_URL", url),
        ("FELIX_CONTROLPLANE_FAILURE_TIMEOUT_MS", "4000"),
    ])
}

/// After the cut, connections stay open and carry nothing.
async fn forward(link: UnixListener, to: String, cut: CancellationToken) {
    while let Ok((mut client, _)) = link.accept().await {
        let mut server = UnixStream::connect(format!("{to}/{SOCKET}")).await.unwrap();
        let cut = cut.clone();
        tokio::spawn(async move {
            let copying = tokio::io::copy_bidirectional(&mut client, &mut server);
            if cut.run_until_cancelled(copying).await.is_none() {
                std::future::pending::<()>().await;
            }
        });
    }
}

async fn join(number: u32, urls: &str, token: &str) -> Membership {
    let spec = json!({
        "node_id": format!("b{number}"), "disk_id": format!("disk-{number}"), "fingerprint": format!("{number:064x}"),
        "client_addr": format!("b{number}:1"), "advertise_addr": format!("b{number}:2"),
    });
    let api = Api::new(urls, TokenSource::fixed(token)).unwrap();
    Membership::join(api, serde_json::from_value(spec).unwrap())
        .await
        .unwrap()
}

async fn state(instance: &Process, token: &str, broker: &str) -> Value {
    let url = format!("http://{}/v1/nodes/{broker}", instance.api);
    let answer = settled(|| http().get(&url).bearer_auth(token)).await;
    answer.body["node"]["status"]["lifecycle"].clone()
}

async fn await_state(instance: &Process, token: &str, broker: &str, wanted: &str) {
    while state(instance, token, broker).await != wanted {
        pause().await;
    }
}
