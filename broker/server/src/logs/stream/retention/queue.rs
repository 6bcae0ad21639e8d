//! Applies retention to queues. It removes only the records that no group needs, so a queue at its size limit refuses
//! new jobs instead.

use std::sync::Arc;

use felix_model::Offset;
use felix_wire::error::{Code, Failure};

use super::{has_uncovered_commits, warn};
use crate::logs::log::RecoveryError;
use crate::logs::registry::OpenShard;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{StreamSpec, Streams};

/// A queue gets this many passes in each `keep`, but at least one in `PASS_SECONDS_MAX`.
const PASSES_PER_KEEP: u64 = 8;
const PASS_SECONDS_MAX: u64 = 10;

/// What one pass is about to remove from a queue's shard.
pub(crate) struct Removal {
    pub(crate) served: OpenShard<StreamSpec>,
    /// The start that the stream's settings call for.
    wanted: Offset,
    /// A group may still need the records from this offset on.
    needed_from: Offset,
}

impl Removal {
    /// Blocking.
    fn plan(served: &OpenShard<StreamSpec>) -> Result<Self, RecoveryError> {
        let actor = &served.actor;
        let spec = served.handle.spec();
        let stable = actor.marks().stable;
        let needed_from = actor.groups().map_or(Offset::ZERO, |groups| {
            groups.follow_settings();
            groups.removable_below().min(stable)
        });
        let by_limits = Streams::first_retained(served)?;
        let removes_finished = spec.queue.as_ref().is_some_and(|it| it.removes_finished)
            && spec.retention().is_some_and(|it| it.max_age_ms.is_none())
            && !spec.holds_old_records()
            && !has_uncovered_commits(&spec, actor);
        Ok(Self {
            served: served.clone(),
            wanted: if removes_finished { stable } else { by_limits },
            needed_from,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start() == self.served.actor.marks().start
    }

    /// Spares the records from `offset` on.
    pub(crate) fn keep_from(&mut self, offset: Offset) {
        self.needed_from = self.needed_from.min(offset);
    }

    fn start(&self) -> Offset {
        let current = self.served.actor.marks().start;
        self.wanted.min(self.needed_from).max(current)
    }
}

impl Streams {
    /// Plans a pass over the queues whose turn it is. Call it once a second, with a rising `second`. Blocking.
    pub(crate) fn plan_removals(&self, second: u64) -> Vec<Removal> {
        let has_turn = |served: &&OpenShard<StreamSpec>| {
            let keep_ms = served.handle.spec().queue.as_ref().map(|it| it.keep_ms);
            let seconds = keep_ms.unwrap_or(0) / PASSES_PER_KEEP / 1_000;
            second.is_multiple_of(seconds.clamp(1, PASS_SECONDS_MAX))
        };
        let plan = |served| Removal::plan(served).inspect_err(|error| warn(served, error));
        let shards = self.open_shards_of(|spec| spec.queue.is_some() && spec.may_apply_retention());
        shards.iter().filter(has_turn).flat_map(plan).collect()
    }

    /// Carries out a pass. Blocking.
    pub(crate) fn remove_from_queues(self: &Arc<Self>, removals: &[Removal]) {
        self.start_at(removals.iter().map(|removal| {
            // A group may have been created or rewound since the plan was made.
            let actor = &removal.served.actor;
            let needed_from = actor
                .groups()
                .map_or(Offset::ZERO, |it| it.removable_below());
            let start = removal.start().min(needed_from).max(actor.marks().start);
            (removal.served.clone(), start)
        }));
        for removal in removals {
            let actor = &removal.served.actor;
            let unneeded = removal.needed_from.max(actor.marks().start);
            let bytes = actor.log().map(|log| log.reader().bytes_below(unneeded));
            actor.lock().removable_bytes = bytes;
        }
    }
}

impl StreamActor {
    /// Refuses new jobs while the records that a queue must keep are over its size limit.
    pub(crate) fn check_queue_size(&self, spec: &StreamSpec) -> Result<(), Failure> {
        let limits = spec.queue.as_ref().and_then(|_| spec.retention());
        let Some(limit) = limits.and_then(|it| it.max_bytes) else {
            return Ok(());
        };
        // Until its first pass, a shard gets more than the excess that retention normally leaves.
        let removable = self.lock().removable_bytes.unwrap_or(limit / 4);
        let bytes = self.log().map_or(0, |log| log.reader().bytes());
        if bytes.saturating_sub(removable) <= limit {
            return Ok(());
        }
        let message = format!(
            "the queue's shard is at its size limit of {limit} bytes; let its jobs finish, shorten `keep`, or raise the limit"
        );
        Err(Failure::new(Code::LimitExceeded, message).with_reason("queue_bytes"))
    }
}
