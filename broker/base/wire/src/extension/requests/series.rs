//! Numbers the writes to caches and counters, so that a shard recognises their repeats.

use super::Ask;
use super::field::item;

/// The refusal reason when a shard cannot tell whether a numbered write was applied. The refusal's number is a sequence
/// that the shard would accept from a new series.
pub const SERIES_UNKNOWN: &str = "series_unknown";

/// The refusal reason when a write follows one that the shard has not applied.
pub const OUT_OF_TURN: &str = "out_of_turn";

item! {
    /// Identifies an earlier write of the same series.
    EarlierWrite {
        /// Its slot.
        slot: u16,
        /// Its sequence.
        sequence: u64,
    }
}

item! {
    /// Identifies a write, and this attempt at it.
    WriteNumber {
        /// The client's random number for all its writes.
        series: u64,
        /// A slot carries one write at a time. A shard remembers the newest write of each slot.
        slot: u16,
        /// Rises with each write in the slot. It is close to the time of the first attempt, in Unix microseconds.
        sequence: u64,
        /// How many earlier attempts at this write have an unknown outcome.
        repeats: u16,
    }
}

impl Ask {
    /// The `number` field of a write that can have one.
    #[inline]
    #[expect(clippy::wildcard_enum_match_arm, reason = "other calls have no number")]
    pub fn number_mut(&mut self) -> Option<&mut Option<WriteNumber>> {
        match self {
            Self::CachePut(put) => Some(&mut put.number),
            Self::CacheDelete(delete) => Some(&mut delete.number),
            Self::CounterAdd(add) => Some(&mut add.number),
            Self::CounterDelete(delete) => Some(&mut delete.number),
            _ => None,
        }
    }

    /// The `follows` field of a write that can have a number.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other calls have no number")]
    pub fn follows_mut(&mut self) -> Option<&mut Option<EarlierWrite>> {
        match self {
            Self::CachePut(put) => Some(&mut put.follows),
            Self::CacheDelete(delete) => Some(&mut delete.follows),
            Self::CounterAdd(add) => Some(&mut add.follows),
            Self::CounterDelete(delete) => Some(&mut delete.follows),
            _ => None,
        }
    }
}
