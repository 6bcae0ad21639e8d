//! Records what clients sent, were told and read, and checks everything that the broker says against it.

use std::collections::BTreeMap;

use bytes::Bytes;
use felix_engine::{AppendRefused, Appended, Batch};
use felix_model::native::payloads_from_records;
use felix_model::{Generation, Offset, Payloads, TimeMs};

use crate::check::{Check, Findings};
use crate::plan::Mode;

mod recovery;

pub use recovery::Ending;
pub(crate) use recovery::Found;

/// A batch's id, in order of creation. It is written into the first payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Uid(pub(crate) u64);

/// A batch's producer and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sequence {
    pub(crate) producer: u64,
    pub(crate) number: u64,
}

/// The contents and conditions of a created batch.
#[derive(Debug)]
struct Facts {
    payloads: Payloads,
    sequence: Option<Sequence>,
    expected: Option<Offset>,
    /// The batch was sent once and definitely refused.
    is_refused: bool,
}

/// An ack or a read that places a batch at an offset.
#[derive(Clone, Copy, Debug)]
struct Claim {
    uid: Uid,
    end: u64,
    /// `None` while the only evidence is the answer to a duplicate.
    generation: Option<Generation>,
    acked: bool,
}

/// A claim whose batch a power cut was allowed to lose.
#[derive(Clone, Copy, Debug)]
struct Revoked {
    uid: Uid,
    end: u64,
    generation: Option<Generation>,
}

#[derive(Debug)]
pub(crate) struct Oracle {
    pub(crate) findings: Findings,
    mode: Mode,
    interval_ms: u64,
    batches: Vec<Facts>,
    /// By base offset.
    claims: BTreeMap<u64, Claim>,
    sequences: BTreeMap<Sequence, u64>,
    revoked: BTreeMap<u64, Vec<Revoked>>,
    /// The end offset and time of each write that may not be durable yet, oldest first.
    written: Vec<(Offset, TimeMs)>,
    /// Everything below was reported to be durable.
    flushed: Offset,
    /// The highest start offset that retention may have set.
    retained: Offset,
    /// Oldest offset the log holds.
    start: Offset,
}

impl Oracle {
    pub(crate) fn new(mode: Mode, interval_ms: u64) -> Self {
        Self {
            findings: Findings::default(),
            mode,
            interval_ms,
            batches: Vec::new(),
            claims: BTreeMap::new(),
            sequences: BTreeMap::new(),
            revoked: BTreeMap::new(),
            written: Vec::new(),
            flushed: Offset(0),
            retained: Offset(0),
            start: Offset(0),
        }
    }

    /// The uid that the next batch will have.
    pub(crate) fn next_uid(&self) -> Uid {
        Uid(self.batches.len() as u64)
    }

    /// Records a new batch and returns its id.
    pub(crate) fn made(
        &mut self,
        payloads: Payloads,
        sequence: Option<Sequence>,
        expected: Option<Offset>,
    ) -> Uid {
        let uid = self.next_uid();
        self.batches.push(Facts {
            payloads,
            sequence,
            expected,
            is_refused: false,
        });
        uid
    }

    pub(crate) fn payloads(&self, uid: Uid) -> Option<&Payloads> {
        self.facts(uid).map(|facts| &facts.payloads)
    }

    fn facts(&self, uid: Uid) -> Option<&Facts> {
        self.batches.get(usize::try_from(uid.0).ok()?)
    }

    /// The log was written up to `end`.
    pub(crate) fn wrote(&mut self, end: Offset, now: TimeMs) {
        if self.written.last().is_none_or(|(last, _)| *last < end) {
            self.written.push((end, now));
        }
    }

    /// The log was reported to be durable up to `end`.
    pub(crate) fn flushed(&mut self, end: Offset) {
        self.flushed = self.flushed.max(end);
    }

    /// Retention moved the start.
    pub(crate) fn trimmed(&mut self, start: Offset) {
        self.retained = self.retained.max(start);
        self.start = self.start.max(start);
    }

    /// A publisher was told that its batch is in the log.
    pub(crate) fn acked(&mut self, uid: Uid, appended: Appended, generation: Generation) {
        let (base, end, generation) = match appended {
            Appended::Accepted => return,
            Appended::Committed { base, end } => (base, end, Some(generation)),
            Appended::Duplicate { base, end } => (base, end, None),
        };
        let Some(facts) = self.facts(uid) else { return };
        let (count, expected) = (u64::from(facts.payloads.count), facts.expected);
        self.findings
            .expect(end.since(base) == count, Check::Offsets, || {
                format!("a batch of {count} records was acknowledged at {base}..{end}")
            });
        self.findings.expect(
            expected.is_none_or(|at| at == base),
            Check::Conditional,
            || {
                format!(
                    "batch {} expected offset {expected:?}, but was acknowledged at {base}",
                    uid.0
                )
            },
        );
        self.claim(
            base,
            Claim {
                uid,
                end: end.0,
                generation,
                acked: true,
            },
        );
    }

    /// A publisher was told that its batch is not in the log.
    pub(crate) fn refused(&mut self, uid: Uid, why: AppendRefused) {
        let Some(index) = usize::try_from(uid.0).ok() else {
            return;
        };
        let Some(facts) = self.batches.get_mut(index) else {
            return;
        };
        let Some(sequence) = facts.sequence else {
            facts.is_refused |= why != AppendRefused::OutcomeUnknown;
            return;
        };
        let known = |number| self.is_live(Sequence { number, ..sequence });
        let own = known(sequence.number);
        let wrong = match why {
            AppendRefused::UnknownProducer => {
                let first = Sequence {
                    number: 0,
                    ..sequence
                };
                let last = Sequence {
                    number: u64::MAX,
                    ..sequence
                };
                self.sequences
                    .range(first..=last)
                    .any(|(sequence, _)| self.is_live(*sequence))
            }
            AppendRefused::SequenceGap { expected } => known(expected),
            AppendRefused::SequenceExpired { .. } => own,
            // These publishers are native, so a refusal meant for Kafka producers is always wrong.
            AppendRefused::SequenceReused { .. }
            | AppendRefused::KafkaSequence { .. }
            | AppendRefused::ProducerFenced { .. }
            | AppendRefused::NoTransaction
            | AppendRefused::TransactionOpen
            | AppendRefused::LateBegin => true,
            AppendRefused::OffsetMismatch { .. }
            | AppendRefused::Empty
            | AppendRefused::TooLarge { .. }
            | AppendRefused::Busy { .. }
            | AppendRefused::Blocked { .. }
            | AppendRefused::StorageFull
            | AppendRefused::Poisoned
            | AppendRefused::OutcomeUnknown
            | AppendRefused::Closed { .. } => false,
        };
        let Sequence { producer, number } = sequence;
        self.findings.expect(!wrong, Check::Idempotent, || {
            format!(
                "sequence {number} of producer {producer} (in the log: {own}) was refused: {why}"
            )
        });
    }

    /// Whether a client has seen this batch in the log, and retention has not removed it.
    fn is_live(&self, sequence: Sequence) -> bool {
        let Some(base) = self.sequences.get(&sequence) else {
            return false;
        };
        let Some(claim) = self.claims.get(base) else {
            return false;
        };
        let facts = self.facts(claim.uid);
        Offset(*base) >= self.start && facts.is_some_and(|facts| facts.sequence == Some(sequence))
    }

    /// Checks a batch that was delivered to a reader, starting at `from`.
    pub(crate) fn delivered(&mut self, batch: &Batch, from: Offset) {
        let from = from.max(batch.base);
        let list = match (batch.native(), batch.log()) {
            (Some(native), _) => {
                Some(native.skip(u32::try_from(from.since(batch.base)).unwrap_or(0)))
            }
            (None, Some(log)) => decode(log, from),
            (None, None) => None,
        };
        let Some(list) = list else {
            return self.findings.report(
                Check::Bytes,
                format!("batch at {} cannot be read", batch.base),
            );
        };
        self.read(
            &list,
            Place {
                base: batch.base,
                end: batch.end,
                generation: batch.generation,
            },
            from,
        );
        if let Some(log) = batch.log() {
            self.in_log(log);
        }
    }

    /// Checks a whole batch that readers can see in the log.
    fn in_log(&mut self, log: &Bytes) -> Option<(Uid, Offset)> {
        let batch = Batch::from_log(log.clone()).ok()?;
        let place = Place {
            base: batch.base,
            end: batch.end,
            generation: batch.generation,
        };
        let Some(list) = decode(log, batch.base) else {
            self.findings.report(
                Check::Bytes,
                format!("batch at {} cannot be read", batch.base),
            );
            return None;
        };
        let uid = self.read(&list, place, batch.base)?;
        Some((uid, batch.end))
    }

    /// Checks the payloads that were read, starting at `from`.
    fn read(&mut self, list: &Payloads, place: Place, from: Offset) -> Option<Uid> {
        let skipped = from.since(place.base);
        let uid = match skipped {
            0 => uid_of(list),
            // Only the first payload holds the id, so look up a partial batch by its offset.
            _ => self.claims.get(&place.base.0).map(|claim| claim.uid),
        };
        let Some(uid) = uid else {
            if skipped == 0 {
                self.findings.report(
                    Check::Bytes,
                    format!("the batch at {} was never published", place.base),
                );
            }
            return None;
        };
        let Some(facts) = self.facts(uid) else {
            self.findings.report(
                Check::Bytes,
                format!("the batch at {} was never published", place.base),
            );
            return None;
        };
        let is_same = facts
            .payloads
            .iter()
            .skip(usize::try_from(skipped).unwrap_or(usize::MAX))
            .eq(list.iter());
        let is_refused = facts.is_refused;
        self.findings.expect(is_same, Check::Bytes, || {
            format!(
                "the payloads read at {from} differ from those published in batch {}",
                uid.0
            )
        });
        self.findings.expect(!is_refused, Check::Refused, || {
            format!("batch {} was refused, but is at {}", uid.0, place.base)
        });
        self.claim(
            place.base,
            Claim {
                uid,
                end: place.end.0,
                generation: Some(place.generation),
                acked: false,
            },
        );
        Some(uid)
    }

    /// Records that a client has seen a batch at `base`, and checks that against earlier claims.
    fn claim(&mut self, base: Offset, new: Claim) {
        if base < self.start {
            return;
        }
        self.check_neighbours(base, new);
        self.check_revoked(base, new);
        self.check_sequences(base, new.uid);
        let claim = self.claims.entry(base.0).or_insert(new);
        claim.acked |= new.acked;
        claim.generation = claim.generation.or(new.generation);
    }

    fn check_neighbours(&mut self, base: Offset, new: Claim) {
        let before = self
            .claims
            .range(..base.0)
            .next_back()
            .map(|(_, claim)| claim.end);
        let after = self
            .claims
            .range(base.0 + 1..)
            .next()
            .map(|(base, _)| *base);
        let overlaps =
            before.is_some_and(|end| end > base.0) || after.is_some_and(|base| base < new.end);
        self.findings.expect(!overlaps, Check::Offsets, || {
            format!(
                "batch {} at {base}..{} overlaps another one",
                new.uid.0, new.end
            )
        });
        let Some(known) = self.claims.get(&base.0) else {
            return;
        };
        let is_same = known.uid == new.uid
            && known.end == new.end
            && (known.generation == new.generation
                || known.generation.or(new.generation).is_none()
                || known.generation.is_none()
                || new.generation.is_none());
        let known = *known;
        self.findings.expect(is_same, Check::Offsets, || {
            format!(
                "offset {base} is batch {} and was batch {}: {new:?}, {known:?}",
                new.uid.0, known.uid.0
            )
        });
    }

    /// An offset may be reused after a power cut has lost its record, but only in a later generation.
    fn check_revoked(&mut self, base: Offset, new: Claim) {
        let Some(generation) = new.generation else {
            return;
        };
        for (at, revoked) in self.revoked.range(..new.end) {
            for old in revoked.iter().filter(|old| old.end > base.0) {
                let is_same = *at == base.0 && old.uid == new.uid && old.end == new.end;
                let is_newer = old.generation.is_none_or(|old| old < generation);
                if !is_same && !is_newer {
                    let what = format!(
                        "offset {base} of generation {generation} is batch {} and was batch {}",
                        new.uid.0, old.uid.0
                    );
                    return self.findings.report(Check::Offsets, what);
                }
            }
        }
    }

    fn check_sequences(&mut self, base: Offset, uid: Uid) {
        let Some(sequence) = self.facts(uid).and_then(|facts| facts.sequence) else {
            return;
        };
        let Some(other) = self
            .sequences
            .insert(sequence, base.0)
            .filter(|other| *other != base.0)
        else {
            return;
        };
        let is_live = Offset(other) >= self.start
            && self
                .claims
                .get(&other)
                .is_some_and(|claim| claim.uid == uid);
        self.findings.expect(!is_live, Check::Idempotent, || {
            format!(
                "sequence {} of producer {} is at {other} and at {base}",
                sequence.number, sequence.producer
            )
        });
    }
}

/// A batch's offsets and generation.
#[derive(Clone, Copy, Debug)]
struct Place {
    base: Offset,
    end: Offset,
    generation: Generation,
}

/// The payloads of a batch from an offset on.
fn decode(log: &Bytes, from: Offset) -> Option<Payloads> {
    let mut runs = payloads_from_records(log, from).ok()?;
    let run = runs.next()?.ok()?;
    // A batch that was never compacted is one run.
    (run.base == from && runs.next().is_none()).then_some(run.payloads)
}

fn uid_of(list: &Payloads) -> Option<Uid> {
    let first = list.iter().next()?;
    first
        .first_chunk()
        .map(|bytes| Uid(u64::from_be_bytes(*bytes)))
}
