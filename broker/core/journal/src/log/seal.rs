//! The seal, which summarises a finished segment so that opening the log need not read the segment again.
//!
//! It is written only after the segment is synced. A missing, torn or stale seal is rebuilt from the segment.
//!
//! ```text
//! magic "FXSL" u32 | version u16 | flags u16 | base offset u64 | next offset u64 | bytes u64 |
//! max timestamp i64 | last generation u32 | headers crc32c u32 |
//! index bytes u32 | index crc32c u32 | time index bytes u32 | time index crc32c u32 | crc32c u32
//! ```
//!
//! Big-endian, 68 bytes. The headers checksum covers the first 21 bytes of every batch. Each batch's own checksum
//! covers the rest, so together they cover every byte of the file.

use felix_model::codec::{Envelope, layout};

const FILE: Envelope = Envelope::new(b"FXSL");
const VERSION: u16 = 1;
const NO_FLAGS: u16 = 0;

/// Length of the file.
pub(crate) const SEAL_BYTES: usize = 68;

/// The number of bytes at the start of a batch that its checksum does not cover. They include the checksum field
/// itself.
pub(crate) const UNCOVERED_BYTES: usize = 21;

/// The summary of a finished segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seal {
    /// First offset.
    pub(crate) base: u64,
    /// The first offset after the segment.
    pub(crate) next: u64,
    /// Length of the `.log` file.
    pub(crate) bytes: u64,
    /// Largest record time, or -1.
    pub(crate) max_timestamp: i64,
    /// Generation of its last batch.
    pub(crate) last_generation: u32,
    /// The checksum of the header bytes that the batches' own checksums omit.
    pub(crate) headers_crc: u32,
    /// Length and checksum of the `.index` file.
    pub(crate) index: FileSum,
    /// Length and checksum of the `.timeindex` file.
    pub(crate) time_index: FileSum,
}

/// Length and checksum of a small file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileSum {
    /// Its length.
    pub(crate) bytes: u32,
    /// Its crc32c.
    pub(crate) crc: u32,
}

/// The sums of a segment's two index files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexSums {
    pub(crate) index: FileSum,
    pub(crate) time_index: FileSum,
}

impl IndexSums {
    pub(crate) fn of(index: &[u8], time_index: &[u8]) -> Self {
        Self {
            index: FileSum::of(index),
            time_index: FileSum::of(time_index),
        }
    }
}

layout! {
    Seal [VERSION, NO_FLAGS] { base, next, bytes, max_timestamp, last_generation, headers_crc, index, time_index }
    FileSum { bytes, crc }
}

impl FileSum {
    /// Computes the length and checksum of `file`.
    pub(crate) fn of(file: &[u8]) -> Self {
        Self {
            bytes: u32::try_from(file.len()).unwrap_or(u32::MAX),
            crc: crc32c::crc32c(file),
        }
    }
}

impl Seal {
    /// The file's bytes.
    pub(crate) fn encode(&self) -> [u8; SEAL_BYTES] {
        FILE.encode_array(self)
    }

    /// Decodes a seal. `None` if it is malformed or fails its checksum.
    pub(crate) fn decode(file: &[u8]) -> Option<Self> {
        FILE.decode(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_seal_round_trips_and_any_flipped_bit_is_detected() {
        let seal = Seal {
            base: 40,
            next: 99,
            bytes: 1234,
            max_timestamp: 5,
            last_generation: 3,
            headers_crc: 0xABCD,
            index: FileSum::of(b"index"),
            time_index: FileSum::of(b""),
        };
        let file = seal.encode();
        assert_eq!(Seal::decode(&file), Some(seal));
        for bit in 0..SEAL_BYTES * 8 {
            let mut bad = file;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Seal::decode(&bad), None, "bit {bit}");
        }
    }

    #[test]
    fn a_seal_keeps_its_bytes() {
        let seal = Seal {
            base: 40,
            next: 99,
            bytes: 1234,
            max_timestamp: 5,
            last_generation: 3,
            headers_crc: 0xABCD,
            index: FileSum::of(b"index"),
            time_index: FileSum::of(b"time index"),
        };
        golden::check("seal", &seal, &seal.encode(), Seal::decode);
    }
}
