//! Keeps a consumer in its group, and subscribes it to the topics that the source names.
//!
//! Each partition has its own bounded queue in librdkafka, so a slow task delays only its own fetches. A dedicated
//! thread polls for the group's events, so the consumer never exceeds `max.poll.interval.ms`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::client::DefaultClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, ClientContext, Statistics, TopicPartitionList};
use tokio::sync::{mpsc, oneshot};

use super::client_log::ClientLog;
use super::notices::Notices;
use super::{blocking, login, matches, unavailable};
use crate::failure::{Failure, Outcome};
use crate::limits::{REFRESH_INTERVAL, REQUEST_TIMEOUT};
use crate::record::Partition;
use crate::source::Change;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The refusals that a retry cannot fix, with advice for each.
const FATAL: [(Code, &str); 6] = [
    (
        Code::InvalidSessionTimeout,
        "set `session_timeout` within the broker's limits, by default 6s to 30m",
    ),
    (
        Code::GroupAuthorizationFailed,
        "give the login permission to read as this group",
    ),
    (
        Code::InconsistentGroupProtocol,
        "other consumers use this group; set another `group`",
    ),
    (Code::InvalidGroupId, "set another `group`"),
    (Code::GroupMaxSizeReached, "run fewer instances"),
    (
        Code::UnsupportedAssignor,
        "remove `group.remote.assignor` from `properties`",
    ),
];

pub(super) struct Group {
    config: ClientConfig,
    /// The topic names and patterns to subscribe to.
    pub(super) names: Vec<String>,
    /// The consumer. It is replaced when a topic is recreated, because librdkafka would keep waiting for the new topic
    /// to reach the old topic's leader epoch.
    consumer: Mutex<Arc<BaseConsumer<Member>>>,
    /// The topics that matched `names` at the last lookup.
    topics: Mutex<Vec<String>>,
    is_leaving: AtomicBool,
}

/// The callbacks of one consumer.
#[derive(Default)]
pub(super) struct Member {
    consumer: OnceLock<Weak<BaseConsumer<Self>>>,
    changes: OnceLock<mpsc::UnboundedSender<Change>>,
    /// Each partition's queue, held here from the assignment until a task takes it.
    pub(super) queues: Mutex<BTreeMap<Partition, PartitionQueue<Self>>>,
    pub(super) notices: Mutex<Notices>,
    pub(super) cluster_id: OnceLock<Option<String>>,
    log: ClientLog,
    poller: OnceLock<Thread>,
    /// One sender for each waiting `await_notices` call. The polling thread drops them when its event queue is empty,
    /// which wakes those calls.
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    /// Whether a callback ran during the poll. A poll returns nothing both when the queue is empty and when a callback
    /// handled an event, so this flag tells the two apart.
    was_called: AtomicBool,
}

impl Group {
    pub(super) fn new(config: ClientConfig, names: &[String]) -> Outcome<Self> {
        let topics = names.iter().filter(|name| !name.starts_with('^'));
        Ok(Self {
            consumer: Mutex::new(new_consumer(&config)?),
            config,
            names: names.to_vec(),
            topics: Mutex::new(topics.cloned().collect()),
            is_leaving: AtomicBool::new(false),
        })
    }

    pub(super) fn consumer(&self) -> Arc<BaseConsumer<Member>> {
        self.consumer.lock().clone()
    }

    /// Joins the group. Returns the thread that keeps the membership alive until [`leave`](Self::leave).
    pub(super) fn join(
        self: Arc<Self>,
        changes: mpsc::UnboundedSender<Change>,
    ) -> Outcome<JoinHandle<()>> {
        if self.names.iter().any(|name| name.starts_with('^')) {
            tokio::spawn(self.clone().follow_patterns());
        }
        let poller = std::thread::Builder::new().spawn(move || {
            if let Err(failure) = self.run_membership(&changes) {
                let _ = changes.send(Change::Failed(failure));
            }
        });
        poller.map_err(unavailable)
    }

    pub(super) fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Keeps the subscription up to date with the topic patterns. The pipeline matches them itself, because librdkafka
    /// and brokers each have their own pattern syntax.
    async fn follow_patterns(self: Arc<Self>) {
        let interval = self.config.get("topic.metadata.refresh.interval.ms");
        let interval = interval.and_then(|ms| ms.parse().ok()).filter(|ms| *ms > 0);
        let interval = interval.map_or(REFRESH_INTERVAL, Duration::from_millis);
        let mut is_first = true;
        while !self.is_leaving() {
            let group = self.clone();
            let Ok(topics) = blocking(move || group.matching_topics()).await else {
                tokio::time::sleep(POLL_INTERVAL * 10).await;
                continue;
            };
            if std::mem::take(&mut is_first) && topics.is_empty() {
                tracing::warn!(patterns = self.names.join(" "), "no topic matches yet");
            }
            *self.topics.lock() = topics;
            tokio::time::sleep(interval).await;
        }
    }

    fn matching_topics(&self) -> Outcome<Vec<String>> {
        let metadata = self
            .consumer()
            .fetch_metadata(None, REQUEST_TIMEOUT)
            .map_err(unavailable)?;
        let existing = metadata.topics().iter().map(|topic| topic.name());
        let named = self
            .names
            .iter()
            .map(String::as_str)
            .filter(|name| !name.starts_with('^'));
        let mut topics: Vec<String> = existing
            .filter(|topic| matches(&self.names, topic))
            .chain(named)
            .map(str::to_owned)
            .collect();
        topics.sort();
        topics.dedup();
        Ok(topics)
    }

    fn run_membership(&self, changes: &mpsc::UnboundedSender<Change>) -> Outcome {
        loop {
            let consumer = self.consumer();
            let _ = consumer.context().changes.set(changes.clone());
            self.poll_while_usable(&consumer)?;
            if consumer.close_queue().is_ok() {
                while !consumer.closed() {
                    consumer.poll(POLL_INTERVAL);
                }
            }
            if self.is_leaving() {
                // Leak the consumer. Dropping it would close it a second time, which logs an error.
                std::mem::forget(consumer);
                return Ok(());
            }
            let next = new_consumer(&self.config)?;
            *self.consumer.lock() = next;
        }
    }

    fn poll_while_usable(&self, consumer: &BaseConsumer<Member>) -> Outcome {
        let member = consumer.context();
        let mut subscribed = Vec::new();
        let _ = member.poller.set(std::thread::current());
        let mut waiting = Vec::new();
        while !self.is_leaving() && !member.notices.lock().has_recreated_topic() {
            if *self.topics.lock() != subscribed {
                subscribed.clone_from(&self.topics.lock());
                let topics: Vec<&str> = subscribed.iter().map(String::as_str).collect();
                if topics.is_empty() {
                    consumer.unsubscribe();
                } else {
                    consumer.subscribe(&topics).map_err(unavailable)?;
                }
            }
            waiting.append(&mut member.waiting.lock());
            let failure = match consumer.poll(Duration::ZERO) {
                None if member.was_called.swap(false, Ordering::Relaxed) => None,
                None => {
                    waiting.clear();
                    std::thread::park_timeout(POLL_INTERVAL);
                    None
                }
                Some(Ok(_)) => Some(unavailable(
                    "a record arrived outside its partition's queue",
                )),
                Some(Err(error)) => self.fatal(&error),
            };
            if let Some(failure) = failure {
                member.tell(Change::Failed(failure));
            }
        }
        Ok(())
    }

    fn fatal(&self, error: &KafkaError) -> Option<Failure> {
        if matches!(error, KafkaError::MessageConsumptionFatal(_)) {
            return Some(unavailable(error));
        }
        let (code, advice) = FATAL
            .iter()
            .find(|(code, _)| Some(*code) == error.rdkafka_error_code())?;
        let group = self.config.get("group.id").unwrap_or_default();
        Some(Failure::rejected(
            "group_refused",
            format!("group {group} refused this instance: {code}; {advice}"),
        ))
    }
}

fn new_consumer(config: &ClientConfig) -> Outcome<Arc<BaseConsumer<Member>>> {
    let mut consumer = login::consumer(config, Member::default())?;
    let member = consumer.context().clone();
    consumer.set_nonempty_callback(move || member.wake_poller());
    let consumer = Arc::new(consumer);
    let _ = consumer.context().consumer.set(Arc::downgrade(&consumer));
    Ok(consumer)
}

impl Member {
    /// Waits until every line that librdkafka logged before this call has been parsed into `notices`.
    pub(super) async fn await_notices(&self) {
        let (waiter, emptied) = oneshot::channel();
        self.waiting.lock().push(waiter);
        self.wake_poller();
        let _ = emptied.await;
    }

    fn wake_poller(&self) {
        if let Some(poller) = self.poller.get() {
            poller.unpark();
        }
    }

    fn note_call(&self) {
        self.was_called.store(true, Ordering::Relaxed);
    }

    fn tell(&self, change: Change) {
        if let Some(changes) = self.changes.get() {
            let _ = changes.send(change);
        }
    }
}

impl ClientContext for Member {
    super::oauth::token_callback!(note_call);

    fn log(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        self.note_call();
        if !self.notices.lock().read(facility, line) {
            self.log.log(level, facility, line);
        }
    }

    fn stats(&self, statistics: Statistics) {
        self.note_call();
        DefaultClientContext.stats(statistics);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        self.note_call();
        self.log.error(error, reason);
    }
}

impl ConsumerContext for Member {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        self.note_call();
        match rebalance {
            // Give each partition its own queue before fetching begins, so that the queue gets all of its records.
            Rebalance::Assign(list) => {
                let Some(consumer) = self.consumer.get().and_then(Weak::upgrade) else {
                    return;
                };
                self.cluster_id
                    .get_or_init(|| consumer.client().fetch_cluster_id(Duration::ZERO));
                for partition in listed(list) {
                    self.notices.lock().forget_reset(&partition);
                    if let Some(queue) = consumer
                        .split_partition_queue(&partition.topic, partition.index.cast_signed())
                    {
                        self.queues.lock().insert(partition, queue);
                    }
                }
            }
            Rebalance::Revoke(list) => {
                let (release, released) = oneshot::channel();
                let change = if consumer.assignment_lost() {
                    Change::Lost
                } else {
                    Change::Revoked
                };
                let partitions = listed(list);
                self.tell(change(partitions.clone(), release));
                let _ = released.blocking_recv();
                self.queues
                    .lock()
                    .retain(|partition, _| !partitions.contains(partition));
            }
            Rebalance::Error(error) => self.tell(Change::Failed(unavailable(error))),
        }
    }

    fn commit_callback(&self, _: Result<(), KafkaError>, _: &TopicPartitionList) {
        self.note_call();
    }

    fn post_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Assign(list) = rebalance {
            self.tell(Change::Assigned(listed(list)));
        }
    }
}

fn listed(list: &TopicPartitionList) -> Vec<Partition> {
    list.elements()
        .iter()
        .map(|entry| Partition::new(entry.topic(), entry.partition().unsigned_abs()))
        .collect()
}
