//! Saves compaction's notes beside a log. The notes list the transactions whose records have all been removed. The
//! markers of those transactions are kept for a grace period, and saving the notes lets that period survive a restart.
//!
//! ```text
//! generation u32 | cleaned to u64 | notes | crc32c u32                                           (big-endian)
//! ```

use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use felix_journal::compact::Emptied;
use felix_journal::{Disk, LogReader, durable};
use felix_model::batch::checksum;
use felix_model::{Generation, Offset, TimeMs};

use crate::logs::position::cut_below;

/// Saves the notes of the compaction pass that has just ended. Blocking.
pub(super) fn save(
    (disk, log_directory): (&dyn Disk, &Path),
    (log, generation): (&LogReader, Generation),
    emptied: &Emptied,
) {
    let mut file = Vec::new();
    file.put_u32(generation.0);
    file.put_u64(log.cleaned_to().0);
    emptied.put(&mut file);
    file.put_u32(checksum(&file));
    if let Err(error) = durable::replace(disk, &path(log_directory), &file) {
        tracing::warn!(%error, "failed to save compaction's notes; transaction markers may be kept longer than necessary");
    }
}

/// Loads the notes, if they are intact and match this copy of the log. Blocking.
pub(super) fn load(
    (disk, log_directory): (&dyn Disk, &Path),
    log: &LogReader,
    now: TimeMs,
) -> Option<Emptied> {
    let path = path(log_directory);
    let file = durable::read(disk, &path).transpose()?;
    let emptied = file.ok().and_then(|file| decode(&file, log, now));
    if emptied.is_none() {
        tracing::warn!(path = %path.display(), "compaction's notes do not match the log; transaction markers will be kept for another day");
    }
    emptied
}

fn decode(file: &[u8], log: &LogReader, now: TimeMs) -> Option<Emptied> {
    let (mut from, sum) = file.split_last_chunk()?;
    (checksum(from) == u32::from_be_bytes(*sum)).then_some(())?;
    let generation = Generation(from.try_get_u32().ok()?);
    let cleaned_to = Offset(from.try_get_u64().ok()?);
    let is_intact = cut_below(log, generation, cleaned_to).ok()?.is_none();
    Emptied::read(from, now).filter(|_| is_intact && cleaned_to <= log.cleaned_to())
}

fn path(log_directory: &Path) -> PathBuf {
    log_directory.with_file_name("emptied")
}
