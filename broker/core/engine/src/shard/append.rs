//! Admits or refuses appends, and assigns their offsets.

use std::collections::VecDeque;
use std::sync::Arc;

use felix_model::{Offset, TimeMs};

use super::commit::{AnswerSlot, Outcome, PendingAck};
use super::{Shard, Status};
use crate::batch::{Batch, BatchKind, Draft, Part};
use crate::effect::Effect;
use crate::history::HistoryRecord;
use crate::input::{Append, CloseReason, Produced};
use crate::options::{Overflow, Storage};
use crate::producers::kafka::KafkaObserved;
use crate::producers::{Observed, Verdict};
use crate::refused::AppendRefused;
use crate::transactions::Ruling;

/// Appends that wait for slow readers, in order. Each already has its slot in the queue of answers.
#[derive(Debug, Default)]
pub(super) struct BlockedAppends {
    appends: VecDeque<BlockedAppend>,
    bytes: u64,
}

#[derive(Debug)]
struct BlockedAppend {
    place: AnswerSlot,
    append: Append,
    deadline: TimeMs,
}

impl BlockedAppends {
    pub(super) fn len(&self) -> usize {
        self.appends.len()
    }

    pub(super) fn deadline(&self) -> Option<TimeMs> {
        self.appends.front().map(|held| held.deadline)
    }

    fn push(&mut self, held: BlockedAppend) {
        self.bytes += held.append.batch.bytes_len();
        self.appends.push_back(held);
    }

    fn pop_if(&mut self, ready: impl FnOnce(&BlockedAppend) -> bool) -> Option<BlockedAppend> {
        let held = self.appends.pop_front_if(|held| ready(held))?;
        self.bytes -= held.append.batch.bytes_len();
        Some(held)
    }
}

impl Shard {
    pub(super) fn append(&mut self, now: TimeMs, append: Append, effects: &mut Vec<Effect>) {
        let place = self.answers.push(PendingAck {
            ticket: append.ticket,
            ack: append.ack,
            outcome: Outcome::Undecided,
        });
        if let Err(refused) = self.admissible(&append.batch) {
            self.refuse(place, refused);
        } else if self.must_wait(&append.batch) {
            self.hold(now, place, append);
        } else {
            self.decide(place, append, effects);
        }
        self.answers.release(self.committed, effects);
    }

    /// The checks that do not depend on earlier appends.
    fn admissible(&self, batch: &Draft) -> Result<(), AppendRefused> {
        match self.status {
            Status::Open => {}
            Status::Poisoned => return Err(AppendRefused::Poisoned),
            Status::Closing(reason) | Status::Closed(reason) => {
                return Err(AppendRefused::Closed { reason });
            }
        }
        if batch.count() == 0 || (self.is_durable() && !batch.has_log()) {
            return Err(AppendRefused::Empty);
        }
        let size = batch.bytes_len();
        match self.options.storage {
            Storage::Memory {
                ring_bytes: limit, ..
            } if size > limit => Err(AppendRefused::TooLarge { size, limit }),
            Storage::Memory { .. } | Storage::Durable { .. } => Ok(()),
        }
    }

    /// Whether, under `overflow: block`, the batch must wait for slow readers or behind other waiting appends.
    fn must_wait(&self, batch: &Draft) -> bool {
        match self.options.storage {
            Storage::Memory {
                overflow: Overflow::Block,
                ..
            } => self.held.len() > 0 || !self.has_ring_room(batch.bytes_len()),
            Storage::Memory { .. } | Storage::Durable { .. } => false,
        }
    }

    fn hold(&mut self, now: TimeMs, place: AnswerSlot, append: Append) {
        let limits = self.options.limits;
        let bytes = self.held.bytes + append.batch.bytes_len();
        let held = u32::try_from(self.held.len()).unwrap_or(u32::MAX);
        if held >= limits.held_max || (held > 0 && bytes > self.held_bytes_max()) {
            return self.refuse(place, AppendRefused::Blocked { held });
        }
        let deadline = TimeMs(now.0.saturating_add(limits.held_ms_max));
        self.held.push(BlockedAppend {
            place,
            append,
            deadline,
        });
    }

    /// The most bytes of appends that may wait for slow readers: as many as the stream's ring buffer holds.
    fn held_bytes_max(&self) -> u64 {
        let limit = self.options.limits.in_flight_bytes_max;
        match self.options.storage {
            Storage::Memory { ring_bytes, .. } => limit.min(ring_bytes),
            Storage::Durable { .. } => limit,
        }
    }

    /// Gives an append its offsets, or refuses it, based on the shard's current state.
    fn decide(&mut self, place: AnswerSlot, append: Append, effects: &mut Vec<Effect>) {
        match self.judge(&append) {
            Verdict::Append => self.admit(place, append.batch, append.producer, effects),
            Verdict::Duplicate { base, end } => {
                self.stats.duplicate_batches += 1;
                self.answers.set(place, Outcome::Duplicate { base, end });
            }
            Verdict::Refuse(refused) => self.refuse(place, refused),
        }
    }

    fn judge(&self, append: &Append) -> Verdict {
        let batch = &append.batch;
        let sent_before = match (batch.part(), append.producer) {
            (None, Some(produced)) => Some(self.producers.judge(produced)),
            (None, None) => batch.kafka().map(|it| self.producers.judge_kafka(it)),
            (Some(Part::Write(writer)), _) => {
                Some(self.producers.judge_write(writer, batch.kafka()))
            }
            // No limit applies to a marker, because it must never be refused.
            (Some(Part::Control(control)), _) => {
                let end = self.end;
                return match self.transactions().admitted().judge(control) {
                    Ruling::Append if self.is_full && batch.data_bytes().is_some() => {
                        Verdict::Refuse(AppendRefused::StorageFull)
                    }
                    Ruling::Append => Verdict::Append,
                    Ruling::Acknowledge => Verdict::Duplicate { base: end, end },
                    Ruling::Refuse(refused) => Verdict::Refuse(refused),
                };
            }
        };
        // Check for a full shard before checking for a sequence gap. Otherwise later batches would
        // report the gap that the first refusal caused, and hide the real cause.
        let is_repeated = matches!(sent_before, Some(Verdict::Duplicate { .. }));
        if self.is_full && !is_repeated && append.batch.data_bytes().is_some() {
            return Verdict::Refuse(AppendRefused::StorageFull);
        }
        if let Some(verdict @ (Verdict::Duplicate { .. } | Verdict::Refuse(_))) = sent_before {
            return verdict;
        }
        if let Some(expected) = append.expected
            && !self.is_end(expected)
            && !self.is_end_for_readers(expected)
        {
            return Verdict::Refuse(AppendRefused::OffsetMismatch { tail: self.end });
        }
        let limit = self.options.limits.in_flight_bytes_max;
        let in_flight = self.in_flight_bytes;
        if in_flight > 0 && in_flight + append.batch.bytes_len() > limit && !batch.is_cache_marker()
        {
            return Verdict::Refuse(AppendRefused::Busy { in_flight, limit });
        }
        Verdict::Append
    }

    /// Whether `offset` is the end of the log, ignoring any leader-change and history records there.
    pub fn is_end(&self, offset: Offset) -> bool {
        offset == self.end
            || (self.start_records.end == self.end && self.start_records.contains(&offset))
    }

    /// Whether `offset` is the end of the log as readers see it. Readers never get markers or aborted records, so a
    /// conditional append may expect an offset that does not count them.
    fn is_end_for_readers(&self, offset: Offset) -> bool {
        let view = self.transactions().visibility();
        let last_marker = view.kafka_ends(self.committed).listed;
        self.stable() == self.end
            && self.is_end(last_marker)
            && (view.visible_end()..last_marker).contains(&offset)
    }

    fn admit(
        &mut self,
        place: AnswerSlot,
        draft: Draft,
        produced: Option<Produced>,
        effects: &mut Vec<Effect>,
    ) {
        let kafka = draft.kafka();
        let batch = Arc::new(draft.seal(self.end, self.options.generation));
        self.end = batch.end;
        if batch.is_transactional {
            self.producers.transactions.admit(&batch);
        } else if batch.kind == BatchKind::Control {
            self.admit_control(&batch);
        }
        self.stats.appended_batches += 1;
        self.stats.appended_records += u64::from(batch.count);
        self.stats.appended_bytes += batch.bytes_len;
        if let Some(produced) = produced {
            let seen = Observed {
                produced,
                base: batch.base,
                end: batch.end,
            };
            self.producers.admit(seen, self.committed);
        } else if let Some(produced) = kafka {
            let seen = KafkaObserved {
                produced,
                base: batch.base,
                end: batch.end,
            };
            self.producers.admit_kafka(seen, self.committed);
        }
        self.answers.set(
            place,
            Outcome::Append {
                base: batch.base,
                end: batch.end,
            },
        );
        self.in_flight_bytes += batch.bytes_len;
        self.in_flight.push_back(Arc::clone(&batch));
        if self.is_durable() {
            let end = batch.end;
            effects.push(Effect::Write { batch, end });
        } else {
            self.commit(batch.end, effects);
        }
    }

    #[cold]
    fn admit_control(&mut self, batch: &Batch) {
        if batch.log().and_then(HistoryRecord::parse).is_some() {
            if self.start_records.end != batch.base {
                self.start_records.start = batch.base;
            }
            self.start_records.end = batch.end;
        }
    }

    pub(super) fn refuse(&mut self, place: AnswerSlot, refused: AppendRefused) {
        self.stats.refused_batches += 1;
        self.answers.set(place, Outcome::Refused(refused));
    }

    /// Admits the appends that waited for slow readers, as far as they fit now.
    pub(super) fn decide_held(&mut self, effects: &mut Vec<Effect>) {
        while let Some(bytes) = self
            .held
            .appends
            .front()
            .map(|held| held.append.batch.bytes_len())
            && self.has_ring_room(bytes)
            && let Some(BlockedAppend { place, append, .. }) = self.held.pop_if(|_| true)
        {
            self.decide(place, append, effects);
        }
        self.answers.release(self.committed, effects);
    }

    pub(super) fn refuse_overdue(&mut self, now: TimeMs) {
        let held = u32::try_from(self.held.len()).unwrap_or(u32::MAX);
        while let Some(overdue) = self.held.pop_if(|held| held.deadline <= now) {
            self.refuse(overdue.place, AppendRefused::Blocked { held });
        }
    }

    pub(super) fn refuse_held(&mut self, reason: CloseReason) {
        while let Some(held) = self.held.pop_if(|_| true) {
            self.refuse(held.place, AppendRefused::Closed { reason });
        }
    }
}
