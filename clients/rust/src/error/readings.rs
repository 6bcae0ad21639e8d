//! The errors of caches, commits and consumer groups.

use std::fmt;

use super::{CallFailed, Retry};

/// Why a cache or counter operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CacheFailed {
    /// The condition did not hold. Nothing was changed.
    #[error("{}", Mismatch(*current_version))]
    VersionMismatch {
        /// The version the key has; `None` if the key does not exist.
        current_version: Option<u64>,
    },
    /// A failure that any request can have.
    #[error(transparent)]
    Call(CallFailed),
}

/// Why a commit failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CommitFailed {
    /// A key of the entity does not have the expected version. Nothing was written.
    #[error("{message}")]
    VersionMismatch {
        /// The version the key has; `None` if the key does not exist.
        current_version: Option<u64>,
        /// A human-readable explanation that names the key.
        message: String,
    },
    /// The shard's next offset is not the expected one. Nothing was written.
    #[error("offset mismatch: the shard's next offset is {next}")]
    OffsetMismatch {
        /// The shard's next offset (exclusive end) at that moment.
        next: u64,
    },
    /// A failure that any request can have.
    #[error(transparent)]
    Call(CallFailed),
}

/// Why acknowledging, rejecting or otherwise settling a record failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettleFailed {
    /// The claim lapsed, or the record was settled or given to another worker. The record may be delivered again. If
    /// the claim has lapsed and the consumer no longer holds the shard, the client returns this error without asking
    /// the broker.
    #[error("the claim on record {offset} (delivery {attempts}) is no longer valid ({code})")]
    Stale {
        /// The record's offset.
        offset: u64,
        /// The delivery attempt that held the claim.
        attempts: u32,
        /// The broker's code, for example `stale_claim`.
        code: String,
    },
    /// A failure that any request can have.
    #[error(transparent)]
    Call(#[from] CallFailed),
}

struct Mismatch(Option<u64>);

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(version) => write!(
                f,
                "version mismatch: the key's current version is {version}"
            ),
            None => write!(f, "version mismatch: the key does not exist"),
        }
    }
}

impl CacheFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::VersionMismatch { .. } => "version_mismatch",
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::VersionMismatch { .. } => Retry::Fatal,
            Self::Call(failed) => failed.retry(),
        }
    }
}

impl From<CallFailed> for CacheFailed {
    fn from(failed: CallFailed) -> Self {
        if let CallFailed::Refused(refused) = &failed
            && refused.reason.as_deref() == Some(felix_wire::extension::VERSION_MISMATCH)
        {
            let current_version = refused.number;
            return Self::VersionMismatch { current_version };
        }
        Self::Call(failed)
    }
}

impl CommitFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::VersionMismatch { .. } => "version_mismatch",
            Self::OffsetMismatch { .. } => "offset_mismatch",
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::VersionMismatch { .. } | Self::OffsetMismatch { .. } => Retry::Fatal,
            Self::Call(failed) => failed.retry(),
        }
    }
}

impl From<CallFailed> for CommitFailed {
    fn from(failed: CallFailed) -> Self {
        let CallFailed::Refused(refused) = failed else {
            return Self::Call(failed);
        };
        match (refused.reason.as_deref(), refused.number) {
            (Some(felix_wire::extension::VERSION_MISMATCH), current_version) => {
                Self::VersionMismatch {
                    current_version,
                    message: refused.message,
                }
            }
            (Some(felix_wire::extension::OFFSET_MISMATCH), Some(next)) => {
                Self::OffsetMismatch { next }
            }
            _ => Self::Call(CallFailed::Refused(refused)),
        }
    }
}

impl SettleFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Stale { code, .. } => code,
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Stale { .. } => Retry::Fatal,
            Self::Call(failed) => failed.retry(),
        }
    }
}
