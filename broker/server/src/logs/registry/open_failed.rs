//! Defines the errors that explain why a shard is not served.

use std::fmt::Debug;

use felix_engine::CloseReason;
use felix_journal::{OpenRefused, ReadRefused};
use felix_model::ShardIndex;
use felix_wire::error::{Code, Failure, Retry};

use crate::errors::closed;
use crate::logs::cluster::NotServed;

/// Why a log could not be opened or replayed.
pub(crate) type RecoveryError = Box<dyn std::error::Error + Send + Sync>;

/// Why a shard is not served.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenFailed {
    #[error("the {0} was deleted")]
    Gone(&'static str),
    #[error("the broker is shutting down")]
    Stopping,
    #[error("the {0} is in memory, so it has no log")]
    InMemory(&'static str),
    #[error("shard {shard} of {name} is not served: {source}")]
    Recovery {
        name: String,
        shard: u32,
        source: RecoveryError,
    },
    #[error("opening the shard was interrupted")]
    Interrupted,
    #[error(transparent)]
    NotServed(#[from] NotServed),
}

impl OpenFailed {
    pub(in crate::logs) fn recovery(
        name: String,
        shard: ShardIndex,
        source: RecoveryError,
    ) -> Self {
        if let Some(why) = source.downcast_ref::<NotServed>() {
            return why.clone().into();
        }
        match source.downcast::<Self>() {
            Ok(failed) => *failed,
            Err(source) => Self::Recovery {
                name,
                shard: shard.0,
                source,
            },
        }
    }

    /// The error that stopped the recovery of the shard's log, if there was one.
    pub(in crate::logs) fn cause(&self) -> Option<String> {
        let Self::Recovery { source, .. } = self else {
            return None;
        };
        Some(source.to_string())
    }

    /// Whether the failure may be temporary, so that another attempt may succeed.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Self::Gone(_) | Self::Stopping | Self::InMemory(_) | Self::NotServed(_) => false,
            Self::Recovery { source, .. } => {
                !matches!(source.downcast_ref(), Some(OpenRefused::Damaged(_)))
            }
            Self::Interrupted => true,
        }
    }

    /// The error for a client.
    pub(crate) fn failure(&self) -> Failure {
        let unavailable = Failure::new(Code::ShardUnavailable, self.to_string());
        match self {
            Self::Gone(_) => Failure::new(Code::NotFound, self.to_string()),
            Self::Stopping => closed(CloseReason::Stopping),
            Self::NotServed(NotServed::Elsewhere(_, owner)) => Failure::not_leader(owner.clone()),
            Self::NotServed(why) => unavailable.with_reason(why.reason()),
            Self::InMemory(_) => unavailable.with_reason("no_storage"),
            Self::Recovery { .. } if !self.may_pass() => {
                unavailable.with_reason("corrupt").with_retry(Retry::Fatal)
            }
            // A replica repairs the damage as soon as a peer has an intact copy.
            Self::Recovery { source, .. }
                if matches!(source.downcast_ref(), Some(ReadRefused::Damaged(_))) =>
            {
                unavailable
                    .with_reason("corrupt")
                    .with_retry_after_ms(1_000)
            }
            Self::Recovery { .. } | Self::Interrupted => unavailable
                .with_reason("not_ready")
                .with_retry_after_ms(1_000),
        }
    }
}

impl From<OpenFailed> for Failure {
    fn from(failed: OpenFailed) -> Self {
        failed.failure()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_is_not_served_gives_its_reason_and_is_never_called_missing() {
        let not_served = |why| OpenFailed::NotServed(why).failure();
        for (failure, reason) in [
            (closed(CloseReason::Moved), "moving"),
            (closed(CloseReason::Reopening), "not_ready"),
            (OpenFailed::Stopping.failure(), "not_ready"),
            (OpenFailed::Interrupted.failure(), "not_ready"),
            (not_served(NotServed::TakingOver), "not_ready"),
            (not_served(NotServed::Unassigned), "not_assigned"),
            (not_served(NotServed::CutOff), "fenced"),
            (
                not_served(NotServed::LeaderDown("b1".into())),
                "owner_unavailable",
            ),
        ] {
            assert_eq!(failure.code(), Some(Code::ShardUnavailable), "{reason}");
            assert_eq!(failure.reason(), Some(reason));
        }
    }
}
