//! Finds a flipped bit in an offset of a compacted segment.
//!
//! A batch's CRC does not cover its offset, and compaction leaves gaps, so a wrong offset can look valid. The segment's
//! seal (summary file) has a CRC over all headers. If exactly one bit was flipped, the difference between the stored
//! and the computed CRC identifies that bit.

use felix_model::codec::Cursor;
use felix_model::{BatchHeader, HEADER_BYTES};

use crate::disk::{DiskFile, read_full};
use crate::log::{Seal, UNCOVERED_BYTES};

/// The polynomial of CRC-32C, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const HEADER_BITS: usize = UNCOVERED_BYTES * 8;

/// A batch whose stored offset is wrong.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moved {
    pub(super) position: u64,
    /// The offset that it had when the segment was sealed.
    pub(super) base: u64,
}

/// Finds the batch whose offset has one flipped bit. `None` if the headers are intact or damaged in another way. Other
/// damage can look like one flipped bit, so a peer must confirm the result.
pub(super) fn find(file: &dyn DiskFile, seal: &Seal) -> Option<Moved> {
    let mut batches = Vec::new();
    let mut position = 0;
    let mut crc = 0;
    while position < seal.bytes {
        let mut bytes = [0; HEADER_BYTES];
        read_full(file, &mut bytes, position).ok()?;
        let length = BatchHeader::parse(&bytes).ok()?.total_bytes();
        crc = crc32c::crc32c_append(crc, bytes.get(..UNCOVERED_BYTES)?);
        batches.push((position, bytes.as_slice().field::<u64>()?));
        position += length as u64;
    }
    let bit = flipped_bit(crc ^ seal.headers_crc, batches.len() * HEADER_BITS)?;
    let (position, stored) = *batches.get(bit / HEADER_BITS)?;
    // The offset is the header's first eight bytes, and is big-endian.
    let bytes_after = 7_usize.checked_sub(bit % HEADER_BITS / 8)?;
    let base = stored ^ (1 << (bytes_after * 8 + bit % 8));
    Some(Moved { position, base })
}

/// Finds the bit that changes the CRC of a `bits`-bit message by `difference` when it is flipped. Within each byte,
/// bits are counted from the lowest.
fn flipped_bit(difference: u32, bits: usize) -> Option<usize> {
    let one_bit_earlier = |change: &u32| Some((change >> 1) ^ (POLYNOMIAL * (change & 1)));
    let changes = std::iter::successors(Some(POLYNOMIAL), one_bit_earlier);
    let mut candidates = (0..bits).rev().zip(changes);
    candidates.find_map(|(bit, change)| (change == difference).then_some(bit))
}
