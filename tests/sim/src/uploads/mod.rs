//! Runs the uploads and deletions of one log's history against a faulty object store.
//!
//! The planner, the manifests and the rule for deleting are the broker's own, and `leader.rs` does what its shell
//! does. The log is a model of what [`crate::cluster`] shows a replicated log to be: one sequence that only its newest
//! leader extends. A failover keeps any prefix of the writes in flight, and the deposed leader goes on using the store.
//! A power cut loses what was not flushed. The store delays requests, refuses them, loses answers, and carries out
//! requests long after their sender has given up. An accepted loss takes the log's tail, with committed history
//! records. The store may also lose a piece whose records are still on disk.

mod check;
mod leader;
mod log;
mod loss;
mod store;
mod world;

use std::collections::BTreeMap;

pub use check::{Check, Violation};
pub use world::run;

/// The settings of one run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The source of every random choice.
    pub seed: u64,
    /// Whether the log loses its tail once.
    pub has_loss: bool,
    /// Whether pieces vanish from the store.
    pub loses_pieces: bool,
    /// A deliberate defect.
    pub twin: Option<Twin>,
    /// Whether to print every step.
    pub is_printed: bool,
}

impl Plan {
    /// The run of a seed, with nothing broken.
    #[must_use]
    pub const fn of(seed: u64) -> Self {
        Self {
            seed,
            has_loss: false,
            loses_pieces: false,
            twin: None,
            is_printed: false,
        }
    }

    /// The run of a seed in which the log loses its tail.
    #[must_use]
    pub const fn with_loss(seed: u64) -> Self {
        Self {
            has_loss: true,
            ..Self::of(seed)
        }
    }

    /// The run of a seed in which pieces vanish from the store. With an even seed, the log loses its tail too.
    #[must_use]
    pub const fn with_lost_pieces(seed: u64) -> Self {
        Self {
            has_loss: seed.is_multiple_of(2),
            loses_pieces: true,
            ..Self::of(seed)
        }
    }
}

/// A deliberate defect that the checks must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// Names have no random part.
    ReusesNames,
    /// The record is appended before the store has confirmed the objects.
    AppendsUnconfirmed,
    /// The next round starts before the record is committed.
    SkipsCommit,
    /// A new leader takes the newest manifest in the store, instead of the one that the log names.
    TrustsListing,
    /// A replica holds the record without flushing it.
    SkipsFlush,
    /// A new leader builds on a manifest that is no longer current.
    KeepsOldManifest,
    /// A new leader lists a piece of an earlier round that never committed.
    KeepsOldUploads,
    /// Local retention uses the end of a round that is not committed.
    DropsLocalEarly,
    /// Local retention does not check that the store still has the pieces.
    DropsLocalUnchecked,
    /// A lost piece is not uploaded again.
    SkipsRepairs,
    /// The objects that a round drops are deleted before its commit.
    DeletesBeforeCommit,
    /// A listing deletes objects of later rounds too.
    DeletesLaterRounds,
    /// After a loss, a new leader takes the later manifest as it is.
    KeepsLostRounds,
    /// After a loss, a new leader skips the offsets of the deleted manifest.
    SkipsDeletedManifest,
    /// After a loss, a new leader keeps listing a last piece that a lost round has deleted.
    KeepsDeletedPiece,
    /// After a loss, a new leader rebuilds from the newest manifest or not at all.
    TriesOneManifest,
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The first broken rule.
    pub violation: Option<Violation>,
    /// How often each kind of event happened.
    pub tally: BTreeMap<&'static str, u64>,
}
