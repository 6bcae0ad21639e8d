//! Checks every byte of a log without changing it, and reports what opening the log would do.

use std::fmt;
use std::io;
use std::path::Path;

use bytes::Bytes;
use felix_model::Offset;
use serde::Serialize;

use crate::disk::{Disk, DiskError, IoContext};
use crate::durable;
use crate::log::{
    Cut, Damage, DamageKind, Index, Kind, ListedSegment, Listing, OpenRefused, Scan, Sparse, Stop,
    plan, read_mark, read_seal, segment_path, valid_after,
};

/// Passes each batch of the segment files in `dir` to `each`. Gaps between offsets are allowed, so it can also read the
/// records that a replica saved before it truncated its log.
///
/// # Errors
/// Any I/O error, or the error from `each`. A damaged batch, or a directory without segments, is `InvalidData`.
pub fn read_batches(
    disk: &dyn Disk,
    dir: &Path,
    mut each: impl FnMut(&Bytes) -> io::Result<()>,
) -> io::Result<()> {
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    let listing = Listing::read(disk, dir).map_err(io::Error::other)?;
    if let Err(OpenRefused::Io(error)) = listing.tail.check_readable(disk, dir) {
        return Err(io::Error::other(error));
    }
    let segments = listing.logs;
    if segments.is_empty() {
        return Err(invalid(format!("{} has no segment files", dir.display())));
    }
    for segment in segments {
        let path = segment.path(dir);
        let bytes = segment.bytes;
        let file = disk.open_read_only(&path)?;
        let gaps = Sparse {
            bytes,
            next: u64::MAX,
        };
        let mut scan = Scan::new(file.as_ref(), 0, segment.base, bytes).sparse(Some(gaps));
        loop {
            match scan.next() {
                Ok(Some(found)) => each(&scan.batch(&found))?,
                Ok(None) => break,
                Err(Stop::Io(error)) => return Err(error),
                Err(Stop::Bad(why)) => {
                    let path = path.display();
                    let position = scan.position;
                    return Err(invalid(format!(
                        "{path} is damaged at byte {position}: {why}"
                    )));
                }
            }
        }
    }
    Ok(())
}

/// The predicted result of opening the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The log would open, and only derived files would change.
    Clean,
    /// The log would open after recovery cut off a torn tail or removed leftover files.
    WouldRepair,
    /// The log would not open.
    WouldRefuse,
}

impl Verdict {
    /// The exit code of an inspection command: 0 clean, 6 would repair, 7 would refuse.
    #[must_use]
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Clean => 0,
            Self::WouldRepair => 6,
            Self::WouldRefuse => 7,
        }
    }
}

/// The report on one log directory. The JSON field names are a stable contract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Inspection {
    /// The directory.
    pub dir: String,
    /// The predicted result of opening the log.
    pub verdict: Verdict,
    /// Why the log would be repaired or refused. `None` if it is clean.
    pub reason: Option<String>,
    /// The position of the torn tail or the damage.
    pub place: Option<DamageLocation>,
    /// Oldest offset.
    pub start: Offset,
    /// The end (exclusive) of the good batches. Batches after the first bad one do not count.
    pub end: Offset,
    /// The log is known to be synced below this offset. `None` if its `durable.mark` file is missing or unreadable.
    pub durable_end: Option<Offset>,
    /// The log is compacted below this offset (exclusive).
    pub cleaned_to: Offset,
    /// Compaction may have dropped tombstones below this offset (exclusive).
    pub tombstone_floor: Offset,
    /// The number of good batches.
    pub batches: u64,
    /// The number of records in the good batches.
    pub records: u64,
    /// Bytes of all segments.
    pub bytes: u64,
    /// Files that an interrupted change left behind.
    pub leftovers: Vec<String>,
    /// The segments, oldest first.
    pub segments: Vec<SegmentReport>,
}

/// The byte of a segment at which damage begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DamageLocation {
    pub file: String,
    /// The segment's first offset, to pass to `repair`.
    pub segment: Offset,
    /// The byte at which the bad batch begins, to pass to `repair`.
    pub position: u64,
    /// The offset expected at that byte.
    pub offset: Offset,
}

/// One segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SegmentReport {
    /// File name.
    pub file: String,
    /// Whether compaction wrote it, so that offsets may be missing.
    pub compacted: bool,
    /// First offset.
    pub base: Offset,
    /// The offset after the segment's last good batch.
    pub next: Offset,
    /// Length in bytes.
    pub bytes: u64,
    /// The number of good batches before the first bad one.
    pub batches: u64,
    /// The number of records in those good batches.
    pub records: u64,
    /// Largest record time in unix ms, or -1.
    pub max_timestamp: i64,
    /// Generation of the last good batch.
    pub last_generation: u32,
    /// Whether every batch passed its checksum and follows the one before it.
    pub valid: bool,
    /// The first batch that fails its checksum or does not follow the one before it.
    pub bad: Option<BadBatch>,
    /// The state of its index files.
    pub index: Derived,
    /// The state of its seal, the summary file of a finished segment.
    pub seal: Derived,
}

/// The first place in a segment that does not hold a valid batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BadBatch {
    /// Its byte position in the segment.
    pub position: u64,
    /// The check that failed.
    pub why: String,
    /// The position of the next good batch, if there is one.
    pub valid_after: Option<u64>,
}

/// The state of a file that can be rebuilt from its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Derived {
    /// The file does not exist, which is normal for the newest segment.
    Missing,
    /// The file matches the segment.
    Good,
    /// The file does not match the segment, and would be ignored.
    Wrong,
}

/// Reads a whole log and reports what opening it would do. Changes nothing. A log in use may appear to have a torn
/// tail.
///
/// # Errors
/// Any I/O error, including `NotFound` for a missing directory.
pub fn inspect(disk: &dyn Disk, dir: &Path) -> Result<Inspection, DiskError> {
    let listing = Listing::read(disk, dir)?;
    if !listing.exists {
        return Err(DiskError::new(
            "inspect",
            dir,
            &io::ErrorKind::NotFound.into(),
        ));
    }
    let newest = listing.logs.last().map(|held| held.base);
    let mut segments = Vec::with_capacity(listing.logs.len());
    let mut leftovers = listing.leftovers;
    for held in &listing.logs {
        segments.push(segment(disk, dir, held, newest == Some(held.base))?);
        // Recovery would rename this compacted file to its final name.
        leftovers.extend(held.swap.and_then(|_| file_name(&held.path(dir))));
    }
    let mark = read_mark(disk, dir)?;
    let mut inspection = Inspection {
        dir: dir.display().to_string(),
        verdict: Verdict::Clean,
        reason: None,
        place: None,
        start: segments
            .first()
            .map_or(Offset::ZERO, |segment| segment.base),
        end: end(&segments),
        durable_end: mark.map(|mark| Offset(mark.next)),
        batches: segments.iter().map(|segment| segment.batches).sum(),
        records: segments.iter().map(|segment| segment.records).sum(),
        bytes: segments.iter().map(|segment| segment.bytes).sum(),
        cleaned_to: Offset(listing.manifest.cleaned_to),
        tombstone_floor: Offset(listing.manifest.tombstone_floor),
        leftovers,
        segments,
    };
    match plan(disk, dir, u64::MAX) {
        Ok(plan) => match plan.tail.check_readable(disk, dir) {
            Ok(()) => inspection.judge(dir, plan.cut),
            Err(OpenRefused::Damaged(damage)) => inspection.refuse(&damage),
            Err(unreplayed) => {
                inspection.verdict = Verdict::WouldRepair;
                inspection.reason = Some(unreplayed.to_string());
            }
        },
        Err(OpenRefused::Damaged(damage)) => inspection.refuse(&damage),
        Err(OpenRefused::Io(error)) => return Err(error),
        Err(OpenRefused::InUse { dir }) => {
            return Err(DiskError::new(
                "open",
                &dir,
                &io::ErrorKind::ResourceBusy.into(),
            ));
        }
    }
    Ok(inspection)
}

/// The offset after the last good batch.
fn end(segments: &[SegmentReport]) -> Offset {
    let mut end = segments
        .first()
        .map_or(Offset::ZERO, |segment| segment.base);
    for segment in segments {
        if segment.base != end {
            break;
        }
        end = segment.next;
        if !segment.valid {
            break;
        }
    }
    end
}

impl Inspection {
    fn judge(&mut self, dir: &Path, cut: Option<Cut>) {
        if let Some(cut) = cut {
            self.verdict = Verdict::WouldRepair;
            self.reason = Some(format!(
                "a torn end of {} bytes would be cut off: {}",
                cut.bytes, cut.why
            ));
            self.place = Some(DamageLocation {
                file: segment_path(dir, cut.segment, Kind::Log)
                    .display()
                    .to_string(),
                segment: Offset(cut.segment),
                position: cut.position,
                offset: self.end,
            });
        } else if !self.leftovers.is_empty() {
            self.verdict = Verdict::WouldRepair;
            self.reason = Some(format!(
                "{} leftover files would be removed or renamed",
                self.leftovers.len()
            ));
        }
    }

    fn refuse(&mut self, damage: &Damage) {
        self.verdict = Verdict::WouldRefuse;
        self.reason = Some(damage.to_string());
        let segment = self
            .segments
            .iter()
            .rev()
            .find(|segment| damage.file.ends_with(&segment.file));
        self.place = Some(DamageLocation {
            file: damage.file.display().to_string(),
            segment: segment.map_or(damage.offset, |segment| segment.base),
            position: damage.position,
            offset: damage.offset,
        });
    }

    /// The report as JSON.
    #[must_use]
    pub fn to_json(&self) -> String {
        // Strings, numbers and lists always have a JSON form.
        serde_json::to_string_pretty(self).unwrap_or_default()
    }
}

impl fmt::Display for Inspection {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(to, "{}", self.dir)?;
        let verdict = match self.verdict {
            Verdict::Clean => "clean",
            Verdict::WouldRepair => "would repair",
            Verdict::WouldRefuse => "would refuse",
        };
        writeln!(
            to,
            "  {verdict}{}",
            self.reason
                .as_ref()
                .map(|why| format!(": {why}"))
                .unwrap_or_default()
        )?;
        writeln!(
            to,
            "  offsets {}..{}  {} batches  {} records  {} bytes  durable to {}",
            self.start,
            self.end,
            self.batches,
            self.records,
            self.bytes,
            self.durable_end
                .map_or_else(|| "unknown".to_owned(), |end| end.to_string()),
        )?;
        for leftover in &self.leftovers {
            writeln!(to, "  leftover {leftover}")?;
        }
        for segment in &self.segments {
            write!(
                to,
                "  {}{}  {}..{}  {} batches  {} records  {} bytes  index {}  seal {}",
                segment.file,
                if segment.compacted { " compacted" } else { "" },
                segment.base,
                segment.next,
                segment.batches,
                segment.records,
                segment.bytes,
                segment.index,
                segment.seal,
            )?;
            match &segment.bad {
                None => writeln!(to, "  checksums good")?,
                Some(bad) => {
                    write!(to, "  BAD at byte {}: {}", bad.position, bad.why)?;
                    match bad.valid_after {
                        Some(at) => writeln!(to, "; a good batch follows at byte {at}")?,
                        None => writeln!(to, "; nothing good follows")?,
                    }
                }
            }
        }
        Ok(())
    }
}

impl fmt::Display for Derived {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Self::Missing => "missing",
            Self::Good => "good",
            Self::Wrong => "wrong",
        })
    }
}

fn segment(
    disk: &dyn Disk,
    dir: &Path,
    held: &ListedSegment,
    newest: bool,
) -> Result<SegmentReport, DiskError> {
    let base = held.base;
    let bytes = held.bytes;
    let path = held.path(dir);
    let file = disk.open_read_only(&path).doing("open", &path)?;
    let mut report = SegmentReport {
        file: file_name(&path).unwrap_or_default(),
        compacted: held.sparse.is_some(),
        base: Offset(base),
        next: Offset(base),
        bytes,
        batches: 0,
        records: 0,
        max_timestamp: -1,
        last_generation: 0,
        valid: true,
        bad: None,
        index: Derived::Missing,
        seal: Derived::Missing,
    };
    let mut batches = std::collections::BTreeMap::new();
    let mut scan = Scan::new(file.as_ref(), 0, base, bytes).sparse(held.sparse);
    let bad: Option<DamageKind> = loop {
        match scan.next() {
            Ok(Some(found)) => {
                report.batches += 1;
                report.records += u64::try_from(found.header.record_count).unwrap_or(0);
                report.max_timestamp = report.max_timestamp.max(found.header.max_timestamp);
                report.last_generation = u32::try_from(found.header.leader_epoch).unwrap_or(0);
                report.next = Offset(scan.expected);
                batches.insert(found.position, found.next() - 1 - base);
            }
            Ok(None) => {
                report.next = Offset(scan.expected);
                break None;
            }
            Err(Stop::Bad(kind)) => break Some(kind),
            Err(Stop::Io(error)) => return Err(DiskError::new("read", &path, &error)),
        }
    };
    if let Some(kind) = bad {
        let valid_after =
            valid_after(file.as_ref(), scan.position, scan.expected, bytes).doing("read", &path)?;
        report.valid = false;
        report.bad = Some(BadBatch {
            position: scan.position,
            why: kind.to_string(),
            valid_after,
        });
    }
    report.index = index(disk, dir, base, bytes, &batches)?;
    report.seal = seal(disk, dir, base, bytes, newest, &report, scan.headers_crc)?;
    Ok(report)
}

fn file_name(path: &Path) -> Option<String> {
    path.file_name()
        .map(|name| name.to_string_lossy().into_owned())
}

/// Checks each entry of the offset index against the batches.
fn index(
    disk: &dyn Disk,
    dir: &Path,
    base: u64,
    bytes: u64,
    batches: &std::collections::BTreeMap<u64, u64>,
) -> Result<Derived, DiskError> {
    let points = durable::read(disk, &segment_path(dir, base, Kind::Index))?;
    let moments = durable::read(disk, &segment_path(dir, base, Kind::TimeIndex))?;
    let (Some(points), Some(moments)) = (points, moments) else {
        return Ok(Derived::Missing);
    };
    let Some(index) = Index::decode(&points, &moments, bytes) else {
        return Ok(Derived::Wrong);
    };
    let good = index
        .points
        .iter()
        .all(|point| batches.get(&u64::from(point.position)) == Some(&u64::from(point.last)));
    Ok(if good { Derived::Good } else { Derived::Wrong })
}

fn seal(
    disk: &dyn Disk,
    dir: &Path,
    base: u64,
    bytes: u64,
    newest: bool,
    report: &SegmentReport,
    headers_crc: u32,
) -> Result<Derived, DiskError> {
    let Some(_) = durable::read(disk, &segment_path(dir, base, Kind::Seal))? else {
        return Ok(Derived::Missing);
    };
    let Some(seal) = read_seal(disk, dir, base, bytes)? else {
        return Ok(Derived::Wrong);
    };
    let fits = seal.next == report.next.0
        && seal.max_timestamp == report.max_timestamp
        && seal.headers_crc == headers_crc
        && report.valid
        && !newest;
    Ok(if fits { Derived::Good } else { Derived::Wrong })
}

/// Inspects every log in a data directory; see [`inspect`].
pub fn inspect_all(disk: &dyn Disk, root: &Path) -> Result<Vec<Inspection>, DiskError> {
    let logs = crate::data_dir::logs(disk, root)?;
    let group_logs = crate::data_dir::group_logs(disk, root)?;
    let caches = crate::data_dir::cache_logs(disk, root)?;
    let places = logs.into_iter().chain(group_logs).map(|place| place.dir);
    places
        .chain(caches.into_iter().map(|place| place.dir))
        .map(|dir| inspect(disk, &dir))
        .collect()
}
