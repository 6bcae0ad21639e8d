//! Recovers a shard's groups from the group log.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_engine::CommitWhen;
use felix_engine::groups::{GroupOptions, InDoubt, Replay, ScheduleId, schedule_of};
use felix_engine::replica::{History, StartRecord};
use felix_journal::{DiskError, LogReader, ReadRefused, SyncMode, data_dir, spare};
use felix_model::codec;
use felix_model::{BatchHeader, Generation, Offset, Records, ShardIndex};

use super::settings::Settings;
use super::shard::{GroupsActor, ShardGroups, moment};
use crate::logs::cluster::Role;
use crate::logs::log::{self, Log, LogSpec, RecoveryError, Store};
use crate::logs::readers::Readable;
use crate::logs::readers::position::{kept_since, skipped_offsets};
use crate::logs::registry::open_failed::OpenFailed;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{StreamHandle, StreamSpec, Streams, state_snapshot};

/// The segment size of a group log. It is small because compaction handles only closed segments.
const SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// The most offsets that the search for a checkpoint reads at a time.
const SEARCH_OFFSETS_MAX: u64 = 8_192;

/// The pause before a failed group log is opened again.
const REOPEN_AFTER: Duration = Duration::from_secs(1);

/// How long opening waits for appends in flight, and how often it checks them.
const APPENDS_WAIT: Duration = Duration::from_secs(5);
const APPENDS_POLL: Duration = Duration::from_millis(2);

impl Streams {
    /// Returns a shard's groups. Opens the shard and its groups if needed.
    ///
    /// # Errors
    /// [`OpenFailed`]; the next call tries again.
    pub(crate) async fn open_groups(
        self: &Arc<Self>,
        handle: &Arc<StreamHandle>,
        shard: ShardIndex,
    ) -> Result<Arc<GroupsActor>, OpenFailed> {
        let actor = self.open(handle, shard).await?;
        if let Some(groups) = actor.groups() {
            return Ok(groups);
        }
        let shards = Arc::clone(self);
        let handle = Arc::clone(handle);
        // Open in a separate task, so that a client that disconnects cannot cancel it halfway.
        let opening = self.runtime.spawn(async move {
            let _opening = handle.opening(shard).await;
            match handle.open_actor(shard) {
                Some(current) if Arc::ptr_eq(&current, &actor) => {}
                Some(_) | None => return Err(OpenFailed::Interrupted),
            }
            if let Some(groups) = actor.groups() {
                return Ok(groups);
            }
            let task_handle = Arc::clone(&handle);
            let opening = tokio::task::spawn_blocking(move || {
                shards.open_group_log(&task_handle, &task_handle.spec(), shard, &actor)
            });
            opening.await.map_err(|_| OpenFailed::Interrupted)?
        });
        opening.await.map_err(|_| OpenFailed::Interrupted)?
    }

    /// Opens a shard's groups, if it has any or is a queue's. Call this under the shard's opening lock and before
    /// any append, so that the groups notice records lost in a power cut. If the groups cannot be
    /// opened, an unreplicated shard saves the log's recovered `end` for the next attempt.
    ///
    /// # Errors
    /// An unreplicated shard fails only if it cannot save `end` either. A replicated shard fails
    /// whenever its groups cannot be opened, because it needs the group log to know which records
    /// were removed. After an error the shard must take no appends.
    pub(crate) fn open_group_log_if_there(
        self: &Arc<Self>,
        handle: &Arc<StreamHandle>,
        spec: &StreamSpec,
        shard: ShardIndex,
        end: Offset,
        actor: &Arc<StreamActor>,
    ) -> Result<(), RecoveryError> {
        let store = &self.store;
        let group_log = group_log_dir(store, spec, shard);
        let is_there = match store.disk.list(&group_log) {
            Ok(files) => !files.is_empty(),
            Err(error) => error.kind() != std::io::ErrorKind::NotFound,
        };
        let id = spec.key(shard).log("groups");
        if !is_there && spec.queue.is_none() && !store.single_copies.had_records(&id) {
            return Ok(());
        }
        if let Err(error) = self.open_group_log(handle, spec, shard, actor) {
            if actor.leadership().is_replicated() {
                return Err(error.into());
            }
            tracing::error!(stream = %spec.id, shard = shard.0, %error, "failed to open a shard's consumer groups");
            actor.lock().owes_groups = error.may_pass();
            if self.role(spec, shard).ok() != Some(Role::Alone) {
                // There is no need to save `end`. A replicated log's history has it, where any broker that opens the
                // groups later will find it.
                return Ok(());
            }
            let path = cut_path(&group_log);
            let earlier = read_cut(store, &path)?;
            let cut = earlier.map_or(end, |earlier| earlier.min(end));
            spare::replace(store.disk.as_ref(), &path, &codec::encode(&cut))?;
        }
        Ok(())
    }

    /// Opens the groups of each shard where that failed with a temporary error, or whose stream has become a queue.
    pub(crate) fn open_owed_groups(self: &Arc<Self>) {
        for handle in self.handles() {
            let is_queue = handle.spec().queue.is_some();
            for shard in handle.indexes() {
                let owes = |actor: &Arc<StreamActor>| {
                    let stream = actor.lock();
                    (stream.owes_groups || is_queue) && stream.groups.is_none()
                };
                if !handle.open_actor(shard).as_ref().is_some_and(owes) {
                    continue;
                }
                let shards = Arc::clone(self);
                let handle = Arc::clone(&handle);
                self.runtime.spawn(async move {
                    if let Err(error) = shards.open_groups(&handle, shard).await {
                        tracing::warn!(stream = %handle.spec().id, shard = shard.0, %error, "failed again to open a shard's consumer groups");
                        if let Some(actor) = handle.open_actor(shard) {
                            actor.lock().owes_groups = error.may_pass();
                        }
                    }
                });
            }
        }
    }

    /// The shards of a stream that may have groups or schedules. Blocking.
    pub(crate) fn with_group_log(&self, handle: &StreamHandle) -> Vec<u32> {
        let store = &self.store;
        let spec = handle.spec();
        let has_group_log = |shard: &u32| {
            let group_log = group_log_dir(store, &spec, ShardIndex(*shard));
            self.role(&spec, ShardIndex(*shard)).is_err()
                || store
                    .disk
                    .list(&group_log)
                    .is_ok_and(|files| !files.is_empty())
        };
        (0..spec.shards).filter(has_group_log).collect()
    }

    fn open_group_log(
        self: &Arc<Self>,
        handle: &Arc<StreamHandle>,
        spec: &StreamSpec,
        shard: ShardIndex,
        actor: &Arc<StreamActor>,
    ) -> Result<Arc<GroupsActor>, OpenFailed> {
        self.recover_groups(handle, shard, actor)
            .map_err(|error| OpenFailed::recovery(spec.id.to_string(), shard, error))
    }

    /// The group log of a durable shard.
    pub(crate) fn group_log_spec(
        &self,
        spec: &StreamSpec,
        shard: ShardIndex,
    ) -> Result<LogSpec, OpenFailed> {
        Ok(LogSpec {
            id: spec.key(shard).log("groups"),
            directory: group_log_dir(&self.store, spec, shard),
            segment_bytes: SEGMENT_BYTES,
            ..self.log_spec(spec, shard)?
        })
    }

    fn recover_groups(
        self: &Arc<Self>,
        handle: &Arc<StreamHandle>,
        shard: ShardIndex,
        actor: &Arc<StreamActor>,
    ) -> Result<Arc<GroupsActor>, RecoveryError> {
        let store = &self.store;
        let spec = self.group_log_spec(&handle.spec(), shard)?;
        let state_options = state_snapshot::options(&handle.spec());
        let is_added = handle
            .spec()
            .first_added_shard
            .is_some_and(|first| shard.0 >= first);
        let post = self.common.share_post.clone();
        let settings = Settings::of(handle);
        let quota = self.common.quotas.of(&settings.spec);
        let streams = Arc::downgrade(self);
        let handle = Arc::downgrade(handle);
        let data = actor.log().ok_or(OpenFailed::Interrupted)?;
        let opened = store.open(&spec, data.role(), move || {
            if let (Some(streams), Some(handle)) = (streams.upgrade(), handle.upgrade()) {
                streams.reopen_groups(handle, shard);
            }
        })?;
        let group_log = opened.log;
        let mut options = GroupOptions::new(opened.commit);
        // On an unreplicated shard, the data log and the group log count generations separately. Use the higher
        // generation, because `replay_groups` looks the group log's generation up in the data log.
        options.generation = opened.generation.max(actor.generation());
        if spec.sync == SyncMode::None {
            options.fire = CommitWhen::Written;
        }
        let reader = data.reader();
        let replicated = data.is_replicated().then(|| (&reader, data.history()));
        let range = opened.start..opened.end;
        let mut replay = replay_groups(&group_log.reader(), range, options, replicated)?;

        let cut_path = cut_path(&spec.directory);
        let cut = read_cut(store, &cut_path)?;
        if let Some(end) = cut {
            replay.cut(end);
        }
        let doubts = replay.in_doubt();
        if !doubts.is_empty() || replay.unindexed_from().is_some() {
            wait_for_appends(actor)?;
        }
        let (moment, committed) = moment(actor);
        replay.set_stream_committed(committed);
        let appended = look_for(&data, &doubts, committed)?;
        if let Some(from) = replay.unindexed_from() {
            let unindexed = from.max(moment.start)..committed;
            data.replay(unindexed, |batch| Ok(replay.stream_batch(batch)?))?;
        }
        let mut core = replay.finish(moment, opened.end, &appended);
        if is_added {
            core.mark_added(shard.0);
        }
        core.set_skipped(skipped_offsets(&reader));
        actor.adopt(core.retained(), state_options);
        // Flush if the groups were rewound to the log's recovered end. Otherwise a second power cut could undo the
        // rewind but keep the stream's new records, and the groups would skip them.
        let needs_flush =
            cut.is_some() || (replicated.is_none() && core.group_log_end() > opened.end);
        let machine = ShardGroups::new(core, group_log.clone(), actor, post, settings, quota);
        let groups = GroupsActor::start(machine, Some(group_log.clone()), &self.timers);
        actor.lock().groups = Some(Arc::clone(&groups));
        actor.lock().owes_groups = false;
        // Recovery may have rewound group positions that pointed into a lost tail of the data log. Wait for that rewind
        // to commit, because the history may later forget the generation that reveals the loss.
        group_log.wait_for_majority();
        if needs_flush {
            forget_cut(store, &group_log, &cut_path);
        }
        Ok(groups)
    }

    /// Recovers the groups of a shard after a write to their log failed. The shard itself stays open.
    fn reopen_groups(self: Arc<Self>, handle: Arc<StreamHandle>, shard: ShardIndex) {
        self.runtime.clone().spawn(async move {
            // The write may have failed while the shard was still opening; the lock waits for that.
            let opening = handle.opening(shard).await;
            let failed = |actor: &Arc<StreamActor>| actor.group_log().is_some_and(|log| log.has_failed());
            let Some(actor) = handle.open_actor(shard).filter(failed) else {
                return;
            };
            tracing::error!(stream = %handle.spec().id, shard = shard.0, "a write to a group log failed; the groups are reopened");
            if let Some(log) = actor.stop_groups() {
                log.close().await;
            }
            drop(opening);
            tokio::time::sleep(REOPEN_AFTER).await;
            // If this fails too, the next request and the periodic task try again.
            actor.lock().owes_groups = true;
            drop(self.open_groups(&handle, shard).await);
        });
    }
}

/// Replays a group log. `replicated` is the stream's log and its history, if it has replicas. That log may
/// have lost records in a take-over since the groups last wrote. The groups then forget those
/// offsets, even if new records have reused them.
fn replay_groups(
    group_log: &LogReader,
    range: Range<Offset>,
    options: GroupOptions,
    replicated: Option<(&LogReader, &History)>,
) -> Result<Replay, RecoveryError> {
    let current = options.generation;
    let mut replay = Replay::new(options);
    let mut last = None;
    let range = newest_checkpoint(group_log, &range)?..range.end;
    log::replay(group_log, range, |batch| {
        let header = BatchHeader::parse(batch)?;
        last = header.generation().zip(Some(header.next_offset()));
        replay.batch(batch)?;
        replay.take_earlier().map_or(Ok(()), |earlier| {
            log::replay(group_log, earlier, |batch| Ok(replay.earlier_batch(batch)?))
        })
    })?;
    if let Some(((data, history), (generation, next))) = replicated.zip(last) {
        if ends_single_copy(group_log, next)? {
            // The group log was last written while the shard was unreplicated, so its generations do not match those of
            // the stream's log.
            replay.cut(data.generation_end(generation, data.start()..data.end())?);
        } else if generation < current {
            // No take-over changes the records of a former single copy, whatever their generations.
            let unchanged = data.start().max(history.unreplicated_end());
            replay.cut(kept_since(data, history, generation)?.max(unchanged));
        }
    }
    Ok(replay)
}

/// Finds the offset of a group log's newest checkpoint, or the log's start if it has none. The search goes backwards,
/// because millions of scheduled records may lie before the checkpoint.
fn newest_checkpoint(log: &LogReader, range: &Range<Offset>) -> Result<Offset, RecoveryError> {
    let mut end = range.end;
    let mut step = 16;
    while end > range.start {
        let from = Offset(end.0.saturating_sub(step)).max(range.start);
        let mut searched_from = from;
        let mut newest = None;
        log::replay_all(log, from..end, |batch| {
            let base = BatchHeader::parse(batch)?.base();
            searched_from = searched_from.min(base);
            if Replay::is_checkpoint(batch) {
                newest = Some(base);
            }
            Ok(())
        })?;
        if let Some(checkpoint) = newest {
            return Ok(checkpoint.max(range.start));
        }
        end = searched_from;
        step = (step * 2).min(SEARCH_OFFSETS_MAX);
    }
    Ok(range.start)
}

/// Whether a log was unreplicated up to `offset`, and is replicated from there.
fn ends_single_copy(log: &LogReader, offset: Offset) -> Result<bool, ReadRefused> {
    let page = log.read(offset, 1, log.end())?;
    let start = page.batches.first().and_then(StartRecord::parse);
    Ok(start.is_some_and(|start| start.generations.first() == Some(&Generation::ZERO)))
}

fn group_log_dir(store: &Store, spec: &StreamSpec, shard: ShardIndex) -> PathBuf {
    data_dir::group_log_dir(&store.root, &spec.id, spec.incarnation, shard)
}

/// The path of the file that saves the stream's recovered end offset while the groups cannot be
/// opened. It is beside the group log.
fn cut_path(group_log: &Path) -> PathBuf {
    group_log.with_file_name("group-cut")
}

fn read_cut(store: &Store, path: &Path) -> Result<Option<Offset>, DiskError> {
    // The file and its spare copy may hold two different valid offsets, and those would share most
    // of their bytes. A small difference therefore does not prove damage. Assume damage only if the
    // lengths differ or exactly one bit differs.
    let is_damaged = |file: &[u8], spare: &[u8]| {
        let bits = file.iter().zip(spare).map(|(a, b)| (a ^ b).count_ones());
        file.len() != spare.len() || bits.sum::<u32>() == 1
    };
    let bytes = spare::read(store.disk.as_ref(), path, is_damaged)?;
    // The file is replaced atomically, so content of the wrong length is treated as if the file were missing.
    Ok(bytes.and_then(|bytes| codec::decode(&bytes)))
}

/// Removes the file that saved the stream's recovered end. It first flushes the group log, which
/// now records that end. If this fails, some records are redelivered after the next start.
fn forget_cut(store: &Store, group_log: &Log, path: &Path) {
    if let Err(error) = group_log.flush() {
        tracing::warn!(%error, "a group log cannot be flushed");
        return;
    }
    if let Err(error) = spare::unlink(store.disk.as_ref(), path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove an obsolete file");
    }
}

/// Waits until the shard has committed every append that it accepted. The previous instance of the
/// groups may still have an append in flight. Blocks for a few milliseconds unless the disk is
/// failing.
fn wait_for_appends(actor: &Arc<StreamActor>) -> Result<(), String> {
    actor.catch_up();
    let deadline = Instant::now() + APPENDS_WAIT;
    // The shard may be delaying some appends, which have no offset yet. It releases them within seconds.
    while actor.lock().shard().next_timeout().is_some() && Instant::now() < deadline {
        std::thread::sleep(APPENDS_POLL);
    }
    let end = actor.marks().end;
    loop {
        let marks = actor.marks();
        if marks.committed >= end || marks.end < end {
            return Ok(());
        }
        if actor.lock().shard().is_poisoned() || Instant::now() >= deadline {
            let committed = marks.committed;
            return Err(format!(
                "appends are still in flight: the stream's log ends at {end} but is committed only up to {committed}"
            ));
        }
        std::thread::sleep(APPENDS_POLL);
    }
}

/// Returns the ids of the scheduled records in `doubts` that were already appended to the stream's log.
fn look_for(log: &Log, doubts: &[InDoubt], end: Offset) -> Result<Vec<ScheduleId>, RecoveryError> {
    let mut found = Vec::new();
    let Some(from) = doubts.iter().map(|doubt| doubt.from).min() else {
        return Ok(found);
    };
    log.replay(from..end, |batch| {
        let records = Records::new(batch)?;
        if !records.header().is_internal() {
            return Ok(());
        }
        for record in records.map_while(Result::ok) {
            let Some(id) = schedule_of(&record) else {
                continue;
            };
            found.extend(
                doubts
                    .iter()
                    .filter(|doubt| doubt.id.as_bytes() == id && record.offset >= doubt.from)
                    .map(|doubt| doubt.id.clone()),
            );
        }
        Ok(())
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use felix_engine::groups::{Effect, GroupName, GroupRequest, Input, Moment, SeekTo, Ticket};
    use felix_engine::replica::MemberId;
    use felix_model::{TimeMs, patch};

    use super::*;
    use crate::logs::readers::position::tests::{Written, log_of};

    #[test]
    fn a_group_that_opens_late_gets_the_records_that_replaced_a_lost_tail() {
        let first = (2, Some(&[0][..]), 3);
        assert_eq!(position(&[first, (3, Some(&[2]), 20)]), 4);
        let later = [first, (3, Some(&[2]), 20), (4, Some(&[3]), 20)];
        assert_eq!(position(&later), 4);
    }

    #[test]
    fn a_group_starts_over_if_its_generation_was_replaced_by_a_deposed_leaders_log() {
        assert_eq!(position(&[(1, Some(&[0]), 20), (3, Some(&[1]), 0)]), 0);
    }

    #[test]
    fn a_group_keeps_its_position_through_a_failover_and_the_growth_of_a_single_copy() {
        assert_eq!(position(&[(2, Some(&[0]), 9), (3, Some(&[2]), 20)]), 10);
        for single in [1, 5] {
            let grown = [(0, None, 2), (single, None, 8), (6, Some(&[0][..]), 20)];
            let history = [
                (Generation::ZERO, Offset::ZERO),
                (Generation(6), Offset(10)),
            ];
            let history = History::from(history.to_vec());
            assert_eq!(position_in(Generation(2), &grown, &history), 10);
        }
    }

    #[test]
    fn adding_replicas_keeps_a_position_although_the_logs_had_different_generations() {
        let grown = [(0, None, 10), (1, Some(&[0][..]), 0), (3, Some(&[1]), 0)];
        assert_eq!(position_after(Generation::ZERO, &grown), 10);
        assert_eq!(position(&grown), 0, "a replicated generation was lost");
    }

    #[test]
    fn a_group_gets_the_records_that_replaced_a_lost_tail_without_a_start_record() {
        let position = |first: (u32, usize)| {
            let (generation, end) = (Generation(first.0), Offset(first.1 as u64));
            let history = History {
                starts: vec![(generation, Offset::ZERO), (Generation(3), end)],
                bare: vec![generation, Generation(3)],
            };
            let data = [(first.0, None, first.1), (3, None, 20)];
            position_in(Generation(2), &data, &history)
        };
        assert_eq!([(2, 4), (2, 10), (1, 20)].map(position), [4, 10, 0]);
    }

    /// Opens a group that reached offset 10 in generation 2 on this log, and returns its position.
    fn position(data: &[Written<'_>]) -> u64 {
        position_after(Generation(2), data)
    }

    /// Like `position`, but the group log's next start record names `continued`.
    fn position_after(continued: Generation, data: &[Written<'_>]) -> u64 {
        position_in(continued, data, &History::default())
    }

    fn position_in(continued: Generation, data: &[Written<'_>], history: &History) -> u64 {
        let options = |generation| {
            let mut options = GroupOptions::new(CommitWhen::Written);
            options.generation = Generation(generation);
            options
        };
        let moment = |tail| Moment {
            now: TimeMs::ZERO,
            wall: TimeMs::ZERO,
            start: Offset::ZERO,
            tail,
            visible_end: tail,
        };
        let request = GroupRequest::Seek {
            group: GroupName::new("workers").unwrap(),
            to: SeekTo::Latest,
            if_new: false,
            shares: false,
        };
        let (ticket, mut effects, mut group_log) = (Ticket(0), Vec::new(), log_of(&[]));
        let mut groups = Replay::new(options(2)).finish(moment(Offset(10)), Offset::ZERO, &[]);
        groups.handle(
            moment(Offset(10)),
            Input::Ask { ticket, request },
            &mut effects,
        );
        groups.finish(&mut effects);
        for effect in effects {
            if let Effect::Write { batch, .. } = effect {
                group_log.append(&[batch]).unwrap();
            }
        }
        let generations = vec![continued];
        let start = StartRecord { generations }.encode(MemberId(1), TimeMs::ZERO, 1);
        let mut start = start.unwrap();
        patch(&mut start, group_log.end(), Generation(3));
        group_log.append(&[start.freeze()]).unwrap();

        let (data, end) = (log_of(data), group_log.end());
        let range = Offset::ZERO..end;
        let replay = replay_groups(
            &group_log.reader(),
            range,
            options(3),
            Some((&data.reader(), history)),
        );
        let groups = replay.unwrap().finish(moment(data.end()), end, &[]);
        let group = groups.descriptions().next().unwrap();
        group.next.0
    }
}
