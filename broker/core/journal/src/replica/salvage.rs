//! Reads intact batches straight from a log's files, whether the log is open, closed or damaged elsewhere.

use std::path::Path;

use bytes::Bytes;
use felix_model::Offset;
use felix_model::codec::{ToEnd, WholeBatch, layout};

use super::generations::Generations;
use crate::disk::{Disk, DiskError, IoContext, read_full};
use crate::log::{Listing, Scan, Stop, valid_after};

/// The result of reading a replica's files at an offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Salvaged {
    /// The batch that holds the offset, followed by some later batches. If compaction removed that batch, the list
    /// starts with the next remaining batch.
    Batches(Vec<Bytes>),
    /// Retention or compaction has removed the offset.
    Gone,
    /// The log ends before the offset.
    Behind,
    /// The batch is damaged or cannot be read now.
    Unreadable,
}

layout! {
    enum Salvaged {
        0 => Unreadable,
        1 => Behind,
        2 => Gone,
        3 => Batches(batches as ToEnd<WholeBatch>),
    }
}

/// Reads from `from` on, until the batches fill `max_bytes` or their segment ends. Changes nothing.
pub fn salvage(
    disk: &dyn Disk,
    dir: &Path,
    generations: &Generations,
    from: Offset,
    max_bytes: usize,
) -> Result<Salvaged, DiskError> {
    let segments = Listing::read(disk, dir)?.logs;
    let Some(segment) = segments.iter().rfind(|segment| segment.base <= from.0) else {
        return Ok(segments
            .first()
            .map_or(Salvaged::Behind, |_| Salvaged::Gone));
    };
    let path = segment.path(dir);
    let file = disk.open_read_only(&path).doing("open", &path)?;
    let scan_from = |position, base| {
        Scan::new(file.as_ref(), position, base, segment.bytes).sparse(segment.sparse)
    };
    let mut scan = scan_from(0, segment.base);
    let mut batches = Vec::new();
    let mut bytes = 0;
    while bytes < max_bytes {
        let position = scan.position;
        let expected = scan.expected;
        match scan.next() {
            Ok(Some(found)) if found.next() <= from.0 => {}
            Ok(Some(found)) if generations.allow(&found.header) => {
                bytes += found.header.total_bytes();
                batches.push(scan.batch(&found));
            }
            _ if !batches.is_empty() => break,
            Ok(None) if expected > from.0 => return Ok(Salvaged::Gone),
            Ok(None) => return Ok(Salvaged::Behind),
            Ok(Some(_)) => return Ok(Salvaged::Unreadable),
            Err(Stop::Io(error)) => return Err(DiskError::new("read", &path, &error)),
            Err(Stop::Bad(_)) => {
                let next = valid_after(file.as_ref(), position, expected, segment.bytes);
                let Some(next) = next.doing("read", &path)? else {
                    return Ok(Salvaged::Unreadable);
                };
                let mut base = [0; 8];
                read_full(file.as_ref(), &mut base, next).doing("read", &path)?;
                match u64::from_be_bytes(base) {
                    base if base <= from.0 => scan = scan_from(next, base),
                    _ => return Ok(Salvaged::Unreadable),
                }
            }
        }
    }
    Ok(Salvaged::Batches(batches))
}
