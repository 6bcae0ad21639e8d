//! Reads and writes the objects at one location, with encryption and retries.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::backend::{self, Backend, ListedObject, Listing, Page, Purpose};
use crate::envelope::{OVERHEAD, key_of};
use crate::error::{ErrorKind, Result, StoreError};
use crate::keys::Keys;
use crate::pace::Pace;
use crate::piece::{Footer, PieceRef};
use crate::progress::LinkSpeed;
use crate::retry::{self, Limits, Report};

/// The largest object that is written. Each takes one request, so no multipart upload can be left unfinished.
pub const OBJECT_BYTES_MAX: u64 = 64 << 20;

/// How long a backup or a restore keeps retrying while its store is unavailable.
pub const BACKUP_PATIENCE: Duration = Duration::from_secs(15 * 60);

/// The name of the object that says which cluster a location belongs to.
pub const OWNER: &str = "owner";

pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// A directory, or a prefix in a bucket. Names are relative to it, with `/` between their segments.
///
/// Every call is retried while the store is unavailable. A write that failed or was cancelled may still take effect.
#[derive(Clone)]
pub struct Store {
    backend: Arc<dyn Backend>,
    location: Arc<str>,
    /// Empty, or ends with a slash.
    prefix: Arc<str>,
    keys: Keys,
    pace: Pace,
    patience: Duration,
    report: Option<Arc<Report>>,
    /// Limits the requests that repeat one that still runs.
    resends: Option<Arc<Semaphore>>,
    counters: Arc<Counters>,
    link: Arc<LinkSpeed>,
}

#[derive(Debug, Default)]
struct Counters {
    requests: AtomicU64,
    failures: AtomicU64,
}

/// Totals of a store and its clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Requests that were sent.
    pub requests: u64,
    /// Requests that found the store unavailable.
    pub failures: u64,
}

impl Store {
    /// Opens a directory, `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. It sends no request.
    pub fn open(location: &str) -> Result<Self> {
        Self::open_with(location, Purpose::Other)
    }

    /// Like [`Self::open`], for a broker's history. Over TLS, S3 then checks uploads with a CRC64 instead of SHA-256, whose
    /// CPU time would delay publishes.
    pub fn open_history(location: &str) -> Result<Self> {
        Self::open_with(location, Purpose::History)
    }

    /// Like [`Self::open`], for a backup. If any variable of its provider is set with the prefix `FELIX_BACKUP_`, only
    /// those with that prefix apply.
    pub fn open_backup(location: &str) -> Result<Self> {
        Self::open_with(location, Purpose::Backup)
    }

    fn open_with(location: &str, purpose: Purpose) -> Result<Self> {
        let pace = Pace::default();
        let (backend, prefix) = backend::open(location, &pace, purpose)?;
        let store = Self::over(backend, location);
        let prefix = store.folder(prefix)?.into();
        Ok(Self {
            prefix,
            pace,
            ..store
        })
    }

    /// Like [`Self::open`], but first creates a missing directory, which only its owner can enter.
    pub fn create(location: &str) -> Result<Self> {
        backend::create_if_directory(location)?;
        Self::open(location)
    }

    /// Like [`Self::open_history`], but first creates a missing directory as [`Self::create`] does.
    pub fn create_history(location: &str) -> Result<Self> {
        backend::create_if_directory(location)?;
        Self::open_history(location)
    }

    /// Like [`Self::open_backup`], but first creates a missing directory as [`Self::create`] does.
    pub fn create_backup(location: &str) -> Result<Self> {
        backend::create_if_directory(location)?;
        Self::open_backup(location)
    }

    pub(crate) fn over(backend: Arc<dyn Backend>, location: &str) -> Self {
        Self {
            backend,
            location: location.into(),
            prefix: "".into(),
            keys: Keys::default(),
            pace: Pace::default(),
            patience: PATIENCE,
            report: None,
            resends: None,
            counters: Arc::default(),
            link: Arc::default(),
        }
    }

    /// Sets the keys of sealed objects and pieces.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    /// Sets how long a call is retried without progress. The default is 10 s.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Calls `report` with the location and the error whenever a call that has already taken 5 s is repeated.
    #[must_use]
    pub fn with_delay_report(
        self,
        report: impl Fn(&str, &StoreError) + Send + Sync + 'static,
    ) -> Self {
        let report: Option<Arc<Report>> = Some(Arc::new(report));
        Self { report, ..self }
    }

    /// Lets this store and its later clones repeat at most `requests` slow requests at a time.
    pub(crate) fn with_resends_max(self, requests: usize) -> Self {
        let resends = Some(Arc::new(Semaphore::new(requests)));
        Self { resends, ..self }
    }

    /// The part of this store below `prefix`.
    #[must_use]
    pub fn child(&self, prefix: &str) -> Self {
        let prefix = prefix.trim_matches('/');
        if prefix.is_empty() {
            return self.clone();
        }
        Self {
            location: format!("{}/{prefix}", self.location.trim_end_matches('/')).into(),
            prefix: format!("{}{prefix}/", self.prefix).into(),
            ..self.clone()
        }
    }

    /// The keys of sealed objects and pieces.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// The rate limit of uploads, which this store shares with its clones.
    pub fn pace(&self) -> &Pace {
        &self.pace
    }

    /// The location, as it was given.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// The totals so far.
    pub fn stats(&self) -> StoreStats {
        StoreStats {
            requests: self.counters.requests.load(Ordering::Relaxed),
            failures: self.counters.failures.load(Ordering::Relaxed),
        }
    }

    /// Writes an object as it is.
    pub async fn put(&self, name: &str, bytes: Bytes) -> Result<()> {
        if bytes.len() as u64 > OBJECT_BYTES_MAX {
            return Err(StoreError::invalid(format!("{name} is larger than 64 MiB")));
        }
        let key = self.key(name)?;
        let mebibytes = (bytes.len() >> 20) as u64;
        let progress = self.link.begin(mebibytes);
        let limits = Limits {
            resend: Duration::from_secs(4 + mebibytes),
            patience: self.patience.max(Duration::from_secs(5 + mebibytes)),
            grace: Duration::from_secs(4 * mebibytes),
            progress: Some(&progress),
            ..self.read_limits()
        };
        // When each attempt that has no answer yet began.
        let unanswered = parking_lot::Mutex::new(Vec::new());
        let attempt = || async {
            let began = Instant::now();
            unanswered.lock().push(began);
            let stored = self.request().put(&key, bytes.clone(), &progress).await;
            unanswered.lock().retain(|it| *it != began);
            stored.map(|()| began)
        };
        let stored = self.persist(limits, attempt).await;
        let oldest = unanswered.lock().first().copied();
        if let Some(began) = stored.as_ref().ok().copied().or(oldest) {
            self.link.note(mebibytes, began.elapsed());
        }
        stored.map(drop)
    }

    /// Reads an object as it is. One that is larger than `max_bytes` counts as damaged.
    pub async fn get(&self, name: &str, max_bytes: u64) -> Result<Bytes> {
        let mut download = self.download(name);
        let mut bytes = Vec::new();
        while let Some(chunk) = download.next().await? {
            let size = download.object_bytes().unwrap_or(0);
            if size > max_bytes {
                let why = format!("it has {size} bytes, but the limit is {max_bytes}");
                return Err(StoreError::damaged(name, why));
            }
            bytes.reserve_exact(
                size.min(OBJECT_BYTES_MAX)
                    .saturating_sub(bytes.len() as u64) as usize,
            );
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }

    /// Seals and writes an object. See [`Keys::seal`].
    pub async fn put_sealed(&self, name: &str, plain: &[u8]) -> Result<()> {
        self.put(name, self.keys.seal(name, plain)?).await
    }

    /// Reads and unseals an object of up to `max_bytes`.
    pub async fn get_sealed(&self, name: &str, max_bytes: u64) -> Result<Bytes> {
        let sealed = self.get(name, max_bytes.saturating_add(OVERHEAD)).await?;
        self.keys.unseal(name, sealed)
    }

    /// Downloads a sealed object and checks it. Returns the id of its key, if it is encrypted.
    pub async fn verify_sealed(&self, name: &str, max_bytes: u64) -> Result<Option<String>> {
        let sealed = self.get(name, max_bytes.saturating_add(OVERHEAD)).await?;
        self.keys.unseal(name, &sealed)?;
        key_of(name, &sealed)
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let key = self.key(name)?;
        self.persist(self.call_limits(), || self.request().delete(&key))
            .await
    }

    /// Lists all objects below `prefix` by name. The prefix is empty, or consists of whole segments.
    pub async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>> {
        Ok(self.all_pages(prefix, Listing::Objects).await?.objects)
    }

    /// Lists the segments that follow `prefix` in longer names. Some stores also list folders that have become empty.
    pub async fn folders(&self, prefix: &str) -> Result<Vec<String>> {
        Ok(self.all_pages(prefix, Listing::Folders).await?.folders)
    }

    /// Whether the store has no object.
    pub async fn is_empty(&self) -> Result<bool> {
        let found = self.all_pages("", Listing::AnyObject).await?;
        Ok(found.objects.is_empty())
    }

    async fn all_pages(&self, prefix: &str, listing: Listing) -> Result<Page> {
        let folder = self.folder(prefix)?;
        let mut all = Page::default();
        loop {
            let token = all.next.take();
            let attempt = || self.request().list(&folder, listing, token.clone());
            let page = self.persist(self.call_limits(), attempt).await?;
            // Consoles make a folder by writing an object with the folder's name.
            let below = page.objects.into_iter();
            for mut object in below.filter(|object| object.name.starts_with(&folder)) {
                object.name = object.name.split_off(self.prefix.len());
                all.objects.push(object);
            }
            all.folders.extend(page.folders);
            all.next = page.next;
            if all.next.is_none() || (listing == Listing::AnyObject && !all.objects.is_empty()) {
                all.objects.sort_unstable();
                all.folders.sort_unstable();
                return Ok(all);
            }
        }
    }

    /// Downloads a piece and checks all of it. Returns the id of its key, if it is encrypted.
    pub async fn verify_piece(&self, piece: &PieceRef) -> Result<Option<String>> {
        let object = self.get(&piece.name, OBJECT_BYTES_MAX).await?;
        let keys = self.keys.clone();
        let piece = piece.clone();
        let verify = move || {
            let footer = Footer::parse(&keys, &piece.name, &object, piece.bytes)?;
            footer.check(&piece)?;
            footer.verify(&object)?;
            key_of(&piece.name, &object)
        };
        let verified = tokio::task::spawn_blocking(verify).await;
        verified.map_err(StoreError::unavailable)?
    }

    /// The id of the cluster that owns the location, if any does.
    pub async fn owner(&self) -> Result<Option<String>> {
        match self.get(OWNER, 1024).await {
            Ok(id) => Ok(Some(String::from_utf8_lossy(&id).trim().to_owned())),
            Err(error) if error.kind() == ErrorKind::Missing => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes `id` the owner of an empty location. It also succeeds if `id` is the owner already.
    pub async fn claim(&self, id: &str) -> Result<()> {
        if self.owner().await?.is_none() {
            let found = self.all_pages("", Listing::AnyObject).await?.objects;
            if let Some(object) = found.iter().find(|object| object.name != OWNER) {
                let location = &self.location;
                let name = &object.name;
                let message =
                    format!("{location} is not empty (it has {name}); choose a new prefix");
                return Err(StoreError::new(ErrorKind::NotEmpty, message));
            }
            if found.iter().all(|object| object.is_unfinished) {
                self.put(OWNER, format!("{id}\n").into()).await?;
            }
        }
        self.check_owner(id).await
    }

    /// Fails unless `id` owns the location.
    pub async fn check_owner(&self, id: &str) -> Result<()> {
        let (kind, problem) = match self.owner().await? {
            Some(owner) if owner == id => return Ok(()),
            Some(_) => (
                ErrorKind::OtherOwner,
                "belongs to another cluster; give each cluster its own prefix",
            ),
            None => (
                ErrorKind::Missing,
                "has no `owner` object; check that it is mounted, and that every broker sees the same store",
            ),
        };
        Err(StoreError::new(
            kind,
            format!("{} {problem}", self.location),
        ))
    }

    /// Whether the objects of the owner `id` are out of reach. A bucket that answers without that owner has lost them,
    /// but a directory may just be unmounted.
    pub async fn is_down(&self, id: &str) -> bool {
        use ErrorKind::{Missing, NoLocation, OtherOwner};
        self.check_owner(id).await.is_err_and(|error| {
            backend::is_directory(&self.location)
                || !matches!(error.kind(), Missing | NoLocation | OtherOwner)
        })
    }

    /// The backend's name for an object.
    pub(crate) fn key(&self, name: &str) -> Result<String> {
        checked(format!("{}{name}", self.prefix))
    }

    /// The backend's prefix for a folder.
    fn folder(&self, prefix: &str) -> Result<String> {
        let folder = format!("{}{}", self.prefix, prefix.trim_matches('/'));
        match folder.trim_end_matches('/') {
            "" => Ok(String::new()),
            folder => Ok(checked(folder.to_owned())? + "/"),
        }
    }

    /// Counts a request, and returns the backend to send it to.
    pub(crate) fn request(&self) -> &dyn Backend {
        self.counters.requests.fetch_add(1, Ordering::Relaxed);
        self.backend.as_ref()
    }

    pub(crate) fn read_limits(&self) -> Limits<'_> {
        Limits {
            resend: Duration::from_secs(1),
            patience: self.patience,
            grace: Duration::ZERO,
            progress: None,
            report: self
                .report
                .as_deref()
                .map(|report| (report, self.location())),
        }
    }

    fn call_limits(&self) -> Limits<'_> {
        Limits {
            resend: Duration::from_secs(4),
            ..self.read_limits()
        }
    }

    pub(crate) async fn persist<T, F: Future<Output = Result<T>>>(
        &self,
        limits: Limits<'_>,
        attempt: impl FnMut() -> F,
    ) -> Result<T> {
        let resends = self.resends.as_deref();
        retry::persist(limits, &self.counters.failures, resends, attempt).await
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Store({})", self.location)
    }
}

/// Refuses names that could lead out of the prefix.
fn checked(key: String) -> Result<String> {
    let is_odd = |segment: &str| matches!(segment, "" | "." | "..");
    if key.split('/').any(is_odd) || key.contains(char::is_control) {
        let message = format!("{key:?} is not a valid name in a store");
        return Err(StoreError::invalid(message));
    }
    Ok(key)
}
