//! One log of a journal, with its inbox of queued batches.

mod hold;

use std::collections::VecDeque;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use felix_model::Offset;
use felix_model::transaction::needs_flush;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard};

use super::open::Claim;
use super::pool::{Chore, Pool};
use super::rounds::Commit;
use super::writer::Writer;
use super::{Completions, SyncMode, WriteFailure};
use crate::limits;
use crate::log::{
    AppendFailed, CompactFailed, CompactOptions, Compacted, Keep, Log, RollFailed, SyncFailed,
    SyncJob,
};
use crate::write_ahead::{Entry, Unreadable, Unreplayed};

/// A log with its inbox. A thread must hold `writer` to take from the inbox, so batches are written in queue order
/// whichever thread writes them.
pub(super) struct QueuedLog {
    inbox: Mutex<Inbox>,
    /// Notified when a chain releases the log.
    released: Condvar,
    writer: Mutex<Writer>,
    pub(super) sync: SyncMode,
    flush_planned: AtomicBool,
    rest_planned: AtomicBool,
    /// Whether the log is closed. A thread that uses the log's files without the `writer` lock must hold a read lock on
    /// this flag, which makes `close` wait. After `close`, another log may open the same directory.
    closed: RwLock<bool>,
    /// The exclusive claim on the log's directory, held until the log is closed.
    claim: Mutex<Option<Claim>>,
}

#[derive(Default)]
struct Inbox {
    batches: VecDeque<Bytes>,
    /// Whether the log is in the writers' queue, is being written, or waits for a round.
    queued: bool,
    /// Whether only a chain may take the batches.
    is_held: bool,
    closed: bool,
}

impl fmt::Debug for QueuedLog {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("QueuedLog")
            .field("sync", &self.sync)
            .finish_non_exhaustive()
    }
}

/// The next step of a log after its turn.
pub(super) enum Next {
    Idle,
    /// Another turn, because more batches are queued.
    Write,
    /// A round, to make the batches of this turn durable.
    Round(Commit),
}

/// Exclusive access to a log.
pub(super) struct WriterGuard<'a>(MutexGuard<'a, Writer>);

impl std::ops::Deref for WriterGuard<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.0.log
    }
}

impl std::ops::DerefMut for WriterGuard<'_> {
    fn deref_mut(&mut self) -> &mut Log {
        &mut self.0.log
    }
}

impl QueuedLog {
    pub(super) fn new(
        log: Log,
        sync: SyncMode,
        completions: Arc<dyn Completions>,
        claim: Claim,
    ) -> Self {
        Self {
            inbox: Mutex::default(),
            released: Condvar::new(),
            writer: Mutex::new(Writer::new(log, completions)),
            sync,
            flush_planned: AtomicBool::new(false),
            rest_planned: AtomicBool::new(false),
            closed: RwLock::new(false),
            claim: Mutex::new(Some(claim)),
        }
    }

    /// Adds a batch to the inbox. Returns whether the caller must now queue the log for a writer thread.
    pub(super) fn push(&self, batch: Bytes) -> bool {
        let mut inbox = self.inbox();
        if inbox.closed {
            return false;
        }
        inbox.batches.push_back(batch);
        !std::mem::replace(&mut inbox.queued, true)
    }

    /// Keeps the writer threads from an idle log, until [`Self::has_more`] is called. Returns `false` if it is not idle.
    pub(super) fn take_turn(&self) -> bool {
        !std::mem::replace(&mut self.inbox().queued, true)
    }

    /// Locks the log, which blocks writes.
    pub(super) fn log(&self) -> WriterGuard<'_> {
        WriterGuard(self.writer())
    }

    /// Writes one group of queued batches.
    pub(super) fn turn(self: &Arc<Self>, pool: &Arc<Pool>) -> Next {
        let mut writer = self.writer();
        let commit = self.write(&mut writer, self.take(), pool);
        drop(writer);
        match commit {
            Some(commit) => Next::Round(commit),
            None if self.has_more() => Next::Write,
            None => Next::Idle,
        }
    }

    /// Reports that a round has made everything below `end` durable. Returns whether more batches are queued.
    pub(super) fn written_ahead(&self, end: Offset) -> bool {
        let mut writer = self.writer();
        // Closing a log syncs and reports its batches.
        if !self.inbox().closed {
            let result = writer.log.written_ahead(end);
            writer.report_flush(&result);
        }
        drop(writer);
        self.has_more()
    }

    /// Syncs the batches of a round that failed. Returns whether more batches are queued.
    pub(super) fn commit_alone(&self, pool: &Arc<Pool>) -> bool {
        let mut writer = self.writer();
        if !self.inbox().closed {
            pool.while_flushing(|| writer.commit());
        }
        drop(writer);
        self.has_more()
    }

    /// Ends a turn. If it returns `true`, the caller must give the log another.
    pub(super) fn has_more(&self) -> bool {
        let mut inbox = self.inbox();
        inbox.queued = !inbox.batches.is_empty();
        inbox.queued
    }

    /// Takes the batches for the next write from the inbox.
    fn take(&self) -> Vec<Bytes> {
        let mut inbox = self.inbox();
        if inbox.is_held {
            return Vec::new();
        }
        let mut bytes = 0;
        let fitting = inbox
            .batches
            .iter()
            .take_while(|batch| {
                let first = bytes == 0;
                bytes += batch.len();
                first || bytes <= limits::GROUP_BYTES_MAX
            })
            .count();
        inbox.batches.drain(..fitting).collect()
    }

    /// Appends a group of batches. Returns a commit if they are left for a round to make durable.
    fn write(
        self: &Arc<Self>,
        writer: &mut Writer,
        group: Vec<Bytes>,
        pool: &Arc<Pool>,
    ) -> Option<Commit> {
        let mut group = writer.without_stale(group);
        if group.is_empty() {
            return None;
        }
        let space = pool.room().claim(writer.log.dir(), &group);
        if space.batches == 0 {
            writer.fail(WriteFailure::Full);
            return None;
        }
        let is_cut = space.batches < group.len();
        group.truncate(space.batches);
        let before = writer.log.end();
        let position = writer.log.position();
        let result = match writer.append(&group) {
            Ok(()) if is_cut => Err(AppendFailed::Full),
            result => result,
        };
        drop(space);
        let end = writer.log.end();
        writer.last_write = Instant::now();
        if self.sync != SyncMode::OnCommit && end > before && group.iter().any(needs_flush) {
            // Sync before reporting these batches as written, so that a power cut cannot lose them.
            pool.while_flushing(|| {
                let result = writer.log.sync_records();
                writer.report_flush(&result);
            });
        }
        if end > before && !writer.log.is_poisoned() {
            writer.completions.written(end);
        }
        if let Err(failed) = &result {
            writer.append_failed(failed);
        }
        let mut commit = None;
        if self.sync == SyncMode::OnCommit && end > before {
            let may_share = result.is_ok() && may_share_flush(&group, pool);
            match writer.log.ticket() {
                // An entry is of no use unless everything before it is durable.
                Some(ticket) if may_share && writer.log.durable_end() == before => {
                    let entry = Entry {
                        ticket: ticket.number,
                        position,
                        batches: group,
                    };
                    commit = Some(Commit {
                        log: Arc::clone(self),
                        entry,
                        end,
                    });
                }
                _ => pool.while_flushing(|| {
                    writer.commit();
                    // A ticket costs flushes of its own, so a log takes one only at its second write.
                    if may_share && self.rest_planned.load(Ordering::Acquire) {
                        writer.take_ticket();
                    }
                }),
            }
        }
        self.plan_chores(writer, pool);
        commit
    }

    /// Schedules the background work that follows a write.
    pub(super) fn plan_chores(self: &Arc<Self>, writer: &mut Writer, pool: &Arc<Pool>) {
        if !self.rest_planned.load(Ordering::Acquire) && !pool.try_stay_awake() {
            return writer.rest();
        }
        let now = writer.last_write;
        if let Some(job) = writer.log.begin_prepare() {
            pool.plan_urgent(Chore::Prepare(Arc::clone(self), job));
        }
        while let Some(job) = writer.log.begin_seal() {
            pool.plan(now, Chore::Seal(Arc::clone(self), job));
        }
        if let SyncMode::Periodic { ms } = self.sync
            && !self.flush_planned.swap(true, Ordering::AcqRel)
        {
            pool.plan(
                now + Duration::from_millis(ms),
                Chore::Flush(Arc::clone(self)),
            );
        }
        if !self.rest_planned.swap(true, Ordering::AcqRel) {
            pool.plan(now + IDLE, Chore::Rest(Arc::clone(self)));
        }
    }

    /// Syncs the batches written so far, without blocking further writes.
    pub(super) fn flush_in_background(&self) {
        // Clear this before the sync starts, so that any later write schedules another flush.
        self.flush_planned.store(false, Ordering::Release);
        let Some(_open) = self.stay_open() else {
            return;
        };
        // Ignore the error, because it is reported through the log's `Completions`.
        let _ = self.flush_open();
    }

    /// Syncs the batches written so far, without blocking writes. The caller must keep the log open.
    fn flush_open(&self) -> Result<(), SyncFailed> {
        // Release the writer lock at once, because finishing the sync locks it again.
        let job = self.writer().log.begin_sync()?;
        job.map_or(Ok(()), |job| self.run_sync(&job))
    }

    /// Syncs the batches that are durable only in the write-ahead files, without blocking writes. If that fails, returns
    /// the log for a replay.
    pub(super) fn checkpoint(&self) -> Option<Unreplayed> {
        let _open = self.stay_open()?;
        let job = self.writer().log.begin_checkpoint();
        job.and_then(|job| job.map_or(Ok(()), |job| self.run_sync(&job)))
            .err()?;
        self.writer().unreplayed()
    }

    fn run_sync(&self, job: &SyncJob) -> Result<(), SyncFailed> {
        let result = job.run();
        let mut writer = self.writer();
        let result = writer.log.finish_sync(job, result);
        writer.report_flush(&result);
        result.map(drop)
    }

    /// Creates the next segment's file and passes it to the log.
    pub(super) fn prepared(&self, job: &crate::log::PrepareJob) {
        let Some(_open) = self.stay_open() else {
            return;
        };
        let result = job.run();
        self.writer().log.finish_prepare(result);
    }

    /// Syncs a finished segment, and writes its indexes and summary file.
    pub(super) fn seal(&self, job: &crate::log::SealJob) {
        if let Some(_open) = self.stay_open() {
            self.seal_open(job);
        }
    }

    fn seal_open(&self, job: &crate::log::SealJob) {
        let result = job.run();
        let mut writer = self.writer();
        let before = writer.log.durable_end();
        match writer.log.finish_seal(job, result) {
            Ok(()) if writer.log.durable_end() > before => {
                let end = writer.log.durable_end();
                writer.report_flush(&Ok(end));
            }
            Ok(()) => {}
            Err(failed) => writer.report_flush(&Err(failed)),
        }
    }

    /// Closes, syncs and seals the active segment, without blocking writes.
    pub(super) fn roll(&self) -> Result<(), RollFailed> {
        let Some(_open) = self.stay_open() else {
            return Ok(());
        };
        self.roll_open()
    }

    /// Like [`Self::roll`], for a caller that already keeps the log open with [`Self::stay_open`].
    pub(super) fn roll_open(&self) -> Result<(), RollFailed> {
        let (sync, seals) = {
            let mut writer = self.writer();
            let closed = writer.log.begin_close_segment();
            if writer.log.is_poisoned() {
                writer.poisoned();
            }
            closed?;
            let sync = writer.log.begin_sync()?;
            let seals: Vec<_> = std::iter::from_fn(|| writer.log.begin_seal()).collect();
            (sync, seals)
        };
        if let Some(job) = sync {
            self.run_sync(&job)?;
        }
        for job in seals {
            self.seal_open(&job);
        }
        // Starting a new segment opened this idle log's files. Close them here, because no background job is scheduled
        // to do so.
        let mut writer = self.writer();
        if !self.rest_planned.load(Ordering::Acquire) {
            writer.rest();
        }
        Ok(())
    }

    /// Compacts the closed segments. Closing the log interrupts the compaction.
    pub(super) fn compact(
        &self,
        options: CompactOptions,
        keep: &mut dyn Keep,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Compacted, CompactFailed> {
        let Some(_open) = self.stay_open() else {
            return Ok(Compacted::default());
        };
        let job = self.writer().log.begin_compact(options)?;
        let result = job.run(keep, &mut || self.flush_open(), &mut |bytes| {
            if self.inbox().closed {
                return ControlFlow::Break(());
            }
            pause(bytes)
        });
        if result.is_err() {
            let mut writer = self.writer();
            if writer.log.is_poisoned() {
                writer.poisoned();
            }
        }
        result
    }

    /// Closes an idle log's files and frees its memory. If the log is not idle, returns when to check again.
    pub(super) fn rest(&self, now: Instant, at_once: bool) -> Option<Instant> {
        let _open = self.stay_open()?;
        let mut writer = self.writer();
        let due = writer.last_write + IDLE;
        if due > now && !at_once {
            return Some(due);
        }
        self.rest_planned.store(false, Ordering::Release);
        writer.rest();
        None
    }

    /// Writes and syncs the queued batches.
    pub(super) fn flush(self: &Arc<Self>, pool: &Arc<Pool>) -> Result<Offset, SyncFailed> {
        drop(self.inbox_after_chain());
        let mut writer = self.writer();
        self.drain(&mut writer, pool);
        let result = writer.log.sync_records();
        writer.report_flush(&result);
        result
    }

    /// Writes and syncs the queued batches, and refuses further ones.
    pub(super) fn close(self: &Arc<Self>, pool: &Arc<Pool>) -> Result<(), SyncFailed> {
        self.inbox_after_chain().closed = true;
        // Taking the write lock waits for running background work and keeps new work from starting. It also makes a
        // second `close` wait for the first. That matters because the second caller may reopen the directory as soon as
        // its call returns.
        let mut closed = self.closed.write();
        if std::mem::replace(&mut *closed, true) {
            return Ok(());
        }
        let mut writer = self.writer();
        self.drain(&mut writer, pool);
        writer.log.take_back_chores();
        writer.rest();
        if let Some(log) = writer.unreplayed() {
            pool.write_ahead().replay([log].into(), Unreadable::Retry);
        }
        writer.log.reader().shared().close_files();
        // This log no longer touches the directory, so it may now be reopened.
        drop(self.claim().take());
        if writer.log.is_poisoned() {
            Err(SyncFailed::Poisoned)
        } else {
            Ok(())
        }
    }

    /// Writes all queued batches. The caller must sync them, because no round will.
    fn drain(self: &Arc<Self>, writer: &mut Writer, pool: &Arc<Pool>) {
        loop {
            let group = self.take();
            if group.is_empty() {
                return;
            }
            self.write(writer, group, pool);
        }
    }

    /// Keeps the log open while the caller works on its files. Returns `None` if it is already closed.
    pub(super) fn stay_open(&self) -> Option<RwLockReadGuard<'_, bool>> {
        let closed = self.closed.read();
        (!*closed).then_some(closed)
    }

    /// Marks the log as closing, so that reopening its directory waits instead of failing.
    pub(super) fn last_handle_gone(&self) {
        if let Some(claim) = &*self.claim() {
            claim.closing();
        }
    }

    fn claim(&self) -> MutexGuard<'_, Option<Claim>> {
        self.claim.lock()
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock()
    }

    pub(super) fn writer(&self) -> MutexGuard<'_, Writer> {
        // The writer stays usable after a panic during an append. Such a panic leaves only unreported bytes past the
        // log's end, and the next append overwrites them.
        self.writer.lock()
    }
}

const IDLE: Duration = Duration::from_millis(limits::IDLE_CLOSE_MS);

/// Whether these batches should go through the write-ahead files.
fn may_share_flush(group: &[Bytes], pool: &Pool) -> bool {
    let bytes: u64 = group.iter().map(|batch| batch.len() as u64).sum();
    bytes <= limits::WRITE_AHEAD_ENTRY_BYTES_MAX && pool.may_write_ahead()
}
