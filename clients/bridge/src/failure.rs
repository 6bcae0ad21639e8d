//! Converts errors for Python and Node.js, and sorts them into the kinds that become exception classes.

use felix_client::{
    CacheFailed, CallFailed, CommitFailed, ConnectFailed, Error, LockFailed, PublishFailed,
    ReadFailed, Refused, ResultFailed, Retry, SettleFailed, TransactionFailed,
};

use crate::value::{Value, fields};

pub(crate) type Outcome<T = Value> = Result<T, Failure>;

/// Why a call failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    kind: &'static str,
    code: String,
    message: String,
    retry: Retry,
    detail: Vec<(&'static str, Value)>,
}

impl Failure {
    /// A failure that trying again cannot fix.
    pub(crate) fn new(kind: &'static str, code: &str, message: impl Into<String>) -> Self {
        Self {
            kind,
            code: code.to_owned(),
            message: message.into(),
            retry: Retry::Fatal,
            detail: Vec::new(),
        }
    }

    pub(crate) fn with_retry(self, retry: Retry) -> Self {
        Self { retry, ..self }
    }

    pub(crate) fn wrong_type(message: String) -> Self {
        Self::new("type", "invalid_argument", message)
    }

    pub(crate) fn wrong_value(message: String) -> Self {
        Self::new("value", "invalid_argument", message)
    }

    pub(crate) fn with_message(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// Says which item of a list was wrong.
    pub(crate) fn within(self, list: &str, index: usize) -> Self {
        let message = format!("{list}[{index}]: {}", self.message);
        self.with_message(message)
    }

    pub(crate) fn closed() -> Self {
        Self::new("closed", "closed", "the client is closed")
    }

    pub(crate) fn forked() -> Self {
        let message = "this object was made before the process forked, and belongs to the parent; make it again in \
                       the child (with gunicorn --preload: on first use, or in the hook post_worker_init)";
        Self::new("forked", "forked", message)
    }

    pub(crate) fn unknown_call(name: &str) -> Self {
        Self::wrong_value(format!("there is no call {name:?} on this object"))
    }
}

impl<E: Into<Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error: Error = error.into();
        Self {
            kind: kind(&error),
            code: error.code().to_owned(),
            message: error.to_string(),
            retry: error.retry(),
            detail: detail(&error),
        }
    }
}

impl From<Failure> for Value {
    fn from(failure: Failure) -> Self {
        let retry = match failure.retry {
            Retry::Retry => "retry",
            Retry::RetryAfter(_) => "retry_after",
            Retry::Redirect => "redirect",
            Retry::OutcomeUnknown => "outcome_unknown",
            Retry::Fatal | _ => "fatal",
        };
        let detail = failure.detail.into_iter();
        let detail = Self::Map(detail.map(|(name, value)| (name.into(), value)).collect());
        fields! { kind: failure.kind, code: failure.code, message: failure.message, retry: retry, detail: detail }
    }
}

fn kind(error: &Error) -> &'static str {
    match error.code() {
        _ if error.retry() == Retry::OutcomeUnknown => "outcome_unknown",
        "invalid_config" | "invalid_argument" => "value",
        "out_of_bounds" => "out_of_bounds",
        "lock_busy" => "lock_busy",
        "lock_lost" => "lock_lost",
        "job_dead" | "job_cancelled" | "job_expired" | "job_unknown" | "result_missing"
        | "result_unusable" => "job_failed",
        "closed" => "closed",
        "unauthenticated" | "forbidden" | "revoked" | "no_token" => "auth",
        "not_found" => "not_found",
        "too_old" | "in_future" | "log_reset" => "cursor",
        "shard_unavailable" | "not_leader" => "shard_unavailable",
        "overloaded" => "overloaded",
        "already_exists"
        | "version_mismatch"
        | "offset_mismatch"
        | "transaction_conflict"
        | "condition_failed" => "conflict",
        "unreachable"
        | "not_sent"
        | "unanswered"
        | "draining"
        | "certificate_required"
        | "certificate_refused" => "connection",
        _ => "other",
    }
}

fn detail(error: &Error) -> Vec<(&'static str, Value)> {
    let mut detail = Vec::new();
    if let Some(reason) = refusal(error).and_then(|refused| refused.reason.clone()) {
        detail.push(("reason", reason.into()));
    }
    if let Retry::RetryAfter(pause) = error.retry() {
        let millis = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
        detail.push(("retry_after_ms", Value::int(millis)));
    }
    if let Error::Cache(CacheFailed::VersionMismatch { current_version })
    | Error::Commit(CommitFailed::VersionMismatch {
        current_version, ..
    }) = error
    {
        detail.push(("current_version", (*current_version).into()));
    }
    if let Error::Publish(PublishFailed::OffsetMismatch { next, .. })
    | Error::Commit(CommitFailed::OffsetMismatch { next })
    | Error::Read(ReadFailed::InFuture { next, .. }) = error
    {
        detail.push(("next_offset", (*next).into()));
    }
    if let Error::Transaction(TransactionFailed::OutOfBounds(passed)) = error {
        detail.push(("cache", passed.cache.as_str().into()));
        detail.push(("key", passed.key.as_str().into()));
    }
    if let Error::Read(ReadFailed::TooOld { oldest, .. }) = error {
        detail.push(("oldest", (*oldest).into()));
    }
    detail
}

fn refusal(error: &Error) -> Option<&Refused> {
    if let Error::Connect(ConnectFailed::Refused(refused))
    | Error::Read(
        ReadFailed::Ended(refused) | ReadFailed::Call(CallFailed::Refused(refused)),
    )
    | Error::Call(CallFailed::Refused(refused))
    | Error::Lock(LockFailed::Call(CallFailed::Refused(refused)))
    | Error::JobResult(ResultFailed::Call(CallFailed::Refused(refused)))
    | Error::Publish(PublishFailed::Call(CallFailed::Refused(refused)))
    | Error::Cache(CacheFailed::Call(CallFailed::Refused(refused)))
    | Error::Commit(CommitFailed::Call(CallFailed::Refused(refused)))
    | Error::Transaction(TransactionFailed::Call(CallFailed::Refused(refused)))
    | Error::Settle(SettleFailed::Call(CallFailed::Refused(refused))) = error
    {
        return Some(refused);
    }
    None
}
