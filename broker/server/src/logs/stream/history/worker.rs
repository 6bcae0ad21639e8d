//! Runs the history of each shard that this broker leads: local retention, rounds and deletion, in turns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_engine::history::{
    DeletionPause, HistoryRecord, LogView, Manifest, Planner, RoundLimits,
};
use felix_engine::{AppendRefused, Draft};
use felix_model::batch::checksum;
use felix_model::{Offset, Remedy};
use tokio::sync::{OwnedMutexGuard, oneshot};

use super::budget::{Backlog, has_room};
use super::deletion::LIST_FIRST_AFTER;
use super::local_retention::CheckFailure;
use super::repair::Repairs;
use super::{Damage, HistoryStatus, ShardHistory};
use crate::clock::now;
use crate::logs::log::{Log, RecoveryError};
use crate::logs::registry::OpenShard;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::read::blocking;
use crate::logs::stream::retention::{free, log_start};
use crate::logs::stream::shard::{Reply, StreamActor};
use crate::logs::stream::{StreamSpec, Streams};
use crate::metrics::as_gauge;

/// The pause before a history record is offered again to a shard with too many bytes in flight.
const BUSY_RETRY: Duration = Duration::from_millis(5);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoreIdentity {
    pub(super) location: String,
    pub(super) owner: String,
}

/// The state that a shard's leader keeps between turns.
#[derive(Default)]
pub(super) struct Worker {
    pub(super) planner: Option<Planner>,
    /// Whether the planner's manifest was rebuilt after a loss, and no round has committed since.
    is_rebuilt: bool,
    /// The objects that a committed manifest does not need, by their full names.
    pub(super) garbage: BTreeSet<String>,
    /// When to list the shard's prefix. `None` until the first turn has passed.
    pub(super) list_at: Option<Instant>,
    /// The store of the last turn that could use one.
    pub(super) store: Option<StoreIdentity>,
    /// Whether the last round committed and left no orphans. An earlier leader may have left some.
    is_tidy: bool,
    pub(super) repairs: Repairs,
    pub(super) failing_checks: Option<CheckFailure>,
}

/// One turn of work on a shard.
#[derive(Clone)]
pub(super) struct Job {
    pub(super) streams: Arc<Streams>,
    pub(super) served: OpenShard<StreamSpec>,
    pub(super) remote: Arc<ShardHistory>,
    pub(super) log: Log,
    /// A checksum of this broker's noted losses in the shard, or zero.
    noted: u32,
}

impl Streams {
    /// Starts a turn for each shard with history that is not in one, and updates the gauges. Blocking.
    pub(crate) fn tend_history(self: &Arc<Self>) {
        let shards = self.open_shards_of(|spec| spec.may_have_history);
        // Look for losses after finding the shards, so that a loss is known before its shard deletes anything.
        let losses = if shards.is_empty() {
            Vec::new()
        } else {
            self.store.list_losses()
        };
        let jobs = shards.iter().filter_map(|it| Job::new(self, it, &losses));
        let jobs: Vec<_> = jobs.collect();
        let statuses: Vec<_> = jobs.iter().map(|it| it.actor().history_status()).collect();
        let waiting_bytes = statuses.iter().map(|it| it.waiting_bytes).sum();
        let free_bytes = jobs.iter().map(|it| it.log.space.least_free()).min();
        let free_bytes = free_bytes.unwrap_or_default();
        let local_bytes = statuses.iter().map(|it| it.local_bytes).sum();
        for job in &jobs {
            job.sample_traffic();
            let may_keep_more = !job.has_size_limit() && has_room(local_bytes, free_bytes);
            let mut state = job.remote.state.lock();
            state.has_room = has_room(waiting_bytes, free_bytes);
            state.frees_whole_segments = may_keep_more && state.traffic.is_busy();
        }
        if let Some(first) = jobs.first()
            && let Ok(open) = first.remote.store.remote.writer()
        {
            let backlogs = jobs.iter().zip(&statuses);
            let backlogs = backlogs.filter_map(|(job, status)| job.backlog(status));
            let rate = self.common.uploads.rate(backlogs, free_bytes);
            open.store.pace().set(rate);
        }
        self.common.uploads.free_buffers_if_idle();
        for job in jobs {
            if let Ok(worker) = Arc::clone(&job.remote.worker).try_lock_owned() {
                self.runtime.spawn(Box::pin(job.run(worker)));
            }
        }
        let sum =
            |value_of: fn(&HistoryStatus) -> u64| as_gauge(statuses.iter().map(value_of).sum());
        let metrics = &self.metrics;
        metrics.history_local_bytes.set(as_gauge(local_bytes));
        metrics.history_remote_bytes.set(sum(|it| it.remote_bytes));
        metrics.history_waiting_bytes.set(as_gauge(waiting_bytes));
        metrics
            .history_failing
            .set(sum(|it| it.last_error.is_some().into()));
        metrics
            .history_damaged
            .set(sum(|it| (!it.damaged.is_empty()).into()));
        metrics.history_paused.set(sum(|it| it.is_paused.into()));
    }
}

impl Job {
    /// `losses` are the lines of this broker's `losses.txt`. Returns `None` for an in-memory shard.
    pub(super) fn new(
        streams: &Arc<Streams>,
        served: &OpenShard<StreamSpec>,
        losses: &[String],
    ) -> Option<Self> {
        let OpenShard {
            handle,
            shard,
            actor,
        } = served;
        let spec = handle.spec();
        let remote = actor.remote()?;
        remote.state.lock().is_on = spec.local_retention.is_some();
        Some(Self {
            streams: Arc::clone(streams),
            served: served.clone(),
            remote,
            log: actor.log()?,
            noted: digest_of_losses(losses, &spec.key(*shard).to_string()),
        })
    }

    pub(super) fn actor(&self) -> &Arc<StreamActor> {
        &self.served.actor
    }

    /// Blocking.
    fn sample_traffic(&self) {
        let log = self.log.reader();
        let earlier = self.remote.state.lock().traffic;
        let bytes_from = |offset| log.bytes().saturating_sub(log.bytes_below(offset));
        let traffic = earlier.sample(now(), log.end(), bytes_from);
        self.remote.state.lock().traffic = traffic;
    }

    fn has_size_limit(&self) -> bool {
        let local = self.served.handle.spec().local_retention;
        local.is_some_and(|it| it.max_bytes.is_some())
    }

    /// The local retention by which rounds are planned and paced. `None` if the stream's history is turned off.
    fn planned_retention_ms(&self) -> Option<u64> {
        let local = self.served.handle.spec().local_retention?;
        let age_ms = local.max_age_ms.unwrap_or(u64::MAX);
        let state = self.remote.state.lock();
        Some(match state.has_room {
            true => state.traffic.planned_retention_ms(age_ms),
            false => age_ms,
        })
    }

    /// Returns `None` if the stream's history is turned off.
    fn backlog(&self, status: &HistoryStatus) -> Option<Backlog> {
        let retention_ms = self.planned_retention_ms()?;
        let space = &self.log.space;
        Some(Backlog {
            bytes: status.waiting_bytes,
            local_retention_ms: match space.is_low() {
                true => 0,
                false => retention_ms,
            },
            is_urgent: space.is_any_full() || status.start > status.uploaded_end,
        })
    }

    /// The objects that are known to be missing or damaged.
    pub(super) fn damage(&self) -> Vec<Damage> {
        let start = self.actor().marks().start;
        let record = self.actor().history_record();
        record.map_or_else(Vec::new, |record| self.remote.damage(start, &record))
    }

    pub(super) fn check_open(&self) -> Result<(), RecoveryError> {
        match self.actor().is_closed() {
            true => Err("the shard has closed".into()),
            false => Ok(()),
        }
    }

    async fn run(self, mut worker: OwnedMutexGuard<Worker>) {
        let is_on = self.remote.state.lock().is_on;
        if !is_on && self.actor().history_record().is_none() {
            return self.show(None);
        }
        loop {
            let job = self.clone();
            let released = match self.is_doubtful(&worker) {
                true => Ok(()),
                false => Box::pin(self.apply_local_retention(&mut worker)).await,
            };
            // Free the disk even if nothing more is released, because a segment may have been busy in the last turn.
            let freed = blocking(move || free(job.actor())).await;
            let freed = freed.unwrap_or_else(|error| Err(error.into()));
            Box::pin(self.rewrite_manifest_and_sections(&mut worker.repairs)).await;
            let uploaded = self.record_pause_and_upload(&mut worker).await;
            let is_done = !matches!(uploaded, Ok(true));
            let deleted = self.delete(&mut worker).await;
            if self.actor().is_closed() {
                return;
            }
            let has_failed = worker.planner.as_ref().is_some_and(Planner::has_failed);
            match released.and(freed).and(deleted).and(uploaded) {
                Err(error) => self.show(Some(error.to_string())),
                // The planner may be pausing after a failed round, whose error then stays.
                Ok(false) if has_failed && self.is_waiting() => {}
                Ok(_) => self.show(None),
            }
            if is_done || self.streams.common.uploads.is_hurried() {
                return;
            }
        }
    }

    /// After a loss, the log may name objects that the store lacks. A new planner finds that out, and its first round
    /// corrects it.
    pub(super) fn is_doubtful(&self, worker: &Worker) -> bool {
        worker.is_rebuilt || (worker.planner.is_none() && self.pause().is_paused)
    }

    fn is_waiting(&self) -> bool {
        let marks = self.actor().marks();
        let record = self.actor().history_record();
        let uploaded = record.map_or(marks.start, |it| it.end.max(marks.start));
        self.remote.state.lock().is_on && marks.visible > uploaded
    }

    fn show(&self, error: Option<String>) {
        let shown = &mut self.remote.state.lock().work_error;
        let shard = &self.remote.prefix;
        match (&*shown, &error) {
            (None, Some(error)) => {
                tracing::warn!(
                    shard,
                    error,
                    "a shard cannot update its history; its records stay on disk, and it tries again"
                );
            }
            (Some(_), None) => tracing::info!(shard, "a shard updates its history again"),
            (None, None) | (Some(_), Some(_)) => {}
        }
        *shown = error;
    }

    /// Decides from the history record and the known losses whether deletion is paused.
    pub(super) fn pause(&self) -> DeletionPause {
        let OpenShard {
            handle,
            shard,
            actor,
        } = &self.served;
        let catalogue = self.streams.cluster().catalogue.current();
        let assignment = handle.spec().key(*shard).assignment(&catalogue);
        let accepted = assignment.and_then(|it| it.loss_generation);
        let recorded = actor.history_record().map(|record| record.pause);
        recorded
            .unwrap_or_default()
            .after(accepted.unwrap_or_default(), self.noted)
    }

    async fn record_pause_and_upload(&self, worker: &mut Worker) -> Result<bool, RecoveryError> {
        let pause = self.pause();
        if let Some(record) = self.actor().history_record().filter(|it| it.pause != pause) {
            tracing::warn!(
                shard = self.remote.prefix,
                "a shard has lost records, so it deletes nothing from the history store until you {}",
                Remedy::ResumeDeletion
            );
            self.append(record, pause).await?;
        }
        Box::pin(self.round(worker, pause)).await
    }

    /// Runs a round if one is due, and returns whether one was.
    pub(super) async fn round(
        &self,
        worker: &mut Worker,
        pause: DeletionPause,
    ) -> Result<bool, RecoveryError> {
        let remote = &self.remote;
        let open = remote.store.remote.writer()?;
        if worker.planner.is_none() {
            let (planner, is_rebuilt) = Box::pin(self.new_planner(pause)).await?;
            worker.planner = Some(planner);
            worker.is_rebuilt = is_rebuilt;
            self.renew_stamp().await;
        }
        let planner = worker.planner.as_mut().ok_or("no planner")?;
        self.load_expiring_sections().await;
        let job = self.clone();
        let view = blocking(move || job.view()).await?;
        let lost = worker.repairs.due(&self.damage(), &view);
        // Operators see and end a pause through the history record. A log that has none gets one from an empty round.
        if !lost.is_empty() || (pause.is_paused && planner.record().is_none()) {
            planner.request_round();
        }
        let begun = planner.begin(&view, &remote.state.lock().sections);
        let Some(mut upload) = begun else {
            return Ok(false);
        };
        let previous = Arc::clone(planner.manifest());
        let committing = async {
            let job = self.clone();
            let start = view.start;
            let headers = blocking(move || job.trim_headers(start)).await?;
            if headers.is_some() || start > previous.start {
                upload.set_trim_headers(headers.unwrap_or_default());
            }
            let replacing = self.replace_pieces(&open, &mut upload, lost, &mut worker.repairs);
            let replaced = Box::pin(replacing).await?;
            let generation = previous.generations.last().map(|it| it.generation);
            let finished = self.upload(&open, upload, generation).await?;
            self.append(finished.record, pause).await?;
            Ok::<_, RecoveryError>((finished, replaced))
        };
        // If the record's outcome is unknown, the shard is closing or takes no more appends. This planner then commits
        // nothing more, so it cannot forget that record.
        let (finished, replaced) = match committing.await {
            Ok(committed) => committed,
            Err(error) => {
                planner.abandon(now());
                worker.is_tidy = false;
                remote.metrics.history_round_failures.increment(1);
                return Err(error);
            }
        };
        planner.commit(&finished);
        worker.is_rebuilt = false;
        remote.keep_manifest(finished.record.manifest, &finished.manifest);
        // Only a section that is in memory can be written again, or shows that a damaged piece was replaced.
        remote.state.lock().sections.extend(finished.sections);
        remote.metrics.history_rounds.increment(1);
        if !replaced.is_empty() {
            for name in replaced {
                self.report_repair(name);
            }
            // The store may have lost more.
            worker.list_at = Some(Instant::now() + LIST_FIRST_AFTER);
        }
        self.renew_stamp().await;
        let dropped = finished.dropped.iter().map(|name| remote.path(*name));
        worker.garbage.extend(dropped);
        if !std::mem::replace(&mut worker.is_tidy, true) {
            worker.list_at = Some(Instant::now());
        }
        Ok(true)
    }

    async fn renew_stamp(&self) {
        let remote = Arc::clone(&self.remote);
        let renewing = blocking(move || {
            if let Some(stamp) = &remote.stamp {
                stamp.renew();
            }
        });
        // This fails only during shutdown.
        drop(renewing.await);
    }

    /// Also returns whether the planner's manifest had to be rebuilt.
    async fn new_planner(&self, pause: DeletionPause) -> Result<(Planner, bool), RecoveryError> {
        let generation = self.actor().generation();
        let planner = |committed| Planner::new(generation, committed, RoundLimits::default());
        let Some(record) = self.actor().history_record() else {
            return Ok((planner(None), false));
        };
        if pause.is_paused {
            let job = self.clone();
            let view = blocking(move || job.view()).await?;
            let rebuilding = Box::pin(self.remote.rebuild_manifest(record, generation, &view));
            if let Some(manifest) = rebuilding.await? {
                let mut planner = planner(Some((record, Arc::new(manifest))));
                planner.request_round();
                return Ok((planner, true));
            }
        }
        let manifest = self.first_manifest(record).await?;
        Ok((planner(Some((record, manifest))), false))
    }

    /// The manifest on which this leader's first round builds.
    async fn first_manifest(&self, record: HistoryRecord) -> Result<Arc<Manifest>, RecoveryError> {
        // No reader needs a manifest whose pieces have all expired, so its loss must not stop the uploads.
        if record.end <= self.actor().marks().start
            && let Err(miss) = self.remote.manifest(record).await
            && miss.damage.is_some()
        {
            return Ok(Arc::new(Manifest::instead_of(&record)));
        }
        Ok(self.actor().uploaded_manifest().await?)
    }

    /// Downloads the sections that the retention pass needs, because that pass never waits for the store.
    async fn load_expiring_sections(&self) {
        let manifest = self.remote.state.lock().manifest.clone();
        if manifest.is_none_or(|(_, it)| it.sections.is_empty()) {
            return;
        }
        let limits = Streams::limits_of(&self.served.handle.spec(), self.actor());
        let actor = Arc::clone(self.actor());
        let Ok(Some(cutoff)) = blocking(move || actor.cutoff(limits, now())).await else {
            return;
        };
        let loading = self.actor().in_store(|remote, record| async move {
            let manifest = remote.manifest(record).await?;
            let asking = remote.ask(&manifest, |known| cutoff.first_retained(&manifest, known));
            asking.await
        });
        // `in_store` reports a failure, which must not stop the uploads.
        drop(loading.await);
    }

    /// Blocking.
    pub(super) fn view(&self) -> LogView {
        let actor = self.actor();
        let log = self.log.reader();
        // Retention raises the start before it frees the disk, so look at the disk first.
        let mut local_start = log.start();
        if actor.has_commits() || log.cleaned_to() > local_start {
            // Compaction may thin out uploaded records at any time, so no piece is built from them again.
            local_start = local_start.max(actor.history_record().map_or(Offset::ZERO, |it| it.end));
        }
        let waiting = actor.waiting(&self.remote);
        let space = &self.log.space;
        // A disk can stay low for months, and should not cause a tiny piece every second.
        let is_worthwhile = waiting.bytes >= RoundLimits::default().small_piece_bytes;
        LogView {
            now: now(),
            start: actor.marks().start,
            local_start,
            stable_end: waiting.end,
            waiting_bytes: waiting.bytes,
            waiting_since: waiting.since,
            local_retention_ms: self.planned_retention_ms().unwrap_or(u64::MAX),
            is_disk_low: space.is_any_full() || (is_worthwhile && space.is_low()),
        }
    }

    /// Blocking.
    fn trim_headers(&self, start: Offset) -> Option<bytes::Bytes> {
        let OpenShard { handle, shard, .. } = &self.served;
        let store = &self.remote.store;
        let directory = handle.spec().directory(&store.root, *shard);
        log_start::trim_headers(store.disk.as_ref(), &directory, start)
    }

    /// Appends a history record, and waits until it is committed.
    pub(super) async fn append(
        &self,
        record: HistoryRecord,
        pause: DeletionPause,
    ) -> Result<(), RecoveryError> {
        let actor = self.actor();
        let record = HistoryRecord {
            visible_end: actor.visible_end(),
            listed_end: actor.marks().stable_kafka.listed,
            pause,
            ..record
        };
        let producers = actor.uploaded_producers(record.end);
        loop {
            let batch = Draft::from_log(record.encode_with(&producers)?)?;
            let (done, outcome) = oneshot::channel();
            let reply = Reply::Committed(Box::new(move |outcome, _| {
                // The receiver is gone only during shutdown.
                let _ = done.send(outcome);
            }));
            actor.append(batch, None, None, reply);
            match outcome.await? {
                Ok(_) => return Ok(()),
                Err(AppendRefused::Busy { .. }) => tokio::time::sleep(BUSY_RETRY).await,
                Err(refused) => return Err(refused.into()),
            }
        }
    }
}

/// A checksum of the lines that name a shard, or zero if none does.
fn digest_of_losses(losses: &[String], shard: &str) -> u32 {
    let names_shard = |line: &&String| {
        let mut rests = line.split(shard).skip(1);
        rests.any(|rest| rest.is_empty() || rest.starts_with([' ', ',']))
    };
    let lines: String = losses.iter().filter(names_shard).cloned().collect();
    match lines.is_empty() {
        true => 0,
        false => checksum(lines.as_bytes()).max(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_in_the_shard_itself_pauses_its_deletions() {
        let shard = "shard 1 of stream t/n/orders";
        let digest = |line: &str| digest_of_losses(&[line.to_owned()], shard);
        assert_eq!(
            digest("shard 1 of stream t/n/orders2 lost the offsets 1 to 2"),
            0
        );
        assert_ne!(
            digest("shard 1 of stream t/n/orders lost the offsets 1 to 2"),
            0
        );
        assert_ne!(
            digest("their newest records: shard 1 of stream t/n/orders"),
            0
        );
    }
}
