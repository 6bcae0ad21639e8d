//! Tests restores of a cluster's backup.

use std::fs::{self, File};
use std::path::Path;

use super::{key, put_piece, write_with_history};
use crate::history::NewStore;
use crate::{Backup, Events, Failure, HistoryTarget, Layout, ShareOf};

/// Restores into `home/host` and `home/new`, with the keys of the backup and of the brokers.
async fn restore(home: &Path, location: &str) -> Result<(), Failure> {
    let (backup, history) = (open(home, location).await, target(&home.join("new")));
    let host = home.join("host");
    Box::pin(backup.restore_cluster(
        &host,
        Layout::Host,
        ShareOf::ALL,
        &history,
        crate::Schedules::Running,
    ))
    .await
}

fn target(store: &Path) -> HistoryTarget {
    HistoryTarget {
        history_store: Some(store.display().to_string()),
        accept_loss: false,
    }
}

async fn open(home: &Path, location: &str) -> Backup {
    let encryption = key(home, "1");
    let both = format!("{}\n{}\n", "1".repeat(64), "2".repeat(64));
    fs::write(encryption.key_file.as_ref().unwrap(), both).unwrap();
    Backup::open(location, &encryption, Events::default())
        .await
        .unwrap()
}

#[tokio::test]
async fn a_restore_leaves_the_files_of_a_running_one_alone() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"piece");
    let location = write_with_history(home.path(), false).await;
    let shard = home.path().join("host/restoring/restored/streams/a");
    fs::create_dir_all(&shard).unwrap();
    let running = File::open(home.path().join("host")).unwrap();
    running.lock().unwrap();

    let refused = restore(home.path(), &location).await;
    assert!(matches!(refused, Err(Failure::NotEmpty(why)) if why.contains("another restore")));
    assert!(shard.exists() && !home.path().join("new").exists());
    drop(running);
    restore(home.path(), &location).await.unwrap();
}

#[tokio::test]
async fn a_damaged_piece_in_the_old_store_is_restored_as_it_is() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"damaged");
    let location = write_with_history(home.path(), true).await;
    restore(home.path(), &location).await.unwrap();
    let piece = |store: &str| fs::read(home.path().join(store).join("a.piece")).unwrap();
    assert_eq!(piece("new"), piece("store"));
}

#[tokio::test]
async fn only_the_first_of_two_restores_into_one_store_gets_it() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"piece");
    let location = write_with_history(home.path(), false).await;
    let (backup, history) = (
        open(home.path(), &location).await,
        target(&home.path().join("new")),
    );
    let slower = NewStore::open(&backup, &history, ShareOf::ALL)
        .await
        .unwrap();
    restore(home.path(), &location).await.unwrap();
    let claimed = slower.unwrap().claim().await;
    assert!(matches!(claimed, Err(Failure::NotEmpty(_))));
}

#[tokio::test]
async fn repeating_the_first_share_says_that_every_share_must_be_restored_again() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"piece");
    let location = write_with_history(home.path(), false).await;
    restore(home.path(), &location).await.unwrap();
    let backup = open(home.path(), &location).await;
    let history = target(&home.path().join("new"));
    for count in [1, 2] {
        let opened = NewStore::open(&backup, &history, ShareOf { number: 1, count }).await;
        let why = opened.map(drop).unwrap_err().to_string();
        assert_eq!(why.contains("every share must"), count > 1, "{why}");
    }
}

#[tokio::test]
async fn a_later_share_accepts_only_an_owner_from_the_same_backup() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"piece");
    let location = write_with_history(home.path(), false).await;
    restore(home.path(), &location).await.unwrap();
    let backup = open(home.path(), &location).await;
    let history = target(&home.path().join("new"));
    let second: ShareOf = "2/2".parse().unwrap();
    assert!(NewStore::open(&backup, &history, second).await.is_ok());

    fs::write(home.path().join("new/owner"), "1".repeat(32)).unwrap();
    let refused = NewStore::open(&backup, &history, second).await;
    assert!(matches!(refused, Err(Failure::NotEmpty(_))));
}

#[tokio::test]
async fn a_store_that_overlaps_other_data_is_refused_before_anything_is_written() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"piece");
    let location = write_with_history(home.path(), false).await;
    let (backup, host) = (open(home.path(), &location).await, home.path().join("host"));
    std::os::unix::fs::symlink("store", home.path().join("link")).unwrap();
    for store in [
        "host",
        "host/broker",
        "link/new",
        "new\r",
        "n\rew",
        "new ",
        "new /",
        &format!("{location}/new"),
    ] {
        let history = target(&home.path().join(store));
        let restoring = backup.restore_cluster(
            &host,
            Layout::Programs,
            ShareOf::ALL,
            &history,
            crate::Schedules::Running,
        );
        let refused = Box::pin(restoring).await;
        assert!(
            matches!(refused, Err(Failure::Invalid(_))),
            "{store}: {refused:?}"
        );
        assert!(!host.exists());
    }
}
