//! The durable mark, which records how far a log has been synced and during which boot.
//!
//! It is overwritten after each sync but is not synced itself, because a stale mark only makes recovery more cautious.
//! It fits in one sector, so the write is atomic.
//!
//! ```text
//! magic "FXDM" u32 | version u16 | flags u16 | boot 16 bytes | segment base u64 | bytes u64 |
//! next offset u64 | max timestamp i64 | last generation u32 | crc32c u32          (big-endian, 64 bytes)
//! ```
//!
//! flags bit 0: `boot` is given.

use bytes::BufMut;
use felix_model::codec::{Cursor, Encoding, Envelope, Field, layout};

use crate::disk::{Boot, Disk};

const FILE: Envelope = Envelope::new(b"FXDM");
const VERSION: u16 = 1;
const BOOT_GIVEN: u16 = 1;

/// Length of the file.
pub(crate) const MARK_BYTES: usize = 64;

/// A position in the log up to which everything has been synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The id of the machine's boot during which this position was recorded.
    pub(crate) boot: Option<Boot>,
    /// The segment's first offset. All older segments are fully durable.
    pub(crate) segment: u64,
    /// Durable bytes of that segment.
    pub(crate) bytes: u64,
    /// The first offset after the durable bytes.
    pub(crate) next: u64,
    /// The largest record time among the durable bytes, or -1.
    pub(crate) max_timestamp: i64,
    /// The newest generation that may have appended batches, even if none of them remains.
    pub(crate) last_generation: u32,
}

layout! {
    Mark [VERSION] { boot as FlaggedBoot, segment, bytes, next, max_timestamp, last_generation }
}

/// The flags and the boot id, which is all zeros if it is not given.
struct FlaggedBoot;

impl Encoding<Option<Boot>> for FlaggedBoot {
    fn put(boot: &Option<Boot>, to: &mut impl BufMut) {
        boot.map_or(0, |_| BOOT_GIVEN).put(to);
        boot.unwrap_or_default().put(to);
    }

    fn read(from: &mut impl Cursor) -> Option<Option<Boot>> {
        let flags: u16 = from.field()?;
        let boot = from.field()?;
        Some((flags & BOOT_GIVEN != 0).then_some(boot))
    }
}

impl Mark {
    /// Whether the machine has not rebooted since the mark was written.
    pub(crate) fn is_of_this_boot(&self, disk: &dyn Disk) -> bool {
        self.boot.is_some() && self.boot == disk.boot()
    }

    /// The file's bytes.
    pub(crate) fn encode(&self) -> [u8; MARK_BYTES] {
        FILE.encode_array(self)
    }

    /// Decodes a mark. `None` if it is malformed or fails its checksum.
    pub(crate) fn decode(file: &[u8]) -> Option<Self> {
        FILE.decode(file.get(..MARK_BYTES)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_mark_round_trips_and_any_flipped_bit_is_detected() {
        let mark = Mark {
            boot: Some([7; 16]),
            segment: 40,
            bytes: 1234,
            next: 99,
            max_timestamp: -1,
            last_generation: 3,
        };
        let file = mark.encode();
        assert_eq!(Mark::decode(&file), Some(mark));
        assert_eq!(Mark::decode(&file[..MARK_BYTES - 1]), None);
        for bit in 0..MARK_BYTES * 8 {
            let mut bad = file;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Mark::decode(&bad), None, "bit {bit}");
        }
    }

    #[test]
    fn a_mark_keeps_its_bytes_with_and_without_a_boot() {
        for (name, boot) in [("mark", Some([7; 16])), ("mark-without-boot", None)] {
            let mark = Mark {
                boot,
                segment: 40,
                bytes: 1234,
                next: 99,
                max_timestamp: -1,
                last_generation: 3,
            };
            golden::check(name, &mark, &mark.encode(), Mark::decode);
        }
    }
}
