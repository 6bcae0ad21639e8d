//! The types that a broker passes in: its settings, its peers and its logs.

use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use felix_engine::replica::MemberId;
use felix_journal::{Disk, DiskError, Journal, LogOptions, SyncMode};
use felix_model::{Generation, Offset};

/// Names a log: the same on every broker, never reused, and shorter than 64 KiB.
pub type LogId = Arc<str>;

/// The settings of one broker.
#[derive(Clone, Debug)]
pub struct Options {
    /// Holds its key and its promises. Must be on the same disk as the logs. Created when missing.
    pub dir: PathBuf,
    /// The TCP address on which peers connect.
    pub listen: SocketAddr,
    /// Writes the logs.
    pub journal: Arc<Journal>,
    /// The journal's disk.
    pub disk: Arc<dyn Disk>,
    /// Removes snapshots that no longer describe their log.
    pub snapshots: Arc<dyn Snapshots>,
    /// A leader steps down when a write or read waits this long for a majority; see [`crate::COMMIT_DEADLINE`].
    pub commit_deadline: Duration,
    /// The newest protocol version to offer; normally [`crate::PROTOCOL`].
    pub protocol: u8,
}

/// The snapshots that a broker keeps beside its logs.
pub trait Snapshots: fmt::Debug + Send + Sync + 'static {
    /// Durably removes the snapshots of the log in `dir` that cover an offset at or above `from`. Removing more is safe.
    ///
    /// Called on a thread that may block, before a follower's log is truncated to `from`. Before it is replaced or
    /// compacted, `from` is zero. After a power cut, `from` is the end that is left.
    ///
    /// # Errors
    /// A disk error. The log is then left as it is.
    fn discard(&self, dir: &Path, from: Offset) -> Result<(), DiskError>;
}

/// The replica sets of a log as this broker last learned them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sets {
    /// The generation in which it learned them.
    pub generation: Generation,
    /// The leader of that generation.
    pub leader: MemberId,
    /// See [`crate::Assignment::replicas`].
    pub replicas: Vec<MemberId>,
    /// See [`crate::Assignment::joining`].
    pub joining: Vec<MemberId>,
}

impl Sets {
    /// Whether both name the same members.
    #[must_use]
    pub fn same_members(&self, other: &Self) -> bool {
        self.replicas == other.replicas && self.joining == other.joining
    }

    /// Whether `other` is out of date, as it is after the control plane was restored from a backup.
    #[must_use]
    pub fn supersedes(&self, other: &Self) -> bool {
        if other.generation == self.generation {
            // Within a generation the only change is that the joining set is seated.
            return other.replicas != self.replicas && other.replicas != self.joining;
        }
        other.generation < self.generation && !self.same_members(other)
    }

    /// Whether a broker is a member of either set.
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
    /// Its [`crate::Replicas::fingerprint`].
    pub fingerprint: String,
}

/// The location and settings of this broker's copy of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// The log's directory. It is replaced as a whole when the log is copied anew.
    pub dir: PathBuf,
    /// Takes effect when the log is next opened.
    pub options: LogOptions,
    /// A replica holds a record once it is flushed (`OnCommit`) or written (otherwise). A change reopens the log, and its
    /// leader asks for a new generation.
    pub sync: SyncMode,
}
