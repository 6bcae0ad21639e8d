//! An object that the history store loses is written again while the leader still has its contents.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use felix_client::Client;
use felix_e2e::Home;
use felix_e2e::cluster::{Outcome, until};

use crate::disk::SmallDisk;
use crate::history_store::{
    check_readers, filler, home, objects, publish_filler, start_cluster, start_node,
    start_with_store, wait_for, wait_until_deleted, wait_until_off_disk,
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
async fn a_disk_that_becomes_low_frees_no_lost_piece() -> Outcome {
    let home = home()?;
    let broker = home.data().join("broker");
    let Some(_disk) = SmallDisk::mount_with_size(&broker, "256m") else {
        return Ok(());
    };
    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    let last = upload_three_pieces(&home, &client).await?;
    for piece in objects(&home.path().join("store"), "piece")? {
        fs::remove_file(piece)?;
    }

    make_low(&broker)?;
    wait_until_off_disk(&client, last).await?;
    home.ok(&["history", "verify", "s"]).await?;
    assert!(home.payloads("s").await? == vec![filler(); 2 * FILLERS]);
    Ok(())
}

#[tokio::test]
async fn a_low_disk_frees_no_lost_piece_while_the_store_is_briefly_away() -> Outcome {
    let home = home()?;
    let broker = home.data().join("broker");
    let Some(_disk) = SmallDisk::mount_with_size(&broker, "256m") else {
        return Ok(());
    };
    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    let last = upload_three_pieces(&home, &client).await?;
    let (store, away) = (home.path().join("store"), home.path().join("away"));
    fs::rename(&store, &away)?;
    for piece in objects(&away, "piece")? {
        fs::remove_file(piece)?;
    }

    make_low(&broker)?;
    let failures = async || node.metric("felix_history_read_failures_total").await;
    until(async || {
        Ok((failures().await? >= 1.0)
            .then_some(())
            .ok_or("no check has failed")?)
    })
    .await?;
    fs::rename(&away, &store)?;
    wait_until_off_disk(&client, last).await?;
    home.ok(&["history", "verify", "s"]).await?;
    assert!(home.payloads("s").await? == vec![filler(); 2 * FILLERS]);
    Ok(())
}

#[tokio::test]
async fn a_low_disk_is_freed_while_the_store_stays_away() -> Outcome {
    let home = home()?;
    let broker = home.data().join("broker");
    let Some(_disk) = SmallDisk::mount_with_size(&broker, "256m") else {
        return Ok(());
    };
    let node = start_with_store(&home).await?;
    let client = node.client().await?;
    let last = upload_three_pieces(&home, &client).await?;
    let (store, away) = (home.path().join("store"), home.path().join("away"));
    fs::rename(&store, &away)?;

    make_low(&broker)?;
    wait_until_off_disk(&client, last).await?;
    fs::rename(&away, &store)?;
    assert!(home.payloads("s").await? == vec![filler(); 2 * FILLERS]);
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
    let local_start = wait_until_off_disk(&client, 0).await?.local_start;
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

/// Leaves 20 MiB free on the disk at `mount`, which is low but not full.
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
