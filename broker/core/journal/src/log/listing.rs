//! Lists a log's directory, and sorts its files into segments and leftovers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::manifest::{Manifest, Sparse};
use super::{Damage, Kind, Tail, names};
use crate::disk::{Disk, DiskError, Entry};
use crate::durable;

/// A segment's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListedSegment {
    /// First offset.
    pub(crate) base: u64,
    /// Length of the file.
    pub(crate) bytes: u64,
    /// The leading part of the file that compaction wrote, or `None` if the segment was never compacted.
    pub(crate) sparse: Option<Sparse>,
    /// The serial number in the file's temporary name, if compaction committed the file but has not renamed it yet.
    pub(crate) swap: Option<u64>,
}

impl ListedSegment {
    /// The file's current path.
    pub(crate) fn path(&self, dir: &Path) -> PathBuf {
        match self.swap {
            Some(serial) => names::cleaned(dir, self.base, serial),
            None => names::path(dir, self.base, Kind::Log),
        }
    }
}

/// The files of a log directory.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// Segments, oldest first.
    pub(crate) logs: Vec<ListedSegment>,
    /// Files that an interrupted change left behind.
    pub(crate) leftovers: Vec<String>,
    pub(crate) exists: bool,
    /// The compaction manifest. Blank if it cannot be read.
    pub(crate) manifest: Manifest,
    /// The error, if the manifest cannot be read.
    pub(crate) bad_manifest: Option<Damage>,
    pub(crate) tail: Tail,
}

impl Listing {
    /// Lists a directory, which may be missing.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, DiskError> {
        let entries = match disk.list(dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::default());
            }
            Err(error) => return Err(DiskError::new("list", dir, &error)),
        };
        let (manifest, bad_manifest) = match Manifest::read(disk, dir)? {
            Ok(manifest) => (manifest, None),
            Err(damage) => (Manifest::default(), Some(damage)),
        };
        let mut found = SegmentFiles::of(&entries);
        found.follow(&manifest);
        let mut markers = Vec::new();
        for entry in &entries {
            if let Some(base) = names::parse_start_marker(&entry.name) {
                found.start_at(base);
                markers.push(entry);
            }
        }
        let leftovers = entries.iter().filter(|entry| found.is_leftover(entry));
        // Remove the `.start` marker files last. A marker excludes the old segment that retention replaced with a
        // trimmed copy. If the marker were removed first, a crash could make that segment part of the log again.
        let leftovers = leftovers.chain(markers);
        Ok(Self {
            leftovers: leftovers.map(|entry| entry.name.clone()).collect(),
            logs: found.logs.into_values().collect(),
            exists: true,
            manifest,
            bad_manifest,
            tail: Tail::of(&entries),
        })
    }
}

/// The files that can be segments.
struct SegmentFiles {
    logs: BTreeMap<u64, ListedSegment>,
    /// The length of each file that compaction wrote, by first offset and serial number.
    cleaned: BTreeMap<names::CleanedName, u64>,
    /// Segments that compaction or trimming replaced with a file of another name.
    replaced: BTreeSet<u64>,
}

impl SegmentFiles {
    fn of(entries: &[Entry]) -> Self {
        let mut found = Self {
            logs: BTreeMap::new(),
            cleaned: BTreeMap::new(),
            replaced: BTreeSet::new(),
        };
        for entry in entries {
            if let Some((base, Kind::Log)) = names::parse(&entry.name) {
                let held = ListedSegment {
                    base,
                    bytes: entry.bytes,
                    sparse: None,
                    swap: None,
                };
                found.logs.insert(base, held);
            } else if let Some(cleaned) = names::parse_cleaned(&entry.name) {
                found.cleaned.insert(cleaned, entry.bytes);
            }
        }
        found
    }

    /// Applies the compaction manifest to the listing. If a segment in the manifest has no file, retention has removed
    /// it.
    fn follow(&mut self, manifest: &Manifest) {
        for entry in &manifest.entries {
            let written = self.cleaned.remove(&names::CleanedName {
                base: entry.base,
                serial: entry.serial,
            });
            let there = self.logs.get(&entry.base).map(|held| held.bytes);
            let Some(bytes) = written.or(there) else {
                continue;
            };
            let held = ListedSegment {
                base: entry.base,
                bytes,
                sparse: Some(entry.sparse),
                swap: written.map(|_| entry.serial),
            };
            self.logs.insert(entry.base, held);
            let inside: Vec<u64> = self
                .logs
                .range(entry.base + 1..entry.sparse.next.max(entry.base + 1))
                .map(|(base, _)| *base)
                .collect();
            for base in inside {
                self.logs.remove(&base);
                self.replaced.insert(base);
            }
        }
    }

    /// Applies a `.start` marker file, which makes the segment at `base` the log's first. Does nothing unless that
    /// segment exists.
    fn start_at(&mut self, base: u64) {
        if self.logs.contains_key(&base) {
            let kept = self.logs.split_off(&base);
            self.replaced
                .extend(std::mem::replace(&mut self.logs, kept).into_keys());
        }
    }

    /// Whether an interrupted change left this file behind.
    fn is_leftover(&self, entry: &Entry) -> bool {
        match names::parse(&entry.name) {
            Some((base, Kind::Log)) => self.replaced.contains(&base),
            Some((base, _)) => !self.logs.contains_key(&base),
            None => {
                entry.name == names::NEXT
                    || entry.name.ends_with(durable::TEMPORARY)
                    || names::parse_cleaned(&entry.name)
                        .is_some_and(|cleaned| self.cleaned.contains_key(&cleaned))
            }
        }
    }
}
