//! Receives a snapshot from the leader. A member needs one if the leader has already purged entries that the member
//! lacks.
//!
//! The member reports its revision, and the leader sends the later batches unchanged, in chunks. The member checks each
//! chunk's checksum and position, and stages it in a file. After the last chunk, it verifies the whole file and appends
//! it to the record log.

use std::io::IoSlice;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use felix_journal::{Disk, DiskError, DiskFile, durable};
use felix_model::BatchHeader;
use felix_model::batch;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::machine::staging_file;
use super::raft_dir::{RaftDir, RaftDirRefused};
use super::records::{RecordState, RecordsFailed, stamp_of};

/// The file of a snapshot that is being received.
pub(crate) const INCOMING: &str = "incoming";

/// Bytes of records in one chunk. A larger batch gets a chunk of its own.
pub(crate) const CHUNK_BYTES: usize = 1024 * 1024;

/// Bytes of the staged file that are read at a time while it is copied into the record log.
const TAKE_BYTES: usize = 4 * 1024 * 1024;

/// Describes the staged file, so that it can be verified after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Staged {
    /// The revision just before the file's first record.
    pub(crate) after: u64,
    /// The file's length in bytes.
    pub(crate) bytes: u64,
    /// The file's SHA-256, in hex.
    pub(crate) sum: String,
}

/// Why a snapshot transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum StageFailed {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A metadata file could not be read or written.
    #[error(transparent)]
    RaftDir(#[from] RaftDirRefused),
    /// The record log failed.
    #[error(transparent)]
    Records(#[from] RecordsFailed),
    /// This snapshot's transfer has not begun, or another has replaced it.
    #[error("no transfer of snapshot {id} is in progress")]
    Unknown {
        /// The snapshot's id.
        id: String,
    },
    /// A chunk is out of sequence.
    #[error("a chunk starts after revision {found}, but should start after {expected}")]
    Order {
        /// The expected revision.
        expected: u64,
        /// The revision received.
        found: u64,
    },
    /// The data is corrupt.
    #[error("{what} is damaged: {why}")]
    Damaged {
        /// Either a chunk or the whole snapshot.
        what: &'static str,
        /// The check that failed.
        why: String,
    },
}

/// A transfer in progress.
#[derive(Debug)]
pub(crate) struct Incoming {
    id: String,
    file: Arc<dyn DiskFile>,
    after: u64,
    next: u64,
    bytes: u64,
    sum: Sha256,
}

impl Incoming {
    /// Starts receiving the records after a revision, and discards any earlier transfer.
    pub(crate) fn begin(raft_dir: &RaftDir, id: &str, after: u64) -> Result<Self, StageFailed> {
        clear(raft_dir)?;
        let path = staging_file(raft_dir);
        let file = durable::create(&*raft_dir.disk, &path)?;
        Ok(Self {
            id: id.to_owned(),
            file,
            after,
            next: after,
            bytes: 0,
            sum: Sha256::new(),
        })
    }

    /// Stages a chunk of whole batches, which must start at the next revision.
    pub(crate) fn take(
        &mut self,
        id: &str,
        after: u64,
        sum: u32,
        chunk: &Bytes,
    ) -> Result<u64, StageFailed> {
        if id != self.id {
            return Err(StageFailed::Unknown { id: id.to_owned() });
        }
        if after != self.next {
            return Err(StageFailed::Order {
                expected: self.next,
                found: after,
            });
        }
        let found = batch::checksum(chunk);
        if found != sum {
            return Err(StageFailed::Damaged {
                what: "a chunk",
                why: format!("its checksum is {found:08x}, not {sum:08x}"),
            });
        }
        let mut next = self.next;
        for batch in split(chunk.clone())? {
            next = check(&batch, next)?;
        }
        let path = std::path::Path::new(INCOMING);
        self.file
            .write_at(&[IoSlice::new(chunk)], self.bytes)
            .map_err(|error| DiskError::new("write", path, &error))?;
        self.sum.update(chunk);
        self.bytes += chunk.len() as u64;
        self.next = next;
        Ok(next)
    }

    /// Ends the transfer. Checks that it is complete and has the announced checksum, then syncs the file.
    pub(crate) fn end(self, id: &str, revision: u64, sum: &str) -> Result<Staged, StageFailed> {
        if id != self.id {
            return Err(StageFailed::Unknown { id: id.to_owned() });
        }
        if revision != self.next {
            return Err(StageFailed::Order {
                expected: self.next,
                found: revision,
            });
        }
        let found = hex(&self.sum.finalize());
        if found != sum {
            return Err(StageFailed::Damaged {
                what: "a snapshot",
                why: format!("its checksum is {found}, not {sum}"),
            });
        }
        let path = std::path::Path::new(INCOMING);
        self.file
            .sync_data()
            .map_err(|error| DiskError::new("sync", path, &error))?;
        Ok(Staged {
            after: self.after,
            bytes: self.bytes,
            sum: found,
        })
    }
}

/// Removes the staged file.
pub(crate) fn clear(raft_dir: &RaftDir) -> Result<(), RaftDirRefused> {
    raft_dir.remove(INCOMING)
}

/// Appends the staged batches to the record log, skipping those that it already has.
pub(crate) fn take(
    raft_dir: &RaftDir,
    staged: &Staged,
    held: &mut RecordState,
) -> Result<(), StageFailed> {
    let file = open_checked(raft_dir, staged)?;
    let mut have = held.reach().revision;
    let mut position = 0;
    let mut rest = BytesMut::new();
    while position < staged.bytes {
        let part = read(&*file, position, staged.bytes)?;
        position += part.len() as u64;
        rest.extend_from_slice(&part);
        let (whole, cut) = split_whole(rest.split().freeze())?;
        rest.extend_from_slice(&cut);
        let mut missing = Vec::new();
        for batch in whole {
            let header = header(&batch)?;
            if header.base().0 >= have {
                have = check(&batch, have)?;
                missing.push(batch);
            }
        }
        held.take(&missing)?;
    }
    match rest.is_empty() {
        true => Ok(()),
        false => Err(damaged("ends inside a batch")),
    }
}

/// Opens the staged file and verifies all of it before any of it is used.
fn open_checked(raft_dir: &RaftDir, staged: &Staged) -> Result<Arc<dyn DiskFile>, StageFailed> {
    let path = staging_file(raft_dir);
    let disk: &dyn Disk = &*raft_dir.disk;
    let file = disk
        .open_read_only(&path)
        .map_err(|error| DiskError::new("open", &path, &error))?;
    let mut position = 0;
    let mut sum = Sha256::new();
    while position < staged.bytes {
        let part = read(&*file, position, staged.bytes)?;
        sum.update(&part);
        position += part.len() as u64;
    }
    let found = hex(&sum.finalize());
    match found == staged.sum {
        true => Ok(file),
        false => Err(damaged(&format!(
            "its checksum is {found}, not {}",
            staged.sum
        ))),
    }
}

fn read(file: &dyn DiskFile, position: u64, end: u64) -> Result<Vec<u8>, StageFailed> {
    let length = usize::try_from(end - position)
        .unwrap_or(TAKE_BYTES)
        .min(TAKE_BYTES);
    let mut part = vec![0; length];
    let path = std::path::Path::new(INCOMING);
    let count = file
        .read_at(&mut part, position)
        .map_err(|error| DiskError::new("read", path, &error))?;
    part.truncate(count);
    match count {
        0 => Err(damaged(&format!("it ends after {position} bytes"))),
        _ => Ok(part),
    }
}

fn damaged(why: &str) -> StageFailed {
    StageFailed::Damaged {
        what: "a snapshot",
        why: why.to_owned(),
    }
}

fn header(batch: &Bytes) -> Result<BatchHeader, StageFailed> {
    BatchHeader::parse(batch).map_err(|why| damaged(&why.to_string()))
}

/// Checks that a batch is intact, has a `raft` header and starts at revision `at`. Returns the revision after it.
fn check(batch: &Bytes, at: u64) -> Result<u64, StageFailed> {
    let header = batch::verify_checksum(batch).map_err(|why| damaged(&why.to_string()))?;
    let stamp = stamp_of(batch)?;
    if stamp.base != at {
        return Err(StageFailed::Order {
            expected: at,
            found: stamp.base,
        });
    }
    Ok(header.next_offset().0)
}

/// Splits bytes into batches, and fails if the last one is incomplete.
fn split(bytes: Bytes) -> Result<Vec<Bytes>, StageFailed> {
    let (whole, rest) = split_whole(bytes)?;
    match rest.is_empty() {
        true => Ok(whole),
        false => Err(damaged("ends inside a batch")),
    }
}

/// Splits bytes into whole batches and an incomplete remainder.
fn split_whole(mut bytes: Bytes) -> Result<(Vec<Bytes>, Bytes), StageFailed> {
    let mut whole = Vec::new();
    // A batch starts with its offset and length, which give its size.
    while let Some(mut head) = bytes.get(8..12) {
        let length = head.get_u32() as usize + 12;
        if length > bytes.len() {
            break;
        }
        whole.push(bytes.split_to(length));
    }
    Ok((whole, bytes))
}

/// Lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write as _;
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}
