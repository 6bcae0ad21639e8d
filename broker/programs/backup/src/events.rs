//! The progress and the notices that an operation reports to its caller.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use felix_model::{Offset, Remedy};
use felix_store::StoreError;
use indicatif::HumanBytes;

use crate::{Failure, Undescribed};

/// Receives the events of one operation. The default discards them.
#[derive(Clone, Default)]
pub struct Events(Option<Arc<Observer>>);

type Observer = dyn Fn(Event<'_>) + Send + Sync;

impl Events {
    /// Passes each event to `observer`, which must not block.
    pub fn new(observer: impl Fn(Event<'_>) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(observer)))
    }

    pub(crate) fn send(&self, event: Event<'_>) {
        if let Some(observer) = &self.0 {
            observer(event);
        }
    }

    pub(crate) fn notify(&self, notice: Notice<'_>) {
        self.send(Event::Notice(notice));
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Events").finish_non_exhaustive()
    }
}

/// Something that happened during an operation.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A backup was opened for writing or reading, and no phase has begun yet.
    Opened,
    /// A phase began, and its count of bytes starts at zero.
    Began(Phase),
    /// The current phase moved this many more bytes.
    Transferred {
        bytes: u64,
    },
    /// The last phase ended.
    Ended,
    Notice(Notice<'a>),
}

/// A step of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    PreparingLocation,
    CopyingShards { shards: usize },
    WritingFiles,
    CheckingShards,
    CopyingHistory { objects: usize },
    Reading { bytes: u64 },
    CheckingNewStore,
    RestoringHistory,
}

impl fmt::Display for Phase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::PreparingLocation => write!(out, "preparing the location"),
            Self::CopyingShards { shards } => write!(out, "copying {shards} shards"),
            Self::WritingFiles => write!(out, "writing the backup"),
            Self::CheckingShards => write!(out, "checking the shards"),
            Self::CopyingHistory { objects } => write!(out, "copying {objects} objects of history"),
            Self::Reading { bytes } => write!(out, "reading {} of the backup", HumanBytes(bytes)),
            Self::CheckingNewStore => write!(out, "checking the new history store"),
            Self::RestoringHistory => write!(out, "copying the history"),
        }
    }
}

/// Something that the user should know, although the operation goes on. It is displayed as one line.
#[derive(Clone, Copy, Debug)]
pub enum Notice<'a> {
    /// No phase has begun for a while. A node may be copying itself, which counts no bytes here.
    StillRunning { elapsed: Duration },
    /// A phase has lasted for a while.
    StillInPhase { phase: Phase, bytes: u64 },
    /// A store is slow or unavailable, and the request is repeated.
    StoreDelayed {
        location: &'a str,
        error: &'a StoreError,
    },
    /// History is encrypted with a key of the brokers. Each key is reported once.
    HistoryKeyNeeded {
        key: &'a str,
        /// Whether the backup's key file has the key, so that the contents can be checked.
        is_checked: bool,
    },
    /// A piece is neither in the backup nor in the old store, and the loss was accepted.
    HistorySkipped {
        piece: &'a str,
        store: &'a str,
        old_start: Offset,
        new_start: Offset,
    },
    /// An object of history is damaged, and is restored all the same.
    DamagedHistoryRestored(&'a StoreError),
    /// A dry run found something that would stop the restore.
    Obstacle(&'a Failure),
    /// `--keep` found a backup that is dated in the future.
    DatedLater { name: &'a str },
    /// `--keep` cannot tell what a backup holds.
    KeptUndescribed {
        location: &'a str,
        why: &'a Undescribed,
    },
    /// `--keep` found a backup of another cluster.
    KeptOfAnotherCluster { location: &'a str },
    /// `--keep` spared the last backup that has all of its history.
    KeptForHistory { location: &'a str },
    /// `--keep` spared a backup whose copy of a piece differs from the new one.
    KeptForPiece { location: &'a str, piece: &'a str },
    /// The store refused to delete something that is no longer needed.
    NotDeleted {
        location: &'a str,
        error: &'a StoreError,
    },
    /// `--keep` left the unused chunks, because this backup may need them.
    ChunksKept { location: &'a str },
    /// `--keep` deleted an older backup.
    Deleted { location: &'a str },
    /// The backup at this location is complete, but deleting the older ones failed.
    NotPruned { location: &'a str },
}

impl fmt::Display for Notice<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::StillRunning { elapsed } => {
                write!(out, "still running after {} s", elapsed.as_secs())
            }
            Self::StillInPhase { phase, bytes } => {
                write!(out, "{phase}: {} so far", HumanBytes(bytes))
            }
            Self::StoreDelayed { location, error } => {
                write!(out, "warning: {error}; still trying {location}")
            }
            Self::HistoryKeyNeeded { key, is_checked } => {
                write!(
                    out,
                    "warning: history is encrypted with the brokers' key {key}; a restored cluster needs that key too"
                )?;
                if is_checked {
                    return Ok(());
                }
                write!(
                    out,
                    ". Its contents are unchecked: only a backup that was taken with --key-file can check them, with that key on a later line of the file. {}",
                    Remedy::CheckEncryptedHistory
                )
            }
            Self::HistorySkipped {
                piece,
                store,
                old_start,
                new_start,
            } => write!(
                out,
                "warning: {piece} is not in the backup, and is missing from {store}, so its shard starts at offset {new_start} instead of {old_start}"
            ),
            Self::DamagedHistoryRestored(error) => write!(
                out,
                "warning: {error}; it is restored as it is, and readers stop at it"
            ),
            Self::Obstacle(obstacle) => write!(
                out,
                "warning: the same command would fail without --dry-run: {obstacle}"
            ),
            Self::DatedLater { name } => write!(
                out,
                "warning: {name} is dated in the future and is left alone; check this machine's clock"
            ),
            Self::KeptUndescribed { location, why } => {
                write!(out, "warning: {location} is left alone: {why}")
            }
            Self::KeptOfAnotherCluster { location } => write!(
                out,
                "warning: {location} is left alone: it is a backup of another cluster"
            ),
            Self::KeptForHistory { location } => write!(
                out,
                "warning: {location} is kept, because the newer backups leave out history; delete it yourself if you do not need it"
            ),
            Self::KeptForPiece { location, piece } => write!(
                out,
                "warning: {location} is kept, because its copy of {piece} differs from the new one, so one of them is damaged; {}",
                Remedy::VerifyHistory
            ),
            Self::NotDeleted { location, error } => {
                write!(out, "warning: {location} cannot be deleted: {error}")
            }
            Self::ChunksKept { location } => write!(
                out,
                "warning: unused chunks stay until a later backup, because {location} may still be running or cannot be read"
            ),
            Self::Deleted { location } => write!(out, "deleted the older backup {location}"),
            Self::NotPruned { location } => {
                write!(out, "{location} is complete, but older backups remain")
            }
        }
    }
}
