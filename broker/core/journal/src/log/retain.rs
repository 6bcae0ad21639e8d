//! Cuts batches off the end of a log.
//!
//! Segments are removed newest first, with a directory sync after each, so that a power cut never leaves a hole.

use std::sync::Arc;

use felix_model::Offset;

use super::append_times::AppendTimes;
use super::index::Index;
use super::scan::Stop;
use super::segment::{self, Reach, Segment};
use super::{Damage, Kind, Log, SyncFailed, durable, names};
use crate::disk::{DiskError, IoContext};

/// Why a log was not truncated. Unless the disk failed, nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TruncateRefused {
    /// The requested offset is before the log's first offset.
    #[error("cannot truncate before the log's first offset, {start}")]
    BelowStart {
        /// The log's first offset.
        start: Offset,
    },
    /// The offset is in the middle of a batch.
    #[error("cannot truncate in the middle of the batch that begins at offset {base}")]
    InsideBatch {
        /// First offset of that batch.
        base: Offset,
    },
    /// The offset is in the compacted part. Those records were committed, so they must not be removed.
    #[error("cannot truncate below offset {next}, because that part of the log is compacted")]
    Compacted {
        /// The lowest offset at which the log can be truncated.
        next: Offset,
    },
    /// The log is damaged before the requested offset.
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The disk failed; the log takes no more writes until it is opened again.
    #[error(transparent)]
    Io(#[from] DiskError),
    /// An earlier disk failure left the log in an unknown state.
    #[error("the log takes no more writes after an earlier disk failure")]
    Poisoned,
}

impl From<SyncFailed> for TruncateRefused {
    fn from(failed: SyncFailed) -> Self {
        match failed {
            SyncFailed::Io(error) => Self::Io(error),
            SyncFailed::Poisoned => Self::Poisoned,
        }
    }
}

impl Log {
    /// Truncates the log to `end`, which must be a batch boundary. Call this only during a restore or on a follower,
    /// and only if nothing depends on the removed records.
    pub fn truncate_to(&mut self, end: Offset) -> Result<(), TruncateRefused> {
        if end >= self.end() {
            return Ok(());
        }
        if end < self.start() {
            return Err(TruncateRefused::BelowStart {
                start: self.start(),
            });
        }
        self.sync()?;
        // Hold the manifest lock, so that no compaction runs meanwhile.
        let shared = Arc::clone(&self.shared);
        let _unchanged = shared.manifest();
        let Some(target) = self.shared.segment_of(end.0) else {
            return Err(TruncateRefused::BelowStart {
                start: self.start(),
            });
        };
        let segments = shared.segments().clone();
        let sparse = segments.iter().filter_map(|segment| segment.sparse);
        let compacted = sparse.map(|sparse| sparse.next).max().unwrap_or(0);
        let next = Offset(compacted.max(shared.cleaned_to()));
        if end < next {
            return Err(TruncateRefused::Compacted { next });
        }
        let place = self.place_of(&target, end)?;
        self.cut_at(&target, place).map_err(|error| {
            self.shared.poison();
            TruncateRefused::Io(error)
        })
    }

    /// Reads a segment up to `end`.
    fn place_of(&self, target: &Segment, end: Offset) -> Result<CutPoint, TruncateRefused> {
        let path = target.path(&self.shared);
        let file = self
            .shared
            .files
            .disk()
            .open_read_only(&path)
            .doing("open", &path)?;
        let mut scan = target.scan(file.as_ref(), 0, target.base);
        let mut place = CutPoint {
            reach: Reach {
                bytes: 0,
                next: scan.expected,
                max_timestamp: -1,
            },
            generation: None,
            index: Index::default(),
            headers_crc: 0,
        };
        while scan.expected < end.0 {
            match scan.next() {
                Ok(Some(found)) if found.next() > end.0 => {
                    return Err(TruncateRefused::InsideBatch {
                        base: Offset(found.base()),
                    });
                }
                Ok(Some(found)) => {
                    place.index.note(target.placed(&found));
                    place.generation = u32::try_from(found.header.leader_epoch).ok();
                    place.headers_crc = scan.headers_crc;
                    place.reach = Reach {
                        bytes: scan.position,
                        next: scan.expected,
                        max_timestamp: place.reach.max_timestamp.max(found.header.max_timestamp),
                    };
                }
                Ok(None) => break,
                Err(Stop::Bad(kind)) => {
                    let position = scan.position;
                    let offset = scan.expected;
                    return Err(target.damage(&self.shared, position, offset, kind).into());
                }
                Err(Stop::Io(error)) => return Err(DiskError::new("read", &path, &error).into()),
            }
        }
        Ok(place)
    }

    fn cut_at(&mut self, target: &Arc<Segment>, place: CutPoint) -> Result<(), DiskError> {
        let disk = Arc::clone(self.shared.files.disk());
        // The removal of a ticket may not be durable yet. If the ticket came back, so would the removed batches.
        durable::sync_later(disk.as_ref(), &self.shared.dir)?;
        AppendTimes::open(disk.as_ref(), &self.shared.dir)?.truncate(place.reach.next)?;
        self.dated_to = 0;
        // Lower the durable mark first, so that it never claims that removed bytes are synced.
        self.last_generation = place.generation.unwrap_or(self.last_generation);
        let mark = self.mark_at(target.base, place.reach);
        self.lower_mark(&mark)?;
        self.shared.cut_to(place.reach.next);
        let later = {
            let mut segments = self.shared.segments_mut();
            let keep = segments.partition_point(|segment| segment.base <= target.base);
            segments.split_off(keep)
        };
        for segment in later.iter().rev() {
            durable::unlink(disk.as_ref(), &segment.path(&self.shared))?;
            for kind in names::DERIVED {
                durable::unlink(disk.as_ref(), &self.shared.path(segment.base, kind))?;
            }
            self.shared.files.forget(segment.id);
        }
        let path = target.path(&self.shared);
        let file = disk.open(&path).doing("open", &path)?;
        file.set_len(place.reach.bytes).doing("cut", &path)?;
        file.sync_data().doing("sync", &path)?;
        // Remove the indexes and the seal (summary file) durably. A stale seal could later match different batches of
        // the same length.
        for kind in names::DERIVED {
            durable::unlink(disk.as_ref(), &self.shared.path(target.base, kind))?;
        }
        self.shared.files.forget(target.id);
        let id = self.shared.files.new_id();
        let active = Segment::new(id, target.base, place.reach).with_sparse(target.sparse);
        let active = Arc::new(active);
        *active.live() = segment::Live {
            file: Some(file),
            index: Some(place.index),
        };
        if let Some(last) = self.shared.segments_mut().last_mut() {
            *last = Arc::clone(&active);
        }
        self.active = active;
        self.headers_crc = Some(place.headers_crc);
        self.reserved = Some(place.reach.bytes);
        self.unsynced.clear();
        self.unsealed.clear();
        debug_assert_eq!(self.shared.path(target.base, Kind::Log), path);
        Ok(())
    }
}

/// The position of a truncation, with the state of the segment up to it.
#[derive(Debug)]
struct CutPoint {
    reach: Reach,
    /// The generation of the last remaining batch. `None` if the segment is left empty.
    generation: Option<u32>,
    index: Index,
    headers_crc: u32,
}
