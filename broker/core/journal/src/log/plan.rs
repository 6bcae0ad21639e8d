//! Plans a log's recovery without changing any file.
//!
//! The compaction manifest is applied first. The segments that compaction replaced count as leftover files, and a
//! segment that it committed may still have its temporary name.
//!
//! At the first bad batch, the first matching rule applies:
//!
//! 1. The machine rebooted after the mark was written, and the batch is past the mark. Those bytes were not known to be
//!    durable and may have reached the disk in any order. Cut the log there.
//! 2. The batch is in the newest segment and no good batch follows. It is a torn tail. Cut the log there.
//! 3. Otherwise refuse to open, and report the position. Damage in compacted data is always refused, because compaction
//!    syncs before it commits.

use std::path::{Path, PathBuf};

use felix_model::Offset;

use super::index::Index;
use super::listing::{ListedSegment, Listing};
use super::manifest::{Manifest, Sparse};
use super::mark::Mark;
use super::scan::{Scan, Stop, valid_after};
use super::seal::Seal;
use super::segment::{Reach, Segment};
use super::{Damage, DamageKind, Kind, OpenRefused, Tail, names};
use crate::disk::{Disk, DiskError, DiskFile, IoContext};
use crate::durable;

/// The state of a log's files, and the changes that recovery would make.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The segments that stay, oldest first; empty when there is no log yet.
    pub(crate) segments: Vec<PlannedSegment>,
    /// The durable mark, if there is a valid one.
    pub(crate) mark: Option<Mark>,
    /// The torn tail to cut off.
    pub(crate) cut: Option<Cut>,
    /// Leftover files to remove.
    pub(crate) leftovers: Vec<String>,
    /// The compaction manifest.
    pub(crate) manifest: Manifest,
    pub(crate) tail: Tail,
}

impl Plan {
    /// How many synced bytes are lost, either because recovery cuts them off or because the file is shorter than the
    /// durable mark says. A deliberate truncation never counts as a loss, because the journal lowers the mark before it
    /// truncates.
    pub(crate) fn lost_durable_bytes(&self) -> u64 {
        match (&self.cut, self.mark, self.segments.last()) {
            (Some(cut), _, _) => cut.durable_bytes,
            (None, Some(mark), Some(newest)) if mark.segment == newest.base => {
                mark.bytes.saturating_sub(newest.reach.bytes)
            }
            (None, _, _) => 0,
        }
    }
}

/// A segment that stays.
#[derive(Debug)]
pub(crate) struct PlannedSegment {
    pub(crate) base: u64,
    /// The part that compaction wrote.
    pub(crate) sparse: Option<Sparse>,
    /// The serial number in the file's temporary name, if compaction has not renamed the file yet.
    pub(crate) swap: Option<u64>,
    /// The segment's length, end offset and largest timestamp, once any torn tail is cut off.
    pub(crate) reach: Reach,
    pub(crate) last_generation: u32,
    /// Its seal (summary file), if that is valid.
    pub(crate) seal: Option<Seal>,
    /// Its indexes and the checksum of its headers, if the whole segment was read.
    pub(crate) read: Option<(Index, u32)>,
}

/// A torn tail that recovery cuts off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cut {
    /// The segment, by its first offset.
    pub(crate) segment: u64,
    /// The byte at which its good batches end.
    pub(crate) position: u64,
    /// The number of bytes to cut off, including later segments.
    pub(crate) bytes: u64,
    /// How many of those bytes had been durable.
    pub(crate) durable_bytes: u64,
    /// The later segments to remove.
    pub(crate) dropped: Vec<u64>,
    /// The defect at that position.
    pub(crate) why: DamageKind,
}

/// Reads a log's durable mark, the file that records how far the log has been synced.
pub(crate) fn read_mark(disk: &dyn Disk, dir: &Path) -> Result<Option<Mark>, DiskError> {
    let path = dir.join(names::MARK);
    let Some(bytes) = durable::read(disk, &path)? else {
        return Ok(None);
    };
    let mark = Mark::decode(&bytes);
    if mark.is_none() {
        tracing::warn!(file = %path.display(), "durable mark is unreadable; recovery assumes that no write was lost");
    }
    Ok(mark)
}

/// Reads a segment's seal (summary file). `None` unless it matches the segment's first offset and length.
pub(crate) fn read_seal(
    disk: &dyn Disk,
    dir: &Path,
    base: u64,
    bytes: u64,
) -> Result<Option<Seal>, DiskError> {
    let file = durable::read(disk, &names::path(dir, base, Kind::Seal))?;
    let seal = file.and_then(|file| Seal::decode(&file));
    Ok(seal.filter(|seal| seal.base == base && seal.bytes == bytes && seal.next >= base))
}

/// Plans the recovery of the log in `dir`. Changes nothing.
pub(crate) fn plan(disk: &dyn Disk, dir: &Path, verify_bytes: u64) -> Result<Plan, OpenRefused> {
    let listing = Listing::read(disk, dir)?;
    if let Some(damage) = listing.bad_manifest {
        return Err(OpenRefused::Damaged(damage));
    }
    let mark = if listing.exists {
        read_mark(disk, dir)?
    } else {
        None
    };
    let planner = Planner {
        disk,
        dir,
        logs: &listing.logs,
        mark,
        verify: verified(&listing.logs, verify_bytes),
    };
    planner.check_no_segment_is_lost()?;
    let (segments, cut) = planner.walk()?;
    Ok(Plan {
        segments,
        mark,
        cut,
        leftovers: listing.leftovers,
        manifest: listing.manifest,
        tail: listing.tail,
    })
}

/// How many of the newest segments fit into the verification budget of `bytes`.
fn verified(logs: &[ListedSegment], bytes: u64) -> usize {
    let mut left = bytes;
    logs.iter()
        .rev()
        .take_while(|held| {
            let fits = held.bytes <= left;
            left = left.saturating_sub(held.bytes);
            fits
        })
        .count()
}

struct Planner<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    logs: &'a [ListedSegment],
    mark: Option<Mark>,
    /// The number of segments, counted from the newest, that are read in full.
    verify: usize,
}

/// The result of reading a segment.
enum SegmentScan {
    Whole(PlannedSegment),
    /// The good part of the segment, and the defect that follows it.
    Broken(PlannedSegment, DamageKind),
}

impl Planner<'_> {
    /// Fails if the log was synced beyond its newest segment, which means that segments were lost.
    fn check_no_segment_is_lost(&self) -> Result<(), OpenRefused> {
        let Some(mark) = self.mark else { return Ok(()) };
        let newest = self.logs.last().map(|held| held.base);
        let missing = match newest {
            None => mark.next > 0,
            Some(newest) => mark.segment > newest,
        };
        if !missing {
            return Ok(());
        }
        let expected = Offset(newest.unwrap_or(0));
        Err(OpenRefused::Damaged(Damage {
            file: names::path(self.dir, mark.segment, Kind::Log),
            position: 0,
            offset: expected,
            kind: DamageKind::MissingSegment {
                expected,
                found: Offset(mark.next),
            },
        }))
    }

    fn walk(&self) -> Result<(Vec<PlannedSegment>, Option<Cut>), OpenRefused> {
        let mut segments: Vec<PlannedSegment> = Vec::with_capacity(self.logs.len());
        for (at, ListedSegment { base, .. }) in self.logs.iter().enumerate() {
            match self.segment(at, segments.last())? {
                SegmentScan::Whole(planned) => segments.push(planned),
                SegmentScan::Broken(planned, why) => {
                    let cut = self.cut(at, &planned, why)?;
                    tracing::debug!(
                        segment = base,
                        position = cut.position,
                        "the log ends with an incomplete write at this position"
                    );
                    segments.push(planned);
                    return Ok((segments, Some(cut)));
                }
            }
        }
        Ok((segments, None))
    }

    /// Reads a segment, but skips the part that its seal or the durable mark shows to be good. If the segment is among
    /// those to verify, reads all of it.
    fn segment(
        &self,
        at: usize,
        before: Option<&PlannedSegment>,
    ) -> Result<SegmentScan, OpenRefused> {
        let Some(held) = self.logs.get(at).copied() else {
            return Err(self.io("read", self.dir, std::io::ErrorKind::NotFound));
        };
        let base = held.base;
        let length = held.bytes;
        let sparse = held.sparse;
        if let Some(sparse) = sparse.filter(|sparse| sparse.bytes > length) {
            let why = format!(
                "compaction wrote {} bytes, but the file has only {length}",
                sparse.bytes
            );
            return Err(self.damaged(base, length, base, DamageKind::Batch(why)));
        }
        let next_base = self.logs.get(at + 1).map(|held| held.base);
        let seal = read_seal(self.disk, self.dir, base, length)?;
        // Ignore the seal (summary file) while the compacted file still has its temporary name, because the seal
        // describes the old file.
        let seal = seal
            .filter(|seal| held.swap.is_none() && next_base.is_none_or(|next| next == seal.next));
        let path = held.path(self.dir);
        let file = self.disk.open_read_only(&path).doing("open", &path)?;
        let generation = before.map_or(0, |before| before.last_generation);
        let verify = at + self.verify >= self.logs.len();
        let sealed = seal.filter(|_| !verify);
        let planned = match (sealed, self.mark) {
            (Some(seal), _) => {
                let mut first = Scan::new(file.as_ref(), 0, base, length).sparse(sparse);
                match first.next() {
                    Ok(_) => {}
                    Err(Stop::Bad(kind)) => return Err(self.damaged(base, 0, base, kind)),
                    Err(Stop::Io(error)) => {
                        return Err(DiskError::new("read", &path, &error).into());
                    }
                }
                let reach = Reach {
                    bytes: length,
                    next: seal.next,
                    max_timestamp: seal.max_timestamp,
                };
                let last_generation = seal.last_generation;
                return Ok(SegmentScan::Whole(PlannedSegment {
                    base,
                    sparse,
                    swap: held.swap,
                    reach,
                    last_generation,
                    seal: Some(seal),
                    read: None,
                }));
            }
            (None, Some(mark))
                if !verify
                    && next_base.is_none()
                    && mark.segment == base
                    && mark.bytes <= length
                    && sparse.is_none_or(|sparse| sparse.bytes <= mark.bytes) =>
            {
                PlannedSegment {
                    base,
                    sparse,
                    swap: held.swap,
                    reach: Reach {
                        bytes: mark.bytes,
                        next: mark.next,
                        max_timestamp: mark.max_timestamp,
                    },
                    last_generation: mark.last_generation,
                    seal: None,
                    read: None,
                }
            }
            _ => PlannedSegment {
                base,
                sparse,
                swap: held.swap,
                reach: Reach {
                    bytes: 0,
                    next: base,
                    max_timestamp: -1,
                },
                last_generation: generation,
                seal,
                read: Some((Index::default(), 0)),
            },
        };
        let walked = scan(file.as_ref(), planned, length)
            .map_err(|error| OpenRefused::Io(DiskError::new("read", &path, &error)))?;
        self.judge(walked, next_base)
    }

    /// Checks that a segment with good batches matches its seal and ends where the next segment begins.
    fn judge(
        &self,
        walked: SegmentScan,
        next_base: Option<u64>,
    ) -> Result<SegmentScan, OpenRefused> {
        let SegmentScan::Whole(mut planned) = walked else {
            return Ok(walked);
        };
        if let (Some(seal), Some((_, crc))) = (planned.seal, planned.read.as_ref())
            && seal.headers_crc != *crc
        {
            let why = "the batch headers do not match the segment's seal".to_owned();
            return Err(self.damaged(planned.base, 0, planned.base, DamageKind::Batch(why)));
        }
        if planned
            .seal
            .is_some_and(|seal| seal.max_timestamp != planned.reach.max_timestamp)
        {
            planned.seal = None;
        }
        let next = planned.reach.next;
        match next_base {
            Some(base) if base > next => {
                let kind = DamageKind::MissingSegment {
                    expected: Offset(next),
                    found: Offset(base),
                };
                Ok(SegmentScan::Broken(planned, kind))
            }
            Some(base) if base < next => {
                let kind = DamageKind::Gap {
                    expected: Offset(next),
                    found: Offset(base),
                };
                Err(self.damaged(base, 0, next, kind))
            }
            Some(_) | None => Ok(SegmentScan::Whole(planned)),
        }
    }

    /// Decides whether to cut the log at the first bad batch or to refuse it.
    fn cut(
        &self,
        at: usize,
        planned: &PlannedSegment,
        why: DamageKind,
    ) -> Result<Cut, OpenRefused> {
        let position = planned.reach.bytes;
        let offset = planned.reach.next;
        let length = self.logs.get(at).map_or(0, |held| held.bytes);
        let later = self.logs.get(at + 1..).unwrap_or_default();
        // Compaction syncs its output and everything before it, so a crash cannot have torn these bytes.
        let compacted = planned.sparse.is_some_and(|sparse| position < sparse.bytes)
            || later.iter().any(|held| held.sparse.is_some());
        if compacted {
            return Err(self.damaged(planned.base, position, offset, why));
        }
        if !self.power_was_lost_before(planned.base, position) {
            if !later.is_empty() {
                return Err(self.damaged(planned.base, position, offset, why));
            }
            let path = names::path(self.dir, planned.base, Kind::Log);
            let file = self.disk.open_read_only(&path).doing("open", &path)?;
            let valid =
                valid_after(file.as_ref(), position, offset, length).doing("read", &path)?;
            if let Some(valid) = valid {
                let kind =
                    DamageKind::Batch(format!("{why}; a good batch follows at byte {valid}"));
                return Err(self.damaged(planned.base, position, offset, kind));
            }
        }
        let durable = self
            .mark
            .filter(|mark| mark.segment == planned.base)
            .map_or(0, |mark| mark.bytes);
        Ok(Cut {
            segment: planned.base,
            position,
            bytes: length - position + later.iter().map(|held| held.bytes).sum::<u64>(),
            durable_bytes: durable.saturating_sub(position),
            dropped: later.iter().map(|held| held.base).collect(),
            why,
        })
    }

    /// Whether a power cut may have corrupted this position: it was not known to be synced, and the machine has
    /// rebooted since. Without a durable mark, or without a reboot, recovery assumes that no write was lost.
    fn power_was_lost_before(&self, segment: u64, position: u64) -> bool {
        let Some(mark) = self.mark else { return false };
        !mark.is_of_this_boot(self.disk) && (segment, position) >= (mark.segment, mark.bytes)
    }

    fn damaged(&self, segment: u64, position: u64, offset: u64, kind: DamageKind) -> OpenRefused {
        let file: PathBuf = names::path(self.dir, segment, Kind::Log);
        OpenRefused::Damaged(Damage {
            file,
            position,
            offset: Offset(offset),
            kind,
        })
    }

    fn io(&self, verb: &'static str, path: &Path, kind: std::io::ErrorKind) -> OpenRefused {
        debug_assert!(path.starts_with(self.dir));
        OpenRefused::Io(DiskError::new(verb, path, &kind.into()))
    }
}

/// Scans a segment's batches, starting after the part that `planned` already covers.
fn scan(
    file: &dyn DiskFile,
    mut planned: PlannedSegment,
    length: u64,
) -> std::io::Result<SegmentScan> {
    let Reach { bytes, next, .. } = planned.reach;
    let mut scan = Scan::new(file, bytes, next, length).sparse(planned.sparse);
    let shape = Segment::new(0, planned.base, planned.reach);
    loop {
        match scan.next() {
            Ok(Some(found)) => {
                planned.reach = Reach {
                    bytes: scan.position,
                    next: scan.expected,
                    max_timestamp: planned.reach.max_timestamp.max(found.header.max_timestamp),
                };
                planned.last_generation = u32::try_from(found.header.leader_epoch).unwrap_or(0);
                if let Some((index, crc)) = planned.read.as_mut() {
                    index.note(shape.placed(&found));
                    *crc = scan.headers_crc;
                }
            }
            Ok(None) => {
                planned.reach.next = scan.expected;
                return Ok(SegmentScan::Whole(planned));
            }
            Err(Stop::Bad(why)) => return Ok(SegmentScan::Broken(planned, why)),
            Err(Stop::Io(error)) => return Err(error),
        }
    }
}
