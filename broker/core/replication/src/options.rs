//! The types that a broker passes in: its settings, its peers and its logs.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use felix_engine::replica::MemberId;
use felix_journal::{Disk, DiskError, Journal, LogOptions, SyncMode};
use felix_model::codec::layout;
use felix_model::{Generation, Offset, TimeMs};

/// Identifies a log. An id is the same on every broker, is never reused, and is shorter than 64 KiB.
pub type LogId = Arc<str>;

/// The settings of one broker.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory for the broker's TLS key and promises file. It must be on the same disk as the logs, and is
    /// created if it is missing.
    pub dir: PathBuf,
    /// The TCP address on which peers connect.
    pub listen: SocketAddr,
    /// The journal that writes the logs.
    pub journal: Arc<Journal>,
    /// The journal's disk.
    pub disk: Arc<dyn Disk>,
    /// Removes snapshots that no longer describe their log.
    pub snapshots: Arc<dyn Snapshots>,
    /// A leader steps down when a write or read waits this long for a majority; see [`crate::COMMIT_DEADLINE`].
    pub commit_deadline: Duration,
    /// The clock that dates records.
    pub clock: fn() -> TimeMs,
}

/// The snapshots that a broker keeps beside its logs.
pub trait Snapshots: fmt::Debug + Send + Sync + 'static {
    /// Durably removes the snapshots of the log in `dir` that cover an offset at or above `from`. Removing more is safe.
    ///
    /// Called on a thread that may block, before a follower's log is truncated to `from`. It is also called before the
    /// log is replaced or compacted, with `from` zero. After a power cut, it is called with `from` at the end of the
    /// records that survived.
    ///
    /// # Errors
    /// A disk error. The log is then left as it is.
    fn discard(&self, dir: &Path, from: Offset) -> Result<(), DiskError>;
}

/// A log's current and joining replica sets, as this broker last learned them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sets {
    /// The generation in which this broker learned the sets.
    pub generation: Generation,
    /// The leader of that generation.
    pub leader: MemberId,
    /// See [`crate::Assignment::replicas`].
    pub replicas: Vec<MemberId>,
    /// See [`crate::Assignment::joining`].
    pub joining: Vec<MemberId>,
}

layout! { Sets { generation, leader, replicas, joining } }

impl Sets {
    /// Whether `self` and `other` have the same members in each set.
    #[must_use]
    pub fn same_members(&self, other: &Self) -> bool {
        self.replicas == other.replicas && self.joining == other.joining
    }

    /// Whether `other` is out of date compared with `self`. That happens after the control plane is restored from a
    /// backup.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        if other.generation == self.generation {
            // Within one generation, the only valid change is that the joining set becomes the replica set.
            return other.replicas != self.replicas && other.replicas != self.joining;
        }
        other.generation < self.generation && !self.same_members(other)
    }

    /// Whether a broker is in the replica set or the joining set.
    #[must_use]
    pub fn contains(&self, member: MemberId) -> bool {
        self.replicas.contains(&member) || self.joining.contains(&member)
    }
}

/// How to reach and recognise another broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// `host:port`.
    pub address: String,
    /// The peer's [`crate::Replicas::fingerprint`].
    pub fingerprint: String,
}

/// The location and settings of this broker's copy of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// The log's directory. The whole directory is replaced when the log is copied again from a peer.
    pub dir: PathBuf,
    /// Takes effect when the log is next opened.
    pub options: LogOptions,
    /// With `OnCommit`, a record counts as stored on this replica once it is flushed. With any other mode, it counts
    /// once it is written. Changing the mode reopens the log, and makes a leader ask for a new generation.
    pub sync: SyncMode,
    /// Whether this broker starts its generations without a start record. Set it only once every broker of the cluster
    /// can read such a history.
    pub starts_bare: bool,
}
