//! Detects segment files that something other than the broker has removed, replaced or truncated.
//!
//! A log that has lost its oldest segment looks as if retention had removed it. To tell the two cases apart, a replica
//! keeps an empty file, `first.<base>`, named after its oldest segment. Retention renames that file before it removes
//! the segment.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use felix_model::Offset;

use super::{AppendFailed, Kind, Log, Segment, SharedLog, names};
use crate::disk::{Disk, DiskError, DiskFile, IoContext};
use crate::durable;

const PREFIX: &str = "first.";

impl Log {
    /// Stops all writes to the log if another program removed, replaced or truncated `file`. There are two checks: a
    /// quick one on the open file, and a slower one by path. The slower check runs only for the first write after a
    /// sync, or to confirm a change that the quick check found.
    pub(super) fn check_active_file(&self, file: &dyn DiskFile) -> Result<(), AppendFailed> {
        let shared = &self.shared;
        let bytes = self.active.bytes();
        let is_due = shared.durable() == shared.end() || file.was_changed(bytes, None);
        if is_due && file.was_changed(bytes, Some(&self.active.path(shared))) {
            tracing::error!(dir = %shared.dir.display(), "another program changed the files of an open log");
            shared.poison();
            return Err(AppendFailed::Poisoned);
        }
        Ok(())
    }
}

impl SharedLog {
    pub(crate) fn changed_segment(&self) -> Option<PathBuf> {
        let disk = self.files.disk().as_ref();
        let segments = self.segments().clone();
        let missing = segments.iter().find(|segment| {
            // Retention and compaction take a segment out of the log before they remove its file.
            is_missing(disk, &segment.path(self))
                && self.segments().iter().any(|it| it.id == segment.id)
        });
        let changed = missing.or_else(|| segments.last().filter(|active| self.was_changed(active)));
        changed.map(|segment| segment.path(self))
    }

    fn was_changed(&self, active: &Segment) -> bool {
        let bytes = active.bytes();
        let path = active.path(self);
        let open = active.live().file.clone();
        let file = open.or_else(|| self.files.disk().open_read_only(&path).ok());
        // Report the change only if this is still the newest segment. Otherwise compaction may have replaced the file,
        // which is normal.
        file.is_some_and(|file| file.was_changed(bytes, Some(&path)))
            && self.segments().last().is_some_and(|it| it.id == active.id)
    }

    pub(crate) fn mark_first(&self) -> Result<(), DiskError> {
        // These guards keep the log open, and keep retention from removing the first segment.
        let attached = self.source();
        let _forgotten = self.forgotten();
        let disk = self.files.disk().as_ref();
        let path = marker(&self.dir, self.start());
        if attached.is_some() && is_missing(disk, &path) {
            for base in marked(disk, &self.dir)? {
                durable::unlink(disk, &marker(&self.dir, base))?;
            }
            let (_, durable::Unsynced) = durable::create_unsynced(disk, &path)?;
        }
        Ok(())
    }

    /// Renames the `first.<base>` file, if it exists, so that it names the next segment. Call this before `segment` is
    /// removed.
    pub(super) fn unmark(&self, segment: &Segment) -> Result<(), DiskError> {
        let from = marker(&self.dir, segment.base);
        let to = marker(&self.dir, segment.next().min(self.start()));
        match durable::rename(self.files.disk().as_ref(), &from, &to) {
            Err(error) if error.is_missing() => Ok(()),
            renamed => renamed,
        }
    }
}

/// If something other than retention removed the oldest segment of the closed log in `dir`, returns the offset at which
/// the log used to start.
pub fn missing_start(disk: &dyn Disk, dir: &Path) -> Result<Option<Offset>, DiskError> {
    let is_gone = |base: &u64| is_missing(disk, &names::path(dir, *base, Kind::Log));
    Ok(marked(disk, dir)?.into_iter().find(is_gone).map(Offset))
}

fn marker(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{base}"))
}

fn marked(disk: &dyn Disk, dir: &Path) -> Result<Vec<u64>, DiskError> {
    let entries = match disk.list(dir).doing("list", dir) {
        Err(error) if error.is_missing() => Vec::new(),
        entries => entries?,
    };
    let bases = entries
        .iter()
        .filter_map(|entry| entry.name.strip_prefix(PREFIX)?.parse().ok());
    Ok(bases.collect())
}

fn is_missing(disk: &dyn Disk, path: &Path) -> bool {
    let opened = disk.open_read_only(path);
    opened.is_err_and(|error| error.kind() == ErrorKind::NotFound)
}
