//! Restores a cluster's backup, or one share of it, on a new machine.
//!
//! Parts are unpacked into a scratch directory, which is renamed only after every checksum and batch has been
//! verified.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use felix_engine::replica::StartRecord;
use felix_journal::data_dir::RESTORED_SHARE;
use felix_journal::{RealDisk, backup, durable};
use felix_meta::backup::{HISTORY_LIST, RESTORE_PLAN, RestorePlan};
use felix_meta::{ResourceId, Share, Shares};
use felix_model::TimeMs;
use felix_store::OWNER;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use crate::archive::ListFile;
use crate::history::{HistoryTarget, NewStore};
use crate::location::resolved;
use crate::manifest::{Kind, Part, hex};
use crate::read::{check_logs, unpack_part};
use crate::{Backup, Failure, Phase, archive, location};

/// The directory in which `felix-host` looks for a backup.
const RESTORED: &str = "restored";
/// The directory into which a cluster's backup is unpacked first.
const SCRATCH: &str = "restoring";
/// The directory into which a node's backup is unpacked first.
pub const NODE_SCRATCH: &str = ".restoring";
pub(crate) const BROKER: &str = "broker";
pub(crate) const CONTROL_PLANE: &str = "controlplane";
/// A directory with any of these is in use, or belongs to an earlier restore.
const IN_USE: [&str; 4] = ["host.json", BROKER, CONTROL_PLANE, RESTORED];
const SHARES_MAX: u32 = 1000;
/// A bound on a shard's index, so that a damaged manifest cannot size a table.
const SHARD_INDEX_MAX: usize = 1 << 20;

/// The programs that will serve a restored directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// `felix-host`, once the host has founded or joined a cluster.
    Host,
    /// `felix-broker` and `felix-controlplane`, each with a subdirectory.
    Programs,
}

/// The state in which a restore leaves the schedules of its streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Schedules {
    /// Scheduled records are appended when they are due.
    Running,
    /// Scheduled records wait for an operator.
    Paused,
}

/// One of several machines' shares of a backup, written `NUMBER/COUNT`. The first has the catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareOf {
    /// From 1 to `count`.
    pub number: u32,
    /// The number of shares.
    pub count: u32,
}

impl ShareOf {
    /// The whole backup.
    pub const ALL: Self = Self {
        number: 1,
        count: 1,
    };
}

/// The text is not a [`ShareOf`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a share such as 2/3, of at most {SHARES_MAX}")]
pub struct BadShare;

impl FromStr for ShareOf {
    type Err = BadShare;

    fn from_str(text: &str) -> Result<Self, BadShare> {
        let (number, count) = text.split_once('/').unwrap_or_default();
        match (number.parse::<u32>(), count.parse::<u32>()) {
            (Ok(number), Ok(count)) if (1..=count).contains(&number) && count <= SHARES_MAX => {
                Ok(Self { number, count })
            }
            _ => Err(BadShare),
        }
    }
}

impl HistoryTarget {
    /// Checks that the store neither contains the restore's `directory` nor lies in a part of it that Felix uses.
    ///
    /// # Errors
    /// [`Failure::Invalid`].
    pub fn check_apart_from(&self, directory: &Path) -> Result<(), Failure> {
        let Some(url) = &self.history_store else {
            return Ok(());
        };
        let store = resolved(location::absolute(url)?);
        let root = resolved(std::path::absolute(directory)?);
        let mut used = [BROKER, CONTROL_PLANE, RESTORED, SCRATCH, NODE_SCRATCH].into_iter();
        if root.starts_with(&store) || used.any(|name| store.starts_with(root.join(name))) {
            return Err(Failure::Invalid(format!(
                "the history store {url} overlaps the data in {}; give it a place of its own",
                directory.display()
            )));
        }
        Ok(())
    }
}

impl Backup {
    /// Restores one share of a cluster's backup into the directory of a new machine.
    ///
    /// # Errors
    /// The directory is in use, the backup is damaged, or a store fails. The directory is then left as it was.
    pub async fn restore_cluster(
        &self,
        directory: &Path,
        layout: Layout,
        share: ShareOf,
        history: &HistoryTarget,
        schedules: Schedules,
    ) -> Result<(), Failure> {
        self.must_be(Kind::Cluster)?;
        must_be_unused(directory)?;
        history.check_apart_from(directory)?;
        let store = NewStore::open(self, history, share).await?;
        let mut private = fs::DirBuilder::new();
        let created = private.recursive(true).mode(0o700).create(directory);
        created.map_err(|error| cannot_write(directory, &error))?;
        let _lock = lock(directory)?;
        let owner = directory.metadata()?;
        if let Some(store) = &store
            && let Some(created) = store.create()?
        {
            give_to(created, &owner)?;
        }
        // Remove any scratch directory that an interrupted restore left behind.
        let scratch = directory.join(SCRATCH);
        if scratch.exists() {
            fs::remove_dir_all(&scratch)?;
        }
        let created = private.create(scratch.join(RESTORED));
        created.map_err(|error| cannot_write(directory, &error))?;
        let outcome = async {
            let restored = scratch.join(RESTORED);
            let store = store.as_ref();
            let shares = self.unpack_share(&scratch, share, store).await?;
            // This can take long, so it comes before the claim, after which the restore cannot be repeated.
            let store_directory = store.and_then(|it| location::directory(&it.url));
            for path in store_directory.into_iter().chain([restored.as_path()]) {
                give_to(path, &owner)?;
            }
            if share.number == 1 {
                let plan = RestorePlan {
                    is_cluster: true,
                    shares,
                    history: claim(store).await?,
                    pauses_schedules: schedules == Schedules::Paused,
                };
                write_plan(&restored, &plan)?;
                let mark = store_directory.map(|it| it.join(OWNER));
                for path in mark.into_iter().chain([restored.join(RESTORE_PLAN)]) {
                    give_to(&path, &owner)?;
                }
            }
            Ok::<_, Failure>(move_into_place(&scratch, directory, layout)?)
        };
        let outcome = Box::pin(outcome).await;
        self.parts.end();
        fs::remove_dir_all(&scratch)?;
        let advice =
            "nothing was restored; free space, or divide the backup among more hosts with --share";
        outcome.map_err(|failure| failure.on_full_disk(directory, advice))
    }

    /// Returns where the shards are, if there are several shares.
    async fn unpack_share(
        &self,
        scratch: &Path,
        share: ShareOf,
        store: Option<&NewStore<'_>>,
    ) -> Result<Option<Shares>, Failure> {
        let to = scratch.join(RESTORED);
        let format = self.manifest.format;
        let division = share_out(&self.manifest.parts, share.count);
        let sizes = division.parts_of(share).map(|part| part.bytes);
        let bytes = sizes.fold(0, u64::saturating_add);
        self.parts.begin(Phase::Reading { bytes });
        let mut lists = Vec::new();
        for part in division.parts_of(share) {
            let unpacked = unpack_part(&self.parts, part, format, scratch).await?;
            check_logs(part, unpacked.directory.path(), Some(&to)).await?;
            lists.extend(unpacked.lists);
        }
        if let Some(store) = store {
            self.parts.begin(Phase::RestoringHistory);
            store.fill(&to, &lists).await?;
        }
        skip_ahead(&to)?;
        // Shares fit together only if they were cut from the same backup in the same way.
        let url = store.map_or("", |store| store.url.as_str());
        let cut = format!("{} {} {url}", self.manifest.sha256, share.count);
        let restore = hex(Sha256::new_with_prefix(cut));
        let own = (share.count > 1).then(|| Share {
            restore: restore.clone(),
            number: share.number,
        });
        write_json(&to.join(RESTORED_SHARE), &own)?;
        Ok(own.map(|_| Shares::new(restore, share.count, division.holders)))
    }

    /// Copies the history of a node that was restored into `root`. Returns what its control plane must do at its first
    /// start, if anything.
    ///
    /// # Errors
    /// The target is not empty, history is missing, or a store fails.
    pub async fn restore_history(
        &self,
        root: &Path,
        files: impl Iterator<Item = &PathBuf>,
        target: &HistoryTarget,
    ) -> Result<Option<RestorePlan>, Failure> {
        let mut lists = Vec::new();
        for path in files.filter(|path| path.ends_with(HISTORY_LIST)) {
            lists.push(ListFile {
                path: path.clone(),
                list: archive::read_list(&root.join(path))?,
            });
        }
        let Some(store) = NewStore::open(self, target, ShareOf::ALL).await? else {
            return Ok(None);
        };
        store.create()?;
        self.parts.begin(Phase::RestoringHistory);
        Box::pin(store.fill(root, &lists)).await?;
        self.parts.end();
        Ok(Some(RestorePlan {
            is_cluster: false,
            shares: None,
            history: claim(Some(&store)).await?,
            pauses_schedules: false,
        }))
    }
}

pub(crate) fn must_be_unused(directory: &Path) -> Result<(), Failure> {
    let mut in_use = IN_USE.iter().map(|name| directory.join(name));
    match in_use.find(|path| path.exists()) {
        Some(path) => Err(Failure::NotEmpty(format!(
            "{} exists; a backup is restored only on a new host. If you need nothing on this one, stop it and empty {}",
            path.display(),
            directory.display()
        ))),
        None => Ok(()),
    }
}

pub(crate) fn cannot_write(directory: &Path, error: &io::Error) -> io::Error {
    let why = format!(
        "cannot write into {}: {error}; name a writable directory",
        directory.display()
    );
    io::Error::new(error.kind(), why)
}

/// Keeps other restores out of `directory` until the result is dropped, if its file system has locks.
fn lock(directory: &Path) -> Result<File, Failure> {
    let lock = File::open(directory)?;
    if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
        return Err(Failure::NotEmpty(format!(
            "another restore is writing to {}; wait for it, or stop it first",
            directory.display()
        )));
    }
    // Another restore may have ended just before the lock was taken.
    must_be_unused(directory)?;
    Ok(lock)
}

async fn claim(store: Option<&NewStore<'_>>) -> Result<Option<(String, String)>, Failure> {
    match store {
        Some(store) => store.claim().await.map(|it| Some((it.url, it.owner))),
        None => Ok(None),
    }
}

/// Makes the streams and caches in a restored broker's directory continue above every offset that they have given out.
///
/// # Errors
/// A file cannot be read or written.
pub fn skip_ahead(broker: &Path) -> Result<(), Failure> {
    let now = TimeMs(felix_process::unix_ms());
    let marker = StartRecord::of_restore(now).map_err(io::Error::other)?;
    Ok(backup::skip::all(&RealDisk, broker, now, &marker).map_err(io::Error::other)?)
}

/// Leaves a plan in a control plane's data directory.
///
/// # Errors
/// The file cannot be written.
pub fn write_plan(control_plane: &Path, plan: &RestorePlan) -> Result<(), Failure> {
    Ok(write_json(&control_plane.join(RESTORE_PLAN), plan)?)
}

fn write_json(file: &Path, value: &impl Serialize) -> io::Result<()> {
    durable::replace(&RealDisk, file, &serde_json::to_vec(value)?).map_err(io::Error::other)
}

/// The parts of a backup, divided among shares.
pub(crate) struct Division<'a> {
    /// The parts of each share by its number, largest first.
    parts: BTreeMap<u32, Vec<&'a Part>>,
    /// The number of each shard's share.
    pub(crate) holders: BTreeMap<ResourceId, Vec<u32>>,
}

impl Division<'_> {
    pub(crate) fn parts_of(&self, share: ShareOf) -> impl Iterator<Item = &Part> {
        self.parts.get(&share.number).into_iter().flatten().copied()
    }
}

/// Assigns the parts to shares, largest part first, each to the share that is smallest so far.
pub(crate) fn share_out(parts: &[Part], count: u32) -> Division<'_> {
    let mut parts: Vec<&Part> = parts.iter().collect();
    parts.sort_by_key(|part| Reverse(part.bytes));
    let mut sizes = vec![0_u64; count as usize];
    let mut division = Division {
        parts: BTreeMap::new(),
        holders: BTreeMap::new(),
    };
    for part in parts {
        let shard = shard_of(part);
        let candidates = (1..=count).zip(&mut sizes);
        let candidates = candidates.filter(|(number, _)| shard.is_some() || *number == 1);
        let Some((number, size)) = candidates.min_by_key(|(_, size)| **size) else {
            continue;
        };
        *size = size.saturating_add(part.bytes);
        division.parts.entry(number).or_default().push(part);
        if let Some((resource, index)) = shard {
            let numbers = division.holders.entry(resource).or_default();
            numbers.resize(numbers.len().max(index + 1), 1);
            if let Some(slot) = numbers.get_mut(index) {
                *slot = number;
            }
        }
    }
    division
}

pub(crate) fn shard_of(part: &Part) -> Option<(ResourceId, usize)> {
    let (resource, index) = part.holds.rsplit_once('/')?;
    let index = index.parse().ok().filter(|it| *it < SHARD_INDEX_MAX)?;
    Some((resource.to_owned().try_into().ok()?, index))
}

fn move_into_place(scratch: &Path, directory: &Path, layout: Layout) -> io::Result<()> {
    let restored = scratch.join(RESTORED);
    if layout == Layout::Host {
        fs::rename(&restored, directory.join(RESTORED))?;
        return File::open(directory)?.sync_all();
    }
    // The broker's directory comes first, so that an interruption never leaves a catalogue without its records.
    let ledger = scratch.join(CONTROL_PLANE);
    if restored.join(CONTROL_PLANE).exists() {
        fs::rename(restored.join(CONTROL_PLANE), &ledger)?;
        // The ledger holds private keys, and an existing `directory` may be open to other users.
        fs::set_permissions(&ledger, fs::Permissions::from_mode(0o700))?;
        fs::rename(restored.join(RESTORE_PLAN), ledger.join(RESTORE_PLAN))?;
        File::open(&ledger)?.sync_all()?;
    }
    fs::rename(&restored, directory.join(BROKER))?;
    if ledger.exists() {
        fs::rename(&ledger, directory.join(CONTROL_PLANE))?;
    }
    File::open(directory)?.sync_all()
}

/// When root runs the restore, hands the files to the service's user, who owns the machine's directory.
fn give_to(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() || owner.uid() == 0 {
        return Ok(());
    }
    if path.symlink_metadata()?.is_dir() {
        for entry in fs::read_dir(path)? {
            match give_to(&entry?.path(), owner) {
                // The restore of another share has renamed its temporary file in the history store.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                given => given?,
            }
        }
    }
    lchown(path, Some(owner.uid()), Some(owner.gid()))
}
