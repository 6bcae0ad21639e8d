//! A cache of a data directory's open files. It closes the least recently used file first.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::index::Index;
use crate::disk::{Disk, DiskFile};

/// The files of one data directory that are open for reading, with their indexes. An evicted file stays open while a
/// reader still holds it, but no longer counts against the cache's limit.
#[derive(Debug)]
pub struct OpenFiles {
    disk: Arc<dyn Disk>,
    capacity: usize,
    next_id: AtomicU64,
    cache: Mutex<Cache>,
    /// A rate limit. Until this time, reading a single batch does not trigger a check of its whole segment.
    next_check: Mutex<Instant>,
}

#[derive(Debug, Default)]
struct Cache {
    slots: BTreeMap<u64, Slot>,
    clock: u64,
}

#[derive(Debug)]
struct Slot {
    file: Arc<dyn DiskFile>,
    index: Option<Arc<Index>>,
    used: u64,
}

impl OpenFiles {
    /// Creates a cache that keeps at most `files` files open.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, files: usize) -> Arc<Self> {
        Arc::new(Self {
            disk,
            capacity: files.max(1),
            next_id: AtomicU64::new(0),
            cache: Mutex::new(Cache::default()),
            next_check: Mutex::new(Instant::now()),
        })
    }

    /// How many files are kept open now.
    #[must_use]
    pub fn open_now(&self) -> usize {
        self.cache().slots.len()
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Rate-limits the whole-segment offset checks that single-batch reads trigger. Returns `true` if a check may run
    /// now, and then returns `false` until `pause` has passed.
    pub(crate) fn take_check(&self, pause: Duration) -> bool {
        let mut next = self.next_check.lock();
        let now = Instant::now();
        let is_due = *next <= now;
        if is_due {
            *next = now + pause;
        }
        is_due
    }

    /// Returns a unique id for a segment.
    pub(crate) fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a segment's file, and opens it if necessary.
    pub(crate) fn open(&self, id: u64, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(slot) = self.cache().touch(id) {
            return Ok(Arc::clone(&slot.file));
        }
        // Open without the lock. If two readers open the same file, the cache keeps one of the handles.
        let file = self.disk.open(path)?;
        self.cache().keep(id, Arc::clone(&file), self.capacity);
        Ok(file)
    }

    /// The index of a segment, if it is in memory.
    pub(crate) fn index(&self, id: u64) -> Option<Arc<Index>> {
        self.cache().touch(id)?.index.clone()
    }

    /// Keeps the index of a segment as long as its file stays open.
    pub(crate) fn keep_index(&self, id: u64, index: Arc<Index>) {
        if let Some(slot) = self.cache().touch(id) {
            slot.index = Some(index);
        }
    }

    /// Removes a segment's file from the cache.
    pub(crate) fn forget(&self, id: u64) {
        let slot = self.cache().slots.remove(&id);
        // Close the file after the lock is released. Closing a deleted file frees its blocks, which is slow.
        drop(slot);
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }
}

impl Cache {
    fn touch(&mut self, id: u64) -> Option<&mut Slot> {
        self.clock += 1;
        let slot = self.slots.get_mut(&id)?;
        slot.used = self.clock;
        Some(slot)
    }

    fn keep(&mut self, id: u64, file: Arc<dyn DiskFile>, capacity: usize) {
        self.clock += 1;
        self.slots.insert(
            id,
            Slot {
                file,
                index: None,
                used: self.clock,
            },
        );
        while self.slots.len() > capacity {
            let oldest = self
                .slots
                .iter()
                .min_by_key(|(_, slot)| slot.used)
                .map(|(id, _)| *id);
            let Some(oldest) = oldest else { break };
            self.slots.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    #[test]
    fn the_file_unused_for_longest_is_closed_first() {
        let disk = SimDisk::new(1);
        let paths = ["/a", "/b", "/c"].map(Path::new);
        for path in paths {
            disk.create(path).unwrap();
        }
        let files = OpenFiles::new(Arc::new(disk), 2);
        files.open(0, paths[0]).unwrap();
        files.open(1, paths[1]).unwrap();
        files.keep_index(0, Arc::default());
        files.keep_index(1, Arc::default());
        assert!(files.index(0).is_some());
        files.open(2, paths[2]).unwrap();
        assert_eq!(files.open_now(), 2);
        assert!(files.index(0).is_some());
        assert!(files.index(1).is_none());
    }
}
