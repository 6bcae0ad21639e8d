//! The operating system's file system.
//!
//! Sync only through [`File`]. On macOS its methods use `F_FULLFSYNC`, while a plain `fsync` leaves the data in the
//! drive's cache.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use felix_model::TimeMs;

use super::{Boot, Disk, DiskFile, Entry, Space};

static FILE_TIME_FLOOR: AtomicU64 = AtomicU64::new(0);

/// The machine's own disk. Paths are used as given.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl RealDisk {
    /// Treats every file as modified no earlier than `floor`. Call this while the machine's clock is wrong, because a
    /// slow clock would make new records look old.
    pub fn raise_file_time_floor(floor: TimeMs) {
        FILE_TIME_FLOOR.fetch_max(floor.0, Ordering::Relaxed);
    }

    /// The highest floor that this process has set.
    #[must_use]
    pub fn file_time_floor() -> TimeMs {
        TimeMs(FILE_TIME_FLOOR.load(Ordering::Relaxed))
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::new(
            OpenOptions::new().read(true).write(true).open(path)?,
        )))
    }

    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile::new(
            OpenOptions::new().read(true).open(path)?,
        )))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)?;
        Ok(Arc::new(RealFile::new(file)))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the durable helpers are built on this call"
    )]
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the durable helpers are built on this call"
    )]
    fn unlink(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            // Skip a file that was deleted after the listing.
            let metadata = match entry.metadata() {
                Ok(metadata) => metadata,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            entries.push(Entry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir: metadata.is_dir(),
                bytes: if metadata.is_dir() { 0 } else { metadata.len() },
            });
        }
        Ok(entries)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the durable helpers are built on this call"
    )]
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "a directory is opened only to be synced"
    )]
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        sync_if_supported(&File::open(dir)?)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        let status = rustix::fs::statvfs(dir)?;
        Ok(Space {
            total: status.f_blocks.saturating_mul(status.f_frsize),
            available: status.f_bavail.saturating_mul(status.f_frsize),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        file.try_lock()?;
        Ok(Arc::new(RealFile::new(file)))
    }

    fn modified(&self, path: &Path) -> Option<TimeMs> {
        let modified = fs::metadata(path).ok()?.modified().ok()?;
        let since = modified.duration_since(std::time::UNIX_EPOCH).ok()?;
        // Treat a time of zero as unknown, because some archives and images set every file time to zero.
        u64::try_from(since.as_millis())
            .ok()
            .filter(|ms| *ms > 0)
            .map(|ms| TimeMs(ms).max(Self::file_time_floor()))
    }

    fn boot(&self) -> Option<Boot> {
        static BOOT: OnceLock<Boot> = OnceLock::new();
        // A failure is not remembered, because it may pass, as when the process has too many open files.
        if BOOT.get().is_none() {
            let text = boot_id()?;
            let digits: String = text.chars().filter(char::is_ascii_hexdigit).collect();
            let _ = BOOT.set(u128::from_str_radix(&digits, 16).ok()?.to_be_bytes());
        }
        BOOT.get().copied()
    }
}

/// The UUID that the kernel chose when the machine started.
#[cfg(not(target_os = "macos"))]
fn boot_id() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()
}

/// The UUID that the kernel chose when the machine started. A failure is remembered, so that syncs start no processes.
#[cfg(target_os = "macos")]
fn boot_id() -> Option<String> {
    static ID: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| {
        let mut sysctl = std::process::Command::new("/usr/sbin/sysctl");
        let output = sysctl.args(["-n", "kern.bootsessionuuid"]).output().ok()?;
        String::from_utf8(output.stdout).ok()
    });
    ID.clone()
}

/// Syncs a directory. Some shared mounts cannot sync directories and return an error. Like PostgreSQL, we ignore that
/// error and report all others.
fn sync_if_supported(dir: &File) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match dir.sync_all() {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}

/// An open file of the operating system.
#[derive(Debug)]
struct RealFile {
    file: File,
    /// Looked up on first use. It never changes while the file is open.
    inode: OnceLock<u64>,
}

impl RealFile {
    fn new(file: File) -> Self {
        let inode = OnceLock::new();
        Self { file, inode }
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        // Unlock explicitly. Closing the file is not enough, because a child process that was just forked may still
        // hold a copy of the descriptor.
        let _ = self.file.unlock();
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, into: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_at(into, position)
    }

    fn read_new(&self, bytes: usize, position: u64) -> io::Result<Vec<u8>> {
        let mut buffer = Vec::with_capacity(bytes);
        while buffer.len() < bytes {
            let at = position + buffer.len() as u64;
            match rustix::io::pread(&self.file, rustix::buffer::spare_capacity(&mut buffer), at) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        buffer.truncate(bytes);
        Ok(buffer)
    }

    fn write_at(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let mut position = position;
        for group in buffers.chunks(IO_VECTORS_MAX) {
            position += write_group(&self.file, group, position)?;
        }
        Ok(())
    }

    fn write_again(&self, buffers: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let modified = self.file.metadata()?.modified()?;
        let written = self.write_at(buffers, position);
        // Only a file's owner may set its times.
        if let Err(error) = self.file.set_modified(modified) {
            tracing::warn!(%error, "cannot keep the modification time of a segment");
        }
        written
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn byte_len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    #[cfg(target_os = "linux")]
    fn reserve(&self, bytes: u64) -> io::Result<()> {
        let keep_size = rustix::fs::FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.file, keep_size, 0, bytes)?)
    }

    /// On other systems, rustix's `fallocate` changes the file's length.
    #[cfg(not(target_os = "linux"))]
    fn reserve(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn was_changed(&self, bytes: u64, path: Option<&Path>) -> bool {
        let named = path.map(rustix::fs::stat);
        // If the path still names this file, one system call has told everything.
        if let Some(Ok(named)) = &named
            && self.inode.get() == Some(&named.st_ino)
        {
            return named.st_size.cast_unsigned() < bytes;
        }
        let Ok(open) = rustix::fs::fstat(&self.file) else {
            return false;
        };
        self.inode.get_or_init(|| open.st_ino);
        let is_gone = match named {
            None => open.st_nlink == 0,
            Some(Ok(named)) => named.st_ino != open.st_ino,
            Some(Err(error)) => error == rustix::io::Errno::NOENT,
        };
        is_gone || open.st_size.cast_unsigned() < bytes
    }
}

/// The maximum number of buffers in one system call (`IOV_MAX` on Linux and macOS).
const IO_VECTORS_MAX: usize = 1024;

/// Writes as many buffers as one system call takes. After a short write, it writes the rest one buffer at a time.
fn write_group(file: &File, group: &[IoSlice<'_>], position: u64) -> io::Result<u64> {
    let total: u64 = group.iter().map(|buffer| buffer.len() as u64).sum();
    let written = loop {
        match rustix::io::pwritev(file, group, position) {
            Ok(written) => break written as u64,
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    };
    if written < total {
        let mut skip = written;
        let mut at = position + written;
        for buffer in group {
            let length = buffer.len() as u64;
            if skip >= length {
                skip -= length;
                continue;
            }
            let rest = buffer
                .get(usize::try_from(skip).unwrap_or(0)..)
                .unwrap_or_default();
            file.write_all_at(rest, at)?;
            at += rest.len() as u64;
            skip = 0;
        }
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_cannot_be_synced_is_not_an_error() {
        // Syncing a pipe fails with `EINVAL`, just as syncing a directory does on mounts that do not support it.
        let file = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().0));
        assert!(file.sync_all().is_err());
        assert!(sync_if_supported(&file).is_ok());
    }

    #[test]
    fn a_dropped_lock_is_free_even_if_its_descriptor_was_copied() {
        let path = tempfile::NamedTempFile::new().unwrap();
        let file = path.reopen().unwrap();
        file.try_lock().unwrap();
        let _inherited = file.try_clone().unwrap();
        assert!(path.as_file().try_lock().is_err());
        drop(RealFile::new(file));
        assert!(path.as_file().try_lock().is_ok());
    }
}
