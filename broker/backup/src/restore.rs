//! Checks a backup and unpacks it into the directory of a new host.
//!
//! Parts are unpacked into a scratch directory, which is renamed only after every checksum and batch has been
//! verified.

use std::fs::{self, File};
use std::io::{self, BufReader, Seek as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown};
use std::path::Path;

use felix_journal::backup::{CopyRefused, tree};
use futures_util::TryStreamExt as _;
use sha2::{Digest as _, Sha256};

use crate::Failure;
use crate::manifest::{Manifest, Part, hex};
use crate::store::Store;

/// The directory in which `felix-host init` looks for a backup.
const RESTORED: &str = "restored";
/// A directory with any of these belongs to a host or to an earlier restore.
const IN_USE: [&str; 4] = ["host.json", "broker", "controlplane", RESTORED];

/// Checks every part as a restore would. The scratch directory `room` needs free space for twice the largest part.
pub(crate) async fn verify(store: &Store, manifest: &Manifest, room: &Path) -> Result<(), Failure> {
    for part in &manifest.parts {
        read_part(store, part, room, None).await?;
    }
    Ok(())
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
    // Remove any scratch directory that an interrupted restore left behind.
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
        read_part(store, part, scratch, Some(&to)).await?;
    }
    give_to(&to, &host.metadata()?)?;
    fs::rename(&to, host.join(RESTORED))?;
    Ok(File::open(host)?.sync_all()?)
}

/// Checks a part. With `restore_to`, it also copies the part there.
async fn read_part(
    store: &Store,
    part: &Part,
    scratch: &Path,
    restore_to: Option<&Path>,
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
    match tree::read(unpacked.path(), &[""], restore_to, &|_| ()) {
        Ok(_) => Ok(()),
        Err(CopyRefused::Damaged(damage)) => Err(damaged(&damage)),
        Err(refused) => Err(io::Error::other(refused).into()),
    }
}

/// When root runs the restore, hands the files to the service's user, who owns the host's directory.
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
