//! Why a call to the store failed.

use std::fmt::Display;

use crate::keys::{KeyId, hex};

pub(crate) type Result<T> = std::result::Result<T, StoreError>;

/// A failed call. The message never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct StoreError {
    kind: ErrorKind,
    message: String,
    key: Option<KeyId>,
}

/// The kinds of failure that callers treat differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The store answered that it has no such object.
    Missing,
    /// The object is not what was written under its name.
    Damaged,
    /// The store is down, slow or throttling. Only this kind is retried.
    Unavailable,
    /// The store refuses the access key, or a directory cannot be used.
    Denied,
    /// The object is in an archive tier, and cannot be read until it is brought back.
    Archived,
    /// The bucket or directory does not exist.
    NoLocation,
    /// The object is encrypted with a key that is not in the key file.
    WrongKey,
    /// A setting or a name is wrong, or the object has a newer format.
    Invalid,
    /// The location must be empty, but is not.
    NotEmpty,
    /// The location belongs to another cluster.
    OtherOwner,
}

impl StoreError {
    /// Makes an error.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        let key = None;
        Self { kind, message, key }
    }

    /// The kind of failure.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The id of the key that the object needs, if the key file lacks it.
    pub fn missing_key(&self) -> Option<String> {
        self.key.map(|id| hex(&id))
    }

    /// A stable name for the kind.
    pub fn code(&self) -> &'static str {
        match self.kind {
            ErrorKind::Missing => "object_missing",
            ErrorKind::Damaged => "object_damaged",
            ErrorKind::Unavailable => "store_unavailable",
            ErrorKind::Denied => "store_denied",
            ErrorKind::Archived => "object_archived",
            ErrorKind::NoLocation => "store_not_found",
            ErrorKind::WrongKey => "wrong_encryption_key",
            ErrorKind::Invalid => "store_invalid",
            ErrorKind::NotEmpty => "store_not_empty",
            ErrorKind::OtherOwner => "store_has_other_owner",
        }
    }

    pub(crate) fn wrong_key(key: KeyId, message: String) -> Self {
        let kind = ErrorKind::WrongKey;
        let key = Some(key);
        Self { kind, message, key }
    }

    pub(crate) fn missing(name: &str) -> Self {
        let message = format!("the object {name} is missing from the store");
        Self::new(ErrorKind::Missing, message)
    }

    pub(crate) fn damaged(name: &str, why: impl Display) -> Self {
        let message = format!("the object {name} is damaged: {why}");
        Self::new(ErrorKind::Damaged, message)
    }

    pub(crate) fn unavailable(why: impl Display) -> Self {
        let message = format!("the store is unavailable: {why}");
        Self::new(ErrorKind::Unavailable, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }
}
