//! Reads streams. The offsets are kept in a Kafka group, which fences the commits of replaced members.

use std::sync::{Arc, Mutex};

use felix_client::raw::{KafkaOffsets, List, ShardsOf};
use futures_util::future::{BoxFuture, try_join_all};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::group::Group;
use super::shard::{Shard, is_out_of_range};
use super::{Connection, bad_call, check};
use crate::config::Plan;
use crate::failure::Outcome;
use crate::lock;
use crate::once::Log;
use crate::record::{Partition, Position, Record};
use crate::source::{Change, Feed, Source};

pub(crate) struct StreamSource {
    group: Arc<Group>,
    member: Mutex<Option<JoinHandle<()>>>,
}

struct ShardFeed {
    shard: Shard,
    next: Option<u64>,
}

impl StreamSource {
    pub(crate) fn new(plan: &Plan, connection: &Connection, streams: &[String]) -> Self {
        Self {
            group: Arc::new(Group::new(plan, connection, streams)),
            member: Mutex::default(),
        }
    }
}

impl Source for StreamSource {
    fn partitions(&self) -> BoxFuture<'_, Outcome<Vec<Partition>>> {
        Box::pin(self.group.partitions())
    }

    fn committed<'a>(
        &'a self,
        partitions: &'a [Partition],
    ) -> BoxFuture<'a, Outcome<Vec<Option<Position>>>> {
        Box::pin(async move {
            let namespace = self.group.connection.namespace.as_str();
            let mut streams = Vec::new();
            for partition in partitions {
                let shards = List::build([partition.index]).map_err(bad_call)?;
                streams.push(ShardsOf {
                    namespace: namespace.into(),
                    stream: partition.topic.as_ref().into(),
                    shards,
                });
            }
            let streams = Some(List::build(streams).map_err(bad_call)?);
            let ask = KafkaOffsets {
                group: self.group.name.clone(),
                streams,
                member: None,
                epoch: -1,
                stable: false,
            };
            let answer = self.group.ask(ask).await?;
            check(answer.error)?;
            let shards = answer
                .streams
                .iter()
                .flat_map(|stream| stream.shards.iter());
            let positions = shards.map(|shard| {
                let position = |offset| Position {
                    offset,
                    lineage: shard.metadata.to_string(),
                };
                check(shard.error).map(|()| u64::try_from(shard.offset).ok().map(position))
            });
            positions.collect()
        })
    }

    fn ends<'a>(&'a self, partitions: &'a [Partition]) -> BoxFuture<'a, Outcome<Vec<u64>>> {
        let shards: Vec<Shard> = partitions
            .iter()
            .map(|partition| Shard::new(&self.group.connection, partition.clone()))
            .collect();
        Box::pin(async move {
            let bounds: Vec<_> = shards.iter().map(Log::bounds).collect();
            Ok(try_join_all(bounds)
                .await?
                .into_iter()
                .map(|(_, end)| end)
                .collect())
        })
    }

    fn join(&self) -> Outcome<mpsc::UnboundedReceiver<Change>> {
        let (sender, changes) = mpsc::unbounded_channel();
        *lock(&self.member) = Some(tokio::spawn(self.group.clone().take_part(sender)));
        Ok(changes)
    }

    fn open(&self, partition: &Partition, committed: Option<u64>) -> Outcome<Box<dyn Feed>> {
        Ok(Box::new(ShardFeed {
            shard: Shard::new(&self.group.connection, partition.clone()),
            next: committed,
        }))
    }

    fn commit<'a>(&'a self, positions: &'a [(Partition, Position)]) -> BoxFuture<'a, Outcome> {
        Box::pin(self.group.commit(positions))
    }

    fn leave(&self) -> BoxFuture<'_, ()> {
        if let Some(member) = lock(&self.member).take() {
            member.abort();
        }
        Box::pin(self.group.leave())
    }
}

impl Feed for ShardFeed {
    fn next(&mut self) -> BoxFuture<'_, Outcome<Vec<Record>>> {
        Box::pin(async move {
            loop {
                let from = match self.next {
                    Some(next) => next,
                    None => self.shard.bounds().await?.0,
                };
                match self.shard.read(from).await {
                    Ok((records, next)) => {
                        self.next = Some(next);
                        if !records.is_empty() {
                            return Ok(records);
                        }
                    }
                    // The stream was truncated or recreated. Starting again repeats records, but loses none.
                    Err(failure) if is_out_of_range(&failure) && self.next.is_some() => {
                        self.next = None
                    }
                    Err(failure) => return Err(failure),
                }
            }
        })
    }
}
