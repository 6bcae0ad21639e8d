//! Writes entries back to the segments of logs that were not closed cleanly.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::format::{self, Entry};
use crate::data_dir::{CACHES, STREAMS};
use crate::disk::{Disk, DiskError, IoContext};
use crate::durable;
use crate::log::{Kind, OpenRefused, Tail, Ticket, has_rebooted, mark_file, plan, segment_path};

/// A log that still holds a ticket, although it takes no more writes. It does not open until it is replayed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Unreplayed {
    pub(crate) dir: PathBuf,
    pub(crate) ticket: Ticket,
}

/// How far below `streams` or `caches` a log lies at most: tenant, namespace, a name in two parts, shard and log.
const DEPTH_MAX: usize = 6;

/// Adds the tickets in a data directory to `found`. No log may be open.
///
/// # Errors
/// If a directory cannot be listed. All others are still searched.
pub(crate) fn find_unreplayed(
    disk: &dyn Disk,
    root: &Path,
    found: &mut BTreeSet<Unreplayed>,
) -> Result<(), DiskError> {
    let mut result = Ok(());
    let mut dirs = vec![(root.join(STREAMS), 0), (root.join(CACHES), 0)];
    while let Some((dir, depth)) = dirs.pop() {
        let entries = match disk.list(&dir).doing("list", &dir) {
            Ok(entries) => entries,
            Err(error) => {
                if !matches!(error.kind, ErrorKind::NotFound | ErrorKind::NotADirectory) {
                    result = Err(error);
                }
                continue;
            }
        };
        for ticket in Tail::of(&entries).tickets {
            let dir = dir.clone();
            found.insert(Unreplayed { dir, ticket });
        }
        // Outside a log, try every name, because a link to a directory is not listed as one.
        let mark = mark_file(&dir);
        if depth < DEPTH_MAX && !entries.iter().any(|it| mark.ends_with(&it.name)) {
            dirs.extend(entries.iter().map(|it| (dir.join(&it.name), depth + 1)));
        }
    }
    result
}

/// How a replay treats a write-ahead file that cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// Fail, because the disk may work again.
    Retry,
    /// Go on without it, so that a restart gets past a bad sector.
    Damaged,
}

/// Replays `logs`, and removes those that are done.
///
/// # Errors
/// If any log is left. A later call finishes the work.
pub(crate) fn replay(
    disk: &dyn Disk,
    root: &Path,
    logs: &mut BTreeSet<Unreplayed>,
    unreadable: Unreadable,
) -> Result<(), DiskError> {
    if logs.is_empty() {
        return Ok(());
    }
    let stored = Stored::read(disk, root, unreadable)?;
    let mut result = Ok(());
    logs.retain(|log| {
        let replayed = log.replay(disk, &stored);
        replayed.map_err(|error| result = Err(error)).is_err()
    });
    result
}

/// The contents of both write-ahead files.
#[derive(Default)]
struct Stored {
    /// The entries of each ticket, in the order of their positions.
    entries: BTreeMap<u64, Vec<Entry>>,
    /// A file that is damaged or missing, so that entries may be lacking.
    damaged: Option<PathBuf>,
}

impl Stored {
    fn read(disk: &dyn Disk, root: &Path, unreadable: Unreadable) -> Result<Self, DiskError> {
        let mut stored = Self::default();
        for path in super::paths(root) {
            let bytes = match durable::read(disk, &path) {
                Err(error) if unreadable == Unreadable::Damaged && error.doing != "open" => {
                    tracing::error!(%error, "a write-ahead file is unreadable, and counts as damaged");
                    None
                }
                read => read?,
            };
            let bytes = Bytes::from(bytes.unwrap_or_default());
            let (contents, last_round) = format::parse(&bytes);
            if let Some(round) = last_round {
                flush_again(disk, &path, &bytes.slice(round.clone()), round.start)?;
            }
            if !contents.is_whole {
                stored.damaged = Some(path);
            }
            for entry in contents.entries {
                stored.entries.entry(entry.ticket).or_default().push(entry);
            }
        }
        for entries in stored.entries.values_mut() {
            entries.sort_by_key(|entry| entry.position);
        }
        Ok(stored)
    }
}

/// Makes a round durable whose flush failed or never came. Otherwise a power cut during the replay could leave a chain
/// in only some of its logs.
fn flush_again(disk: &dyn Disk, path: &Path, round: &[u8], at: usize) -> Result<(), DiskError> {
    let file = disk.open(path).doing("open", path)?;
    let written = file.write_at(&[IoSlice::new(round)], at as u64);
    written.doing("write", path)?;
    file.sync_data().doing("sync", path)
}

impl Unreplayed {
    fn replay(&self, disk: &dyn Disk, stored: &Stored) -> Result<(), DiskError> {
        let path = segment_path(&self.dir, self.ticket.segment, Kind::Log);
        let segment = match disk.open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            opened => Some(opened.doing("open", &path)?),
        };
        // Look for the ticket only now. If it is still there, the segment was not opened in a log that replaced this one.
        if !Tail::read(disk, &self.dir)?.tickets.contains(&self.ticket) {
            return Ok(());
        }
        let entries = stored.entries.get(&self.ticket.number);
        let entries = entries.map_or(&[][..], Vec::as_slice);
        if let Some(segment) = segment {
            let mut length = segment.byte_len().doing("measure", &path)?;
            for run in entries.chunk_by(|one, next| end_of(one) == next.position) {
                // Stop at a hole, which means that the disk has lost flushed bytes.
                let Some(first) = run.first().filter(|first| first.position <= length) else {
                    break;
                };
                let batches = run.iter().flat_map(|entry| &entry.batches);
                let buffers: Vec<_> = batches.map(|batch| IoSlice::new(batch)).collect();
                segment
                    .write_again(&buffers, first.position)
                    .doing("write", &path)?;
                length = length.max(run.last().map_or(0, end_of));
            }
            segment.sync_data().doing("sync", &path)?;
        }
        // Without a reboot, the segment still has everything that was written to it.
        if has_rebooted(disk, &self.dir)?
            && (stored.damaged.is_some()
                || !self.reaches(disk, entries.last().map_or(0, end_of))?)
        {
            tracing::error!(
                dir = %self.dir.display(), damaged = ?stored.damaged,
                "the log's newest records cannot all be restored from the write-ahead files; check this disk"
            );
            Tail::note_lost(disk, &self.dir)?;
        }
        durable::unlink(disk, &self.ticket.path(&self.dir))
    }

    /// Whether recovery would keep the first `bytes` of the ticket's segment.
    fn reaches(&self, disk: &dyn Disk, bytes: u64) -> Result<bool, DiskError> {
        match plan(disk, &self.dir, 0) {
            Ok(plan) => Ok(plan.segments.last().is_some_and(|newest| {
                (newest.base, newest.reach.bytes) >= (self.ticket.segment, bytes)
            })),
            Err(OpenRefused::Io(error)) => Err(error),
            // Damage is reported when the log is opened.
            Err(OpenRefused::Damaged(_) | OpenRefused::InUse { .. }) => Ok(true),
        }
    }
}

fn end_of(entry: &Entry) -> u64 {
    entry.position.saturating_add(entry.bytes())
}
