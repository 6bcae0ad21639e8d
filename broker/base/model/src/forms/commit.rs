//! Encodes and decodes commits and scheduled records.

use bytes::Bytes;

use super::{
    HEADER_IDEMPOTENCY, HEADER_NO_CHANGE, HEADER_SCHEDULE, PREFIX_DELETE, PREFIX_PUT,
    idempotency_key, malformed,
};
use crate::batch::{BatchBuilder, BatchRefused, BuildRefused, Record};

/// The start of an idempotency key that a client made up. No argument of a command can contain it.
const NUMBERED: &str = "\0n";

/// The hexadecimal digits of a slot, and of a sequence.
const DIGITS: usize = 16;

/// Makes the idempotency key for a commit that its caller gave none. A slot has one commit in flight at a time, and its
/// sequences rise, so a shard needs to remember only each slot's newest key. The keys of a slot sort by their sequence.
#[must_use]
pub fn numbered_key(slot: u64, sequence: u64) -> Bytes {
    format!("{NUMBERED}{slot:0DIGITS$x}{sequence:0DIGITS$x}").into()
}

/// The prefix that a [`numbered_key`] shares with the other keys of its slot. `None` for any other key.
#[must_use]
pub fn slot_of_key(key: &[u8]) -> Option<&[u8]> {
    let (slot, sequence) = key.split_at_checked(NUMBERED.len() + DIGITS)?;
    (slot.starts_with(NUMBERED.as_bytes()) && sequence.len() == DIGITS).then_some(slot)
}

/// One change of an entity's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a state key.
    Put {
        /// The state key within the entity.
        key: Bytes,
        /// Its value; may be empty.
        value: Bytes,
    },
    /// Deletes a state key.
    Delete {
        /// The state key within the entity.
        key: Bytes,
    },
}

impl Change {
    /// The state key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { key, .. } | Self::Delete { key } => key,
        }
    }
}

/// An event and the changes of state that go with it, in one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The entity's key.
    pub entity: Bytes,
    /// The event's payload.
    pub event: Bytes,
    /// The state changes, in order. The last change to a key wins.
    pub changes: Vec<Change>,
    /// The idempotency key, which lets the broker recognise a retry of this commit.
    pub idempotency: Option<Bytes>,
}

impl Commit {
    /// Reads a record of a stream's log. Returns `None` if it is not a commit.
    ///
    /// # Errors
    /// When the record is a commit, but one of its headers is malformed.
    pub fn read(record: &Record) -> Result<Option<Self>, BatchRefused> {
        let mut changes = Vec::new();
        let mut idempotency = None;
        let mut changes_nothing = false;
        for (index, (name, value)) in record.internal.iter().enumerate() {
            // The remaining headers of a scheduled record belong to the user.
            if index == 0 && name == HEADER_SCHEDULE {
                return Ok(None);
            }
            match (name.first().copied(), name.as_ref()) {
                (Some(PREFIX_PUT), _) => changes.push(Change::Put {
                    key: name.slice(1..),
                    value: value.ok_or_else(|| malformed("p"))?,
                }),
                (Some(PREFIX_DELETE), _) if value.is_none() => changes.push(Change::Delete {
                    key: name.slice(1..),
                }),
                (Some(PREFIX_DELETE), _) => return Err(malformed("d")),
                (_, HEADER_IDEMPOTENCY) => idempotency = Some(idempotency_key(value)?),
                (_, HEADER_NO_CHANGE) => changes_nothing = true,
                _ => {}
            }
        }
        if changes.is_empty() && idempotency.is_none() && !changes_nothing {
            return Ok(None);
        }
        let (Some(entity), Some(event)) = (record.key.clone(), record.value.clone()) else {
            return Err(malformed("key"));
        };
        Ok(Some(Self {
            entity,
            event,
            changes,
            idempotency,
        }))
    }
}

/// Adds a commit to an internal batch.
///
/// # Errors
/// When the batch would exceed a limit.
pub fn commit_record(
    batch: &mut BatchBuilder,
    timestamp_ms: i64,
    commit: &Commit,
) -> Result<(), BuildRefused> {
    let names: Vec<Vec<u8>> = commit
        .changes
        .iter()
        .map(|change| {
            let prefix = match change {
                Change::Put { .. } => PREFIX_PUT,
                Change::Delete { .. } => PREFIX_DELETE,
            };
            [&[prefix], change.key().as_ref()].concat()
        })
        .collect();
    let changes = names.iter().zip(&commit.changes).map(|(name, change)| {
        let value = match change {
            Change::Put { value, .. } => Some(value.as_ref()),
            Change::Delete { .. } => None,
        };
        (name.as_slice(), value)
    });
    let id = commit.idempotency.as_deref();
    let nothing = commit
        .changes
        .is_empty()
        .then_some((HEADER_NO_CHANGE, None));
    let headers: Vec<(&[u8], Option<&[u8]>)> = changes
        .chain(nothing)
        .chain(id.map(|id| (HEADER_IDEMPOTENCY, Some(id))))
        .collect();
    batch.push(
        timestamp_ms,
        Some(&commit.entity),
        Some(&commit.event),
        &headers,
    )
}

/// The id of the schedule that published a record, if any.
///
/// # Errors
/// When the schedule header is empty.
pub fn schedule_id(record: &Record) -> Result<Option<Bytes>, BatchRefused> {
    match record.internal.iter().next() {
        Some((name, value)) if name == HEADER_SCHEDULE => value
            .filter(|id| !id.is_empty())
            .map(Some)
            .ok_or_else(|| malformed("s")),
        Some(_) | None => Ok(None),
    }
}

/// Returns the headers that the user gave a record. In a scheduled record, they follow the schedule id among the
/// internal headers.
pub fn users_headers(record: &Record) -> impl Iterator<Item = (Bytes, Option<Bytes>)> + '_ {
    let mut internal = record.internal.iter();
    let is_scheduled = internal
        .next()
        .is_some_and(|(name, _)| name == HEADER_SCHEDULE);
    let after_schedule = is_scheduled.then_some(internal).into_iter().flatten();
    record.headers.iter().chain(after_schedule)
}

/// Adds a scheduled record to an internal batch. The schedule's `id` becomes the first header, followed by the user's
/// `headers`.
///
/// # Errors
/// When the batch would exceed a limit.
pub fn schedule_record(
    batch: &mut BatchBuilder,
    timestamp_ms: i64,
    id: &[u8],
    record: (Option<&[u8]>, Option<&[u8]>),
    headers: &[(&[u8], Option<&[u8]>)],
) -> Result<(), BuildRefused> {
    let mut all = Vec::with_capacity(headers.len() + 1);
    all.push((HEADER_SCHEDULE, Some(id)));
    all.extend_from_slice(headers);
    let (key, value) = record;
    batch.push(timestamp_ms, key, value, &all)
}
