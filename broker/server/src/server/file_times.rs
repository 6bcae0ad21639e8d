//! Remembers across restarts until when this machine's clock was wrong.
//!
//! Retention dates records by the modification times of their files. A file that was written under a slow clock still
//! looks old after the clock is corrected.

use std::path::Path;

use felix_journal::{Disk, DiskError, RealDisk, durable};
use felix_model::TimeMs;
use felix_model::codec;

use crate::clock::now;
use crate::logs::log::Store;

const FILE: &str = "file-time-floor";

pub(super) fn load(disk: &dyn Disk, root: &Path) -> Result<(), DiskError> {
    if let Some(bytes) = durable::read(disk, &root.join(FILE))? {
        RealDisk::raise_file_time_floor(decode(&bytes).unwrap_or_else(now));
    }
    Ok(())
}

/// Writes the floor if it differs from `saved`. Blocking.
pub(super) fn save(store: &Store, saved: &mut TimeMs) {
    // Reading the time raises the floor if the clock is wrong.
    now();
    let floor = RealDisk::file_time_floor();
    if floor != *saved {
        match durable::replace(store.disk.as_ref(), &store.root.join(FILE), &encode(floor)) {
            Ok(()) => *saved = floor,
            Err(error) => tracing::warn!(%error, "cannot save that the clock is wrong"),
        }
    }
}

/// Writes the time twice, so that damage shows.
fn encode(floor: TimeMs) -> Vec<u8> {
    codec::encode(&(floor, floor))
}

fn decode(bytes: &[u8]) -> Option<TimeMs> {
    let (time, copy): (TimeMs, TimeMs) = codec::decode(bytes)?;
    (time == copy).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn a_file_that_is_cut_or_has_a_flipped_bit_gives_no_floor() {
        let floor = TimeMs(1_800_000_000_000);
        assert_eq!(decode(&encode(floor)), Some(floor));
        for bit in 0..128 {
            let mut bytes = encode(floor);
            assert_eq!(decode(&bytes[..bit / 8]), None);
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bytes), None);
        }
    }

    #[test]
    fn the_floor_keeps_its_bytes() {
        let floor = TimeMs(1_800_000_000_000);
        golden::check("file-time-floor", &floor, &encode(floor), decode);
    }
}
