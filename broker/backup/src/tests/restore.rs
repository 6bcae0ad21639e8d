//! Tests restores of a cluster's backup.

use std::fs::{self, File};
use std::path::Path;

use super::{key, put_piece, write_with_history};
use crate::{Backup, Failure, HistoryTarget, Layout, ShareOf};

/// Restores into `home/host` and `home/new`, with the keys of the backup and of the brokers.
async fn restore(home: &Path, location: &str) -> Result<(), Failure> {
    let encryption = key(home, "1");
    let both = format!("{}\n{}\n", "1".repeat(64), "2".repeat(64));
    fs::write(encryption.key_file.as_ref().unwrap(), both).unwrap();
    let backup = Backup::open(location, &encryption).await.unwrap();
    let history = HistoryTarget {
        history_store: Some(home.join("new").display().to_string()),
        accept_loss: false,
    };
    let host = home.join("host");
    Box::pin(backup.restore_cluster((&host, Layout::Host), ShareOf::ALL, &history)).await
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
