//! File names of a log.
//!
//! ```text
//! 00000000000000000000.log         record batches, back to back; named by the first offset
//! 00000000000000000000.index       offset -> position, sparse (derived)
//! 00000000000000000000.timeindex   time -> offset, running maxima (derived)
//! 00000000000000000000.seal        what the finished segment holds (derived)
//! durable.mark                     how far the log is known to have been synced
//! next.log                         an empty segment prepared for the next roll
//! append.times                     when the log reached which offset
//! 00000000000000000900.start       the segment of this base replaces all older ones
//! first.900                        a replica's oldest segment has this base
//! compacted.manifest               which segments compaction wrote
//! compacted.manifest.spare         its second copy
//! 00000000000000000000.7.cleaned   a compacted segment that is not yet renamed into place
//! ```

use std::path::{Path, PathBuf};

/// Kinds of files that belong to a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The records.
    Log,
    /// The offset index.
    Index,
    /// The time index.
    TimeIndex,
    /// The seal, which summarises a finished segment.
    Seal,
}

/// The name of the file that records how far the log has been synced.
pub(crate) const MARK: &str = "durable.mark";

/// Name of a prepared segment.
pub(crate) const NEXT: &str = "next.log";

/// The name of the file that records when the log reached its offsets.
pub(crate) const APPEND_TIMES: &str = "append.times";

/// The temporary name of a trimmed segment's copy.
pub(crate) const TRIM_COPY: &str = "trim.tmp";

/// The path of the marker that makes the segment at `base` the start of the log.
pub(crate) fn start_marker(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{base:020}.start"))
}

/// Parses the base from a start marker's name.
pub(crate) fn parse_start_marker(name: &str) -> Option<u64> {
    let (base, _) = parse(&format!("{}.log", name.strip_suffix(".start")?))?;
    Some(base)
}

/// Name of the compaction manifest.
pub(crate) const MANIFEST: &str = "compacted.manifest";

/// The temporary path of a segment that compaction writes. The serial number makes it unique.
pub(crate) fn cleaned(dir: &Path, base: u64, serial: u64) -> PathBuf {
    dir.join(format!("{base:020}.{serial}.cleaned"))
}

/// Identifies a file that compaction wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CleanedName {
    pub(crate) base: u64,
    pub(crate) serial: u64,
}

/// Parses the first offset and the serial number from a compacted segment's temporary name.
pub(crate) fn parse_cleaned(name: &str) -> Option<CleanedName> {
    let (digits, rest) = name.split_once('.')?;
    let (base, _) = parse(&format!("{digits}.log"))?;
    let serial = rest.strip_suffix(".cleaned")?.parse().ok()?;
    Some(CleanedName { base, serial })
}

/// The files that are derived from a segment and removed with it.
pub(crate) const DERIVED: [Kind; 3] = [Kind::Seal, Kind::TimeIndex, Kind::Index];

/// Path of one of a segment's files.
pub(crate) fn path(dir: &Path, base: u64, kind: Kind) -> PathBuf {
    let ending = match kind {
        Kind::Log => "log",
        Kind::Index => "index",
        Kind::TimeIndex => "timeindex",
        Kind::Seal => "seal",
    };
    dir.join(format!("{base:020}.{ending}"))
}

/// Parses the base and kind from the name of a segment's file.
pub(crate) fn parse(name: &str) -> Option<(u64, Kind)> {
    let (digits, ending) = name.split_once('.')?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let base = digits
        .parse()
        .ok()
        .filter(|base| i64::try_from(*base).is_ok())?;
    let kind = match ending {
        "log" => Kind::Log,
        "index" => Kind::Index,
        "timeindex" => Kind::TimeIndex,
        "seal" => Kind::Seal,
        _ => return None,
    };
    Some((base, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_twenty_digits_and_a_known_ending_name_a_segment() {
        assert_eq!(parse("00000000000000000042.log"), Some((42, Kind::Log)));
        assert_eq!(
            parse("00000000000000000042.timeindex"),
            Some((42, Kind::TimeIndex))
        );
        for name in [
            "42.log",
            "next.log",
            "0000000000000000004x.log",
            "00000000000000000042.log.tmp",
            "99999999999999999999.log",
        ] {
            assert_eq!(parse(name), None, "{name}");
        }
        let cleaned = cleaned(Path::new("/d"), 42, 7);
        assert_eq!(cleaned, Path::new("/d/00000000000000000042.7.cleaned"));
        let name = "00000000000000000042.7.cleaned";
        assert_eq!(parse(name), None);
        assert_eq!(
            parse_cleaned(name),
            Some(CleanedName {
                base: 42,
                serial: 7
            })
        );
        assert_eq!(
            path(Path::new("/d"), 7, Kind::Seal),
            Path::new("/d/00000000000000000007.seal")
        );
    }
}
