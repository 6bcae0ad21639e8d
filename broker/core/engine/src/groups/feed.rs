//! Buffers new records between the stream's shard and a group's polls.

use std::collections::VecDeque;
use std::sync::Arc;

use felix_model::{Record, Records};

use super::io::FeedId;
use crate::batch::Batch;

/// A group's cursor in the stream's shard, with the records that no poll has taken yet.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) id: FeedId,
    /// The offset after the last record that was taken.
    pub(super) position: u64,
    pub(super) asked: Demand,
    /// The offset after the last buffered record.
    end: u64,
    /// The size of the buffered batches.
    bytes: u64,
    batches: VecDeque<Arc<Batch>>,
    current: Option<Records>,
    /// A record that a poll took and put back because it did not fit the answer.
    peeked: Option<Record>,
}

/// Whether the cursor has been asked for more records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    No,
    Yes,
    /// The cursor has no records and waits for the next commit.
    Parked,
}

impl Feed {
    pub(super) fn new(id: FeedId, position: u64) -> Self {
        Self {
            id,
            position,
            asked: Demand::No,
            end: position,
            bytes: 0,
            batches: VecDeque::new(),
            current: None,
            peeked: None,
        }
    }

    pub(super) fn push(&mut self, batches: Vec<Arc<Batch>>) {
        self.asked = Demand::No;
        if let Some(last) = batches.last() {
            self.end = last.end.0;
        }
        self.bytes += batches.iter().map(|batch| batch.bytes_len).sum::<u64>();
        self.batches.extend(batches);
    }

    /// Whether a poll that wants up to `most` records should wait for the buffer to be refilled. It should if too few
    /// records are buffered and the stream has more.
    pub(super) fn is_short(&self, most: usize, bytes_max: u64, tail: u64) -> bool {
        let at_hand = self.end.saturating_sub(self.position);
        self.asked != Demand::Parked
            && self.end < tail
            && at_hand < most as u64
            && self.bytes < bytes_max
    }

    pub(super) fn has_next(&mut self) -> bool {
        self.peeked = self.next();
        self.peeked.is_some()
    }

    /// The next record at or above the position.
    pub(super) fn next(&mut self) -> Option<Record> {
        if let Some(record) = self.peeked.take() {
            return Some(record);
        }
        loop {
            if self.current.is_none() {
                let batch = self.batches.pop_front()?;
                self.bytes = self.bytes.saturating_sub(batch.bytes_len);
                // Skip a batch that cannot be decoded. Subscribers do not get it either.
                self.current = batch.log().and_then(|log| Records::new(log).ok());
            }
            match self.current.as_mut().and_then(Iterator::next) {
                Some(Ok(record)) if record.offset.0 >= self.position => return Some(record),
                Some(Ok(_)) => {}
                Some(Err(_)) | None => self.current = None,
            }
        }
    }

    pub(super) fn put_back(&mut self, record: Record) {
        self.peeked = Some(record);
    }
}
