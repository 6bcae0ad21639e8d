//! The write-ahead files, through which many logs become durable with one flush.
//!
//! A log writes its batches to its own segment, without a flush. A copy of them becomes an *entry*, and the entries of
//! all waiting logs are written and flushed together as one *round*. Two files take turns. Before one is used again,
//! the segments of its entries are flushed, which is a *checkpoint*.
//!
//! An entry counts only while its log holds the ticket that the entry names (see `log/ticket.rs`). So the files need no
//! record of a truncation, a deletion or a move.

use std::path::{Path, PathBuf};

mod file;
mod format;
mod replay;

pub(crate) use file::WriteAheadFile;
pub(crate) use format::Entry;
pub(crate) use replay::{Unreadable, Unreplayed, find_unreplayed, replay};

/// The paths of a data directory's two write-ahead files.
pub(crate) fn paths(root: &Path) -> [PathBuf; 2] {
    ["write-ahead.0", "write-ahead.1"].map(|name| root.join(name))
}

/// A number that nobody can guess, and that has not been used before.
pub(crate) fn random() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), ())
}
