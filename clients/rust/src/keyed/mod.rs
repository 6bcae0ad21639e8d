//! Key-based access to caches, counters, watches, commits and entity state. This module also schedules records.

mod cache;
mod commit;
mod counter;
mod schedule;
mod watch;

use felix_wire::publish::PublishTooLong;

pub use self::cache::{Cache, CachePage, Condition, Entry, KeyEntry, ListOptions};
pub(crate) use self::commit::CommitSlots;
pub use self::commit::{Commit, Committed, State, StateEntry, StateRead};
pub(crate) use self::counter::ttl_ms;
pub use self::counter::{Added, Counter, CounterPage};
pub use self::schedule::{Delayed, Schedule, SchedulePage, ScheduledRecord, Waiting};
pub(crate) use self::schedule::{checked_headers, headers, random_id, unix_ms};
pub use self::watch::{Change, Watch, WatchFrom, WatchSignal, WatchStart, Watched};
use crate::error::{CallFailed, too_large};

/// The error for a list that cannot be encoded. `bulk` names the argument that it comes from.
pub(crate) fn oversized(bulk: &str) -> impl Fn(PublishTooLong) -> CallFailed {
    move |why| unsendable(too_large(why, bulk).message)
}

/// The error for a call that cannot be encoded.
pub(crate) fn unsendable(error: impl std::fmt::Display) -> CallFailed {
    let failure = felix_wire::Failure::new(felix_wire::Code::InvalidRequest, error.to_string());
    CallFailed::Refused(failure.with_reason("too_large").into())
}
