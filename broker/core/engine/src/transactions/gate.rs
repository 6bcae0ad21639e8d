//! Decides which transactional batches a participant appends.

use std::collections::BTreeMap;

use bytes::BufMut;
use felix_model::codec::{Cursor, Encoding, Field, Length, layout};
use felix_model::transaction::{Control, IdHash, ProducerEpoch, Stamp, Step};
use felix_model::{Offset, ProducerId, ShardIndex, TimeMs};

use crate::refused::AppendRefused;

/// The open transactions of one participant, and its fences. Each coordinator has one fence, which is a position in
/// that coordinator's log. A `Begin` from before the fence is refused as late.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    open: BTreeMap<ProducerId, OpenTransaction>,
    /// For each coordinator, the position of the newest decision whose marker is in the log.
    fences: BTreeMap<ShardIndex, Stamp>,
}

/// A transaction that is open on a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The transaction's `Begin` record.
    pub control: Control,
    /// The offset of its `Begin`.
    pub offset: Offset,
    /// The timestamp of its `Begin`.
    pub at: TimeMs,
}

/// The sender of a transactional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    pub producer: ProducerEpoch,
    /// The transactional id that the sender may use.
    pub id: IdHash,
    /// The transaction's number. `None` for Kafka clients, which do not know it.
    pub number: Option<Stamp>,
}

/// The way to handle a `Begin` or a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruling {
    /// Append the control record.
    Append,
    /// Append nothing, and answer once the earlier writes are committed.
    Acknowledge,
    /// Refuse the `Begin`. A marker is never refused.
    Refuse(AppendRefused),
}

impl Gate {
    /// Checks a `Begin` or a marker.
    pub fn judge(&self, control: &Control) -> Ruling {
        let open = self.open(control.producer.id);
        let is_open = open.is_some_and(|open| open.is_for(control));
        let fence = self.fence(control.coordinator);
        match control.step {
            Step::Begin { .. } if is_open => Ruling::Acknowledge,
            // Refuse a late `Begin`, because its transaction's marker may already be in the log. No second marker would
            // follow, so the transaction would stay open for ever.
            Step::Begin { .. } if control.position < fence => {
                Ruling::Refuse(AppendRefused::LateBegin)
            }
            Step::Begin { .. } if open.is_some() => Ruling::Refuse(AppendRefused::TransactionOpen),
            Step::Begin { .. } => Ruling::Append,
            // The producer has begun a later transaction, which proves that this marker was already stored. That holds
            // even if retention has since lowered the fence.
            Step::Marker(_) if open.is_some_and(|open| open.follows(control)) => {
                Ruling::Acknowledge
            }
            Step::Marker(_) if is_open || control.position > fence => Ruling::Append,
            // Do not append a repeated marker. Kafka clients would mistake it for the end of the producer's next
            // transaction.
            Step::Marker(_) => Ruling::Acknowledge,
        }
    }

    /// Returns the open transaction that a write belongs to.
    ///
    /// # Errors
    /// [`AppendRefused::NoTransaction`] if there is none.
    pub fn admit(&self, writer: &Writer) -> Result<&OpenTransaction, AppendRefused> {
        let matches = |OpenTransaction { control, .. }: &&OpenTransaction| {
            control.producer == writer.producer
                && matches!(control.step, Step::Begin { id, .. } if id == writer.id)
                && writer.number.is_none_or(|number| number == control.number)
        };
        let open = self.open(writer.producer.id).filter(matches);
        open.ok_or(AppendRefused::NoTransaction)
    }

    /// Applies a control record at `offset`. Returns `false` if the record is a marker and its producer has a different
    /// transaction open. That transaction stays open.
    pub fn apply(&mut self, control: Control, offset: Offset, at: TimeMs) -> bool {
        let producer = control.producer.id;
        if let Step::Begin { .. } = control.step {
            let begun = OpenTransaction {
                control,
                offset,
                at,
            };
            self.open.insert(producer, begun);
            return true;
        }
        let fence = self.fences.entry(control.coordinator).or_default();
        *fence = control.position.max(*fence);
        if control.position == Stamp::RESET {
            self.fences
                .values_mut()
                .for_each(|it| *it = Stamp::default());
        }
        let ends = self.open(producer).is_none_or(|it| it.is_for(&control));
        if ends {
            self.open.remove(&producer);
        }
        ends
    }

    /// A producer's open transaction.
    pub fn open(&self, producer: ProducerId) -> Option<&OpenTransaction> {
        self.open.get(&producer)
    }

    /// The open transactions, by producer.
    pub fn iter(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.open.values()
    }

    /// The position of the newest decision from this coordinator that has reached this participant.
    pub fn fence(&self, coordinator: ShardIndex) -> Stamp {
        self.fences.get(&coordinator).copied().unwrap_or_default()
    }

    /// Whether the `Begin` of any coordinator could be refused as late.
    pub fn has_fences(&self) -> bool {
        self.fences.values().any(|fence| *fence != Stamp::default())
    }

    /// Whether no control record has been applied.
    pub fn is_unused(&self) -> bool {
        self.open.is_empty() && self.fences.is_empty()
    }

    /// Appends the gate to a snapshot.
    ///
    /// ```text
    /// count u32, each: coordinator u32 | position
    /// count u32, each: offset u64 | time u64 | length u32 | the `Begin` batch
    /// ```
    pub fn put(&self, to: &mut Vec<u8>) {
        self.fences.put(to);
        u32::put_length(self.open.len(), to);
        self.iter().for_each(|begun| begun.put(to));
    }

    /// Reads a gate from a snapshot. Returns `None` if the bytes are malformed.
    pub fn read(from: &mut &[u8]) -> Option<Self> {
        let mut gate = Self {
            fences: from.field()?,
            open: BTreeMap::new(),
        };
        for begun in from.field::<Vec<OpenTransaction>>()? {
            gate.apply(begun.control, begun.offset, begun.at);
        }
        Some(gate)
    }
}

layout! { OpenTransaction { offset, at, control as ControlBatch } }

/// A control record, stored as its batch.
struct ControlBatch;

impl Encoding<Control> for ControlBatch {
    fn put(control: &Control, to: &mut impl BufMut) {
        // If encoding fails, store an empty batch. The snapshot then cannot be read, so recovery replays the log
        // instead.
        control.batch(0).unwrap_or_default().freeze().put(to);
    }

    fn read(from: &mut impl Cursor) -> Option<Control> {
        Control::parse(&from.field()?)
    }
}

impl OpenTransaction {
    fn is_for(&self, control: &Control) -> bool {
        (self.control.coordinator, self.control.number) == (control.coordinator, control.number)
    }

    fn follows(&self, control: &Control) -> bool {
        self.control.coordinator == control.coordinator && self.control.number > control.number
    }
}

#[cfg(test)]
mod tests {
    use felix_model::Generation;
    use felix_model::transaction::Outcome;

    use super::*;
    use crate::golden;

    #[test]
    fn a_reset_admits_a_coordinator_that_is_behind_the_former_one() {
        let at = |end, step| Control {
            producer: ProducerEpoch {
                id: ProducerId(7),
                epoch: 0,
            },
            coordinator: ShardIndex(3),
            number: Stamp::default(),
            position: Stamp {
                generation: Generation(1),
                end: Offset(end),
            },
            step,
        };
        let id = IdHash([9; 16]);
        let begin = at(2, Step::Begin { id, timeout_ms: 1 });
        let mut gate = Gate::default();
        gate.apply(at(90, Step::Marker(Outcome::Commit)), Offset(0), TimeMs(0));
        assert_eq!(gate.judge(&begin), Ruling::Refuse(AppendRefused::LateBegin));

        let stored = Control::fence_reset().batch(0).unwrap().freeze();
        let reset = Control::parse(&stored).unwrap();
        assert_eq!(gate.judge(&reset), Ruling::Append);
        gate.apply(reset, Offset(1), TimeMs(0));

        assert!(!gate.has_fences());
        assert_eq!(gate.judge(&begin), Ruling::Append);
    }

    #[test]
    fn a_gate_keeps_its_bytes() {
        let stamp = |end| Stamp {
            generation: Generation(2),
            end: Offset(end),
        };
        let begin = Control {
            producer: ProducerEpoch {
                id: ProducerId(7),
                epoch: 3,
            },
            coordinator: ShardIndex(15),
            number: stamp(40),
            position: stamp(44),
            step: Step::Begin {
                id: IdHash([9; 16]),
                timeout_ms: 60_000,
            },
        };
        let marker = Control {
            step: Step::Marker(Outcome::Commit),
            ..begin
        };
        let mut gate = Gate::default();
        gate.apply(marker, Offset(4), TimeMs(900));
        gate.apply(begin, Offset(5), TimeMs(1_000));
        let mut encoded = Vec::new();
        gate.put(&mut encoded);
        golden::check("transaction-gate", &gate, &encoded, |mut bytes| {
            Gate::read(&mut bytes)
        });
    }
}
