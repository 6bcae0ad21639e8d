//! A Bloom filter of keys' hashes.

/// The minimum and maximum size of a filter, in 64-bit words: 128 KiB and 16 MiB. With 100 million keys, the largest
/// filter has a false positive rate of about 60%.
const WORDS_MIN: usize = 16 * 1024;
const WORDS_MAX: usize = 2 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct KeyFilter(Vec<u64>);

impl KeyFilter {
    /// An empty filter for the keys of a log of this size.
    pub(super) fn new(log_bytes: u64) -> Self {
        let words = usize::try_from(log_bytes / 8).unwrap_or(WORDS_MAX);
        Self(vec![0; words.clamp(WORDS_MIN, WORDS_MAX)])
    }

    pub(super) fn insert(&mut self, hash: [u64; 2]) {
        for (word, bit) in self.places(hash) {
            if let Some(word) = self.0.get_mut(word) {
                *word |= bit;
            }
        }
    }

    pub(super) fn may_contain(&self, hash: [u64; 2]) -> bool {
        let is_set = |(word, bit): (usize, u64)| self.0.get(word).is_some_and(|it| it & bit != 0);
        self.places(hash).into_iter().all(is_set)
    }

    fn places(&self, hash: [u64; 2]) -> [(usize, u64); 2] {
        hash.map(|half| ((half >> 6) as usize % self.0.len(), 1 << (half % 64)))
    }
}
