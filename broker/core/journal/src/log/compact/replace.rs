//! Replaces the compacted segments with the new one.

use std::sync::Arc;

use super::super::manifest::{Entry, Sparse};
use super::super::seal::IndexSums;
use super::super::segment::{self, Segment};
use super::super::shared::SharedLog;
use super::super::{DiskError, Kind, durable, names};
use super::{Interruption, Output, Run};
use crate::disk::IoContext;
use crate::log::index::IndexFiles;

impl Run<'_> {
    /// Replaces the segments in `taken` with the output.
    pub(super) fn commit(
        &mut self,
        mut output: Output,
        taken: &[Arc<Segment>],
    ) -> Result<(), Interruption> {
        let shared = &self.job.shared;
        let finished = output.finish().map_err(Interruption::from);
        let settled = finished.and_then(|()| (self.settle)().map_err(Interruption::from));
        if let Err(ended) = settled {
            output.abandon(shared);
            return Err(ended);
        }
        let next = taken.last().map_or(output.base, |segment| segment.next());
        let sparse = Sparse {
            bytes: output.bytes(),
            next,
        };
        self.note(&output, sparse);
        let placed = self
            .manifest
            .write(shared.files.disk().as_ref(), &shared.dir)
            .and_then(|()| {
                // Raise the tombstone floor before readers can see the new segment. The floor warns them that deletions
                // below it may be missing.
                shared.raise_floor(self.manifest.tombstone_floor);
                swap(shared, &output, sparse, taken)
            });
        // After a failure we cannot tell whether the commit is on disk. Poison the log and let recovery decide.
        let segment = placed.inspect_err(|_| shared.poison())?;
        shared.show(self.manifest);
        self.done.segments += taken.len();
        self.done.bytes_before += taken.iter().map(|segment| segment.bytes()).sum::<u64>();
        self.done.bytes_after += output.bytes();
        if let Err(error) = write_derived(shared, &output, &segment, self.generation) {
            tracing::warn!(%error, "cannot write the compacted segment's summary file; the next open will rebuild it");
        }
        let removed = remove(shared, taken);
        segment.set_busy(false);
        removed.map_err(Interruption::from)
    }

    /// Adds the output to the manifest in memory.
    fn note(&mut self, output: &Output, sparse: Sparse) {
        let start = self.job.shared.start();
        // Drop the entries of segments that retention has removed.
        self.manifest.entries.retain(|entry| entry.base >= start);
        self.manifest.serial = output.serial;
        self.manifest.put(Entry {
            base: output.base,
            sparse,
            serial: output.serial,
        });
        let floor = self.sifter.deletions_below().0;
        self.manifest.tombstone_floor = self.manifest.tombstone_floor.max(floor);
    }
}

/// Renames the output and makes it visible to readers. Readers that have an old file open keep reading it.
fn swap(
    shared: &SharedLog,
    output: &Output,
    sparse: Sparse,
    taken: &[Arc<Segment>],
) -> Result<Arc<Segment>, DiskError> {
    let disk = shared.files.disk().as_ref();
    // Remove the old segment's seal (summary file), because it could match the new file by chance.
    durable::unlink(disk, &shared.path(output.base, Kind::Seal))?;
    let id = shared.files.new_id();
    let segment =
        Segment::new(id, output.base, output.reach(sparse.next)).with_sparse(Some(sparse));
    let segment = Arc::new(segment);
    // Retention must not remove the new segment while the files that it replaces still exist.
    segment.set_busy(true);
    let path = shared.path(output.base, Kind::Log);
    {
        let mut segments = shared.segments_mut();
        for old in taken {
            old.set_replaced();
        }
        let durable::Unsynced = durable::rename_unsynced(disk, output.path(), &path)?;
        let first = segments.partition_point(|held| held.base < output.base);
        let after = segments.partition_point(|held| held.base < sparse.next.max(output.base + 1));
        segments.splice(first..after, [Arc::clone(&segment)]);
    }
    for old in taken {
        shared.files.forget(old.id);
    }
    shared.sync(|| durable::sync_later(disk, &shared.dir))?;
    if shared.files.open(id, &path).is_ok() {
        shared.files.keep_index(id, Arc::new(output.index.clone()));
    }
    Ok(segment)
}

/// Writes the new segment's indexes and seal.
fn write_derived(
    shared: &SharedLog,
    output: &Output,
    segment: &Segment,
    generation: u32,
) -> Result<(), DiskError> {
    let IndexFiles { points, moments } = output.index.encode();
    let sums = IndexSums::of(&points, &moments);
    let seal = output.seal(segment.next(), generation, sums).encode();
    for (kind, bytes) in [
        (Kind::Index, points.as_ref()),
        (Kind::TimeIndex, moments.as_ref()),
        (Kind::Seal, seal.as_slice()),
    ] {
        segment::write_derived(shared, &shared.path(output.base, kind), bytes)?;
    }
    durable::sync_later(shared.files.disk().as_ref(), &shared.dir)?;
    let _ = segment.sums.set(sums);
    Ok(())
}

/// Deletes the files of the replaced segments, except the first, which the rename overwrote. If that fails, the files
/// are left for retention to delete. Retention deletes them before the new segment, so they can never become part of
/// the log again.
fn remove(shared: &SharedLog, taken: &[Arc<Segment>]) -> Result<(), DiskError> {
    let mut waiting: Vec<_> = taken.iter().skip(1).cloned().collect();
    let result = waiting.iter().try_for_each(|old| {
        let disk = shared.files.disk().as_ref();
        disk.unlink(&old.path(shared))
            .doing("remove", &old.path(shared))?;
        for kind in names::DERIVED {
            durable::unlink_derived(disk, &shared.path(old.base, kind))?;
        }
        Ok(())
    });
    let result =
        result.and_then(|()| durable::sync_later(shared.files.disk().as_ref(), &shared.dir));
    if result.is_err() {
        shared.forgotten().append(&mut waiting);
    }
    result
}
