//! Removes a shard's oldest records, by its retention limits or on request.
//!
//! The leader commits the new start offset, then shows it to readers, and only then frees the disk
//! space. Followers free their space when they see the leader's log shrink.

pub(crate) mod log_start;
pub(crate) mod queue;
mod retained;
pub(super) mod sift;

use std::collections::BTreeSet;
use std::sync::Arc;

use felix_journal::RetentionPolicy;
use felix_meta::Cleanup;
use felix_model::{Offset, Remedy, TimeMs};

use self::retained::Recording;
use super::shard::StreamActor;
use super::{Kind, StreamHandle, StreamSpec, Streams};
use crate::clock::{self, now};
use crate::logs::cluster::Role;
use crate::logs::log::{Log, RecoveryError};
use crate::logs::registry::OpenShard;
use crate::logs::registry::spec::Spec;

/// The message for a shard that is exempt from retention.  
pub(crate) fn retention_suspended() -> String {
    format!(
        "retention is suspended, because the shard has commits from an older release; {}",
        Remedy::ConfirmRetention
    )
}

/// The pending write of a new start offset to the group log, if one is needed.
type PendingStart = Result<Option<Recording>, RecoveryError>;

impl Streams {
    /// Applies retention to every open durable shard, except those of queues and those that are only compacted. For a log
    /// without limits it only notes the append times, in case limits are set later. Blocking.
    pub(crate) fn retain(self: &Arc<Self>) {
        let shards = self.open_shards_of(|spec| spec.queue.is_none() && spec.may_apply_retention());
        self.start_at(shards.into_iter().filter_map(|served| {
            let start = Self::first_retained(&served).inspect_err(|error| warn(&served, error));
            Some((served, start.ok()?))
        }));
    }

    /// Raises the start of each shard to its offset, and frees the disk space below. Blocking.
    fn start_at(self: &Arc<Self>, starts: impl Iterator<Item = (OpenShard<StreamSpec>, Offset)>) {
        // Start all group log writes before waiting for any, so that a shard without a majority does not delay the
        // others.
        let begun: Vec<_> = starts
            .map(|(served, start)| (self.record_start(&served, start), start, served))
            .collect();
        for (recording, start, served) in begun {
            let OpenShard { actor, .. } = &served;
            let apply = |()| match start > actor.marks().start {
                true => self.raise_start(&served, start, &[]),
                false => free(actor),
            };
            if let Err(error) = await_record(actor, recording).and_then(apply) {
                warn(&served, &error);
            }
        }
    }

    /// Removes the records below `before` for good, and returns the shard's start. Blocking.
    pub(crate) fn remove_before(
        self: &Arc<Self>,
        served: &OpenShard<StreamSpec>,
        before: Offset,
        headers: &[u8],
    ) -> Result<Offset, RecoveryError> {
        let OpenShard { actor, .. } = served;
        // The caller may be deleting records that a later record replaces. Flush, so that a power cut cannot keep the
        // deletion and lose the replacement.
        log_of(actor)?.flush()?;
        await_record(actor, self.record_start(served, before))?;
        // Another request may have started recording the same start, so wait for that write too.
        if let Some(log) = actor.group_log().filter(|log| log.role() != Role::Alone) {
            log.flush()?;
        }
        self.raise_start(served, before, headers)?;
        Ok(actor.marks().start)
    }

    /// The streams that have retention limits and an open shard that is exempt from them.
    pub(crate) fn retention_suspended(&self) -> BTreeSet<String> {
        let bounded = self.open_shards_of(StreamSpec::has_bounds).into_iter();
        bounded
            .filter(|open| has_uncovered_commits(&open.handle.spec(), &open.actor))
            .map(|open| open.handle.spec().id.to_string())
            .collect()
    }

    /// The retention limits that apply to a shard.
    pub(super) fn limits_of(spec: &StreamSpec, actor: &StreamActor) -> RetentionPolicy {
        let limits = spec
            .retention()
            .filter(|_| !has_uncovered_commits(spec, actor));
        let mut limits = limits.unwrap_or_default();
        if spec.holds_old_records() {
            limits.max_age_ms = None;
        }
        limits
    }

    /// The start offset that a shard's retention limits call for. Blocking.
    fn first_retained(
        OpenShard {
            handle,
            shard,
            actor,
        }: &OpenShard<StreamSpec>,
    ) -> Result<Offset, RecoveryError> {
        // Read the shard's offsets before checking for commits, so that a commit that arrives in between lies above
        // those offsets and is not removed.
        let marks = actor.marks();
        let spec = handle.spec();
        let policy = Self::limits_of(&spec, actor);
        // Read the time after the limits, which say whether it is trusted.
        let now = now();
        if spec.has_bounds()
            && has_uncovered_commits(&spec, actor)
            && !std::mem::replace(&mut actor.lock().has_warned_of_commits, true)
        {
            tracing::warn!(stream = %spec.id, shard = shard.0, "{}", retention_suspended());
        }
        let log = log_of(actor)?;
        let by_log = log.first_retained(policy, now, marks.stable)?;
        // The journal answers with its own start if nothing on disk has expired. Older records may be in the store.
        let by_log = Some(by_log).filter(|first| *first > log.reader().start());
        let by_log = by_log
            .unwrap_or_default()
            .max(actor.first_retained_in_store(policy, now));
        // This broker may have copied records long after they were appended, so also use the append times that earlier
        // leaders recorded.
        let by_record = policy.max_age_ms.map_or(Offset::ZERO, |age| {
            let oldest = TimeMs(now.0.saturating_sub(age));
            actor.retained(|retained| retained.appended_before(oldest))
        });
        Ok(by_log.max(by_record.min(marks.stable)).max(marks.start))
    }

    fn raise_start(
        &self,
        OpenShard {
            handle,
            shard,
            actor,
        }: &OpenShard<StreamSpec>,
        start: Offset,
        headers: &[u8],
    ) -> Result<(), RecoveryError> {
        let store = &self.store;
        let directory = handle.spec().directory(&store.root, *shard);
        let save = || log_start::store(store.disk.as_ref(), &directory, start, headers);
        let saved = match save() {
            Err(error) if !error.is_full() => return Err(error.into()),
            saved => saved,
        };
        actor.trimmed(start);
        if let Err(error) = free(actor) {
            tracing::warn!(%error, "failed to free the disk space of removed records; the next retention pass tries again");
        }
        // If saving the start offset failed, try again. The disk may have been full, and may have room now.
        Ok(saved.or_else(|_| save())?)
    }
}

impl StreamHandle {
    /// Whether any open shard is exempt from retention.
    pub(crate) fn has_exempt_shard(&self) -> bool {
        let spec = self.spec();
        let open = self.open_actors();
        open.iter()
            .any(|(_, actor)| has_uncovered_commits(&spec, actor))
    }

    /// Whether any of the stream's open shards has commits.
    pub(crate) fn has_commits(&self) -> bool {
        self.open_actors()
            .iter()
            .any(|(_, actor)| actor.has_commits())
    }
}

impl StreamSpec {
    /// The stream's retention limits. `None` if it is in memory or only compacted.
    pub(super) fn retention(&self) -> Option<RetentionPolicy> {
        match self.kind {
            Kind::Durable {
                retention,
                cleanup: Cleanup::Delete | Cleanup::CompactDelete,
                ..
            } => Some(retention),
            Kind::Durable { .. } | Kind::Memory { .. } => None,
        }
    }

    /// Whether nothing may be removed or forgotten for its age, because of a restore or a doubtful clock.
    pub(in crate::logs) fn holds_old_records(&self) -> bool {
        !clock::is_trusted() || self.retention_held_until.is_some_and(|until| until > now())
    }

    /// A pass also dates new records. Without a trusted time, only a size limit is worth that risk.
    fn may_apply_retention(&self) -> bool {
        let limits = self.retention();
        limits.is_some_and(|it| it.max_bytes.is_some() || clock::is_trusted())
    }

    /// Whether retention would remove records.
    pub(super) fn has_bounds(&self) -> bool {
        self.retention().unwrap_or_default() != RetentionPolicy::default()
    }
}

fn warn(OpenShard { handle, shard, .. }: &OpenShard<StreamSpec>, error: &RecoveryError) {
    tracing::warn!(stream = %handle.spec().id, shard = shard.0, %error, "retention could not be applied");
}

/// Whether a shard has commits from an older release, and no operator has confirmed that retention may remove them.
pub(super) fn has_uncovered_commits(spec: &StreamSpec, actor: &StreamActor) -> bool {
    actor.has_commits()
        && !spec.retention_covers_commits
        && !actor.retained(|retained| retained.covers_commits)
}

/// Waits until a new start offset is in the group log. An unreplicated shard ignores a failure, because it also stores
/// the start in a file.
fn await_record(actor: &StreamActor, begun: PendingStart) -> Result<(), RecoveryError> {
    match begun.and_then(|recording| recording.map_or(Ok(()), Recording::wait)) {
        Err(error) if log_of(actor)?.role() == Role::Alone => {
            tracing::warn!(%error, "failed to record a shard's start offset in its group log; the next retention pass tries again");
            Ok(())
        }
        recorded => recorded,
    }
}

/// Frees the disk space of the records that are removed or may leave the disk. Does nothing if the entity state may
/// need commits in that range. In that case `sift` compacts the range.
pub(super) fn free(actor: &StreamActor) -> Result<(), RecoveryError> {
    let log = log_of(actor)?;
    // A replay needs the `Begin` of every open transaction, even after a trim.
    let start = actor.unneeded_on_disk().min(actor.marks().stable);
    if log.reader().start() >= start || actor.has_state() {
        return Ok(());
    }
    if actor.has_commits() {
        // Flush first. Otherwise a power cut could lose the commit that deleted the last state
        // value. The state would then need the commit that wrote the value, which is about to be
        // removed.
        log.flush()?;
    }
    Ok(log.forget_before(start)?)
}

pub(super) fn log_of(actor: &StreamActor) -> Result<Log, RecoveryError> {
    Ok(actor.log().ok_or("the shard has no log")?)
}
