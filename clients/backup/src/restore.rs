//! Checks a backup and unpacks it into the directory of a new host.
//!
//! Parts are unpacked into a scratch directory, which gets its name only when every checksum and batch was good.

use std::fs::{self, File};
use std::io::{self, BufReader, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown};
use std::path::Path;
use std::sync::Arc;

use felix_journal::backup::CopyRefused;
use felix_journal::{Disk, RealDisk, durable};
use felix_model::Offset;
use futures_util::TryStreamExt as _;
use sha2::{Digest as _, Sha256};

use crate::Failure;
use crate::manifest::{Manifest, Part, hex};
use crate::store::Store;

/// Where `felix-host init` looks for a backup.
const RESTORED: &str = "restored";
/// A directory with any of these belongs to a host or to an earlier restore.
const IN_USE: [&str; 4] = ["host.json", "broker", "controlplane", RESTORED];

/// Needs temporary room for one part at a time.
pub(crate) async fn verify(store: &Store) -> Result<Manifest, Failure> {
    let manifest = Manifest::read(store).await?;
    for part in &manifest.parts {
        let scratch = tempfile::tempdir()?;
        restore_part(store, part, scratch.path(), &scratch.path().join(RESTORED)).await?;
    }
    Ok(manifest)
}

pub(crate) async fn run(store: &Store, host: &Path) -> Result<Manifest, Failure> {
    if let Some(path) = IN_USE
        .iter()
        .map(|name| host.join(name))
        .find(|path| path.exists())
    {
        return Err(Failure::NotEmpty(format!(
            "{} exists; a backup is restored only on a new host",
            path.display()
        )));
    }
    let manifest = Manifest::read(store).await?;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(host)?;
    // A restore that was killed left this behind.
    let scratch = host.join("restoring");
    if scratch.exists() {
        fs::remove_dir_all(&scratch)?;
    }
    fs::DirBuilder::new().mode(0o700).create(&scratch)?;
    let outcome = restore_all(store, &manifest, &scratch, host).await;
    fs::remove_dir_all(&scratch)?;
    outcome.map(|()| manifest)
}

async fn restore_all(
    store: &Store,
    manifest: &Manifest,
    scratch: &Path,
    host: &Path,
) -> Result<(), Failure> {
    let to = scratch.join(RESTORED);
    for part in &manifest.parts {
        restore_part(store, part, scratch, &to).await?;
    }
    give_to(&to, &host.metadata()?)?;
    fs::rename(&to, host.join(RESTORED))?;
    Ok(File::open(host)?.sync_all()?)
}

async fn restore_part(
    store: &Store,
    part: &Part,
    scratch: &Path,
    to: &Path,
) -> Result<(), Failure> {
    let damaged = |why: &dyn std::fmt::Display| {
        Failure::Damaged(format!(
            "{} ({}) is damaged: {why}",
            part.object, part.holds
        ))
    };
    let (mut file, mut digest) = (tempfile::tempfile_in(scratch)?, Sha256::new());
    let mut chunks = store.get(&part.object).await?.into_stream();
    while let Some(chunk) = chunks.try_next().await? {
        digest.update(&chunk);
        file.write_all(&chunk)?;
    }
    if hex(digest) != part.sha256 {
        return Err(damaged(&"it does not match its checksum"));
    }
    file.rewind()?;
    let unpacked = tempfile::tempdir_in(scratch)?;
    for entry in tar::Archive::new(BufReader::new(file)).entries()? {
        let mut entry = entry.map_err(|error| damaged(&error))?;
        let kind = entry.header().entry_type();
        if !(kind.is_file() || kind.is_dir() || kind.is_gnu_sparse())
            || !entry.unpack_in(unpacked.path())?
        {
            return Err(damaged(&"it holds a link, or a path outside the backup"));
        }
    }
    copy_checked(&(Arc::new(RealDisk) as Arc<dyn Disk>), unpacked.path(), to).map_err(|refused| {
        match refused {
            CopyFailed::Log(CopyRefused::Damaged(damage)) => damaged(&damage),
            CopyFailed::Log(_) | CopyFailed::Disk(_) | CopyFailed::Io(_) => {
                io::Error::other(refused.to_string()).into()
            }
        }
    })
}

#[derive(Debug, thiserror::Error)]
enum CopyFailed {
    #[error(transparent)]
    Log(#[from] CopyRefused),
    #[error(transparent)]
    Disk(#[from] felix_journal::DiskError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Copies a tree durably. The journal copies each log, checks its batches and raises its generation.
fn copy_checked(disk: &Arc<dyn Disk>, from: &Path, to: &Path) -> Result<(), CopyFailed> {
    let entries = fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()?;
    let is_segment = |entry: &fs::DirEntry| {
        entry.path().extension().is_some_and(|it| it == "log") && entry.path().is_file()
    };
    if entries.iter().any(is_segment) {
        return Ok(felix_journal::backup::restore(disk, from, to, Offset(u64::MAX)).map(drop)?);
    }
    durable::create_dirs(&**disk, to)?;
    for entry in entries {
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_checked(disk, &entry.path(), &target)?;
        } else {
            durable::replace(&**disk, &target, &fs::read(entry.path())?)?;
        }
    }
    Ok(())
}

/// Root restores for the service's user, who owns the host's directory.
fn give_to(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    if path.symlink_metadata()?.is_dir() {
        for entry in fs::read_dir(path)? {
            give_to(&entry?.path(), owner)?;
        }
    }
    lchown(path, Some(owner.uid()), Some(owner.gid()))
}
