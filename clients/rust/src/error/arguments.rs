//! Refusals that the client makes itself, before it sends anything.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use felix_wire::Failure;
use felix_wire::error::{Code, NamedCode};
use felix_wire::extension::requests::Ask;
use felix_wire::publish::PublishTooLong;

use super::Refused;

impl Refused {
    /// A refusal that trying again cannot change.
    pub(crate) fn by_client(code: &str, message: impl Into<String>) -> Self {
        Self::from(Failure {
            code: Some(NamedCode::Unknown(code.into())),
            ..Failure::new(Code::InvalidRequest, message.into())
        })
    }

    /// The message names the argument.
    pub(crate) fn invalid_argument(message: impl Into<String>) -> Self {
        Self::by_client("invalid_argument", message)
    }

    /// Checks a due time as the client does before it schedules a record.
    ///
    /// # Errors
    /// If it is before the year 2000. Such a time is nearly always a delay, or seconds that were taken for milliseconds.
    pub fn check_due(due: SystemTime) -> Result<(), Self> {
        const YEAR_2000: Duration = Duration::from_secs(946_684_800);
        if due >= UNIX_EPOCH + YEAR_2000 {
            return Ok(());
        }
        Err(Self::invalid_argument(
            "the due time is before the year 2000; if it is a delay, add it to the current time",
        ))
    }
}

/// The refusal of a request that cannot be encoded. `bulk` names the argument that can fill a whole frame.
pub(crate) fn too_large(why: PublishTooLong, bulk: &str) -> Failure {
    let message = match why {
        PublishTooLong::Field { field, length } => {
            format!("{field} has {length} bytes, but at most 65535 can be sent")
        }
        PublishTooLong::Frame { length, limit } => format!(
            "with its {bulk}, the request has {length} bytes, but at most {limit} can be sent"
        ),
    };
    Failure::new(Code::LimitExceeded, message).with_reason("too_large")
}

/// The argument of a call that can fill a whole frame.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other calls have no such argument"
)]
pub(crate) const fn bulk_of(call: &Ask) -> &'static str {
    match call {
        Ask::CachePut(_) => "value",
        Ask::Commit(_) => "payload and state",
        Ask::ScheduleAdd(_)
        | Ask::RecurringAdd(_)
        | Ask::RawAppend(_)
        | Ask::TransactionAppend(_) => "payload",
        Ask::QueueAdd(_) => "data",
        Ask::QueueProgress(_) => "progress",
        _ => "arguments",
    }
}
