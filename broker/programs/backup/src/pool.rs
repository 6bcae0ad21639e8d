//! Keeps the chunks that the incremental backups of one location share.
//!
//! A chunk is named after its content. Archives are cut where their content says, so a log gives the same chunks after
//! it has grown, has lost its oldest records, or is sent by another replica. Each backup lists its chunks in order, and
//! each of its parts is a range of that list.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use felix_store::{ErrorKind, Keys, Store};
use futures_util::stream;

use crate::manifest::{CHUNKED_PARTS, Part};
use crate::parts::{Cut, Parts, read_chunk, write_chunk};
use crate::{Events, Failure, location};

/// The folder of the chunks, beside the backups.
const FOLDER: &str = "chunks";
/// The size limit of a backup's list of chunks, which is held in memory.
const LIST_BYTES_MAX: u64 = 1 << 30;

/// The fingerprint of a chunk's content.
pub(crate) type ChunkId = [u8; 32];

/// The chunks of a location, as one backup uses them.
#[derive(Debug)]
pub(crate) struct Pool {
    /// The location, which also holds the backups.
    pub(crate) parent: Store,
    /// The chunks of this backup's parts.
    list: Mutex<Vec<ChunkId>>,
    /// The chunks that the location has. Only a backup that is being written knows them.
    stored: Mutex<HashSet<ChunkId>>,
    /// Whether a chunk was found missing, damaged or archived. From then on, each is read before it is reused.
    is_suspect: AtomicBool,
}

impl Pool {
    pub(crate) fn new(parent: Store, list: Vec<ChunkId>) -> Self {
        Self {
            parent,
            list: Mutex::new(list),
            stored: Mutex::default(),
            is_suspect: AtomicBool::new(false),
        }
    }

    /// Opens the chunks of the finished backup in `own`.
    pub(crate) async fn open(own: &Store, list: &Part, events: &Events) -> Result<Self, Failure> {
        let parent = location::open(&location::parent(own.location())?, events)?;
        if parent.folders(FOLDER).await?.is_empty() {
            return Err(Failure::Damaged(format!(
                "it is incremental, and the folder {FOLDER} beside it is missing or empty; copy the whole location"
            )));
        }
        Ok(Self::new(parent, read_list(own, list).await?))
    }

    /// Finds out which chunks the location has.
    pub(crate) async fn survey(&self) -> Result<(), Failure> {
        let objects = self.parent.list(FOLDER).await?;
        let whole = objects.iter().filter(|object| !object.is_unfinished);
        *lock(&self.stored) = whole.filter_map(|object| id_of(&object.name)).collect();
        Ok(())
    }

    /// The names of the objects that `used` lacks, including those of interrupted uploads. Other tools' objects stay.
    pub(crate) async fn unused(&self, used: &HashSet<ChunkId>) -> Result<Vec<String>, Failure> {
        let mut objects = self.parent.list(FOLDER).await?;
        objects.retain(|object| {
            let id = object.name.split('#').next().and_then(id_of);
            id.is_some_and(|id| object.is_unfinished || !used.contains(&id))
        });
        Ok(objects.into_iter().map(|object| object.name).collect())
    }

    /// Uploads a chunk unless the location has it. Returns whether it did.
    pub(crate) async fn add(
        &self,
        keys: &Keys,
        id: ChunkId,
        chunk: Bytes,
    ) -> Result<bool, Failure> {
        if self.has_all(&[id]) && (!self.is_suspect() || self.read(keys, id).await.is_ok()) {
            return Ok(false);
        }
        write_chunk(&self.parent, keys, &name_of(&id), chunk).await?;
        lock(&self.stored).insert(id);
        Ok(true)
    }

    pub(crate) async fn read(&self, keys: &Keys, id: ChunkId) -> Result<Bytes, Failure> {
        let name = name_of(&id);
        let read = read_chunk(&self.parent, keys, &name)
            .await
            .and_then(|chunk| {
                // Decrypting has checked an encrypted chunk, whose id may come from an older key.
                match keys.current().is_some() || keys.fingerprint(&chunk) == id {
                    true => Ok(chunk),
                    false => Err(Failure::Damaged(format!("{name} is damaged"))),
                }
            });
        let is_archived =
            matches!(&read, Err(Failure::Store(it)) if it.kind() == ErrorKind::Archived);
        if is_archived || matches!(read, Err(Failure::Damaged(_))) {
            self.is_suspect.store(true, Ordering::Relaxed);
        }
        read
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Relaxed)
    }

    pub(crate) fn has_all(&self, ids: &[ChunkId]) -> bool {
        let stored = lock(&self.stored);
        ids.iter().all(|id| stored.contains(id))
    }

    /// Fails unless the location still has every chunk of this backup.
    pub(crate) async fn check_complete(&self) -> Result<(), Failure> {
        self.survey().await?;
        if self.has_all(&lock(&self.list)) {
            return Ok(());
        }
        self.is_suspect.store(true, Ordering::Relaxed);
        let why = "some of its chunks were deleted while it ran";
        Err(Failure::CheckFailed(why.into()))
    }

    /// Adds the chunks of one part to the backup's list, and returns their positions.
    pub(crate) fn append(&self, ids: &[ChunkId]) -> Range<usize> {
        let mut list = lock(&self.list);
        list.extend(ids);
        list.len() - ids.len()..list.len()
    }

    pub(crate) fn ids_of(&self, part: &Part) -> Option<Vec<ChunkId>> {
        Some(lock(&self.list).get(part.chunks.clone()?)?.to_vec())
    }

    pub(crate) fn forget_parts(&self) {
        lock(&self.list).clear();
    }

    /// Stores the backup's list in `own`, and reads it back.
    pub(crate) async fn write_list(&self, own: &Store, object: String) -> Result<Part, Failure> {
        let list = Bytes::from(lock(&self.list).concat());
        if list.len() as u64 > LIST_BYTES_MAX {
            let why = "the backup has too many chunks; leave out --incremental";
            return Err(Failure::Invalid(why.into()));
        }
        let holds = "the list of chunks".to_owned();
        let parts = unencrypted(own);
        let writing = parts.write(object, holds, Cut::BySize, stream::iter([Ok(list)]));
        let mut part = Box::pin(writing).await?;
        read_list(own, &part).await?;
        part.is_checked = true;
        Ok(part)
    }
}

/// Reads the list of the backup in `own`.
pub(crate) async fn read_list(own: &Store, list: &Part) -> Result<Vec<ChunkId>, Failure> {
    if list.bytes > LIST_BYTES_MAX || !list.is_valid() {
        return Err(list.damaged(&"it has an invalid name or size"));
    }
    let mut bytes = Vec::new();
    Box::pin(unencrypted(own).read(list, CHUNKED_PARTS, &mut bytes)).await?;
    Ok(bytes.as_chunks().0.to_vec())
}

fn unencrypted(own: &Store) -> Parts {
    Parts::new(own.clone(), Keys::default(), Events::default())
}

fn name_of(id: &ChunkId) -> String {
    let hex: String = id.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{FOLDER}/{hex:.2}/{hex}")
}

fn id_of(name: &str) -> Option<ChunkId> {
    let hex = name.rsplit('/').next()?;
    let mut id = ChunkId::default();
    for (byte, at) in id.iter_mut().zip((0..).step_by(2)) {
        *byte = u8::from_str_radix(hex.get(at..at + 2)?, 16).ok()?;
    }
    (name_of(&id) == name).then_some(id)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
