//! Stores the catalogue's events.
//!
//! A ledger knows nothing about the catalogue. It keeps one record for every revision since the first, in a fixed
//! order. Several processes may write to one ledger. Each append names the revision that it expects to be the newest,
//! so only one of two competing appends succeeds. Every kind of ledger passes the tests in `contract`.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use felix_meta::http::DiskSpace;
use felix_meta::{BrokerId, Revision};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

mod archive;
mod batch;
#[cfg(test)]
pub(crate) mod contract;
mod copy;
mod memory;
mod postgres;
pub mod raft;
mod refresh_log;
mod refreshes;
mod snapshot_file;
mod whole;

pub(crate) use copy::LedgerCopy;
pub use memory::MemoryLedger;
pub use postgres::{Address, AddressRefused, PostgresLedger, PostgresRefused};
pub(crate) use refreshes::{NONCE_PREFIX, store_refreshes};
pub use refreshes::{Refresh, RefreshChange};
pub use whole::NotWhole;

/// A heartbeat counter per broker. It changes whenever any control plane instance receives a heartbeat from that
/// broker.
pub type HeartbeatCounts = BTreeMap<BrokerId, u64>;

/// The disk space that each broker last reported.
pub type DiskReports = BTreeMap<BrokerId, DiskSpace>;

/// A broker's latest report on its shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PooledReport {
    pub broker: BrokerId,
    /// Identifies this report among the broker's reports. No earlier report has the same number.
    pub sequence: u64,
    pub json: String,
}

/// The message with which one instance exchanges broker reports with the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportExchange {
    /// The reports that this instance has received since its last exchange.
    pub new: Vec<PooledReport>,
    /// The broker and sequence number of each report that this instance already has.
    pub known: Vec<(BrokerId, u64)>,
}

/// Changes consecutive records in place. Returns whether it changed any.
pub type Rewrite<'a> = &'a dyn Fn(&mut [Bytes]) -> Result<bool, ReadFailed>;

/// Durably stores one record per revision, for any number of writers. The methods block, so call them from dedicated
/// threads and never from an async task.
pub trait Ledger: Send + Sync + Debug + 'static {
    /// Returns the revision of the newest record readable here, or 0 if there is none. It never decreases.
    fn revision(&self) -> Revision;

    /// Subscribes to [`Ledger::revision`], which changes when any writer's records become readable here.
    fn watch(&self) -> watch::Receiver<Revision>;

    /// Atomically appends records after `expected`, which must be the newest revision. On success they are readable in
    /// this process and as durable as this kind of ledger allows. They survive at least a local power cut.
    ///
    /// # Errors
    /// [`AppendRefused`], whose variant says whether the records may have been stored anyway. After
    /// [`AppendRefused::Raced`], the records up to `found` are readable here.
    fn append(&self, expected: Revision, records: &[Bytes]) -> Result<(), AppendRefused>;

    /// Reads the records after a revision in order: up to about `bytes_max` bytes, and at least one if there is any.
    ///
    /// # Errors
    /// [`ReadFailed`] when the records cannot be read.
    fn read_after(&self, after: Revision, bytes_max: usize) -> Result<Vec<Bytes>, ReadFailed>;

    /// Returns a revision that includes every append acknowledged to any writer before this call. On return, that
    /// revision is readable here and visible through [`Ledger::watch`].
    ///
    /// # Errors
    /// [`ConfirmFailed`] when the newest revision cannot be determined.
    fn confirm(&self) -> Result<Revision, ConfirmFailed>;

    /// Saves a snapshot of the state at a revision, so that startup can skip the earlier records. The new snapshot
    /// replaces an older one, but never a newer one from another writer.
    ///
    /// # Errors
    /// [`ReadFailed`] when it cannot be saved. The previous snapshot then remains.
    fn keep_snapshot(&self, at: Revision, state: &[u8]) -> Result<(), ReadFailed>;

    /// Moves old records into a compressed archive, which is not read or checked at startup. [`Ledger::read_after`]
    /// still finds them there. This method is called only after a snapshot was saved, and never concurrently with
    /// itself.
    ///
    /// # Errors
    /// [`ReadFailed`]. Every record is then still in the ledger or in its archive.
    fn trim(&self) -> Result<(), ReadFailed> {
        Ok(())
    }

    /// Passes the archived records up to a revision to `rewrite`, a chunk at a time and oldest first. Each changed
    /// chunk is replaced atomically. This method is called only after [`Ledger::trim`], on the same thread.
    ///
    /// # Errors
    /// [`ReadFailed`]. The remaining chunks are unchanged.
    fn rewrite_archive(&self, _through: Revision, _rewrite: Rewrite<'_>) -> Result<(), ReadFailed> {
        Ok(())
    }

    /// Returns the latest snapshot and its revision, if there is one.
    ///
    /// # Errors
    /// [`ReadFailed`] when the snapshot exists but cannot be read.
    fn snapshot(&self) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed>;

    /// Changes the sessions' refreshes, as durably as an append. It makes no revision.
    ///
    /// # Errors
    /// [`AppendRefused`], whose variant says whether the change may have been made anyway.
    fn change_refreshes(&self, _change: &RefreshChange) -> Result<(), AppendRefused> {
        Err(AppendRefused::Failed("it stores no refreshes".into()))
    }

    /// Returns the refreshes of some sessions, or of all. They include every change that was acknowledged before the
    /// last [`Ledger::confirm`].
    ///
    /// # Errors
    /// [`ReadFailed`] when they cannot be read.
    fn refreshes(&self, _sessions: Option<&[String]>) -> Result<Vec<Refresh>, ReadFailed> {
        Ok(Vec::new())
    }

    /// Shares the broker heartbeats that this instance has received. Returns the heartbeat counts of all instances
    /// together, or `None` if they cannot be fetched. The counts are not durable. A single-process ledger has nothing
    /// to share.
    fn pool_heartbeats(&self, _heard: &[BrokerId]) -> Option<HeartbeatCounts> {
        Some(HeartbeatCounts::new())
    }

    /// As [`Ledger::pool_heartbeats`], for the disk space that brokers have reported here.
    fn pool_disks(&self, _reports: &DiskReports) -> Option<DiskReports> {
        Some(DiskReports::new())
    }

    /// As [`Ledger::pool_heartbeats`], for the brokers' shard reports. Returns the reports that the caller lacks.
    fn pool_reports(&self, _exchange: &ReportExchange) -> Option<Vec<PooledReport>> {
        Some(Vec::new())
    }

    /// Returns the current status. Every probe calls it, so it must be cheap and must not block.
    fn standing(&self) -> LedgerStatus;

    /// Returns extra metrics. It must be cheap and must not block.
    fn measures(&self) -> Vec<Measure> {
        Vec::new()
    }

    /// Closes the ledger cleanly. Dropping it instead is like a crash: safe, but the next open is slower.
    fn close(self: Box<Self>);
}

/// Whether a ledger is ready, and who leads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerStatus {
    /// `memory`, `postgres` or `raft`.
    pub kind: &'static str,
    /// This process's member name, or empty if the ledger has no members.
    pub member: String,
    /// The member that orders appends, or `None` if there is none or it is unknown.
    pub leader: Option<String>,
    /// Whether this process is the leader.
    pub leads: bool,
    /// Whether the ledger accepts appends now.
    pub ready: bool,
    /// Why the ledger is not ready. The message is for operators, and contains no secrets.
    pub why_not: Option<String>,
}

impl LedgerStatus {
    /// Builds the status of a single-process ledger, which is ready unless `why_not` is set.
    #[must_use]
    pub fn alone(kind: &'static str, why_not: Option<String>) -> Self {
        Self {
            kind,
            member: String::new(),
            leader: None,
            leads: true,
            ready: why_not.is_none(),
            why_not,
        }
    }
}

/// One metric for `/metrics`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Measure {
    /// `gauge` or `counter`.
    pub kind: &'static str,
    /// The full metric name.
    pub name: &'static str,
    /// The help text.
    pub help: &'static str,
    /// The current value.
    pub value: u64,
}

/// Why records were not added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendRefused {
    /// Another writer appended first. Nothing was added.
    #[error("expected revision {expected}, but the ledger is at {found}")]
    Raced {
        /// The revision that the caller expected.
        expected: Revision,
        /// The ledger's actual revision.
        found: Revision,
    },
    /// The disk is full. Nothing was added, and appends work again once there is space.
    #[error("the disk is full")]
    Full,
    /// The records are too large for one append. Nothing was added.
    #[error("the records do not fit: {0}")]
    Unfit(String),
    /// The ledger's servers are unreachable or have no quorum. The records were not added and never will be. Appends
    /// work again when the servers are back.
    #[error("the ledger cannot be reached: {0}")]
    Unreachable(String),
    /// The records were sent, but the outcome is unknown. They may appear now, later or never. The next append shows
    /// whether they were stored.
    #[error("the ledger did not answer: {0}")]
    Unconfirmed(String),
    /// The disk failed. The records may or may not survive a restart, and all appends fail until the process restarts.
    #[error("the ledger failed: {0}")]
    Failed(String),
}

/// Why stored data could not be read, or a snapshot could not be saved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReadFailed(pub String);

impl ReadFailed {
    fn from_error(error: impl std::error::Error) -> Self {
        Self(error.to_string())
    }
}

/// Why the newest revision could not be confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the newest revision cannot be confirmed: {0}")]
pub struct ConfirmFailed(pub String);
