//! Opens the places where backups are kept: directories, and prefixes in object stores. It lists the backups there,
//! and removes them.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use felix_model::Location;
use felix_store::{BACKUP_PATIENCE, ErrorKind, Keys, Store};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;

use crate::manifest::{Kind, MANIFEST, MANIFEST_BYTES_MAX, Summary, TREE_MANIFEST, is_part};
use crate::{Events, Failure, Notice, ledger_file};

/// The object that marks an unfinished backup. It holds the id of the run that writes it. Only a location with
/// this mark is ever cleared, because a node's backup looks like a data directory.
pub const UNFINISHED: &str = "unfinished";
/// The contents of the [`UNFINISHED`] mark while a backup is being deleted.
const DELETED: &[u8] = b"deleted";
/// The subdirectory for temporary files.
pub(crate) const SCRATCH: &str = "scratch";
/// The subdirectories that a backup may have.
const FOLDERS: [&str; 3] = [SCRATCH, "broker", "controlplane"];
/// The first word of a self-contained backup's dated name.
const FULL: &str = "felix";
/// The first word of an incremental backup's name. Older releases' `--keep` leaves such names alone.
pub(crate) const INCREMENTAL: &str = "incremental";
pub(crate) const DELETIONS_AT_ONCE: usize = 16;
/// How long a listing retries. Unlike a transfer, it has no work to lose.
const LIST_PATIENCE: Duration = Duration::from_secs(10);

/// The key of a backup.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Encryption {
    /// The backup's key, from `openssl rand -hex 32`; of several lines, the first encrypts and all decrypt
    #[arg(
        long,
        env = "FELIX_BACKUP_KEY_FILE",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub key_file: Option<PathBuf>,
}

/// The options for writing a backup.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// Its key.
    #[command(flatten)]
    pub encryption: Encryption,
    /// Write a dated backup below the location, and once it is verified delete all but the newest N there
    #[arg(long, value_name = "N", value_parser = number_to_keep)]
    pub keep: Option<NonZeroUsize>,
    /// Write a dated backup that shares its data with the other incremental backups there, and upload only what they lack
    #[arg(long)]
    pub incremental: bool,
    /// Write to a bucket without a key, although anyone who can read the backup can then sign tokens for every tenant
    #[arg(long)]
    pub unencrypted: bool,
}

fn number_to_keep(text: &str) -> Result<NonZeroUsize, &'static str> {
    text.parse()
        .map_err(|_| "give the number of backups to keep, which is at least 1")
}

impl Encryption {
    pub(crate) fn keys(&self) -> Result<Keys, Failure> {
        let keys = self.key_file.as_deref().map(Keys::load).transpose()?;
        Ok(keys.unwrap_or_default())
    }
}

impl Options {
    /// Whether a backup to this location is an unencrypted local copy that is never deleted.
    #[must_use]
    pub fn is_plain(&self, location: &str) -> bool {
        self.encryption.key_file.is_none() && !self.is_dated() && directory(location).is_some()
    }

    /// The keys for a new backup. It holds the tenants' signing keys, so only a directory takes it unencrypted by default.
    pub(crate) fn keys_for(&self, location: &str) -> Result<Keys, Failure> {
        let refused = |why: &str| Err(Failure::Invalid(why.into()));
        match (&self.encryption.key_file, self.unencrypted) {
            (Some(_), true) => refused("give either a key file or --unencrypted"),
            (None, false) if directory(location).is_none() => refused(
                "a backup holds every tenant's signing key, so one in a bucket must be encrypted; give --key-file \
                 with a key from `openssl rand -hex 32`, or else --unencrypted",
            ),
            _ => self.encryption.keys(),
        }
    }

    /// Whether the backup gets a dated name below its location.
    #[must_use]
    pub const fn is_dated(&self) -> bool {
        self.keep.is_some() || self.incremental
    }

    /// The name of a dated backup. The names of one series sort by time.
    pub(crate) fn dated_name(&self, unix_ms: u64) -> String {
        dated_name(if self.incremental { INCREMENTAL } else { FULL }, unix_ms)
    }
}

/// A backup that [`list`] found.
#[derive(Debug)]
pub struct ListedBackup {
    pub location: String,
    pub summary: Result<Summary, Undescribed>,
}

/// Why a [`ListedBackup`] backup has no description.
#[derive(Debug, thiserror::Error)]
pub enum Undescribed {
    /// It is still being written, or was interrupted.
    #[error("unfinished")]
    Unfinished,
    #[error("it is not a backup")]
    NotABackup,
    /// The manifest is damaged or archived, or a newer release wrote it.
    #[error("{}", .0.cause())]
    Manifest(Failure),
    /// The manifest of a data directory's plain copy is damaged.
    #[error("{TREE_MANIFEST} is damaged: {0}")]
    TreeManifest(serde_json::Error),
    /// The header of a ledger's file is damaged.
    #[error("its header is damaged: {0}")]
    LedgerHeader(serde_json::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Lists the backup at a location, or else those directly below it and the dated ones in its folders, sorted by name.
///
/// # Errors
/// The store fails.
pub async fn list(location: &str, events: &Events) -> Result<Vec<ListedBackup>, Failure> {
    if let Some(path) = directory(location).filter(|path| path.is_file()) {
        let summary = ledger_file::describe(path)?;
        let summary = summary.unwrap_or(Err(Undescribed::NotABackup));
        let location = location.to_owned();
        return Ok(vec![ListedBackup { location, summary }]);
    }
    let mut found = Box::pin(list_exactly(location, events)).await?;
    if let Some(older) = older_location(location) {
        found.extend(Box::pin(list_exactly(&older, events)).await?);
    }
    found.sort_by(|one, other| one.location.cmp(&other.location));
    Ok(found)
}

async fn list_exactly(location: &str, events: &Events) -> Result<Vec<ListedBackup>, Failure> {
    let store = open(location, events)?.with_patience(LIST_PATIENCE);
    if let Some(summary) = describe(&store).await? {
        let location = location.to_owned();
        return Ok(vec![ListedBackup { location, summary }]);
    }
    let mut found = Vec::new();
    for name in &store.folders("").await? {
        let child = store.child(name);
        let location = below(location, name);
        if let Some(summary) = describe(&child).await? {
            found.push(ListedBackup { location, summary });
            continue;
        }
        for name in &child.folders("").await? {
            if is_dated(name)
                && let Some(summary) = describe(&child.child(name)).await?
            {
                let location = below(&location, name);
                found.push(ListedBackup { location, summary });
            }
        }
    }
    let entries = directory(location).map(std::fs::read_dir).transpose()?;
    for entry in entries.into_iter().flatten() {
        let path = entry?.path();
        if path.is_file() {
            let summary = ledger_file::describe(&path);
            let summary = summary.unwrap_or_else(|error| Some(Err(error.into())));
            let location = path.display().to_string();
            found.extend(summary.map(|summary| ListedBackup { location, summary }));
        }
    }
    Ok(found)
}

/// Explains why a location is not a backup, if it is the parent of some, as one that was given to `--keep` is.
///
/// # Errors
/// [`Failure::Invalid`], which names the newest backup below it.
pub async fn refuse_parent(location: &str, events: &Events) -> Result<(), Failure> {
    // The caller reports its own failure if the location cannot be listed.
    let found = Box::pin(list(location, events)).await.unwrap_or_default();
    let complete = found
        .into_iter()
        .filter_map(|it| Some((it.summary.ok()?.began_at_ms, it.location)));
    match complete.max() {
        Some((_, newest)) if newest != location => Err(Failure::Invalid(format!(
            "{location} is not a backup, but holds backups; name one of them, such as the newest: {newest}"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Refuses one file of a backup, which would otherwise be reported as a damaged backup.
///
/// # Errors
/// [`Failure::Invalid`], which names the backup.
pub fn refuse_part(location: &str) -> Result<(), Failure> {
    let (parent, name) = location.rsplit_once('/').unwrap_or((".", location));
    let is_named_so = name == MANIFEST || name == TREE_MANIFEST || is_part(name);
    let is_refused = match directory(location) {
        Some(path) => is_named_so && path.is_file() && ledger_file::describe(path)?.is_none(),
        None => name == MANIFEST,
    };
    if is_refused {
        return Err(Failure::Invalid(format!(
            "{location} is only one file of a backup; name the backup's directory, {parent}"
        )));
    }
    Ok(())
}

pub(crate) async fn describe(
    store: &Store,
) -> Result<Option<Result<Summary, Undescribed>>, Failure> {
    #[derive(Deserialize)]
    struct Tree {
        taken_at_ms: u64,
        #[serde(default)]
        contents: felix_journal::backup::tree::Contents,
    }
    let manifest = match find(store, MANIFEST).await {
        Err(Failure::Store(error)) if error.kind() == ErrorKind::Archived => {
            return Ok(Some(Err(Undescribed::Manifest(error.into()))));
        }
        found => found?,
    };
    let summary = if let Some(text) = manifest {
        Summary::decode(&text).map_err(Undescribed::Manifest)
    } else if let Some(text) = find(store, TREE_MANIFEST).await? {
        let tree = serde_json::from_slice::<Tree>(&text);
        let tree = tree.map_err(Undescribed::TreeManifest);
        tree.map(|tree| Summary {
            kind: Kind::Node,
            cluster: None,
            began_at_ms: tree.taken_at_ms,
            bytes: tree.contents.bytes,
            key: None,
            pieces_left_out: 0,
            chunk_list: None,
        })
    } else if find(store, UNFINISHED).await?.is_some() {
        Err(Undescribed::Unfinished)
    } else {
        return Ok(None);
    };
    Ok(Some(summary))
}

/// Reads a manifest or a mark, if it exists.
pub(crate) async fn find(store: &Store, name: &str) -> Result<Option<Bytes>, Failure> {
    match store.get(name, MANIFEST_BYTES_MAX).await {
        Err(error) if error.kind() == ErrorKind::Missing => Ok(None),
        found => Ok(Some(found?)),
    }
}

pub(crate) fn open(location: &str, events: &Events) -> Result<Store, Failure> {
    Ok(patient(Store::open_backup(&absolute(location)?)?, events))
}

/// Like [`open`], for a history store. The settings that are only for backups do not apply to it.
pub(crate) fn open_history(location: &str, events: &Events) -> Result<Store, Failure> {
    Ok(patient(Store::open(&absolute(location)?)?, events))
}

/// Makes a store wait out long failures, and report them.
fn patient(store: Store, events: &Events) -> Store {
    let events = events.clone();
    store
        .with_patience(BACKUP_PATIENCE)
        .with_delay_report(move |location, error| {
            events.notify(Notice::StoreDelayed { location, error })
        })
}

/// Like [`open`], but also finds a backup that release 74363e14 wrote under an escaped prefix.
pub(crate) async fn open_backup(location: &str, events: &Events) -> Result<Store, Failure> {
    let store = open(location, events)?;
    if let Some(older) = older_location(location)
        && find(&store, MANIFEST).await?.is_none()
    {
        return open(&older, events);
    }
    Ok(store)
}

/// The prefix that release 74363e14 used for this location, if that differs.
fn older_location(location: &str) -> Option<String> {
    let older = escaped(location);
    (location.starts_with("s3://") && older != location).then_some(older)
}

/// Percent-encodes the bytes that `object_store` does when it makes a path from text.
pub(crate) fn escaped(location: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii() && !b"\\{^}%`]\">[~<#|*?".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    location.bytes().map(escape).collect()
}

/// Like [`open`], but makes a missing directory, which only this user can read.
pub(crate) fn create(location: &str, events: &Events) -> Result<Store, Failure> {
    Ok(patient(Store::create_backup(&absolute(location)?)?, events))
}

pub(crate) fn absolute(location: &str) -> Result<String, Failure> {
    match Location::parse(location)?.directory() {
        Some(path) => Ok(std::path::absolute(path)?.display().to_string()),
        None => Ok(location.to_owned()),
    }
}

/// The location that directly holds this one.
pub(crate) fn parent(location: &str) -> Result<String, Failure> {
    let place = resolved(absolute(location)?).display().to_string();
    let parent = place.trim_end_matches('/').rsplit_once('/');
    Ok(format!("{}/", parent.map_or("", |(parent, _)| parent)))
}

/// Follows the symbolic links in an absolute path, so that locations can be compared. A URL stays as it is.
pub(crate) fn resolved(location: impl AsRef<Path>) -> PathBuf {
    let path = location.as_ref();
    let mut ancestors = path.ancestors().filter(|it| it.is_absolute());
    let found =
        ancestors.find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)));
    found.unwrap_or_else(|| path.to_owned())
}

pub(crate) fn directory(location: &str) -> Option<&Path> {
    Location::parse(location).ok()?.directory()
}

pub(crate) fn below(location: &str, name: &str) -> String {
    format!("{}/{name}", location.trim_end_matches('/'))
}

/// The prefix of a run's id, which names the kind of backup.
pub(crate) fn id_prefix(kind: Kind) -> String {
    format!("{kind:?} ")
}

pub(crate) fn is_dated(name: &str) -> bool {
    series_of(name).is_some()
}

pub(crate) fn dated_name(series: &str, unix_ms: u64) -> String {
    let time = felix_process::show_time(unix_ms.cast_signed());
    format!("{series}-{}", time.replace(':', "-"))
}

/// [`FULL`] or [`INCREMENTAL`], if this is a dated name.
pub(crate) fn series_of(name: &str) -> Option<&str> {
    let (series, date) = name.split_once('-')?;
    let is_date = date.replace(|it: char| it.is_ascii_digit(), "0") == "0000-00-00T00-00-00.000Z";
    (is_date && [FULL, INCREMENTAL].contains(&series)).then_some(series)
}

/// The dated names below a location, oldest first.
pub(crate) async fn dated_names(parent: &Store) -> Result<Vec<String>, Failure> {
    let mut names = parent.folders("").await?;
    names.retain(|name| is_dated(name));
    names.sort_by_cached_key(|name| name.split_once('-').map(|(_, date)| date.to_owned()));
    Ok(names)
}

/// Whether this is a directory in which no backup runs, because a running backup locks its directory.
pub(crate) fn is_unlocked(location: &str) -> bool {
    directory(location).is_some_and(|path| match std::fs::File::open(path) {
        Ok(lock) => lock.try_lock().is_ok(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    })
}

/// Claims a location for the run `id`, and empties it. The location must be empty or hold an unfinished backup. Returns
/// the result of [`clear`].
pub(crate) async fn claim(store: &Store, location: &str, id: &str) -> Result<usize, Failure> {
    let objects = store.list("").await?;
    let whole = objects.iter().filter(|object| !object.is_unfinished);
    let names: Vec<&str> = whole.map(|object| object.name.as_str()).collect();
    let is_unfinished =
        names.contains(&UNFINISHED) && names.iter().all(|it| *it == UNFINISHED || is_content(it));
    if !names.is_empty() && !is_unfinished {
        let mut folders = names.iter().filter_map(|name| name.split('/').next());
        let advice = match folders.any(is_dated) {
            true => "add --keep N to write another dated backup there",
            false => "name a new location, in which --keep can hold several backups",
        };
        return Err(Failure::NotEmpty(format!(
            "{location} is not empty; {advice}"
        )));
    }
    store.put(UNFINISHED, id.to_owned().into()).await?;
    clear(store, location).await
}

fn is_content(name: &str) -> bool {
    let folder = name.split_once('/').map(|(folder, _)| folder);
    is_part(name) || folder.is_some_and(|folder| FOLDERS.contains(&folder))
}

/// Deletes what a backup wrote, except its manifest and its mark. Returns a number above those of the deleted parts,
/// or 0 if there were none. A repeated DELETE can arrive late, so their names must not be used again.
pub(crate) async fn clear(store: &Store, location: &str) -> Result<usize, Failure> {
    for folder in FOLDERS {
        if let Some(path) = directory(location).map(|root| root.join(folder))
            && path.is_dir()
        {
            std::fs::remove_dir_all(path)?;
        }
    }
    let mut objects = store.list("").await?;
    objects.retain(|it| is_part(&it.name) || (it.is_unfinished && it.name == MANIFEST));
    let number = |name: &str| name.split(['-', '.']).nth(1)?.parse::<u32>().ok();
    let numbers = objects
        .iter()
        .map(|it| number(&it.name).unwrap_or(0) as usize + 1);
    let next = numbers.max().unwrap_or(0);
    let deletions = stream::iter(objects).map(|it| async move { store.delete(&it.name).await });
    // One locked object must not keep the others there.
    let outcomes: Vec<_> = deletions
        .buffer_unordered(DELETIONS_AT_ONCE)
        .collect()
        .await;
    outcomes.into_iter().collect::<Result<(), _>>()?;
    Ok(next)
}

/// Deletes an unfinished backup, unless it is of another kind. That one has its own schedule, and may still be running.
pub(crate) async fn delete_unfinished(
    store: &Store,
    location: &str,
    kind: Kind,
) -> Result<(), Failure> {
    let mark = find(store, UNFINISHED).await?.unwrap_or_default();
    if mark.starts_with(DELETED) || mark.starts_with(id_prefix(kind).as_bytes()) {
        match delete(store, location).await {
            // A full disk has no room for the new mark.
            Err(Failure::Store(error)) if error.kind() == ErrorKind::Denied => {
                clear(store, location).await?;
                delete(store, location).await?;
            }
            deleted => deleted?,
        }
    }
    Ok(())
}

/// Deletes a backup. If that is interrupted, the rest looks like an unfinished backup, and the next run removes it.
pub(crate) async fn delete(store: &Store, location: &str) -> Result<(), Failure> {
    store.put(UNFINISHED, Bytes::from_static(DELETED)).await?;
    store.delete(MANIFEST).await?;
    clear(store, location).await?;
    store.delete(UNFINISHED).await?;
    if let Some(path) = directory(location) {
        // This fails if the directory holds other files, which must stay.
        let _ = std::fs::remove_dir(path);
    }
    Ok(())
}
