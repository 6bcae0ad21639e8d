//! Makes a restored log continue at an offset that is derived from the clock.
//!
//! The original may have given out any number of offsets after the backup. Clients hold them as versions, fencing
//! tokens, positions and claims, so none may be used again. Skip before the log is moved into place, because a crash
//! leaves it damaged.

use std::path::Path;

use bytes::BytesMut;
use felix_model::{Generation, Offset, TimeMs};

use super::CopyRefused;
use crate::disk::Disk;
use crate::limits::{RESTORED_OFFSET_MAX, RESTORED_OFFSETS_PER_MS};
use crate::log::{End, Entry, Kind, Manifest, Sparse, mark_file, read_mark, segment_path};
use crate::{data_dir, durable};

/// Skips ahead in every cache and every user's stream of the restored data directory `root`.
pub fn all(
    disk: &dyn Disk,
    root: &Path,
    now: TimeMs,
    marker: &BytesMut,
) -> Result<(), CopyRefused> {
    for log in data_dir::cache_logs(disk, root)? {
        cache(disk, &log.dir, now)?;
    }
    for log in data_dir::logs(disk, root)? {
        if !log.stream.is_internal() {
            stream(disk, &log.dir, now, marker.clone())?;
        }
    }
    Ok(())
}

/// Skips ahead in a cache's log. It then looks as if compaction had removed the skipped records, deletions among them.
/// So a watch that resumes below its end gets the current values.
pub fn cache(disk: &dyn Disk, dir: &Path, now: TimeMs) -> Result<(), CopyRefused> {
    let next = first_offset(now);
    let Some(mark) = read_mark(disk, dir)?.filter(|mark| mark.next < next) else {
        return Ok(());
    };
    let mut manifest = Manifest::read(disk, dir)??;
    manifest.put(until(next, mark.segment, mark.bytes));
    manifest.cleaned_to = next;
    manifest.tombstone_floor = next;
    manifest.write(disk, dir)?;
    continue_at(disk, dir, next, mark.last_generation)
}

/// Skips ahead in a stream's log, and puts the control batch `marker` on both sides of the gap. The first has a later
/// generation than any reader has seen, so it tells those that were past it where their records were lost. The second
/// takes Kafka's consumers to the end, because only a batch moves their position.
///
/// The log must not count as compacted, or its aborted transactions would be forgotten.
pub fn stream(
    disk: &dyn Disk,
    dir: &Path,
    now: TimeMs,
    mut marker: BytesMut,
) -> Result<(), CopyRefused> {
    let next = first_offset(now);
    let Some(mark) = read_mark(disk, dir)?.filter(|mark| mark.next < next) else {
        return Ok(());
    };
    let generation = mark.last_generation;
    for base in [mark.next, next] {
        felix_model::patch(&mut marker, Offset(base), Generation(generation));
        durable::replace(disk, &segment_path(dir, base, Kind::Log), &marker)?;
    }
    let mut manifest = Manifest::read(disk, dir)??;
    manifest.put(until(next, mark.next, marker.len() as u64));
    manifest.write(disk, dir)?;
    continue_at(disk, dir, next + 1, generation)
}

fn first_offset(now: TimeMs) -> u64 {
    let micros = now.0.saturating_mul(RESTORED_OFFSETS_PER_MS);
    micros.min(RESTORED_OFFSET_MAX)
}

/// The manifest's entry for a segment that covers the offsets up to `next`.
const fn until(next: u64, base: u64, bytes: u64) -> Entry {
    Entry {
        base,
        sparse: Sparse { bytes, next },
        serial: 0,
    }
}

fn continue_at(disk: &dyn Disk, dir: &Path, next: u64, generation: u32) -> Result<(), CopyRefused> {
    durable::create(disk, &segment_path(dir, next, Kind::Log))?;
    let end = End {
        generation,
        ..End::empty(next)
    };
    Ok(durable::replace(disk, &mark_file(dir), &end.mark(disk))?)
}
