//! Restores the backups that earlier releases took of a single node.
//!
//! Such a backup is a copy of the node's data directory, with a manifest. If it needed a key, a store or history, that
//! copy is packed into the one archive of a [`Backup`].

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use felix_backup::{Backup, Kind, ShareOf, Summary, TREE_MANIFEST as MANIFEST};
use felix_journal::backup::tree::{self, Contents};
use felix_journal::data_dir::{cache_log_dir, log_dir};
use felix_journal::{Disk, RealDisk};
use felix_model::{CacheId, Incarnation, ShardIndex, StreamId};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cli::Restore;
use crate::commands::App;
use crate::exit::{Exit, Failure};
use crate::output::{row, show_bytes};
use crate::parse::{show_size, show_time};
use crate::progress::{self, Unit};

/// The last version of the layout. Version 1 is the same, but has no transactions and no history.
const FORMAT: u32 = 2;
const MANIFEST_BYTES_MAX: u64 = 64 << 20;
/// The servers' subdirectories, in a backup and in a data directory.
const BROKER: &str = "broker";
const CONTROLPLANE: &str = "controlplane";

#[derive(Deserialize)]
struct Manifest {
    format: u32,
    /// When the backup was completed, in Unix milliseconds.
    taken_at_ms: i64,
    broker: Shards,
    controlplane: Catalogue,
    /// The logs and files that were found when the backup was verified. The oldest backups lack this list.
    #[serde(default)]
    contents: Contents,
}

#[derive(Deserialize)]
struct Shards {
    shards: Vec<ShardCopied>,
}

/// The copy of a shard's data log.
#[derive(Debug, Deserialize, Serialize)]
struct ShardCopied {
    /// `tenant/namespace/stream`, or `cache tenant/namespace/cache`.
    stream: String,
    incarnation: u64,
    shard: u32,
    start: u64,
    /// The first offset that is not in the copy.
    end: u64,
    bytes: u64,
}

impl Shards {
    /// The total number of records in streams and caches.
    fn records(&self) -> u64 {
        let lengths = self.shards.iter().map(|it| it.end.saturating_sub(it.start));
        lengths.fold(0, u64::saturating_add)
    }

    /// The total size of the logs.
    fn bytes(&self) -> u64 {
        let sizes = self.shards.iter().map(|it| it.bytes);
        sizes.fold(0, u64::saturating_add)
    }
}

#[derive(Deserialize)]
struct Catalogue {
    revision: u64,
}

/// Restores the `packed` backup, or else the plain copy that the command names.
pub(super) async fn restore(
    app: &App,
    restore: &Restore,
    packed: Option<Backup>,
) -> Result<(), Failure> {
    if packed.is_none() {
        manifest(Path::new(&restore.from))?;
        if restore.history.history_store.is_some() {
            let why = "this backup has no history store; leave out --history-store";
            return Err(Failure::usage(why));
        }
    }
    restore.history.check_apart_from(&restore.data_dir)?;
    // Copy into a scratch directory, and move it into place only after everything is verified. A dry run skips the
    // move.
    let scratch = scratch(&restore.data_dir)?;
    // A running restore locks its scratch directory, so an unlocked one belongs to a restore that was killed.
    if let Ok(earlier) = fs::File::open(&scratch)
        && earlier.try_lock().is_ok()
    {
        remove(&scratch)?;
    }
    must_be_empty(&restore.data_dir)?;
    must_be_empty(&scratch)?;
    // Make the directory private, because it will hold private keys.
    let mut private = fs::DirBuilder::new();
    let created = private.recursive(true).mode(0o700);
    let created = created.create(scratch.join(CONTROLPLANE));
    created.map_err(|error| Failure::failed(format!("{}: {error}", scratch.display())))?;
    let lock = fs::File::open(&scratch)?;
    // If the file system cannot lock it, no other restore can lock and remove it either.
    let _ = lock.try_lock();
    let done = Box::pin(restore_into(&scratch, restore, packed.as_ref())).await;
    let expiries = (restore.dry_run && done.is_ok()).then(|| felix_backup::node_expiries(&scratch));
    if restore.dry_run || done.is_err() {
        remove(&scratch)?;
    }
    let Restored {
        manifest,
        contents,
        warnings,
    } = done?;
    show(app, restore, &manifest, &contents, &warnings)?;
    app.output
        .say("jobs that were finished after the backup will run again; to check them first, keep the workers stopped")?;
    match expiries {
        Some(Ok(all)) => all
            .iter()
            .try_for_each(|it| app.output.say(&it.to_string()))?,
        Some(Err(error)) => app
            .output
            .warn(&format!("cannot tell what retention would remove: {error}")),
        None => {}
    }
    if let Some(line) = packed.and_then(|backup| describe_history(restore, &backup)) {
        app.output.say(&line)?;
    }
    Ok(())
}

struct Restored {
    manifest: Manifest,
    contents: Contents,
    /// The warnings of a dry run.
    warnings: Vec<String>,
}

async fn restore_into(
    scratch: &Path,
    restore: &Restore,
    packed: Option<&Backup>,
) -> Result<Restored, Failure> {
    let unpacked = match packed {
        Some(backup) => Some(backup.unpack(Kind::Node, scratch).await?),
        None => None,
    };
    let from = unpacked
        .as_ref()
        .map_or_else(|| Path::new(&restore.from), |it| it.path());
    let manifest = manifest(from)?;
    let contents = read(from, &manifest, Some(scratch))
        .map_err(|failure| failure.with_hint("nothing was restored"))?;
    drop(unpacked);
    let mut warnings = Vec::new();
    let mut plan = None;
    match packed {
        Some(backup) if restore.dry_run => {
            let obstacles = backup
                .dry_run(
                    Kind::Node,
                    &restore.data_dir,
                    ShareOf::ALL,
                    &restore.history,
                )
                .await?;
            warnings = obstacles.iter().map(ToString::to_string).collect();
        }
        Some(backup) => {
            let restoring =
                backup.restore_history(scratch, contents.files.keys(), &restore.history);
            plan = restoring.await?;
        }
        None => {}
    }
    if !restore.dry_run {
        felix_backup::skip_ahead(&scratch.join(BROKER))?;
        // Even an empty plan tells the control plane that it was restored.
        felix_backup::write_plan(&scratch.join(CONTROLPLANE), &plan.unwrap_or_default())?;
        move_into_place(scratch, &restore.data_dir)?;
    }
    Ok(Restored {
        manifest,
        contents,
        warnings,
    })
}

/// Reads a plain copy, and checks it.
pub(super) fn verify(from: &Path) -> Result<Summary, Failure> {
    let manifest = manifest(from)?;
    Ok(Summary {
        kind: Kind::Node,
        cluster: None,
        began_at_ms: manifest.taken_at_ms.cast_unsigned(),
        bytes: read(from, &manifest, None)?.bytes,
        key: None,
        pieces_left_out: 0,
        chunk_list: None,
    })
}

fn manifest(from: &Path) -> Result<Manifest, Failure> {
    let file = from.join(MANIFEST);
    if fs::metadata(&file).is_ok_and(|it| it.len() > MANIFEST_BYTES_MAX) {
        let why = format!("{} is damaged: it is larger than 64 MiB", file.display());
        return Err(Failure::failed(why));
    }
    let text = fs::read(&file).map_err(|error| {
        let missing = error.kind() == io::ErrorKind::NotFound;
        let exit = if missing {
            Exit::NotFound
        } else {
            Exit::Failed
        };
        if missing && !from.exists() {
            return Failure::new(exit, format!("{} does not exist", from.display()));
        }
        if missing && from.join(felix_backup::UNFINISHED).exists() {
            return Failure::new(exit, format!("{} is incomplete", from.display()))
                .with_hint("the backup is still running, or was interrupted; take it again, or use an older one");
        }
        // Only the plain copy of a data directory has these subdirectories. Other backups have another manifest.
        let is_packed = missing && !from.join(BROKER).exists() && !from.join(CONTROLPLANE).exists();
        let name = if is_packed { felix_backup::MANIFEST } else { MANIFEST };
        Failure::new(exit, format!("{}: {error}", from.join(name).display()))
            .with_hint("a backup without this file is incomplete; `felixctl backup ls` shows the backups in a directory")
    })?;
    let manifest: Manifest = serde_json::from_slice(&text)
        .map_err(|error| Failure::failed(format!("{} is damaged: {error}", file.display())))?;
    if !(1..=FORMAT).contains(&manifest.format) {
        return Err(Failure::failed(format!(
            "the backup has format {}, this felixctl reads formats up to {FORMAT}",
            manifest.format
        ))
        .with_hint("use the felixctl of the version that wrote it, or a newer one"));
    }
    Ok(manifest)
}

/// Reads a whole backup and compares it with its manifest. With `restore_to`, it also copies the backup there.
fn read(from: &Path, manifest: &Manifest, restore_to: Option<&Path>) -> Result<Contents, Failure> {
    let shards = &manifest.broker.shards;
    let bytes = manifest.broker.bytes();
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
fn log_of(shard: &ShardCopied) -> Option<PathBuf> {
    let cache = shard.stream.strip_prefix("cache ");
    let (tenant, rest) = cache.unwrap_or(&shard.stream).split_once('/')?;
    let (namespace, name) = rest.split_once('/')?;
    let incarnation = Incarnation(shard.incarnation);
    let index = ShardIndex(shard.shard);
    let root = Path::new(BROKER);
    Some(if cache.is_some() {
        let cache = CacheId::new(tenant, namespace, name).ok()?;
        cache_log_dir(root, &cache, incarnation, index)
    } else {
        let stream = StreamId::on_disk(tenant, namespace, name).ok()?;
        log_dir(root, &stream, incarnation, index)
    })
}

/// Whether a directory is missing or empty, ignoring `lost+found`.
fn is_empty(directory: &Path) -> io::Result<bool> {
    match fs::read_dir(directory) {
        Ok(mut entries) => Ok(entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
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
        return Ok(data_dir.join(felix_backup::NODE_SCRATCH));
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

fn count(items: &Value) -> String {
    items.as_array().map_or(0, Vec::len).to_string()
}

fn show(
    app: &App,
    restore: &Restore,
    manifest: &Manifest,
    contents: &Contents,
    warnings: &[String],
) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            directory: &'a Path,
            taken_at: String,
            logs: usize,
            records: u64,
            bytes: u64 => format(show_bytes),
            restored: bool,
            // Their text is already on standard error.
            warnings: &'a [String] => format(count),
        }
    }
    let report = Row {
        directory: match restore.dry_run {
            true => Path::new(&restore.from),
            false => &restore.data_dir,
        },
        taken_at: show_time(manifest.taken_at_ms),
        logs: contents.logs.len(),
        records: manifest.broker.records(),
        bytes: contents.bytes,
        restored: !restore.dry_run,
        warnings,
    };
    Ok(app.output.one("felixctl.restore/1", &report)?)
}

/// Says how much history the backup holds, and where it went. `None` if it has no history store.
fn describe_history(restore: &Restore, backup: &Backup) -> Option<String> {
    let size = show_size(backup.history_bytes()?);
    let mut line = format!(
        "these figures count only the node's disk; the backup also holds {size} of history"
    );
    if let Some(store) = &restore.history.history_store
        && !restore.dry_run
    {
        line += &format!(", which is now in {store}");
        if backup.summary().pieces_left_out > 0 {
            line += ", together with any older pieces that the old store still had";
        }
    }
    Some(line)
}

#[cfg(test)]
mod tests {
    use std::path::Component;

    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    /// Names of streams and caches, with empty parts, dots and parts near the length limit.
    const NAMES: &str = "(cache )?(a|[.]{1,2}|)(/(a|[.]{1,2}|[aé]{199,251}|)){1,3}|(cache )?a/b/c";

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn no_manifest_causes_a_panic_or_names_a_log_outside_the_backup(
            format in 0..=FORMAT + 1,
            taken_at_ms in any::<i64>(),
            shards in prop::collection::vec((NAMES, any::<(u64, u64, u64, u64)>(), any::<u32>()), 0..4),
        ) {
            let shards = shards.into_iter().map(|(stream, (incarnation, start, end, bytes), shard)| {
                ShardCopied { stream, incarnation, shard, start, end, bytes }
            });
            let shards: Vec<ShardCopied> = shards.collect();
            let text = json!({
                "format": format,
                "taken_at_ms": taken_at_ms,
                "broker": { "node_id": "dev", "shards": shards },
                "controlplane": { "revision": 1 },
            });
            let backup = tempfile::tempdir().unwrap();
            fs::write(backup.path().join(MANIFEST), text.to_string()).unwrap();
            for folder in [BROKER, CONTROLPLANE] {
                fs::create_dir(backup.path().join(folder)).unwrap();
            }

            let parsed = manifest(backup.path());
            prop_assert_eq!(parsed.is_ok(), (1..=FORMAT).contains(&format));
            if let Ok(parsed) = parsed {
                // The directory has none of the logs that the manifest lists.
                prop_assert!(read(backup.path(), &parsed, None).is_err());
                prop_assert!(!show_time(parsed.taken_at_ms).is_empty());
                let has_records = shards.iter().any(|it| it.start < it.end);
                prop_assert_eq!(parsed.broker.records() > 0, has_records);
            }
            for log in shards.iter().filter_map(log_of) {
                let is_plain = log.components().all(|it| matches!(it, Component::Normal(_)));
                prop_assert!(is_plain && log.starts_with(BROKER), "{}", log.display());
            }
        }
    }
}
