//! Recognises sequential readers, and decides how far to download ahead of each.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use felix_model::Offset;

use crate::piece::BLOCK_BYTES;

/// How many following pieces [`crate::Reader::read`] can use.
pub const PIECES_AHEAD: usize = 8;

/// A window is downloaded in this many parallel ranges.
pub(crate) const RANGES: u64 = 8;

const WINDOW_MAX: u64 = RANGES * (8 << 20);

/// At least this many recent positions are remembered.
const POSITIONS: usize = 16 * 1024;

/// The progress of a sequential reader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Run {
    /// How much it has read in sequence.
    pub(crate) bytes: u64,
    /// How much is downloaded ahead of it.
    pub(crate) window: u64,
}

impl Run {
    /// Doubles the window, because the reader had to wait. A slow reader never waits, and so holds little memory.
    pub(crate) fn widen(&mut self) {
        let doubled = 2 * self.window.min(self.bytes);
        self.window = doubled.clamp(BLOCK_BYTES, WINDOW_MAX);
    }
}

/// Readers have no identity. A read continues a run if an earlier read of the same log reached its block.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    hasher: RandomState,
    recent: HashMap<(u64, Offset), Run>,
    older: HashMap<(u64, Offset), Run>,
}

impl Runs {
    pub(crate) fn get(&self, piece: &str, block_start: Offset) -> Run {
        let key = self.key(piece, block_start);
        let found = self.recent.get(&key).or_else(|| self.older.get(&key));
        found.copied().unwrap_or_default()
    }

    pub(crate) fn set(&mut self, piece: &str, block_start: Offset, run: Run) {
        if self.recent.len() >= POSITIONS {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(self.key(piece, block_start), run);
    }

    /// The pieces of one log are in one folder.
    fn key(&self, piece: &str, offset: Offset) -> (u64, Offset) {
        let log = piece.rsplit_once('/').map_or("", |(folder, _)| folder);
        (self.hasher.hash_one(log), offset)
    }
}
