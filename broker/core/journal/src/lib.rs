//! Stores logs on disk: segments, group commit, recovery and offline tools.
//!
//! This crate has the [`Disk`] trait with a real and a simulated disk, one shard's [`Log`] and [`LogReader`], and the
//! [`Journal`], which writes many logs with a few threads. It also has the data directory's identity, inspection,
//! repair and backup. `docs/reference/storage.md` describes the file formats.
//!
//! It does not decide what an ack means, who may read, or which offsets a batch gets. Batches arrive with their final
//! offsets and are read back unchanged. The journal parses records only to search by time and to compact.
//!
//! Start with [`Log::open`] and [`Log::append`], then `log/recover.rs` for crash recovery, then [`Journal`] for the
//! threads.

#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod backup;
pub mod compact;
pub mod data_dir;
pub mod disk;
pub mod durable;
pub mod inspect;
mod journal;
pub mod limits;
mod log;
mod reader;
pub mod repair;
pub mod replica;
pub mod spare;
pub mod usage;
mod write_ahead;

pub use data_dir::{DataDir, DataDirRefused, Identity, LogLocation};
pub use disk::{Disk, DiskError, DiskFile, Entry, RealDisk, SimDisk, Space};
pub use inspect::{Inspection, Verdict, inspect};
pub use journal::{
    Calls, Chain, Completions, DiskActivity, DiskSpace, Journal, JournalOptions, LogHandle,
    SyncMode, Together, WriteFailure, disk_with_ballast,
};
pub use log::{
    AppendFailed, BatchFate, CompactFailed, CompactJob, CompactOptions, Compacted, Damage,
    DamageKind, Keep, Log, LogOptions, OpenFiles, OpenRefused, PrepareJob, Recovered, RetainJob,
    RetentionPolicy, RollFailed, SealJob, SyncFailed, SyncJob, TruncateRefused, is_worth_freeing,
};
pub use reader::{LogReader, Page, ReadRefused, Scrubbed, TimePoint, TimeScope};

#[cfg(test)]
#[path = "../../../base/model/src/golden.rs"]
mod golden;
