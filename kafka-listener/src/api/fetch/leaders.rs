//! Splits a fetch among the brokers that lead its partitions.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use felix_client::raw::transactions::{KafkaFetch, KafkaFetched};
use felix_client::raw::{FetchShard, FetchStream, FetchedShard, List, Pieces};
use futures_util::future::{join_all, select_all};

use super::request::{PartitionFetch, Request, TopicPartition};
use super::{AbortedTransaction, DivergingEpoch, Fetched, internal};
use crate::api::brokers::Route;
use crate::api::{RequestContext, too_long};
use crate::limits::{FETCH_BYTES_MAX, SPLIT_FETCH_WAIT_MAX};
use crate::topics::Topic;
use crate::wire::codes::{NONE, NOT_LEADER_OR_FOLLOWER};

/// The partitions of a fetch that one broker leads.
struct Share<'a> {
    route: Route,
    partitions: Vec<(&'a PartitionFetch, &'a Topic)>,
    max_bytes: u32,
}

/// Fetches partitions that exist, and returns a result for each in the same order.
pub(super) async fn fetch(
    context: &RequestContext,
    request: &Request,
    found: &[(&PartitionFetch, &Topic)],
    wait: Duration,
) -> Vec<Fetched> {
    let (order, shares) = split(context, request, found);
    let calls = |wait| -> Vec<_> {
        shares
            .iter()
            .map(|share| Box::pin(share.fetch(context, request, wait)))
            .collect()
    };
    match shares.as_slice() {
        [] => {
            // Wait even though there is nothing to fetch. An immediate response would make the client fetch in a busy
            // loop.
            context
                .shared
                .draining
                .run_until_cancelled(tokio::time::sleep(wait))
                .await;
            return Vec::new();
        }
        [share] => return share.fetch(context, request, wait).await,
        _ => {}
    }
    // Ask every broker without waiting first, so that a broker with no new records cannot delay the records of the
    // others.
    let mut replies = join_all(calls(Duration::ZERO)).await;
    let has_news = replies.iter().flatten().any(Fetched::has_news);
    if !has_news && !wait.is_zero() {
        let (first, at, _) = select_all(calls(wait.min(SPLIT_FETCH_WAIT_MAX))).await;
        if let Some(reply) = replies.get_mut(at) {
            *reply = first;
        }
    }
    let replies = shares
        .iter()
        .zip(replies)
        .map(|(share, reply)| (share.route, reply.into_iter()));
    let mut replies: BTreeMap<_, _> = replies.collect();
    order
        .iter()
        .filter_map(|route| replies.get_mut(route)?.next())
        .collect()
}

/// Returns the leader of each partition, and the partitions grouped by leader.
fn split<'a>(
    context: &RequestContext,
    request: &Request,
    found: &[(&'a PartitionFetch, &'a Topic)],
) -> (Vec<Route>, Vec<Share<'a>>) {
    let routes = context.routes();
    let mut order = Vec::with_capacity(found.len());
    let mut shares: BTreeMap<Route, Vec<_>> = BTreeMap::new();
    for &(wanted, topic) in found {
        let route = context.route(&routes, topic, wanted.place.partition.unsigned_abs());
        order.push(route);
        shares.entry(route).or_default().push((wanted, topic));
    }
    let max_bytes = u32::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(FETCH_BYTES_MAX);
    let max_bytes = max_bytes / u32::try_from(shares.len().max(1)).unwrap_or(u32::MAX);
    let shares = shares.into_iter().map(|(route, partitions)| Share {
        route,
        partitions,
        max_bytes,
    });
    (order, shares.collect())
}

impl Share<'_> {
    async fn fetch(
        &self,
        context: &RequestContext,
        request: &Request,
        wait: Duration,
    ) -> Vec<Fetched> {
        let places = || self.partitions.iter().map(|(wanted, _)| &wanted.place);
        let refuse = |error| {
            places()
                .map(|place| Fetched::empty(place.clone(), error, -1))
                .collect()
        };
        let broker = match self.route {
            Ok(broker) => broker,
            Err(error) => return refuse(error),
        };
        let fetching = pin!(async {
            let fetch = KafkaFetch {
                max_bytes: self.max_bytes,
                min_bytes: u32::try_from(request.min_bytes)
                    .unwrap_or(0)
                    .min(FETCH_BYTES_MAX),
                max_wait_ms: wait.as_millis().try_into().unwrap_or(0),
                committed: request.committed,
                streams: streams(&self.partitions).map_err(too_long)?,
            };
            context.raw(broker).await?.kafka_fetch(fetch).await
        });
        let reply = context
            .shared
            .draining
            .run_until_cancelled(context.while_live(broker, fetching))
            .await;
        match reply {
            Some(Ok(reply)) => results(places(), reply),
            Some(Err(why)) => {
                tracing::debug!(%why, "a fetch failed");
                refuse(why.raw_error().number())
            }
            None => refuse(NOT_LEADER_OR_FOLLOWER),
        }
    }
}

/// Splits a reply by partition, without copying its batches.
fn results<'a>(
    places: impl Iterator<Item = &'a TopicPartition>,
    mut reply: KafkaFetched,
) -> Vec<Fetched> {
    let shards = places.zip(reply.shards.iter());
    let mut all: Vec<Fetched> = shards
        .map(|(place, shard)| got(place, &shard, reply.batches.split_to(shard.bytes as usize)))
        .collect();
    for aborted in reply.aborted.iter() {
        if let Some(got) = all.get_mut(aborted.index as usize) {
            got.aborted.push(AbortedTransaction {
                producer: aborted.producer.cast_signed(),
                first_offset: aborted.first.cast_signed(),
            });
        }
    }
    all
}

/// Builds the stream list of the broker call. Consecutive partitions of one topic share an entry.
fn streams(
    found: &[(&PartitionFetch, &Topic)],
) -> Result<List<FetchStream>, Box<dyn std::error::Error>> {
    let epoch = |epoch: i32| u64::try_from(epoch).ok();
    let mut streams: Vec<(&Topic, Vec<FetchShard>)> = Vec::new();
    for (wanted, topic) in found {
        let shard = FetchShard {
            shard: wanted.place.partition.unsigned_abs(),
            offset: wanted.offset.unsigned_abs(),
            max_bytes: u32::try_from(wanted.max_bytes).unwrap_or(0),
            generation: epoch(wanted.current_leader_epoch),
            last_generation: epoch(wanted.last_fetched_epoch),
        };
        match streams.last_mut() {
            Some((last, shards)) if last.id == topic.id => shards.push(shard),
            _ => streams.push((topic, vec![shard])),
        }
    }
    let built: Result<Vec<FetchStream>, _> = streams
        .into_iter()
        .map(|(topic, shards)| {
            List::build(shards).map(|shards| FetchStream {
                namespace: topic.stream.namespace.as_str().into(),
                stream: topic.stream.stream.as_str().into(),
                incarnation: topic.stream.incarnation.0,
                shards,
            })
        })
        .collect();
    Ok(List::build(built?)?)
}

fn got(place: &TopicPartition, shard: &FetchedShard, records: Pieces) -> Fetched {
    let offset = |offset: u64| i64::try_from(offset).unwrap_or(i64::MAX);
    if shard.error != NONE {
        return Fetched::empty(place.clone(), shard.error, -1);
    }
    let diverging = shard.diverging.map(|generation| {
        let generation = i32::try_from(generation).unwrap_or(i32::MAX);
        DivergingEpoch {
            generation,
            end: offset(shard.diverging_end),
        }
    });
    Fetched {
        place: place.clone(),
        error: NONE,
        high_watermark: offset(shard.high_watermark),
        stable: offset(shard.stable),
        log_start: offset(shard.start),
        aborted: Vec::new(),
        records: if diverging.is_some() {
            Pieces::default()
        } else {
            internal::hide(records)
        },
        diverging,
    }
}
