//! The journal of one data directory. A few threads write all of its logs.
//!
//! ```text
//!   write() -> inbox of the log -> queue of logs -> writer threads: one write per group
//!                                                        |
//!                                   a sync of the segment, or one round of a write-ahead file for many logs
//!                                                        |
//!                                   written / flushed / failed, then flush, seal and prepare
//!                                                        |
//!                                                   chore threads
//! ```

use std::fmt;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use felix_model::Offset;

use crate::backup::{self, Copied, CopyRefused};
use crate::disk::{Disk, DiskError, Space};
use crate::limits;
use crate::log::{
    CompactFailed, CompactOptions, Compacted, Keep, Log, LogOptions, OpenRefused, Recovered,
    RollFailed, SyncFailed,
};
use crate::reader::LogReader;

mod activity;
mod ballast;
mod chain;
mod follow;
mod metered;
mod open;
mod pace;
mod pool;
mod queue;
mod queued_log;
mod retain;
mod room;
mod rounds;
mod spelling;
mod write_ahead;
mod writer;

pub use activity::{Calls, DiskActivity};
pub use chain::Chain;
pub use metered::disk_with_ballast;
use pool::{Pool, Turn};
use queued_log::QueuedLog;
pub use room::DiskSpace;

/// When written bytes are made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMode {
    /// Sync each group of batches before reporting it as flushed. A power cut loses nothing that was reported as
    /// flushed.
    OnCommit,
    /// Sync at a fixed interval. A power cut loses at most one interval of writes, from the end of the log.
    Periodic {
        /// The interval.
        ms: u64,
    },
    /// Sync only when a segment is finished or the log has been idle for a while. Otherwise the kernel decides.
    None,
}

impl Default for SyncMode {
    fn default() -> Self {
        Self::Periodic {
            ms: limits::PERIODIC_FLUSH_MS,
        }
    }
}

/// Why batches were not written, or will not become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFailure {
    /// The disk is full. Writes succeed again once there is space.
    Full,
    /// The write failed with an I/O error, but the log is intact.
    Io,
    /// A sync failed, or a failed write could not be undone. The log refuses writes until it is reopened.
    Poisoned,
}

/// Receives a log's write progress. Journal threads call it, one call at a time for each log. The methods must not
/// block. They may call [`LogHandle::write`], but no other method of the log's handle.
pub trait Completions: Send + Sync + 'static {
    /// Reports that everything below `end` is written, and so survives a crash of this process. In `OnCommit` mode, a
    /// sync and a call to `flushed` follow.
    fn written(&self, end: Offset);

    /// Reports that everything below `end` is synced, and so survives power loss.
    fn flushed(&self, end: Offset);

    /// Reports that nothing at or above `from` was written. If `why` is `Poisoned`, the promise is weaker: those
    /// batches may have been written, but will never be reported as durable. Batches that the caller queued before this
    /// call are dropped without a further report. The next batch must begin at `from`.
    fn failed(&self, from: Offset, why: WriteFailure);
}

/// How many threads and files a journal may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalOptions {
    /// Threads that write; see [`limits::WRITER_THREADS`].
    pub writer_threads: usize,
    /// The number up to which they grow while they wait for flushes; see [`limits::WRITER_THREADS_MAX`].
    pub writer_threads_max: usize,
    /// Background threads that sync logs, finish old segments and prepare new ones; see [`limits::CHORE_THREADS`].
    pub chore_threads: usize,
    /// How many logs may be compacted at once.
    pub compactions: usize,
    /// The maximum number of files of finished segments and idle logs to keep open; see [`limits::OPEN_FILES`].
    pub open_files: usize,
    /// The number of logs that may keep their files open between writes, up to three files each. Any further log syncs
    /// and closes its files after every write.
    pub awake_logs: usize,
}

impl JournalOptions {
    /// Returns options for a process that may open at most `files` files. More than a third of that limit stays free
    /// for sockets and short-lived files.
    #[must_use]
    pub fn for_file_limit(files: usize) -> Self {
        Self {
            open_files: limits::OPEN_FILES.min(files / 8),
            awake_logs: files / 6,
            // Each thread may hold the three files of a log that is not awake.
            writer_threads_max: limits::WRITER_THREADS_MAX.min(files / 96),
            ..Self::default()
        }
    }

    /// Raises the numbers of threads and compactions for a machine with this many cores. Writer threads also apply
    /// commits and encode answers, so each core gets one.
    #[must_use]
    pub fn with_cores(self, cores: usize) -> Self {
        Self {
            writer_threads: self.writer_threads.max(cores),
            chore_threads: self.chore_threads.max(cores / 2),
            compactions: self.compactions.max(cores / 4).min(limits::COMPACTIONS_MAX),
            ..self
        }
    }
}

impl Default for JournalOptions {
    fn default() -> Self {
        Self {
            writer_threads: limits::WRITER_THREADS,
            writer_threads_max: limits::WRITER_THREADS_MAX,
            chore_threads: limits::CHORE_THREADS,
            compactions: 1,
            open_files: limits::OPEN_FILES,
            awake_logs: usize::MAX,
        }
    }
}

/// The journal of one data directory: a few threads that write any number of logs. Dropping it writes the queued
/// batches, closes the logs and stops the threads.
#[derive(Debug)]
pub struct Journal {
    pool: Arc<Pool>,
    threads: pool::Threads,
}

impl Journal {
    /// Replays the write-ahead files and starts the threads. All logs are under `root`, and the journal monitors the
    /// free space of its file system.
    ///
    /// # Errors
    /// Fails if a thread cannot be started or the free space cannot be read.
    pub fn start(
        disk: Arc<dyn Disk>,
        root: &Path,
        options: JournalOptions,
    ) -> Result<Self, DiskError> {
        let pool = Pool::new(disk, root, options)?;
        let threads = pool::Threads::start(&pool, options)?;
        Ok(Self { pool, threads })
    }

    /// Lets logs in `OnCommit` mode share their flushes from now on, through two write-ahead files of about
    /// `file_bytes` each. All logs must then be where [`crate::data_dir`] puts them, or a replay would not find them.
    /// Blocking.
    pub fn use_write_ahead(&self, file_bytes: u64) {
        self.pool.write_ahead().begin(self.room().limit(file_bytes));
    }

    /// Begins a chain of writes to these logs, which become durable with one flush when the chain is dropped. Until
    /// then no write to them proceeds, so do not wait for anything meanwhile. If a write fails, all of the logs are
    /// poisoned.
    ///
    /// Returns `None` unless all logs are idle and use the write-ahead files, and no other chain is in progress. Busy
    /// logs gain more by sharing their rounds.
    #[must_use]
    pub fn chain<'l>(&self, logs: impl IntoIterator<Item = &'l LogHandle>) -> Option<Chain<'_>> {
        let logs = logs.into_iter().map(|log| &log.owner.queued_log);
        Chain::begin(&self.pool, logs)
    }

    /// Opens and recovers a log. Blocking. A directory can have only one open log, so this waits if an earlier log in
    /// it is still closing.
    ///
    /// # Errors
    /// See [`OpenRefused`]. A log that is refused can still be inspected, repaired and dropped.
    pub fn open_log(
        &self,
        dir: &Path,
        options: LogOptions,
        sync: SyncMode,
        completions: Arc<dyn Completions>,
    ) -> Result<(LogHandle, Recovered), OpenRefused> {
        let claim = self.pool.open_dirs().claim(dir)?;
        self.claim_spelling(dir)?;
        // Limit the segment size. Compacting or trimming a segment copies it, and the copy must fit even on a nearly
        // full disk.
        let options = LogOptions {
            segment_bytes: self.room().limit(options.segment_bytes),
            ..options
        };
        let (log, recovered) = Log::open_in(self.pool.files(), dir, options)?;
        let reader = log.reader();
        let queued_log = Arc::new(QueuedLog::new(log, sync, completions, claim));
        let owner = Arc::new(Owner {
            queued_log: Arc::clone(&queued_log),
            pool: Arc::clone(&self.pool),
        });
        Ok((LogHandle { owner, reader }, recovered))
    }

    /// Makes sure that a new `dir` will not be created below a directory whose name differs only in case.
    ///
    /// # Errors
    /// If the disk ignores case, and such a directory holds logs.
    pub fn claim_spelling(&self, dir: &Path) -> Result<(), DiskError> {
        spelling::claim(self.pool.files().disk().as_ref(), self.room().root(), dir)
    }

    /// How many logs may be compacted at once.
    #[must_use]
    pub fn compactions(&self) -> usize {
        self.pool.compactions()
    }

    /// The disk space at the last measurement.
    #[must_use]
    pub fn space(&self) -> Space {
        self.pool.room().space()
    }

    /// The calls that the disk has got so far.
    #[must_use]
    pub fn activity(&self) -> DiskActivity {
        self.pool.room().activity.read()
    }

    /// The tracker of the disk's free space.
    #[must_use]
    pub fn room(&self) -> &Arc<DiskSpace> {
        self.pool.room()
    }

    /// The disk to use for the data directory's files other than logs. Writes through it count against the free space,
    /// and may use the preallocated emergency space.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(self.pool.files().disk())
    }

    /// Whether free space is so low that the disk counts as full. If so, callers should refuse new records.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.pool.room().is_full()
    }

    /// The number of journal threads.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.threads.count()
    }
}

/// A handle to one log of a journal. It is cheap to clone. Dropping the last handle closes the log in the background,
/// and [`LogHandle::close`] closes it at once.
#[derive(Clone)]
pub struct LogHandle {
    owner: Arc<Owner>,
    reader: LogReader,
}

impl fmt::Debug for LogHandle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("LogHandle")
            .field("reader", &self.reader)
            .finish_non_exhaustive()
    }
}

/// The state that all handles of a log share. Dropping it closes the log.
struct Owner {
    queued_log: Arc<QueuedLog>,
    pool: Arc<Pool>,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.queued_log.last_handle_gone();
        self.pool.close_later(&self.queued_log);
    }
}

/// See [`LogHandle::together`].
pub struct Together(Option<Arc<Owner>>);

impl fmt::Debug for Together {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Together").finish_non_exhaustive()
    }
}

impl Drop for Together {
    fn drop(&mut self) {
        if let Some(owner) = self.0.take().filter(|it| it.queued_log.has_more()) {
            owner.pool.queue(Turn::Write(Arc::clone(&owner.queued_log)));
        }
    }
}

impl LogHandle {
    /// Queues a batch that ends at `end` (exclusive). It never blocks, so the caller must limit how much it queues. The
    /// log's [`Completions`] receive the outcome.
    pub fn write(&self, batch: Bytes, end: Offset) {
        debug_assert!(
            felix_model::BatchHeader::parse(&batch).is_ok_and(|header| header.next_offset() == end)
        );
        if self.owner.queued_log.push(batch) {
            let turn = Turn::Write(Arc::clone(&self.owner.queued_log));
            self.owner.pool.queue(turn);
        }
    }

    /// Holds back the batches that are queued until the result is dropped, so that they share one write and one flush.
    /// If the log is already being written, they may still be parted.
    #[must_use]
    pub fn together(&self) -> Together {
        let is_held = self.owner.queued_log.take_turn();
        Together(is_held.then(|| Arc::clone(&self.owner)))
    }

    /// The mode that the log was opened with.
    #[must_use]
    pub fn sync_mode(&self) -> SyncMode {
        self.owner.queued_log.sync
    }

    /// Returns a reader. Use it only on threads that may block.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// Closes the active segment, unless it is empty, so that it can be compacted. Blocks the caller, but not writes.
    pub fn roll(&self) -> Result<(), RollFailed> {
        self.owner.queued_log.roll()
    }

    /// Rewrites the closed segments without the records that `keep` rejects. Blocks the caller, but not writes or
    /// reads. A journal compacts one log at a time, and does not compact a closed log.
    ///
    /// `pause` is called about every 256 KiB with the bytes read since its last call. Compaction stops if `pause`
    /// returns `Break` or the log is closed. Segments that were already replaced stay replaced.
    pub fn compact(
        &self,
        options: CompactOptions,
        keep: &mut dyn Keep,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Compacted, CompactFailed> {
        // Wait for the turn before taking the lock that keeps this log open. Otherwise closing this
        // log would have to wait for other logs' compactions too.
        let _turn = self.owner.pool.compaction_turn();
        self.owner.queued_log.compact(options, keep, pause)
    }

    /// The offset below which the log is compacted; see [`LogReader::cleaned_to`].
    #[must_use]
    pub fn cleaned_to(&self) -> Offset {
        self.reader.cleaned_to()
    }

    /// The offset below which tombstones may have been removed; see [`LogReader::tombstone_floor`].
    #[must_use]
    pub fn tombstone_floor(&self) -> Offset {
        self.reader.tombstone_floor()
    }

    /// Writes and syncs the queued batches, and returns the durable end (exclusive). Blocking.
    pub fn flush(&self) -> Result<Offset, SyncFailed> {
        self.owner.queued_log.flush(&self.owner.pool)
    }

    /// Writes and syncs the queued batches, then closes the log. Blocking. Later writes are dropped.
    pub fn close(&self) -> Result<(), SyncFailed> {
        self.owner.queued_log.close(&self.owner.pool)
    }

    /// Copies the durable batches that end at or below `until` (exclusive) into `dir`, which must be an empty or
    /// missing directory on the same disk. Blocks the caller, but not writes.
    pub fn copy_to(&self, dir: &Path, until: Offset) -> Result<Copied, CopyRefused> {
        self.flush()?;
        backup::copy(
            &self.reader,
            self.owner.pool.files().disk().as_ref(),
            dir,
            until,
        )
    }
}
