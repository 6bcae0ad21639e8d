//! Replays the committed corpus of the fuzz target `batch` on stable Rust, along with small mutations of the
//! vectors. `tests/sim/fuzz` runs the same function under a fuzzer.

use crate::common;
#[cfg(test)]
#[path = "entry/batch.rs"]
mod entry;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{common, entry};

    #[test]
    fn no_input_of_the_corpus_makes_readers_panic_or_disagree() {
        let corpus = common::corpus("batch");
        assert!(
            corpus.len() >= 100,
            "the corpus is missing: {} files",
            corpus.len()
        );
        for (name, data) in corpus {
            println!("{name}");
            entry::run(&data);
        }
    }

    #[test]
    fn no_flipped_bit_makes_readers_panic_or_disagree() {
        for vector in common::vectors() {
            let batch = vector.bytes();
            // Each flip is resealed and decompressed. For compressed batches, about one bit per byte is
            // enough.
            let step = if vector.compression == "none" { 1 } else { 9 };
            for bit in (0..batch.len() * 8).step_by(step) {
                let mut data = batch.to_vec();
                data[bit / 8] ^= 1 << (bit % 8);
                entry::run(&data);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]

        #[test]
        fn no_mutated_vector_makes_readers_panic_or_disagree(
            pick: prop::sample::Index,
            spoil in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
            end: prop::sample::Index,
            cut: bool,
        ) {
            let vectors = common::vectors();
            let mut data = pick.get(&vectors).bytes().to_vec();
            for (place, byte) in spoil {
                let place = place.index(data.len());
                data[place] = byte;
            }
            if cut {
                data.truncate(end.index(data.len()));
            }
            entry::run(&data);
        }

        #[test]
        fn random_bytes_cause_no_panic_or_disagreement(data in prop::collection::vec(any::<u8>(), 0..300)) {
            entry::run(&data);
        }
    }
}
