//! A disk wrapper that counts the bytes written to the data directory. When a write finds no space, it releases
//! preallocated emergency space (the ballast).

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use felix_model::TimeMs;

use super::room::DiskSpace;
use crate::disk::{Boot, Disk, DiskError, DiskFile, Entry, Space, is_full};
use crate::durable;

/// Wraps another disk. Calls on paths outside the data directory are not counted, because those paths may be on a
/// different file system.
#[derive(Debug)]
pub(super) struct MeteredDisk {
    pub(super) inner: Arc<dyn Disk>,
    pub(super) room: Arc<DiskSpace>,
}

#[derive(Debug)]
struct MeteredFile {
    inner: Arc<dyn DiskFile>,
    room: Arc<DiskSpace>,
    is_in_shard: bool,
    is_temporary: bool,
}

/// Wraps the disk of a data directory that has no journal. Preallocates a little emergency space in the directory,
/// which writes may use when the disk is full. Blocking.
///
/// # Errors
/// If the free space cannot be read.
pub fn disk_with_ballast(inner: Arc<dyn Disk>, root: &Path) -> Result<Arc<dyn Disk>, DiskError> {
    let room = Arc::new(DiskSpace::new(Arc::clone(&inner), root, false)?);
    room.keep_ballast();
    Ok(Arc::new(MeteredDisk { inner, room }))
}

/// Retries a call that found no space, releasing more preallocated space (ballast) each time, until none is left. Never
/// use it for a sync, which must not be retried.
fn with_ballast<T>(room: &DiskSpace, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
    loop {
        match room.activity.count_write(&call) {
            Err(error) if is_full(error.kind()) && room.release_ballast() => {}
            result => return result,
        }
    }
}

impl MeteredDisk {
    fn change<T>(&self, path: &Path, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        if self.room.covers(path) {
            with_ballast(&self.room, call)
        } else {
            call()
        }
    }

    fn meter(&self, path: &Path, inner: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        if !self.room.covers(path) {
            return inner;
        }
        Arc::new(MeteredFile {
            inner,
            room: Arc::clone(&self.room),
            is_in_shard: self.room.is_in_shard(path),
            is_temporary: path.to_string_lossy().ends_with(durable::TEMPORARY),
        })
    }
}

impl Disk for MeteredDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.meter(path, self.inner.open(path)?))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.inner.open_read_only(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.meter(path, self.change(path, || self.inner.create(path))?))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.link(from, to)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(to, || self.inner.rename(from, to))
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.change(path, || self.inner.unlink(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.inner.list(dir)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.change(path, || self.inner.create_dir(path))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.change(path, || self.inner.remove_dir(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match self.room.covers(dir) {
            true => self.room.activity.count_flush(|| self.inner.sync_dir(dir)),
            false => self.inner.sync_dir(dir),
        }
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let mut space = self.inner.space(dir)?;
        if self.room.covers(dir) {
            space.available = space.available.saturating_add(self.room.ballast_held());
        }
        Ok(space)
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.inner.lock(path)
    }

    fn boot(&self) -> Option<Boot> {
        self.inner.boot()
    }

    fn modified(&self, path: &Path) -> Option<TimeMs> {
        self.inner.modified(path)
    }
}

impl MeteredFile {
    fn write_if_room(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let bytes: u64 = buffers.iter().map(|buffer| buffer.len() as u64).sum();
        if self.is_in_shard && !self.room.can_grow(bytes) {
            self.room.measure();
            let growth = (position + bytes).saturating_sub(self.inner.byte_len()?);
            if !self.room.can_grow(growth.min(bytes)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        with_ballast(&self.room, || self.inner.write_at(buffers, position))?;
        self.room.note_used(bytes);
        Ok(())
    }
}

impl DiskFile for MeteredFile {
    fn read_at(&self, into: &mut [u8], position: u64) -> io::Result<usize> {
        self.inner.read_at(into, position)
    }

    fn read_new(&self, bytes: usize, position: u64) -> io::Result<Vec<u8>> {
        self.inner.read_new(bytes, position)
    }

    fn write_at(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.write_if_room(buffers, position).inspect_err(|error| {
            // The temporary file will never be finished. Empty it now, or it would occupy the disk's last free space
            // until the next attempt to write it.
            if self.is_temporary && is_full(error.kind()) && self.inner.set_len(0).is_ok() {
                self.room.measure();
            }
        })
    }

    fn write_again(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        with_ballast(&self.room, || self.inner.write_again(buffers, position))
    }

    fn sync_data(&self) -> io::Result<()> {
        let synced = self.room.activity.count_flush(|| self.inner.sync_data());
        synced.inspect_err(|error| {
            // Some file systems allocate space only at the sync. Release some preallocated space for the caller's next
            // attempt.
            if is_full(error.kind()) {
                self.room.release_ballast();
            }
        })
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        with_ballast(&self.room, || self.inner.set_len(bytes))
    }

    fn byte_len(&self) -> io::Result<u64> {
        self.inner.byte_len()
    }

    fn reserve(&self, bytes: u64) -> io::Result<()> {
        if !self.room.can_preallocate(bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.inner.reserve(bytes)?;
        self.room.note_used(bytes);
        Ok(())
    }

    fn was_changed(&self, bytes: u64, path: Option<&Path>) -> bool {
        self.inner.was_changed(bytes, path)
    }
}
