//! The state that a log's writer, readers and background jobs share.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::Damage;
use super::files::OpenFiles;
use super::manifest::Manifest;
use super::names::{self, Kind};
use super::segment::Segment;
use crate::disk::DiskError;
use crate::reader::LogReader;
use crate::replica::{NotMended, Source};

/// The shared state of one log.
#[derive(Debug)]
pub(crate) struct SharedLog {
    /// The log's directory.
    pub(crate) dir: PathBuf,
    /// The cache through which its files are opened.
    pub(crate) files: Arc<OpenFiles>,
    /// The segments, oldest first. There is always at least one.
    segments: RwLock<Vec<Arc<Segment>>>,
    /// One past the newest offset written.
    end: AtomicU64,
    /// First offset not known to be durable. Invariant: durable <= end.
    durable: AtomicU64,
    /// First offset not known to be durable without the write-ahead files. Invariant: synced <= durable.
    synced: AtomicU64,
    /// Set when a disk failure leaves the log in an unknown state. Readers then stop at `durable`.
    poisoned: AtomicBool,
    /// Removed segments whose files still exist, oldest first. The files are always deleted in this order, so that a
    /// crash never leaves a hole in the log.
    forgotten: Mutex<Vec<Arc<Segment>>>,
    /// Held while files are synced, so that only one sync runs at a time; see [`SharedLog::sync`].
    syncing: Mutex<()>,
    /// The compaction manifest. Compaction, trimming and truncation hold this lock while they change closed segments.
    /// Retention does not need it to remove whole segments.
    manifest: Mutex<Manifest>,
    /// Copies of the manifest's offsets, which can be read without its lock.
    cleaned_to: AtomicU64,
    tombstone_floor: AtomicU64,
    /// The latest damage that a read ran into.
    damage: Mutex<Option<Damage>>,
    /// Fetches intact batches from other replicas to repair damage. Set only while the log is open as a replica.
    source: RwLock<Option<Arc<dyn Source>>>,
    /// Held while damage is repaired. Stores the time and reason of the last failed attempt.
    mending: Mutex<Option<(Instant, NotMended)>>,
    itself: Weak<Self>,
}

impl Drop for SharedLog {
    fn drop(&mut self) {
        self.close_files();
    }
}

impl SharedLog {
    pub(crate) fn new(
        dir: PathBuf,
        files: Arc<OpenFiles>,
        segments: Vec<Arc<Segment>>,
        end: u64,
        manifest: Manifest,
    ) -> Arc<Self> {
        Arc::new_cyclic(|itself| Self {
            dir,
            files,
            segments: RwLock::new(segments),
            end: AtomicU64::new(end),
            durable: AtomicU64::new(end),
            synced: AtomicU64::new(end),
            poisoned: AtomicBool::new(false),
            forgotten: Mutex::default(),
            syncing: Mutex::default(),
            damage: Mutex::default(),
            cleaned_to: AtomicU64::new(manifest.cleaned_to),
            tombstone_floor: AtomicU64::new(manifest.tombstone_floor),
            manifest: Mutex::new(manifest),
            source: RwLock::default(),
            mending: Mutex::default(),
            itself: Weak::clone(itself),
        })
    }

    /// Closes the files that were kept open for readers. A deleted file does not free its disk space until it is
    /// closed.
    pub(crate) fn close_files(&self) {
        let mut segments = self.segments().clone();
        segments.extend(self.forgotten().iter().cloned());
        for segment in segments {
            self.files.forget(segment.id);
        }
    }

    pub(crate) fn manifest(&self) -> MutexGuard<'_, Manifest> {
        self.manifest.lock()
    }

    pub(crate) fn note_damage(&self, damage: Damage) {
        *self.damage.lock() = Some(damage);
        let source = self.source().clone();
        if let Some((source, shared)) = source.zip(self.itself.upgrade()) {
            source.damage_found(LogReader::new(shared));
        }
    }

    /// Clears the recorded damage after its segment was repaired, unless damage in another segment was found meanwhile.
    pub(crate) fn clear_damage(&self, mended: &Damage) {
        let mut damage = self.damage.lock();
        damage.take_if(|damage| damage.file == mended.file);
    }

    pub(crate) fn source(&self) -> RwLockReadGuard<'_, Option<Arc<dyn Source>>> {
        self.source.read()
    }

    pub(crate) fn set_source(&self, source: Option<Arc<dyn Source>>) {
        *self.source.write() = source;
    }

    pub(crate) fn mending(&self) -> MutexGuard<'_, Option<(Instant, NotMended)>> {
        self.mending.lock()
    }

    /// The latest damage that a read found, unless the damaged part has since left the log.
    pub(crate) fn damage(&self) -> Option<Damage> {
        let held = self.start()..self.end();
        let mut damage = self.damage.lock();
        damage.take_if(|damage| !held.contains(&damage.offset.0));
        damage.clone()
    }

    pub(crate) fn cleaned_to(&self) -> u64 {
        self.cleaned_to.load(Ordering::Acquire)
    }

    pub(crate) fn tombstone_floor(&self) -> u64 {
        self.tombstone_floor.load(Ordering::Acquire)
    }

    /// Publishes a saved manifest's offsets to readers.
    pub(crate) fn show(&self, manifest: &Manifest) {
        self.cleaned_to
            .store(manifest.cleaned_to, Ordering::Release);
        self.tombstone_floor
            .store(manifest.tombstone_floor, Ordering::Release);
    }

    /// Tells readers that tombstones below `floor` (exclusive) may be gone.
    pub(crate) fn raise_floor(&self, floor: u64) {
        self.tombstone_floor.fetch_max(floor, Ordering::AcqRel);
    }

    pub(crate) fn forgotten(&self) -> MutexGuard<'_, Vec<Arc<Segment>>> {
        self.forgotten.lock()
    }

    pub(crate) fn segments(&self) -> RwLockReadGuard<'_, Vec<Arc<Segment>>> {
        self.segments.read()
    }

    pub(crate) fn segments_mut(&self) -> RwLockWriteGuard<'_, Vec<Arc<Segment>>> {
        self.segments.write()
    }

    pub(crate) fn start(&self) -> u64 {
        self.segments()
            .first()
            .map_or_else(|| self.end(), |segment| segment.base)
    }

    pub(crate) fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    pub(crate) fn set_end(&self, end: u64) {
        self.end.store(end, Ordering::Release);
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    pub(crate) fn raise_durable(&self, durable: u64) {
        self.durable.fetch_max(durable, Ordering::AcqRel);
    }

    pub(crate) fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    pub(crate) fn raise_synced(&self, synced: u64) {
        self.raise_durable(synced);
        self.synced.fetch_max(synced, Ordering::AcqRel);
    }

    /// Lowers the end of a log that is wholly synced.
    pub(crate) fn cut_to(&self, end: u64) {
        self.synced.store(end, Ordering::Release);
        self.durable.store(end, Ordering::Release);
        self.set_end(end);
    }

    pub(crate) fn poison(&self) {
        self.poisoned.store(true, Ordering::Release);
    }

    pub(crate) fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::Acquire)
    }

    /// Runs one sync of this log at a time, and poisons the log if it fails. The kernel reports a lost write only once,
    /// so a later sync of the same file would wrongly succeed.
    pub(crate) fn sync(
        &self,
        sync: impl FnOnce() -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let _alone = self.syncing.lock();
        if self.is_poisoned() {
            let earlier = std::io::Error::other("an earlier sync failed");
            return Err(DiskError::new("sync", &self.dir, &earlier));
        }
        sync().inspect_err(|_| self.poison())
    }

    /// The offset at which readers must stop (exclusive).
    pub(crate) fn readable_end(&self) -> u64 {
        if self.is_poisoned() {
            self.durable()
        } else {
            self.end()
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.segments().iter().map(|segment| segment.bytes()).sum()
    }

    /// The segment whose offset range covers `offset`, even if no record has that offset.
    pub(crate) fn segment_of(&self, offset: u64) -> Option<Arc<Segment>> {
        let segments = self.segments();
        let after = segments.partition_point(|segment| segment.base <= offset);
        segments.get(after.checked_sub(1)?).cloned()
    }

    pub(crate) fn path(&self, base: u64, kind: Kind) -> PathBuf {
        names::path(&self.dir, base, kind)
    }
}
