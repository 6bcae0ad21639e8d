//! The compaction manifest, which lists the compacted segments and how far the log is compacted.
//!
//! Replacing this file commits a compaction. From then on the old segments are not part of the log, even if their files
//! still exist.
//!
//! ```text
//! magic "FXCM" u32 | version u16 | flags u16 | serial u64 | cleaned to u64 | tombstone floor u64 | segments u32 |
//! per segment: base u64 | next u64 | bytes u64 | serial u64 | crc32c u32                          (big-endian)
//! ```

use std::path::Path;

use felix_model::Offset;
use felix_model::codec::{Envelope, layout};

use super::{Damage, DamageKind, names};
use crate::disk::{Disk, DiskError};
use crate::spare;

const FILE: Envelope = Envelope::new(b"FXCM");
const VERSION: u16 = 1;
const NO_FLAGS: u16 = 0;

/// Describes the compacted prefix of a segment, in which offsets may be missing. The first batch after the prefix
/// starts at offset `next`, even if the previous batch ended earlier. The rest of the segment has no gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sparse {
    /// The length of the prefix in bytes.
    pub(crate) bytes: u64,
    /// The first offset after the prefix.
    pub(crate) next: u64,
}

/// A segment that compaction wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The segment's first offset, which is also the name of its file.
    pub(crate) base: u64,
    pub(crate) sparse: Sparse,
    /// A serial number that distinguishes its file from others with the same first offset; see [`names::cleaned`].
    pub(crate) serial: u64,
}

/// The manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The serial number of the newest compacted segment. Serial numbers are never reused.
    pub(crate) serial: u64,
    /// The log is compacted below this offset (exclusive).
    pub(crate) cleaned_to: u64,
    /// Compaction may have dropped tombstones below this offset (exclusive).
    pub(crate) tombstone_floor: u64,
    /// The compacted segments, sorted by base.
    pub(crate) entries: Vec<Entry>,
}

layout! {
    Manifest [VERSION, NO_FLAGS] { serial, cleaned_to, tombstone_floor, entries }
    Entry { base, sparse, serial }
    Sparse { next, bytes }
}

impl Manifest {
    /// Reads the manifest of a log. A log that was never compacted has none.
    ///
    /// # Errors
    /// The outer error is an I/O error. The inner error means that the manifest does not decode. That counts as damage,
    /// because the file is replaced atomically and a crash cannot tear it.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Result<Self, Damage>, DiskError> {
        let path = dir.join(names::MANIFEST);
        let Some(bytes) = spare::read(disk, &path, |file, _| Self::decode(file).is_none())? else {
            return Ok(Ok(Self::default()));
        };
        Ok(Self::decode(&bytes).ok_or(Damage {
            file: path,
            position: 0,
            offset: Offset(0),
            kind: DamageKind::Manifest,
        }))
    }

    /// Replaces the manifest file durably.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        spare::replace(disk, &dir.join(names::MANIFEST), &self.encode())
    }

    /// Rewrites the manifest file or its spare copy if one of them is damaged.
    pub(crate) fn refresh(&self, disk: &dyn Disk, dir: &Path) {
        if !self.is_blank() {
            spare::refresh(disk, &dir.join(names::MANIFEST), &self.encode());
        }
    }

    /// Whether the manifest has nothing to record.
    pub(crate) fn is_blank(&self) -> bool {
        *self == Self::default()
    }

    /// Adds a segment, and removes the entries that it replaces.
    pub(crate) fn put(&mut self, entry: Entry) {
        let replaced = entry.base..entry.sparse.next.max(entry.base + 1);
        self.entries.retain(|held| !replaced.contains(&held.base));
        let at = self.entries.partition_point(|held| held.base < entry.base);
        self.entries.insert(at, entry);
    }

    fn encode(&self) -> Vec<u8> {
        FILE.encode(self)
    }

    fn decode(file: &[u8]) -> Option<Self> {
        let manifest: Self = FILE.decode(file)?;
        let mut after = 0;
        for entry in &manifest.entries {
            if entry.base < after
                || entry.sparse.next < entry.base
                || entry.serial > manifest.serial
            {
                return None;
            }
            after = entry.sparse.next;
        }
        Some(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    fn entry(base: u64, next: u64, serial: u64) -> Entry {
        let sparse = Sparse { bytes: 9, next };
        Entry {
            base,
            sparse,
            serial,
        }
    }

    #[test]
    fn a_manifest_round_trips_and_any_flipped_bit_is_detected() {
        let manifest = Manifest {
            serial: 7,
            cleaned_to: 90,
            tombstone_floor: 80,
            entries: vec![entry(0, 40, 7), entry(60, 90, 3)],
        };
        let file = manifest.encode();
        assert_eq!(Manifest::decode(&file), Some(manifest));
        for length in 0..file.len() {
            assert_eq!(Manifest::decode(&file[..length]), None, "{length} bytes");
        }
        for bit in 0..file.len() * 8 {
            let mut bad = file.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Manifest::decode(&bad), None, "bit {bit}");
        }
        let blank = Manifest::default();
        assert!(blank.is_blank());
        assert_eq!(Manifest::decode(&blank.encode()), Some(blank));
    }

    #[test]
    fn a_new_entry_replaces_the_entries_that_it_covers() {
        let mut manifest = Manifest::default();
        for held in [
            entry(0, 10, 1),
            entry(10, 20, 2),
            entry(20, 30, 3),
            entry(30, 40, 4),
        ] {
            manifest.put(held);
        }
        manifest.put(entry(10, 30, 5));
        assert_eq!(
            manifest.entries,
            [entry(0, 10, 1), entry(10, 30, 5), entry(30, 40, 4)]
        );
    }

    #[test]
    fn a_manifest_keeps_its_bytes() {
        let manifest = Manifest {
            serial: 7,
            cleaned_to: 90,
            tombstone_floor: 80,
            entries: vec![entry(0, 40, 7), entry(60, 90, 3)],
        };
        golden::check(
            "compaction-manifest",
            &manifest,
            &manifest.encode(),
            Manifest::decode,
        );
    }
}
