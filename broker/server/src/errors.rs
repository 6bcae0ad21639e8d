//! Maps the engine's errors to the error codes that clients receive.

use std::cmp::Ordering;

use felix_engine::cache::CacheRefused;
use felix_engine::{AppendRefused, CloseReason};
use felix_model::{Generation, Remedy, for_people};
use felix_wire::ack::Owner;
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::extension::Refused;
use felix_wire::extension::raw::RawError;
use felix_wire::extension::requests::{OUT_OF_TURN, SERIES_UNKNOWN};
use felix_wire::message::RefusedReason;

/// Why a publish failed.
#[derive(Clone, Debug)]
pub(crate) enum NotPublished {
    /// A failure with an error code.
    Failed(Failure),
    /// The log's state forbids the publish. The published Felix protocol reports this with a reason instead of an error
    /// code.
    Refused(RefusedReason, String),
}

impl From<Failure> for NotPublished {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl NotPublished {
    /// Converts this to an extension's refusal, which keeps the expected sequence, the shard's end or its leader.
    pub(crate) fn into_refused(self) -> Refused {
        let number = match &self {
            Self::Refused(RefusedReason::NotLeader { node_id, addr }, _) => {
                let owner = Owner {
                    node_id: node_id.clone(),
                    addr: addr.clone(),
                    generation: 0,
                };
                return Failure::not_leader(owner).into();
            }
            Self::Refused(RefusedReason::SequenceGap { expected }, _) => Some(*expected),
            Self::Refused(RefusedReason::OffsetMismatch { tail }, _) => Some(*tail),
            Self::Refused(..) | Self::Failed(_) => None,
        };
        Refused {
            number,
            ..self.into_failure().into()
        }
    }

    /// Converts to a coded failure, for replies that cannot carry a refusal reason.
    pub(crate) fn into_failure(self) -> Failure {
        match self {
            Self::Failed(failure) => failure,
            Self::Refused(reason, message) => {
                let word = match reason {
                    RefusedReason::UnknownProducer => "unknown_producer",
                    RefusedReason::SequenceExpired => "sequence_expired",
                    RefusedReason::SequenceReused => "sequence_reused",
                    RefusedReason::SequenceGap { .. } => "sequence_gap",
                    RefusedReason::OffsetMismatch { .. } => "offset_mismatch",
                    RefusedReason::NotLeader { .. } => "not_leader",
                };
                Failure::new(Code::InvalidRequest, message).with_reason(word)
            }
        }
    }
}

/// Converts a shard's refusal of an append into the error that the client receives.
pub(crate) fn not_appended(refused: AppendRefused) -> NotPublished {
    let message = refused.to_string();
    let reason = match refused {
        AppendRefused::OffsetMismatch { tail } => RefusedReason::OffsetMismatch { tail: tail.0 },
        AppendRefused::SequenceGap { expected } => RefusedReason::SequenceGap { expected },
        AppendRefused::SequenceExpired { .. } => RefusedReason::SequenceExpired,
        AppendRefused::SequenceReused { .. } => RefusedReason::SequenceReused,
        AppendRefused::UnknownProducer => RefusedReason::UnknownProducer,
        AppendRefused::KafkaSequence { .. } => {
            return Failure::new(Code::InvalidRequest, message)
                .with_reason(RawError::OutOfOrderSequence.word())
                .into();
        }
        AppendRefused::TransactionOpen => {
            return Failure::new(Code::InvalidRequest, message)
                .with_reason(RawError::InvalidTxnState.word())
                .into();
        }
        AppendRefused::ProducerFenced { .. } | AppendRefused::NoTransaction => {
            return Failure::new(Code::InvalidRequest, message)
                .with_reason(RawError::InvalidProducerEpoch.word())
                .into();
        }
        AppendRefused::Empty => return Failure::new(Code::InvalidRequest, message).into(),
        AppendRefused::TooLarge { .. } => {
            return Failure::new(Code::LimitExceeded, message)
                .with_reason("record_bytes")
                .into();
        }
        AppendRefused::Busy { .. } => {
            return Failure::new(Code::Overloaded, message)
                .with_reason("publish_queue_full")
                .with_retry_after_ms(50)
                .into();
        }
        AppendRefused::Blocked { .. } => {
            return Failure::new(Code::Overloaded, message)
                .with_reason("readers_behind")
                .with_retry_after_ms(500)
                .into();
        }
        AppendRefused::StorageFull => {
            let message = format!("{message}; {}", Remedy::MakeRoom);
            return Failure::new(Code::Overloaded, message)
                .with_reason("storage_full")
                .with_retry_after_ms(5_000)
                .into();
        }
        AppendRefused::Poisoned | AppendRefused::LateBegin => return not_ready(message).into(),
        AppendRefused::OutcomeUnknown => {
            return Failure::new(
                Code::Storage,
                "the shard's disk failed during the write, which may or may not be stored",
            )
            .with_retry(Retry::OutcomeUnknown)
            .into();
        }
        AppendRefused::Closed { reason } => return closed(reason).into(),
    };
    NotPublished::Refused(reason, for_people(message))
}

fn not_ready(message: String) -> Failure {
    Failure::new(Code::ShardUnavailable, message)
        .with_reason("not_ready")
        .with_retry_after_ms(250)
}

/// Like [`not_appended`], for requests whose replies cannot carry a refusal reason.
pub(crate) fn append_failure(refused: AppendRefused) -> Failure {
    match not_appended(refused) {
        NotPublished::Failed(failure) => failure,
        NotPublished::Refused(_, message) => Failure::new(Code::InvalidRequest, message),
    }
}

/// The error for a request to a closed shard.
pub(crate) fn closed(reason: CloseReason) -> Failure {
    match reason {
        CloseReason::Deleted => Failure::new(Code::NotFound, "the stream was deleted"),
        CloseReason::Moved => {
            Failure::new(Code::ShardUnavailable, "the shard is moving").with_reason("moving")
        }
        CloseReason::Stopping => not_ready("the broker is shutting down".into()),
        CloseReason::Reopening => not_ready("the shard is being recovered".into()),
    }
}

/// Converts a cache's refusal into the error that the client receives.
pub(crate) fn cache_refused(why: &CacheRefused) -> Failure {
    let message = why.to_string();
    let invalid = |reason: &str| Failure::new(Code::InvalidRequest, &*message).with_reason(reason);
    match why {
        CacheRefused::KeyLength { bytes: 0, .. } => invalid("key_empty"),
        CacheRefused::KeyLength { .. } => {
            Failure::new(Code::LimitExceeded, message).with_reason("key_bytes")
        }
        CacheRefused::TooLarge { .. } => {
            Failure::new(Code::LimitExceeded, message).with_reason("record_bytes")
        }
        CacheRefused::Overflow { .. } => invalid("overflow"),
        CacheRefused::IdLength { .. } => invalid("idempotency_key_bytes"),
        CacheRefused::IdReused { .. } => invalid("idempotency_key_reused"),
        CacheRefused::IdsFull { .. } => Failure::new(Code::Overloaded, message)
            .with_reason("idempotency_keys")
            .with_retry_after_ms(1_000),
        CacheRefused::Locked => Failure::new(Code::ShardUnavailable, message).with_reason("locked"),
        CacheRefused::OutOfTurn => {
            Failure::new(Code::ShardUnavailable, message).with_reason(OUT_OF_TURN)
        }
        CacheRefused::SeriesUnknown { .. } => {
            Failure::new(Code::Unacknowledged, message).with_reason(SERIES_UNKNOWN)
        }
        CacheRefused::Append(AppendRefused::Closed { reason }) => cache_closed(*reason),
        CacheRefused::Append(why) => append_failure(*why),
    }
}

/// Like [`closed`], for a cache shard.
pub(crate) fn cache_closed(reason: CloseReason) -> Failure {
    match reason {
        CloseReason::Deleted => Failure::new(Code::NotFound, "the cache was deleted"),
        CloseReason::Moved | CloseReason::Stopping | CloseReason::Reopening => closed(reason),
    }
}

/// The error for a read that hit damage or a failing disk. Retrying will not help.
pub(crate) fn unreadable_at(offset: felix_model::Offset) -> Failure {
    let message = format!(
        "the log cannot be read at offset {offset}; {}",
        Remedy::FindDamage
    );
    Failure::new(Code::Storage, message)
        .with_reason("unreadable")
        .with_retry(Retry::Fatal)
}

/// The error after a leader has waited `quorum_timeout_ms` for a majority and stepped down.
pub(crate) fn quorum_timeout() -> Failure {
    Failure::new(
        Code::QuorumTimeout,
        format!(
            "a majority of the shard's replicas did not confirm in time, so a write may or may not be applied; {}, and send reads and idempotent writes again",
            Remedy::ListBrokers
        ),
    )
}

/// The error for a request whose leader died or was replaced while it was in flight.
pub(crate) fn leadership_lost() -> Failure {
    Failure::new(
        Code::LeadershipLost,
        "the shard lost its leader before a majority confirmed the request, which may or may not be applied; an idempotent request can be sent again",
    )
}

/// Checks the generation that a Kafka client sent against the shard's current one.
pub(crate) fn check_generation(asked: Option<u64>, current: Generation) -> Result<(), RawError> {
    match asked.map(|asked| asked.cmp(&current.0.into())) {
        Some(Ordering::Less) => Err(RawError::FencedLeaderEpoch),
        Some(Ordering::Greater) => Err(RawError::UnknownLeaderEpoch),
        Some(Ordering::Equal) | None => Ok(()),
    }
}
