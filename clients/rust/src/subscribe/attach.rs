//! Starts a subscription, and resumes it after an interruption.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::{Duration, SystemTime};

use felix_wire::message::{self, LogId, LogPosition, LogReset, Message};
use felix_wire::publish::Names;
use tokio::time::{Instant, sleep};

use super::merged::{MergedSubscription, begin_all};
use super::shard::ShardReader;
use super::subscription::Subscription;
use crate::address::Address;
use crate::backoff::{self, Backoff};
use crate::calls::{LinkReply, MessageCall, unexpected};
use crate::client::Client;
use crate::error::{CallFailed, ReadFailed, Refused, Retry};
use crate::frames::Frames;
use crate::session::OptionalFeatures;

/// How long to retry `not_found` when resuming. A broker that has just started may briefly not know the stream.
const NOT_FOUND_PATIENCE: Duration = Duration::from_secs(5);

/// The starting point of a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Start {
    /// Starts with the next record to be appended.
    #[default]
    Latest,
    /// Starts with the oldest retained record.
    Earliest,
    /// Starts at this offset.
    Offset(u64),
    /// Starts with the first record appended at or after this time.
    Time(SystemTime),
    /// Starts at a stored [position](Subscription::log_position). Unlike a bare offset, it lets the broker detect that
    /// the log was truncated or recreated: see [`Signal::Reset`](crate::Signal::Reset).
    Position(LogPosition),
}

/// The options of a subscription. Await it to subscribe. Made by
/// [`Client::subscribe`](crate::Client::subscribe).
#[derive(Clone, Debug)]
#[must_use = "a subscription begins when this is awaited"]
pub struct Subscribe {
    client: Client,
    stream: String,
    shard: Option<u32>,
    start: Start,
    wants: OptionalFeatures,
    stops_on_reset: bool,
}

impl Client {
    /// Subscribes to a stream. By default it reads the new records of every shard, including shards that are added later.
    pub fn subscribe(&self, stream: &str) -> Subscribe {
        Subscribe::new(self.clone(), stream)
    }
}

impl Subscribe {
    pub(crate) fn new(client: Client, stream: &str) -> Self {
        let stream = stream.to_owned();
        Self {
            client,
            stream,
            shard: None,
            start: Start::Latest,
            wants: OptionalFeatures::default(),
            stops_on_reset: false,
        }
    }

    /// Sets where the subscription starts. By default it reads only new records.
    pub fn from(mut self, start: Start) -> Self {
        self.start = start;
        self
    }

    /// Begins with the oldest record retained.
    pub fn from_earliest(self) -> Self {
        self.from(Start::Earliest)
    }

    /// Begins with this offset. On a stream of several shards, it needs [`shard`](Self::shard).
    pub fn from_offset(self, offset: u64) -> Self {
        self.from(Start::Offset(offset))
    }

    /// Begins with the first record appended at or after this time.
    pub fn from_time(self, time: SystemTime) -> Self {
        self.from(Start::Time(time))
    }

    /// Resumes at a stored [position](Subscription::log_position). On a stream of several shards, it needs
    /// [`shard`](Self::shard).
    pub fn from_position(self, position: LogPosition) -> Self {
        self.from(Start::Position(position))
    }

    /// Fails with [`ReadFailed::Reset`] when the log was truncated or recreated, instead of continuing from the first
    /// offset that changed.
    pub fn stop_on_reset(mut self) -> Self {
        self.stops_on_reset = true;
        self
    }

    /// Reads only this shard.
    pub fn shard(mut self, shard: u32) -> Self {
        self.shard = Some(shard);
        self
    }

    /// Delivers whole records: key, headers and time. Needs a broker with the `records` extension.
    pub fn records(mut self) -> Self {
        self.wants.records = true;
        self
    }

    /// Delivers the publisher of each event, if the broker knows it.
    pub fn publishers(mut self) -> Self {
        self.wants.publishers = true;
        self
    }

    /// Delivers the append time of each event.
    pub fn timestamps(mut self) -> Self {
        self.wants.timestamps = true;
        self
    }

    /// How many shards the stream has now.
    pub(super) async fn shards(&self) -> Result<u32, CallFailed> {
        Ok(self.client.stream_shards(&self.stream).await?.shards)
    }

    async fn begin(self) -> Result<Subscription, ReadFailed> {
        if let Some(shard) = self.shard {
            return self.begin_shard(shard).await;
        }
        let first = Box::pin(self.clone().begin_shard(0)).await?;
        let width = match self.shards().await {
            Err(CallFailed::Unsupported { .. }) => return Ok(first),
            width => width?,
        };
        if width > 1 && matches!(self.start, Start::Offset(_) | Start::Position(_)) {
            let message = format!(
                "the start is an offset of one shard, but {} has {width} shards; name the shard, \
                 or resume them all with `subscribe_all`",
                self.stream
            );
            return Err(Refused::invalid_argument(message).into());
        }
        let mut shards = vec![first];
        let others = (1..width).map(|shard| self.clone().shard(shard)).collect();
        shards.extend(begin_all(others).await?);
        Ok(Subscription::of_stream(MergedSubscription::new(
            shards, self,
        )))
    }

    async fn begin_shard(self, shard: u32) -> Result<Subscription, ReadFailed> {
        let target = self.client.named(&self.stream)?;
        let slot = self.client.inner.next_slot();
        let wish = SubscribeRequest {
            client: self.client,
            target,
            shard,
            wants: OptionalFeatures {
                positions: true,
                ..self.wants
            },
            stops_on_reset: self.stops_on_reset,
            slot,
        };
        let attached = wish.attach_at(self.start).await?;
        Ok(Subscription::of_shard(ShardReader::new(wish, attached)))
    }
}

impl IntoFuture for Subscribe {
    type Output = Result<Subscription, ReadFailed>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.begin())
    }
}

/// The shard and options that a subscription sends each time it subscribes or resubscribes.
#[derive(Clone, Debug)]
pub(super) struct SubscribeRequest {
    pub(super) client: Client,
    pub(super) target: Names,
    pub(super) shard: u32,
    wants: OptionalFeatures,
    slot: usize,
    stops_on_reset: bool,
}

/// A subscription that the broker accepted.
#[derive(Debug)]
pub(super) struct Attached {
    pub(super) frames: Frames,
    pub(super) broker: String,
    /// The first offset that will be delivered; `None` on in-memory streams.
    pub(super) start: Option<u64>,
    /// The log's end offset when the subscription started; `None` on in-memory streams.
    pub(super) live: Option<u64>,
    /// The id of the shard's log. `None` from a broker without the `positions` extension.
    pub(super) log: Option<LogId>,
    /// Set if the log was truncated or recreated: the offset that was requested, and the details of the reset.
    pub(super) reset: Option<(u64, LogReset)>,
}

impl SubscribeRequest {
    async fn attach_at(&self, start: Start) -> Result<Attached, ReadFailed> {
        match start {
            Start::Latest => self.attach(message::Start::Latest, None, None).await,
            Start::Earliest => self.attach(message::Start::Earliest, None, None).await,
            Start::Offset(offset) => {
                self.attach(message::Start::Offset(offset), None, None)
                    .await
            }
            Start::Time(time) => self.attach_at_time(time).await,
            Start::Position(LogPosition { log, offset }) => {
                self.attach(message::Start::Offset(offset), Some(log), None)
                    .await
            }
        }
    }

    /// Subscribes from a point in time. If no record is that recent yet, subscribes at the end of the log. It then
    /// repeats the lookup, in case a record was appended between the first lookup and the subscription.
    async fn attach_at_time(&self, time: SystemTime) -> Result<Attached, ReadFailed> {
        let stream = self.target.stream();
        let ask = || self.client.offset_for_time(stream, self.shard, time);
        if let Some(offset) = ask().await? {
            return self
                .attach(message::Start::Offset(offset), None, None)
                .await;
        }
        let latest = self.attach(message::Start::Latest, None, None).await?;
        match (ask().await?, latest.start) {
            (Some(offset), Some(start)) if offset < start => {
                self.attach(message::Start::Offset(offset), None, None)
                    .await
            }
            _ => Ok(latest),
        }
    }

    pub(super) async fn attach(
        &self,
        start: message::Start,
        log: Option<LogId>,
        at: Option<Address>,
    ) -> Result<Attached, ReadFailed> {
        let brokers = &self.client.inner.brokers;
        if self.wants.records && !brokers.granted(self.slot).await?.records() {
            return Err(CallFailed::Unsupported { feature: "records" }.into());
        }
        let tenant_id = self.target.tenant().to_owned();
        let namespace = self.target.namespace().to_owned();
        let stream = self.target.stream().to_owned();
        let request = message::Subscribe {
            tenant_id,
            namespace,
            stream,
            subscription_id: None,
            start: Some(start),
            shard: (self.shard != 0).then_some(self.shard),
            queue_capacity: None,
            records: self.wants.records,
            log,
        };
        let mut call = MessageCall::new(brokers, request);
        call.wants = self.wants;
        call.at = at;
        call.how.slot = self.slot;
        let LinkReply { link, answer } = call.send().await?;
        if let Message::SubscribeCursorError(error) = answer {
            return Err(error.into());
        }
        let Message::Subscribed(subscribed) = answer else {
            return Err(unexpected(&answer).into());
        };
        let id = subscribed.subscription_id;
        let limit = brokers.config.request_timeout;
        let frames = link.router.events(id, limit).await?;
        let reset = match start {
            message::Start::Offset(from) => subscribed.reset.map(|reset| (from, reset)),
            message::Start::Latest | message::Start::Earliest => None,
        };
        if let Some((from, LogReset { cause, offset: at })) = reset {
            if self.stops_on_reset {
                return Err(ReadFailed::Reset { cause, from, at });
            }
            let stream = self.target.stream();
            tracing::warn!(stream, shard = self.shard, from, at, "the log was {cause}");
        }
        let broker = link.broker.to_string();
        Ok(Attached {
            frames,
            broker,
            start: subscribed.start_offset,
            live: subscribed.live_offset.or(subscribed.start_offset),
            log: subscribed.log,
            reset,
        })
    }

    /// Resubscribes, retrying as long as the reconnect policy allows.
    pub(super) async fn attach_again(
        &self,
        start: message::Start,
        log: Option<LogId>,
        mut at: Option<Address>,
    ) -> Result<Attached, ReadFailed> {
        let started = Instant::now();
        let mut backoff = Backoff::new(self.client.inner.brokers.config.reconnect);
        loop {
            let failed = match self.attach(start, log, at.take()).await {
                Ok(attached) => return Ok(attached),
                Err(failed) => failed,
            };
            let at_least = match failed.retry() {
                Retry::RetryAfter(after) => after,
                Retry::Retry | Retry::Redirect => Duration::ZERO,
                Retry::OutcomeUnknown | Retry::Fatal => return Err(failed),
            };
            let impatient = failed.code() == "not_found" && started.elapsed() > NOT_FOUND_PATIENCE;
            let wait = backoff.next(started.elapsed(), at_least, backoff::random());
            let Some(wait) = wait.filter(|_| !impatient) else {
                return Err(failed);
            };
            sleep(wait).await;
        }
    }
}
