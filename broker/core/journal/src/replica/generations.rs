//! Checks the generation of a batch, which the batch's own checksum does not cover.

use felix_model::{BatchHeader, Generation, Offset};

/// The first offset of each generation of a log, oldest first. Generation zero covers the records that were written
/// before the log was replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Generations(pub Vec<(Generation, Offset)>);

/// The generation that covers an offset, and the one that follows it. Each is `None` if it is unknown.
struct Neighbours {
    exact: Option<Generation>,
    next: Option<Generation>,
}

impl Generations {
    /// Whether a batch's generation is valid at its offset.
    pub(crate) fn allow(&self, header: &BatchHeader) -> bool {
        let around = self.around(header.base().0);
        match (around.exact, around.next) {
            (Some(exact), _) => header.generation() == Some(exact),
            (None, Some(next)) => header.generation().is_some_and(|found| found <= next),
            (None, None) => true,
        }
    }

    /// Whether the generation of every batch from `offset` on is known.
    pub(crate) fn is_exact(&self, offset: u64) -> bool {
        self.around(offset).exact.is_some()
    }

    fn around(&self, offset: u64) -> Neighbours {
        let after = self.0.partition_point(|(_, start)| start.0 <= offset);
        let known = |index: usize| {
            let (generation, _) = self.0.get(index)?;
            Some(*generation).filter(|generation| *generation > Generation::ZERO)
        };
        Neighbours {
            exact: after.checked_sub(1).and_then(known),
            next: known(after),
        }
    }
}
