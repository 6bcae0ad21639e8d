//! Commits appends to streams and a source shard's offset in one transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_client::raw::transactions::{
    Stamp, TransactionAdd, TransactionAnswer, TransactionAppend, TransactionEnd, TransactionError,
    TransactionInit, TransactionOffsets,
};
use felix_client::raw::{List, Raw, RawError, ShardsOf, Text};
use felix_client::{CallFailed, PublishFailed};
use felix_model::transaction::set_transactional;
use felix_model::{ProducerId, ProducerStamp};
use futures_util::future::{BoxFuture, join_all};

use super::group::{Group, MemberIdentity};
use super::shard::build_batch;
use super::{bad_call, check, failure, unavailable};
use crate::failure::{Class, Failure, Outcome};
use crate::once::after;
use crate::record::{Partition, Position};
use crate::transaction::{self, CommitFailed, Producer, Write, fitting};

/// The append errors that are caused by the records themselves.
const RECORD_ERRORS: [RawError; 3] = [
    RawError::MessageTooLarge,
    RawError::InvalidRecord,
    RawError::InvalidTimestamp,
];

pub(super) struct StreamProducer {
    group: Arc<Group>,
    partition: Partition,
    raw: Raw,
    id: Text,
    producer: u64,
    epoch: i16,
    /// The stamp in the coordinator's last response. While a transaction is open, the stamp identifies that
    /// transaction.
    stamp: Option<Stamp>,
    /// The next sequence of each destination shard in this epoch.
    sequences: BTreeMap<Partition, u32>,
}

/// The writes to one shard, each with its index in the transaction's full list of writes.
#[derive(Default)]
struct ShardWrites<'a> {
    writes: Vec<Write<'a>>,
    indexes: Vec<usize>,
}

impl Producer for StreamProducer {
    fn init(&mut self) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let timeout_ms = self.group.transaction_timeout.as_millis();
            let init = TransactionInit {
                id: self.id.clone(),
                timeout_ms: timeout_ms.try_into().unwrap_or(u32::MAX),
                producer: None,
                epoch: 0,
            };
            let answer = self.raw.transaction(init).await;
            let answer = answer.map_err(|error| self.init_failure(error))?;
            self.accept(&answer)?;
            self.producer = answer.producer;
            self.epoch = answer.epoch;
            self.sequences.clear();
            Ok(())
        })
    }

    fn commit<'a>(
        &'a mut self,
        writes: &'a [Write<'a>],
        offset: u64,
    ) -> BoxFuture<'a, Result<(), CommitFailed>> {
        Box::pin(async move {
            let shards = by_shard(writes);
            self.add(Vec::from_iter(shards.keys())).await?;
            let appends: Vec<_> = shards
                .iter()
                .map(|(shard, own)| self.append(shard, own))
                .collect();
            let (appended, sent) = tokio::join!(join_all(appends), self.send_offset(offset));
            for (shard, sequence) in shards.into_keys().zip(appended) {
                self.sequences.insert(shard, sequence?);
            }
            sent?;
            Ok(self.end().await?)
        })
    }
}

impl StreamProducer {
    pub(super) fn new(group: Arc<Group>, partition: &Partition) -> Self {
        let topic = group.connection.topic_name(&partition.topic);
        Self {
            id: transaction::id(group.name.as_str(), &topic, partition.index).into(),
            raw: group.connection.client.raw(),
            partition: partition.clone(),
            producer: 0,
            epoch: 0,
            stamp: None,
            sequences: BTreeMap::new(),
            group,
        }
    }

    /// Opens a transaction with these shards and the group.
    async fn add(&mut self, shards: Vec<&Partition>) -> Outcome {
        let mut streams = Vec::new();
        for shard in &shards {
            streams.push(ShardsOf {
                namespace: self.group.connection.namespace.as_str().into(),
                stream: shard.topic.as_ref().into(),
                shards: List::build([shard.index]).map_err(bad_call)?,
            });
        }
        let add = TransactionAdd {
            id: self.id.clone(),
            producer: self.producer,
            epoch: self.epoch,
            checks_stamp: true,
            stamp: self.stamp.clone(),
            streams: List::build(streams).map_err(bad_call)?,
            group: Some(self.group.name.clone()),
        };
        let answer = self.raw.transaction(add).await.map_err(unavailable)?;
        for (shard, error) in shards.iter().zip(answer.errors.iter()) {
            if error != TransactionError::NotAttempted.number() {
                check(error).map_err(|failure| failure.during(format_args!("stream {shard}")))?;
            }
        }
        self.accept(&answer)
    }

    /// Appends one batch at a time, and returns the shard's next sequence.
    async fn append(&self, shard: &Partition, own: &ShardWrites<'_>) -> Result<u32, CommitFailed> {
        let mut sequence = self.sequences.get(shard).copied().unwrap_or(0);
        let mut done = 0;
        let mut most = usize::MAX;
        while let Some(rest @ [_, ..]) = own.writes.get(done..) {
            let count = fitting(rest, usize::MAX).min(most);
            let (batch, _) = rest.split_at(count);
            match self.append_batch(shard, sequence, batch).await {
                Ok(()) => {
                    done += count;
                    sequence = after(sequence, count);
                }
                // Halve the batch until the rejected record is alone.
                Err(failure) if failure.class == Class::Rejected && count > 1 => most = count / 2,
                Err(failure) if failure.class == Class::Rejected => {
                    let refused = own.indexes.get(done).copied();
                    return Err(CommitFailed { failure, refused });
                }
                Err(failure) => return Err(failure.during(format_args!("stream {shard}")).into()),
            }
        }
        Ok(sequence)
    }

    async fn append_batch(
        &self,
        shard: &Partition,
        sequence: u32,
        writes: &[Write<'_>],
    ) -> Outcome {
        let stamp = ProducerStamp {
            id: ProducerId(self.producer),
            epoch: self.epoch,
            base_sequence: sequence.cast_signed(),
        };
        let mut batch = build_batch(stamp, writes.iter().map(|write| write.record))
            .map_err(|why| Failure::rejected("too_large", why))?;
        set_transactional(&mut batch, true);
        let append = TransactionAppend {
            id: self.id.clone(),
            number: self.stamp.clone(),
            shard: shard.index,
            generation: None,
            batch: batch.freeze(),
        };
        let namespace = &self.group.connection.namespace;
        let stream = self.raw.stream(namespace, &shard.topic);
        let stream = stream.map_err(unavailable)?;
        let appended = stream.transaction_append(append).await;
        appended.map(drop).map_err(append_failure)
    }

    /// Adds the source offset to the transaction. The group refuses the offset if it has replaced this member.
    async fn send_offset(&self, offset: u64) -> Outcome {
        let position = Position {
            offset,
            lineage: String::new(),
        };
        let MemberIdentity {
            id: member,
            generation,
        } = self.group.member();
        let offsets = TransactionOffsets {
            id: self.id.clone(),
            producer: self.producer,
            epoch: self.epoch,
            number: self.stamp.clone(),
            // Each transaction sends its offsets once, so the tag need not change.
            tag: 0,
            group: self.group.name.clone(),
            generation,
            member,
            instance: None,
            streams: self.group.offsets(&[(self.partition.clone(), position)])?,
        };
        let answer = self.group.ask(offsets).await?;
        check(answer.error)?;
        answer.errors.iter().try_for_each(check)
    }

    async fn end(&mut self) -> Outcome {
        let end = TransactionEnd {
            id: self.id.clone(),
            producer: self.producer,
            epoch: self.epoch,
            commit: true,
            stamp: self.stamp.clone(),
            caches: List::default(),
            claims: List::default(),
        };
        let answer = self.raw.transaction(end).await.map_err(unavailable)?;
        self.accept(&answer)
    }

    /// Fails if the coordinator's response has an error. Otherwise stores the response's stamp.
    fn accept(&mut self, answer: &TransactionAnswer) -> Outcome {
        if answer.error != 0 {
            let error = TransactionError::from_number(answer.error);
            let code = error.map_or("unknown", TransactionError::word);
            let failure = Failure::unavailable(code, &answer.message);
            return Err(failure.during(format_args!("transactional id {}", self.id)));
        }
        self.stamp.clone_from(&answer.stamp);
        Ok(())
    }

    fn init_failure(&self, error: CallFailed) -> Failure {
        let failure = unavailable(error).during(format_args!("transactional id {}", self.id));
        let advice = match failure.code.as_str() {
            "forbidden" => format!("grant transaction.use on the ids {}/*", self.group.name),
            "invalid_request" => "use a shorter `group`".to_owned(),
            _ => return failure,
        };
        Failure::rejected(&failure.code, format!("{}; {advice}", failure.message))
    }
}

fn by_shard<'a>(writes: &[Write<'a>]) -> BTreeMap<Partition, ShardWrites<'a>> {
    let mut shards: BTreeMap<(&str, u32), ShardWrites<'a>> = BTreeMap::new();
    for (index, write) in writes.iter().enumerate() {
        let shard = (write.address.partitioner)(write.record).unwrap_or(0);
        let own = shards.entry((&write.address.topic, shard)).or_default();
        own.writes.push(*write);
        own.indexes.push(index);
    }
    let named = shards.into_iter();
    named
        .map(|((stream, index), own)| (Partition::new(stream, index), own))
        .collect()
}

/// Converts an append error to a failure. The records are blamed only for errors that a record can cause. For example,
/// if the producer is fenced, its records must not become dead letters.
fn append_failure(error: CallFailed) -> Failure {
    let is_invalid = RECORD_ERRORS.contains(&error.raw_error());
    let failure = failure(PublishFailed::Call(error));
    let class = if is_invalid || failure.is_too_large() {
        Class::Rejected
    } else {
        Class::Unavailable
    };
    Failure { class, ..failure }
}
