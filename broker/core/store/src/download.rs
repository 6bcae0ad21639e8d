//! Downloads an object or a range of it, and resumes at the byte where a request breaks or stalls.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use futures_util::StreamExt as _;

use crate::backend::Body;
use crate::error::{Result, StoreError};
use crate::store::Store;

/// A download. The time limit for its retries counts from the last byte that arrived.
pub struct Download {
    store: Store,
    name: String,
    object_bytes: Option<u64>,
    /// The bytes still to request. `None` until the size of a whole object is known.
    remaining: Option<Range<u64>>,
    body: Option<Body>,
    /// The part of the last chunk that [`Self::take`] did not need.
    spare: Bytes,
}

impl Store {
    /// Downloads an object of any size.
    pub fn download(&self, name: &str) -> Download {
        Download {
            store: self.clone(),
            name: name.to_owned(),
            object_bytes: None,
            remaining: None,
            body: None,
            spare: Bytes::new(),
        }
    }

    /// Downloads a range of an object, which is damaged unless it has `object_bytes`.
    pub(crate) fn download_range(
        &self,
        name: &str,
        object_bytes: u64,
        range: Range<u64>,
    ) -> Download {
        Download {
            object_bytes: Some(object_bytes),
            remaining: Some(range),
            ..self.download(name)
        }
    }
}

impl Download {
    /// The next bytes, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.remaining.as_ref().is_some_and(Range::is_empty) {
            return Ok(None);
        }
        let store = &self.store;
        let name = self.name.as_str();
        let expected = self.object_bytes;
        let mut open = self.body.take();
        let remaining = self.remaining.clone();
        let attempt = move || next_chunk(store, name, expected, remaining.clone(), open.take());
        let (mut chunk, body) = store.persist(store.read_limits(), attempt).await?;
        self.object_bytes = Some(body.object_bytes);
        let remaining = self.remaining.get_or_insert(0..body.object_bytes);
        chunk.truncate(usize::try_from(remaining.end - remaining.start).unwrap_or(usize::MAX));
        remaining.start += chunk.len() as u64;
        let has_bytes = body.object_bytes > 0;
        self.body = Some(body);
        Ok(has_bytes.then_some(chunk))
    }

    /// The object's size, once it is known.
    pub fn object_bytes(&self) -> Option<u64> {
        self.object_bytes
    }

    /// The next `bytes` bytes, in an allocation of their own. The caller must have checked the number.
    pub(crate) async fn take(&mut self, bytes: u64) -> Result<Vec<u8>> {
        let bytes = bytes as usize;
        let mut taken = Vec::with_capacity(bytes);
        while taken.len() < bytes {
            if self.spare.is_empty() {
                let next = self.next().await?;
                self.spare =
                    next.ok_or_else(|| StoreError::damaged(&self.name, "it is too short"))?;
            }
            let needed = self.spare.len().min(bytes - taken.len());
            taken.extend_from_slice(&self.spare.split_to(needed));
        }
        Ok(taken)
    }
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Download({}, {:?})", self.name, self.remaining)
    }
}

/// Reads on from `open`, or sends a new request.
async fn next_chunk(
    store: &Store,
    name: &str,
    expected: Option<u64>,
    range: Option<Range<u64>>,
    open: Option<Body>,
) -> Result<(Bytes, Body)> {
    let mut body = match open {
        Some(body) => body,
        None => store.request().get(&store.key(name)?, range).await?,
    };
    let found = body.object_bytes;
    if let Some(expected) = expected.filter(|expected| *expected != found) {
        let why = format!("it has {found} bytes instead of {expected}");
        return Err(StoreError::damaged(name, why));
    }
    match body.chunks.next().await {
        Some(chunk) => Ok((chunk?, body)),
        None if found == 0 => Ok((Bytes::new(), body)),
        None => Err(StoreError::unavailable("a download ended early")),
    }
}
