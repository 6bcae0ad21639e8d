//! The committed mark, and the answers that wait for it.

use std::collections::VecDeque;

use felix_model::Offset;

use super::{Shard, Status};
use crate::batch::BatchKind;
use crate::effect::{Appended, Effect};
use crate::input::{AckWhen, Ticket};
use crate::refused::{AppendRefused, WriteFailure};

/// The number of pending answers at which [`Shard::room`] reaches 0. This limit is needed because refusals are queued
/// too, and the limit on bytes in flight does not cover them.
pub(super) const ANSWERS_MAX: usize = 65_536;

/// Pending answers, in the order of the appends.
///
/// Refusals queue too. A refusal may depend on an append in flight, so it is sent only once that append cannot be
/// rolled back.
#[derive(Debug, Default)]
pub(super) struct AckQueue {
    waiting: VecDeque<PendingAck>,
    /// How many answers have been sent. This is also the slot of the first pending answer.
    left: u64,
}

/// An answer's absolute position in the queue. It never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AnswerSlot(u64);

#[derive(Clone, Copy, Debug)]
pub(super) struct PendingAck {
    pub(super) ticket: Ticket,
    pub(super) ack: AckWhen,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The append waits for slow readers.
    Undecided,
    Append {
        base: Offset,
        end: Offset,
    },
    Duplicate {
        base: Offset,
        end: Offset,
    },
    Refused(AppendRefused),
}

impl PendingAck {
    fn is_ready(&self, committed: Offset) -> bool {
        match self.outcome {
            Outcome::Undecided => false,
            Outcome::Append { end, .. } | Outcome::Duplicate { end, .. } => {
                self.ack != AckWhen::Committed || end <= committed
            }
            Outcome::Refused(_) => true,
        }
    }

    fn effect(self) -> Option<Effect> {
        let outcome = match (self.ack, self.outcome) {
            (AckWhen::Never, _) | (_, Outcome::Undecided) => return None,
            (_, Outcome::Refused(refused)) => Err(refused),
            (AckWhen::Accepted, Outcome::Append { .. } | Outcome::Duplicate { .. }) => {
                Ok(Appended::Accepted)
            }
            (AckWhen::Committed, Outcome::Append { base, end }) => {
                Ok(Appended::Committed { base, end })
            }
            (AckWhen::Committed, Outcome::Duplicate { base, end }) => {
                Ok(Appended::Duplicate { base, end })
            }
        };
        Some(Effect::Reply {
            ticket: self.ticket,
            outcome,
        })
    }
}

impl AckQueue {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, answer: PendingAck) -> AnswerSlot {
        let place = AnswerSlot(self.left + self.waiting.len() as u64);
        self.waiting.push_back(answer);
        place
    }

    /// Sets the outcome of an undecided answer, which is always still in the queue.
    pub(super) fn set(&mut self, place: AnswerSlot, outcome: Outcome) {
        let index = usize::try_from(place.0 - self.left).ok();
        if let Some(answer) = index.and_then(|index| self.waiting.get_mut(index)) {
            answer.outcome = outcome;
        }
    }

    /// Sends answers from the front of the queue, up to the first that must wait.
    pub(super) fn release(&mut self, committed: Offset, effects: &mut Vec<Effect>) {
        while let Some(answer) = self
            .waiting
            .pop_front_if(|answer| answer.is_ready(committed))
        {
            self.left += 1;
            effects.extend(answer.effect());
        }
    }

    /// Fails the answers of the appends that `failure` affects. Also replaces any later refusal that may have been
    /// caused by those appends. Returns how many of the failed appends will be answered.
    fn fail(&mut self, failure: Failure) -> u64 {
        let mut appends = 0;
        let mut failed = false;
        for answer in &mut self.waiting {
            let refused = match answer.outcome {
                Outcome::Append { end, .. } if end > failure.keep => {
                    appends += u64::from(answer.ack != AckWhen::Never);
                    failure.refusal(end)
                }
                Outcome::Duplicate { end, .. } if end > failure.keep => failure.refusal(end),
                Outcome::Refused(old) if failed && is_by_order(old) => failure.refusal(Offset::MAX),
                Outcome::Undecided
                | Outcome::Append { .. }
                | Outcome::Duplicate { .. }
                | Outcome::Refused(_) => continue,
            };
            failed = true;
            answer.outcome = Outcome::Refused(refused);
        }
        appends
    }
}

/// Whether a refusal depends on earlier appends.
fn is_by_order(refused: AppendRefused) -> bool {
    match refused {
        AppendRefused::OffsetMismatch { .. }
        | AppendRefused::SequenceGap { .. }
        | AppendRefused::SequenceExpired { .. }
        | AppendRefused::SequenceReused { .. }
        | AppendRefused::UnknownProducer
        | AppendRefused::KafkaSequence { .. }
        | AppendRefused::ProducerFenced { .. }
        | AppendRefused::NoTransaction
        | AppendRefused::TransactionOpen
        | AppendRefused::LateBegin => true,
        AppendRefused::Empty
        | AppendRefused::TooLarge { .. }
        | AppendRefused::Busy { .. }
        | AppendRefused::Blocked { .. }
        | AppendRefused::StorageFull
        | AppendRefused::Poisoned
        | AppendRefused::OutcomeUnknown
        | AppendRefused::Closed { .. } => false,
    }
}

/// The effect of a journal failure on the appends in flight.
#[derive(Clone, Copy, Debug)]
struct Failure {
    /// Batches below this offset may still be committed.
    keep: Offset,
    /// Nothing at or above this offset was written.
    from: Offset,
    why: WriteFailure,
}

impl Failure {
    /// The refusal for an append that ends at `end`. `Offset::MAX` stands for one that was never admitted.
    fn refusal(&self, end: Offset) -> AppendRefused {
        match self.why {
            WriteFailure::Full => AppendRefused::StorageFull,
            WriteFailure::Io if end > self.from => AppendRefused::Poisoned,
            WriteFailure::Poisoned if end == Offset::MAX => AppendRefused::Poisoned,
            WriteFailure::Io | WriteFailure::Poisoned => AppendRefused::OutcomeUnknown,
        }
    }
}

impl Shard {
    pub(super) fn written(&mut self, end: Offset, effects: &mut Vec<Effect>) {
        if !self.commits_when_flushed() {
            self.commit(end, effects);
        }
    }

    pub(super) fn flushed(&mut self, end: Offset, effects: &mut Vec<Effect>) {
        self.commit(end, effects);
    }

    /// Advances the committed mark, sends answers and wakes the waiting readers.
    pub(super) fn commit(&mut self, mark: Offset, effects: &mut Vec<Effect>) {
        let mark = mark.min(self.end);
        if mark <= self.committed {
            return;
        }
        while let Some(batch) = self.in_flight.pop_front_if(|batch| batch.end <= mark) {
            self.committed = batch.end;
            self.in_flight_bytes -= batch.bytes_len;
            self.producers.transactions.commit(&batch);
            if batch.kind == BatchKind::Data {
                self.stats.committed_records += u64::from(batch.count);
            } else {
                self.producers.observe_control(&batch);
            }
            self.window.push(batch);
            self.make_room();
        }
        self.answers.release(self.committed, effects);
        self.wake_readers(effects);
        self.close_if_drained(effects);
    }

    pub(super) fn write_failed(
        &mut self,
        from: Offset,
        why: WriteFailure,
        effects: &mut Vec<Effect>,
    ) {
        if matches!(self.status, Status::Poisoned | Status::Closed(_)) || !self.is_durable() {
            return;
        }
        // Only a full disk lets the earlier uncommitted batches still commit. After a failed flush, every uncommitted
        // batch is in doubt. After a failed write, the earlier uncommitted batches are in doubt too, because they will
        // not be flushed now. The journal either undoes the failed batches or reports that it is poisoned.
        let keep = match why {
            WriteFailure::Full => from.max(self.committed),
            WriteFailure::Io | WriteFailure::Poisoned => self.committed,
        };
        let failure = Failure {
            keep,
            from: from.max(keep),
            why,
        };
        let mut failed = 0;
        while let Some(batch) = self.in_flight.pop_back_if(|batch| batch.end > keep) {
            failed += 1;
            self.end = batch.base;
            self.in_flight_bytes -= batch.bytes_len;
        }
        self.start_records =
            self.start_records.start.min(self.end)..self.start_records.end.min(self.end);
        self.producers.roll_back(self.end);
        let in_flight = self.in_flight.iter().map(|batch| &**batch);
        self.producers.transactions.roll_back(in_flight);
        let told = self.answers.fail(failure);
        self.stats.refused_batches += told;
        self.stats.unacknowledged_lost_batches += failed - told;
        if why != WriteFailure::Full && self.status == Status::Open {
            self.status = Status::Poisoned;
        }
        self.answers.release(self.committed, effects);
        self.close_if_drained(effects);
    }
}
