//! Error codes and retry classes that programs can act on.

use std::fmt;

use felix_model::for_people;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ack::Owner;

/// Why a request was refused or failed. A code never changes its meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum Code {
    /// The client has not authenticated yet, or its token is invalid or has expired.
    Unauthenticated = 1,
    /// The principal lacks the permission, or names another tenant.
    Forbidden = 2,
    /// No such tenant, namespace, stream or cache.
    NotFound = 3,
    /// The request is malformed, or asks for something impossible.
    InvalidRequest = 4,
    /// No broker serves the shard at the moment.
    ShardUnavailable = 5,
    /// Another broker leads the shard.
    NotLeader = 6,
    /// A majority of the replicas did not confirm the write in time.
    QuorumTimeout = 7,
    /// The leader changed after the write.
    LeadershipLost = 8,
    /// The broker stopped waiting for the outcome.
    Unacknowledged = 9,
    /// A queue, quota or disk is full.
    Overloaded = 10,
    /// The request exceeds a configured limit.
    LimitExceeded = 11,
    /// The broker is shutting down. It also answers `auth` with this code.
    Draining = 12,
    /// A bug in the broker.
    Internal = 13,
    /// The disk failed.
    Storage = 14,
    /// The broker does not recognise the consumer's claim on this record.
    StaleClaim = 15,
    /// The token or its principal was revoked.
    Revoked = 16,
    /// The client routed a keyed publish with a shard count that differs from the stream's.
    StaleWidth = 17,
    /// The cluster has not enabled the requested feature.
    FeatureNotEnabled = 18,
    /// The stream cannot be trimmed, because it holds atomic commits that trimming would break.
    StreamHasCommits = 19,
}

impl Code {
    /// Every code, in numeric order.
    pub const ALL: [Self; 19] = [
        Self::Unauthenticated,
        Self::Forbidden,
        Self::NotFound,
        Self::InvalidRequest,
        Self::ShardUnavailable,
        Self::NotLeader,
        Self::QuorumTimeout,
        Self::LeadershipLost,
        Self::Unacknowledged,
        Self::Overloaded,
        Self::LimitExceeded,
        Self::Draining,
        Self::Internal,
        Self::Storage,
        Self::StaleClaim,
        Self::Revoked,
        Self::StaleWidth,
        Self::FeatureNotEnabled,
        Self::StreamHasCommits,
    ];

    /// The code's number in binary answers.
    pub const fn number(self) -> u16 {
        self as u16
    }

    /// Looks up a code by its number. Returns `None` if this library does not know the number.
    pub fn from_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.number() == number)
    }

    /// The code's name in JSON answers.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unauthenticated => "unauthenticated",
            Self::Forbidden => "forbidden",
            Self::NotFound => "not_found",
            Self::InvalidRequest => "invalid_request",
            Self::ShardUnavailable => "shard_unavailable",
            Self::NotLeader => "not_leader",
            Self::QuorumTimeout => "quorum_timeout",
            Self::LeadershipLost => "leadership_lost",
            Self::Unacknowledged => "unacknowledged",
            Self::Overloaded => "overloaded",
            Self::LimitExceeded => "limit_exceeded",
            Self::Draining => "draining",
            Self::Internal => "internal",
            Self::Storage => "storage",
            Self::StaleClaim => "stale_claim",
            Self::Revoked => "revoked",
            Self::StaleWidth => "stale_width",
            Self::FeatureNotEnabled => "feature_not_enabled",
            Self::StreamHasCommits => "stream_has_commits",
        }
    }

    /// Looks up a code by its name. Returns `None` if this library does not know the name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|code| code.name() == name)
    }

    /// The retry class to use when an error with this code does not specify a class.
    pub const fn default_retry(self) -> Retry {
        match self {
            Self::ShardUnavailable | Self::Draining | Self::StaleClaim | Self::StaleWidth => {
                Retry::Retry
            }
            Self::NotFound | Self::Overloaded => Retry::RetryAfter,
            Self::NotLeader => Retry::Redirect,
            Self::QuorumTimeout
            | Self::LeadershipLost
            | Self::Unacknowledged
            | Self::Internal
            | Self::Storage => Retry::OutcomeUnknown,
            Self::Unauthenticated
            | Self::Forbidden
            | Self::InvalidRequest
            | Self::LimitExceeded
            | Self::Revoked
            | Self::FeatureNotEnabled
            | Self::StreamHasCommits => Retry::Fatal,
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A received code, which may be newer than this library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NamedCode {
    /// A code this library knows.
    Known(Code),
    /// The name of an unknown code. If the code arrived as a number, its name is `code_<number>`.
    Unknown(Box<str>),
}

impl NamedCode {
    /// Converts a number to a code, even if this library does not know the number.
    pub fn from_number(number: u16) -> Self {
        Code::from_number(number).map_or_else(
            || Self::Unknown(format!("code_{number}").into()),
            Self::Known,
        )
    }

    /// The number for a binary answer. `None` for an unknown name that has no number.
    pub fn number(&self) -> Option<u16> {
        match self {
            Self::Known(code) => Some(code.number()),
            Self::Unknown(name) => name.strip_prefix("code_")?.parse().ok(),
        }
    }

    /// The name.
    pub fn name(&self) -> &str {
        match self {
            Self::Known(code) => code.name(),
            Self::Unknown(name) => name,
        }
    }
}

impl From<Code> for NamedCode {
    fn from(code: Code) -> Self {
        Self::Known(code)
    }
}

impl fmt::Display for NamedCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for NamedCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for NamedCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = Box::<str>::deserialize(deserializer)?;
        Ok(Code::from_name(&name).map_or(Self::Unknown(name), Self::Known))
    }
}

/// Whether a failed request may have been applied, and whether a retry can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Retry {
    /// Nothing was applied; try again.
    Retry = 1,
    /// Nothing was applied; try again after a while.
    RetryAfter = 2,
    /// Nothing was applied; send the request to another broker.
    Redirect = 3,
    /// The request may or may not have been applied.
    OutcomeUnknown = 4,
    /// A retry cannot succeed.
    Fatal = 5,
}

impl Retry {
    /// Every class, in numeric order.
    pub const ALL: [Self; 5] = [
        Self::Retry,
        Self::RetryAfter,
        Self::Redirect,
        Self::OutcomeUnknown,
        Self::Fatal,
    ];

    /// The class's byte in binary answers.
    pub const fn byte(self) -> u8 {
        self as u8
    }

    /// Decodes a retry class from its byte. An unknown byte means `Fatal`.
    pub fn from_byte(byte: u8) -> Self {
        Self::ALL
            .into_iter()
            .find(|class| class.byte() == byte)
            .unwrap_or(Self::Fatal)
    }

    /// The class's name in JSON answers.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::RetryAfter => "retry_after",
            Self::Redirect => "redirect",
            Self::OutcomeUnknown => "outcome_unknown",
            Self::Fatal => "fatal",
        }
    }

    /// Parses a retry class from its name. An unknown name means `Fatal`.
    pub fn from_name(name: &str) -> Self {
        Self::ALL
            .into_iter()
            .find(|class| class.name() == name)
            .unwrap_or(Self::Fatal)
    }
}

impl fmt::Display for Retry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Retry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Retry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Name;

        impl serde::de::Visitor<'_> for Name {
            type Value = Retry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a retry class")
            }

            fn visit_str<E>(self, name: &str) -> Result<Retry, E> {
                Ok(Retry::from_name(name))
            }
        }

        deserializer.deserialize_str(Name)
    }
}

/// Optional details of a failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Detail {
    /// A more specific cause, such as `moving` or `tenant_quota`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// When to try again, in milliseconds from now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The shard's leader, for `not_leader`. On the wire, it is sent separately from the other details.
    #[serde(skip)]
    pub owner: Option<Box<Owner>>,
}

/// A refusal or failure as it crosses the wire; the body of `error`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// A description for people. Programs must not parse it.
    pub message: String,
    /// The code for programs. Absent only when a peer predates error codes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<NamedCode>,
    /// The retry class, or `None` for the code's default. [`Failure::retry`] applies that default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// Optional details.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<Detail>,
}

impl Failure {
    /// Creates a failure with the default retry class for `code`.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            message: for_people(message.into()),
            code: Some(code.into()),
            retry: Some(code.default_retry()),
            detail: None,
        }
    }

    /// Creates a failure that redirects the client to the shard's leader.
    pub fn not_leader(owner: Owner) -> Self {
        let mut failure = Self::new(
            Code::NotLeader,
            format!("broker {} leads this shard", owner.node_id),
        );
        failure.detail.get_or_insert_default().owner = Some(Box::new(owner));
        failure
    }

    /// The leader that a `not_leader` failure names.
    pub fn owner(&self) -> Option<&Owner> {
        self.detail.as_ref()?.owner.as_deref()
    }

    /// Creates a failure without a code, for peers that predate error codes.
    pub fn uncoded(message: impl Into<String>) -> Self {
        Self {
            message: for_people(message.into()),
            code: None,
            retry: None,
            detail: None,
        }
    }

    /// Overrides the code's default retry class.
    #[must_use]
    pub fn with_retry(mut self, retry: Retry) -> Self {
        self.retry = Some(retry);
        self
    }

    /// Adds a more specific cause.
    #[must_use]
    pub fn with_reason(mut self, reason: impl Into<String>) -> Self {
        self.detail.get_or_insert_default().reason = Some(reason.into());
        self
    }

    /// Adds the delay before a retry, in milliseconds.
    #[must_use]
    pub fn with_retry_after_ms(mut self, retry_after_ms: u64) -> Self {
        self.detail.get_or_insert_default().retry_after_ms = Some(retry_after_ms);
        self
    }

    /// Keeps only the message, for a peer that does not support codes.
    #[must_use]
    pub fn without_code(self) -> Self {
        Self::uncoded(self.message)
    }

    /// The code, if this library knows it.
    pub fn code(&self) -> Option<Code> {
        match self.code {
            Some(NamedCode::Known(code)) => Some(code),
            Some(NamedCode::Unknown(_)) | None => None,
        }
    }

    /// The effective retry class: the explicit one, else the code's default, else fatal.
    pub fn retry(&self) -> Retry {
        // protocol: error.2
        self.retry
            .or_else(|| self.code().map(Code::default_retry))
            .unwrap_or(Retry::Fatal)
    }

    /// The more specific cause, if there is one.
    pub fn reason(&self) -> Option<&str> {
        self.detail.as_ref()?.reason.as_deref()
    }

    /// When to try again, in milliseconds.
    pub fn retry_after_ms(&self) -> Option<u64> {
        self.detail.as_ref()?.retry_after_ms
    }
}
