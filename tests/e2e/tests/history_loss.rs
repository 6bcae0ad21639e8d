//! Lost records, objects, keys and stores are reported, and only an operator can give them up.

use std::fs;
use std::process::Stdio;

use felix_client::raw::HistoryVerify;
use felix_client::{Client, PageLimits, Start};
use felix_e2e::Home;
use felix_e2e::cluster::{Outcome, PATIENCE, until};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::time::timeout;

use crate::history_store::{
    CREATE, check_readers, filler, home, objects, publish_filler, start_cluster, start_node,
    start_with_store, wait_for, wait_until_deleted, wait_until_off_disk,
};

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
    let away = store.with_extension("away");
    fs::rename(&store, &away)?;
    cluster.run("shard promote s --accept-loss").await?;

    let client = until(async || cluster.client(survivor).await).await?;
    wait_for(&client, |shard| shard.paused != 0).await?;
    let too_early = refusal(&cluster.home, &["history", "resume", "s", "--yes"]).await?;
    assert!(too_early.contains("deletion stays paused"), "{too_early}");
    fs::rename(&away, &store)?;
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
async fn skip_is_refused_while_the_store_is_away() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    for piece in objects(&store, "piece")? {
        fs::remove_file(piece)?;
    }
    refusal(&home, &["history", "verify", "s"]).await?;

    fs::rename(&store, store.with_extension("away"))?;
    let why = refusal(&home, &["history", "skip", "s", "--yes"]).await?;
    assert!(why.contains("there is no directory"), "{why}");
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
async fn a_missing_piece_that_cannot_be_built_again_keeps_the_disk_until_it_is_skipped() -> Outcome
{
    let home = home()?;
    let node = start_with_store(&home).await?;
    home.ok(&["stream", "create", "s", "--history"]).await?;
    let client = node.client().await?;
    // Compaction may thin out a log with entity state, so no piece is built from its uploaded records.
    (home.ok(&["commit", "s", "o", "new", "--put", "status=new"])).await?;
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
