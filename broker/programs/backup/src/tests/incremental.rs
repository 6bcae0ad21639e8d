//! Incremental backups, and the chunks that they share.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use sha2::{Digest as _, Sha256};

use super::{SECRET, archive, begin, key, verify};
use crate::{Encryption, Events, Failure, Kind, Options, Part, Phase, Writer};

const MIB: usize = 1 << 20;

fn options(keep: usize) -> Options {
    Options {
        keep: NonZeroUsize::new(keep),
        incremental: true,
        ..Options::default()
    }
}

/// Bytes that do not repeat. A longer result begins with the shorter one.
fn noise(seed: u8, bytes: usize) -> Vec<u8> {
    let block = |index: usize| Sha256::digest([&index.to_be_bytes()[..], &[seed]].concat());
    (0..bytes / 32).flat_map(block).collect()
}

/// Names have the resolution of a millisecond.
async fn begin_later(to: &Path, options: &Options, content: &[u8]) -> (Writer, Part) {
    tokio::time::sleep(Duration::from_millis(2)).await;
    begin(to, options, content).await
}

/// Returns the backup's location, and the bytes that it uploaded.
async fn write(to: &Path, options: &Options, content: &[u8]) -> (String, usize) {
    let (writer, part) = begin_later(to, options, content).await;
    let written = (
        writer.location().to_owned(),
        writer.uploaded_bytes() as usize,
    );
    writer.finish(vec![part]).await.unwrap();
    written
}

fn chunks(to: &Path) -> Vec<PathBuf> {
    let list = |path: PathBuf| fs::read_dir(path).unwrap().map(|it| it.unwrap().path());
    list(to.join("chunks")).flat_map(list).collect()
}

fn stored_mib(to: &Path) -> usize {
    let sizes = chunks(to)
        .into_iter()
        .map(|it| it.metadata().unwrap().len());
    sizes.sum::<u64>() as usize / MIB
}

async fn is_sound(location: &str) -> bool {
    verify(location, &Encryption::default()).await.is_ok()
}

#[tokio::test]
async fn a_log_that_has_grown_and_lost_its_start_uploads_only_its_ends() {
    let (home, log) = (tempfile::tempdir().unwrap(), noise(1, 24 * MIB));
    let (first, _) = write(home.path(), &options(0), &log[..23 * MIB]).await;
    let (second, uploaded) = write(home.path(), &options(0), &log[MIB + 7..]).await;
    assert!((MIB..5 * MIB).contains(&uploaded), "{uploaded}");
    assert!(is_sound(&first).await && is_sound(&second).await);
}

#[tokio::test]
async fn a_killed_backup_is_resumed_and_then_removed() {
    let (home, content) = (tempfile::tempdir().unwrap(), noise(1, 2 * MIB));
    let (killed, _) = begin(home.path(), &options(1), &content).await;
    let abandoned = PathBuf::from(killed.location());
    drop(killed);
    let (resumed, uploaded) = write(home.path(), &options(1), &content).await;
    assert_eq!(uploaded, 0);
    assert!(is_sound(&resumed).await && !abandoned.exists());
}

#[tokio::test]
async fn pruning_frees_only_the_chunks_that_no_backup_lists() {
    let home = tempfile::tempdir().unwrap();
    let mut locations = Vec::new();
    for seed in [1, 2, 3, 2] {
        locations.push(write(home.path(), &options(2), &noise(seed, MIB)).await.0);
    }
    assert_eq!(stored_mib(home.path()), 2);
    assert!(!Path::new(&locations[1]).exists());
    assert!(is_sound(&locations[2]).await && is_sound(&locations[3]).await);
}

#[tokio::test]
async fn pruning_leaves_the_chunks_of_a_renamed_backup() {
    let home = tempfile::tempdir().unwrap();
    let kept = home.path().join("before-upgrade");
    let (first, _) = write(home.path(), &options(1), &noise(1, MIB)).await;
    fs::rename(first, &kept).unwrap();
    write(home.path(), &options(1), &noise(2, MIB)).await;
    assert!(is_sound(kept.to_str().unwrap()).await);
}

#[tokio::test]
async fn pruning_leaves_what_a_running_backup_reuses() {
    let (home, old) = (tempfile::tempdir().unwrap(), noise(1, MIB));
    write(home.path(), &options(1), &old).await;
    let (running, part) = begin_later(home.path(), &options(0), &old).await;
    assert_eq!(running.uploaded_bytes(), 0);
    write(home.path(), &options(1), &noise(2, MIB)).await;
    let location = running.location().to_owned();
    running.finish(vec![part]).await.unwrap();
    assert!(is_sound(&location).await);
}

#[tokio::test]
async fn no_chunk_is_removed_while_a_backup_cannot_be_read() {
    let home = tempfile::tempdir().unwrap();
    let (first, _) = write(home.path(), &options(1), &noise(1, MIB)).await;
    fs::write(Path::new(&first).join(crate::MANIFEST), r#"{"format":9}"#).unwrap();
    write(home.path(), &options(1), &noise(2, MIB)).await;
    assert_eq!(stored_mib(home.path()), 2);
}

#[tokio::test]
async fn full_and_incremental_backups_do_not_prune_each_other() {
    let home = tempfile::tempdir().unwrap();
    let full = Options {
        incremental: false,
        ..options(1)
    };
    let (first, _) = write(home.path(), &options(1), SECRET).await;
    let (second, _) = write(home.path(), &full, SECRET).await;
    assert!(is_sound(&first).await);
    write(home.path(), &options(1), SECRET).await;
    assert!(is_sound(&second).await);
}

#[tokio::test]
async fn damaged_chunks_fail_the_check_and_the_next_attempt_repairs_every_backup() {
    let (home, content) = (tempfile::tempdir().unwrap(), noise(1, 4 * MIB));
    let (first, _) = write(home.path(), &options(0), &content).await;
    for chunk in chunks(home.path()) {
        fs::write(chunk, "rot").unwrap();
    }
    assert!(!is_sound(&first).await);
    let (mut writer, part) = begin_later(home.path(), &options(0), &content).await;
    assert!(writer.check(vec![part]).await.is_err() && writer.has_bad_chunks());
    writer.restart(Phase::WritingFiles).await.unwrap();
    let again = Bytes::from(archive(&[("file", &content)]));
    let part = writer.add(None, stream::iter([Ok(again)])).await.unwrap();
    writer.finish(vec![part]).await.unwrap();
    assert!(is_sound(&first).await);
}

#[tokio::test]
async fn encrypted_chunks_are_shared_only_under_one_key_and_show_nothing() {
    let home = tempfile::tempdir().unwrap();
    let to = home.path().join("backups");
    let under = |digit| Options {
        encryption: key(home.path(), digit),
        ..options(0)
    };
    write(&to, &under("1"), SECRET).await;
    assert_eq!(write(&to, &under("1"), SECRET).await.1, 0);
    let (rotated, place) = (under("2"), to.to_str().unwrap());
    for lacking in [&options(0), &rotated] {
        let refused = Writer::begin(place, Kind::Cluster, lacking, Events::default()).await;
        assert!(matches!(refused, Err(Failure::Invalid(_))));
    }
    let both = ["2", "1"].map(|digit| digit.repeat(64)).join("\n");
    fs::write(rotated.encryption.key_file.as_ref().unwrap(), both).unwrap();
    let (location, uploaded) = write(&to, &rotated, SECRET).await;
    assert!(uploaded > 0);
    assert_eq!(verify(&location, &under("2").encryption).await, Ok(()));
    for chunk in chunks(&to) {
        let stored = fs::read(chunk).unwrap();
        assert!(!stored.windows(SECRET.len()).any(|it| it == SECRET));
    }
}
