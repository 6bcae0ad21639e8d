//! Tests three control plane processes with one Raft ledger. No acknowledged write may be lost when the leader is
//! killed, a member loses its disk, or a member is removed and added again.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a panic fails the test"
)]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::cluster::{Cluster, ready};
use crate::support::{
    Process, command, copy_ledger, create, http, made, names, settled, tenant_with_operator,
};
use serde_json::{Value, json};

/// Forms a cluster whose members authenticate with a token.
async fn formed(http: &reqwest::Client) -> Cluster {
    let cluster = Cluster::prepared(|_, _| vec![("FELIX_RAFT_PEER_TOKEN", PEER_TOKEN.to_owned())]);
    cluster.formed(http).await
}

const PEER_TOKEN: &str = "a token of the members that is long enough";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_lose_no_acknowledged_write_when_leaders_die_and_a_disk_is_lost() {
    let http = http();
    let mut cluster = formed(&http).await;
    let token = tenant_with_operator(&http, cluster.process(1)).await;
    let mut answered = BTreeSet::new();
    for round in 0..3 {
        let leader = leader(&http, cluster.process(1), &token).await;
        let others: Vec<usize> = (1..=3).filter(|member| *member != leader).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = others
            .iter()
            .map(|member| {
                let (http, api) = (http.clone(), cluster.process(*member).api.clone());
                let (token, stop) = (token.clone(), Arc::clone(&stop));
                let prefix = format!("r{round}m{member}n");
                tokio::spawn(async move { write(&http, &api, &token, &prefix, &stop).await })
            })
            .collect();
        let enough = answered.len() + 10;
        while names(&http, &cluster.process(others[0]).api, &token)
            .await
            .len()
            < enough
        {
            tokio::task::yield_now().await;
        }
        cluster.kill(leader);
        // The other members elect a new leader.
        let survivor = cluster.process(others[0]);
        ready(&http, survivor).await;
        let more = names(&http, &survivor.api, &token).await.len() + 5;
        while names(&http, &survivor.api, &token).await.len() < more {
            tokio::task::yield_now().await;
        }
        stop.store(true, Ordering::Relaxed);
        for writing in writers {
            answered.extend(writing.await.unwrap());
        }
        if round == 1 {
            std::fs::remove_dir_all(cluster.dir(leader)).unwrap();
        }
        cluster.start(leader);
        cluster.all_ready(&http).await;
        voters(&http, cluster.process(others[0]), &token, &[1, 2, 3]).await;
        for member in 1..=3 {
            let held = names(&http, &cluster.process(member).api, &token).await;
            let held: BTreeSet<String> = held.into_iter().collect();
            let lost: Vec<_> = answered.difference(&held).collect();
            assert!(
                lost.is_empty(),
                "round {round}, member {member}: acknowledged streams were lost: {lost:?}"
            );
        }
    }
    for member in 1..=3 {
        let log = cluster.process(member).log.lock().unwrap();
        assert!(
            !log.contains(PEER_TOKEN),
            "the members' token is in the log"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_can_be_added_again_with_an_empty_directory() {
    let http = http();
    let mut cluster = formed(&http).await;
    let token = tenant_with_operator(&http, cluster.process(1)).await;
    made(&http, &cluster.process(2).api, &token, "before").await;
    let url = |path: &str| {
        format!(
            "http://{}/v1/controlplane/members{path}",
            cluster.process(1).api
        )
    };
    let gone = settled(|| http.delete(url("/3")).bearer_auth(&token)).await;
    // The first reply may have been lost in a leader change.
    assert!(gone.is(204) || gone.again && gone.is(404), "{gone:?}");
    voters(&http, cluster.process(1), &token, &[1, 2]).await;
    let absent = settled(|| http.delete(url("/3")).bearer_auth(&token)).await;
    assert!(absent.is(404), "{absent:?}");
    let add = json!({"member": 3, "address": cluster.binds[2]});
    let url = url("");
    let ask = || http.post(&url).bearer_auth(&token).json(&add);
    let asked = settled(ask).await;
    assert!(
        asked.is(409),
        "a member with a ledger cannot be added: {asked:?}"
    );
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.dir(3)).unwrap();
    cluster.start(3);
    let asked = settled(ask).await;
    assert!(asked.is(202), "{asked:?}");
    voters(&http, cluster.process(1), &token, &[1, 2, 3]).await;
    ready(&http, cluster.process(3)).await;
    assert_eq!(
        names(&http, &cluster.process(3).api, &token).await,
        ["before"]
    );
    let stranger = http.get(&url).send().await.unwrap();
    assert_eq!(stranger.status(), 401);
}

#[tokio::test]
async fn a_member_that_is_behind_never_calls_a_new_tenants_token_invalid() {
    let http = http();
    let mut cluster = formed(&http).await;
    cluster.kill(3);
    let token = tenant_with_operator(&http, cluster.process(1)).await;
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(3);
    let alone = create(&http, &cluster.process(3).api, &token, "early").await;
    assert_eq!(alone, Some(503));
    cluster.start(1);
    cluster.start(2);
    made(&http, &cluster.process(3).api, &token, "later").await;
}

#[tokio::test]
async fn the_peer_listener_serves_nothing_but_messages_of_members_that_know_the_token() {
    let http = http();
    let cluster = formed(&http).await;
    let post = |path: &str| http.post(format!("http://{}{path}", cluster.binds[0]));
    let strangers = [
        (post("/raft/v1/message"), 401),
        (
            post("/raft/v1/message").bearer_auth("another token that is long enough too"),
            401,
        ),
        (post("/v1/tenants").bearer_auth(PEER_TOKEN), 404),
        (
            http.get(format!("http://{}/metrics", cluster.binds[0])),
            404,
        ),
    ];
    for (request, expected) in strangers {
        let answer = request.body("x").send().await.unwrap();
        assert_eq!(answer.status(), expected, "{}", answer.url());
    }
    // A malformed message with a valid token gets a refusal and does no harm.
    let nonsense = post("/raft/v1/message")
        .bearer_auth(PEER_TOKEN)
        .body("\u{0}x")
        .send()
        .await
        .unwrap();
    assert_eq!(nonsense.status(), 200);
    assert!(nonsense.text().await.unwrap().contains("malformed"));
    cluster.all_ready(&http).await;
}

#[tokio::test]
async fn a_disk_ledger_migrates_to_raft_with_all_its_records() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().to_str().unwrap();
    let http = http();
    let disk = [
        ("FELIX_CONTROLPLANE_DATA_DIR", dir),
        ("FELIX_CONTROLPLANE_STORAGE_BACKEND", "disk"),
    ];
    let original = tempfile::tempdir().unwrap();
    let original = original.path().to_str().unwrap();
    let before = Process::start(&[("FELIX_CONTROLPLANE_DATA_DIR", original)]);
    let token = tenant_with_operator(&http, &before).await;
    for n in 0..20 {
        made(&http, &before.api, &token, &format!("s{n}")).await;
    }
    let held = names(&http, &before.api, &token).await;
    copy_ledger(&http, &before, &token, dir).await;
    drop(before);
    for _ in 0..2 {
        let mut after = Process::start(&disk);
        assert_eq!(names(&http, &after.api, &token).await, held);
        after.kill();
    }
    assert!(!home.path().join("ledger").exists());
    assert!(home.path().join("ledger.adopted").exists());
    assert!(Path::new(dir).join("raft").exists());
}

#[test]
fn a_start_with_another_member_number_is_refused_with_a_reason() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().to_str().unwrap();
    drop(Process::start(&[("FELIX_CONTROLPLANE_DATA_DIR", dir)]));
    let refused = command(&[
        ("FELIX_CONTROLPLANE_DATA_DIR", dir),
        ("FELIX_RAFT_NODE_ID", "2"),
    ])
    .output()
    .unwrap();
    assert!(!refused.status.success());
    let words = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        words.contains("belongs to member 1 of cluster felix"),
        "{words}"
    );
}

/// Tries to create up to 10,000 streams, until told to stop. Returns the acknowledged names.
async fn write(
    http: &reqwest::Client,
    api: &str,
    token: &str,
    prefix: &str,
    stop: &AtomicBool,
) -> Vec<String> {
    let mut answered = Vec::new();
    for n in 0..10_000 {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let name = format!("{prefix}{n}");
        if create(http, api, token, &name).await == Some(201) {
            answered.push(name);
        }
    }
    answered
}

async fn members(http: &reqwest::Client, process: &Process, token: &str) -> Vec<Value> {
    let url = format!("http://{}/v1/controlplane/members", process.api);
    let answer = http.get(url).bearer_auth(token).send().await.unwrap();
    let listed: Value = answer.json().await.unwrap();
    let items = listed["items"]
        .as_array()
        .unwrap_or_else(|| panic!("{listed}"));
    items.clone()
}

/// Waits until a leader is known.
async fn leader(http: &reqwest::Client, process: &Process, token: &str) -> usize {
    loop {
        let listed = members(http, process, token).await;
        if let Some(row) = listed.iter().find(|row| row["leads"] == true) {
            return usize::try_from(row["member"].as_u64().unwrap()).unwrap();
        }
        tokio::task::yield_now().await;
    }
}

/// Waits until the membership is exactly these members, all of them voters.
async fn voters(http: &reqwest::Client, process: &Process, token: &str, expected: &[u64]) {
    loop {
        let listed = members(http, process, token).await;
        let all = listed.iter().all(|row| row["role"] == "voter");
        let ids: Vec<u64> = listed
            .iter()
            .map(|row| row["member"].as_u64().unwrap())
            .collect();
        if all && ids == expected {
            return;
        }
        tokio::task::yield_now().await;
    }
}
