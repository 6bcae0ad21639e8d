//! Cuts the front off the oldest segment, by copying the rest into a segment of its own.
//!
//! For a moment both files exist and overlap. A marker file, `<base>.start`, tells recovery that the log starts with
//! the segment whose first offset is `<base>`, if that segment exists. The steps are: write the copy under a temporary
//! name, create the marker, rename the copy, remove the old segment, and remove the marker. Each step is durable before
//! the next begins.

use std::path::Path;
use std::sync::Arc;

use super::end::End;
use super::retention::{RetainJob, Sweep};
use super::segment::Reach;
use super::{Kind, SealJob, SearchFailed, Segment, SharedLog, Stop, durable, names};
use crate::backup::copy_bytes;
use crate::disk::{DiskError, DiskFile};

/// Removes the front of the oldest segment, if the segment is closed and that frees enough space.
pub(super) fn oldest_segment(shared: &Arc<SharedLog>, sweep: &Sweep) -> Result<(), DiskError> {
    let old = match shared.segments().as_slice() {
        [oldest, _, ..] => Arc::clone(oldest),
        _ => return Ok(()),
    };
    let is_ready = old.sparse.is_none()
        && old.next() <= shared.durable()
        && !shared.is_poisoned()
        && shared
            .damage()
            .is_none_or(|damage| damage.offset.0 >= old.next());
    if !is_ready || !sweep.is_worth_trimming(shared, &old, shared.bytes()) {
        return Ok(());
    }
    // Hold the manifest lock, so that no compaction, truncation or other trim runs meanwhile.
    let _alone = shared.manifest();
    if !is_oldest(&shared.segments(), &old) {
        return Ok(());
    }
    let file = match old.file(shared) {
        Ok(file) => file,
        Err(SearchFailed::Gone) => return Ok(()),
        Err(SearchFailed::Io(error)) => return Err(error),
    };
    let Some((position, rest)) = find_rest(shared, sweep, &old, file.as_ref())? else {
        return Ok(());
    };
    let reach = Reach {
        bytes: rest.bytes - position,
        next: rest.next,
        max_timestamp: rest.max_timestamp,
    };
    let new = Arc::new(Segment::new(shared.files.new_id(), rest.segment, reach));
    let disk = shared.files.disk().as_ref();
    let copy = shared.dir.join(names::TRIM_COPY);
    let replaced = copy_bytes(file.as_ref(), disk, &copy, position..rest.bytes)
        .and_then(|()| replace(shared, &old, &new, &copy, rest.generation));
    let removed = durable::unlink(disk, &copy);
    replaced.and(removed)
}

/// Finds the part of the segment to keep, and returns its first byte position and its end. `None` if all of the batches
/// would be kept, or none of them.
fn find_rest(
    shared: &SharedLog,
    sweep: &Sweep,
    old: &Segment,
    file: &dyn DiskFile,
) -> Result<Option<(u64, End)>, DiskError> {
    let excess = sweep.excess(shared.bytes());
    // Skip the expired batches. On a follower they are often most of the segment, and reading them delays publishes.
    let point = old.point_before(shared, sweep.expired.min(sweep.never_past));
    let skipping = point.ok().flatten().and_then(|it| old.scan_from(file, it));
    let mut scan = skipping.unwrap_or_else(|| old.scan(file, 0, old.base));
    let mut rest = None;
    loop {
        let found = match scan.next() {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(rest),
            Err(Stop::Bad(kind)) => {
                old.damage(shared, scan.position, scan.expected, kind);
                return Ok(None);
            }
            Err(Stop::Io(error)) => return Err(DiskError::new("read", &old.path(shared), &error)),
        };
        let is_unwanted = scan.position <= excess || found.next() <= sweep.expired;
        if is_unwanted && found.next() <= sweep.never_past {
            continue;
        }
        if found.position == 0 {
            return Ok(None);
        }
        let (_, end) = rest.get_or_insert_with(|| (found.position, End::empty(found.base())));
        end.grow(&found, &scan);
    }
}

/// Replaces the old segment with the copy, unless the old one was removed meanwhile.
fn replace(
    shared: &Arc<SharedLog>,
    old: &Arc<Segment>,
    new: &Arc<Segment>,
    copy: &Path,
    generation: u32,
) -> Result<(), DiskError> {
    let disk = shared.files.disk().as_ref();
    let marker = names::start_marker(&shared.dir, new.base);
    durable::replace(disk, &marker, b"")?;
    // Retention must not remove the new segment before the old one.
    new.set_busy(true);
    let mut segments = shared.segments_mut();
    if !is_oldest(&segments, old) {
        drop(segments);
        return durable::unlink(disk, &marker);
    }
    let durable::Unsynced =
        durable::rename_unsynced(disk, copy, &shared.path(new.base, Kind::Log))?;
    segments.splice(..1, [Arc::clone(new)]);
    drop(segments);
    shared.sync(|| durable::sync_later(disk, &shared.dir))?;
    shared.forgotten().push(Arc::clone(old));
    let sealed = SealJob::of_recovered(Arc::clone(shared), Arc::clone(new), None, generation).run();
    new.set_busy(false);
    sealed?;
    RetainJob::of(shared).run()?;
    durable::unlink(disk, &marker)
}

fn is_oldest(segments: &[Arc<Segment>], segment: &Segment) -> bool {
    segments
        .first()
        .is_some_and(|first| first.id == segment.id && !first.is_busy())
}
