//! Moves a backup's parts to and from its store, and reports the progress.
//!
//! A part is stored as chunks, each sent in one PUT. A failed request therefore repeats only one chunk, and no
//! multipart upload can be left unfinished.

use std::collections::BTreeSet;
use std::io::Write;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Bytes, BytesMut};
use fastcdc::v2020::FastCDC;
use felix_store::{ErrorKind, Keys, Store, StoreError};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::Failure;
use crate::events::{Event, Events, Notice, Phase};
use crate::manifest::{Part, WHOLE_PARTS, hex};
use crate::pool::{ChunkId, Pool};

/// The size of every chunk but a part's last.
pub(crate) const CHUNK_BYTES: usize = 8 << 20;
/// The size limit of a stored chunk, which leaves room for its encryption.
const STORED_BYTES_MAX: u64 = CHUNK_BYTES as u64 + 4096;
const CHUNKS_AT_ONCE: usize = 4;

/// An archive's shared chunks are small, so that a change costs little. More of them travel at once.
const SHARED_BYTES_MIN: usize = 128 << 10;
const SHARED_BYTES_USUAL: usize = 512 << 10;
const SHARED_BYTES_MAX: usize = 2 << 20;
const SHARED_AT_ONCE: usize = 16;

/// The rule for cutting a part of an incremental backup into chunks. Other backups always cut by size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    /// For contents that never change.
    BySize,
    ByContent,
}

/// The parts at one location.
#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) store: Store,
    pub(crate) keys: Keys,
    /// The shared chunks, if the backup is incremental.
    pub(crate) pool: Option<Arc<Pool>>,
    chunks_at_once: usize,
    /// Limits the uploads of all parts together, and so their memory.
    uploads: Arc<Semaphore>,
    /// The bytes of the chunks that this process has uploaded.
    pub(crate) uploaded_bytes: Arc<AtomicU64>,
    pub(crate) events: Events,
    /// The brokers' keys that the user has been told of.
    named_keys: Mutex<BTreeSet<String>>,
}

impl Parts {
    pub(crate) fn new(store: Store, keys: Keys, events: Events) -> Self {
        Self {
            store,
            keys,
            pool: None,
            chunks_at_once: CHUNKS_AT_ONCE,
            uploads: Arc::new(Semaphore::new(CHUNKS_AT_ONCE)),
            uploaded_bytes: Arc::default(),
            events,
            named_keys: Mutex::default(),
        }
    }

    pub(crate) fn sharing(self, pool: Pool) -> Self {
        Self {
            pool: Some(Arc::new(pool)),
            chunks_at_once: SHARED_AT_ONCE,
            uploads: Arc::new(Semaphore::new(SHARED_AT_ONCE)),
            ..self
        }
    }

    /// Names the next phase of the work, and starts counting its bytes.
    pub(crate) fn begin(&self, phase: Phase) {
        self.events.send(Event::Began(phase));
    }

    pub(crate) fn end(&self) {
        self.events.send(Event::Ended);
    }

    /// Names the key that an object of history needs, once for each key.
    pub(crate) fn name_history_key(&self, name: &str, object: &[u8]) {
        let Ok(Some(key)) = felix_store::key_of(name, object) else {
            return;
        };
        let mut named = self
            .named_keys
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if named.insert(key.clone()) {
            self.events.notify(Notice::HistoryKeyNeeded {
                key: &key,
                is_checked: self.keys.ids().contains(&key),
            });
        }
    }

    fn count(&self, bytes: usize) {
        self.events.send(Event::Transferred {
            bytes: bytes as u64,
        });
    }

    pub(crate) async fn write(
        &self,
        object: String,
        holds: String,
        cut: Cut,
        source: impl Stream<Item = Result<Bytes, Failure>>,
    ) -> Result<Part, Failure> {
        let mut source = pin!(source.fuse());
        let mut digest = Sha256::new();
        let mut bytes = 0;
        let mut ids = Vec::new();
        let mut buffer = BytesMut::new();
        // Dropping the set cancels the uploads of a part that failed.
        let mut uploads = JoinSet::new();
        for index in 0.. {
            while buffer.len() < CHUNK_BYTES
                && let Some(more) = source.try_next().await?
            {
                buffer.extend_from_slice(&more);
            }
            let chunk = buffer.split_to(self.chunk_length(&buffer, cut)).freeze();
            while (chunk.is_empty() || uploads.len() >= self.chunks_at_once)
                && let Some(uploaded) = uploads.join_next().await
            {
                let uploaded: Result<usize, Failure> = uploaded.map_err(std::io::Error::from)?;
                self.count(uploaded?);
            }
            if chunk.is_empty() {
                break;
            }
            digest.update(&chunk);
            bytes += chunk.len() as u64;
            let target = match &self.pool {
                Some(pool) => {
                    let id = self.keys.fingerprint(&chunk);
                    ids.push(id);
                    Target::Shared(Arc::clone(pool), id)
                }
                None => Target::Own(self.store.clone(), chunk_name(&object, index)),
            };
            let turn = Arc::clone(&self.uploads).acquire_owned().await;
            let keys = self.keys.clone();
            let uploaded_bytes = Arc::clone(&self.uploaded_bytes);
            uploads.spawn(async move {
                let _turn = turn;
                let length = chunk.len();
                if target.store(&keys, chunk).await? {
                    uploaded_bytes.fetch_add(length as u64, Ordering::Relaxed);
                }
                Ok(length)
            });
        }
        Ok(Part {
            object,
            holds,
            bytes,
            sha256: hex(digest),
            chunks: self.pool.as_ref().map(|pool| pool.append(&ids)),
            is_checked: false,
        })
    }

    /// The length of the chunk with which `buffer` begins.
    fn chunk_length(&self, buffer: &[u8], cut: Cut) -> usize {
        if self.pool.is_none() || cut == Cut::BySize {
            return buffer.len().min(CHUNK_BYTES);
        }
        let mut chunks = FastCDC::new(
            buffer,
            SHARED_BYTES_MIN,
            SHARED_BYTES_USUAL,
            SHARED_BYTES_MAX,
        );
        chunks.next().map_or(0, |chunk| chunk.length)
    }

    /// Copies a part into `to`. Its contents can be trusted only once this has succeeded.
    pub(crate) async fn read(
        &self,
        part: &Part,
        format: u64,
        to: &mut (dyn Write + Send),
    ) -> Result<(), Failure> {
        let mut digest = Sha256::new();
        let mut bytes = 0;
        let mut take = |chunk: &[u8]| -> Result<(), Failure> {
            bytes += chunk.len() as u64;
            if bytes > part.bytes {
                return Err(part.damaged(&"it is longer than the manifest says"));
            }
            digest.update(chunk);
            self.count(chunk.len());
            Ok(to.write_all(chunk)?)
        };
        if format == WHOLE_PARTS {
            let mut download = self.store.download(&part.object);
            let failed = |error| unreadable(&part.object, error);
            while let Some(chunk) = download.next().await.map_err(failed)? {
                take(&chunk)?;
            }
        } else {
            let mut chunks = pin!(self.chunks(part)?);
            while let Some(chunk) = chunks.try_next().await? {
                take(&chunk)?;
            }
        }
        match hex(digest) == part.sha256 {
            true => Ok(()),
            false => Err(part.damaged(&"it does not match its checksum")),
        }
    }

    /// Reads the chunks of a part in order.
    fn chunks(&self, part: &Part) -> Result<impl Stream<Item = Result<Bytes, Failure>>, Failure> {
        let Some(pool) = &self.pool else {
            let object = part.object.clone();
            let indexes = stream::iter(0..part.bytes.div_ceil(CHUNK_BYTES as u64));
            let names = indexes.map(move |index| chunk_name(&object, index));
            let reads = names
                .map(move |name| async move { read_chunk(&self.store, &self.keys, &name).await });
            return Ok(reads.buffered(self.chunks_at_once).left_stream());
        };
        let ids = pool.ids_of(part);
        let ids = ids.ok_or_else(|| part.damaged(&"the list of chunks lacks it"))?;
        let reads = stream::iter(ids).map(|id| pool.read(&self.keys, id));
        Ok(reads.buffered(self.chunks_at_once).right_stream())
    }
}

/// The destination of one chunk.
enum Target {
    /// In the backup's own location, under this name.
    Own(Store, String),
    Shared(Arc<Pool>, ChunkId),
}

impl Target {
    /// Returns whether the chunk had to be uploaded.
    async fn store(self, keys: &Keys, chunk: Bytes) -> Result<bool, Failure> {
        match self {
            Self::Own(store, name) => write_chunk(&store, keys, &name, chunk).await.map(|()| true),
            Self::Shared(pool, id) => pool.add(keys, id, chunk).await,
        }
    }
}

pub(crate) async fn write_chunk(
    store: &Store,
    keys: &Keys,
    name: &str,
    chunk: Bytes,
) -> Result<(), Failure> {
    let stored = match keys.current() {
        Some(_) => keys.seal(name, &chunk)?,
        None => chunk,
    };
    Ok(store.put(name, stored).await?)
}

pub(crate) async fn read_chunk(store: &Store, keys: &Keys, name: &str) -> Result<Bytes, Failure> {
    let stored = store.get(name, STORED_BYTES_MAX).await;
    let stored = stored.map_err(|error| unreadable(name, error))?;
    match keys.current() {
        Some(_) => unseal(keys, name, stored),
        None => Ok(stored),
    }
}

impl Part {
    pub(crate) fn damaged(&self, why: &dyn std::fmt::Display) -> Failure {
        let Self { object, holds, .. } = self;
        Failure::Damaged(format!("{object} ({holds}) is damaged: {why}"))
    }
}

/// Decrypts an object. One that is not encrypted is refused, because anyone could have written it.
pub(crate) fn unseal(keys: &Keys, name: &str, sealed: Bytes) -> Result<Bytes, Failure> {
    let failed = |error| unreadable(name, error);
    if felix_store::key_of(name, &sealed)
        .map_err(failed)?
        .is_none()
    {
        return Err(Failure::Damaged(format!("{name} is not encrypted")));
    }
    keys.unseal(name, sealed).map_err(failed)
}

/// Classifies a read error: either the backup is damaged or incomplete, or the store has failed.
pub(crate) fn unreadable(name: &str, error: StoreError) -> Failure {
    if error.kind() == ErrorKind::Missing {
        Failure::Damaged(format!(
            "{name} is missing, so this is not a complete backup"
        ))
    } else if error.kind() == ErrorKind::Damaged {
        Failure::Damaged(error.to_string())
    } else {
        error.into()
    }
}

fn chunk_name(object: &str, index: u64) -> String {
    match index {
        0 => object.to_owned(),
        _ => format!("{object}.{index:06}"),
    }
}
