//! Notices segments that something other than the broker has removed.
//!
//! A log without its oldest segment looks as if retention had run. So a replica keeps an empty file, `first.<base>`, which
//! retention renames before it removes the segment of that base.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use felix_model::Offset;

use super::{Kind, Segment, Shared, names};
use crate::disk::{Disk, DiskError, Doing};
use crate::durable;

const PREFIX: &str = "first.";

impl Shared {
    pub(crate) fn missing_segment(&self) -> Option<PathBuf> {
        let (disk, segments) = (self.files.disk().as_ref(), self.segments().clone());
        let missing = segments.iter().find(|segment| {
            // Retention and compaction take a segment out of the log before they remove its file.
            is_missing(disk, &segment.path(self))
                && self.segments().iter().any(|it| it.id == segment.id)
        });
        // A closed log may have been cut or replaced.
        missing
            .filter(|_| self.source().is_some())
            .map(|segment| segment.path(self))
    }

    pub(crate) fn mark_first(&self) -> Result<(), DiskError> {
        // These keep the log open, and keep retention from removing that segment.
        let (attached, _forgotten) = (self.source(), self.forgotten());
        let (disk, path) = (self.files.disk().as_ref(), marker(&self.dir, self.start()));
        if attached.is_some() && is_missing(disk, &path) {
            for base in marked(disk, &self.dir)? {
                durable::unlink(disk, &marker(&self.dir, base))?;
            }
            let (_, durable::Unsynced) = durable::create_unsynced(disk, &path)?;
        }
        Ok(())
    }

    /// Moves the marker, if there is one, past a segment that is about to be removed.
    pub(super) fn unmark(&self, segment: &Segment) -> Result<(), DiskError> {
        let from = marker(&self.dir, segment.base);
        let to = marker(&self.dir, segment.next().min(self.start()));
        match durable::rename(self.files.disk().as_ref(), &from, &to) {
            Err(error) if error.is_missing() => Ok(()),
            renamed => renamed,
        }
    }
}

/// Where the closed log in `dir` began, if its oldest segment has been removed and retention did not do it.
///
/// # Errors
/// The disk's.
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
