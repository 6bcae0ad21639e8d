//! Fetches end offsets with one call for each leader. In a single call, one unavailable partition would make librdkafka
//! fail them all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer};

use super::admin::unreachable;
use super::group::Member;
use super::source::offset_of;
use super::{blocking, unavailable};
use crate::failure::{Failure, Outcome};
use crate::record::Partition;

pub(super) async fn each_end(
    consumer: Arc<BaseConsumer<Member>>,
    partitions: &[Partition],
    patience: Duration,
) -> Vec<Outcome<u64>> {
    let client = consumer.clone();
    let asked = partitions.iter().cloned().collect();
    let groups = match blocking(move || by_leader(&client, &asked, patience)).await {
        Ok(groups) => groups,
        Err(failure) => return vec![Err(failure); partitions.len()],
    };
    let answers = join_all(groups.values().map(|led| {
        let consumer = consumer.clone();
        let asked: Vec<_> = led
            .iter()
            .map(|one| (one.topic.to_string(), one.index.cast_signed(), Offset::End))
            .collect();
        blocking(move || {
            let found = consumer.offsets_for_times(asked.into_iter().collect(), patience);
            let found = found.map_err(unavailable)?;
            let entries = found.elements();
            let ends = entries.iter().map(|entry| {
                entry.error().map_err(unavailable)?;
                Ok(offset_of(entry).unwrap_or(0))
            });
            ends.collect::<Outcome<Vec<u64>>>()
        })
    }))
    .await;
    let mut ends = BTreeMap::new();
    for (led, answer) in groups.values().zip(answers) {
        match answer {
            Ok(found) => ends.extend(led.iter().zip(found.into_iter().map(Ok))),
            Err(failure) => ends.extend(led.iter().map(|one| (one, Err(failure.clone())))),
        }
    }
    let no_leader = || {
        Err(Failure::unavailable(
            "no_leader",
            "the partition has no leader; check its brokers",
        ))
    };
    partitions
        .iter()
        .map(|partition| ends.remove(partition).unwrap_or_else(no_leader))
        .collect()
}

/// Groups partitions by their leader, and leaves out those that have none. This call blocks.
fn by_leader(
    consumer: &BaseConsumer<Member>,
    partitions: &BTreeSet<Partition>,
    patience: Duration,
) -> Outcome<BTreeMap<i32, Vec<Partition>>> {
    let metadata = consumer
        .fetch_metadata(None, patience)
        .map_err(unreachable)?;
    let mut groups: BTreeMap<i32, Vec<Partition>> = BTreeMap::new();
    for topic in metadata.topics() {
        for found in topic.partitions() {
            let partition = Partition::new(topic.name(), found.id().unsigned_abs());
            if found.leader() >= 0 && partitions.contains(&partition) {
                groups.entry(found.leader()).or_default().push(partition);
            }
        }
    }
    Ok(groups)
}
