//! Recognises the repeats of numbered writes, and gives them their first answers.
//!
//! A write's number and answer are a header of its own record, so they commit together. A first attempt that changes
//! nothing is not logged: if its answer is lost, it might as well never have arrived. A repeat that changes nothing is
//! logged, because the first attempt may still be on its way.

use std::collections::VecDeque;

use bytes::Bytes;
use felix_model::forms::{FirstAnswer, RememberedWrite, SeriesRecord, WriteId};
use felix_model::{Offset, TimeMs};

use super::counters::plain_sum;
use super::{
    CacheAnswer, CacheEffect, CacheOp, CacheRefused, CacheShard, CacheTicket, LiveEntry, Staged,
};
use crate::keyed::SeriesVerdict;

/// The memory in which an in-memory cache keeps the values that numbered deletes have returned.
const REMOVED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The memory that such a value takes, besides its bytes.
const REMOVED_OVERHEAD_BYTES: usize = 64;

/// One attempt at a write that the client may repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbered {
    /// Identifies the write.
    pub id: WriteId,
    /// Whether an earlier attempt may have reached the shard, or may still reach it.
    pub is_repeat: bool,
    /// The slot and sequence of the series' write that must be applied before this one.
    pub follows: Option<(u16, u64)>,
}

/// The values that numbered deletes have returned most recently, with their versions. Only an in-memory cache keeps
/// them, because a durable one has them in its log.
#[derive(Debug, Default)]
pub(super) struct RemovedValues {
    values: VecDeque<(Offset, Bytes)>,
    bytes: usize,
}

impl RemovedValues {
    pub(super) fn keep(&mut self, version: Offset, value: &[u8]) {
        self.bytes += REMOVED_OVERHEAD_BYTES + value.len();
        self.values
            .push_back((version, Bytes::copy_from_slice(value)));
        while self.bytes > REMOVED_BYTES_MAX
            && let Some((_, oldest)) = self.values.pop_front()
        {
            self.bytes -= REMOVED_OVERHEAD_BYTES + oldest.len();
        }
    }

    fn get(&self, version: Offset) -> Option<Bytes> {
        let found = self.values.iter().rfind(|(kept, _)| *kept == version);
        found.map(|(_, value)| value.clone())
    }
}

impl CacheOp {
    /// The number of a write, if it has one.
    #[inline]
    pub fn numbered(&self) -> Option<&Numbered> {
        match self {
            Self::Put { numbered, .. }
            | Self::Delete { numbered, .. }
            | Self::Add { numbered, .. }
            | Self::DeleteCounter { numbered, .. } => numbered.as_ref(),
            Self::Get { .. } | Self::List { .. } | Self::Sum { .. } | Self::ListCounters { .. } => {
                None
            }
        }
    }

    /// Like [`Self::numbered`].
    #[inline]
    pub fn numbered_mut(&mut self) -> Option<&mut Numbered> {
        match self {
            Self::Put { numbered, .. }
            | Self::Delete { numbered, .. }
            | Self::Add { numbered, .. }
            | Self::DeleteCounter { numbered, .. } => numbered.as_mut(),
            Self::Get { .. } | Self::List { .. } | Self::Sum { .. } | Self::ListCounters { .. } => {
                None
            }
        }
    }
}

/// The operation that is being evaluated, and its ticket.
#[derive(Clone, Copy)]
pub(super) struct Asked<'a> {
    pub(super) ticket: CacheTicket,
    pub(super) op: &'a CacheOp,
}

impl Asked<'_> {
    /// What the log must remember if the operation gets this answer.
    #[inline]
    pub(super) fn remembered(self, answer: FirstAnswer) -> Option<RememberedWrite> {
        let id = self.op.numbered()?.id;
        Some(RememberedWrite { id, answer })
    }
}

impl CacheShard {
    /// Whether an operation must be evaluated. If not, this answers it.
    #[inline]
    pub(super) fn is_new(
        &mut self,
        now: TimeMs,
        asked: Asked<'_>,
        effects: &mut Vec<CacheEffect>,
    ) -> bool {
        let Some(numbered) = asked.op.numbered() else {
            return true;
        };
        match self.series.judge(now, &numbered.id) {
            SeriesVerdict::New => {
                let is_applied =
                    |(slot, sequence)| self.series.is_decided(numbered.id.series, slot, sequence);
                if numbered.follows.is_none_or(is_applied) {
                    return true;
                }
                self.answer(asked.ticket, Err(CacheRefused::OutOfTurn), None, effects);
            }
            SeriesVerdict::Again { answer, end } => {
                let seen = Some(end).filter(|end| *end > self.shard.committed());
                let outcome = self.outcome_of(now, asked.op, answer);
                self.answer(asked.ticket, outcome, seen, effects);
            }
            SeriesVerdict::Unknown => {
                let refused = self.series_unknown(now);
                self.answer(asked.ticket, Err(refused), None, effects);
            }
        }
        false
    }

    /// Answers a write that changes nothing. `seen` is as in [`Self::answer`].
    pub(super) fn answer_unchanged(
        &mut self,
        now: TimeMs,
        asked: Asked<'_>,
        answer: FirstAnswer,
        mut seen: Option<Offset>,
        effects: &mut Vec<CacheEffect>,
    ) {
        if let Some(Numbered {
            id,
            is_repeat: true,
            ..
        }) = asked.op.numbered().copied()
        {
            let record = Box::new(SeriesRecord {
                horizon: 0,
                writes: vec![RememberedWrite { id, answer }],
            });
            self.series.merge(now, &record, self.next_offset().plus(1));
            seen = Some(self.stage_record(now, Staged::Series { record }));
        }
        let outcome = self.outcome_of(now, asked.op, answer);
        self.answer(asked.ticket, outcome, seen, effects);
    }

    fn outcome_of(
        &self,
        now: TimeMs,
        op: &CacheOp,
        answer: FirstAnswer,
    ) -> Result<CacheAnswer, CacheRefused> {
        Ok(match (op, answer) {
            (CacheOp::Put { .. }, FirstAnswer::Stored { version }) => CacheAnswer::Put { version },
            (CacheOp::Put { .. } | CacheOp::Delete { .. }, FirstAnswer::Unmet { current }) => {
                CacheAnswer::Unmet { current }
            }
            (CacheOp::Delete { .. }, FirstAnswer::Deleted) => CacheAnswer::Deleted(None),
            (
                CacheOp::Delete { .. },
                FirstAnswer::Removed {
                    version,
                    expires,
                    length,
                },
            ) => CacheAnswer::Deleted(Some(LiveEntry {
                version,
                expires,
                length,
                value: self.removed.get(version),
            })),
            (CacheOp::Add { ttl_ms, .. }, FirstAnswer::Added { sum, expires }) => {
                CacheAnswer::Sum {
                    sum: Some(sum),
                    repeated: false,
                    expires_in_ms: ttl_ms.and(expires).map(|at| at.since(now)),
                }
            }
            (&CacheOp::Add { delta, .. }, FirstAnswer::Overflow { sum }) => {
                return Err(CacheRefused::Overflow { sum, delta });
            }
            (CacheOp::DeleteCounter { .. }, FirstAnswer::CounterDeleted { sum }) => plain_sum(sum),
            // The client gave one number to two kinds of write.
            _ => return Err(self.series_unknown(now)),
        })
    }

    fn series_unknown(&self, now: TimeMs) -> CacheRefused {
        let fresh_sequence = self.series.fresh_sequence(now);
        CacheRefused::SeriesUnknown { fresh_sequence }
    }

    /// Logs the remembered series, so that compaction can drop the records of their writes once this is committed.
    pub fn checkpoint_series(&mut self, now: TimeMs, effects: &mut Vec<CacheEffect>) {
        self.series.sweep(now);
        let start = self.shard.end();
        let records = self.series.records(start);
        self.series_checkpoint = Some(start..start.plus(records.len() as u64));
        for record in records {
            let record = Box::new(record);
            self.stage_own(now, Staged::Series { record }, effects);
        }
        self.submit(now, effects);
    }

    /// The offset below which the newest checkpoint covers all numbered writes. `None` until that checkpoint is
    /// committed, and if a part of it failed.
    pub(super) fn series_saved_below(&self) -> Option<Offset> {
        let offsets = self.series_checkpoint.as_ref()?;
        (offsets.end <= self.shard.committed()).then_some(offsets.start)
    }

    /// The remembered series as of the committed mark, for a snapshot.
    #[must_use]
    pub fn series(&self) -> Vec<SeriesRecord> {
        self.series.records(self.shard.committed())
    }
}
