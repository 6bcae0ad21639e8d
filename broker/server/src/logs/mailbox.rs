//! Passes a shard's deliveries to the task of one reader.
//!
//! A reader has at most one pull outstanding, so the queue holds a delivery and at most its end behind it.

use std::collections::VecDeque;

use felix_engine::{ReaderEnd, Run, SubscribeRefused};
use felix_model::Offset;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// One thing a shard says to a reader.
#[derive(Debug)]
pub(crate) enum ReaderEvent {
    /// The subscription begins.
    Subscribed { start: Offset, live: Offset },
    /// It does not.
    Refused(SubscribeRefused),
    /// The answer to a pull.
    Deliver(Delivery),
    /// The subscription is over.
    Ended(ReaderEnd),
}

/// Contiguous batches for one reader.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// The first record to deliver; the first batch may begin below it.
    pub(crate) from: Offset,
    pub(crate) batches: Run,
    /// Offsets directly below `from` that hold nothing for readers.
    pub(crate) skipped_before: u64,
    /// Records this reader lost since the last delivery.
    pub(crate) lost: u64,
}

/// The way from a shard to one reader.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    said: Mutex<VecDeque<ReaderEvent>>,
    arrived: Notify,
}

impl Mailbox {
    /// Puts something in. Never waits.
    pub(crate) fn put(&self, said: ReaderEvent) {
        self.said.lock().push_back(said);
        self.arrived.notify_one();
    }

    /// Takes the oldest, waiting for it. Cancel-safe.
    pub(crate) async fn take(&self) -> ReaderEvent {
        loop {
            let oldest = self.said.lock().pop_front();
            if let Some(said) = oldest {
                return said;
            }
            self.arrived.notified().await;
        }
    }
}
