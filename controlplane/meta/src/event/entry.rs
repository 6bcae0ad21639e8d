//! The ledger entries that carry events, and their format versions.

use felix_model::TimeMs;
use serde::{Deserialize, Serialize};

use super::Event;
use crate::audit::{Audit, By};
use crate::catalogue::Revision;

/// The newest entry format that this build reads and writes.
///
/// Version 2 added identity and audit, version 3 templates and rooms, and version 4 brokers.
pub const ENTRY_VERSION: u16 = 4;

/// The version of entries and snapshots that involve no broker. A stored snapshot is used only if its version matches.
pub(crate) const VERSION_WITHOUT_BROKERS: u16 = 3;

/// One entry of the ledger. The feed carries entries in the same format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The format version; see [`ENTRY_VERSION`].
    pub version: u16,
    /// The revision that this event creates.
    pub revision: Revision,
    /// When it was decided, by the control plane's clock. For display only.
    pub at_ms: TimeMs,
    /// The change.
    pub event: Event,
    /// The caller. Absent if the control plane acted on its own, and in entries sent to brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<By>,
    /// The audit row and its links. Absent in version 1 and in entries sent to brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Audit>,
    /// The audit log's first retention. Only a ledger's first entry has it, and not if an older release wrote that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit_retention_seconds: Option<u32>,
}

/// Why this build cannot read an entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryRefused {
    /// A newer build wrote it. Applying only the known parts could lose data.
    #[error(
        "the entry has format version {found}, but this build reads only up to {newest}: upgrade it first"
    )]
    TooNew {
        /// The entry's version.
        found: u16,
        /// The newest version that this build reads.
        newest: u16,
    },
    /// The JSON is not a valid entry.
    #[error("not an entry: {0}")]
    Malformed(String),
}

impl Entry {
    /// Creates an entry without an audit row. [`crate::Catalogue::entry`] creates one with a row.
    #[must_use]
    pub const fn new(revision: Revision, at_ms: TimeMs, event: Event) -> Self {
        Self {
            version: event.version(),
            revision,
            at_ms,
            event,
            by: None,
            audit: None,
            audit_retention_seconds: None,
        }
    }

    /// Returns the entry that is sent to nodes; see [`Event::for_nodes`].
    #[must_use]
    pub fn for_nodes(&self) -> Self {
        Self {
            version: self.version,
            ..Self::new(self.revision, self.at_ms, self.event.for_nodes())
        }
    }

    /// Checks an entry's format version, then parses it.
    ///
    /// # Errors
    /// [`EntryRefused`] if the entry is too new for this build or malformed.
    pub fn from_json(json: &serde_json::Value) -> Result<Self, EntryRefused> {
        let found = json.get("version").and_then(serde_json::Value::as_u64);
        if let Some(found) = found
            && found > u64::from(ENTRY_VERSION)
        {
            let found = u16::try_from(found).unwrap_or(u16::MAX);
            return Err(EntryRefused::TooNew {
                found,
                newest: ENTRY_VERSION,
            });
        }
        Self::deserialize(json).map_err(|error| EntryRefused::Malformed(error.to_string()))
    }
}

impl Event {
    const fn version(&self) -> u16 {
        let of_broker = matches!(
            self,
            Self::BrokerRegistered { .. }
                | Self::BrokerDown { .. }
                | Self::BrokerChanged { .. }
                | Self::PlacementChanged { .. }
                | Self::FeaturesEnabled { .. }
                | Self::LedgerRestored { .. }
                | Self::ClusterRestored
                | Self::SharesAwaited { .. }
        );
        if of_broker || !self.assigned().is_empty() {
            ENTRY_VERSION
        } else {
            VERSION_WITHOUT_BROKERS
        }
    }
}
