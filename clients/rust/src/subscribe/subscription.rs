//! A running subscription, to every shard of a stream or to one.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use felix_wire::message::{LogId, LogPosition};

use super::event::{Batch, Event, Signal};
use super::merged::MergedSubscription;
use super::shard::ShardReader;
use crate::error::ReadFailed;

/// The records of a stream, or of the [shard](crate::Subscribe::shard) that was named. Each shard's records are in order.
///
/// Only the transport's flow control limits how far the broker sends ahead. A reader that stops makes the broker wait,
/// and delays no other subscription. After a lost connection, reading resumes at the next offset automatically. All
/// read methods are cancel-safe: dropping a future loses no event and does not interrupt a reconnection.
///
/// An offset belongs to one shard, so [`position`](Self::position) and its relatives describe the
/// [shard that delivered last](Self::shard). To store the positions of all shards, use
/// [`Client::subscribe_all`](crate::Client::subscribe_all).
#[derive(Debug)]
pub struct Subscription(Shards);

#[derive(Debug)]
enum Shards {
    One(Box<ShardReader>),
    All {
        merged: MergedSubscription,
        /// The shard that delivered last.
        latest: u32,
    },
}

impl Subscription {
    pub(super) fn of_shard(reader: ShardReader) -> Self {
        Self(Shards::One(Box::new(reader)))
    }

    pub(super) fn of_stream(merged: MergedSubscription) -> Self {
        Self(Shards::All { merged, latest: 0 })
    }

    /// The next event, or `None` if the stream was deleted or the broker ended the subscription cleanly. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Event>, ReadFailed> {
        poll_fn(|cx| self.poll_next_event(cx)).await
    }

    /// All events of the next frame. This is the fastest way to read. Returns `None` like [`next`](Self::next).
    /// Cancel-safe.
    pub async fn next_batch(&mut self) -> Result<Option<Batch>, ReadFailed> {
        loop {
            match self.next_signal().await? {
                Some(Signal::Batch(batch)) => return Ok(Some(batch)),
                Some(Signal::Deleted) | None => return Ok(None),
                Some(
                    Signal::Resumed { .. }
                    | Signal::Moved { .. }
                    | Signal::Lagged { .. }
                    | Signal::Reset { .. },
                ) => {}
            }
        }
    }

    /// The next batch, or a notice about one shard. Cancel-safe. If [`next`](Self::next) has read part of a batch, this
    /// method does not return the rest of that batch.
    pub async fn next_signal(&mut self) -> Result<Option<Signal>, ReadFailed> {
        poll_fn(|cx| self.poll_signal(cx)).await
    }

    /// The shard of the latest event, signal or error. Before the first, it is the lowest shard that is read.
    #[must_use]
    pub fn shard(&self) -> u32 {
        match &self.0 {
            Shards::One(reader) => reader.shard(),
            Shards::All { latest, .. } => *latest,
        }
    }

    /// The offset after the shard's last delivered event. Subscribe from it to resume. `None` on in-memory streams.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.reader()?.position()
    }

    /// The log that the latest events came from. `None` from a broker without the `positions` extension.
    #[must_use]
    pub fn log(&self) -> Option<LogId> {
        self.reader()?.log
    }

    /// The [position](Self::position), with the id of its log. Store it, and resume with
    /// [`from_position`](crate::Subscribe::from_position).
    #[must_use]
    pub fn log_position(&self) -> Option<LogPosition> {
        let (log, offset) = self.log().zip(self.position())?;
        Some(LogPosition { log, offset })
    }

    /// How many times the subscription found that a log was truncated or recreated; see [`Signal::Reset`].
    #[must_use]
    pub fn resets(&self) -> u64 {
        match &self.0 {
            Shards::One(reader) => reader.resets,
            Shards::All { merged, .. } => merged.resets(),
        }
    }

    /// The shard's end offset when the subscription began. Records below it already existed at that time. `None` on
    /// in-memory streams.
    #[must_use]
    pub fn live_offset(&self) -> Option<u64> {
        self.reader()?.live
    }

    /// How many events were missed so far, because reading was too slow or they were deleted.
    #[must_use]
    pub fn lost(&self) -> u64 {
        match &self.0 {
            Shards::One(reader) => reader.lost,
            Shards::All { merged, .. } => merged.lost(),
        }
    }

    /// As [`next`](Self::next), for hand-written futures.
    pub fn poll_next_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Event>, ReadFailed>> {
        let (merged, latest) = match &mut self.0 {
            Shards::One(reader) => return reader.poll_next_event(cx),
            Shards::All { merged, latest } => (merged, latest),
        };
        Poll::Ready(match ready!(merged.poll_next_event(cx)) {
            Ok(event) => Ok(event.inspect(|event| *latest = event.shard)),
            Err(failed) => {
                *latest = failed.shard;
                Err(failed.why)
            }
        })
    }

    /// As [`next_signal`](Self::next_signal), for hand-written futures.
    pub fn poll_signal(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Signal>, ReadFailed>> {
        let (merged, latest) = match &mut self.0 {
            Shards::One(reader) => return reader.poll_signal(cx),
            Shards::All { merged, latest } => (merged, latest),
        };
        let (shard, outcome) = match ready!(merged.poll_signal(cx)) {
            Ok(Some((shard, signal))) => (shard, Ok(Some(signal))),
            Ok(None) => (*latest, Ok(None)),
            Err(failed) => (failed.shard, Err(failed.why)),
        };
        *latest = shard;
        Poll::Ready(outcome)
    }

    fn reader(&self) -> Option<&ShardReader> {
        match &self.0 {
            Shards::One(reader) => Some(reader),
            Shards::All { merged, latest } => merged.shard(*latest)?.reader(),
        }
    }
}

impl futures_core::Stream for Subscription {
    type Item = Result<Event, ReadFailed>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_next_event(cx).map(Result::transpose)
    }
}
