//! A group consumer that prefetches records and settles them in batches.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::{Id, JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::delivery::Delivery;
use super::membership::Membership;
use super::poller::{PollResult, Poller};
use super::{Group, PollOptions};
use crate::backoff::ReconnectPolicy;
use crate::error::{CallFailed, Retry};

/// The options of a consumer. Await it to join the group. Made by [`Group::consumer`].
#[derive(Clone, Debug)]
#[must_use = "a consumer begins when this is awaited"]
pub struct ConsumerOptions {
    pub(super) group: Group,
    pub(super) name: String,
    pub(super) visibility: Duration,
    wait: Duration,
    session: Duration,
    max_records: u32,
    prefetch: usize,
}

impl Group {
    /// Returns the options for a new consumer. A consumer that restarts under the same name first receives the records
    /// that it had claimed before.
    pub fn consumer(&self, name: &str) -> ConsumerOptions {
        ConsumerOptions {
            group: self.clone(),
            name: name.to_owned(),
            visibility: Duration::from_secs(30),
            wait: Duration::from_secs(5),
            session: Duration::from_secs(10),
            max_records: 32,
            prefetch: 32,
        }
    }
}

impl ConsumerOptions {
    /// How long a claim lasts before the record is redelivered; 30 s by default.
    pub fn visibility(mut self, visibility: Duration) -> Self {
        self.visibility = visibility;
        self
    }

    /// How long one poll waits for records; 5 s by default. A shard can move to another consumer only between polls.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// How long this consumer may be silent before its shards are reassigned to other members; 10 s by default.
    pub fn session(mut self, session: Duration) -> Self {
        self.session = session;
        self
    }

    /// The most records that one poll returns; 32 by default.
    pub fn max_records(mut self, max_records: u32) -> Self {
        self.max_records = max_records.max(1);
        self
    }

    /// How many records may wait for [`next`](Consumer::next) in this process; 32 by default. Their claims can expire
    /// while they wait, which counts as a failed attempt. For slow work, use [`Group::worker`].
    pub fn prefetch(mut self, prefetch: usize) -> Self {
        self.prefetch = prefetch.max(1);
        self
    }

    pub(super) fn poll(&self, reclaim: bool) -> PollOptions {
        PollOptions {
            max_records: self.max_records,
            wait: self.wait,
            visibility: self.visibility,
            consumer: Some(self.name.clone()),
            reclaim,
        }
    }

    pub(super) fn policy(&self) -> ReconnectPolicy {
        self.group.client.inner.brokers.config.reconnect
    }

    async fn begin(mut self) -> Result<Consumer, CallFailed> {
        self.group.joined = Some(Instant::now());
        let member = Membership::new(self.group.clone(), &self.name, self.session);
        let (out, handed) = mpsc::channel(self.prefetch);
        let (close, closing) = watch::channel(false);
        let mut supervisor = Supervisor {
            options: Arc::new(self),
            member,
            out,
            pollers: BTreeMap::new(),
            running: JoinSet::new(),
            renew_at: Instant::now(),
            holds_until: None,
        };
        // If the first join fails, the caller gets the error instead of a consumer.
        supervisor.renew().await?;
        let task = tokio::spawn(supervisor.run(closing));
        Ok(Consumer {
            handed,
            close,
            task,
        })
    }
}

impl IntoFuture for ConsumerOptions {
    type Output = Result<Consumer, CallFailed>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.begin())
    }
}

/// A group member that polls its shards and settles records in batches.
///
/// Shards move between members as they join and leave. A revoked shard is released once its delivered records are
/// settled. Dropping the consumer stops polling and leaves the group in the background; [`close`](Self::close) waits
/// for that.
#[derive(Debug)]
pub struct Consumer {
    handed: mpsc::Receiver<PollResult>,
    close: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Consumer {
    /// The next record of any shard, or `None` once the consumer is closed. Cancel-safe. A prefetched record whose
    /// claim has lapsed is skipped, and the broker redelivers it.
    ///
    /// # Errors
    /// [`CallFailed`] when polling a shard or joining the group fails. The consumer keeps trying, so this may be called
    /// again.
    pub async fn next(&mut self) -> Result<Option<Delivery>, CallFailed> {
        loop {
            match self.handed.recv().await.transpose()? {
                Some(delivery) if delivery.has_lapsed() => {}
                next => return Ok(next),
            }
        }
    }

    /// Stops polling, releases prefetched records, waits until the delivered records are settled or their claims lapse,
    /// and leaves the group.
    pub async fn close(mut self) {
        self.close.send_replace(true);
        // Draining the queue unblocks pollers that wait for space in it. The drained records are released for
        // redelivery.
        while let Some(handed) = self.handed.recv().await {
            if let Ok(delivery) = handed {
                drop(delivery.release());
            }
        }
        let _ = (&mut self.task).await;
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.close.send_replace(true);
        self.handed.close();
        while let Ok(handed) = self.handed.try_recv() {
            drop(handed.map(Delivery::release));
        }
    }
}

/// Renews the membership, and runs one poller per assigned shard.
#[derive(Debug)]
struct Supervisor {
    options: Arc<ConsumerOptions>,
    member: Membership,
    out: mpsc::Sender<PollResult>,
    pollers: BTreeMap<u32, PollerHandle>,
    running: JoinSet<()>,
    renew_at: Instant,
    /// When the current assignment expires.
    holds_until: Option<Instant>,
}

/// The handle of one shard's poller.
#[derive(Debug)]
struct PollerHandle {
    /// Tells the poller to stop.
    stop: watch::Sender<bool>,
    task: Id,
}

/// Waits until the flag is true or its sender is dropped. Cancel-safe.
pub(super) async fn is_set(flag: &mut watch::Receiver<bool>) {
    let _ = flag.wait_for(|flag| *flag).await;
}

impl Supervisor {
    async fn run(mut self, mut closing: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                biased;
                () = is_set(&mut closing) => break,
                Some(ended) = self.running.join_next_with_id() => {
                    self.given_back(ended.map_or_else(|error| error.id(), |(id, ())| id));
                }
                () = sleep_until(self.renew_at) => self.keep().await,
            }
        }
        self.stop_all();
        drop(self.out);
        while self.running.join_next().await.is_some() {}
        self.member.leave().await;
    }

    /// Renews the membership. If the assignment expires before it is renewed, stops all pollers, because another member
    /// may own the shards by then.
    async fn keep(&mut self) {
        let renewed = match self.holds_until {
            Some(until) => timeout_at(until, self.renew()).await,
            None => Ok(self.renew().await),
        };
        let renewed = match renewed {
            Ok(renewed) => renewed,
            Err(_) => {
                self.stop_all();
                self.renew().await
            }
        };
        if let Err(failed) = renewed {
            self.not_renewed(failed);
        }
    }

    fn stop_all(&self) {
        for held in self.pollers.values() {
            held.stop.send_replace(true);
        }
    }

    /// Tells the broker which shards this consumer holds, then starts and stops pollers to match the new assignment.
    async fn renew(&mut self) -> Result<(), CallFailed> {
        let held: BTreeSet<u32> = self.pollers.keys().copied().collect();
        let asked = Instant::now();
        let assigned = self.member.renew(&held).await?;
        self.holds_until = Some(asked + assigned.holds);
        self.renew_at = Instant::now() + assigned.again;
        for (shard, held) in &self.pollers {
            if !assigned.shards.contains(shard) {
                held.stop.send_replace(true);
            }
        }
        for shard in assigned.shards {
            // A poller that is stopping must end before a new one starts on its shard.
            self.pollers.entry(shard).or_insert_with(|| {
                let (stop, stopped) = watch::channel(false);
                let options = Arc::clone(&self.options);
                let poller = Poller::new(options, shard, self.out.clone(), stopped);
                let task = self.running.spawn(poller.run()).id();
                PollerHandle { stop, task }
            });
        }
        Ok(())
    }

    /// Removes a poller that ended or panicked, and sends a heartbeat at once so that another member can take its
    /// shard.
    fn given_back(&mut self, task: Id) {
        self.pollers.retain(|_, held| held.task != task);
        self.renew_at = Instant::now();
    }

    fn not_renewed(&mut self, failed: CallFailed) {
        tracing::warn!(%failed, "the consumer's heartbeat failed");
        let now = Instant::now();
        let again = now + self.options.policy().longest;
        // Wake up by the time the assignment expires, to stop the pollers.
        let holds_until = self.holds_until.filter(|until| *until > now);
        self.renew_at = holds_until.map_or(again, |until| until.min(again));
        if failed.retry() == Retry::Fatal {
            // Another member may own the shards now. Stop the pollers, which release their shards once the delivered
            // records are settled.
            self.stop_all();
            // If the queue is full, drop the error. The consumer still has records to process, and a later heartbeat
            // reports the error again.
            let _ = self.out.try_send(Err(failed));
        }
    }
}
