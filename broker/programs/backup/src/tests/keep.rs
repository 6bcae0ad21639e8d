//! Tests which backups `--keep` deletes.

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;
use std::sync::mpsc;

use super::{SECRET, begin, key, put_piece, write, write_with_history};
use crate::{Encryption, Event, Events, Failure, Kind, Notice, Options, Writer};

#[tokio::test]
async fn old_backups_go_only_after_a_newer_one_is_verified() {
    let home = tempfile::tempdir().unwrap();
    let older = [
        "by-hand",
        "felix-2001-01-01T00-00-00.000Z",
        "felix-2002-01-01T00-00-00.000Z",
    ];
    for name in older {
        write(&home.path().join(name), &Options::default(), SECRET).await;
    }
    let options = Options {
        keep: NonZeroUsize::new(2),
        ..Options::default()
    };
    let complete = async || {
        let found = crate::list(home.path().to_str().unwrap(), &Events::default())
            .await
            .unwrap();
        let complete = found.into_iter().filter(|it| it.summary.is_ok());
        Vec::from_iter(complete.map(|it| it.location))
    };
    let before = complete().await;
    let (writer, part) = begin(home.path(), &options, SECRET).await;
    fs::write(Path::new(writer.location()).join("ledger.tar"), "damaged").unwrap();
    let finished = writer.finish(vec![part]).await;
    assert!(
        matches!(finished, Err(Failure::CheckFailed(_))),
        "{finished:?}"
    );
    assert_eq!(complete().await, before);

    let newest = write(home.path(), &options, SECRET).await;
    assert_eq!(
        complete().await,
        [before[0].clone(), before[2].clone(), newest]
    );
    assert!(!home.path().join(older[1]).exists());
}

#[tokio::test]
async fn keep_spares_a_backup_whose_piece_has_since_changed_in_the_store() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"intact");
    let first = write_with_history(home.path(), false).await;
    let second = write_with_history(home.path(), false).await;
    put_piece(home.path(), b"damaged");
    write_with_history(home.path(), false).await;
    assert!(!Path::new(&first).exists() && Path::new(&second).exists());
}

#[tokio::test]
async fn keep_spares_the_last_backup_that_has_the_history() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"intact");
    let full = write_with_history(home.path(), false).await;
    let thin = write_with_history(home.path(), true).await;
    write_with_history(home.path(), true).await;
    assert!(Path::new(&full).exists() && !Path::new(&thin).exists());
}

#[tokio::test]
async fn keep_without_a_key_is_refused_among_encrypted_backups() {
    let home = tempfile::tempdir().unwrap();
    let mut options = Options {
        encryption: key(home.path(), "1"),
        keep: NonZeroUsize::new(1),
        incremental: false,
        ..Options::default()
    };
    let to = home.path().join("backups");
    write(&to, &options, SECRET).await;
    options.encryption = Encryption::default();
    let begun = Writer::begin(
        to.to_str().unwrap(),
        Kind::Cluster,
        &options,
        Events::default(),
    )
    .await;
    assert!(matches!(begun, Err(Failure::Invalid(_))));
}

#[tokio::test]
async fn keep_accepts_a_new_key_only_beside_that_of_the_last_backup() {
    let home = tempfile::tempdir().unwrap();
    let options = Options {
        encryption: key(home.path(), "1"),
        keep: NonZeroUsize::new(2),
        incremental: false,
        ..Options::default()
    };
    let (to, file) = (home.path().join("backups"), &options.encryption.key_file);
    let set_keys = |digits: &[&str]| {
        let lines: String = digits.iter().map(|it| it.repeat(64) + "\n").collect();
        fs::write(file.as_ref().unwrap(), lines).unwrap();
    };
    write(&to, &options, SECRET).await;
    set_keys(&["2"]);
    let begun = Writer::begin(
        to.to_str().unwrap(),
        Kind::Cluster,
        &options,
        Events::default(),
    )
    .await;
    assert!(matches!(begun, Err(Failure::Invalid(why)) if why.contains("on any line")));
    set_keys(&["2", "1"]);
    write(&to, &options, SECRET).await;
    set_keys(&["2"]);
    write(&to, &options, SECRET).await;
}

#[tokio::test]
async fn keep_leaves_the_backups_of_another_cluster_alone() {
    let home = tempfile::tempdir().unwrap();
    let options = Options {
        keep: NonZeroUsize::new(1),
        ..Options::default()
    };
    let mut remain = Vec::new();
    // A cluster that an older release formed has no id.
    for cluster in [None, Some("lost"), Some("reinstalled"), Some("reinstalled")] {
        let (mut writer, part) = begin(home.path(), &options, SECRET).await;
        writer.set_cluster(cluster);
        remain.push(writer.location().to_owned());
        writer.finish(vec![part]).await.unwrap();
    }
    let remain = Vec::from_iter(remain.iter().map(|it| Path::new(it).exists()));
    assert_eq!(remain, [true, true, false, true]);
}

#[tokio::test]
async fn keep_leaves_a_running_backup_of_another_kind_alone() {
    let home = tempfile::tempdir().unwrap();
    let to = home.path().join("felix-2001-01-01T00-00-00.000Z");
    let plain = Options::default();
    let running = Writer::begin(
        to.to_str().unwrap(),
        Kind::Ledger,
        &plain,
        Events::default(),
    );
    let running = running.await.unwrap();
    let options = Options {
        keep: NonZeroUsize::new(1),
        ..Options::default()
    };
    write(home.path(), &options, SECRET).await;
    running.check_claim().await.unwrap();
}

#[tokio::test]
async fn keep_first_frees_the_room_of_a_killed_backup_but_not_that_of_a_running_one() {
    let (home, plain) = (tempfile::tempdir().unwrap(), Options::default());
    let killed = home.path().join("felix-2001-01-01T00-00-00.000Z");
    drop(begin(&killed, &plain, SECRET).await);
    let running = home.path().join("felix-2002-01-01T00-00-00.000Z");
    let (running, part) = begin(&running, &plain, SECRET).await;
    let options = Options {
        keep: NonZeroUsize::new(1),
        ..plain
    };
    begin(home.path(), &options, SECRET).await;
    assert!(!killed.exists());
    running.finish(vec![part]).await.unwrap();
}

#[tokio::test]
async fn the_caller_is_told_of_each_deleted_backup() {
    let home = tempfile::tempdir().unwrap();
    let older = home.path().join("felix-2001-01-01T00-00-00.000Z");
    let older = write(&older, &Options::default(), SECRET).await;
    let options = Options {
        keep: NonZeroUsize::new(1),
        ..Options::default()
    };
    let (sender, deleted) = mpsc::channel();
    let events = Events::new(move |event| {
        if let Event::Notice(Notice::Deleted { location }) = event {
            sender.send(location.to_owned()).unwrap();
        }
    });
    let writer = Writer::begin(
        home.path().to_str().unwrap(),
        Kind::Cluster,
        &options,
        events,
    );
    writer.await.unwrap().finish(Vec::new()).await.unwrap();
    assert_eq!(Vec::from_iter(deleted.try_iter()), [older]);
}
