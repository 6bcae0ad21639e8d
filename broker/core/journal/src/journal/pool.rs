//! The journal's threads and their shared state.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::JournalOptions;
use super::chain::Held;
use super::metered::MeteredDisk;
use super::open::OpenDirs;
use super::queue::{Agenda, Queue, Worker};
use super::queued_log::{Next, QueuedLog};
use super::room::DiskSpace;
use super::rounds::Rounds;
use super::write_ahead::WriteAhead;
use crate::disk::{Disk, DiskError};
use crate::limits;
use crate::log::{OpenFiles, PrepareJob, SealJob};

/// The state that the journal's threads and the log handles share.
#[derive(Debug)]
pub(super) struct Pool {
    files: Arc<OpenFiles>,
    room: Arc<DiskSpace>,
    writes: Queue<Turn>,
    rounds: Rounds,
    write_ahead: WriteAhead,
    has_chain: AtomicBool,
    writers: Mutex<Writers>,
    /// The number of threads that are waiting for a flush.
    flushing: AtomicUsize,
    chores: Agenda<Chore>,
    /// When the pool started. Urgent background jobs use it as their due time, so that they sort before all others.
    started: Instant,
    compactions_max: usize,
    compactions_running: Mutex<usize>,
    compaction_ended: Condvar,
    open_dirs: Arc<OpenDirs>,
    /// How many more logs may keep their files open between writes.
    awake_left: AtomicUsize,
}

/// The writer threads. Their number only grows, because an idle one costs little.
#[derive(Debug)]
struct Writers {
    threads: Vec<JoinHandle<()>>,
    max: usize,
}

/// The work of a writer thread.
#[derive(Debug)]
pub(super) enum Turn {
    /// Write a log's queued batches.
    Write(Arc<QueuedLog>),
    /// Write the waiting commits to a write-ahead file.
    Round,
    /// Sync a log whose round has failed.
    Flush(Arc<QueuedLog>),
    /// Store the writes of a chain.
    Chain(Held),
}

/// Background work that need not delay a writer thread.
#[derive(Debug)]
pub(super) enum Chore {
    /// Sync a log that is in periodic mode.
    Flush(Arc<QueuedLog>),
    /// Create the next segment's file.
    Prepare(Arc<QueuedLog>, PrepareJob),
    /// Sync a finished segment, and write its indexes and summary file.
    Seal(Arc<QueuedLog>, SealJob),
    /// Close an idle log's files and free its memory.
    Rest(Arc<QueuedLog>),
    /// Close a log whose handles are gone.
    Close(Arc<QueuedLog>),
    /// Make a full or failed write-ahead file ready again.
    Checkpoint,
    /// Measure the disk's free space, and tend the write-ahead files.
    Look,
}

impl Pool {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        root: &Path,
        options: JournalOptions,
    ) -> Result<Arc<Self>, DiskError> {
        let room = Arc::new(DiskSpace::new(Arc::clone(&disk), root, true)?);
        let disk = Arc::new(MeteredDisk {
            inner: disk,
            room: Arc::clone(&room),
        });
        let pool = Arc::new(Self {
            write_ahead: WriteAhead::recover(Arc::clone(&disk) as _, root),
            has_chain: AtomicBool::new(false),
            rounds: Rounds::default(),
            files: OpenFiles::new(disk, options.open_files),
            awake_left: AtomicUsize::new(options.awake_logs),
            room,
            writes: Queue::new(),
            writers: Mutex::new(Writers {
                threads: Vec::new(),
                max: options.writer_threads_max,
            }),
            flushing: AtomicUsize::new(0),
            chores: Agenda::new(),
            started: Instant::now(),
            compactions_max: options.compactions.max(1),
            compactions_running: Mutex::default(),
            compaction_ended: Condvar::new(),
            open_dirs: Arc::default(),
        });
        pool.plan(Instant::now() + LOOK_AGAIN, Chore::Look);
        Ok(pool)
    }

    pub(super) fn files(&self) -> &Arc<OpenFiles> {
        &self.files
    }

    pub(super) fn open_dirs(&self) -> &Arc<OpenDirs> {
        &self.open_dirs
    }

    pub(super) fn room(&self) -> &Arc<DiskSpace> {
        &self.room
    }

    pub(super) fn write_ahead(&self) -> &WriteAhead {
        &self.write_ahead
    }

    /// Whether a write-ahead file should take entries now. It does not grow on a disk that is filling up.
    pub(super) fn may_write_ahead(&self) -> bool {
        self.write_ahead.is_ready() && !self.room.is_low()
    }

    /// Returns `false` if another chain is in progress.
    pub(super) fn begin_chain(&self) -> bool {
        !self.has_chain.swap(true, Ordering::AcqRel)
    }

    pub(super) fn end_chain(&self) {
        self.has_chain.store(false, Ordering::Release);
    }

    /// Takes one of the limited slots for logs that keep their files open between writes. Returns `false` if none is
    /// free.
    pub(super) fn try_stay_awake(&self) -> bool {
        let take = |left: usize| left.checked_sub(1);
        self.awake_left
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, take)
            .is_ok()
    }

    pub(super) fn queue(&self, turn: Turn) {
        self.writes.push(turn);
    }

    /// Runs a writer's flush. If that leaves no thread for the other logs, starts one more first.
    pub(super) fn while_flushing<T>(self: &Arc<Self>, flush: impl FnOnce() -> T) -> T {
        let flushing = self.flushing.fetch_add(1, Ordering::AcqRel) + 1;
        let mut writers = self.writers.lock();
        let count = writers.threads.len();
        if flushing >= count
            && count < writers.max
            && let Err(error) = self.add_writer(&mut writers)
        {
            tracing::warn!(%error, count, "continuing with the writer threads that are running");
            writers.max = count;
        }
        drop(writers);
        let result = flush();
        self.flushing.fetch_sub(1, Ordering::AcqRel);
        result
    }

    fn add_writer(self: &Arc<Self>, writers: &mut Writers) -> Result<(), DiskError> {
        let pool = Arc::clone(self);
        let name = format!("journal-{}", writers.threads.len());
        let thread = spawn(name, move || pool.write_until_stopped())?;
        writers.threads.push(thread);
        Ok(())
    }

    pub(super) fn plan(&self, due: Instant, chore: Chore) {
        self.chores.push(due, chore);
    }

    /// Schedules a background job before all others, because a writer has to wait if its next segment is not ready in
    /// time.
    pub(super) fn plan_urgent(&self, chore: Chore) {
        self.chores.push(self.started, chore);
    }

    pub(super) fn compactions(&self) -> usize {
        self.compactions_max
    }

    /// Waits until another log may be compacted.
    pub(super) fn compaction_turn(&self) -> CompactionTurn<'_> {
        let mut running = self.compactions_running.lock();
        self.compaction_ended
            .wait_while(&mut running, |it| *it >= self.compactions_max);
        *running += 1;
        CompactionTurn(self)
    }

    /// Closes a log whose handles are gone. If the journal's threads have stopped, it closes the log on this thread.
    pub(super) fn close_later(self: &Arc<Self>, queued_log: &Arc<QueuedLog>) {
        if self.chores.is_stopped() {
            // Ignore the error, because it was already reported through the log's `Completions`.
            let _ = queued_log.close(self);
        } else {
            self.plan(Instant::now(), Chore::Close(Arc::clone(queued_log)));
        }
    }

    fn write_until_stopped(self: &Arc<Self>) {
        let mut worker = Worker::default();
        while let Some(mut turn) = self.writes.pop(&mut worker) {
            while let Some(next) = self.take_turn(turn) {
                // Go on unless other work is waiting. A round that waits for that work takes its commits too.
                if !self.writes.is_empty() {
                    self.writes.push(next);
                    break;
                }
                turn = next;
            }
        }
    }

    /// Returns the turn that must follow this one, if any.
    fn take_turn(self: &Arc<Self>, turn: Turn) -> Option<Turn> {
        match turn {
            Turn::Write(log) => match log.turn(self) {
                Next::Idle => None,
                Next::Write => Some(Turn::Write(log)),
                Next::Round(commit) => self.rounds.add(commit).then_some(Turn::Round),
            },
            Turn::Round => {
                self.rounds.run(self);
                None
            }
            Turn::Flush(log) => log.commit_alone(self).then_some(Turn::Write(log)),
            Turn::Chain(held) => {
                held.run(self);
                None
            }
        }
    }

    fn chores_until_stopped(self: &Arc<Self>) {
        while let Some(chore) = self.chores.pop() {
            self.run(chore);
        }
    }

    fn run(self: &Arc<Self>, chore: Chore) {
        match chore {
            Chore::Flush(queued_log) => queued_log.flush_in_background(),
            Chore::Prepare(queued_log, job) => queued_log.prepared(&job),
            Chore::Seal(queued_log, job) => queued_log.seal(&job),
            Chore::Rest(queued_log) => {
                if let Some(due) = queued_log.rest(Instant::now(), self.chores.is_stopped()) {
                    self.plan(due, Chore::Rest(queued_log));
                } else {
                    self.awake_left.fetch_add(1, Ordering::AcqRel);
                }
            }
            Chore::Close(queued_log) => {
                let _ = queued_log.close(self);
            }
            Chore::Checkpoint => self.write_ahead.checkpoint(),
            Chore::Look => {
                self.room.refresh();
                if !self.chores.is_stopped() {
                    self.plan(Instant::now() + LOOK_AGAIN, Chore::Look);
                    self.write_ahead.tend(self, Instant::now());
                }
            }
        }
    }
}

/// Counts a compaction as running until it is dropped.
pub(super) struct CompactionTurn<'a>(&'a Pool);

impl Drop for CompactionTurn<'_> {
    fn drop(&mut self) {
        *self.0.compactions_running.lock() -= 1;
        self.0.compaction_ended.notify_one();
    }
}

const LOOK_AGAIN: Duration = Duration::from_millis(limits::SPACE_CHECK_MS);

/// The running threads. Dropping this stops them after they finish the queued work.
#[derive(Debug)]
pub(super) struct Threads {
    pool: Arc<Pool>,
    chores: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(super) fn start(pool: &Arc<Pool>, options: JournalOptions) -> Result<Self, DiskError> {
        let mut threads = Self {
            pool: Arc::clone(pool),
            chores: Vec::new(),
        };
        for _ in 0..options.writer_threads.max(1) {
            pool.add_writer(&mut pool.writers.lock())?;
        }
        for number in 0..options.chore_threads.max(1) {
            let pool = Arc::clone(pool);
            let thread = spawn(format!("journal-chores-{number}"), move || {
                pool.chores_until_stopped()
            })?;
            threads.chores.push(thread);
        }
        Ok(threads)
    }

    pub(super) fn count(&self) -> usize {
        self.pool.writers.lock().threads.len() + self.chores.len()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Stop the writers first, because their writes may schedule more background jobs.
        self.pool.writes.stop();
        let none = Writers {
            threads: Vec::new(),
            max: 0,
        };
        let writers = std::mem::replace(&mut *self.pool.writers.lock(), none);
        for thread in writers.threads {
            let _ = thread.join();
        }
        self.pool.chores.stop();
        for thread in self.chores.drain(..) {
            let _ = thread.join();
        }
    }
}

fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, DiskError> {
    std::thread::Builder::new()
        .name(name)
        .spawn(run)
        .map_err(|error| DiskError::new("start", Path::new("journal thread"), &error))
}
