//! The object store that history and backups share: locations, retries, encryption, the format of pieces, and the cache
//! through which a broker reads them.
//!
//! This crate does not decide what is uploaded or deleted, or which manifest is current. `felix_engine::history` does that.
//!
//! Begin with [`Store`]. [`PieceBuilder`] makes the objects that hold records, and [`Reader`] reads them.

#![warn(clippy::print_stdout, clippy::print_stderr)]

// The tests share their fuzzing function with a crate that knows this one by its name.
#[cfg(test)]
extern crate self as felix_store;

mod backend;
mod cache;
mod contention;
mod download;
mod envelope;
mod error;
mod keys;
mod pace;
mod piece;
mod prefetch;
mod prefix;
mod progress;
mod reader;
mod rename;
mod retry;
mod store;
#[cfg(test)]
mod tests;

pub use backend::ListedObject;
pub use download::Download;
pub use envelope::key_of;
pub use error::{ErrorKind, StoreError};
pub use keys::{Keys, random_id};
pub use pace::Pace;
pub use piece::{BuiltPiece, HistoryBatch, PIECE_BYTES, PieceBuilder, PieceRef, verify_piece};
pub use prefetch::PIECES_AHEAD;
pub use prefix::stream_prefix;
pub use reader::{CACHE_BYTES_DEFAULT, CACHE_BYTES_MIN, HistoryPage, Reader, ReaderStats};
pub use store::{BACKUP_PATIENCE, OBJECT_BYTES_MAX, OWNER, Store, StoreStats};

#[cfg(test)]
#[path = "../../../base/model/src/golden.rs"]
mod golden;
