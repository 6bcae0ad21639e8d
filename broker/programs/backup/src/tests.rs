//! Writes and reads backups in directories, and fuzzes the parsers of manifests, parts and archives.

mod entry;
mod incremental;
mod keep;
mod restore;

use std::fs;
use std::num::NonZeroUsize;
use std::path::Path;

use bytes::Bytes;
use felix_store::Keys;
use futures_util::stream;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::manifest::{CHUNKED_PARTS, Manifest};
use crate::parts::CHUNK_BYTES;
use crate::{Backup, Encryption, Events, Failure, Kind, Options, Part, Scratch, Summary, Writer};

const SECRET: &[u8] = b"a tenant's signing key";

fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        tar.append_data(&mut header, path, *content).unwrap();
    }
    tar.into_inner().unwrap()
}

fn key(directory: &Path, digit: &str) -> Encryption {
    let file = directory.join(format!("{digit}.key"));
    fs::write(&file, digit.repeat(64)).unwrap();
    Encryption {
        key_file: Some(file),
    }
}

async fn begin(to: &Path, options: &Options, content: &[u8]) -> (Writer, Part) {
    let writer = Writer::begin(
        to.to_str().unwrap(),
        Kind::Cluster,
        options,
        Events::default(),
    );
    let writer = writer.await.unwrap();
    let archive = Bytes::from(archive(&[("file", content)]));
    let part = writer.add(None, stream::iter([Ok(archive)])).await.unwrap();
    (writer, part)
}

async fn write(to: &Path, options: &Options, content: &[u8]) -> String {
    let (writer, part) = begin(to, options, content).await;
    let location = writer.location().to_owned();
    writer.finish(vec![part]).await.unwrap();
    location
}

async fn verify(from: &str, encryption: &Encryption) -> Result<(), &'static str> {
    let backup = Backup::open(from, encryption, Events::default()).await;
    let verified = backup.map_err(|it| it.code())?.verify().await;
    verified.map_err(|it| it.code())
}

fn part(holds: &str, bytes: u64) -> Part {
    Part {
        object: "shard-000001.tar".into(),
        holds: holds.into(),
        bytes,
        sha256: "0".repeat(64),
        chunks: None,
        is_checked: false,
    }
}

#[tokio::test]
async fn an_encrypted_backup_has_no_plaintext_and_opens_only_with_its_key() {
    let home = tempfile::tempdir().unwrap();
    let (encryption, to) = (key(home.path(), "1"), home.path().join("backup"));
    let options = Options {
        encryption: encryption.clone(),
        keep: None,
        incremental: false,
        ..Options::default()
    };
    let location = write(&to, &options, SECRET).await;
    for file in fs::read_dir(&to).unwrap() {
        let stored = fs::read(file.unwrap().path()).unwrap();
        assert!(!stored.windows(SECRET.len()).any(|it| it == SECRET));
    }
    assert_eq!(verify(&location, &encryption).await, Ok(()));
    for wrong in [key(home.path(), "2"), Encryption::default()] {
        assert_eq!(verify(&location, &wrong).await, Err("wrong_key"));
    }
}

#[tokio::test]
async fn a_backup_without_encryption_cannot_pass_for_an_encrypted_one() {
    let home = tempfile::tempdir().unwrap();
    let location = write(&home.path().join("backup"), &Options::default(), SECRET).await;
    let verified = verify(&location, &key(home.path(), "1")).await;
    assert_eq!(verified, Err("invalid_request"));
}

#[tokio::test]
async fn a_large_part_is_stored_in_chunks_and_a_missing_one_is_noticed() {
    let home = tempfile::tempdir().unwrap();
    let location = write(home.path(), &Options::default(), &vec![7; CHUNK_BYTES]).await;
    fs::remove_file(home.path().join("ledger.tar.000001")).unwrap();
    let verified = verify(&location, &Encryption::default()).await;
    assert_eq!(verified, Err("damaged_backup"));
}

#[tokio::test]
async fn a_new_backup_takes_over_the_location_of_an_unfinished_one() {
    let (home, options) = (tempfile::tempdir().unwrap(), Options::default());
    let (interrupted, part) = begin(home.path(), &options, SECRET).await;
    let (second, _) = begin(home.path(), &options, SECRET).await;
    assert!(interrupted.finish(vec![part]).await.is_err());
    assert!(!home.path().join(crate::MANIFEST).exists());
    drop(second);
    let location = write(home.path(), &options, SECRET).await;
    assert_eq!(verify(&location, &Encryption::default()).await, Ok(()));
}

#[tokio::test]
async fn a_data_directory_is_not_mistaken_for_an_unfinished_backup() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("broker/identity.json");
    fs::create_dir(home.path().join("broker")).unwrap();
    fs::write(&file, "{}").unwrap();
    let begun = Writer::begin(
        home.path().to_str().unwrap(),
        Kind::Cluster,
        &Options::default(),
        Events::default(),
    )
    .await;
    assert!(matches!(begun, Err(Failure::NotEmpty(_))) && file.exists());
}

/// Writes a backup with `--keep 1` whose history is the one piece in `home/store`.
async fn write_with_history(home: &Path, leave_out: bool) -> String {
    let source = crate::Source {
        url: home.join("store").display().to_string(),
        owner: "0".repeat(32),
    };
    fs::write(home.join("store/owner"), &source.owner).unwrap();
    let options = Options {
        encryption: key(home, "1"),
        keep: NonZeroUsize::new(1),
        incremental: false,
        ..Options::default()
    };
    let to = home.join("backups").display().to_string();
    let mut writer = Writer::begin(&to, Kind::Cluster, &options, Events::default())
        .await
        .unwrap();
    let list: &[u8] = br#"{"start":0,"objects":[{"name":"a.piece","remote_end":7}]}"#;
    let shard = Bytes::from(archive(&[("streams/a/backup-history.json", list)]));
    let adding = Box::pin(writer.add(None, stream::iter([Ok(shard)])));
    let mut parts = vec![adding.await.unwrap()];
    let adding = Box::pin(writer.add_history(&mut parts, source, leave_out));
    adding.await.unwrap();
    let location = writer.location().to_owned();
    Box::pin(writer.finish(parts)).await.unwrap();
    location
}

/// Stores an object that only the brokers' key shows to be no valid piece.
fn put_piece(home: &Path, content: &[u8]) {
    let keys = Keys::parse(&"2".repeat(64)).unwrap();
    fs::create_dir_all(home.join("store")).unwrap();
    let piece = keys.seal("a.piece", content).unwrap();
    fs::write(home.join("store/a.piece"), piece).unwrap();
}

#[tokio::test]
async fn with_the_brokers_key_verify_checks_the_pieces() {
    let home = tempfile::tempdir().unwrap();
    put_piece(home.path(), b"damaged");
    let location = write_with_history(home.path(), false).await;
    let encryption = key(home.path(), "1");
    assert_eq!(verify(&location, &encryption).await, Ok(()));
    let both = format!("{}\n{}\n", "1".repeat(64), "2".repeat(64));
    fs::write(encryption.key_file.as_ref().unwrap(), both).unwrap();
    assert_eq!(verify(&location, &encryption).await, Err("damaged_backup"));
}

#[tokio::test]
async fn an_empty_location_is_not_taken_for_a_damaged_backup() {
    let home = tempfile::tempdir().unwrap();
    let opened = Backup::open(
        home.path().to_str().unwrap(),
        &Encryption::default(),
        Events::default(),
    )
    .await;
    assert!(matches!(opened, Err(Failure::NothingAt { .. })));
}

#[tokio::test]
async fn a_manifest_is_not_taken_for_a_damaged_backup() {
    let home = tempfile::tempdir().unwrap();
    let location = write(home.path(), &Options::default(), SECRET).await;
    let manifest = format!("{location}/{}", crate::MANIFEST);
    let opened = Backup::open(&manifest, &Encryption::default(), Events::default()).await;
    assert!(matches!(opened, Err(Failure::Invalid(why)) if why.ends_with(&location)));
}

#[tokio::test]
async fn the_parent_of_dated_backups_is_not_called_damaged() {
    let home = tempfile::tempdir().unwrap();
    let options = Options {
        keep: NonZeroUsize::new(1),
        ..Options::default()
    };
    let newest = write(&home.path().join("daily"), &options, SECRET).await;
    for parent in [home.path().to_owned(), home.path().join("daily")] {
        let opened = Backup::open(
            parent.to_str().unwrap(),
            &options.encryption,
            Events::default(),
        )
        .await;
        assert!(matches!(opened, Err(Failure::Invalid(why)) if why.ends_with(&newest)));
    }
    let nested = Writer::begin(&newest, Kind::Cluster, &options, Events::default()).await;
    assert!(matches!(nested, Err(Failure::NotEmpty(_))));
}

#[tokio::test]
async fn a_forgotten_keep_is_named() {
    let home = tempfile::tempdir().unwrap();
    let options = Options {
        keep: NonZeroUsize::new(1),
        ..Options::default()
    };
    write(home.path(), &options, SECRET).await;
    let location = home.path().to_str().unwrap();
    let begun = Writer::begin(
        location,
        Kind::Cluster,
        &Options::default(),
        Events::default(),
    )
    .await;
    assert!(matches!(begun, Err(Failure::NotEmpty(why)) if why.contains("add --keep N")));
}

#[tokio::test]
async fn a_mistyped_url_is_not_taken_for_a_directory() {
    for mistyped in [
        "",
        "s3:/backups/felix",
        "~/backups",
        "backups\r",
        "file:///backups",
    ] {
        let begun = Writer::begin(
            mistyped,
            Kind::Cluster,
            &Options::default(),
            Events::default(),
        )
        .await;
        assert!(matches!(begun, Err(Failure::Invalid(_))), "{mistyped}");
    }
}

#[test]
fn a_location_inside_the_history_store_is_refused() {
    let source = crate::Source {
        url: "s3://bucket/history".into(),
        owner: "owner".into(),
    };
    assert!(source.check_outside("s3://bucket/history/new").is_err());
    assert!(source.check_outside("s3://bucket/history-new").is_ok());
}

#[test]
fn the_scratch_directory_of_a_killed_backup_is_removed_and_that_of_a_running_one_is_not() {
    let room = tempfile::tempdir().unwrap();
    let running = Scratch::new(room.path()).unwrap();
    let killed = room.path().join("felix-backup-scratch-killed");
    fs::create_dir_all(killed.join("broker")).unwrap();
    drop(Scratch::new(room.path()).unwrap());
    assert!(running.path().exists() && !killed.exists());
}

#[test]
fn the_fuzz_target_gets_past_the_checksums() {
    let sound = archive(&[("file", SECRET)]);
    entry::verify_parts(&sound, b"{}").unwrap();
    let refused = entry::verify_parts(&sound, b"[]").unwrap_err().to_string();
    assert!(refused.contains("expected a map"), "{refused}");
    let list = Keys::default().fingerprint(&[0; 1024]);
    entry::verify_chunks([0, 1], &list).unwrap();
    for range in [[0, 2], [1, 0]] {
        let refused = entry::verify_chunks(range, &list).unwrap_err().to_string();
        assert!(refused.contains("the list of chunks lacks it"), "{refused}");
    }
    for input in [sound.as_slice(), b"", br#"{"a":null}"#] {
        entry::backup(input);
    }
}

#[test]
fn a_full_disk_error_names_the_directory_and_the_way_out() {
    let explain = |kind| {
        let failure = Failure::Io(std::io::Error::from(kind));
        failure.on_full_disk(Path::new("/var/lib/felix"), "use --share")
    };
    let full = explain(std::io::ErrorKind::StorageFull);
    assert_eq!(full.code(), "io_failed");
    assert!(full.to_string().contains("/var/lib/felix is full"));
    assert!(full.to_string().contains("--share"));
    let denied = explain(std::io::ErrorKind::PermissionDenied);
    assert_eq!(denied.to_string(), "permission denied");
}

#[test]
fn a_prefix_is_escaped_as_older_releases_did() {
    let escaped = crate::location::escaped("s3://bucket/caf\u{e9}/a~1 03:00");
    assert_eq!(escaped, "s3://bucket/caf%C3%A9/a%7E1 03:00");
}

#[test]
fn shares_are_of_similar_size_and_the_first_has_the_ledger() {
    let parts = [
        part("stream:t/ns/a/0", 40),
        part("stream:t/ns/a/1", 100),
        part("cache:t/ns/b/0", 50),
        part("ledger", 1),
    ];
    let division = crate::restore::share_out(&parts, 2);
    let sizes = |number| {
        let parts = division.parts_of(crate::ShareOf { number, count: 2 });
        Vec::from_iter(parts.map(|part| part.bytes))
    };
    assert_eq!(sizes(1), [100, 1]);
    assert_eq!(sizes(2), [50, 40]);
    assert_eq!(
        Vec::from_iter(division.holders.into_values()),
        [vec![2, 1], vec![2]]
    );
}

#[test]
fn an_archive_with_an_endless_name_or_a_link_is_refused() {
    let mut link = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Symlink);
    header.set_size(0);
    link.append_link(&mut header, "link", "elsewhere").unwrap();
    let name = "a".repeat(2 << 20);
    for (bad, why) in [
        (link.into_inner().unwrap(), "a link"),
        (archive(&[(&name, b"")]), "too long"),
    ] {
        let into = tempfile::tempdir().unwrap();
        let refused = crate::archive::unpack(bad.as_slice(), bad.len() as u64, into.path());
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains(why), "{refused}");
    }
}

/// Overwrites bytes, and cuts the end off.
fn damage(mut bytes: Vec<u8>, changes: &[(Index, u8)], cut: Option<Index>) -> Vec<u8> {
    for (at, byte) in changes {
        *at.get_mut(&mut bytes) = *byte;
    }
    bytes.truncate(cut.map_or(usize::MAX, |at| at.index(bytes.len())));
    bytes
}

fn changes() -> impl Strategy<Value = Vec<(Index, u8)>> {
    let byte = prop_oneof![any::<u8>(), b'0'..=b'9', Just(b'.'), Just(b'/')];
    prop::collection::vec((any::<Index>(), byte), 0..6)
}

proptest! {
    #[test]
    fn a_damaged_manifest_is_refused_or_lists_the_same_parts(
        changes in changes(), cut: Option<Index>, is_encrypted: bool,
    ) {
        let keys = if is_encrypted { Keys::parse(&"1".repeat(64)).unwrap() } else { Keys::default() };
        let mut manifest = Manifest {
            chunk_list: None,
            format: CHUNKED_PARTS,
            began_at_ms: 1,
            kind: Kind::Cluster,
            cluster: None,
            parts: vec![part("stream:t/ns/a/0", 40), part("ledger", 1)],
            history: None,
            sha256: String::new(),
        };
        manifest.sha256 = manifest.checksum();
        let text = damage(manifest.encode(&keys).unwrap(), &changes, cut);
        drop(Summary::decode(&text));
        if let Ok(found) = Manifest::decode(&text, &keys) {
            prop_assert_eq!(found.checksum(), manifest.sha256);
        }
    }

    #[test]
    fn a_damaged_chunk_never_decrypts_to_other_bytes(changes in changes(), cut: Option<Index>) {
        let keys = Keys::parse(&"1".repeat(64)).unwrap();
        let chunk = damage(keys.seal("ledger.tar", SECRET).unwrap().to_vec(), &changes, cut);
        if let Ok(found) = crate::parts::unseal(&keys, "ledger.tar", chunk.into()) {
            prop_assert_eq!(&*found, SECRET);
        }
    }

    #[test]
    fn a_damaged_archive_writes_nothing_outside_its_directory(changes in changes(), cut: Option<Index>) {
        let list = br#"{"start":0,"objects":[{"name":"a.piece","remote_end":7}]}"#;
        let long = format!("streams/{}/backup-history.json", "n".repeat(120));
        let mut bytes = archive(&[("streams/a/start", b"start"), (&long, list)]);
        // Most changes would fail at a header's checksum, so repair the first.
        let (first, rest) = changes.split_at(changes.len() / 2);
        let mut header = tar::Header::from_byte_slice(&damage(bytes[..512].to_vec(), first, None)).clone();
        header.set_cksum();
        bytes[..512].copy_from_slice(header.as_bytes());
        let (bytes, home) = (damage(bytes, rest, cut), tempfile::tempdir().unwrap());
        let into = home.path().join("into");
        fs::create_dir(&into).unwrap();
        for list in crate::archive::unpack(bytes.as_slice(), bytes.len() as u64, &into).unwrap_or_default() {
            drop(crate::archive::read_list(&into.join(list)));
        }
        prop_assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    }
}
