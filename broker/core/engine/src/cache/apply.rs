//! Applies committed batches to the index, and rolls back failed ones.

use felix_model::Offset;

use super::{CacheEffect, CacheShard, Flight, Staged, live_bytes};
use crate::effect::Appended;
use crate::input::Ticket;
use crate::keyed::{Entry, Sum};
use crate::refused::AppendRefused;

impl CacheShard {
    /// Handles the log shard's reply to a batch. Replies arrive in submission order.
    pub(super) fn settle(
        &mut self,
        ticket: Ticket,
        outcome: Result<Appended, AppendRefused>,
        effects: &mut Vec<CacheEffect>,
    ) {
        let Some(flight) = self.flights.pop_front_if(|flight| flight.ticket == ticket) else {
            debug_assert!(false, "batches must be answered in order");
            return;
        };
        match outcome {
            Ok(_) => self.committed(flight, effects),
            Err(refused) => {
                for (ticket, _) in flight.answers {
                    let outcome = Err(refused.into());
                    effects.push(CacheEffect::Answer { ticket, outcome });
                }
            }
        }
    }

    fn committed(&mut self, flight: Flight, effects: &mut Vec<CacheEffect>) {
        for (offset, record) in (flight.base.0..).map(Offset).zip(flight.records) {
            self.overlay.settle(offset, &record);
            self.apply(offset, record);
        }
        for (ticket, outcome) in flight.answers {
            effects.push(CacheEffect::Answer { ticket, outcome });
        }
    }

    fn apply(&mut self, offset: Offset, record: Staged) {
        match record {
            Staged::Put {
                key,
                value,
                expires,
            } => {
                let entry = Entry {
                    offset,
                    expires,
                    length: u32::try_from(value.len()).unwrap_or(u32::MAX),
                };
                self.live_bytes += live_bytes(&key.key, entry.length);
                if let Some(before) = self.index.set(&key, entry) {
                    self.live_bytes -= live_bytes(&key.key, before.length);
                    let is_used = !self.is_durable();
                    if self
                        .values
                        .overwrite(before.offset, offset, &value, is_used)
                    {
                        return;
                    }
                    self.values.remove(before.offset);
                }
                match self.is_durable() {
                    true => self.values.insert(offset, key.key, value),
                    false => self.values.hold(offset, key.key, value),
                }
            }
            Staged::Delete { key } => {
                if let Some((key, before)) = self.index.remove(&key.key) {
                    self.live_bytes -= live_bytes(&key, before.length);
                    self.values.remove(before.offset);
                }
            }
            Staged::Add { key, count } => {
                let bytes = live_bytes(&key.key, 0);
                let before = self.sums.len();
                self.sums.set(key, count.at(offset));
                if self.sums.len() > before {
                    self.live_bytes += bytes;
                }
            }
            Staged::Checkpoint { key, count } => {
                let sum = Sum {
                    checkpoint: Some(offset),
                    ..count.at(offset)
                };
                self.sums.set(key, sum);
            }
            Staged::DeleteCounter { key } => {
                if self.sums.remove(&key.key) {
                    self.live_bytes -= live_bytes(&key.key, 0);
                }
            }
            Staged::Transaction { record, at } => {
                self.intents.commit(record.control, offset, at);
                self.waiting.wake();
            }
            Staged::Series { .. } => {}
        }
    }

    /// Rolls back the batches that never reached the log, because they were refused or a write failed.
    pub(super) fn roll_back(&mut self) {
        let end = self.shard.end();
        let mut lost = false;
        // Failed batches stay in the queue, because their answers wait for earlier batches.
        for flight in self
            .flights
            .iter_mut()
            .rev()
            .filter(|flight| !flight.failed)
        {
            if flight.base < end {
                break;
            }
            flight.failed = true;
            lost = true;
        }
        if !lost {
            return;
        }
        self.once.roll_back(end);
        self.series.roll_back(end);
        self.series_checkpoint.take_if(|offsets| offsets.end > end);
        self.roll_back_transactions(end);
        let Self {
            overlay, flights, ..
        } = self;
        overlay.rebuild(flights.iter().filter(|flight| !flight.failed));
    }
}
