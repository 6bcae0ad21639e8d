//! Builds the records of a commit in one request, for a driver that stores them all with one flush.

use felix_model::transaction::{Control, Outcome, Stamp, Step};
use felix_model::{ShardIndex, TimeMs};

use super::plan::decided;
use super::record::{Record, TransactionalId};

/// The four steps of a commit. The driver takes each without waiting for a flush, and must see to it that none survives
/// a crash without those before it.
///
/// 1. It appends the [listing](Self::listing). That record's position is the transaction's `number`.
/// 2. It gives every participant its [`Begin`](Self::begin) and its writes.
/// 3. If all have appended them, it appends the [decision](Self::decision).
/// 4. It gives every participant its [marker](Self::marker).
///
/// It answers with [`Input::Committed`](super::Input::Committed) once the decision is committed. If it stops before
/// step 3, it answers with [`Input::Written`](super::Input::Written) for the listing, and the commit goes on as usual.
#[derive(Clone, Debug)]
pub struct Steps {
    /// The transaction's id.
    pub id: TransactionalId,
    /// The record that opens the transaction, and lists its participants.
    pub listing: Record,
    pub(super) coordinator: ShardIndex,
    pub(super) now: TimeMs,
}

impl Steps {
    /// The `Begin` for each participant.
    pub fn begin(&self, number: Stamp) -> Control {
        let (id, timeout_ms) = (self.id.hashed(), self.listing.timeout_ms);
        self.control(number, number, Step::Begin { id, timeout_ms })
    }

    /// The record that commits the transaction.
    pub fn decision(&self, number: Stamp) -> Record {
        let listing = self.listing.clone().written_at(number);
        decided(&listing, Outcome::Commit, self.now)
    }

    /// The marker for each participant, if the decision is at `position`.
    pub fn marker(&self, number: Stamp, position: Stamp) -> Control {
        self.control(number, position, Step::Marker(Outcome::Commit))
    }

    fn control(&self, number: Stamp, position: Stamp, step: Step) -> Control {
        Control {
            producer: self.listing.producer,
            coordinator: self.coordinator,
            number,
            position,
            step,
        }
    }
}
