//! The Kafka error codes that `raw` calls can return.

use crate::error::Code;
use crate::extension::Refused;

macro_rules! errors {
    ($( $(#[$meta:meta])* $number:literal $name:ident $word:literal, )*) => {
        /// An error of a `raw` call. Its number is Kafka's error code. When a whole call is refused, the error's name
        /// is the refusal's reason.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        pub enum RawError {
            $( $(#[$meta])* $name = $number, )*
        }

        impl RawError {
            /// Every error, in numeric order.
            pub const ALL: &[Self] = &[$( Self::$name, )*];

            /// The error's name, used as the reason of a refusal.
            pub const fn word(self) -> &'static str {
                match self {
                    $( Self::$name => $word, )*
                }
            }
        }
    };
}

errors! {
    /// The shard has no such offset.
    1 OffsetOutOfRange "offset_out_of_range",
    /// The batch is malformed or fails its checksum.
    2 CorruptMessage "corrupt_message",
    /// There is no such stream or shard.
    3 UnknownTopicOrPartition "unknown_topic_or_partition",
    /// No broker serves the shard at the moment.
    5 LeaderNotAvailable "leader_not_available",
    /// Another broker leads the shard.
    6 NotLeader "not_leader_or_follower",
    /// The request timed out, and may or may not have been applied.
    7 RequestTimedOut "request_timed_out",
    /// A batch or record is over the stream's limit.
    10 MessageTooLarge "message_too_large",
    /// The metadata of a committed position is too long.
    12 OffsetMetadataTooLarge "offset_metadata_too_large",
    /// The broker is still loading the groups.
    14 CoordinatorLoadInProgress "coordinator_load_in_progress",
    /// No broker serves the group at the moment.
    15 CoordinatorNotAvailable "coordinator_not_available",
    /// Another broker serves the group.
    16 NotCoordinator "not_coordinator",
    /// The member's generation is not the group's current one.
    22 IllegalGeneration "illegal_generation",
    /// The member has no protocol in common with the others.
    23 InconsistentGroupProtocol "inconsistent_group_protocol",
    /// The group id is invalid.
    24 InvalidGroupId "invalid_group_id",
    /// The group has no such member.
    25 UnknownMemberId "unknown_member_id",
    /// The session timeout is out of range.
    26 InvalidSessionTimeout "invalid_session_timeout",
    /// The group is rebalancing, so the member must join again.
    27 RebalanceInProgress "rebalance_in_progress",
    /// The caller lacks a permission on the stream.
    29 TopicAuthorizationFailed "topic_authorization_failed",
    /// The caller lacks a permission on the group.
    30 GroupAuthorizationFailed "group_authorization_failed",
    /// The caller lacks a permission on the cluster.
    31 ClusterAuthorizationFailed "cluster_authorization_failed",
    /// A record's timestamp is outside the allowed range.
    32 InvalidTimestamp "invalid_timestamp",
    /// The call is invalid.
    42 InvalidRequest "invalid_request",
    /// The stream's settings forbid the operation.
    44 PolicyViolation "policy_violation",
    /// The batch's sequence number is too high: an earlier batch from this producer is missing.
    45 OutOfOrderSequence "out_of_order_sequence_number",
    /// A producer with a newer epoch has taken over the producer id.
    47 InvalidProducerEpoch "invalid_producer_epoch",
    /// The current state of the transaction does not allow this batch.
    48 InvalidTxnState "invalid_txn_state",
    /// The disk failed; the outcome is unknown.
    56 StorageError "kafka_storage_error",
    /// The group has members.
    68 NonEmptyGroup "non_empty_group",
    /// There is no such group.
    69 GroupIdNotFound "group_id_not_found",
    /// The caller's generation is older than the shard's.
    74 FencedLeaderEpoch "fenced_leader_epoch",
    /// The caller's generation is newer than the shard's.
    75 UnknownLeaderEpoch "unknown_leader_epoch",
    /// The batch uses an unknown compression codec.
    76 UnsupportedCompression "unsupported_compression_type",
    /// The member must join again with the id that it was given.
    79 MemberIdRequired "member_id_required",
    /// The group is full.
    81 GroupMaxSizeReached "group_max_size_reached",
    /// Another member has taken over the instance id.
    82 FencedInstanceId "fenced_instance_id",
    /// A member of the group still subscribes to the stream.
    86 GroupSubscribedToTopic "group_subscribed_to_topic",
    /// A record or batch failed validation.
    87 InvalidRecord "invalid_record",
    /// A quota is used up.
    89 ThrottlingQuotaExceeded "throttling_quota_exceeded",
    /// No stream has this incarnation (Kafka's topic id).
    100 UnknownTopicId "unknown_topic_id",
    /// The epoch in the request is not the member's current one.
    110 FencedMemberEpoch "fenced_member_epoch",
    /// A member that has not left still uses the instance id.
    111 UnreleasedInstanceId "unreleased_instance_id",
    /// The broker has no such assignor.
    112 UnsupportedAssignor "unsupported_assignor",
    /// The epoch in the request is older than the member's current one.
    113 StaleMemberEpoch "stale_member_epoch",
}

impl RawError {
    /// The number in the Kafka protocol.
    pub const fn number(self) -> i16 {
        self as i16
    }

    /// The error with this number. `None` for 0 and for unknown numbers.
    pub fn from_number(number: i16) -> Option<Self> {
        let at = Self::ALL.binary_search_by_key(&number, |error| error.number());
        at.ok().and_then(|at| Self::ALL.get(at).copied())
    }

    /// Maps a refusal to a Kafka error. If the refusal's reason is the name of a Kafka error, that error is used;
    /// otherwise the refusal's code decides. If the batch may already be in the log, the error is never one that allows
    /// the producer to resend it as a new batch.
    pub fn of(refused: &Refused) -> Self {
        Self::of_code(refused.failure.code(), refused.failure.reason())
    }

    /// Like [`RawError::of`], given the refusal's code and reason.
    pub fn of_code(code: Option<Code>, reason: Option<&str>) -> Self {
        if let Some(error) = reason.and_then(Self::from_word) {
            return error;
        }
        match code {
            Some(Code::Unauthenticated | Code::Forbidden | Code::Revoked) => {
                Self::TopicAuthorizationFailed
            }
            Some(Code::NotFound) => Self::UnknownTopicOrPartition,
            Some(Code::InvalidRequest | Code::FeatureNotEnabled) => Self::InvalidRequest,
            Some(Code::ShardUnavailable | Code::Draining | Code::NotLeader) => Self::NotLeader,
            Some(Code::QuorumTimeout | Code::Unacknowledged) => Self::RequestTimedOut,
            Some(Code::Overloaded) => Self::ThrottlingQuotaExceeded,
            Some(Code::LimitExceeded) => Self::MessageTooLarge,
            Some(Code::StreamHasCommits) => Self::PolicyViolation,
            Some(
                Code::LeadershipLost
                | Code::Internal
                | Code::Storage
                | Code::StaleClaim
                | Code::StaleWidth,
            )
            | None => Self::StorageError,
        }
    }

    fn from_word(word: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|error| error.word() == word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Failure;

    #[test]
    fn every_error_is_found_by_its_number_and_by_its_name() {
        for &error in RawError::ALL {
            assert_eq!(RawError::from_number(error.number()), Some(error));
            let refused = Failure::new(Code::Internal, "m").with_reason(error.word());
            assert_eq!(RawError::of(&refused.into()), error);
        }
        assert_eq!(RawError::from_number(0), None);
    }

    #[test]
    fn a_refusal_with_an_unknown_reason_is_mapped_by_its_code() {
        for (code, error) in [
            (Code::NotLeader, RawError::NotLeader),
            (Code::NotFound, RawError::UnknownTopicOrPartition),
            (Code::Overloaded, RawError::ThrottlingQuotaExceeded),
            (Code::Internal, RawError::StorageError),
        ] {
            let refused = Failure::new(code, "m").with_reason("moving");
            assert_eq!(RawError::of(&refused.into()), error);
        }
    }
}
