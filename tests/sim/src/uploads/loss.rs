//! Models an accepted loss, after which an older copy of the log leads.

use std::collections::BTreeSet;
use std::ops::Range;

use felix_engine::history::{HistoryRecord, NeedsSection, ObjectName, OffsetLocation};
use felix_model::Offset;

use super::log::Log;
use super::store::Store;

/// A copy that has stopped following the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Survivor {
    /// The copy's newest history record.
    pub(super) record: HistoryRecord,
    start: Offset,
    local_start: Offset,
    end: Offset,
}

impl Survivor {
    /// Copies what the log has flushed. Returns `None` if the log has no history yet.
    pub(super) fn of(log: &Log) -> Option<Self> {
        Some(Self {
            record: log.records().last()?,
            start: log.start,
            local_start: log.local_start,
            end: log.flushed,
        })
    }
}

#[derive(Debug)]
pub(super) struct Loss {
    pub(super) survivor: Survivor,
    /// Whether deletion waits for an operator.
    pub(super) is_paused: bool,
    /// The log's start before the loss. Retention had removed the offsets below it.
    expired: Offset,
    /// The objects that the store held at the loss, and that nobody was deleting.
    intact: BTreeSet<ObjectName>,
    /// Whether a DELETE was in flight at the loss. It may land after a new leader has found its object.
    has_late_deletes: bool,
}

impl Loss {
    /// Takes the log back to the survivor. The store keeps its objects and its requests in flight.
    pub(super) fn accept(survivor: Survivor, log: &mut Log, store: &Store) -> Self {
        let expired = log.start;
        log.take_over(survivor.end);
        (log.start, log.local_start) = (survivor.start, survivor.local_start);
        let mut intact: BTreeSet<_> = store.objects.keys().copied().collect();
        for request in store.in_flight.iter().filter(|it| it.object.is_none()) {
            intact.remove(&request.name);
        }
        Self {
            survivor,
            is_paused: true,
            expired,
            intact,
            has_late_deletes: store.in_flight.iter().any(|it| it.object.is_none()),
        }
    }

    /// Whether the store lacks an object that the pause came too late to keep.
    pub(super) fn is_gone(&self, name: &ObjectName, store: &Store) -> bool {
        !store.objects.contains_key(name) && !self.intact.contains(name)
    }

    /// Whether the loss explains why `offset` cannot be read at `place`. Readers may pass over an offset only if
    /// retention had removed it. At any other they must stop with an error. The last uploaded offset must stay readable
    /// if the survivor's disk had it.
    pub(super) fn explains(
        &self,
        offset: Offset,
        place: &Result<OffsetLocation, NeedsSection>,
        log: &Log,
        store: &Store,
    ) -> bool {
        let uploaded_end = self.survivor.record.end;
        let is_last = offset.plus(1) == uploaded_end;
        let was_freed = (self.survivor.local_start..log.local_start).contains(&offset);
        let was_avoidable = is_last && was_freed && !self.has_late_deletes;
        let fails_loudly = match place {
            Err(NeedsSection(name)) => self.is_gone(name, store),
            Ok(OffsetLocation::Piece(piece, from)) => {
                *from == offset && self.is_gone(&piece.name, store)
            }
            // A lost round may have replaced the small last piece, which holds one batch.
            Ok(OffsetLocation::Lost(Range { start: from, .. }) | OffsetLocation::Local(from)) => {
                *from == offset && is_last
            }
            Ok(OffsetLocation::Expired) => false,
        };
        offset < uploaded_end && ((fails_loudly && !was_avoidable) || offset < self.expired)
    }
}
