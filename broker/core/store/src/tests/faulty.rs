//! A store in memory. Each request takes 30 ms, and downloads at 90 MB/s.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use crate::backend::{Backend, Body, Listing, Page};
use crate::error::Result;
use crate::progress::Progress;
use crate::{ListedObject, Store, StoreError};

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(30);
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Refuse,
    Hang,
    /// The download breaks after its first chunk.
    Break,
    /// The download hangs after its first chunk.
    Stall,
}

#[derive(Default)]
pub(super) struct Faulty {
    pub(super) objects: Mutex<BTreeMap<String, Bytes>>,
    /// One for each of the next requests.
    pub(super) faults: Mutex<VecDeque<Fault>>,
    /// The position at which each download began.
    pub(super) starts: Mutex<Vec<u64>>,
    /// How long an upload takes for each 64 KiB.
    pub(super) upload_chunk_time: Mutex<Duration>,
    /// Requests for names with this prefix hang.
    pub(super) hanging: Mutex<Option<&'static str>>,
}

pub(super) fn faulty() -> (Arc<Faulty>, Store) {
    let backend = Arc::new(Faulty::default());
    let store = Store::over(Arc::<Faulty>::clone(&backend), "memory");
    (backend, store)
}

impl Faulty {
    pub(super) fn fail(&self, fault: Fault, requests: usize) {
        self.faults.lock().extend(vec![fault; requests]);
    }

    async fn begin(&self, key: &str) -> Result<Option<Fault>> {
        let fault = self.faults.lock().pop_front();
        let hangs = self.hanging.lock().is_some_and(|it| key.starts_with(it));
        sleep(ROUND_TRIP).await;
        if hangs || fault == Some(Fault::Hang) {
            std::future::pending::<()>().await;
        }
        if fault == Some(Fault::Refuse) {
            return Err(StoreError::unavailable("503"));
        }
        Ok(fault)
    }
}

#[async_trait::async_trait]
impl Backend for Faulty {
    async fn put(&self, key: &str, bytes: Bytes, progress: &Progress) -> Result<()> {
        self.begin(key).await?;
        let mut attempt = progress.attempt();
        let chunk_time = *self.upload_chunk_time.lock();
        for chunk in bytes.chunks(CHUNK_BYTES).filter(|_| !chunk_time.is_zero()) {
            attempt.sent(chunk.len());
            sleep(chunk_time).await;
        }
        self.objects.lock().insert(key.to_owned(), bytes);
        Ok(())
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Body> {
        let fault = self.begin(key).await?;
        let object = self.objects.lock().get(key).cloned();
        let object = object.ok_or_else(|| StoreError::missing(key))?;
        let object_bytes = object.len() as u64;
        let range = range.unwrap_or(0..object_bytes);
        self.starts.lock().push(range.start);
        let (start, end) = (range.start as usize, object.len().min(range.end as usize));
        let began = Instant::now();
        let chunks = stream::iter((start..end).step_by(CHUNK_BYTES)).then(move |position| {
            let chunk = object.slice(position..end.min(position + CHUNK_BYTES));
            async move {
                let sent = (position - start + chunk.len()) as u64;
                sleep_until(began + Duration::from_micros(sent / 90)).await;
                match fault.filter(|_| position > start) {
                    Some(Fault::Stall) => std::future::pending().await,
                    Some(_) => Err(StoreError::unavailable("reset")),
                    None => Ok(chunk),
                }
            }
        });
        Ok(Body {
            object_bytes,
            chunks: chunks.boxed(),
        })
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.begin(key).await?;
        self.objects.lock().remove(key);
        Ok(())
    }

    /// Each page has one object.
    async fn list(&self, prefix: &str, _: Listing, token: Option<String>) -> Result<Page> {
        self.begin(prefix).await?;
        let objects = self.objects.lock();
        let mut later = objects
            .iter()
            .filter(|(key, _)| Some(*key) > token.as_ref());
        let found = later.find(|(key, _)| key.starts_with(prefix));
        let listed = found.map(|(key, bytes)| ListedObject {
            name: key.clone(),
            bytes: bytes.len() as u64,
            is_unfinished: false,
        });
        Ok(Page {
            next: found.map(|(key, _)| key.clone()),
            objects: listed.into_iter().collect(),
            folders: Vec::new(),
        })
    }
}
