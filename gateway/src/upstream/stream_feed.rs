//! Reads a stream's shard into a feed. When the feed switches to another browser's token, it resumes at the same offset.
//! An in-memory stream has no offsets, so it loses the records that arrive during the switch.

use std::sync::Arc;
use std::time::Instant;

use felix_client::{
    Batch, Client, LogId, LogPosition, ReadFailed, Signal, Subscribe, Subscription,
};

use super::feed::{Feed, Feeds, Reader, Source, Stopped};
use super::item::Item;
use super::ring::End;

/// Names a shard of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamKey {
    pub(crate) namespace: String,
    /// The stream's index in the scope file, which determines the alias in each event.
    pub(crate) stream: usize,
    pub(crate) name: String,
    pub(crate) shard: u32,
    /// The log that the feed reads. Offsets are comparable only within one log, so readers of different logs
    /// never share a feed.
    pub(crate) log: Option<LogId>,
}

impl Source for StreamKey {
    type Handle = Client;
    type Item = Item;
    type Snapshot = ();
}

impl StreamKey {
    /// Subscribes at the offset `from`, or at the end of the log if `from` is `None`.
    pub(super) fn subscribe(&self, client: &Client, from: Option<u64>) -> Subscribe {
        let subscribe = client.subscribe(&self.name).shard(self.shard);
        let subscribe = subscribe.timestamps().stop_on_reset();
        match (from, self.log) {
            (Some(offset), Some(log)) => subscribe.from_position(LogPosition { log, offset }),
            (Some(offset), None) => subscribe.from_offset(offset),
            (None, _) => subscribe,
        }
    }
}

/// The log that a subscription reads; `None` for an in-memory stream.
pub(super) fn log_of(source: &Subscription) -> Option<LogId> {
    source.log_position().map(|position| position.log)
}

/// Joins a shard's shared feed. If there is no feed yet, the browser's `own` subscription becomes the feed.
/// Otherwise `own` is returned, so that the browser can catch up to the feed's position.
pub(super) fn join(
    feeds: &Arc<Feeds<StreamKey>>,
    key: &StreamKey,
    client: &Client,
    own: Subscription,
) -> (Reader<StreamKey>, Option<Subscription>) {
    let offset = own.position();
    let mut own = Some(own);
    let reader = feeds.join(key, client, offset, || {
        let mut first = own.take();
        move |feed, client| read(feed, client, first.take())
    });
    (reader, own)
}

/// Forwards a shard's records to the feed. Uses the existing subscription `open` if there is one, and otherwise
/// subscribes.
async fn read(feed: Arc<Feed<StreamKey>>, client: Client, open: Option<Subscription>) -> Stopped {
    let next = feed.state.lock().ring.next_offset();
    let subscribed = match open {
        Some(subscription) => Ok(subscription),
        None => feed.source.subscribe(&client, next).await,
    };
    let mut subscription = match subscribed {
        Ok(subscription) => subscription,
        Err(ReadFailed::Reset { .. }) => return Stopped::Ended(End::LogChanged),
        Err(ReadFailed::TooOld { oldest, .. }) => return Stopped::Ended(End::Trimmed { oldest }),
        Err(failed) => return Stopped::Failed(failed),
    };
    Stopped::Ended(loop {
        let signal = subscription.next_signal().await;
        match signal {
            _ if log_of(&subscription) != feed.source.log => break End::LogChanged,
            Ok(Some(Signal::Batch(batch))) => {
                let items = items(&batch);
                feed.state.lock().ring.push(items, batch.next_offset());
            }
            Ok(Some(Signal::Lagged {
                lost,
                at: Some(oldest),
            })) if lost > 0 => break End::Trimmed { oldest },
            Ok(Some(Signal::Deleted) | None) => {
                let why = "the stream was deleted".to_owned();
                break End::Over { why };
            }
            Ok(Some(_)) => {}
            Err(ReadFailed::Reset { .. }) => break End::LogChanged,
            Err(failed) => return Stopped::Failed(failed),
        }
    })
}

/// Converts a batch into the events that browsers receive.
pub(crate) fn items(batch: &Batch) -> Vec<Arc<Item>> {
    let arrived = Instant::now();
    let mut skipped = batch.skipped_before();
    let of_event = |event: felix_client::Event| {
        let mut item = Item::new(event.offset, event.payload, arrived);
        item.time_us = event.timestamp_micros.unwrap_or(0);
        item.skipped_before = std::mem::take(&mut skipped);
        Arc::new(item)
    };
    batch.events().map(of_event).collect()
}
