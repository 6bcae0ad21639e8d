//! Reads a topic's current records, without a group.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{Offset, TopicPartitionList};

use super::admin::Admin;
use super::offsets::Quiet;
use super::source::partitions_of;
use super::{blocking, client_config, login, record_of, unavailable};
use crate::config::{Cluster, Topic};
use crate::failure::Outcome;
use crate::limits::{READ_BYTES, READ_RECORDS, REQUEST_TIMEOUT};
use crate::record::{Partition, Record};
use crate::source::{Feed, Seek};

struct Scan {
    consumer: BaseConsumer<Quiet>,
    /// The partitions that have not been read to their end yet.
    unread: Vec<i32>,
}

/// Reads a whole topic.
pub(crate) async fn scan(topic: &Topic, directory: &Path) -> Outcome<Box<dyn Feed>> {
    let consumer = consumer(&topic.cluster, directory)?;
    let name = topic.name.clone();
    blocking(move || {
        let partitions = partitions_of(&consumer, std::slice::from_ref(&name))?;
        let list = list_of(&partitions, Offset::Beginning);
        Scan::start(consumer, &list)
    })
    .await
}

/// Reads the rest of one partition.
pub(crate) async fn scan_from(
    cluster: &Cluster,
    directory: &Path,
    partition: &Partition,
    seek: Seek,
) -> Outcome<Box<dyn Feed>> {
    let consumer = consumer(cluster, directory)?;
    let partitions = [partition.clone()];
    blocking(move || {
        let list = match seek {
            Seek::Offset(offset) => {
                list_of(&partitions, Offset::Offset(offset.cast_signed().max(0)))
            }
            Seek::Time(ms) => consumer
                .offsets_for_times(
                    list_of(&partitions, Offset::Offset(ms.max(0))),
                    REQUEST_TIMEOUT,
                )
                .map_err(unavailable)?,
        };
        Scan::start(consumer, &list)
    })
    .await
}

/// Whether the topic keeps only the newest record of each key.
pub(crate) async fn is_compacted(
    cluster: &Cluster,
    directory: &Path,
    topic: &str,
) -> Outcome<bool> {
    let mut settings = Admin::new(cluster, directory)?
        .settings_to_copy(topic)
        .await?;
    let policy = settings.remove("cleanup.policy");
    let policy = policy
        .ok_or_else(|| unavailable("the broker did not return the topic's cleanup.policy"))?;
    Ok(policy.contains("compact"))
}

fn consumer(cluster: &Cluster, directory: &Path) -> Outcome<BaseConsumer<Quiet>> {
    let mut config = client_config(cluster, directory, &[("fetch.wait.max.ms", "50")])?;
    config
        // librdkafka needs a group id to assign partitions. The scan never joins this group or commits to it.
        .set("group.id", "felix-pipeline-dlq")
        .set("enable.auto.commit", "false")
        .set("auto.offset.reset", "earliest")
        .set("enable.partition.eof", "true");
    login::consumer(&config, Quiet)
}

fn list_of(partitions: &[Partition], offset: Offset) -> TopicPartitionList {
    let entry = |partition: &Partition| {
        let index = partition.index.cast_signed();
        (partition.topic.to_string(), index, offset)
    };
    partitions.iter().map(entry).collect()
}

impl Scan {
    fn start(consumer: BaseConsumer<Quiet>, list: &TopicPartitionList) -> Outcome<Box<dyn Feed>> {
        let mut unread = Vec::new();
        for entry in list.elements() {
            entry.error().map_err(unavailable)?;
            unread.push(entry.partition());
        }
        consumer.assign(list).map_err(unavailable)?;
        Ok(Box::new(Self { consumer, unread }))
    }

    fn read(&mut self) -> Outcome<Vec<Record>> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut block = BytesMut::new();
        let mut deadline = Instant::now() + REQUEST_TIMEOUT;
        while !self.unread.is_empty() && bytes < READ_BYTES && records.len() < READ_RECORDS {
            let left = deadline.saturating_duration_since(Instant::now());
            let wait = if records.is_empty() {
                left
            } else {
                Duration::ZERO
            };
            match self.consumer.poll(wait) {
                Some(Ok(message)) => {
                    let record = record_of(&message, &mut block);
                    bytes += record.bytes();
                    records.push(record);
                }
                Some(Err(KafkaError::PartitionEOF(index))) => {
                    self.unread.retain(|unread| *unread != index);
                    deadline = Instant::now() + REQUEST_TIMEOUT;
                }
                // Ignore connection errors until the deadline. librdkafka reports each unreachable broker, but keeps
                // using the others.
                Some(Err(KafkaError::MessageConsumption(
                    Code::BrokerTransportFailure
                    | Code::AllBrokersDown
                    | Code::Resolve
                    | Code::OperationTimedOut,
                ))) if !left.is_zero() => {}
                Some(Err(error)) => return Err(unavailable(error)),
                None if !records.is_empty() => break,
                None if left.is_zero() => return Err(unavailable("the broker does not answer")),
                // A poll also returns early after it has handled a log line.
                None => {}
            }
        }
        Ok(records)
    }
}

impl Feed for Scan {
    fn next(&mut self) -> BoxFuture<'_, Outcome<Vec<Record>>> {
        let next = tokio::task::block_in_place(|| self.read());
        Box::pin(std::future::ready(next))
    }
}
