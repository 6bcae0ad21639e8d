//! Keeps a log out of the directory of a tenant or namespace whose name differs only in case.
//!
//! The control plane refuses such names while both exist, but a deleted one leaves its directory behind. A disk that
//! ignores case would put the new logs there, and a backup would then list them under the wrong name and skip them.

use std::io;
use std::path::Path;

use crate::data_dir::{CACHES, STREAMS};
use crate::disk::{Disk, DiskError, IoContext};

/// Makes sure that the directories above a new log will have the log's spelling. Removes an empty one that has another.
pub(super) fn claim(disk: &dyn Disk, root: &Path, log: &Path) -> Result<(), DiskError> {
    let mut names = log.strip_prefix(root).into_iter().flat_map(Path::iter);
    let Some(kind) = names.next().filter(|it| *it == STREAMS || *it == CACHES) else {
        return Ok(());
    };
    // An existing log must open even if an earlier release put it under another spelling.
    if disk.list(log).is_ok() {
        return Ok(());
    }
    let mut parent = root.join(kind);
    for name in names.take(2) {
        let own = parent.join(name);
        let entries = disk.list(&parent).unwrap_or_default();
        let is_spelt_right = entries.iter().any(|it| name == it.name.as_str());
        let other = entries
            .iter()
            .find(|it| name.eq_ignore_ascii_case(&it.name));
        // If the name is not listed and still opens, the disk ignores case.
        if let Some(other) = other.filter(|_| !is_spelt_right && disk.list(&own).is_ok()) {
            let other = parent.join(&other.name);
            remove_if_empty(disk, &other).map_err(|_| {
                let why = format!(
                    "this disk ignores case, and {} holds other logs; move them away",
                    other.display()
                );
                DiskError::new("create", &own, &io::Error::other(why))
            })?;
        }
        parent = own;
    }
    Ok(())
}

/// Removes a tree of directories, and fails if it holds a file.
fn remove_if_empty(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    for entry in disk.list(dir).doing("list", dir)? {
        if entry.is_dir {
            remove_if_empty(disk, &dir.join(&entry.name))?;
        }
    }
    disk.remove_dir(dir).doing("remove", dir)
}
