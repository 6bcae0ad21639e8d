//! Maps the refusals of consumer groups to error codes.

use felix_engine::groups::{GroupRefused, SettleRefused, limits};
use felix_wire::error::{Code, Failure, Retry};

/// The error for a refused group request.
pub(crate) fn refused(why: GroupRefused) -> Failure {
    let message = why.to_string();
    let invalid = |message| Failure::new(Code::InvalidRequest, message);
    match why {
        GroupRefused::OutOfRange { .. } => invalid(message).with_reason("out_of_range"),
        GroupRefused::TooFarAhead { .. } => invalid(message).with_reason("too_far_ahead"),
        GroupRefused::Deleted => invalid(message).with_reason("group_deleted"),
        GroupRefused::BadPolicy(_) => invalid(message).with_reason("bad_retry_policy"),
        GroupRefused::BadSettings(_) => invalid(message).with_reason("bad_group_settings"),
        GroupRefused::NeverRuns => invalid(message).with_reason("bad_recurrence"),
        GroupRefused::NotOwner | GroupRefused::NotJobOwner => {
            Failure::new(Code::Forbidden, message).with_reason("not_owner")
        }
        GroupRefused::StaleAdd => invalid(message).with_reason("stale_add"),
        GroupRefused::IdOfJob => invalid(message).with_reason("id_of_job"),
        GroupRefused::QueueGroup => invalid(message).with_reason("queue_group"),
        GroupRefused::QueueFull { .. } => {
            Failure::new(Code::LimitExceeded, message).with_reason("queue_jobs")
        }
        GroupRefused::TooManyWaits { .. } => Failure::new(Code::Overloaded, message)
            .with_reason("waits")
            .with_retry_after_ms(1_000),
        GroupRefused::RunInProgress => Failure::new(Code::Overloaded, message)
            .with_reason("being_appended")
            .with_retry_after_ms(20),
        GroupRefused::Reserved => Failure::new(Code::Overloaded, message)
            .with_reason("reserved")
            .with_retry_after_ms(250),
        GroupRefused::TooMany { .. } | GroupRefused::JobsTooLarge => {
            invalid(message).with_reason("too_many")
        }
        GroupRefused::BeingAppended => invalid(message).with_reason("being_appended"),
        GroupRefused::TooManyCancelled { .. } => {
            Failure::new(Code::LimitExceeded, message).with_reason("cancelled_jobs")
        }
        GroupRefused::TooManyGroups { .. } => {
            Failure::new(Code::LimitExceeded, message).with_reason("groups")
        }
        GroupRefused::TooManySchedules { count, .. } => {
            let advice = if count < limits::SHELVED_MAX {
                "; at most 10,000 may recur"
            } else {
                "; cancel some, or use a stream with more shards"
            };
            Failure::new(Code::LimitExceeded, message + advice).with_reason("schedules")
        }
        GroupRefused::TooManyPolls { .. } => Failure::new(Code::Overloaded, message)
            .with_reason("polls")
            .with_retry_after_ms(1_000),
        GroupRefused::Unreadable { .. } => Failure::new(Code::Storage, message)
            .with_reason("unreadable")
            .with_retry(Retry::Retry),
        GroupRefused::StorageFull => Failure::new(Code::Overloaded, message)
            .with_reason("storage_full")
            .with_retry_after_ms(5_000),
        GroupRefused::OutcomeUnknown => {
            Failure::new(Code::Storage, message).with_retry(Retry::OutcomeUnknown)
        }
        GroupRefused::Closed => Failure::new(Code::ShardUnavailable, message)
            .with_reason("not_ready")
            .with_retry_after_ms(250),
    }
}

/// The error for a record that could not be settled.
pub(crate) fn unsettled(why: SettleRefused) -> Failure {
    let message = why.to_string();
    match why {
        SettleRefused::PastTail { .. } => {
            Failure::new(Code::InvalidRequest, message).with_reason("past_tail")
        }
        SettleRefused::NotHandedOut => {
            Failure::new(Code::StaleClaim, message).with_retry(Retry::Retry)
        }
        SettleRefused::Stale => Failure::new(Code::StaleClaim, message).with_retry(Retry::Fatal),
        SettleRefused::Finished => {
            Failure::new(Code::InvalidRequest, message).with_reason("finished")
        }
        SettleRefused::ZeroExtension => {
            Failure::new(Code::InvalidRequest, message).with_reason("zero_extension")
        }
        SettleRefused::TooScattered { .. } => {
            Failure::new(Code::LimitExceeded, message).with_reason("scattered_acks")
        }
        SettleRefused::TooManyLetters { .. } => {
            Failure::new(Code::LimitExceeded, message).with_reason("dead_letters")
        }
        SettleRefused::StorageFull => Failure::new(Code::Overloaded, message)
            .with_reason("storage_full")
            .with_retry_after_ms(5_000),
    }
}

/// The error for an answer that belongs to another kind of request.
pub(crate) fn mismatch() -> Failure {
    let message = "the group's answer does not match the request";
    Failure::new(Code::Internal, message)
}
