//! Checks and restores a directory tree of logs and small files. Every backup and restore command uses this module.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use felix_model::Offset;
use serde::{Deserialize, Serialize};

use super::{CHUNK_BYTES, CopyRefused, open_copy};
use crate::disk::{Disk, DiskError, IoContext, RealDisk};
use crate::durable;
use crate::log::mark_file;

/// The size limit for a file that is not part of a log. Such files are read into memory.
const FILE_BYTES_MAX: u64 = 1 << 30;

/// The logs and files of a tree, by their paths below its root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// The first offset of each log, and its end (exclusive).
    pub logs: BTreeMap<PathBuf, (u64, u64)>,
    /// The CRC-32C of each file outside a log.
    pub files: BTreeMap<PathBuf, u32>,
    /// The CRC-32C of each whole segment. It is needed because a batch's own checksum does not cover its offset or
    /// generation.
    #[serde(default)]
    pub segments: BTreeMap<PathBuf, u32>,
    /// The size of all files.
    pub bytes: u64,
}

impl Contents {
    /// Returns the path of the first log or file in `expected` that is missing from `self` or differs.
    #[must_use]
    pub fn first_difference<'a>(&self, expected: &'a Self) -> Option<&'a Path> {
        differing(&self.logs, &expected.logs)
            .or_else(|| differing(&self.segments, &expected.segments))
            .or_else(|| differing(&self.files, &expected.files))
    }
}

fn differing<'a, T: PartialEq>(
    found: &BTreeMap<PathBuf, T>,
    expected: &'a BTreeMap<PathBuf, T>,
) -> Option<&'a Path> {
    let (path, _) = expected
        .iter()
        .find(|(path, value)| found.get(*path) != Some(value))?;
    Some(path)
}

/// Reads the `folders` of `root` and checks every batch. With `restore_to`, it also copies them there durably. The
/// folder `""` is the root itself. Calls `progress` with the size of each finished log or file. Blocking.
///
/// # Errors
/// See [`CopyRefused`]. Links and special files are refused as `Io`.
pub fn read(
    root: &Path,
    folders: &[&str],
    restore_to: Option<&Path>,
    progress: &dyn Fn(u64),
) -> Result<Contents, CopyRefused> {
    let mut walk = Walk {
        disk: Arc::new(RealDisk),
        root,
        restore_to,
        progress,
        found: Contents::default(),
    };
    for folder in folders {
        walk.folder(Path::new(folder))?;
    }
    Ok(walk.found)
}

struct Walk<'a> {
    disk: Arc<dyn Disk>,
    root: &'a Path,
    restore_to: Option<&'a Path>,
    progress: &'a dyn Fn(u64),
    found: Contents,
}

impl Walk<'_> {
    fn folder(&mut self, folder: &Path) -> Result<(), CopyRefused> {
        let source = self.root.join(folder);
        let mut folders = Vec::new();
        let mut files = Vec::new();
        for entry in fs::read_dir(&source).doing("list", &source)? {
            let entry = entry.doing("list", &source)?;
            let metadata = entry.metadata().doing("read", &entry.path())?;
            let path = folder.join(entry.file_name());
            if metadata.is_dir() {
                folders.push(path);
            } else if metadata.is_file() {
                files.push((path, metadata.len()));
            } else {
                return Err(unreadable(&entry.path(), "it is not a regular file"));
            }
        }
        // A folder with only a `durable.mark` file also counts as a log, so that a log that lost all its segments is
        // refused.
        let mark = mark_file(folder);
        let is_segment = |path: &Path| path.extension().is_some_and(|it| it == "log");
        if files.iter().any(|(it, _)| *it == mark || is_segment(it)) {
            self.log(folder)?;
            for (segment, _) in files.iter().filter(|(path, _)| is_segment(path)) {
                let crc = checksum(self.disk.as_ref(), &self.root.join(segment))?;
                self.found.segments.insert(segment.clone(), crc);
            }
            self.count(files.iter().map(|(_, bytes)| bytes).sum());
        } else {
            if let Some(to) = self.restore_to {
                durable::create_dirs(self.disk.as_ref(), &to.join(folder))?;
            }
            for (file, bytes) in files {
                self.file(file, bytes)?;
            }
        }
        folders.iter().try_for_each(|folder| self.folder(folder))
    }

    fn log(&mut self, log: &Path) -> Result<(), CopyRefused> {
        let source = self.root.join(log);
        let (start, end) = if let Some(to) = self.restore_to {
            let copied = super::restore(&self.disk, &source, &to.join(log), Offset(u64::MAX))?;
            (copied.start, copied.end)
        } else {
            let reader = open_copy(&self.disk, &source)?;
            (reader.start(), reader.durable_end())
        };
        self.found.logs.insert(log.to_owned(), (start.0, end.0));
        Ok(())
    }

    fn file(&mut self, file: PathBuf, bytes: u64) -> Result<(), CopyRefused> {
        let source = self.root.join(&file);
        if bytes > FILE_BYTES_MAX {
            return Err(unreadable(&source, "it is too large to belong to a backup"));
        }
        let content = fs::read(&source).doing("read", &source)?;
        if let Some(to) = self.restore_to {
            durable::replace(self.disk.as_ref(), &to.join(&file), &content)?;
        }
        self.found.files.insert(file, crc32c::crc32c(&content));
        self.count(bytes);
        Ok(())
    }

    fn count(&mut self, bytes: u64) {
        self.found.bytes += bytes;
        (self.progress)(bytes);
    }
}

fn checksum(disk: &dyn Disk, path: &Path) -> Result<u32, DiskError> {
    let file = disk.open_read_only(path).doing("open", path)?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut position = 0;
    let mut crc = 0;
    loop {
        let read = file.read_at(&mut buffer, position).doing("read", path)?;
        if read == 0 {
            return Ok(crc);
        }
        crc = crc32c::crc32c_append(crc, buffer.get(..read).unwrap_or_default());
        position += read as u64;
    }
}

fn unreadable(path: &Path, why: &str) -> CopyRefused {
    DiskError::new("read", path, &io::Error::other(why)).into()
}
