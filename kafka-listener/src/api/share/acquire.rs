//! Acquires records for a share fetch.
//!
//! A call that claims records never waits, so no claim is made for a fetch that has been answered. Instead, a task
//! waits on each empty partition, across fetches. A fetch asks only the other partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use felix_client::raw::{List, OffsetAsk, RawOffsets, RawStream, ShareAcquire, ShareState};
use felix_wire::extension::requests::{Claimed, GroupWait};
use felix_wire::message::Start;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::super::RequestContext;
use super::super::admin::Refused;
use super::calls::{self, leader};
use super::request::{Limits, Partition};
use super::response::Acquired;
use super::sessions::{Held, Lock, Session};
use super::settings::{GroupSettings, Reset};
use crate::limits::{
    FETCH_BYTES_MAX, FETCH_WAIT_MAX, GATHERED_AT_ONCE, SHARE_RETRY_PAUSE, SHARE_WAIT,
};
use crate::routes::Target;
use crate::topics::{Topic, Topics};
use crate::wire::codes::{
    COORDINATOR_NOT_AVAILABLE, CORRUPT_MESSAGE, INVALID_REQUEST, NONE, NOT_COORDINATOR,
    NOT_LEADER_OR_FOLLOWER, TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_ID,
};

/// Finds a partition's topic and shard.
pub(super) fn find(
    context: &RequestContext,
    topics: &Topics,
    partition: Partition,
) -> Result<(Arc<Topic>, u32), i16> {
    let topic = topics.with_id(&partition.topic).ok_or(UNKNOWN_TOPIC_ID)?;
    if !context.login.may_see(&topic.stream) {
        return Err(TOPIC_AUTHORIZATION_FAILED);
    }
    Ok((Arc::clone(topic), topic.shard(partition.index)?))
}

/// A partition that may have records.
struct Ready {
    partition: Partition,
    topic: Arc<Topic>,
    shard: u32,
    broker: Target,
}

struct Fetch<'a> {
    context: &'a RequestContext,
    session: &'a mut Session,
    settings: &'a GroupSettings,
    /// How many more records and bytes the response may hold.
    left: Limits,
    records: BTreeMap<Partition, (Arc<Topic>, Vec<Claimed>)>,
    errors: BTreeMap<Partition, Refused>,
}

/// Acquires records in the session's partitions, and waits if there are none.
pub(super) async fn fetch(
    context: &RequestContext,
    session: &mut Session,
    settings: &GroupSettings,
    limits: Limits,
) -> Vec<(Partition, Result<Acquired, Refused>)> {
    if limits.records == 0 {
        return Vec::new();
    }
    let mut fetch = Fetch {
        context,
        session,
        settings,
        left: Limits {
            bytes: limits.bytes.min(FETCH_BYTES_MAX),
            ..limits
        },
        records: BTreeMap::new(),
        errors: BTreeMap::new(),
    };
    fetch.run().await;
    let acquired = fetch
        .records
        .into_iter()
        .map(|(partition, (topic, records))| {
            let acquired = Acquired::of(records, topic.stream.timestamps);
            let bytes = acquired.as_ref().map_or(0, Acquired::bytes);
            context.shared.metrics.fetched_bytes.increment(bytes as u64);
            (
                partition,
                acquired.map_err(|why| Refused::new(CORRUPT_MESSAGE, why.to_string())),
            )
        });
    // Records come last, so that they replace a later error in the same partition.
    let errors = fetch
        .errors
        .into_iter()
        .map(|(partition, refused)| (partition, Err(refused)));
    errors.chain(acquired).collect()
}

impl Fetch<'_> {
    async fn run(&mut self) {
        let asked = self.left;
        let mut deadline =
            Instant::now() + Duration::from_millis(asked.wait_ms.into()).min(FETCH_WAIT_MAX);
        if asked.bytes == 0 || self.session.sources.is_empty() {
            return sleep_until(deadline.min(Instant::now() + SHARE_RETRY_PAUSE)).await;
        }
        self.wake(None);
        // Ask again only while the response is less than half full, because each round waits for a write.
        while self.left.records > asked.records / 2 && self.left.bytes > asked.bytes / 2 {
            let ready = self.ready();
            if !ready.is_empty() {
                self.round(ready).await;
                continue;
            }
            if !self.errors.is_empty() {
                // Report an error soon, but not at once, because the client fetches again without a pause.
                deadline = deadline.min(Instant::now() + SHARE_RETRY_PAUSE);
            }
            if !self.records.is_empty() || !self.wait(deadline).await {
                return;
            }
        }
    }

    /// Returns whether a partition woke up in time.
    async fn wait(&mut self, deadline: Instant) -> bool {
        if Instant::now() >= deadline {
            return false;
        }
        let draining = &self.context.shared.draining;
        let ended = timeout_at(deadline, self.session.waits.join_next());
        match draining.run_until_cancelled(ended).await {
            Some(Ok(Some(ended))) => {
                self.wake(ended.ok());
                return true;
            }
            // Every partition has an error.
            Some(Ok(None)) => sleep_until(deadline).await,
            Some(Err(_)) | None => {}
        }
        false
    }

    /// Ends the wait of `woken`, and of the other partitions whose tasks have ended.
    fn wake(&mut self, woken: Option<Partition>) {
        let Session { waits, sources, .. } = &mut *self.session;
        let others = std::iter::from_fn(|| waits.try_join_next()).flatten();
        for partition in woken.into_iter().chain(others) {
            if let Some(source) = sources.get_mut(&partition) {
                source.waits_at = None;
            }
        }
    }

    /// The partitions to ask next, in turn.
    fn ready(&mut self) -> Vec<Ready> {
        let topics = self.context.topics();
        let routes = self.context.routes();
        let most = GATHERED_AT_ONCE.min(self.left.records as usize);
        let last = self.session.last;
        let sources = self.session.sources.iter();
        let later = sources.clone().filter(|(it, _)| Some(**it) > last);
        let mut ready = Vec::new();
        for (&partition, source) in later.chain(sources.filter(|(it, _)| Some(**it) <= last)) {
            if ready.len() == most {
                break;
            }
            if self.errors.contains_key(&partition) {
                continue;
            }
            let found = find(self.context, &topics, partition).and_then(|(topic, shard)| {
                let broker = self.context.route(&routes, &topic, shard)?;
                Ok(Ready {
                    partition,
                    topic,
                    shard,
                    broker,
                })
            });
            match found {
                Ok(found) if source.waits_at == Some(found.broker) => {}
                Ok(found) => ready.push(found),
                Err(code) => drop(self.errors.insert(partition, code.into())),
            }
        }
        self.session.last = ready.last().map(|it| it.partition).or(last);
        ready
    }

    /// Asks each partition for an equal share of what is left.
    async fn round(&mut self, ready: Vec<Ready>) {
        let count = u32::try_from(ready.len()).unwrap_or(u32::MAX);
        let max_records = self.left.records / count;
        let mut asks = Vec::new();
        for ready in ready {
            match self.start(&ready).await {
                Ok(start) => {
                    let request = ShareAcquire {
                        shard: ready.shard,
                        group: self.session.group.clone(),
                        consumer: self.session.member.clone(),
                        max_records,
                        max_bytes: (self.left.bytes / count).max(1),
                        visibility_ms: self.settings.lock_ms,
                        start,
                        policy: self.settings.policy(),
                    };
                    asks.push((ready, request));
                }
                Err(refused) => drop(self.errors.insert(ready.partition, refused)),
            }
        }
        let expires = Instant::now() + Duration::from_millis(self.settings.lock_ms.into());
        let context = self.context;
        let replies = join_all(asks.into_iter().map(|(ready, request)| async move {
            let reply = async {
                let polled = leader(context, &ready.topic, ready.shard, request).await?;
                if polled
                    .incarnation
                    .is_some_and(|it| it != ready.topic.stream.incarnation.0)
                {
                    return Err(UNKNOWN_TOPIC_ID.into());
                }
                let stream = context.stream(&ready.topic, ready.broker).await;
                Ok((
                    stream.map_err(|failed| calls::refused(&failed))?,
                    polled.records,
                ))
            };
            let reply = reply.await;
            (ready, reply)
        }));
        for (ready, reply) in replies.await {
            match reply {
                Ok((stream, records)) => {
                    if records.len() < max_records as usize {
                        self.begin_wait(&ready, Arc::clone(&stream));
                    }
                    self.hold(ready, stream, &records, expires);
                }
                Err(refused) => drop(self.errors.insert(ready.partition, refused)),
            }
        }
    }

    fn hold(
        &mut self,
        ready: Ready,
        stream: Arc<RawStream>,
        records: &List<Claimed>,
        expires: Instant,
    ) {
        if records.is_empty() {
            return;
        }
        let small = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        self.left.records = self.left.records.saturating_sub(small(records.len()));
        self.left.bytes = self.left.bytes.saturating_sub(small(records.bytes_len()));
        let mut locks = self
            .session
            .held
            .remove(&ready.partition)
            .map(|it| it.locks)
            .unwrap_or_default();
        let now = Instant::now();
        locks.retain(|_, lock| lock.expires > now);
        let incarnation = ready.topic.stream.incarnation.0;
        let (_, acquired) = self
            .records
            .entry(ready.partition)
            .or_insert_with(|| (ready.topic, Vec::new()));
        for record in records.iter() {
            locks.insert(
                record.offset,
                Lock {
                    attempts: record.attempts,
                    expires,
                },
            );
            acquired.push(record);
        }
        self.session.held.insert(
            ready.partition,
            Held {
                stream,
                incarnation,
                locks,
            },
        );
    }

    fn begin_wait(&mut self, ready: &Ready, stream: Arc<RawStream>) {
        let partition = ready.partition;
        if let Some(source) = self.session.sources.get_mut(&partition) {
            source.waits_at = Some(ready.broker);
        }
        let wait = GroupWait {
            shard: ready.shard,
            group: self.session.group.clone(),
            wait_ms: u32::try_from(SHARE_WAIT.as_millis()).unwrap_or(u32::MAX),
        };
        self.session.waits.spawn(async move {
            // The call that acquires records reports a lasting error.
            if stream.group(wait, SHARE_WAIT).await.is_err() {
                tokio::time::sleep(SHARE_RETRY_PAUSE).await;
            }
            partition
        });
    }

    /// Finds the start position to use if the partition does not have the group yet.
    async fn start(&mut self, ready: &Ready) -> Result<Start, Refused> {
        let session = &mut *self.session;
        let source = session.sources.entry(ready.partition).or_default();
        if let Some(start) = source.start {
            return Ok(start);
        }
        let new_shards = |state: &ShareState| {
            let stream = state
                .streams
                .iter()
                .find(|it| it.number == ready.topic.number);
            stream.map(|it| it.new_shards)
        };
        if new_shards(&session.state).is_none() {
            let attached =
                Box::pin(calls::attach(self.context, &session.group, &ready.topic)).await;
            session.state = attached.map_err(|refused| match refused.code {
                COORDINATOR_NOT_AVAILABLE | NOT_COORDINATOR => NOT_LEADER_OR_FOLLOWER.into(),
                _ => refused,
            })?;
        }
        let is_new = new_shards(&session.state).is_some_and(|it| ready.shard < it);
        let start = match self.settings.reset {
            Reset::Latest if is_new => Start::Latest,
            Reset::Ago(ago) if is_new => Box::pin(start_ago(self.context, ready, ago)).await?,
            Reset::Earliest | Reset::Latest | Reset::Ago(_) => Start::Earliest,
        };
        source.start = Some(start);
        Ok(start)
    }
}

/// The first record whose timestamp is at most `ago` old.
async fn start_ago(
    context: &RequestContext,
    ready: &Ready,
    ago: Duration,
) -> Result<Start, Refused> {
    let ago = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
    let ask = OffsetAsk {
        shard: ready.shard,
        at: jiff::Timestamp::now()
            .as_millisecond()
            .saturating_sub(ago)
            .max(0),
        generation: None,
    };
    let asks = List::build([ask]).map_err(|_| INVALID_REQUEST)?;
    let reply = leader(
        context,
        &ready.topic,
        ready.shard,
        RawOffsets {
            asks,
            committed: true,
        },
    )
    .await?;
    let found = reply
        .found
        .iter()
        .find(|it| it.error == NONE)
        .ok_or(NOT_LEADER_OR_FOLLOWER)?;
    Ok(u64::try_from(found.offset).map_or(Start::Latest, Start::Offset))
}
