//! Checks a restore without writing anything.
//!
//! A dry run also serves to check a backup on a machine that will never restore it. So an obstacle on this machine, or a
//! missing `--history-store`, is only a warning.

use std::path::Path;

use felix_journal::{Disk as _, RealDisk};
use indicatif::HumanBytes;
use rustix::fs::{Access, access};

use crate::history::{NewStore, needs_store};
use crate::restore::{cannot_write, must_be_unused, share_out};
use crate::{Backup, Failure, HistoryTarget, Kind, Notice, ShareOf, location};

impl Backup {
    /// Checks the backup as a restore of this share into `directory` would, and the new history store if one is named.
    /// Reports each obstacle as a notice, and also returns them.
    ///
    /// # Errors
    /// The backup is of another kind or is damaged, the store cannot be used, or a store fails.
    pub async fn dry_run(
        &self,
        kind: Kind,
        directory: &Path,
        share: ShareOf,
        history: &HistoryTarget,
    ) -> Result<Vec<Failure>, Failure> {
        self.must_be(kind)?;
        history.check_apart_from(directory)?;
        let mut obstacles = Vec::new();
        if history.history_store.is_some() {
            if let Some(store) = NewStore::open(self, history, share).await?
                && let Some(directory) = location::directory(&store.url)
            {
                obstacles.extend(check_room(directory, store.bytes_needed()).err());
            }
        } else {
            obstacles.extend(self.manifest.history.as_ref().map(needs_store));
        }
        // A node's dry run has already unpacked the backup on that disk.
        if kind == Kind::Cluster {
            obstacles.extend(must_be_unused(directory).err());
            obstacles.extend(check_room(directory, self.bytes_needed(share)).err());
        }
        self.verify().await?;
        for obstacle in &obstacles {
            self.parts.events.notify(Notice::Obstacle(obstacle));
        }
        Ok(obstacles)
    }

    /// The most disk space that the restore of a share takes.
    fn bytes_needed(&self, share: ShareOf) -> u64 {
        let division = share_out(&self.manifest.parts, share.count);
        let mut restored = 0_u64;
        let mut needed = 0;
        for part in division.parts_of(share) {
            restored = restored.saturating_add(part.bytes);
            // A part is on the disk twice while it is checked.
            needed = restored.saturating_add(part.bytes).max(needed);
        }
        needed
    }
}

/// Checks that this many bytes can be written into a directory, which need not exist yet.
fn check_room(directory: &Path, bytes: u64) -> Result<(), Failure> {
    let directory = std::path::absolute(directory)?;
    let existing = directory.ancestors().find(|it| it.exists());
    let existing = existing.unwrap_or(&directory);
    // The final dot makes this fail for a file.
    let writable = access(existing.join("."), Access::WRITE_OK);
    writable.map_err(|error| cannot_write(&directory, &error.into()))?;
    let free = RealDisk.space(existing)?.available;
    if bytes <= free {
        return Ok(());
    }
    Err(Failure::Invalid(format!(
        "{} needs {}, and has {} free; free space, or name a larger disk",
        directory.display(),
        HumanBytes(bytes),
        HumanBytes(free)
    )))
}
