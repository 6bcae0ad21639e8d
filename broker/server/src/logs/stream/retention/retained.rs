//! Records a shard's start offset and append times in its group log, so that retention continues on whichever broker
//! opens the shard next.

use std::sync::Arc;

use felix_engine::groups::{GroupReply, GroupRequest, Retained};
use felix_model::{Offset, Remedy, ShardIndex, TimeMs};
use felix_wire::error::{Code, Failure, Retry};
use tokio::sync::oneshot;

use crate::clock::now;
use crate::logs::cluster::Role;
use crate::logs::cluster::leadership::Leadership;
use crate::logs::groups::shard::GroupsActor;
use crate::logs::log::{Log, RecoveryError};
use crate::logs::registry::OpenShard;
use crate::logs::registry::spec::Spec;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{StreamHandle, StreamSpec, Streams};

/// The longest interval between two recordings of append times. A replica that copied records late
/// may treat them as up to this much newer than they are.
const DATING_MS_MAX: u64 = 10 * 60 * 1000;

/// If a stream has an age limit, append times are recorded at intervals of that limit divided by this number.
const DATINGS_PER_AGE: u64 = 8;

/// A pending write of retention state to the group log.
pub(super) struct Recording {
    group_log: Log,
    reply: oneshot::Receiver<GroupReply>,
}

impl Recording {
    fn begin(groups: &Arc<GroupsActor>, change: Retained) -> Self {
        let (done, answer) = oneshot::channel();
        // The receiver may be gone, because no caller waits for a write that only records append times.
        let reply = Box::new(move |answer| drop(done.send(answer)));
        groups.ask(GroupRequest::Retain(Box::new(change)), reply);
        Self {
            group_log: groups.own_log(),
            reply: answer,
        }
    }

    /// Waits until the change is committed and on this disk. Blocking.
    pub(super) fn wait(self) -> Result<(), RecoveryError> {
        if let GroupReply::Refused(refused) = self.reply.blocking_recv()? {
            return Err(refused.into());
        }
        self.group_log.flush()?;
        Ok(())
    }
}

impl Streams {
    /// Starts writing a shard's new `start` to the group log, along with its append times if they are due. Returns
    /// `None` if the start has not moved. Blocking.
    pub(super) fn record_start(
        self: &Arc<Self>,
        OpenShard {
            handle,
            shard,
            actor,
        }: &OpenShard<StreamSpec>,
        start: Offset,
    ) -> Result<Option<Recording>, RecoveryError> {
        let age = handle.spec().retention().and_then(|it| it.max_age_ms);
        let log = actor.log();
        let is_replicated = log.is_some_and(|log| log.role() != Role::Alone);
        let every = age.map_or(DATING_MS_MAX, |age| {
            DATING_MS_MAX.min(age / DATINGS_PER_AGE)
        });
        let due_below = (is_replicated || age.is_some()).then(|| now().0.saturating_sub(every));
        let Some(change) = Self::change(actor, start, due_below.map(TimeMs))? else {
            return Ok(None);
        };
        if let Some(log) = actor.log().filter(|_| !is_replicated) {
            // Flush the data log first. Otherwise a power cut could lose its tail, and the retention record would
            // describe offsets that new records reuse.
            log.flush()?;
        }
        let moves_start = start > actor.retained(|retained| retained.start);
        let groups = match actor.groups() {
            Some(groups) => groups,
            None => self.runtime.block_on(self.open_groups(handle, *shard))?,
        };
        let recording = Recording::begin(&groups, change);
        Ok(moves_start.then_some(recording))
    }

    /// Records all append times when a shard is opened while brokers are joining its replica set.
    /// Otherwise those brokers would mistake the time at which they copied a record for its append
    /// time. Blocking.
    pub(in crate::logs::stream) fn record_for_newcomers(
        &self,
        spec: &StreamSpec,
        shard: ShardIndex,
        actor: &StreamActor,
    ) -> Result<(), RecoveryError> {
        let catalogue = self.cluster().catalogue.current();
        let assignment = spec.key(shard).assignment(&catalogue);
        let has_newcomers = assignment.is_some_and(|assignment| !assignment.joining.is_empty());
        if let (true, Some(log), Some(groups)) = (has_newcomers, actor.log(), actor.groups()) {
            let marks = actor.marks();
            // Call `first_retained` for its side effect: it assigns append times to the newest records. Its result is
            // ignored, because the periodic retention task removes expired records.
            log.first_retained(spec.retention().unwrap_or_default(), now(), marks.committed)?;
            if let Some(change) = Self::change(actor, marks.start, Some(now().plus(1)))? {
                Recording::begin(&groups, change).wait()?;
            }
        }
        Ok(())
    }

    /// Records that retention may remove a shard's commits. This runs before the shard's first commit. Without the
    /// record, the commits would be treated as coming from an older release, which suspends retention.
    ///
    /// # Errors
    /// The write to a replicated group log failed, as when the leader has lost its majority. Other
    /// failures of the group log are only logged, and do not stop commits.
    pub(crate) async fn cover_commits(
        self: &Arc<Self>,
        handle: &Arc<StreamHandle>,
        shard: ShardIndex,
        actor: &StreamActor,
    ) -> Result<(), Failure> {
        if actor.has_commits() || actor.retained(|retained| retained.covers_commits) {
            return Ok(());
        }
        let change = Retained {
            covers_commits: true,
            ..Retained::default()
        };
        let recorded = async {
            let recording = Recording::begin(&self.open_groups(handle, shard).await?, change);
            tokio::task::spawn_blocking(move || recording.wait()).await?
        };
        let leadership = actor.group_log().map(|log| log.leadership());
        let Err(error) = Box::pin(recorded).await else {
            return Ok(());
        };
        if let Some(leadership) = leadership.filter(Leadership::is_replicated) {
            let failure = Failure::new(Code::Storage, error.to_string());
            return Err(leadership.explain(failure.with_retry(Retry::OutcomeUnknown)));
        }
        tracing::warn!(stream = %handle.spec().id, shard = shard.0, %error, "failed to record that retention covers a shard's commits, so retention may be suspended; {}", Remedy::RunDoctor);
        Ok(())
    }

    /// Records the idempotency keys of the commits below `offset`, so that those commits can leave the disk. Blocking.
    pub(in crate::logs::stream) fn record_keys(
        self: &Arc<Self>,
        OpenShard {
            handle,
            shard,
            actor,
        }: &OpenShard<StreamSpec>,
        offset: Offset,
    ) -> Result<(), RecoveryError> {
        let recorded =
            |retained: &Retained| retained.keys.last().map(|(_, known)| known.offset.plus(1));
        let mut change = Retained {
            start: offset,
            ..Retained::default()
        };
        actor.carry_keys(actor.retained(recorded).unwrap_or_default(), &mut change);
        // The log's start stays where it is.
        change.start = Offset::ZERO;
        if change.keys.is_empty() {
            return Ok(actor
                .group_log()
                .map_or(Ok(()), |log| log.flush().map(drop))?);
        }
        let groups = self.runtime.block_on(self.open_groups(handle, *shard))?;
        Recording::begin(&groups, change).wait()
    }

    /// Builds the next retention record, if one is needed. One is needed if the start offset has risen, or if a record
    /// was appended before `due_below` and its append time is not recorded yet. Blocking.
    fn change(
        actor: &StreamActor,
        start: Offset,
        due_below: Option<TimeMs>,
    ) -> Result<Option<Retained>, RecoveryError> {
        let Some(log) = actor.log().map(|log| log.reader()) else {
            return Ok(None);
        };
        let (recorded, dated_to) = actor.retained(|it| (it.start, it.dated_to().max(start)));
        let has_undated = actor.visible_end() > dated_to;
        let is_due = match due_below {
            Some(time) if has_undated => log.appended_before(time)? > dated_to,
            Some(_) | None => false,
        };
        if start <= recorded && !is_due {
            return Ok(None);
        }
        let mut change = Retained {
            start,
            ..Retained::default()
        };
        if has_undated {
            change.times = log.append_times(dated_to, now())?;
        }
        actor.carry_keys(recorded, &mut change);
        Ok(Some(change))
    }
}

impl StreamActor {
    /// Calls `look` with the group log's retention state. Returns the default if the groups are not open.
    pub(in crate::logs::stream) fn retained<T: Default>(
        &self,
        look: impl FnOnce(&Retained) -> T,
    ) -> T {
        self.groups()
            .map_or_else(T::default, |groups| groups.retained(look))
    }
}
