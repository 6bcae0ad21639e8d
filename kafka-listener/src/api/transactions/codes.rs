//! Maps the brokers' errors to the codes that transactional producers expect.
//!
//! Every transient failure becomes `COORDINATOR_LOAD_IN_PROGRESS`, the one code that all clients retry. It must never
//! become a fencing error or `INVALID_TXN_STATE`, because Flink would then drop the transaction's records.

use felix_client::CallFailed;
use felix_client::raw::transactions::TransactionError;

use crate::api::Head;
use crate::wire::api::Api;
use crate::wire::codes::{
    COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, INVALID_PRODUCER_EPOCH,
    INVALID_REQUEST, KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE, NOT_COORDINATOR,
    NOT_LEADER_OR_FOLLOWER, POLICY_VIOLATION, PRODUCER_FENCED, REQUEST_TIMED_OUT,
    THROTTLING_QUOTA_EXCEEDED, TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
};

const STALE_STAMP: i16 = TransactionError::StaleStamp.number();

/// Whether a call failed because the client lacks permission to use its transactional id.
pub(in crate::api) fn is_forbidden(failed: &CallFailed) -> bool {
    reason(failed) == Some(TransactionError::Forbidden)
}

fn reason(failed: &CallFailed) -> Option<TransactionError> {
    let CallFailed::Refused(refused) = failed else {
        return None;
    };
    TransactionError::from_word(refused.reason.as_deref()?)
}

/// The Kafka error code for a broker call that failed as a whole.
pub(super) fn of_failure(failed: &CallFailed) -> i16 {
    if is_forbidden(failed) {
        return TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
    }
    if matches!(failed, CallFailed::Protocol { .. }) {
        // The call could not be encoded, because a name in the request is too long.
        return INVALID_REQUEST;
    }
    match (reason(failed), failed.code()) {
        (Some(error), _) => of_reply(error.number()),
        // A retry can succeed once the client has logged in again, or the broker's catalogue has caught up.
        (None, "unauthenticated" | "revoked" | "not_found") => COORDINATOR_LOAD_IN_PROGRESS,
        (None, _) => of_reply(failed.raw_error().number()),
    }
}

/// The Kafka error code for the `error` field of a broker's reply.
pub(super) fn of_reply(error: i16) -> i16 {
    match error {
        LEADER_NOT_AVAILABLE
        | NOT_LEADER_OR_FOLLOWER
        | REQUEST_TIMED_OUT
        | COORDINATOR_NOT_AVAILABLE
        | NOT_COORDINATOR
        | KAFKA_STORAGE_ERROR
        | THROTTLING_QUOTA_EXCEEDED
        | STALE_STAMP => COORDINATOR_LOAD_IN_PROGRESS,
        // Kafka has no code for Felix's own errors, such as a limit.
        1000.. => POLICY_VIOLATION,
        _ => error,
    }
}

/// Replaces `PRODUCER_FENCED` with an older code in request versions that predate it.
pub(super) fn for_version(head: &Head, error: i16) -> i16 {
    let knows_fenced = match (head.api, head.version) {
        (Api::InitProducerId, version) => version >= 4,
        (Api::TxnOffsetCommit, _) => false,
        (_, version) => version >= 2,
    };
    if error == PRODUCER_FENCED && !knows_fenced {
        INVALID_PRODUCER_EPOCH
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_call_gets_the_code_that_clients_retry() {
        let (why, changes) = (String::new(), true);
        assert_eq!(of_failure(&CallFailed::NotSent { why: why.clone() }), 14);
        assert_eq!(of_failure(&CallFailed::Unanswered { why, changes }), 14);
    }

    #[test]
    fn no_client_sees_a_code_that_only_felix_has() {
        for error in TransactionError::ALL {
            assert!(of_reply(error.number()) < 1000, "{error:?}");
        }
    }
}
