//! The client's errors, and whether a retry can help.
//!
//! Each operation has its own enum, and [`enum@Error`] holds any of them. All have `code()`, a stable string for
//! programs and exit codes, and `retry()`, a [`Retry`] for retry loops.

mod arguments;
mod locks;
mod queues;
mod readings;
mod transactions;

use std::fmt;
use std::time::Duration;

use felix_wire::Failure;

pub(crate) use self::arguments::{bulk_of, too_large};
pub use self::locks::LockFailed;
pub use self::queues::ResultFailed;
pub use self::readings::{CacheFailed, CommitFailed, SettleFailed};
pub use self::transactions::{BoundPassed, TransactionFailed};
use crate::config::BadConfig;
use crate::token::TokenFailed;

/// Whether a failed request may be retried. The names match the wire protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retry {
    /// Nothing was applied; try again.
    Retry,
    /// Nothing was applied; try again after this long.
    RetryAfter(Duration),
    /// Nothing was applied; another broker is responsible.
    Redirect,
    /// The request may have been applied, so a retry may apply it twice.
    OutcomeUnknown,
    /// Retrying the same request will not help.
    Fatal,
}

impl Retry {
    /// Whether the request can be retried without the risk of applying it twice.
    #[must_use]
    pub fn is_safe(self) -> bool {
        matches!(self, Self::Retry | Self::RetryAfter(_) | Self::Redirect)
    }
}

/// An error that a broker returned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}{}", CauseSuffix(reason.as_deref()))]
#[non_exhaustive]
pub struct Refused {
    /// The protocol's error code, for example `not_found`. Unknown codes are passed through.
    pub code: String,
    /// A human-readable explanation. Do not parse it.
    pub message: String,
    /// The retry class from the broker, or else the default for the code.
    pub retry: Retry,
    /// A more specific cause, for example `moving` for `shard_unavailable`.
    pub reason: Option<String>,
    /// The current version for `version_mismatch`, the next offset for `offset_mismatch`, or the expected sequence
    /// number for `out_of_order_sequence_number`.
    pub number: Option<u64>,
}

impl From<felix_wire::extension::Refused> for Refused {
    fn from(refused: felix_wire::extension::Refused) -> Self {
        Self {
            number: refused.number,
            ..refused.failure.into()
        }
    }
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        let retry = match failure.retry() {
            felix_wire::Retry::Retry => Retry::Retry,
            felix_wire::Retry::RetryAfter => {
                Retry::RetryAfter(Duration::from_millis(failure.retry_after_ms().unwrap_or(0)))
            }
            felix_wire::Retry::Redirect => Retry::Redirect,
            felix_wire::Retry::OutcomeUnknown => Retry::OutcomeUnknown,
            felix_wire::Retry::Fatal => Retry::Fatal,
        };
        let code = failure
            .code
            .as_ref()
            .map_or("uncoded", |code| code.name())
            .to_owned();
        let reason = failure.reason().map(ToOwned::to_owned);
        Self {
            code,
            retry,
            reason,
            message: failure.message,
            number: None,
        }
    }
}

struct CauseSuffix<'a>(Option<&'a str>);

impl fmt::Display for CauseSuffix<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |reason| write!(f, " ({reason})"))
    }
}

/// A failed attempt to connect to one broker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{broker}: {why}")]
#[non_exhaustive]
pub struct Attempt {
    /// The address as it was configured or learned.
    pub broker: String,
    /// A human-readable explanation.
    pub why: String,
    /// Set if the broker rejected the client's certificate.
    pub certificate: Option<CertificateRefused>,
    /// Whether the address gave no answer at all, as when its machine is off or a firewall drops packets.
    pub is_silent: bool,
    /// The broker's cause, such as `quota_exceeded`, if it answered and refused the connection.
    pub reason: Option<String>,
}

/// Why a broker rejected the client's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CertificateRefused {
    /// The broker requires a certificate, and the client presented none.
    #[error("requires a client certificate, but this client has none")]
    Missing,
    /// The broker does not accept the certificate that the client presented.
    #[error("rejected this client's certificate: {0}")]
    Unfit(&'static str),
}

/// Why there is no connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectFailed {
    /// The configuration cannot work.
    #[error(transparent)]
    Config(#[from] BadConfig),
    /// Every broker was unreachable or shutting down.
    #[error("no broker answered ({})", List(attempts))]
    NoBroker {
        /// The attempts, in the order in which they failed.
        attempts: Vec<Attempt>,
    },
    /// A broker rejected the client's certificate or required one, and no other broker accepted the client.
    #[error(
        "broker {broker} {why}; present one that was signed by an authority the broker trusts (its tls_client_ca)"
    )]
    Certificate {
        /// The address as it was configured or learned.
        broker: String,
        /// The broker's reason.
        why: CertificateRefused,
    },
    /// A broker refused the token.
    #[error("the token was refused: {0}")]
    Refused(Refused),
    /// The token source could not supply a token.
    #[error(transparent)]
    Token(#[from] TokenFailed),
    /// [`close`](crate::Client::close) was called.
    #[error("the client is closed")]
    Closed,
}

struct List<'a>(&'a [Attempt]);

impl fmt::Display for List<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, attempt) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            write!(f, "{comma}{attempt}")?;
        }
        Ok(())
    }
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallFailed {
    /// The client could not connect, so the request was not sent.
    #[error(transparent)]
    Connect(#[from] ConnectFailed),
    /// The connection was lost before anything was sent.
    #[error("not sent: {why}")]
    NotSent {
        /// A human-readable explanation.
        why: String,
    },
    /// The broker refused the request.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The request was sent, but the connection was lost or timed out before the answer came.
    #[error("sent, but the answer never came: {why}")]
    Unanswered {
        /// A human-readable explanation.
        why: String,
        /// Whether the request is a write. A request that changes nothing is safe to send again.
        changes: bool,
    },
    /// The broker lacks a feature that the request needs. Nothing was sent.
    #[error("this broker does not support {feature}")]
    Unsupported {
        /// The feature's or extension's name in the protocol.
        feature: &'static str,
    },
    /// The broker sent an answer that the protocol does not allow for this request.
    #[error("the broker broke the protocol: {what}")]
    Protocol {
        /// A human-readable explanation.
        what: String,
    },
}

/// Why a publish was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishFailed {
    /// The batch is larger than a frame can carry. Nothing was sent.
    #[error(
        "with its payloads and headers, the publish is {bytes} bytes, but a frame holds at most {limit}"
    )]
    TooLarge {
        /// Bytes of the whole frame.
        bytes: usize,
        /// Largest frame the protocol allows.
        limit: usize,
    },
    /// A name, key or header cannot be encoded. Nothing was sent.
    #[error("{what} cannot be sent: {why}")]
    Malformed {
        /// The invalid part.
        what: &'static str,
        /// A human-readable explanation.
        why: String,
    },
    /// The shard's next offset is not the one that a conditional publish expected. Nothing was appended.
    #[error("offset mismatch: the shard's next offset is {next}, not {expected}")]
    OffsetMismatch {
        /// The shard's next offset (exclusive end) at that moment.
        next: u64,
        /// The offset that was expected.
        expected: u64,
    },
    /// The idempotent producer lost its place in the sequence and cannot continue. Acknowledged batches stay in the
    /// log.
    #[error("the idempotent producer ended: {why}")]
    ProducerEnded {
        /// A human-readable explanation.
        why: String,
    },
    /// A failure that any request can have.
    #[error(transparent)]
    Call(#[from] CallFailed),
}

/// Why a read could not start or continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadFailed {
    /// The offset is older than the oldest retained record.
    #[error("offset {requested} is gone; the oldest retained is {oldest}")]
    TooOld {
        /// The offset that was asked for.
        requested: u64,
        /// The first offset that can be read.
        oldest: u64,
    },
    /// The offset is past the end of the log.
    #[error("offset {requested} does not exist yet; the next is {next}")]
    InFuture {
        /// The offset that was asked for.
        requested: u64,
        /// The offset the next record will get.
        next: u64,
    },
    /// The log was truncated or recreated, so the position is no longer valid. Returned only with
    /// [`stop_on_reset`](crate::Subscribe::stop_on_reset).
    #[error("the log was {cause}, so offset {from} is no longer valid; resume at offset {at}")]
    Reset {
        /// Whether the log was truncated or recreated.
        cause: crate::ResetCause,
        /// The offset that was asked for.
        from: u64,
        /// The first offset at which the log no longer matches the records that were read.
        at: u64,
    },
    /// The broker ended a running subscription.
    #[error("the subscription was ended: {0}")]
    Ended(Refused),
    /// A failure that any request can have.
    #[error(transparent)]
    Call(#[from] CallFailed),
}

/// Any error of this crate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Connecting failed.
    #[error(transparent)]
    Connect(#[from] ConnectFailed),
    /// Publishing failed.
    #[error(transparent)]
    Publish(#[from] PublishFailed),
    /// Subscribing or reading failed.
    #[error(transparent)]
    Read(#[from] ReadFailed),
    /// A cache or counter operation failed.
    #[error(transparent)]
    Cache(#[from] CacheFailed),
    /// A commit failed.
    #[error(transparent)]
    Commit(#[from] CommitFailed),
    /// Settling a consumer group's record failed.
    #[error(transparent)]
    Settle(#[from] SettleFailed),
    /// Any other request failed.
    #[error(transparent)]
    Call(#[from] CallFailed),
    /// A transaction did not commit.
    #[error(transparent)]
    Transaction(#[from] TransactionFailed),
    /// A lock was not taken, or was lost.
    #[error(transparent)]
    Lock(#[from] LockFailed),
    /// A job has no result.
    #[error(transparent)]
    JobResult(#[from] ResultFailed),
}

impl ConnectFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Config(_) => "invalid_config",
            Self::NoBroker { .. } => "unreachable",
            Self::Certificate { why, .. } => match why {
                CertificateRefused::Missing => "certificate_required",
                CertificateRefused::Unfit(_) => "certificate_refused",
            },
            Self::Refused(refused) => &refused.code,
            Self::Token(_) => "no_token",
            Self::Closed => "closed",
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::NoBroker { .. } => Retry::Retry,
            Self::Refused(refused) => refused.retry,
            Self::Certificate { .. } | Self::Config(_) | Self::Token(_) | Self::Closed => {
                Retry::Fatal
            }
        }
    }

    /// The error to report when none of these brokers accepted the client.
    pub(crate) fn from_attempts(attempts: Vec<Attempt>) -> Self {
        let about_certificate = attempts
            .iter()
            .find_map(|attempt| Some((attempt.broker.clone(), attempt.certificate?)));
        match about_certificate {
            Some((broker, why)) => Self::Certificate { broker, why },
            None => Self::NoBroker { attempts },
        }
    }

    /// Whether the failure may clear up by itself: a broker may come back, or a certificate may be renewed on disk.
    pub(crate) const fn is_transient(&self) -> bool {
        matches!(self, Self::NoBroker { .. } | Self::Certificate { .. })
    }
}

impl CallFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Connect(failed) => failed.code(),
            Self::NotSent { .. } => "not_sent",
            Self::Refused(refused) => &refused.code,
            Self::Unanswered { .. } => "unanswered",
            Self::Unsupported { .. } => "unsupported",
            Self::Protocol { .. } => "protocol",
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Connect(failed) => failed.retry(),
            Self::Refused(refused) => refused.retry,
            Self::Unanswered { changes: true, .. } => Retry::OutcomeUnknown,
            Self::NotSent { .. } | Self::Unanswered { changes: false, .. } => Retry::Retry,
            Self::Unsupported { .. } | Self::Protocol { .. } => Retry::Fatal,
        }
    }
}

impl PublishFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::TooLarge { .. } => "too_large",
            Self::Malformed { .. } => "malformed",
            Self::OffsetMismatch { .. } => "offset_mismatch",
            Self::ProducerEnded { .. } => "producer_ended",
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Call(failed) => failed.retry(),
            Self::ProducerEnded { .. } => Retry::OutcomeUnknown,
            Self::TooLarge { .. } | Self::Malformed { .. } | Self::OffsetMismatch { .. } => {
                Retry::Fatal
            }
        }
    }
}

impl ReadFailed {
    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::TooOld { .. } => "too_old",
            Self::InFuture { .. } => "in_future",
            Self::Reset { .. } => "log_reset",
            Self::Ended(refused) => &refused.code,
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::TooOld { .. } | Self::InFuture { .. } | Self::Reset { .. } => Retry::Fatal,
            Self::Ended(refused) => refused.retry,
            Self::Call(failed) => failed.retry(),
        }
    }
}

impl Error {
    /// The broker's more specific cause, for example `quota_exceeded` for the code `overloaded`.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match (self, self.call_failed(), self.connect_failed()) {
            (Self::Read(ReadFailed::Ended(refused)), ..)
            | (_, Some(CallFailed::Refused(refused)), _)
            | (.., Some(ConnectFailed::Refused(refused))) => refused.reason.as_deref(),
            _ => None,
        }
    }

    /// The failed attempts to connect, if the code is `unreachable`.
    #[must_use]
    pub fn attempts(&self) -> &[Attempt] {
        match self.connect_failed() {
            Some(ConnectFailed::NoBroker { attempts }) => attempts,
            _ => &[],
        }
    }

    fn connect_failed(&self) -> Option<&ConnectFailed> {
        match (self, self.call_failed()) {
            (Self::Connect(failed), _) | (_, Some(CallFailed::Connect(failed))) => Some(failed),
            _ => None,
        }
    }

    fn call_failed(&self) -> Option<&CallFailed> {
        match self {
            Self::Call(failed)
            | Self::Publish(PublishFailed::Call(failed))
            | Self::Read(ReadFailed::Call(failed))
            | Self::Cache(CacheFailed::Call(failed))
            | Self::Commit(CommitFailed::Call(failed))
            | Self::Settle(SettleFailed::Call(failed))
            | Self::Lock(LockFailed::Call(failed))
            | Self::JobResult(ResultFailed::Call(failed))
            | Self::Transaction(TransactionFailed::Call(failed)) => Some(failed),
            Self::Connect(_)
            | Self::Publish(_)
            | Self::Read(_)
            | Self::Cache(_)
            | Self::Commit(_)
            | Self::Settle(_)
            | Self::Lock(_)
            | Self::JobResult(_)
            | Self::Transaction(_) => None,
        }
    }

    /// The stable error code, from the broker or from this client.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Connect(failed) => failed.code(),
            Self::Publish(failed) => failed.code(),
            Self::Read(failed) => failed.code(),
            Self::Cache(failed) => failed.code(),
            Self::Commit(failed) => failed.code(),
            Self::Settle(failed) => failed.code(),
            Self::Transaction(failed) => failed.code(),
            Self::Lock(failed) => failed.code(),
            Self::JobResult(failed) => failed.code(),
            Self::Call(failed) => failed.code(),
        }
    }

    /// Whether trying again can help.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Connect(failed) => failed.retry(),
            Self::Publish(failed) => failed.retry(),
            Self::Read(failed) => failed.retry(),
            Self::Cache(failed) => failed.retry(),
            Self::Commit(failed) => failed.retry(),
            Self::Settle(failed) => failed.retry(),
            Self::Transaction(failed) => failed.retry(),
            Self::Lock(failed) => failed.retry(),
            Self::JobResult(failed) => failed.retry(),
            Self::Call(failed) => failed.retry(),
        }
    }
}

macro_rules! through_call {
    ($($outer:ident),*) => {$(
        impl From<ConnectFailed> for $outer {
            fn from(failed: ConnectFailed) -> Self {
                Self::Call(CallFailed::Connect(failed))
            }
        }
        impl From<Refused> for $outer {
            fn from(refused: Refused) -> Self {
                Self::Call(CallFailed::Refused(refused))
            }
        }
    )*};
}
through_call!(PublishFailed, ReadFailed);

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(retry: Retry) -> Refused {
        Refused {
            code: "overloaded".to_owned(),
            message: "queue full".to_owned(),
            retry,
            reason: Some("publish_queue_full".to_owned()),
            number: None,
        }
    }

    #[test]
    fn a_refusal_keeps_its_code_and_class_through_every_layer() {
        let after = Retry::RetryAfter(Duration::from_millis(50));
        let error = Error::from(PublishFailed::from(refused(after)));
        assert_eq!(error.code(), "overloaded");
        assert_eq!(error.reason(), Some("publish_queue_full"));
        assert_eq!(error.retry(), after);
        assert_eq!(
            error.to_string(),
            "overloaded: queue full (publish_queue_full)"
        );
    }

    #[test]
    fn a_lost_answer_is_an_unknown_outcome_only_for_requests_that_change_something() {
        let lost = |changes| CallFailed::Unanswered {
            why: "lost".to_owned(),
            changes,
        };
        assert_eq!(lost(true).retry(), Retry::OutcomeUnknown);
        assert_eq!(lost(false).retry(), Retry::Retry);
        assert!(!lost(true).retry().is_safe());
    }

    #[test]
    fn every_broker_that_was_tried_is_named() {
        let attempt = |broker: &str| Attempt {
            broker: broker.to_owned(),
            why: "timed out".to_owned(),
            certificate: None,
            is_silent: false,
            reason: None,
        };
        let failed = ConnectFailed::NoBroker {
            attempts: vec![attempt("a:1"), attempt("b:2")],
        };
        assert_eq!(
            failed.to_string(),
            "no broker answered (a:1: timed out, b:2: timed out)"
        );
    }

    #[test]
    fn a_rejected_certificate_and_an_unreachable_broker_have_different_codes() {
        let attempt = |certificate| Attempt {
            broker: "a:1".to_owned(),
            why: "lost".to_owned(),
            certificate,
            is_silent: false,
            reason: None,
        };
        let away = ConnectFailed::from_attempts(vec![attempt(None)]);
        assert_eq!((away.code(), away.retry()), ("unreachable", Retry::Retry));
        let wanted = [attempt(None), attempt(Some(CertificateRefused::Missing))];
        let wanted = ConnectFailed::from_attempts(wanted.into());
        assert_eq!(
            (wanted.code(), wanted.retry()),
            ("certificate_required", Retry::Fatal)
        );
        let expired = CertificateRefused::Unfit("it has expired");
        let refused = ConnectFailed::from_attempts(vec![attempt(Some(expired))]);
        assert_eq!(refused.code(), "certificate_refused");
        assert!(refused.to_string().contains("tls_client_ca"), "{refused}");
    }
}
