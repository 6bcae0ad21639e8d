//! Subscribes to all shards of a stream and merges their events. It follows the shards that are added.

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use felix_wire::message::LogPosition;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::attach::{Start, Subscribe};
use super::event::{Batch, Event, Signal};
use super::subscription::Subscription;
use crate::client::Client;
use crate::error::{CallFailed, ReadFailed, Retry};

/// How often a subscription asks whether its stream has more shards.
const WIDTH_INTERVAL: Duration = Duration::from_secs(2);

/// Reading one shard failed. The other shards continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard {shard}: {why}")]
#[non_exhaustive]
pub struct ShardFailed {
    /// The shard.
    pub shard: u32,
    /// The cause.
    #[source]
    pub why: ReadFailed,
}

/// The options of a subscription to all shards. Await it to subscribe. Made by
/// [`Client::subscribe_all`](crate::Client::subscribe_all).
#[derive(Clone, Debug)]
#[must_use = "a subscription begins when this is awaited"]
pub struct SubscribeAll {
    /// The options that all shards share.
    each: Subscribe,
    resume: BTreeMap<u32, Start>,
}

impl Client {
    /// Begins a subscription to all shards of a stream, merged.
    pub fn subscribe_all(&self, stream: &str) -> SubscribeAll {
        SubscribeAll::new(self.clone(), stream)
    }
}

impl SubscribeAll {
    pub(crate) fn new(client: Client, stream: &str) -> Self {
        Self {
            each: Subscribe::new(client, stream),
            resume: BTreeMap::new(),
        }
    }

    /// Sets the starting point for every shard.
    pub fn from(mut self, start: Start) -> Self {
        self.each = self.each.from(start);
        self
    }

    /// Begins with the oldest record of every shard.
    pub fn from_earliest(self) -> Self {
        self.from(Start::Earliest)
    }

    /// Resumes from these [positions](MergedSubscription::positions), which are the next offset to read in each shard.
    /// Shards without a position use the normal starting point.
    pub fn resume(mut self, positions: BTreeMap<u32, u64>) -> Self {
        let start = |(shard, offset)| (shard, Start::Offset(offset));
        self.resume = positions.into_iter().map(start).collect();
        self
    }

    /// Like [`resume`](Self::resume), but from
    /// [positions that also identify the log](MergedSubscription::log_positions). A shard without a position was added
    /// since, so it is read from its start. So is every shard of a stream that was recreated.
    pub fn resume_at(mut self, positions: BTreeMap<u32, LogPosition>) -> Self {
        let start = |(shard, position)| (shard, Start::Position(position));
        self.resume = positions.into_iter().map(start).collect();
        self
    }

    /// See [`Subscribe::stop_on_reset`].
    pub fn stop_on_reset(mut self) -> Self {
        self.each = self.each.stop_on_reset();
        self
    }

    /// Delivers whole records: key, headers and time. Needs a broker with the `records` extension.
    pub fn records(mut self) -> Self {
        self.each = self.each.records();
        self
    }

    /// Delivers the publisher of each event, if the broker knows it.
    pub fn publishers(mut self) -> Self {
        self.each = self.each.publishers();
        self
    }

    /// Delivers the append time of each event.
    pub fn timestamps(mut self) -> Self {
        self.each = self.each.timestamps();
        self
    }

    async fn begin(self) -> Result<MergedSubscription, ReadFailed> {
        let Self { mut each, resume } = self;
        let width = each.shards().await?;
        let resumed = resume
            .range(..width)
            .map(|(shard, start)| each.clone().shard(*shard).from(*start));
        let mut shards = begin_all(resumed.collect()).await?;
        if resume.values().any(|it| matches!(it, Start::Position(_))) {
            each = each.from_earliest();
        }
        let others = (0..width).filter(|shard| !resume.contains_key(shard));
        let others = others.map(|shard| each.clone().shard(shard)).collect();
        shards.extend(begin_all(others).await?);
        shards.sort_by_key(Subscription::shard);
        Ok(MergedSubscription::new(shards, each))
    }
}

/// Starts the subscriptions concurrently, and returns them in shard order.
pub(super) async fn begin_all(subscribes: Vec<Subscribe>) -> Result<Vec<Subscription>, ReadFailed> {
    let mut beginning: JoinSet<_> = subscribes.into_iter().map(Subscribe::into_future).collect();
    let mut shards = Vec::new();
    while let Some(begun) = beginning.join_next().await {
        let begun = begun.map_err(|error| CallFailed::Protocol {
            what: error.to_string(),
        })?;
        shards.push(begun?);
    }
    shards.sort_by_key(Subscription::shard);
    Ok(shards)
}

/// Waits until the stream has more than `known` shards, and subscribes to the new ones. If the stream is deleted or
/// cannot be reached, the subscriptions to the known shards report that.
async fn added_shards(each: Subscribe, known: u32) -> Result<Vec<Subscription>, ReadFailed> {
    loop {
        sleep(WIDTH_INTERVAL).await;
        let added = known..each.shards().await.unwrap_or(known);
        match begin_all(added.map(|shard| each.clone().shard(shard)).collect()).await {
            Ok(added) if !added.is_empty() => return Ok(added),
            Err(failed) if failed.retry() == Retry::Fatal && failed.code() != "not_found" => {
                return Err(failed);
            }
            Ok(_) | Err(_) => {}
        }
    }
}

impl IntoFuture for SubscribeAll {
    type Output = Result<MergedSubscription, ReadFailed>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.begin())
    }
}

/// The records of all shards of a stream. Each shard's records are in order, and the shards take turns. A shard that
/// is added later is read from its start.
#[derive(Debug)]
pub struct MergedSubscription {
    shards: Vec<Subscription>,
    /// The shard to poll first. It rotates, so that a busy shard does not starve the others.
    turn: usize,
    each: Box<Subscribe>,
    /// The task that subscribes to added shards.
    widening: JoinSet<Result<Vec<Subscription>, ReadFailed>>,
}

impl MergedSubscription {
    /// `shards` are in order, and `each` has the options for those that are added.
    pub(super) fn new(shards: Vec<Subscription>, each: Subscribe) -> Self {
        let mut merged = Self {
            shards,
            turn: 0,
            each: Box::new(each.from_earliest()),
            widening: JoinSet::new(),
        };
        merged.await_added_shards();
        merged
    }

    /// The next event of any shard; `None` when all have ended. Cancel-safe.
    ///
    /// # Errors
    /// [`ShardFailed`], once for each failed shard. The other shards continue.
    pub async fn next(&mut self) -> Result<Option<Event>, ShardFailed> {
        poll_fn(|cx| self.poll_next_event(cx)).await
    }

    /// The next events of any shard. Cancel-safe.
    pub async fn next_batch(&mut self) -> Result<Option<Batch>, ShardFailed> {
        loop {
            match self.next_signal().await? {
                Some((_, Signal::Batch(batch))) => return Ok(Some(batch)),
                Some(_) => {}
                None => return Ok(None),
            }
        }
    }

    /// The next batch or notice of any shard. Cancel-safe.
    pub async fn next_signal(&mut self) -> Result<Option<(u32, Signal)>, ShardFailed> {
        poll_fn(|cx| self.poll_signal(cx)).await
    }

    pub(super) fn poll_next_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Event>, ShardFailed>> {
        self.poll_any(cx, Subscription::poll_next_event)
    }

    pub(super) fn poll_signal(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<(u32, Signal)>, ShardFailed>> {
        self.poll_any(cx, |shard, cx| {
            let number = shard.shard();
            let named = |signal: Option<Signal>| signal.map(|signal| (number, signal));
            shard.poll_signal(cx).map(|signal| signal.map(named))
        })
    }

    /// The offset after the last delivered event of each shard. Pass it to [`SubscribeAll::resume`].
    #[must_use]
    pub fn positions(&self) -> BTreeMap<u32, u64> {
        let position = |shard: &Subscription| Some((shard.shard(), shard.position()?));
        self.shards.iter().filter_map(position).collect()
    }

    /// Each shard's position, with the id of its log. Store these, and resume with [`SubscribeAll::resume_at`].
    #[must_use]
    pub fn log_positions(&self) -> BTreeMap<u32, LogPosition> {
        let position = |shard: &Subscription| Some((shard.shard(), shard.log_position()?));
        self.shards.iter().filter_map(position).collect()
    }

    /// The subscription to one of the shards.
    #[must_use]
    pub fn shard(&self, shard: u32) -> Option<&Subscription> {
        self.shards.get(shard as usize)
    }

    /// How many events were missed so far, in all shards.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.shards.iter().map(Subscription::lost).sum()
    }

    pub(super) fn resets(&self) -> u64 {
        self.shards.iter().map(Subscription::resets).sum()
    }

    fn width(&self) -> u32 {
        u32::try_from(self.shards.len()).unwrap_or(u32::MAX)
    }

    fn await_added_shards(&mut self) {
        let adding = added_shards(Subscribe::clone(&self.each), self.width());
        self.widening.spawn(adding);
    }

    /// Takes in the subscriptions to added shards.
    fn widen(&mut self, cx: &mut Context<'_>) -> Result<(), ShardFailed> {
        while let Poll::Ready(Some(Ok(added))) = self.widening.poll_join_next(cx) {
            let shard = self.width();
            self.shards
                .extend(added.map_err(|why| ShardFailed { shard, why })?);
            self.await_added_shards();
        }
        Ok(())
    }

    fn poll_any<T>(
        &mut self,
        cx: &mut Context<'_>,
        mut poll: impl FnMut(&mut Subscription, &mut Context<'_>) -> Poll<Result<Option<T>, ReadFailed>>,
    ) -> Poll<Result<Option<T>, ShardFailed>> {
        self.widen(cx)?;
        let count = self.shards.len();
        let mut ended = 0;
        for step in 0..count {
            let index = (self.turn + step) % count;
            let Some(shard) = self.shards.get_mut(index) else {
                continue;
            };
            match poll(shard, cx) {
                Poll::Pending => {}
                Poll::Ready(Ok(None)) => ended += 1,
                Poll::Ready(Ok(found)) => {
                    self.turn = index + 1;
                    return Poll::Ready(Ok(found));
                }
                Poll::Ready(Err(why)) => {
                    let shard = shard.shard();
                    return Poll::Ready(Err(ShardFailed { shard, why }));
                }
            }
        }
        if ended == count {
            self.widening.abort_all();
            Poll::Ready(Ok(None))
        } else {
            Poll::Pending
        }
    }
}

impl futures_core::Stream for MergedSubscription {
    type Item = Result<Event, ShardFailed>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_any(cx, Subscription::poll_next_event)
            .map(Result::transpose)
    }
}
