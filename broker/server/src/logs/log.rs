//! Opens, writes, replays and closes a log. Streams, caches and groups all reach the journal through this file.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use felix_engine::history::HistoryRecord;
use felix_engine::replica::{History, StartRecord};
use felix_engine::transactions::KafkaEnds;
use felix_engine::{Batch, CommitWhen, Input, Page, Shard, ShardOptions};
use felix_journal::{
    Chain, CompactFailed, CompactOptions, Compacted, Completions, Disk, DiskError, Journal, Keep,
    LogHandle, LogOptions, LogReader, OpenRefused, ReadRefused, RetentionPolicy, RollFailed,
    SyncFailed, SyncMode, WriteFailure,
};
use felix_model::{BatchHeader, Generation, Offset, TimeMs};
use felix_replication::{Leader, LogId, Storage};
use felix_wire::error::Failure;
use parking_lot::{Mutex, MutexGuard, RwLockReadGuard};
use tokio_util::task::TaskTracker;

use super::cluster::commit_wait::CommitWait;
use super::cluster::leadership::Leadership;
use super::cluster::{Cluster, LOG_KINDS, NotServed, Role, ShardKey};
use super::disk::space::SpaceGate;
use super::losses::Losses;
use super::losses::single_copies::SingleCopies;
use super::registry::backup_holds::BackupHolds;
pub(crate) use super::registry::open_failed::RecoveryError;
use super::stream::history::object_store::ObjectStore;
use crate::direct_answer;
use crate::metrics::Metrics;

/// Bytes read at a time while a log is replayed.
const REPLAY_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// How long closing a log waits for its pending leadership confirmations.
const CONFIRMATIONS_WAIT: Duration = Duration::from_secs(2);

/// The broker's data directory.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) journal: Arc<Journal>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) root: PathBuf,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) holds: Arc<BackupHolds>,
    pub(crate) remote: ObjectStore,
    pub(super) losses: Losses,
    pub(super) single_copies: SingleCopies,
    corrupt: Mutex<BTreeMap<PathBuf, String>>,
    metrics: Arc<Metrics>,
}

/// A log's location and write settings.
#[derive(Clone, Debug)]
pub(crate) struct LogSpec {
    pub(crate) id: LogId,
    pub(crate) directory: PathBuf,
    pub(crate) segment_bytes: u64,
    pub(crate) sync: SyncMode,
}

impl LogSpec {
    pub(super) fn storage(&self) -> (LogId, Storage) {
        (
            Arc::clone(&self.id),
            Storage {
                dir: self.directory.clone(),
                options: self.options(),
                sync: self.sync,
                starts_bare: false,
            },
        )
    }

    fn options(&self) -> LogOptions {
        LogOptions {
            segment_bytes: self.segment_bytes,
            ..LogOptions::default()
        }
    }
}

/// A recovered log. Everything in it is committed.
pub(crate) struct RecoveredLog {
    pub(crate) log: Log,
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    /// The generation of new batches.
    pub(crate) generation: Generation,
    pub(crate) commit: CommitWhen,
}

impl RecoveredLog {
    /// The log's end without its trailing control batches. Readers never receive those, so a reader that waited for the
    /// real end would wait forever. Blocking.
    pub(crate) fn visible_end(&self) -> Offset {
        visible_end(&self.log.reader(), self.start..self.end)
    }

    /// The log's end, not counting any leader-change and history records at its tail. A record that skips lost
    /// offsets does count. Blocking.
    pub(crate) fn end_before_takeovers(&self) -> Offset {
        end_without(&self.log.reader(), self.start..self.end, |header, batch| {
            header.offsets() == 1
                && (StartRecord::parse(batch).is_some() || HistoryRecord::parse(batch).is_some())
        })
    }

    /// The options for an engine shard that resumes at the end of this log.
    pub(crate) fn shard_options(&self) -> ShardOptions {
        let mut options = ShardOptions::durable(self.commit);
        options.start = self.start;
        options.end = self.end;
        options.generation = self.generation;
        options
    }
}

impl Store {
    pub(crate) fn new(
        journal: Arc<Journal>,
        root: &Path,
        cluster: Arc<Cluster>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        let disk = journal.disk();
        Arc::new(Self {
            journal,
            losses: Losses::new(Arc::clone(&disk), root),
            single_copies: SingleCopies::load(Arc::clone(&disk), root),
            disk,
            root: root.to_owned(),
            cluster,
            holds: Arc::default(),
            remote: ObjectStore::default(),
            corrupt: Mutex::default(),
            metrics,
        })
    }

    /// Opens and recovers a log. Blocking. `on_failure` is called when the log needs reopening, and must not block.
    pub(crate) fn open(
        &self,
        spec: &LogSpec,
        role: Role,
        on_failure: impl Fn() + Send + Sync + 'static,
    ) -> Result<RecoveredLog, RecoveryError> {
        let progress = Arc::new(Progress {
            core: OnceLock::new(),
            quorum: (role != Role::Alone).then(CommitWait::default),
            confirmations: super::tracker(),
            failed: AtomicBool::new(false),
            on_failure: Box::new(on_failure),
            holds: Arc::clone(&self.holds),
            metrics: Arc::clone(&self.metrics),
        });

        let space = SpaceGate::new(self, spec, role, self.metrics.storage_full.clone());
        let directory = spec.directory.display();
        let completions = Arc::clone(&progress) as Arc<dyn Completions>;
        if let Some(quorum) = &progress.quorum {
            let leading = self.cluster.replicas.lead(&spec.id, completions);
            let leader = tokio::runtime::Handle::current().block_on(leading).ok();
            let leader = leader
                .filter(|leader| role == Role::Leader(leader.generation))
                .ok_or(NotServed::TakingOver)?;
            quorum.committed(leader.end);
            return Ok(RecoveredLog {
                start: leader.start,
                end: leader.end,
                generation: leader.generation,
                commit: CommitWhen::Flushed,
                log: Log {
                    handle: leader.log.clone(),
                    leader: Some(Arc::new(leader)),
                    progress,
                    space,
                },
            });
        }
        let ending = self.cluster.replicas.make_single(&spec.id, &spec.directory);
        tokio::runtime::Handle::current().block_on(ending)?;
        let opened = self
            .journal
            .open_log(&spec.directory, spec.options(), spec.sync, completions);
        let (handle, recovered) = opened.inspect_err(|error| {
            if let OpenRefused::Damaged(damage) = error {
                tracing::error!(%directory, %damage, "a log is corrupt and is not served");
                self.corrupt()
                    .insert(spec.directory.clone(), damage.to_string());
            }
        })?;
        self.corrupt().remove(&spec.directory);
        if recovered.truncated_bytes > 0 {
            let bytes = recovered.truncated_bytes;
            let end = recovered.end.0;
            tracing::warn!(%directory, bytes, end, "truncated an incomplete write at the end of a log");
        }

        let (generation, lost) =
            self.single_copies
                .opened(&spec.id, handle.reader(), spec.sync, &recovered);
        for offsets in lost {
            self.losses.note_offsets(&spec.id, offsets);
        }
        Ok(RecoveredLog {
            log: Log {
                handle,
                leader: None,
                progress,
                space,
            },
            start: recovered.start,
            end: recovered.end,
            generation,
            commit: match spec.sync {
                SyncMode::OnCommit => CommitWhen::Flushed,
                SyncMode::Periodic { .. } | SyncMode::None => CommitWhen::Written,
            },
        })
    }

    /// See [`Journal::chain`]. Replicated logs cannot form one, because each fails over by itself.
    pub(crate) fn chain<'l>(&self, logs: impl Iterator<Item = &'l Log>) -> Option<Chain<'_>> {
        let handles = logs.map(|log| (!log.is_replicated()).then_some(&log.handle));
        self.journal.chain(handles.collect::<Option<Vec<_>>>()?)
    }

    /// Stops tracking a shard's logs as unreplicated, and returns those that have held records since this broker
    /// started.
    pub(super) fn forget_single_copy(&self, key: &ShardKey) -> Vec<LogReader> {
        let logs = LOG_KINDS.map(|kind| self.single_copies.forget(&key.log(kind)));
        logs.into_iter().flatten().collect()
    }

    /// The damaged logs by directory, each with a description of the damage.
    pub(crate) fn corrupt(&self) -> MutexGuard<'_, BTreeMap<PathBuf, String>> {
        self.corrupt.lock()
    }
}

/// The state machine that writes a log.
pub(crate) trait Core: Send + Sync + 'static {
    /// Handles a report on earlier writes. It must not block.
    fn on_write(self: Arc<Self>, report: WriteReport);

    /// Whether the core can go on after the disk was full. Any other failure needs recovery.
    fn survives_full_disk(&self) -> bool;
}

/// The progress of the writes to a log.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WriteReport {
    Written(Offset),
    Flushed(Offset),
    Failed(Offset, felix_engine::WriteFailure),
}

impl From<WriteReport> for Input {
    fn from(report: WriteReport) -> Self {
        match report {
            WriteReport::Written(end) => Self::Written { end },
            WriteReport::Flushed(end) => Self::Flushed { end },
            WriteReport::Failed(from, why) => Self::WriteFailed { from, why },
        }
    }
}

/// An open log. Cheap to clone. Undocumented methods forward to [`LogHandle`].
#[derive(Clone)]
pub(crate) struct Log {
    handle: LogHandle,
    /// Set for a replicated log. Writes go through it, and are reported once a majority holds them.
    leader: Option<Arc<Leader>>,
    progress: Arc<Progress>,
    pub(crate) space: Arc<SpaceGate>,
}

impl Log {
    /// Sends write reports to `core`. Call it once, before the first write.
    pub(crate) fn report_to(&self, core: &Arc<impl Core>) {
        self.progress.core.get_or_init(|| Arc::downgrade(core) as _);
    }

    /// Whether the log has to be reopened before it takes more writes.
    pub(crate) fn has_failed(&self) -> bool {
        self.progress.failed.load(Ordering::Acquire)
    }

    pub(crate) fn write(&self, batch: Bytes, end: Offset) {
        match (&self.leader, &self.progress.quorum) {
            (Some(leader), Some(quorum)) => {
                quorum.wrote(end);
                leader.write(batch, end);
            }
            _ => self.handle.write(batch, end),
        }
    }

    /// Lets the writes until the result is dropped share one flush. A replica's task does that by itself.
    pub(crate) fn together(&self) -> Option<felix_journal::Together> {
        self.leader.is_none().then(|| self.handle.together())
    }

    /// Waits until every earlier write is committed and on this disk. Returns the offset below which all records are
    /// both committed and on disk. Blocking.
    pub(crate) fn flush(&self) -> Result<Offset, SyncFailed> {
        let Some(quorum) = &self.progress.quorum else {
            return self.handle.flush();
        };
        let committed = quorum.wait().ok_or(SyncFailed::Poisoned)?;
        Ok(self.handle.flush()?.min(committed))
    }

    /// An end offset that covers every acknowledged write. It may also cover uncommitted writes.
    pub(crate) fn written_end(&self) -> Offset {
        let quorum = self.progress.quorum.as_ref();
        quorum.map_or_else(|| self.reader().written_end(), CommitWait::written)
    }

    /// Waits until a majority holds every earlier write, or leadership has ended. A single copy does not wait.
    /// Blocking.
    pub(crate) fn wait_for_majority(&self) {
        if let Some(quorum) = &self.progress.quorum {
            quorum.wait();
        }
    }

    /// Waits until every earlier write is reported as committed or failed.
    pub(super) async fn settle(self) {
        let settling = tokio::task::spawn_blocking(move || match self.leader {
            Some(_) => self.wait_for_majority(),
            None => drop(self.handle.flush()),
        });
        let _ = settling.await;
    }

    pub(crate) fn role(&self) -> Role {
        self.leader
            .as_ref()
            .map_or(Role::Alone, |leader| Role::Leader(leader.generation))
    }

    /// The generations of a replicated log. An unreplicated log has none.
    pub(crate) fn history(&self) -> &History {
        static NONE: History = History {
            starts: Vec::new(),
            bare: Vec::new(),
        };
        self.leader.as_ref().map_or(&NONE, |leader| &leader.history)
    }

    pub(crate) fn leadership(&self) -> Leadership {
        Leadership(self.leader.clone())
    }

    pub(crate) fn is_replicated(&self) -> bool {
        self.leader.is_some()
    }

    /// Like [`Leadership::confirm`]. Closing the log waits for the confirmation, so that a planned
    /// change of leader does not make reads fail.
    pub(crate) fn confirm(&self) -> impl Future<Output = Result<(), Failure>> + use<> {
        let leadership = self.leadership();
        let confirmed = async move { leadership.confirm().await };
        self.progress.confirmations.track_future(confirmed)
    }

    /// Like [`Self::confirm`], with a callback; see [`Leadership::on_confirmed`].
    pub(super) fn on_confirmed(
        &self,
        runtime: &tokio::runtime::Handle,
        then: impl FnOnce(Result<(), Failure>) + Send + 'static,
    ) {
        let pending = self.progress.confirmations.token();
        self.leadership().on_confirmed(runtime, |confirmed| {
            then(confirmed);
            drop(pending);
        });
    }

    /// Flushes and closes the log. `false` when the flush failed.
    pub(crate) async fn close(self) -> bool {
        if let (Some(leader), Some(quorum)) = (&self.leader, &self.progress.quorum) {
            let confirmed = self.progress.confirmations.wait();
            let _ = tokio::time::timeout(CONFIRMATIONS_WAIT, confirmed).await;
            // Do not close the files, because the replica still uses them.
            leader.release();
            quorum.end();
            return true;
        }
        let closing = tokio::task::spawn_blocking(move || self.handle.close().is_ok());
        closing.await.unwrap_or(false)
    }

    pub(crate) fn reader(&self) -> LogReader {
        self.handle.reader()
    }

    pub(crate) fn sync_mode(&self) -> SyncMode {
        self.handle.sync_mode()
    }

    pub(crate) fn tombstone_floor(&self) -> Offset {
        self.handle.tombstone_floor()
    }

    pub(crate) fn roll(&self) -> Result<(), RollFailed> {
        self.handle.roll()
    }

    pub(crate) fn first_retained(
        &self,
        policy: RetentionPolicy,
        now: TimeMs,
        never_past: Offset,
    ) -> Result<Offset, DiskError> {
        self.handle.first_retained(policy, now, never_past)
    }

    /// Whether compaction and retention must wait for a backup. They never wait on a full disk.
    pub(crate) fn is_held(&self) -> bool {
        self.progress.holds.is_held() && !self.space.is_any_full()
    }

    /// Admits a job that removes records, unless it must wait for a backup.
    fn begin_removal(&self) -> Option<RwLockReadGuard<'_, ()>> {
        if self.space.is_any_full() {
            self.progress.holds.release_all();
        }
        self.progress.holds.enter()
    }

    /// Removes the records below `offset`. Does nothing while a backup holds the log.
    pub(crate) fn forget_before(&self, offset: Offset) -> Result<(), DiskError> {
        self.begin_removal()
            .map_or(Ok(()), |_job| self.handle.forget_before(offset))
    }

    /// Compacts the log. Stops early if a backup holds it.
    pub(crate) fn compact(
        &self,
        options: CompactOptions,
        keep: &mut dyn Keep,
        pause: &mut dyn FnMut(u64) -> ControlFlow<()>,
    ) -> Result<Compacted, CompactFailed> {
        let Some(_job) = self.begin_removal() else {
            return Ok(Compacted::default());
        };
        let pause = &mut |bytes| match self.progress.holds.is_held() {
            true => ControlFlow::Break(()),
            false => pause(bytes),
        };
        self.handle.compact(options, keep, pause)
    }

    /// See [`replay`].
    pub(crate) fn replay(
        &self,
        range: Range<Offset>,
        each: impl FnMut(&Bytes) -> Result<(), RecoveryError>,
    ) -> Result<(), RecoveryError> {
        replay(&self.reader(), range, each)
    }

    /// Reads a page from disk, for a reader whose next batch is no longer in memory. Blocking.
    pub(crate) fn page(&self, from: Offset, max_bytes: u32, until: Offset) -> Page {
        match self.reader().read(from, max_bytes as usize, until) {
            Ok(page) => page_of(page),
            Err(ReadRefused::BelowStart { oldest }) => Page::BelowStart { oldest },
            Err(error) => {
                tracing::error!(%error, offset = from.0, "failed to read the log for a reader");
                Page::Unreadable
            }
        }
    }
}

/// Passes the journal's reports to the core.
struct Progress {
    quorum: Option<CommitWait>,
    confirmations: TaskTracker,
    core: OnceLock<Weak<dyn Core>>,
    failed: AtomicBool,
    on_failure: Box<dyn Fn() + Send + Sync>,
    holds: Arc<BackupHolds>,
    metrics: Arc<Metrics>,
}

impl Progress {
    fn core(&self) -> Option<Arc<dyn Core>> {
        self.core.get().and_then(Weak::upgrade)
    }

    fn report(&self, report: WriteReport) {
        if let Some(core) = self.core() {
            direct_answer::send_after(|| core.on_write(report));
        }
    }
}

impl Completions for Progress {
    fn written(&self, end: Offset) {
        self.report(WriteReport::Written(end));
    }

    fn flushed(&self, end: Offset) {
        self.report(WriteReport::Flushed(end));
        if let Some(quorum) = &self.quorum {
            quorum.committed(end);
        }
    }

    fn failed(&self, from: Offset, why: WriteFailure) {
        use felix_engine::WriteFailure::{Full, Io, Poisoned};
        let (why, counter) = match why {
            WriteFailure::Full => (Full, &self.metrics.storage_full),
            WriteFailure::Io => (Io, &self.metrics.write_failures),
            WriteFailure::Poisoned => (Poisoned, &self.metrics.write_failures),
        };
        self.report(WriteReport::Failed(from, why));
        if let Some(quorum) = &self.quorum {
            // Leadership ended. The replica reports that in a separate event, which closes the shard.
            return quorum.end();
        }
        counter.increment(1);
        let survives = why == Full && self.core().is_some_and(|core| core.survives_full_disk());
        if !survives && !self.failed.swap(true, Ordering::AcqRel) {
            (self.on_failure)();
        }
    }
}

/// The offsets that describe a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Marks {
    /// The oldest retained offset.
    pub(crate) start: Offset,
    /// The end offset that the broker reports to native clients. The offsets between `visible` and `stable` hold no
    /// records for readers.
    pub(crate) visible: Offset,
    /// Readers see the records below this offset. `start` can exceed it only after a trim.
    pub(crate) stable: Offset,
    /// The end offsets for Kafka clients: `kafka` for `read_uncommitted`, and `stable_kafka` for
    /// `read_committed`.
    pub(crate) kafka: KafkaEnds,
    pub(crate) stable_kafka: KafkaEnds,
    /// The records below this offset are never lost.
    pub(crate) committed: Offset,
    /// The next offset to assign.
    pub(crate) end: Offset,
}

impl Marks {
    pub(crate) fn of(shard: &Shard) -> Self {
        let view = shard.transactions().visibility();
        Self {
            stable: shard.stable(),
            kafka: view.kafka_ends(shard.committed()),
            stable_kafka: view.stable_kafka_ends(shard.committed()),
            start: shard.start(),
            visible: shard.visible_end().max(shard.start()),
            committed: shard.committed(),
            end: shard.end(),
        }
    }
}

/// The end of a range of a log, without its trailing control batches. Blocking.
pub(crate) fn visible_end(reader: &LogReader, range: Range<Offset>) -> Offset {
    let below = |end| end_without(reader, range.start..end, |header, _| header.is_control());
    let mut end = below(range.end);
    for gap in reader.gaps().unwrap_or_default().iter().rev() {
        if gap.start < end && end <= gap.end {
            end = below(gap.start.max(range.start));
        }
    }
    end
}

fn end_without(
    reader: &LogReader,
    Range { start, mut end }: Range<Offset>,
    is_skipped: fn(&BatchHeader, &Bytes) -> bool,
) -> Offset {
    while end > start
        && let Ok(page) = reader.read(Offset(end.0 - 1), 1, end)
        && let Some(batch) = page.batches.first()
        && let Ok(last) = BatchHeader::parse(batch)
        && is_skipped(&last, batch)
        && last.base() < end
    {
        end = last.base();
    }
    end
}

/// Converts a journal page into the engine's page.
pub(crate) fn page_of(page: felix_journal::Page) -> Page {
    let next = page.next;
    match batches(page.batches) {
        Some(batches) if page.is_sparse => Page::Sparse { batches, next },
        Some(batches) if !batches.is_empty() => Page::Batches(batches),
        Some(_) | None => Page::Unreadable,
    }
}

/// Parses the journal's batches. `None` if any is malformed.
fn batches(page: Vec<Bytes>) -> Option<Vec<Arc<Batch>>> {
    page.into_iter()
        .map(|log| Batch::from_log(log).ok().map(Arc::new))
        .collect()
}

/// Calls `each` with every batch that the log still holds in `range`, except control batches. Blocking.
pub(crate) fn replay(
    reader: &LogReader,
    range: Range<Offset>,
    mut each: impl FnMut(&Bytes) -> Result<(), RecoveryError>,
) -> Result<(), RecoveryError> {
    replay_all(reader, range, |batch| {
        if BatchHeader::parse(batch)?.is_control() {
            Ok(())
        } else {
            each(batch)
        }
    })
}

/// Like [`replay`], but includes control batches.
pub(crate) fn replay_all(
    reader: &LogReader,
    range: Range<Offset>,
    mut each: impl FnMut(&Bytes) -> Result<(), RecoveryError>,
) -> Result<(), RecoveryError> {
    let mut from = range.start;
    while from < range.end {
        let page = match reader.read(from, REPLAY_PAGE_BYTES, range.end) {
            Err(ReadRefused::BelowStart { oldest }) if oldest > from => {
                from = oldest;
                continue;
            }
            page => page?,
        };
        page.batches.iter().try_for_each(&mut each)?;
        if page.next <= from {
            return Err(format!("the log cannot be read past offset {from}").into());
        }
        from = page.next;
    }
    Ok(())
}
