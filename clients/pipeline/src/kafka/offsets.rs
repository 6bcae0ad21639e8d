//! Reads and sets a consumer group's offsets without joining the group. Every call blocks.

use std::ops::ControlFlow;
use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use bytes::BytesMut;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};

use super::{client_config, login, missing_topic, record_of, unavailable};
use crate::config::Cluster;
use crate::failure::{Failure, Outcome};
use crate::limits::REQUEST_TIMEOUT;
use crate::record::{Partition, Record};

pub(super) const OUT_OF_RANGE: &str = "offset_out_of_range";

/// One group on one cluster.
pub(super) struct GroupOffsets {
    consumer: BaseConsumer<Quiet>,
    config: ClientConfig,
}

/// A client context that logs no errors, because the calls return them.
pub(super) struct Quiet;

impl GroupOffsets {
    pub(super) fn open(cluster: &Cluster, directory: &Path, group: &str) -> Outcome<Self> {
        let defaults = [
            ("fetch.wait.max.ms", "10"),
            ("fetch.queue.backoff.ms", "10"),
        ];
        let mut config = client_config(cluster, directory, &defaults)?;
        config
            .set("group.id", group)
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "earliest")
            .set("enable.partition.eof", "true");
        Self::with(config)
    }

    fn with(config: ClientConfig) -> Outcome<Self> {
        let consumer = login::consumer(&config, Quiet)?;
        Ok(Self { consumer, config })
    }

    pub(super) fn committed(&self, partitions: &[Partition]) -> Outcome<Vec<Option<u64>>> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let asked = list(partitions.iter().map(|partition| (partition, 0)));
        let answers = self.consumer.committed_offsets(asked, REQUEST_TIMEOUT);
        let answers = answers.map_err(unavailable)?;
        let answer = |partition: &Partition| {
            let found = answers.find_partition(&partition.topic, partition.index.cast_signed());
            let found = found.ok_or_else(|| unavailable("the broker left out a partition"))?;
            found
                .error()
                .map_err(|error| missing_topic(&partition.topic, error))?;
            Ok(found.offset().to_raw().and_then(|raw| raw.try_into().ok()))
        };
        partitions.iter().map(answer).collect()
    }

    /// Commits the group's offsets. Brokers refuse the commit while the group has members.
    pub(super) fn commit(&self, offsets: &[(&Partition, u64)]) -> Outcome {
        let offsets = list(offsets.iter().copied());
        self.consumer
            .commit(&offsets, CommitMode::Sync)
            .map_err(|error| {
                let has_members = matches!(
                    error.rdkafka_error_code(),
                    Some(
                        Code::UnknownMemberId | Code::IllegalGeneration | Code::RebalanceInProgress
                    )
                );
                if has_members {
                    group_active()
                } else {
                    unavailable(error)
                }
            })
    }

    /// The oldest offset of a partition, and its end.
    pub(super) fn bounds(&self, partition: &Partition) -> Outcome<Range<u64>> {
        let index = partition.index.cast_signed();
        let bounds = self
            .consumer
            .fetch_watermarks(&partition.topic, index, REQUEST_TIMEOUT);
        let (oldest, end) = bounds.map_err(|error| missing_topic(&partition.topic, error))?;
        Ok(oldest.max(0).cast_unsigned()..end.max(0).cast_unsigned())
    }

    /// Whether the partition ends before `offset`. Comparing with the end offset is not enough: Felix reports an end
    /// that excludes trailing empty batches, and a consumer may have committed past them. So this tries to read there.
    pub(super) fn ends_before(&self, partition: &Partition, offset: u64) -> Outcome<bool> {
        let end = self.bounds(partition)?.end;
        if offset <= end {
            return Ok(false);
        }
        let mut strict = self.config.clone();
        strict
            .set("auto.offset.reset", "error")
            .set("isolation.level", "read_uncommitted");
        match Self::with(strict)?.read(partition, offset, |_| ControlFlow::Break(())) {
            Err(failure) if failure.code == OUT_OF_RANGE => Ok(true),
            other => other.map(|_| false),
        }
    }

    /// Passes records to `visit` until it returns `Break`. Returns `None` if the partition ends first.
    pub(super) fn read<T>(
        &self,
        partition: &Partition,
        from: u64,
        visit: impl FnMut(&Record) -> ControlFlow<T>,
    ) -> Outcome<Option<T>> {
        let found = self.assign_and_read(partition, from, visit)?;
        self.consumer.unassign().map_err(unavailable)?;
        Ok(found)
    }

    fn assign_and_read<T>(
        &self,
        partition: &Partition,
        from: u64,
        mut visit: impl FnMut(&Record) -> ControlFlow<T>,
    ) -> Outcome<Option<T>> {
        self.consumer
            .assign(&list([(partition, from)]))
            .map_err(unavailable)?;
        let mut last_record = Instant::now();
        let mut block = BytesMut::new();
        loop {
            match self.consumer.poll(REQUEST_TIMEOUT) {
                Some(Ok(message)) => match visit(&record_of(&message, &mut block)) {
                    ControlFlow::Break(found) => return Ok(Some(found)),
                    ControlFlow::Continue(()) => last_record = Instant::now(),
                },
                Some(Err(KafkaError::PartitionEOF(_))) => return Ok(None),
                // Ignore connection errors for a while. The unreachable broker may not be the partition's leader.
                Some(Err(KafkaError::MessageConsumption(
                    Code::BrokerTransportFailure
                    | Code::Resolve
                    | Code::AllBrokersDown
                    | Code::OperationTimedOut,
                ))) if last_record.elapsed() < REQUEST_TIMEOUT => {}
                Some(Err(KafkaError::MessageConsumption(Code::AutoOffsetReset))) => {
                    let message = format!("{} does not exist", partition.record_id(from));
                    return Err(Failure::rejected(OUT_OF_RANGE, message));
                }
                Some(Err(error)) => return Err(unavailable(error)),
                None => return Err(unavailable("the broker does not answer")),
            }
        }
    }

    /// The offset of the first record within `from..to`, if any. Compaction and transactions leave offsets that hold no
    /// record.
    pub(super) fn first_record(
        &self,
        partition: &Partition,
        from: u64,
        to: u64,
    ) -> Outcome<Option<u64>> {
        if from >= to {
            return Ok(None);
        }
        let first = self.read(partition, from, |record| ControlFlow::Break(record.offset))?;
        Ok(first.filter(|first| *first < to))
    }
}

impl ClientContext for Quiet {
    super::oauth::token_callback!();

    fn error(&self, _: KafkaError, _: &str) {}
}

impl ConsumerContext for Quiet {}

pub(super) fn group_active() -> Failure {
    Failure::rejected(
        "group_active",
        "the group has active consumers on the copy, so its offsets were not changed; stop those consumers and try again",
    )
}

fn list<'a>(offsets: impl IntoIterator<Item = (&'a Partition, u64)>) -> TopicPartitionList {
    offsets
        .into_iter()
        .map(|(partition, offset)| {
            (
                partition.topic.to_string(),
                partition.index.cast_signed(),
                Offset::Offset(offset.cast_signed()),
            )
        })
        .collect()
}
