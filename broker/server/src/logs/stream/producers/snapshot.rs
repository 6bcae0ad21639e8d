//! Saves the table of idempotent producers beside a log, so that recovery replays only the later records.
//!
//! Followers save snapshots too, which keeps a take-over short. The log's marker files are brought
//! up to date before a snapshot is written. Truncating the log need not remove the snapshot,
//! because loading checks that the snapshot's position is still part of the log.

use std::path::{Path, PathBuf};

use felix_engine::{CommitWhen, ProducerSnapshot, ProducerTable, ShardOptions};
use felix_journal::{DiskError, LogReader, durable};
use felix_model::{BatchHeader, Offset, ShardIndex};

use super::rebuild;
use crate::logs::cluster::standby::FollowerLog;
use crate::logs::log::{RecoveryError, Store, visible_end};
use crate::logs::readers::position::cut_below;
use crate::logs::registry::OpenShard;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::marker;
use crate::logs::stream::retention::log_start;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::transactions::aborts::AbortFiles;
use crate::logs::stream::{StreamHandle, Streams};

/// A snapshot is due when about this much log would have to be replayed.
const UNSAVED_BYTES_MAX: u64 = 8 * 1024 * 1024;

impl StreamHandle {
    /// Recovers the producer table of a shard that is being opened with `options`. Blocking.
    pub(in crate::logs::stream) fn recover_producers(
        &self,
        store: &Store,
        shard: ShardIndex,
        log: &LogReader,
        options: &ShardOptions,
    ) -> Result<ProducerTable, RecoveryError> {
        let mut saved = self
            .state(shard)
            .ok_or("no such shard")?
            .producers_saved
            .lock();
        recover(
            store,
            &self.spec().directory(&store.root, shard),
            log,
            options,
            &mut saved,
        )
    }
}

impl Streams {
    /// Saves a producer snapshot for every log that has grown enough since its last one. Blocking.
    pub(crate) fn save_all_producers(&self) {
        for OpenShard {
            handle,
            shard,
            actor,
        } in self.open_shards()
        {
            if !self.is_stopping()
                && let (Some(files), Some(log)) = (handle.state(shard), actor.log())
            {
                let saved = *files.producers_saved.lock();
                if is_due(&log.reader(), saved) {
                    self.save_producers(&handle, shard, &actor);
                }
            }
        }
    }

    /// Saves a producer snapshot of an open shard, unless the current snapshot is up to date. Blocking.
    pub(in crate::logs::stream) fn save_producers(
        &self,
        handle: &StreamHandle,
        shard: ShardIndex,
        actor: &StreamActor,
    ) {
        let Some(files) = handle.state(shard) else {
            return;
        };
        let store = &self.store;
        let mut saved = files.producers_saved.lock();
        if *saved == actor.marks().committed {
            return;
        }
        let directory = handle.spec().directory(&store.root, shard);
        actor.archive_aborts(&AbortFiles::new(&store.disk, &directory));
        let snapshot = actor.producer_snapshot();
        match save(store, &directory, &snapshot) {
            Ok(()) => *saved = snapshot.end,
            Err(error) => {
                tracing::warn!(%error, "failed to save the producer snapshot; the next recovery will take longer")
            }
        }
    }
}

/// Updates the producer snapshot of a log that this broker follows, if a snapshot is due.
pub(in crate::logs::stream) fn save_follower(
    store: &Store,
    directory: &Path,
    replica: FollowerLog<'_>,
    saved: &mut Offset,
) -> Result<(), RecoveryError> {
    let Some((log, end)) =
        replica().filter(|(log, end)| *end > log.start().max(*saved) && is_due(log, *saved))
    else {
        return Ok(());
    };
    let cleaned_to = log.cleaned_to();
    let last = log.read(Offset(end.0 - 1), 1, end)?.batches.pop();
    let Some(generation) = last.and_then(|batch| BatchHeader::parse(&batch).ok()?.generation())
    else {
        return Ok(());
    };
    let mut options = ShardOptions::durable(CommitWhen::Flushed);
    options.end = end;
    options.generation = generation;
    let producers = recover(store, directory, &log, &options, saved)?;
    // Check the log again, because a compacted copy may have replaced it during the read.
    if end > *saved && replica().is_some_and(|(log, _)| log.cleaned_to() == cleaned_to) {
        let snapshot = ProducerSnapshot::of_table(&producers, generation, end);
        save(store, directory, &snapshot)?;
        *saved = end;
    }
    Ok(())
}

/// Writes a snapshot, and removes the abort files that only earlier snapshots needed.
fn save(store: &Store, directory: &Path, snapshot: &ProducerSnapshot) -> Result<(), DiskError> {
    durable::replace(store.disk.as_ref(), &path(directory), &snapshot.encode())?;
    snapshot.aborts().map_or(Ok(()), |aborts| {
        AbortFiles::new(&store.disk, directory).remove_unused(aborts)
    })
}

/// Loads the snapshot, sets `saved` to its end, replays the rest of the log and writes any marker files that the log
/// needs. Removes a snapshot that is damaged or covers records that the log has lost.
fn recover(
    store: &Store,
    directory: &Path,
    log: &LogReader,
    options: &ShardOptions,
    saved: &mut Offset,
) -> Result<ProducerTable, RecoveryError> {
    let disk = store.disk.as_ref();
    let path = path(directory);
    let mut producers = ProducerTable::new(options.limits.producers_max);
    *saved = Offset::ZERO;
    match durable::read(disk, &path)?.map(|bytes| ProducerSnapshot::decode(&bytes)) {
        Some(Some(snapshot)) if may_miss_outcomes(&snapshot, log) => {}
        Some(Some(snapshot)) if cut_below(log, snapshot.generation, snapshot.end)?.is_none() => {
            snapshot.restore(&mut producers);
            *saved = snapshot.end;
        }
        Some(_) => {
            tracing::warn!(path = %path.display(), "the producer snapshot does not match the log; replaying the log instead");
            durable::unlink(disk, &path)?;
        }
        None => {}
    }
    let transactions = &mut producers.transactions;
    transactions.forget_aborted(log.start());
    if transactions.is_unused() {
        transactions.start_at(visible_end(log, log.start()..*saved));
    }
    let archive = |list: &_| AbortFiles::new(&store.disk, directory).write(list);
    let replayed = rebuild(log, *saved..options.end, &mut producers, archive)?;
    if let Some((start, headers)) = replayed.trim {
        log_start::store(disk, directory, start, &headers)?;
    }
    if replayed.has_commits {
        marker::write(store, directory)?;
    }
    // A history record leaves the disk only after all its pieces have expired, or after a newer record.
    producers.remote.take_if(|(at, _)| *at < log.start());
    // Tell the table how far compaction got, because the replay did not see the aborted records that were removed.
    producers.transactions.forget_compacted(log.cleaned_to());
    if has_removed_begin(log, &producers)? {
        // Compaction ran during the replay or after the snapshot, and may also have removed the
        // transaction's marker. Start again without the snapshot.
        durable::unlink(disk, &path)?;
        return recover(store, directory, log, options, saved);
    }
    Ok(producers)
}

/// Whether replaying this log from `snapshot` could miss a transaction's commit or abort.
fn may_miss_outcomes(snapshot: &ProducerSnapshot, log: &LogReader) -> bool {
    let whole_from = log.start().max(log.cleaned_to());
    // The snapshot may have an open transaction whose marker was since removed by retention or compaction.
    let lacks_marker = snapshot.has_undecided() && snapshot.end < whole_from;
    // The log may have been replaced by another replica's less compacted copy. That copy can hold aborted records that
    // the snapshot no longer lists.
    let lacks_aborts = snapshot
        .aborts()
        .is_some_and(|it| it.compacted_to() > whole_from);
    lacks_marker || lacks_aborts
}

/// Whether compaction has removed the `Begin` of a transaction that is open in the table.
fn has_removed_begin(log: &LogReader, producers: &ProducerTable) -> Result<bool, RecoveryError> {
    let open = producers.transactions.committed().iter();
    for offset in open.map(|begun| begun.offset) {
        if offset >= log.start() && log.read(offset, 1, offset.plus(1))?.batches.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a snapshot is due. The unsaved bytes are estimated from the average record size. To
/// bound the estimate's error, a snapshot is also due whenever a segment has closed.
fn is_due(log: &LogReader, saved: Offset) -> bool {
    let record_bytes = log.bytes().div_ceil(log.end().since(log.start()).max(1));
    saved < log.closed_end()
        || log.end().since(saved).saturating_mul(record_bytes) > UNSAVED_BYTES_MAX
}

fn path(log_directory: &Path) -> PathBuf {
    log_directory.with_file_name("producers.snapshot")
}
