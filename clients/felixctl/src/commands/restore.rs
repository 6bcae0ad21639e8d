//! `restore`: verifies every batch of a backup and copies it into an empty data directory.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use felix_journal::backup::tree::{self, Contents};
use felix_journal::data_dir::{cache_log_dir, log_dir};
use felix_journal::{Disk, RealDisk};
use felix_model::{CacheId, Incarnation, ShardIndex, StreamId};
use serde_json::json;

use super::App;
use super::backup::{BROKER, CONTROLPLANE, FORMAT, MANIFEST, Manifest, Shard, is_empty};
use crate::cli::Restore;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};
use crate::parse::{show_size, show_time};
use crate::progress::{self, Unit};

pub(super) fn run(app: &App, restore: &Restore) -> Result<(), Failure> {
    let manifest = manifest(&restore.from)?;
    must_be_empty(&restore.data_dir)?;
    // Copy into a scratch directory, and move it into place only after everything is verified. A dry run skips the
    // move.
    let scratch = scratch(&restore.data_dir)?;
    must_be_empty(&scratch)?;
    // Make the directory private, because it will hold private keys.
    let mut private = fs::DirBuilder::new();
    let created = private.recursive(true).mode(0o700);
    let created = created.create(scratch.join(CONTROLPLANE));
    created.map_err(|error| Failure::failed(format!("{}: {error}", scratch.display())))?;
    let done = read(&restore.from, &manifest, Some(&scratch))
        .map_err(|failure| failure.with_hint("nothing was restored"))
        .and_then(|contents| {
            if !restore.dry_run {
                move_into_place(&scratch, &restore.data_dir)?;
            }
            Ok(contents)
        });
    if restore.dry_run || done.is_err() {
        remove(&scratch)?;
    }
    show(app, restore, &manifest, &done?)
}

fn manifest(from: &Path) -> Result<Manifest, Failure> {
    let file = from.join(MANIFEST);
    let text = fs::read(&file).map_err(|error| {
        let missing = error.kind() == io::ErrorKind::NotFound;
        let exit = if missing {
            Exit::NotFound
        } else {
            Exit::Failed
        };
        Failure::new(exit, format!("{}: {error}", file.display()))
            .with_hint("a backup without this file is incomplete; for a backup of a cluster, use `felixctl cluster restore`")
    })?;
    let manifest: Manifest = serde_json::from_slice(&text)
        .map_err(|error| Failure::failed(format!("{} is damaged: {error}", file.display())))?;
    if manifest.format != FORMAT {
        return Err(Failure::failed(format!(
            "the backup has format {}, this felixctl reads format {FORMAT}",
            manifest.format
        ))
        .with_hint("use the felixctl of the version that wrote it, or a newer one"));
    }
    Ok(manifest)
}

/// Reads a whole backup and compares it with its manifest. With `restore_to`, it also copies the backup there.
pub(super) fn read(
    from: &Path,
    manifest: &Manifest,
    restore_to: Option<&Path>,
) -> Result<Contents, Failure> {
    let shards = &manifest.broker.shards;
    let bytes = shards.iter().map(|shard| shard.bytes).sum();
    let bar = progress::bar("reading the backup", Some(bytes), Unit::Bytes);
    let progress = |bytes| bar.inc(bytes);
    let found = tree::read(from, &[BROKER, CONTROLPLANE], restore_to, &progress);
    bar.finish_and_clear();
    let found = found.map_err(|refused| Failure::failed(refused.to_string()))?;

    let mut expected = manifest.contents.clone();
    // Expect a log only for shards that have records. An empty shard may have no files in the backup.
    for shard in shards.iter().filter(|shard| shard.start < shard.end) {
        let log = log_of(shard).ok_or_else(|| {
            let name = &shard.stream;
            Failure::failed(format!(
                "{MANIFEST} is damaged: {name:?} is not a stream or a cache"
            ))
        })?;
        expected.logs.insert(log, (shard.start, shard.end));
    }
    let ledger = Path::new(CONTROLPLANE).join("ledger");
    expected
        .logs
        .insert(ledger, (0, manifest.controlplane.revision));
    match found.first_difference(&expected) {
        None => Ok(found),
        Some(path) => Err(Failure::failed(format!(
            "{} is missing or damaged: it does not match {MANIFEST}",
            from.join(path).display()
        ))),
    }
}

/// The path of a shard's log in a backup.
fn log_of(shard: &Shard) -> Option<PathBuf> {
    let cache = shard.stream.strip_prefix("cache ");
    let (tenant, rest) = cache.unwrap_or(&shard.stream).split_once('/')?;
    let (namespace, name) = rest.split_once('/')?;
    let (incarnation, index) = (Incarnation(shard.incarnation), ShardIndex(shard.shard));
    let root = Path::new(BROKER);
    Some(if cache.is_some() {
        let cache = CacheId::new(tenant, namespace, name).ok()?;
        cache_log_dir(root, &cache, incarnation, index)
    } else {
        let stream = StreamId::on_disk(tenant, namespace, name).ok()?;
        log_dir(root, &stream, incarnation, index)
    })
}

fn must_be_empty(directory: &Path) -> Result<(), Failure> {
    match is_empty(directory) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::new(
            Exit::Conflict,
            format!("{} is not empty", directory.display()),
        )
        .with_hint("a restore never overwrites; name a new directory")),
        Err(error) => Err(Failure::failed(format!("{}: {error}", directory.display()))),
    }
}

/// Returns the scratch directory for a restore. If the data directory exists, the scratch directory goes inside it. The
/// data directory may be a mounted volume, and a rename cannot cross file systems.
fn scratch(data_dir: &Path) -> Result<PathBuf, Failure> {
    let data_dir = std::path::absolute(data_dir)?;
    if data_dir.exists() {
        return Ok(data_dir.join(".restoring"));
    }
    match data_dir.file_name() {
        Some(name) => Ok(data_dir.with_file_name(format!(".{}.restoring", name.to_string_lossy()))),
        None => Err(Failure::usage(format!(
            "{} has no name",
            data_dir.display()
        ))),
    }
}

fn move_into_place(scratch: &Path, data_dir: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::failed(format!("{}: {error}", data_dir.display()));
    if data_dir.exists() {
        for part in [BROKER, CONTROLPLANE] {
            fs::rename(scratch.join(part), data_dir.join(part)).map_err(failed)?;
        }
        fs::remove_dir(scratch).map_err(failed)?;
    } else {
        fs::rename(scratch, data_dir).map_err(failed)?;
    }
    match scratch.parent() {
        Some(parent) => RealDisk.sync_dir(parent).map_err(failed),
        None => Ok(()),
    }
}

fn remove(scratch: &Path) -> Result<(), Failure> {
    match fs::remove_dir_all(scratch) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Failure::failed(format!("{}: {error}", scratch.display())))
        }
        _ => Ok(()),
    }
}

fn show(
    app: &App,
    restore: &Restore,
    manifest: &Manifest,
    contents: &Contents,
) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[
        Field::plain("directory"),
        Field::plain("taken_at"),
        Field::plain("logs"),
        Field::plain("records"),
        Field::shown("bytes", |value| {
            value.as_u64().map_or_else(|| "-".into(), show_size)
        }),
        Field::plain("restored"),
    ];
    let report = json!({
        "directory": if restore.dry_run { &restore.from } else { &restore.data_dir },
        "taken_at": show_time(manifest.taken_at_ms),
        "logs": contents.logs.len(),
        "records": manifest.broker.records(),
        "bytes": contents.bytes,
        "restored": !restore.dry_run,
    });
    Ok(app
        .output
        .report(&Report::one("felixctl.restore/1", FIELDS, &report))?)
}
