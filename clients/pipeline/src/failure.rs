//! Why a step failed, and whether to try it again.

use std::fmt::Display;

/// A failed step. The message never holds a record's contents.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} ({code})")]
pub struct Failure {
    /// The kind of failure, which decides whether the record is retried.
    pub class: Class,
    /// A stable error code.
    pub code: String,
    /// A description for people.
    pub message: String,
}

/// The kind of failure, which decides whether the record is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// The remote system is down or refuses every request, and nothing was written. The pipeline waits.
    Unavailable,
    /// The answer was lost, so the record may have been written.
    Unknown,
    /// This record failed and may succeed later. The attempt counts against `retry.attempts`.
    Transient,
    /// This record can never succeed.
    Rejected,
    /// The record was not sent, because an earlier record failed and their order must be kept.
    NotTried,
    /// The destination wants no more records. The pipeline halts, whatever `on_error` says.
    Gone,
}

impl Failure {
    /// A failure of any class.
    pub fn new(class: Class, code: &str, message: impl Display) -> Self {
        Self {
            class,
            code: code.to_owned(),
            message: message.to_string(),
        }
    }

    pub(crate) fn unavailable(code: &str, message: impl Display) -> Self {
        Self::new(Class::Unavailable, code, message)
    }

    pub(crate) fn rejected(code: &str, message: impl Display) -> Self {
        Self::new(Class::Rejected, code, message)
    }

    pub(crate) fn not_tried() -> Self {
        Self::new(Class::NotTried, "not_tried", "an earlier record failed")
    }

    /// Whether Kafka or Felix refused the record for its size.
    pub(crate) fn is_too_large(&self) -> bool {
        self.class == Class::Rejected
            && matches!(self.code.as_str(), "too_large" | "limit_exceeded")
    }

    /// Prefixes the message with the action that failed.
    pub(crate) fn during(mut self, what: impl Display) -> Self {
        self.message = format!("{what}: {}", self.message);
        self
    }
}

/// The result of a step.
pub type Outcome<T = ()> = Result<T, Failure>;
