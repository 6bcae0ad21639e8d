//! Reads one partition's queue, and reports jumps in its offsets.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use rdkafka::consumer::base_consumer::PartitionQueue;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::{Offset, TopicPartitionList};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::group::Member;
use super::source::offset_of;
use super::{blocking, record_of, unavailable};
use crate::failure::Outcome;
use crate::limits::{READ_BYTES, READ_RECORDS, REQUEST_TIMEOUT};
use crate::marks::{LogId, Mark, SharedMark};
use crate::record::{Partition, Record};
use crate::source::{Cause, Feed, Jump};

const IDLE_AFTER: Duration = Duration::from_secs(1);
const SEEK_RETRY: Duration = Duration::from_millis(100);

pub(super) struct QueueFeed {
    queue: PartitionQueue<Member>,
    consumer: Arc<BaseConsumer<Member>>,
    partition: Partition,
    filled: Arc<Notify>,
    mark: SharedMark,
    /// The offset after the last record that was handed out.
    next: Option<u64>,
    /// Set when the consumer's position is no longer valid. Cleared once the consumer has moved to the oldest record.
    lost: Option<Lost>,
    /// The offset of the last reset that was handled. A fetch that was already in flight may report the same reset
    /// again, so further resets at this offset are ignored.
    handled: Option<u64>,
    /// Records taken from the queue, held until librdkafka's log is checked for an offset reset or a recreated topic.
    held: Vec<Record>,
    has_read: bool,
    is_validated: bool,
    jump: Option<Jump>,
}

#[derive(Clone)]
enum Lost {
    /// The consumer asked for this offset, but it is out of range on the broker.
    At(u64),
    /// The topic was recreated with this id.
    Topic(LogId),
}

impl Feed for QueueFeed {
    fn next(&mut self) -> BoxFuture<'_, Outcome<Vec<Record>>> {
        Box::pin(async move {
            while !self.is_validated {
                self.validate().await?;
            }
            let mut is_idle = false;
            let mut may_have_passed = true;
            while self.jump.is_none() {
                if let Some(lost) = self.lost.clone() {
                    self.restart(lost).await?;
                    continue;
                }
                if self.held.is_empty() {
                    self.held = self.drain()?;
                }
                if self.may_follow_notice() {
                    self.consumer.context().await_notices().await;
                    self.has_read = true;
                }
                let mut records = std::mem::take(&mut self.held);
                if self.consumer.context().notices.lock().has_recreated_topic() {
                    // The consumer is being replaced, and this task ends with it.
                    return std::future::pending().await;
                }
                self.keep_until_lost(&mut records);
                if let Some(last) = records.last() {
                    // If the consumer moved back, it will reach the offset in `handled` again. Clear `handled` in that
                    // case, so that a new reset at that offset is not ignored as a duplicate.
                    self.handled = self.handled.filter(|at| Some(*at) < self.next);
                    self.next = Some(last.offset + 1);
                    return Ok(records);
                }
                if self.lost.is_some() {
                    continue;
                }
                if is_idle
                    && std::mem::take(&mut may_have_passed)
                    && let Some(to) = self.position().await.filter(|to| Some(*to) > self.next)
                {
                    self.consumer.context().await_notices().await;
                    self.keep_until_lost(&mut records);
                    if self.lost.is_none() {
                        self.jump_to(Cause::NoRecords, self.next.unwrap_or(to), to);
                    }
                } else {
                    // Wait with a timeout. librdkafka notifies only when an empty queue gets a message, and a poll may
                    // have left messages in the queue.
                    is_idle = timeout(IDLE_AFTER, self.filled.notified()).await.is_err();
                    may_have_passed |= !is_idle;
                }
            }
            Ok(Vec::new())
        })
    }

    fn take_jump(&mut self) -> Option<Jump> {
        self.jump.take()
    }
}

impl QueueFeed {
    pub(super) fn open(
        consumer: Arc<BaseConsumer<Member>>,
        partition: &Partition,
        committed: Option<u64>,
        mark: SharedMark,
    ) -> Outcome<Self> {
        let queue = consumer.context().queues.lock().remove(partition);
        let mut queue = queue.ok_or_else(|| unavailable(format!("{partition} is not assigned")))?;
        let filled = Arc::new(Notify::new());
        let notify = filled.clone();
        queue.set_nonempty_callback(move || notify.notify_one());
        let Mark {
            log,
            committed: before,
            ..
        } = mark.lock().clone();
        let cluster = consumer
            .context()
            .cluster_id
            .get()
            .and_then(Option::as_deref);
        let is_ours = log
            .zip(cluster)
            .is_some_and(|(log, cluster)| log.is_of(cluster));
        let jump = before
            .zip(committed)
            .filter(|(from, to)| is_ours && to < from);
        Ok(Self {
            queue,
            consumer,
            partition: partition.clone(),
            filled,
            mark,
            next: committed,
            lost: None,
            handled: None,
            held: Vec::new(),
            has_read: false,
            is_validated: committed.is_none(),
            jump: jump.map(|(from, to)| Jump {
                cause: Cause::Truncated,
                from,
                to,
            }),
        })
    }

    /// Makes the broker check the committed leader epoch against its log. This needs a seek, because librdkafka skips
    /// the check when it resumes from a committed offset.
    async fn validate(&mut self) -> Outcome {
        let consumer = self.consumer.clone();
        let partition = self.partition.clone();
        let sought = blocking(move || {
            let mut asked = TopicPartitionList::new();
            asked.add_partition(&partition.topic, partition.index.cast_signed());
            let committed = consumer
                .committed_offsets(asked, REQUEST_TIMEOUT)
                .map_err(unavailable)?;
            if committed
                .elements()
                .iter()
                .any(|entry| offset_of(entry).is_none())
            {
                return Ok(true);
            }
            let sought = consumer
                .seek_partitions(committed, REQUEST_TIMEOUT)
                .map_err(unavailable)?;
            // A seek fails until the consumer has started to fetch.
            Ok(sought.elements().iter().all(|entry| entry.error().is_ok()))
        });
        self.is_validated = sought.await?;
        if !self.is_validated {
            sleep(SEEK_RETRY).await;
        }
        Ok(())
    }

    /// Takes the queued records. Returns an error only if it comes before the first record. The consumer's callbacks
    /// log later errors.
    fn drain(&self) -> Outcome<Vec<Record>> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut block = BytesMut::new();
        while bytes < READ_BYTES && records.len() < READ_RECORDS {
            match self.queue.poll(Duration::ZERO) {
                Some(Ok(message)) => {
                    let record = record_of(&message, &mut block);
                    bytes += record.bytes();
                    records.push(record);
                }
                Some(Err(error)) if records.is_empty() => return Err(unavailable(error)),
                Some(Err(_)) => {}
                None => break,
            }
        }
        Ok(records)
    }

    /// Whether librdkafka's log must be checked before the held records are delivered. That is needed on the first
    /// read, because the topic may have been recreated. It is also needed after a gap in the offsets, which may be an
    /// offset reset.
    fn may_follow_notice(&self) -> bool {
        let mut next = self.next.filter(|_| self.has_read);
        self.held
            .iter()
            .any(|record| next.replace(record.offset + 1) != Some(record.offset))
    }

    /// Drops the records that were fetched after an offset reset or from a recreated topic. They are fetched again
    /// after the restart.
    fn keep_until_lost(&mut self, records: &mut Vec<Record>) {
        let member = self.consumer.context();
        let mut notices = member.notices.lock();
        let cluster = member.cluster_id.get().and_then(Option::as_deref);
        if let Some((cluster, id)) = cluster.zip(notices.topic_id(&self.partition.topic)) {
            let log = LogId::new(cluster, id);
            let mut mark = self.mark.lock();
            if mark.log.as_ref().is_some_and(|old| log.replaces(old)) {
                records.clear();
                self.lost = Some(Lost::Topic(log));
                return;
            }
            mark.log = Some(log);
        }
        if let Some(at) = notices.reset(&self.partition, self.handled) {
            let mut next = self.next.unwrap_or(0);
            let is_before = |record: &&Record| {
                (std::mem::replace(&mut next, record.offset + 1)..at).contains(&record.offset)
            };
            let before = records.iter().take_while(is_before).count();
            if before < records.len() || records.is_empty() {
                self.lost = Some(Lost::At(at));
            }
            records.truncate(before);
        }
    }

    /// Moves the consumer to the oldest record.
    async fn restart(&mut self, lost: Lost) -> Outcome {
        let consumer = self.consumer.clone();
        let partition = self.partition.clone();
        let moved = blocking(move || {
            let topic = &partition.topic;
            let index = partition.index.cast_signed();
            let bounds = consumer.fetch_watermarks(topic, index, REQUEST_TIMEOUT);
            let oldest = bounds.map_err(unavailable)?.0.max(0);
            consumer.context().notices.lock().forget_reset(&partition);
            let sought = consumer.seek(topic, index, Offset::Offset(oldest), REQUEST_TIMEOUT);
            sought.map(|()| oldest.cast_unsigned()).map_err(unavailable)
        });
        let oldest = moved.await?;
        self.lost = None;
        self.handled = if let Lost::At(at) = lost {
            Some(at)
        } else {
            self.next
        };
        match lost {
            Lost::Topic(log) => {
                self.mark.lock().log = Some(log);
                self.jump_to(Cause::Recreated, self.next.unwrap_or(0), oldest);
            }
            Lost::At(at) if at < oldest => self.jump_to(
                Cause::Removed,
                self.next.map_or(at, |next| next.min(at)),
                oldest,
            ),
            Lost::At(at) if at > oldest => self.jump_to(Cause::Truncated, at, oldest),
            Lost::At(_) => {}
        }
        Ok(())
    }

    /// The consumer's position, which is past the transaction markers and control records that it has polled.
    async fn position(&self) -> Option<u64> {
        let consumer = self.consumer.clone();
        let partition = self.partition.clone();
        let position = blocking(move || {
            let all = consumer.position().map_err(unavailable)?;
            let own = all.find_partition(&partition.topic, partition.index.cast_signed());
            Ok(own.as_ref().and_then(offset_of))
        });
        position.await.ok().flatten()
    }

    fn jump_to(&mut self, cause: Cause, from: u64, to: u64) {
        self.next = Some(to);
        self.jump = Some(Jump { cause, from, to });
    }
}
