//! An object that the history store loses is written again while the leader still has its contents.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use felix_client::Client;
use felix_e2e::cluster::{Outcome, until};
use felix_e2e::{Home, Node, Tmpfs};

use crate::history_store::{
    check_readers, filler, home, objects, publish_filler, start_cluster, start_cluster_in,
    start_node, start_with_store, wait_for, wait_until_deleted, wait_until_off_disk,
};
use crate::transactions::Producer;

/// This many fillers are more than a piece, and so start a round.
const FILLERS: usize = 175;
const FILLERS_IN_PIECE: u64 = 167;

#[tokio::test]
async fn objects_that_vanish_unnoticed_are_written_again_before_their_records_leave_the_disk()
-> Outcome {
    let mut cluster = start_cluster("stream create s --history").await?;
    let leader = cluster.in_sync("s").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    let mut aborting = Producer::init(&client, "aborting", 60_000).await?;
    aborting.write_to("s", "aborted").await?;
    aborting.end(false).await?;
    let last = upload_fillers(&client).await?;
    let store = cluster.home.path().join("store");
    let lost = objects(&store, "piece")?;
    for object in lost.union(&objects(&store, "manifest")?) {
        fs::remove_file(object)?;
    }

    cluster.run("stream set s --local-retention 1s").await?;
    let shard = wait_until_off_disk(&client, last).await?;
    assert!(shard.damaged.is_empty(), "{shard:?}");
    assert!(objects(&store, "piece")?.is_disjoint(&lost));
    let broker = cluster.brokers.get_mut(leader).ok_or("no leader")?;
    broker.kill().await?;
    check_readers(&client, &[filler().as_str(); FILLERS]).await
}

#[tokio::test]
async fn three_disks_that_become_low_free_no_lost_piece() -> Outcome {
    let home = home()?;
    let Some(disk) = Tmpfs::small(&home.data(), "768m") else {
        return Ok(());
    };
    let mut cluster = start_cluster_in(home).await?;
    // Unmount before the cluster removes its directory.
    let _disk = disk;
    let client = cluster.client(0).await?;
    let last = upload_three_pieces(&cluster.home, &client).await?;
    let leader = cluster.in_sync("s").await?;
    let client = cluster.client((leader + 1) % 3).await?;
    remove_pieces(&cluster.home.path().join("store"))?;

    make_low(&cluster.home.data())?;
    wait_until_off_disk(&client, last).await?;
    fs::remove_file(cluster.home.data().join("other"))?;
    let broker = cluster.brokers.get_mut(leader).ok_or("no leader")?;
    broker.kill().await?;
    check_readers(&client, &[filler().as_str(); 2 * FILLERS]).await
}

#[tokio::test]
async fn a_low_disk_frees_no_lost_piece_while_the_store_is_briefly_away() -> Outcome {
    let Some(uploaded) = Uploaded::on_small_disk().await? else {
        return Ok(());
    };
    let (store, away) = (uploaded.path("store"), uploaded.path("away"));
    fs::rename(&store, &away)?;
    remove_pieces(&away)?;

    uploaded.make_low()?;
    uploaded.wait_for_failed_checks(1).await?;
    fs::rename(&away, &store)?;
    uploaded.wait_until_off_disk().await?;
    uploaded.check_records().await
}

#[tokio::test]
async fn a_low_disk_is_freed_while_the_store_stays_away() -> Outcome {
    let Some(uploaded) = Uploaded::on_small_disk().await? else {
        return Ok(());
    };
    let (store, away) = (uploaded.path("store"), uploaded.path("away"));
    fs::rename(&store, &away)?;

    uploaded.make_low()?;
    uploaded.wait_until_off_disk().await?;
    fs::rename(&away, &store)?;
    uploaded.check_records().await
}

#[tokio::test]
async fn a_low_disk_frees_the_pieces_before_an_unreadable_one_but_never_that_one() -> Outcome {
    let Some(uploaded) = Uploaded::on_small_disk().await? else {
        return Ok(());
    };
    // The last piece is the smallest.
    let pieces = objects(&uploaded.path("store"), "piece")?.into_iter();
    let piece = pieces.min_by_key(|it| it.metadata().map(|it| it.len()).ok());
    let piece = piece.ok_or("no piece")?;
    // Opening this link fails, but not with "no such file".
    let link = uploaded.path("link");
    symlink(uploaded.path("store/owner/file"), &link)?;
    fs::rename(link, &piece)?;

    uploaded.make_low()?;
    // Checks are a second apart, and 15 s of failures count as an outage.
    uploaded.wait_for_failed_checks(20).await?;
    let name = piece.file_name().and_then(|it| it.to_str());
    let report = String::from_utf8(uploaded.home.felixctl(&["doctor"]).await?.stdout)?;
    assert!(report.contains(name.ok_or("no name")?), "{report}");
    assert!(report.contains("move that object out"), "{report}");
    wait_for(&uploaded.client, |shard| shard.local_start > 0).await?;

    let (store, away) = (uploaded.path("store"), uploaded.path("away"));
    fs::rename(&store, &away)?;
    uploaded.wait_for_failed_checks(3).await?;
    fs::rename(&away, &store)?;
    fs::remove_file(piece)?;
    uploaded.wait_until_off_disk().await?;
    uploaded.check_records().await
}

#[tokio::test]
async fn a_broker_that_lacks_an_unused_key_reports_a_lost_piece_and_keeps_its_records() -> Outcome {
    let home = home()?;
    let (keys, [old, new]) = (home.path().join("keys"), ["a", "b"].map(|it| it.repeat(64)));
    fs::write(&keys, &old)?;
    let home = home.variable("FELIX_HISTORY_KEY_FILE", keys.to_str().ok_or("not text")?);
    let node = start_with_store(&home).await?;
    upload_three_pieces(&home, &node.client().await?).await?;
    node.kill().await?;
    fs::write(&keys, format!("{new}\n{old}"))?;
    let node = start_with_store(&home).await?;
    home.ok(&[
        "stream",
        "create",
        "other",
        "--history",
        "--local-retention",
        "1s",
    ])
    .await?;
    let client = node.client().await?;
    client
        .publish("other", "encrypted with the new key")
        .await?;
    until(async || {
        let shard = client.raw().stream("default", "other")?.history(0).await?;
        Ok((shard.uploaded_end > 0).then_some(()).ok_or("no upload")?)
    })
    .await?;
    node.kill().await?;

    fs::write(&keys, old)?;
    remove_pieces(&home.path().join("store"))?;
    let node = start_with_store(&home).await?;
    (home.ok(&["stream", "set", "s", "--local-retention", "1s"])).await?;
    let shard = wait_for(&node.client().await?, |it| !it.damaged.is_empty()).await?;
    assert_eq!(shard.local_start, 0);
    Ok(())
}

#[tokio::test]
async fn a_damaged_piece_that_is_on_disk_is_replaced_and_never_skipped() -> Outcome {
    let home = home()?;
    let node = start_with_store(&home).await?;
    home.ok(&["stream", "create", "s", "--history"]).await?;
    let client = node.client().await?;
    let last = upload_fillers(&client).await?;
    let damaged = objects(&home.path().join("store"), "piece")?;
    for piece in &damaged {
        let mut bytes = fs::read(piece)?;
        *bytes.first_mut().ok_or("an empty piece")? ^= 1;
        fs::write(piece, bytes)?;
    }

    // The repair may come before `verify` reports, so its status is not checked.
    home.felixctl(&["history", "verify", "s"]).await?;
    let raw = client.raw().stream("default", "s")?;
    assert!(raw.skip_history(0).await?.skipped.is_empty());
    wait_until_deleted(&damaged).await?;
    (home.ok(&["stream", "set", "s", "--local-retention", "1s"])).await?;
    wait_until_off_disk(&client, last).await?;
    home.ok(&["history", "verify", "s"]).await?;
    assert!(home.payloads("s").await? == vec![filler(); FILLERS]);
    Ok(())
}

#[tokio::test]
async fn a_missing_manifest_is_written_again_from_memory() -> Outcome {
    let (home, node, store) = start_node().await?;
    let client = node.client().await?;
    wait_until_off_disk(&client, publish_filler(&client).await?).await?;
    let manifest = objects(&store, "manifest")?.pop_last();
    let manifest = manifest.ok_or("no manifest")?;
    fs::remove_file(&manifest)?;
    home.felixctl(&["history", "verify", "s"]).await?;
    until(async || Ok(fs::metadata(&manifest)?)).await?;
    node.kill().await?;

    let _node = start_with_store(&home).await?;
    assert!(home.payloads("s").await? == [filler()]);
    Ok(())
}

#[tokio::test]
async fn skipping_a_lost_manifest_gives_up_only_the_whole_pieces_that_left_the_disk() -> Outcome {
    let home = home()?;
    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    let last = upload_three_pieces(&home, &client).await?;
    // This size ends in the middle of the second piece.
    (home.ok(&["stream", "set", "s", "--local-retention-size", "8MiB"])).await?;
    // Whole segments leave before the rest is trimmed, so the start may move in two steps.
    let shard = wait_until_off_disk(&client, 2 * FILLERS_IN_PIECE - 1).await?;
    let local_start = shard.local_start;
    assert_eq!(local_start, 2 * FILLERS_IN_PIECE);
    node.kill().await?;
    for manifest in objects(&home.path().join("store"), "manifest")? {
        fs::remove_file(manifest)?;
    }

    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    wait_for(&client, |shard| !shard.damaged.is_empty()).await?;
    home.ok(&["history", "skip", "s", "--yes"]).await?;
    (home.ok(&["stream", "set", "s", "--local-retention", "1s"])).await?;
    wait_until_off_disk(&client, last).await?;
    let kept = 2 * FILLERS - usize::try_from(local_start)?;
    assert!(home.payloads("s").await? == vec![filler(); kept]);
    Ok(())
}

/// One broker whose stream `s` has three pieces in the store, and all its records on a small disk.
struct Uploaded {
    client: Client,
    node: Node,
    last: u64,
    _disk: Tmpfs,
    home: Home,
}

impl Uploaded {
    /// Returns `None` if no disk can be mounted.
    async fn on_small_disk() -> Outcome<Option<Self>> {
        let home = home()?;
        let Some(disk) = Tmpfs::small(&home.data().join("broker"), "256m") else {
            return Ok(None);
        };
        let node = start_with_store(&home).await?;
        let client = node.client().await?;
        let last = upload_three_pieces(&home, &client).await?;
        Ok(Some(Self {
            client,
            node,
            last,
            _disk: disk,
            home,
        }))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn make_low(&self) -> Outcome {
        make_low(&self.home.data().join("broker"))
    }

    /// Waits for this many more failures.
    async fn wait_for_failed_checks(&self, count: u8) -> Outcome {
        let failures = async || self.node.metric("felix_history_read_failures_total").await;
        let before = failures().await?;
        until(async || {
            let failed = failures().await? - before;
            match failed >= count.into() {
                true => Ok(()),
                false => Err(format!("only {failed} checks have failed").into()),
            }
        })
        .await
    }

    async fn wait_until_off_disk(&self) -> Outcome {
        wait_until_off_disk(&self.client, self.last).await.map(drop)
    }

    async fn check_records(&self) -> Outcome {
        assert!(self.home.payloads("s").await? == vec![filler(); 2 * FILLERS]);
        self.home.ok(&["history", "verify", "s"]).await?;
        Ok(())
    }
}

fn remove_pieces(store: &Path) -> Outcome {
    Ok(objects(store, "piece")?
        .iter()
        .try_for_each(fs::remove_file)?)
}

/// Leaves 20 MiB free on the disk at `mount`. That is too little for new records, but enough for history records.
fn make_low(mount: &Path) -> Outcome {
    let mut other = File::create(mount.join("other"))?;
    while other.write_all(&vec![0; 1 << 20]).is_ok() {}
    Ok(other.set_len(other.metadata()?.len() - (20 << 20))?)
}

/// Creates the stream, and returns its last offset. The records stay on disk.
async fn upload_three_pieces(home: &Home, client: &Client) -> Outcome<u64> {
    home.ok(&["stream", "create", "s"]).await?;
    let mut last = 0;
    for _ in 0..2 * FILLERS {
        last = publish_filler(client).await?;
    }
    home.ok(&["stream", "set", "s", "--history"]).await?;
    wait_for(client, |shard| shard.uploaded_end > last).await?;
    Ok(last)
}

/// Publishes until a round has committed, and returns the last offset. The records stay on disk.
async fn upload_fillers(client: &Client) -> Outcome<u64> {
    let mut last = 0;
    for _ in 0..FILLERS {
        last = publish_filler(client).await?;
    }
    wait_for(client, |shard| shard.uploaded_end > 0).await?;
    Ok(last)
}
