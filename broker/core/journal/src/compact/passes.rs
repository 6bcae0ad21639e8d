//! Remembers how far compaction had come at which time, to time the grace period of tombstones.
//!
//! The period begins with the pass that first meets a tombstone, because that pass removes the deleted value. The
//! tombstone's own timestamp says nothing about it: a producer may set any time.

use felix_model::codec::{Cursor, Encoding, ToEnd, layout};
use felix_model::{Offset, TimeMs};

/// Passes within this fraction of the grace period are merged into the last of them, which bounds their number.
const MERGED_FRACTION: u64 = 64;

/// The recent compaction passes over one copy of a log, oldest first. Losing them only keeps tombstones longer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Passes(Vec<Pass>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pass {
    ended: TimeMs,
    cleaned_to: Offset,
}

layout! { Pass { ended, cleaned_to } }

impl Passes {
    /// The offset below which every tombstone has outlasted its grace period.
    #[must_use]
    pub fn expired_below(&self, now: TimeMs, grace_ms: u64) -> Offset {
        let newest_expired = self
            .0
            .iter()
            .rfind(|pass| now.since(pass.ended) >= grace_ms);
        newest_expired.map_or(Offset::ZERO, |pass| pass.cleaned_to)
    }

    /// Notes a pass that ends at `now` and leaves the log compacted below `cleaned_to`.
    pub fn note(&mut self, cleaned_to: Offset, now: TimeMs, grace_ms: u64) {
        let expired_below = self.expired_below(now, grace_ms);
        self.0.retain(|pass| pass.cleaned_to >= expired_below);
        match self.0.as_slice() {
            [.., last] if last.cleaned_to >= cleaned_to => return,
            [.., before, _] if now.since(before.ended) < grace_ms / MERGED_FRACTION => {
                self.0.pop();
            }
            _ => {}
        }
        self.0.push(Pass {
            ended: now,
            cleaned_to,
        });
    }

    /// Appends the encoded passes to `to`. Each is `ended u64 | cleaned to u64`.
    pub fn put(&self, to: &mut Vec<u8>) {
        <ToEnd>::put(&self.0, to);
    }

    /// Decodes what [`Self::put`] wrote. A pass that ended after `now` ends at `now` instead.
    #[must_use]
    pub fn read(from: &[u8], now: TimeMs) -> Self {
        let passes = from.whole_fields().map(|pass: Pass| Pass {
            ended: pass.ended.min(now),
            ..pass
        });
        Self(passes.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    const GRACE_MS: u64 = 6_400;

    #[test]
    fn the_grace_period_begins_with_the_first_pass_over_a_tombstone() {
        let mut passes = Passes::default();
        passes.note(Offset(10), TimeMs(1_000), GRACE_MS);
        passes.note(Offset(10), TimeMs(2_000), GRACE_MS);
        passes.note(Offset(20), TimeMs(3_000), GRACE_MS);
        let expired =
            [7_399, 7_400, 9_399, 9_400].map(|now| passes.expired_below(TimeMs(now), GRACE_MS).0);
        assert_eq!(expired, [0, 10, 10, 20]);
    }

    #[test]
    fn frequent_passes_take_little_room_and_never_shorten_the_grace_period() {
        let mut passes = Passes::default();
        // The pass at each millisecond meets one more record.
        for now in 1..4 * GRACE_MS {
            passes.note(Offset(now), TimeMs(now), GRACE_MS);
            let exact = now.saturating_sub(GRACE_MS);
            let expired = passes.expired_below(TimeMs(now), GRACE_MS).0;
            assert!((expired..=expired + GRACE_MS / MERGED_FRACTION).contains(&exact));
            assert!(passes.0.len() as u64 <= 2 * MERGED_FRACTION + 2);
        }
    }

    #[test]
    fn a_pass_that_was_saved_under_a_fast_clock_counts_from_now() {
        let mut passes = Passes::default();
        passes.note(Offset(10), TimeMs(1_000), GRACE_MS);
        passes.note(Offset(20), TimeMs(5_000), GRACE_MS);
        let mut saved = Vec::new();
        passes.put(&mut saved);
        assert_eq!(Passes::read(&saved, TimeMs(5_000)), passes);
        let read = Passes::read(&saved, TimeMs(2_000));
        assert_eq!(read.expired_below(TimeMs(8_400), GRACE_MS), Offset(20));
    }

    #[test]
    fn passes_keep_their_bytes() {
        let mut passes = Passes::default();
        passes.note(Offset(10), TimeMs(1_000), GRACE_MS);
        passes.note(Offset(20), TimeMs(5_000), GRACE_MS);
        let mut saved = Vec::new();
        passes.put(&mut saved);
        golden::check("compaction-passes", &passes, &saved, |saved| {
            Some(Passes::read(saved, TimeMs(5_000))).filter(|read| read.0.len() == 2)
        });
    }
}
