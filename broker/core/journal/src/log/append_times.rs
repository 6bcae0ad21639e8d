//! Stores the times at which a log grew to certain offsets, so that retention need not trust producers' timestamps.
//!
//! ```text
//! per entry: next offset u64 | time u64 | crc32c u32          (big-endian, both rising)
//! ```
//!
//! Entries are appended without a sync. A missing or damaged entry only makes records look younger.

use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use felix_model::codec::{Envelope, layout};
use felix_model::{Offset, TimeMs};

use super::{durable, names};
use crate::disk::{Disk, DiskError, DiskFile, IoContext, read_full};
use crate::limits::RETAINED_SEGMENTS;
use crate::reader::LogReader;

const ENTRY: Envelope = Envelope::WITHOUT_MAGIC;
const ENTRY_BYTES: u64 = 20;

/// The file is rewritten only if at least this many entries are obsolete. Removing fewer would free less than a 4 KiB
/// page.
const PRUNED_MIN: u64 = 200;

/// Every record below `next` was appended at or before `time`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AppendTime {
    pub(super) next: u64,
    pub(super) time: TimeMs,
}

layout! { AppendTime { next, time } }

impl LogReader {
    /// The offset below which every record is known to have been appended before `time`.
    pub fn appended_before(&self, time: TimeMs) -> Result<Offset, DiskError> {
        let shared = self.shared();
        let times = AppendTimes::open(shared.files.disk().as_ref(), &shared.dir)?;
        times.before(time).map(Offset)
    }

    /// Returns a sample of the log's append times as `(offset, time)` pairs, for offsets greater than `above`, oldest
    /// first. The gap between two samples is about an eighth of their age, so about a hundred samples cover a year.
    pub fn append_times(
        &self,
        above: Offset,
        now: TimeMs,
    ) -> Result<Vec<(Offset, TimeMs)>, DiskError> {
        let shared = self.shared();
        let times = AppendTimes::open(shared.files.disk().as_ref(), &shared.dir)?;
        let mut samples = Vec::new();
        let mut entry = times.last()?;
        while entry.next > above.0 {
            samples.push((Offset(entry.next), entry.time));
            let step = now.since(entry.time) / RETAINED_SEGMENTS;
            let earlier = TimeMs(entry.time.0.saturating_sub(step));
            entry = times.search(|entry| entry.time < earlier)?.last;
        }
        samples.reverse();
        Ok(samples)
    }
}

/// The entries at the start of the file that meet a condition.
struct Prefix {
    count: u64,
    last: AppendTime,
}

/// The append times of one log. They are searched on disk, so an old log needs no more memory than a new one.
pub(super) struct AppendTimes<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
    /// The file, which is created when the first entry is written.
    file: Option<Arc<dyn DiskFile>>,
    entries: u64,
}

impl<'a> AppendTimes<'a> {
    pub(super) fn open(disk: &'a dyn Disk, dir: &Path) -> Result<Self, DiskError> {
        let path = dir.join(names::APPEND_TIMES);
        let file = match disk.open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            opened => Some(opened.doing("open", &path)?),
        };
        let bytes = file.as_ref().map_or(Ok(0), |file| file.byte_len());
        let entries = bytes.doing("measure", &path)? / ENTRY_BYTES;
        Ok(Self {
            disk,
            path,
            file,
            entries,
        })
    }

    pub(super) fn last(&self) -> Result<AppendTime, DiskError> {
        Ok(self.search(|_| true)?.last)
    }

    /// The offset below which every record was appended before `time`.
    pub(super) fn before(&self, time: TimeMs) -> Result<u64, DiskError> {
        Ok(self.search(|entry| entry.time < time)?.last.next)
    }

    pub(super) fn push(&mut self, entry: AppendTime) -> Result<(), DiskError> {
        let bytes: [u8; ENTRY_BYTES as usize] = ENTRY.encode_array(&entry);
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                let (file, _) = durable::create_unsynced(self.disk, &self.path)?;
                file
            }
        };
        self.file
            .insert(file)
            .write_at(&[IoSlice::new(&bytes)], self.entries * ENTRY_BYTES)
            .doing("write", &self.path)?;
        self.entries += 1;
        Ok(())
    }

    /// Durably removes the entries beyond the log's end. Otherwise new records at those offsets would look old.
    pub(super) fn truncate(&mut self, end: u64) -> Result<(), DiskError> {
        let kept = self.search(|entry| entry.next <= end)?.count;
        if let Some(file) = self.file.as_ref().filter(|_| kept < self.entries) {
            file.set_len(kept * ENTRY_BYTES).doing("cut", &self.path)?;
            file.sync_data().doing("sync", &self.path)?;
            self.entries = kept;
        }
        Ok(())
    }

    /// Removes the entries below the log's start, once they make up half of the file.
    pub(super) fn prune(self, start: u64) -> Result<(), DiskError> {
        let obsolete = self.search(|entry| entry.next < start)?.count;
        if obsolete < PRUNED_MIN.max(self.entries / 2) {
            return Ok(());
        }
        let bytes = durable::read(self.disk, &self.path)?.unwrap_or_default();
        let from = usize::try_from(obsolete * ENTRY_BYTES).unwrap_or(0);
        durable::replace(self.disk, &self.path, bytes.get(from..).unwrap_or_default())
    }

    /// Uses a binary search to count the entries at the start of the file for which `holds` is true. Returns that count
    /// and the last such entry.
    fn search(&self, holds: impl Fn(AppendTime) -> bool) -> Result<Prefix, DiskError> {
        let mut low = 0;
        let mut high = self.entries;
        let mut last = AppendTime::default();
        while low < high {
            let middle = low.midpoint(high);
            match self.first_intact(middle..high)? {
                Some((index, entry)) if holds(entry) => {
                    low = index + 1;
                    last = entry;
                }
                Some(_) | None => high = middle,
            }
        }
        Ok(Prefix { count: low, last })
    }

    fn first_intact(
        &self,
        among: std::ops::Range<u64>,
    ) -> Result<Option<(u64, AppendTime)>, DiskError> {
        let Some(file) = &self.file else {
            return Ok(None);
        };
        for index in among {
            let mut bytes = [0; ENTRY_BYTES as usize];
            read_full(file.as_ref(), &mut bytes, index * ENTRY_BYTES).doing("read", &self.path)?;
            if let Some(entry) = ENTRY.decode(&bytes) {
                return Ok(Some((index, entry)));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimDisk;
    use crate::golden;

    #[test]
    fn an_entry_keeps_its_bytes() {
        let disk = SimDisk::new(1);
        let directory = Path::new("/log");
        let path = directory.join(names::APPEND_TIMES);
        durable::create_dirs(&disk, directory).unwrap();
        let mut times = AppendTimes::open(&disk, directory).unwrap();
        times
            .push(AppendTime {
                next: 40,
                time: TimeMs(1_000),
            })
            .unwrap();
        golden::check(
            "append-time",
            &(40, TimeMs(1_000)),
            &disk.contents(&path).unwrap(),
            |file| {
                durable::replace(&disk, &path, file).unwrap();
                let last = AppendTimes::open(&disk, directory).unwrap().last().unwrap();
                (last.next > 0).then_some((last.next, last.time))
            },
        );
    }
}
