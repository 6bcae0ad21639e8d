//! Copies the compacted prefix of a log to another broker, chunk by chunk.
//!
//! ```text
//! part of a segment:  0 u8 | base u64 | position u64 | bytes
//! last chunk:         1 u8 | end u64 | cleaned to u64 | tombstone floor u64 |
//!                     per segment: base u64 | next u64 | bytes u64                    (big-endian)
//! ```

use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use felix_model::Offset;
use felix_model::codec::{self, Cursor, ToEnd, layout};

use crate::disk::{Disk, DiskError, DiskFile, IoContext, read_full};
use crate::durable;
use crate::log::{End, Entry, Kind, Manifest, SearchFailed, Sparse, mark_file, segment_path};
use crate::reader::LogReader;

const CHUNK_BYTES: u64 = 1024 * 1024;

/// The fields at the start of a chunk.
enum ChunkHead {
    /// The bytes of a segment from `position` on follow.
    Part {
        base: u64,
        position: u64,
    },
    Last(Table),
}

/// Describes the whole copy.
struct Table {
    end: u64,
    cleaned_to: u64,
    tombstone_floor: u64,
    segments: Vec<CopiedSegment>,
}

struct CopiedSegment {
    base: u64,
    sparse: Sparse,
}

layout! { enum ChunkHead { 0 => Part { base, position }, 1 => Last(table) } }

layout! {
    Table { end, cleaned_to, tombstone_floor, segments as ToEnd }
    CopiedSegment { base, sparse }
}

/// A snapshot of the compacted first part of a log, or just the log's start offset if nothing is compacted. It holds
/// the files open, so later compaction and retention do not affect it.
#[derive(Debug)]
pub struct Prefix {
    dir: PathBuf,
    parts: Vec<Part>,
    last: Bytes,
    end: Offset,
}

#[derive(Debug)]
struct Part {
    file: Arc<dyn DiskFile>,
    base: u64,
    position: u64,
    bytes: u64,
}

impl Prefix {
    /// The maximum total size of `chunks` chunks, in bytes.
    #[must_use]
    pub fn bytes_of(chunks: u32) -> u64 {
        u64::from(chunks) * CHUNK_BYTES
    }

    /// Captures the part of a log that is compacted now. Waits for a running compaction.
    ///
    /// # Errors
    /// Any I/O error, or `NotFound` if retention removes a segment at that moment.
    pub fn of(log: &LogReader) -> Result<Self, DiskError> {
        let shared = log.shared();
        let manifest = shared.manifest();
        let segments = shared.segments().clone();
        let compacted = segments
            .iter()
            .rposition(|segment| segment.sparse.is_some());
        let mut end = segments.first().map_or(0, |segment| segment.base);
        let mut parts = Vec::new();
        let mut copied = Vec::new();
        for (index, segment) in segments
            .iter()
            .enumerate()
            .take(compacted.map_or(0, |last| last + 1))
        {
            let file = segment.file(shared).map_err(|failed| match failed {
                SearchFailed::Io(error) => error,
                SearchFailed::Gone => {
                    DiskError::new("open", &segment.path(shared), &ErrorKind::NotFound.into())
                }
            })?;
            // The last compacted segment may end with records that were not compacted. Copy only its compacted part.
            let (next, length) = match segment.sparse {
                Some(sparse) if Some(index) == compacted => (sparse.next, sparse.bytes),
                Some(_) | None => (segment.next(), segment.bytes()),
            };
            parts.extend(
                (0..length.max(1))
                    .step_by(CHUNK_BYTES as usize)
                    .map(|position| Part {
                        file: Arc::clone(&file),
                        base: segment.base,
                        position,
                        bytes: CHUNK_BYTES.min(length - position),
                    }),
            );
            copied.push(CopiedSegment {
                base: segment.base,
                sparse: Sparse {
                    bytes: length,
                    next,
                },
            });
            end = next;
        }
        let table = Table {
            end,
            cleaned_to: manifest.cleaned_to.min(end),
            tombstone_floor: manifest.tombstone_floor.min(end),
            segments: copied,
        };
        Ok(Self {
            dir: shared.dir.clone(),
            parts,
            last: codec::encode(&ChunkHead::Last(table)).into(),
            end: Offset(end),
        })
    }

    /// The offset at which the copy ends (exclusive).
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// The number of chunks in the copy.
    #[must_use]
    pub fn chunks(&self) -> u32 {
        u32::try_from(self.parts.len() + 1).unwrap_or(u32::MAX)
    }

    /// Reads one chunk.
    pub fn chunk(&self, index: u32) -> Result<Bytes, DiskError> {
        let Some(part) = self.parts.get(index as usize) else {
            return Ok(self.last.clone());
        };
        let mut chunk = codec::encode(&ChunkHead::Part {
            base: part.base,
            position: part.position,
        });
        let mut bytes = vec![0; part.bytes as usize];
        let path = segment_path(&self.dir, part.base, Kind::Log);
        let read = read_full(part.file.as_ref(), &mut bytes, part.position).doing("read", &path)?;
        chunk.extend(bytes.drain(..read));
        Ok(chunk.into())
    }
}

/// Stores a chunk beside the log in `dir`, which may be open. Chunks come in order, and index zero starts a new copy.
/// After the last chunk, the copy is checked and synced. It is then ready for [`super::replace`].
///
/// # Errors
/// Any I/O error, or `InvalidData` if the chunks do not form a log.
pub fn stage(disk: &dyn Disk, dir: &Path, index: u32, mut chunk: &[u8]) -> Result<(), DiskError> {
    let staged = match index {
        0 => super::begin_replacement(disk, dir)?,
        _ => super::staged(dir),
    };
    match chunk.field() {
        Some(ChunkHead::Part { base, position }) => {
            let path = segment_path(&staged, base, Kind::Log);
            let file = match position {
                0 => durable::create(disk, &path)?,
                _ => disk.open(&path).doing("open", &path)?,
            };
            if file.byte_len().doing("measure", &path)? != position {
                return Err(invalid(&staged, "a chunk is missing"));
            }
            if !chunk.is_empty() {
                file.write_at(&[IoSlice::new(chunk)], position)
                    .doing("write", &path)?;
            }
            file.sync_data().doing("sync", &path)
        }
        Some(ChunkHead::Last(table)) => complete(disk, &staged, &table),
        None => Err(invalid(&staged, "a chunk is malformed")),
    }
}

fn complete(disk: &dyn Disk, staged: &Path, table: &Table) -> Result<(), DiskError> {
    let end = table.end;
    let entries = table.segments.iter().map(|segment| Entry {
        base: segment.base,
        sparse: segment.sparse,
        serial: 0,
    });
    let manifest = Manifest {
        serial: 0,
        cleaned_to: table.cleaned_to,
        tombstone_floor: table.tombstone_floor,
        entries: entries.collect(),
    };
    if !manifest.is_blank() {
        manifest.write(disk, staged)?;
    }
    if manifest.entries.last().is_none_or(|last| last.base < end) {
        durable::create(disk, &segment_path(staged, end, Kind::Log))?;
    }
    durable::replace(disk, &mark_file(staged), &End::empty(end).mark(disk))?;
    // Verify every batch of the copy, because damage on the sender's disk must not replace a good log.
    let checked = crate::log::plan(disk, staged, u64::MAX);
    checked
        .map(drop)
        .map_err(|refused| invalid(staged, &refused.to_string()))
}

fn invalid(staged: &Path, why: &str) -> DiskError {
    DiskError::new(
        "copy a log to",
        staged,
        &std::io::Error::new(ErrorKind::InvalidData, why),
    )
}
