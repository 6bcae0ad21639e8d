//! Many logs, few threads: the journal of one data directory.
//!
//! ```text
//!   write() -> inbox of the log -> queue of logs -> writer threads: one write (and one sync) per group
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

mod ballast;
mod follow;
mod metered;
mod open;
mod pending_sync;
mod pool;
mod queue;
mod queued_log;
mod retain;
mod room;

pub use metered::disk_with_ballast;
pub use pending_sync::PendingSync;
use pool::Pool;
use queued_log::QueuedLog;
pub use room::Room;

/// When written bytes are made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMode {
    /// Before they are reported as flushed, group by group: nothing that was reported is lost with the power.
    OnCommit,
    /// Every so many milliseconds; power loss takes at most that much, and only from the end.
    Periodic {
        /// The interval.
        ms: u64,
    },
    /// When the kernel sees fit, when a segment is finished, and when the log has been idle for a while.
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
    /// No room on the disk. Writes are taken again once there is.
    Full,
    /// The disk refused the write; the log itself is whole.
    Io,
    /// A sync failed, or a failed write could not be undone: this log takes no more writes until it is opened again.
    Poisoned,
}

/// Who is told how far a log has come. Called on journal threads and by [`PendingSync::run`], one call at a time for a log: it must not block,
/// and of the log's handle it may call only [`LogHandle::write`].
pub trait Completions: Send + Sync + 'static {
    /// Everything below `end` (exclusive) survives the end of this process. In `OnCommit` mode, `flushed`
    /// follows. A journal thread syncs between the two calls.
    fn written(&self, end: Offset);

    /// Everything below `end` (exclusive) survives power loss.
    fn flushed(&self, end: Offset);

    /// Nothing at or above `from` was written, or, when poisoned, will become durable. Batches that were queued before
    /// the caller heard of it are dropped without another call; the next one that is written must begin at `from`.
    fn failed(&self, from: Offset, why: WriteFailure);
}

/// How many threads and files a journal may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalOptions {
    /// Threads that write; see [`limits::WRITER_THREADS`].
    pub writer_threads: usize,
    /// Threads that flush, seal and prepare; see [`limits::CHORE_THREADS`].
    pub chore_threads: usize,
    /// Sealed and idle files kept open; see [`limits::OPEN_FILES`].
    pub open_files: usize,
    /// Logs that keep their files open between writes, up to three each. Any further log syncs and closes its files
    /// after every write.
    pub awake_logs: usize,
}

impl JournalOptions {
    /// Options for a process that may open this many files. Over a third is left for sockets and short-lived files.
    #[must_use]
    pub fn for_file_limit(files: usize) -> Self {
        Self {
            open_files: limits::OPEN_FILES.min(files / 8),
            awake_logs: files / 6,
            ..Self::default()
        }
    }
}

impl Default for JournalOptions {
    fn default() -> Self {
        Self {
            writer_threads: limits::WRITER_THREADS,
            chore_threads: limits::CHORE_THREADS,
            open_files: limits::OPEN_FILES,
            awake_logs: usize::MAX,
        }
    }
}

/// The journal of one data directory: a few threads that write any number of logs. Dropping it writes what is
/// queued, closes the logs and stops the threads.
#[derive(Debug)]
pub struct Journal {
    pool: Arc<Pool>,
    threads: pool::Threads,
}

impl Journal {
    /// Starts the threads. `root` holds all logs, and the room on its file system is watched.
    ///
    /// # Errors
    /// When a thread cannot be started or the room on the disk cannot be read.
    pub fn start(
        disk: Arc<dyn Disk>,
        root: &Path,
        options: JournalOptions,
    ) -> Result<Self, DiskError> {
        let pool = Pool::new(disk, root, options)?;
        let threads = pool::Threads::start(&pool, options)?;
        Ok(Self { pool, threads })
    }

    /// Opens and recovers a log; blocking. A directory has one open log at a time: one whose last handle was dropped is
    /// waited for until it is closed.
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
        // Compacting or trimming a segment copies it, which must be possible on a full disk.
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

    /// Room on the disk when it was last looked at.
    #[must_use]
    pub fn space(&self) -> Space {
        self.pool.room().space()
    }

    /// The free space of the disk, and its reserve.
    #[must_use]
    pub fn room(&self) -> &Arc<Room> {
        self.pool.room()
    }

    /// The disk for every other file of the data directory. Its writes are counted, and may use the ballast.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(self.pool.files().disk())
    }

    /// Whether only the reserve of the disk is left, so that no new records should be admitted.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.pool.room().is_full()
    }

    /// How many threads it has.
    #[must_use]
    pub fn threads(&self) -> usize {
        self.threads.count()
    }
}

/// One log of a journal. Cheap to clone. With its last handle the log is closed in the background; with
/// [`LogHandle::close`], at once.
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

/// What all handles of a log share.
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

impl LogHandle {
    /// Queues a batch whose next offset is `end` (exclusive); never blocks. How much may be queued is the caller's
    /// budget. What becomes of it is told to the log's [`Completions`].
    pub fn write(&self, batch: Bytes, end: Offset) {
        debug_assert!(
            felix_model::BatchHeader::parse(&batch).is_ok_and(|header| header.next_offset() == end)
        );
        if self.owner.queued_log.push(batch) {
            self.owner.pool.write_later(&self.owner.queued_log);
        }
    }

    /// The mode that the log was opened with.
    #[must_use]
    pub fn sync_mode(&self) -> SyncMode {
        self.owner.queued_log.sync
    }

    /// A reader, for any thread that may block.
    #[must_use]
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// Closes the active segment, so that it can be compacted; blocking, while writes go on. An empty one is left as it is.
    pub fn roll(&self) -> Result<(), RollFailed> {
        self.owner.queued_log.roll()
    }

    /// Replaces closed segments by ones without what `keep` lets go; blocking, while writes and reads go on. `pause` is
    /// called about every 256 KiB with the bytes read since; its break ends the compaction, and so does closing the log.
    /// One log of a journal is compacted at a time; the others wait.
    /// What was committed until then stays done. A log that is closed is left alone.
    pub fn compact(
        &self,
        options: CompactOptions,
        keep: &mut dyn Keep,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Compacted, CompactFailed> {
        // Taken before the log is kept open: one that is to be closed does not wait for others.
        let _turn = self.owner.pool.compaction_turn();
        self.owner.queued_log.compact(options, keep, pause)
    }

    /// Below it (exclusive) compaction has collapsed the history; see [`LogReader::cleaned_to`].
    #[must_use]
    pub fn cleaned_to(&self) -> Offset {
        self.reader.cleaned_to()
    }

    /// Below it (exclusive) deletions may be gone; see [`LogReader::tombstone_floor`].
    #[must_use]
    pub fn tombstone_floor(&self) -> Offset {
        self.reader.tombstone_floor()
    }

    /// Writes what is queued and makes it durable; blocking. Answers the durable end (exclusive).
    pub fn flush(&self) -> Result<Offset, SyncFailed> {
        self.owner.queued_log.flush(&self.owner.pool)
    }

    /// Writes what is queued, makes it durable and closes; blocking. Later writes are dropped.
    pub fn close(&self) -> Result<(), SyncFailed> {
        self.owner.queued_log.close(&self.owner.pool)
    }

    /// Copies a consistent prefix, everything durable that ends at or below `until` (exclusive), into an empty or
    /// missing directory of the same disk while writes go on; blocking.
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
