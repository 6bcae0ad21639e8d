//! Reads topics as a member of a consumer group.
//!
//! Each partition has its own bounded queue in librdkafka, so a slow task holds up only its own fetches. One thread
//! polls for the group's events and nothing else, so it never misses `max.poll.interval.ms`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::{ClientContext, Offset, TopicPartitionList};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{blocking, client_config, missing_topic, record_of, unavailable};
use crate::config::{Cluster, Plan};
use crate::failure::{Failure, Outcome};
use crate::limits::{READ_BYTES, READ_RECORDS, REQUEST_TIMEOUT};
use crate::lock;
use crate::record::{Partition, Position, Record};
use crate::source::{Change, Feed, Source};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct TopicSource {
    consumer: Arc<BaseConsumer<Member>>,
    topics: Vec<String>,
    poller: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct Member {
    consumer: OnceLock<Weak<BaseConsumer<Self>>>,
    changes: OnceLock<mpsc::UnboundedSender<Change>>,
    /// Split off at the assignment, until a task takes them.
    queues: Mutex<BTreeMap<Partition, PartitionQueue<Self>>>,
    is_leaving: AtomicBool,
}

struct QueueFeed {
    queue: PartitionQueue<Member>,
    filled: Arc<Notify>,
}

impl TopicSource {
    pub(crate) fn new(plan: &Plan, cluster: &Cluster, topics: &[String]) -> Outcome<Self> {
        let session = plan.session_timeout.as_millis().to_string();
        let heartbeat = (plan.session_timeout / 6)
            .as_millis()
            .clamp(1, 3000)
            .to_string();
        let mut defaults = vec![
            ("queued.max.messages.kbytes", "4096"),
            ("fetch.queue.backoff.ms", "10"),
            ("fetch.wait.max.ms", "100"),
        ];
        // The newer group protocol takes these from the broker, and refuses them here.
        if cluster
            .settings
            .properties
            .get("group.protocol")
            .is_none_or(|protocol| protocol != "consumer")
        {
            defaults.extend([
                ("partition.assignment.strategy", "cooperative-sticky"),
                ("session.timeout.ms", session.as_str()),
                ("heartbeat.interval.ms", heartbeat.as_str()),
            ]);
        }
        let consumer: BaseConsumer<Member> = client_config(cluster, &plan.directory, &defaults)?
            .set("group.id", &plan.group)
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("auto.offset.reset", "earliest")
            .create_with_context(Member::default())
            .map_err(unavailable)?;
        let consumer = Arc::new(consumer);
        let _ = consumer.context().consumer.set(Arc::downgrade(&consumer));
        Ok(Self {
            consumer,
            topics: topics.to_vec(),
            poller: Mutex::default(),
        })
    }

    /// Makes a call about partitions, and reads each one's answer.
    async fn ask<T: Send + 'static>(
        &self,
        partitions: &[Partition],
        call: fn(
            &BaseConsumer<Member>,
            TopicPartitionList,
        ) -> Result<TopicPartitionList, KafkaError>,
        read: fn(&TopicPartitionListElem<'_>) -> T,
    ) -> Outcome<Vec<T>> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let (consumer, partitions) = (self.consumer.clone(), partitions.to_vec());
        blocking(move || {
            let asked = partitions.iter().map(|partition| {
                (
                    partition.topic.to_string(),
                    partition.index.cast_signed(),
                    Offset::End,
                )
            });
            let answers = call(&consumer, asked.collect()).map_err(unavailable)?;
            let answer = |partition: &Partition| {
                let found = answers.find_partition(&partition.topic, partition.index.cast_signed());
                let found = found.ok_or_else(|| unavailable("the broker left out a partition"))?;
                found.error().map_err(unavailable)?;
                Ok(read(&found))
            };
            partitions.iter().map(answer).collect()
        })
        .await
    }
}

impl Source for TopicSource {
    fn partitions(&self) -> BoxFuture<'_, Outcome<Vec<Partition>>> {
        let (consumer, topics) = (self.consumer.clone(), self.topics.clone());
        Box::pin(blocking(move || partitions_of(&consumer, &topics)))
    }

    fn committed<'a>(
        &'a self,
        partitions: &'a [Partition],
    ) -> BoxFuture<'a, Outcome<Vec<Option<Position>>>> {
        Box::pin(self.ask(
            partitions,
            |consumer, list| consumer.committed_offsets(list, REQUEST_TIMEOUT),
            |found| {
                Some(Position {
                    offset: offset_of(found)?,
                    lineage: found.metadata().to_owned(),
                })
            },
        ))
    }

    fn ends<'a>(&'a self, partitions: &'a [Partition]) -> BoxFuture<'a, Outcome<Vec<u64>>> {
        Box::pin(self.ask(
            partitions,
            |consumer, list| consumer.offsets_for_times(list, REQUEST_TIMEOUT),
            |found| offset_of(found).unwrap_or(0),
        ))
    }

    fn join(&self) -> Outcome<mpsc::UnboundedReceiver<Change>> {
        let (sender, changes) = mpsc::unbounded_channel();
        let _ = self.consumer.context().changes.set(sender);
        let topics: Vec<&str> = self.topics.iter().map(String::as_str).collect();
        self.consumer.subscribe(&topics).map_err(unavailable)?;
        let consumer = self.consumer.clone();
        *lock(&self.poller) = Some(std::thread::spawn(move || follow_group(consumer)));
        Ok(changes)
    }

    /// librdkafka reads the committed offset for itself.
    fn open(&self, partition: &Partition, _: Option<u64>) -> Outcome<Box<dyn Feed>> {
        let queue = lock(&self.consumer.context().queues).remove(partition);
        let mut queue = queue.ok_or_else(|| unavailable(format!("{partition} is not assigned")))?;
        let filled = Arc::new(Notify::new());
        let notify = filled.clone();
        queue.set_nonempty_callback(move || notify.notify_one());
        Ok(Box::new(QueueFeed { queue, filled }))
    }

    fn commit<'a>(&'a self, positions: &'a [(Partition, Position)]) -> BoxFuture<'a, Outcome> {
        let (consumer, positions) = (self.consumer.clone(), positions.to_vec());
        Box::pin(blocking(move || {
            let mut list = TopicPartitionList::new();
            for (partition, position) in &positions {
                let mut entry = list.add_partition(&partition.topic, partition.index.cast_signed());
                entry
                    .set_offset(Offset::Offset(position.offset.cast_signed()))
                    .map_err(unavailable)?;
                if !position.lineage.is_empty() {
                    entry.set_metadata(&position.lineage);
                }
            }
            consumer
                .commit(&list, CommitMode::Sync)
                .map_err(unavailable)
        }))
    }

    fn leave(&self) -> BoxFuture<'_, ()> {
        self.consumer
            .context()
            .is_leaving
            .store(true, Ordering::Relaxed);
        let poller = lock(&self.poller).take();
        Box::pin(async move {
            let _ = tokio::task::spawn_blocking(move || poller.map(JoinHandle::join)).await;
        })
    }
}

fn follow_group(consumer: Arc<BaseConsumer<Member>>) {
    let member = consumer.context();
    while !member.is_leaving.load(Ordering::Relaxed) {
        match consumer.poll(POLL_INTERVAL) {
            None => {}
            Some(Ok(_)) => member.tell(Change::Failed(unavailable(
                "a record arrived outside its partition's queue",
            ))),
            Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => {
                member.tell(Change::Failed(unavailable(error)))
            }
            Some(Err(error)) => tracing::warn!(%error, "the source reported an error"),
        }
    }
    if consumer.close_queue().is_ok() {
        while !consumer.closed() {
            consumer.poll(POLL_INTERVAL);
        }
    }
    // Dropping it would close it again, and log that as an error.
    std::mem::forget(consumer);
}

impl Member {
    fn tell(&self, change: Change) {
        if let Some(changes) = self.changes.get() {
            let _ = changes.send(change);
        }
    }
}

impl ClientContext for Member {}

impl ConsumerContext for Member {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        match rebalance {
            // A queue that is split before fetching begins gets all of the partition's records.
            Rebalance::Assign(list) => {
                let Some(consumer) = self.consumer.get().and_then(Weak::upgrade) else {
                    return;
                };
                for partition in listed(list) {
                    if let Some(queue) = consumer
                        .split_partition_queue(&partition.topic, partition.index.cast_signed())
                    {
                        lock(&self.queues).insert(partition, queue);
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
                lock(&self.queues).retain(|partition, _| !partitions.contains(partition));
            }
            Rebalance::Error(error) => self.tell(Change::Failed(unavailable(error))),
        }
    }

    fn post_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Assign(list) = rebalance {
            self.tell(Change::Assigned(listed(list)));
        }
    }
}

impl Feed for QueueFeed {
    fn next(&mut self) -> BoxFuture<'_, Outcome<Vec<Record>>> {
        Box::pin(async move {
            loop {
                let records = self.drain()?;
                if !records.is_empty() {
                    return Ok(records);
                }
                // The callback reports only a queue that was empty, and a poll may stop short of that.
                let _ = tokio::time::timeout(Duration::from_secs(1), self.filled.notified()).await;
            }
        })
    }
}

impl QueueFeed {
    fn drain(&self) -> Outcome<Vec<Record>> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < READ_BYTES && records.len() < READ_RECORDS {
            match self.queue.poll(Duration::ZERO) {
                Some(Ok(message)) => {
                    let record = record_of(&message);
                    bytes += record.bytes();
                    records.push(record);
                }
                Some(Err(error)) if records.is_empty() => return Err(unavailable(error)),
                Some(Err(error)) => tracing::warn!(%error, "the source reported an error"),
                None => break,
            }
        }
        Ok(records)
    }
}

pub(super) fn partitions_of<C: ConsumerContext>(
    consumer: &BaseConsumer<C>,
    names: &[String],
) -> Outcome<Vec<Partition>> {
    let mut partitions = Vec::new();
    for name in names {
        let exact = Some(name.as_str()).filter(|name| !name.starts_with('^'));
        let metadata = consumer
            .fetch_metadata(exact, REQUEST_TIMEOUT)
            .map_err(|error| unreachable(consumer, &error))?;
        for topic in metadata
            .topics()
            .iter()
            .filter(|topic| super::matches(std::slice::from_ref(name), topic.name()))
        {
            if let Some(error) = topic.error() {
                return Err(missing_topic(topic.name(), RDKafkaErrorCode::from(error)));
            }
            partitions.extend(
                topic
                    .partitions()
                    .iter()
                    .map(|partition| Partition::new(topic.name(), partition.id().unsigned_abs())),
            );
        }
    }
    partitions.sort();
    partitions.dedup();
    Ok(partitions)
}

/// Polling logs the cause, such as a refused login, which the failed call does not carry.
fn unreachable<C: ConsumerContext>(consumer: &BaseConsumer<C>, error: &KafkaError) -> Failure {
    consumer.poll(POLL_INTERVAL);
    Failure::unavailable(
        "unreachable",
        format!("no broker answered; check `brokers`, `tls` and `sasl`: {error}"),
    )
}

fn listed(list: &TopicPartitionList) -> Vec<Partition> {
    list.elements()
        .iter()
        .map(|entry| Partition::new(entry.topic(), entry.partition().unsigned_abs()))
        .collect()
}

fn offset_of(entry: &TopicPartitionListElem<'_>) -> Option<u64> {
    if let Offset::Offset(offset) = entry.offset() {
        offset.try_into().ok()
    } else {
        None
    }
}
