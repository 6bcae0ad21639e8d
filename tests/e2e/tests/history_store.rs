//! Readers see one log, whether its records are on disk or in the history store.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, UNIX_EPOCH};

use felix_client::raw::{HistoryVerify, RawFetch, ShardHistory};
use felix_client::{Claim, Client, PageLimits, PollOptions, Record, Start};
use felix_e2e::cluster::{Cluster, Outcome, PATIENCE, until};
use felix_e2e::{Home, Node};
use felix_model::BatchHeader;
use futures_util::future::try_join_all;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::transactions::{Producer, fetch_from, values};

const CREATE: &str = "stream create s --history --local-retention 1s";

#[tokio::test]
async fn every_reader_crosses_the_local_start_after_a_failover() -> Outcome {
    let mut cluster = start_cluster(CREATE).await?;
    let leader = cluster.in_sync("s").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    let position = client.subscribe("s").await?.log_position();
    let position = position.ok_or("no position")?;
    let first = client.publish("s", Record::new("old").timestamp_ms(1_000));
    let first = first.await?.offset.ok_or("no offset")?;
    let mut aborting = Producer::init(&client, "aborting", 60_000).await?;
    aborting.write_to("s", "aborted").await?;
    aborting.end(false).await?;
    let last = publish_filler(&client).await?;
    let group = client.group("s", "g")?;
    group.create(0, Start::Earliest).await?;
    let one = PollOptions {
        max_records: 1,
        wait: PATIENCE,
        visibility: PATIENCE,
        ..PollOptions::default()
    };
    let job = group.poll(0, &one).await?.pop().ok_or("no job")?;
    assert_eq!(wait_until_off_disk(&client, last).await?.end, last + 1);
    // The records of the uploads follow `last`, and fail no conditional publish.
    client.publish_if("s", last + 1, ["new"]).await?;

    let broker = cluster.brokers.get_mut(leader).ok_or("no leader")?;
    broker.kill().await?;
    check_readers(&client, &["old", &filler(), "new"]).await?;
    let resumed = client.subscribe("s").from_position(position).await?;
    assert_eq!(resumed.resets(), 0);
    let time = UNIX_EPOCH + Duration::from_millis(500);
    assert_eq!(client.offset_for_time("s", 0, time).await?, Some(first));
    let claim = Claim {
        offset: job.offset,
        attempts: job.attempts,
    };
    group.release(0, &[claim], None).await?;
    let again = group.poll(0, &one).await?.pop().ok_or("no job")?;
    assert_eq!(again.value.ok_or("no value")?, "old");
    Ok(())
}

#[tokio::test]
async fn a_new_replica_knows_the_producers_and_outcomes_that_left_the_disk() -> Outcome {
    let mut cluster = start_cluster(&format!("{CREATE} --replication 1")).await?;
    let holder = until(async || {
        for broker in 0..3 {
            let client = cluster.client(broker).await?;
            if client.inspect_shard("s", 0).await?.serving {
                return Ok(broker);
            }
        }
        Err("no broker serves the shard".into())
    });
    let holder = holder.await?;
    let client = cluster.client((holder + 1) % 3).await?;
    let idle = client.idempotent_producer("s").await?;
    idle.publish("idle").await?;
    // The open transaction stops the uploads in the middle of the aborted one.
    let mut aborting = Producer::init(&client, "aborting", 60_000).await?;
    let mut open = Producer::init(&client, "open", 60_000).await?;
    aborting.write_to("s", "aborted in the store").await?;
    let last = publish_filler(&client).await?;
    open.write_to("s", "committed").await?;
    aborting.write_to("s", "aborted on disk").await?;
    aborting.end(false).await?;
    wait_until_off_disk(&client, last).await?;

    cluster.run("stream set s --replication 3").await?;
    let leader = cluster.in_sync("s").await?;
    let broker = cluster.brokers.get_mut(leader).ok_or("no leader")?;
    broker.kill().await?;
    until(async || match open.end(true).await? {
        None => Ok(()),
        Some(error) => Err(format!("{error:?}").into()),
    })
    .await?;
    idle.publish("awake").await?;
    check_readers(&client, &["idle", &filler(), "committed", "awake"]).await
}

#[tokio::test]
async fn an_unmounted_store_gets_no_upload_stops_no_publish_and_makes_no_reader_skip() -> Outcome {
    let mut cluster = start_cluster(CREATE).await?;
    let leader = cluster.in_sync("s").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    let before = wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    let store = cluster.home.path().join("store");
    let away = store.with_extension("away");
    fs::rename(&store, &away)?;
    fs::create_dir(&store)?;

    client.publish("s", "new").await?;
    let failing = wait_for(&client, |it| it.error.is_some() && it.waiting_bytes > 0).await?;
    assert_eq!(failing.uploaded_end, before.uploaded_end);
    let broker = cluster.brokers.get_mut(leader).ok_or("no leader")?;
    broker.kill().await?;
    let mut subscriber = until(async || Ok(client.subscribe("s").from_earliest().await?)).await?;
    wait_for(&client, |it| it.error.is_some()).await?;
    let verify = HistoryVerify { shard: 0, from: 0 };
    let raw = client.raw().stream("default", "s")?;
    let refused = raw.verify_history(verify).await.err().ok_or("verified")?;
    assert!(refused.to_string().contains("`owner`"), "{refused}");

    // This fails unless the mount point is still empty.
    fs::remove_dir(&store)?;
    fs::rename(&away, &store)?;
    for expected in [filler().as_str(), "new"] {
        let event = timeout(PATIENCE, subscriber.next()).await??;
        assert!(event.ok_or("ended")?.payload == expected);
    }
    Ok(())
}

#[tokio::test]
async fn a_new_leader_finishes_a_deletion_without_further_writes() -> Outcome {
    let mut cluster = start_cluster(CREATE).await?;
    let leader = cluster.in_sync("s").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    let store = cluster.home.path().join("store");
    let pieces = objects(&store, "piece")?;
    cluster.run("stream purge s --yes").await?;
    wait_until_deleted(&pieces).await?;

    // A leader that is killed right after its round's record leaves the dropped pieces behind.
    let broker = cluster.brokers.get_mut(leader).ok_or("no leader")?;
    broker.kill().await?;
    fs::write(pieces.first().ok_or("no piece")?, "dropped")?;
    wait_until_deleted(&pieces).await?;
    client.publish("s", "new").await?;
    let mut subscriber = client.subscribe("s").from_earliest().await?;
    let first = timeout(PATIENCE, subscriber.next()).await??;
    assert!(first.ok_or("ended")?.payload == "new");
    Ok(())
}

#[tokio::test]
async fn after_an_accepted_loss_older_history_is_read_and_nothing_is_deleted_until_resumed()
-> Outcome {
    let mut cluster = start_cluster(CREATE).await?;
    let leader = cluster.in_sync("s").await?;
    let (survivor, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster.client(other).await?;
    client.publish("s", "kept").await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    cluster.in_sync("s").await?;
    let store = cluster.home.path().join("store");
    let (kept, manifests) = (objects(&store, "piece")?, objects(&store, "manifest")?);
    let broker = cluster.brokers.get_mut(survivor).ok_or("no broker")?;
    broker.kill().await?;

    // The survivor misses a round, which deletes the manifest that its log names.
    client.publish("s", "lost").await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    wait_until_deleted(&manifests).await?;
    for index in [leader, other] {
        let broker = cluster.brokers.get_mut(index).ok_or("no broker")?;
        broker.kill().await?;
    }
    let lost = &objects(&store, "piece")? - &kept;
    // The newest manifest is of no use, so the survivor must fall back to the next.
    let newest = objects(&store, "manifest")?.pop_last();
    let newest = newest.ok_or("no manifest")?;
    let name = newest.file_name().and_then(|it| it.to_str());
    let (round, _) = name.and_then(|it| it.rsplit_once('-')).ok_or("no round")?;
    let unusable = format!("{round}-{:032x}.manifest", u128::MAX);
    fs::write(newest.with_file_name(unusable), "damaged")?;
    let broker = cluster.brokers.get_mut(survivor).ok_or("no broker")?;
    broker.restart()?;
    let info = format!("broker info {}", broker.name);
    until(async || {
        let is_live = !cluster.run(&info).await?.contains("down");
        let down = cluster.run("broker ls").await?.matches("down").count();
        match is_live && down == 2 {
            true => Ok(()),
            false => Err("the brokers' states have not changed yet".into()),
        }
    })
    .await?;
    cluster.run("shard promote s --accept-loss").await?;

    let client = until(async || cluster.client(survivor).await).await?;
    wait_for(&client, |shard| shard.paused != 0).await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    assert!(!lost.is_empty() && lost.iter().all(|piece| piece.exists()));
    let raw = client.raw().stream("default", "s")?;
    raw.resume_history(0).await?;
    wait_until_deleted(&lost).await?;
    let verified = raw.verify_history(HistoryVerify { shard: 0, from: 0 });
    assert!(verified.await?.faults.is_empty());
    check_readers(&client, &["kept", &filler(), &filler()]).await
}

#[tokio::test]
async fn a_thousand_cold_readers_share_the_smallest_cache() -> Outcome {
    let home = home()?.variable("FELIX_HISTORY_CACHE_BYTES", "8388608");
    let node = start_with_store(&home).await?;
    home.ok(&CREATE.split(' ').collect::<Vec<_>>()).await?;
    let client = node.client().await?;
    // Together the records are twice as large as the cache.
    let record = |number: usize| format!("{number:x<16000}");
    let mut offsets = Vec::new();
    for first in (0..1000).step_by(100) {
        let publishing = (first..first + 100).map(|number| client.publish("s", record(number)));
        for published in try_join_all(publishing).await? {
            offsets.push(published.offset.ok_or("no offset")?);
        }
    }
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    node.kill().await?;

    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    let one = PageLimits {
        records: 1,
        bytes: 1,
        ..PageLimits::default()
    };
    let reading = offsets
        .iter()
        .map(|from| client.stream_read("s", 0, *from, one));
    for (number, page) in try_join_all(reading).await?.iter().enumerate() {
        assert!(page.records.first().ok_or("no record")?.payload == record(number));
    }
    Ok(())
}

#[tokio::test]
async fn a_missing_piece_stops_readers_until_an_operator_skips_it() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    // A restart empties the shard's memory of recent records.
    node.kill().await?;
    for piece in objects(&store, "piece")? {
        fs::remove_file(piece)?;
    }
    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    client.publish("s", "new").await?;
    let mut subscriber = client.subscribe("s").from_earliest().await?;
    assert!(timeout(PATIENCE, subscriber.next()).await?.is_err());
    let verified = home.felixctl(&["history", "verify", "s"]).await?;
    assert_eq!(verified.status.code(), Some(1));
    client.group("s", "g")?.create(0, Start::Earliest).await?;
    let mut worker = home.command();
    let worker = worker.args(["group", "consume", "s", "g"]);
    let mut worker = worker
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut warnings = BufReader::new(worker.stderr.take().ok_or("no stderr")?).lines();
    let mut warning = String::new();
    while !warning.contains(".piece") {
        warning = timeout(PATIENCE, warnings.next_line())
            .await??
            .ok_or("no warning")?;
    }

    home.ok(&["history", "skip", "s", "--yes"]).await?;
    assert_eq!(home.payloads("s").await?, ["new"]);
    home.ok(&["history", "verify", "s"]).await?;
    Ok(())
}

#[tokio::test]
async fn a_read_from_the_cache_does_not_hide_a_missing_piece() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    (client.stream_read("s", 0, 0, PageLimits::default())).await?;
    for piece in objects(&store, "piece")? {
        fs::remove_file(piece)?;
    }
    refusal(&home, &["history", "verify", "s"]).await?;
    (client.stream_read("s", 0, 0, PageLimits::default())).await?;
    let shard = client.raw().stream("default", "s")?.history(0).await?;
    assert!(!shard.damaged.is_empty());
    Ok(())
}

#[tokio::test]
async fn the_records_of_a_missing_piece_stay_on_disk_until_it_is_skipped() -> Outcome {
    let home = home()?;
    let node = start_with_store(&home).await?;
    home.ok(&["stream", "create", "s", "--history"]).await?;
    let client = node.client().await?;
    // A round begins once a whole piece waits.
    for _ in 0..175 {
        publish_filler(&client).await?;
    }
    wait_for(&client, |it| it.uploaded_end > 0).await?;
    for piece in objects(&home.path().join("store"), "piece")? {
        fs::remove_file(piece)?;
    }
    refusal(&home, &["history", "verify", "s"]).await?;
    (home.ok(&["stream", "set", "s", "--local-retention", "1s"])).await?;
    // Local retention runs between two rounds.
    for _ in 0..3 {
        let last = publish_filler(&client).await?;
        let shard = wait_for(&client, |it| it.uploaded_end > last).await?;
        assert_eq!(shard.local_start, 0);
    }
    home.ok(&["history", "skip", "s", "--yes"]).await?;
    wait_until_off_disk(&client, 0).await?;
    Ok(())
}

#[tokio::test]
async fn read_ends_even_if_the_last_piece_is_missing() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    for piece in objects(&store, "piece")? {
        fs::remove_file(piece)?;
    }
    // The shard may still have the record in memory.
    let read = timeout(PATIENCE, home.felixctl(&["read", "s"])).await??;
    assert!(!read.status.success() || read.stdout.starts_with(filler().as_bytes()));
    Ok(())
}

#[tokio::test]
async fn after_its_key_is_lost_a_stream_goes_on_once_an_operator_gives_up_the_records() -> Outcome {
    let home = home()?;
    let keys = home.path().join("keys");
    fs::write(&keys, "a".repeat(64))?;
    let home = home.variable("FELIX_HISTORY_KEY_FILE", keys.to_str().ok_or("not text")?);
    let node = start_with_store(&home).await?;
    home.ok(&CREATE.split(' ').collect::<Vec<_>>()).await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    let status = home.ok(&["history", "status"]).await?;
    let key = status.lines().next().and_then(|it| it.rsplit(' ').next());
    let key = key.ok_or("no key")?;
    node.kill().await?;

    fs::write(&keys, "b".repeat(64))?;
    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    wait_for(&client, |it| {
        it.error.iter().any(|it| it.as_str().contains(key))
    })
    .await?;
    assert!(refusal(&home, &["read", "s"]).await?.contains(key));
    assert!(refusal(&home, &["history", "verify"]).await?.contains(key));
    refusal(&home, &["history", "skip", "s", "--yes"]).await?;
    refusal(&home, &["history", "forget-key", key]).await?;

    home.ok(&["history", "forget-key", key, "--yes"]).await?;
    wait_for(&client, |it| !it.damaged.is_empty()).await?;
    let question = refusal(&home, &["history", "skip", "s"]).await?;
    assert!(question.contains(key) && question.contains("offsets"));
    skip_and_go_on(&home, &client).await
}

#[tokio::test]
async fn after_its_store_is_lost_a_stream_goes_on_in_an_empty_one() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    let new = home.path().join("new");
    let start_over = [
        "history",
        "set",
        new.to_str().ok_or("not text")?,
        "--start-over",
        "--yes",
    ];
    refusal(&home, &start_over).await?;
    // A restart empties the shard's memory of recent records.
    node.kill().await?;
    fs::remove_dir_all(store)?;
    let node = home.start().await?;
    let client = node.client().await?;
    let [unconfirmed @ .., _] = start_over;
    let [plain @ .., _] = unconfirmed;
    assert!(refusal(&home, &plain).await?.contains("--start-over"));
    assert!(refusal(&home, &unconfirmed).await?.contains("is lost"));
    assert!(!new.exists());

    home.ok(&start_over).await?;
    wait_for(&client, |it| !it.damaged.is_empty()).await?;
    skip_and_go_on(&home, &client).await
}

#[tokio::test]
async fn an_adopted_store_that_lacks_a_piece_is_reported_without_a_read() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    let copy = home.path().join("copy");
    fs::create_dir(&copy)?;
    fs::copy(store.join("owner"), copy.join("owner"))?;
    for (place, is_whole) in [(copy, false), (store, true)] {
        let url = place.to_str().ok_or("not text")?;
        home.ok(&["history", "resume", "--store", url, "--yes"])
            .await?;
        wait_for(&client, |it| it.damaged.is_empty() == is_whole).await?;
    }
    Ok(())
}

#[tokio::test]
async fn removed_records_and_the_orphans_of_a_killed_round_leave_the_store() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    node.kill().await?;
    // A round that is killed before its record leaves objects of the next round's number.
    let piece = objects(&store, "piece")?.pop_first().ok_or("no piece")?;
    fs::copy(
        &piece,
        piece.with_file_name(format!("0-2-{:032x}.piece", 7)),
    )?;
    let foreign = piece.with_file_name("notes.txt");
    fs::write(&foreign, "not ours")?;

    let _node = start_with_store(&home).await?;
    home.ok(&["stream", "purge", "s", "--yes"]).await?;
    until(async || {
        let left = (objects(&store, "piece")?, objects(&store, "manifest")?);
        let is_tidy = left.0.is_empty() && left.1.len() == 1;
        is_tidy
            .then_some(())
            .ok_or_else(|| format!("{left:?}").into())
    })
    .await?;
    assert!(foreign.exists());
    assert!(home.payloads("s").await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn a_shard_with_a_noted_loss_deletes_nothing_until_it_is_resumed() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    let losses = home.data().join("broker/losses.txt");
    fs::write(
        &losses,
        "shard 0 of stream dev/default/s lost the offsets 5 to 6",
    )?;
    wait_for(&client, |shard| shard.paused != 0).await?;
    fs::remove_file(losses)?;
    home.ok(&["stream", "purge", "s", "--yes"]).await?;
    let purged = wait_for(&client, |shard| shard.remote_bytes == 0).await?;
    assert_ne!(purged.paused, 0);
    let pieces = objects(&store, "piece")?;
    assert_eq!(pieces.len(), 1);

    home.ok(&["history", "resume", "s", "--yes"]).await?;
    wait_until_deleted(&pieces).await
}

#[tokio::test]
async fn after_a_loss_a_deleted_last_piece_is_uploaded_again_from_the_disk() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    node.hold_for_backup().await?;
    let last = publish_filler(&client).await?;
    let uploaded = wait_for(&client, |shard| shard.uploaded_end > last).await?;
    assert_eq!(uploaded.local_start, 0);
    node.kill().await?;
    for piece in objects(&store, "piece")? {
        fs::remove_file(piece)?;
    }
    fs::write(
        home.data().join("broker/losses.txt"),
        "shard 0 of stream dev/default/s lost the offsets 5 to 6",
    )?;

    let node = start_with_store(&home).await?;
    wait_until_off_disk(&node.client().await?, last).await?;
    assert!(home.payloads("s").await? == [filler()]);
    home.ok(&["history", "verify", "s"]).await?;
    Ok(())
}

#[tokio::test]
async fn commits_that_left_the_disk_keep_their_events_state_and_keys() -> Outcome {
    let (home, node, _) = start_node().await?;
    let client = node.client().await?;
    let once = [
        "commit",
        "s",
        "o",
        "new",
        "--put",
        "status=new",
        "--once",
        "1",
    ];
    home.ok(&once).await?;
    (home.ok(&["commit", "s", "o", "paid", "--put", "status=paid"])).await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    node.kill().await?;

    let _node = start_with_store(&home).await?;
    home.ok(&once).await?;
    let status = home.ok(&["state", "get", "s", "o", "status"]).await?;
    assert_eq!(status.trim(), "paid");
    assert!(home.payloads("s").await? == ["new", "paid", &filler()]);
    Ok(())
}

fn home() -> Outcome<Home> {
    Ok(Home::new(env!("CARGO_BIN_EXE_felix-e2e"))?)
}

async fn start_cluster(create: &str) -> Outcome<Cluster> {
    let cluster = Cluster::start(home()?).await?;
    let store = cluster.home.path().join("store");
    fs::create_dir(&store)?;
    let store = store.to_str().ok_or("not text")?;
    cluster.home.ok(&["history", "set", store]).await?;
    cluster.run(create).await?;
    Ok(cluster)
}

/// Starts one broker with the stream `s`. Also returns the store's directory.
async fn start_node() -> Outcome<(Home, Node, PathBuf)> {
    let home = home()?;
    let node = start_with_store(&home).await?;
    home.ok(&CREATE.split(' ').collect::<Vec<_>>()).await?;
    let store = home.path().join("store");
    Ok((home, node, store))
}

async fn start_with_store(home: &Home) -> Outcome<Node> {
    let store = home.path().join("store");
    let store = store.to_str().ok_or("not text")?;
    Ok(home.start_with(&["--history", store]).await?)
}

/// Runs a command that must fail, and returns its errors.
async fn refusal(home: &Home, arguments: &[&str]) -> Outcome<String> {
    let output = timeout(PATIENCE, home.felixctl(arguments)).await??;
    assert!(!output.status.success(), "{arguments:?} succeeded");
    Ok(String::from_utf8(output.stderr)?)
}

/// Gives up all of the history, and checks that later records are uploaded and read.
async fn skip_and_go_on(home: &Home, client: &Client) -> Outcome {
    home.ok(&["history", "skip", "s", "--yes"]).await?;
    client.publish("s", "new").await?;
    wait_until_off_disk(client, publish_filler(client).await?).await?;
    assert!(home.payloads("s").await? == ["new", &filler()]);
    home.ok(&["history", "verify", "s"]).await?;
    Ok(())
}

/// A record so large that cutting it off the log is worthwhile.
fn filler() -> String {
    "x".repeat(100_000)
}

async fn publish_filler(client: &Client) -> Outcome<u64> {
    let published = client.publish("s", filler()).await?;
    Ok(published.offset.ok_or("no offset")?)
}

async fn wait_for(client: &Client, holds: impl Fn(&ShardHistory) -> bool) -> Outcome<ShardHistory> {
    until(async || {
        let shard = client.raw().stream("default", "s")?.history(0).await?;
        match holds(&shard) {
            true => Ok(shard),
            false => Err(format!("{shard:?}").into()),
        }
    })
    .await
}

async fn wait_until_off_disk(client: &Client, offset: u64) -> Outcome<ShardHistory> {
    wait_for(client, |shard| shard.local_start > offset).await
}

async fn wait_until_deleted(files: &BTreeSet<PathBuf>) -> Outcome {
    until(async || match files.iter().find(|file| file.exists()) {
        Some(file) => Err(format!("{} is still there", file.display()).into()),
        None => Ok(()),
    })
    .await
}

/// Checks that a subscriber, a paged read and a raw fetch each get exactly these records.
async fn check_readers(client: &Client, expected: &[&str]) -> Outcome {
    let ours = |payloads: &[String]| payloads == expected;
    let mut subscriber = until(async || Ok(client.subscribe("s").from_earliest().await?)).await?;
    let (mut subscribed, mut end) = (Vec::new(), 0);
    for _ in expected {
        let event = timeout(PATIENCE, subscriber.next()).await??;
        let event = event.ok_or("ended")?;
        subscribed.push(String::from_utf8(event.payload.to_vec())?);
        end = event.offset.ok_or("no offset")? + 1;
    }
    assert!(ours(&subscribed), "the subscriber's records differ");

    let (mut paged, mut next) = (Vec::new(), 0);
    while next < end {
        let page = (client.stream_read("s", 0, next, PageLimits::default())).await?;
        for record in &page.records {
            paged.push(String::from_utf8(record.payload.to_vec())?);
        }
        next = page.next_offset;
    }
    assert!(ours(&paged), "the paged records differ");

    let (mut fetched, mut next) = (Vec::new(), 0);
    while next < end {
        let fetch = RawFetch {
            max_bytes: 1 << 20,
            min_bytes: 1,
            max_wait_ms: 10_000,
            committed: false,
            streams: fetch_from(next)?,
        };
        let answer = until(async || {
            let leader = client.raw().at_leader("s", 0).await?;
            let answer = leader.fetch(fetch.clone()).await?;
            let error = answer.iter().next().ok_or("no shard")?.0.error;
            match error {
                0 => Ok(answer),
                _ => Err(format!("the fetch failed with {error}").into()),
            }
        });
        let batches = answer.await?.batches.joined();
        assert!(!batches.is_empty(), "nothing was fetched at offset {next}");
        let mut rest = batches.clone();
        while !rest.is_empty() {
            let header = BatchHeader::parse(&rest)?;
            next = header.next_offset().0;
            rest = rest.slice(header.total_bytes()..);
        }
        fetched.extend(values(batches)?);
    }
    assert!(ours(&fetched), "the fetched records differ");
    Ok(())
}

/// The files with this extension below a directory.
fn objects(directory: &Path, extension: &str) -> Outcome<BTreeSet<PathBuf>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.append(&mut objects(&path, extension)?);
        } else if path.extension().is_some_and(|it| it == extension) {
            found.insert(path);
        }
    }
    Ok(found)
}
