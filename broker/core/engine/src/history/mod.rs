//! Decides what a log keeps in an object store: what to upload, where an offset is, and what may be deleted.
//!
//! The leader's [`Planner`] starts one [`Upload`] at a time. An upload ends in a [`Manifest`], which lists the log's
//! pieces, and in a [`HistoryRecord`] for the log, which names that manifest. The newest committed record decides which
//! manifest is current, so a deposed leader can leave only orphans. [`Garbage`] finds those.

mod codec;
mod manifest;
mod name;
mod planner;
mod record;
mod upload;

pub use codec::{BadObject, MANIFEST_BYTES_MAX};
pub use manifest::{
    Garbage, GenerationStart, Manifest, NeedsSection, OffsetLocation, Section, Sections, Span,
};
pub use name::{ObjectKind, ObjectName, Round};
pub use planner::{LogView, PIECE_BYTES, Planner, RoundLimits};
pub use record::{DeletionPause, HistoryRecord, REMOTE_RECORD};
pub use upload::{Finished, NewPiece, Upload};
