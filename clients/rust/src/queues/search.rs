//! Finds the offset of a scheduled job that has fallen due. The shard does not remember it, so this reads the stream.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use felix_model::Records;
use felix_wire::{Code, Failure};
use tokio::time::{Instant, sleep, timeout};

use super::store::Schedule;
use super::{ID_HEADER, Queue};
use crate::error::{CallFailed, Refused, Retry};
use crate::groups::JobAddress;
use crate::keyed::unsendable;
use crate::raw::transactions::KafkaFetch;
use crate::raw::{FetchShard, FetchStream, FetchedShard, List, RawError};

/// The job is usually among the first few records.
const FETCH_BYTES: u32 = 64 * 1024;

/// How far the clock of the job's adder may have been ahead of the broker's.
const CLOCK_SLACK_MS: u64 = 60_000;

/// A leader that is silent for longer may have been replaced.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause before a shard without a leader is asked again.
const LEADER_PAUSE: Duration = Duration::from_millis(100);

impl Queue {
    pub(super) async fn search(
        &self,
        id: &str,
        schedule: Schedule,
    ) -> Result<Option<JobAddress>, CallFailed> {
        let shard = schedule.shard;
        // A lookup by time does not see beyond an open transaction, so the search then starts at the visible end.
        let visible_end = self.group().describe(shard).await?.tail;
        // An operator may have run the job early.
        let earliest_ms = schedule.added_ms.min(schedule.due_ms);
        for since_ms in [schedule.due_ms, earliest_ms.saturating_sub(CLOCK_SLACK_MS)] {
            let since = UNIX_EPOCH + Duration::from_millis(since_ms);
            let first = self.0.client.offset_for_time(self.name(), shard, since);
            let from = first.await?.unwrap_or(visible_end);
            if let Some(offset) = self.search_from(id, shard, from).await? {
                return Ok(Some(JobAddress { shard, offset }));
            }
        }
        Ok(None)
    }

    async fn search_from(
        &self,
        id: &str,
        shard: u32,
        mut from: u64,
    ) -> Result<Option<u64>, CallFailed> {
        let mut end = u64::MAX;
        while from < end {
            let (fetched, mut batches) = self.fetch(shard, from).await?;
            end = end.min(fetched.high_watermark);
            if batches.is_empty() && fetched.start <= from {
                break;
            }
            from = from.max(fetched.start);
            while !batches.is_empty() {
                let records = Records::new(&batches).map_err(unreadable)?;
                let header = *records.header();
                for record in records {
                    let record = record.map_err(unreadable)?;
                    let found = record.headers.last(ID_HEADER.as_bytes()).flatten();
                    if found.is_some_and(|found| found == id) {
                        return Ok(Some(record.offset.0));
                    }
                }
                from = from.max(header.next_offset().0);
                batches = batches.slice(header.total_bytes().min(batches.len())..);
            }
        }
        Ok(None)
    }

    /// Returns no batches if `offset` is outside the log.
    async fn fetch(&self, shard: u32, offset: u64) -> Result<(FetchedShard, Bytes), CallFailed> {
        let client = &self.0.client;
        let wanted = FetchShard {
            shard,
            offset,
            max_bytes: FETCH_BYTES,
            generation: None,
            last_generation: None,
        };
        let stream = FetchStream {
            namespace: client.namespace.as_str().into(),
            stream: self.name().into(),
            incarnation: 0,
            shards: List::build([wanted]).map_err(unsendable)?,
        };
        // Only this kind of fetch reads beyond an open transaction.
        let fetch = KafkaFetch {
            max_bytes: FETCH_BYTES,
            min_bytes: 0,
            max_wait_ms: 0,
            committed: false,
            streams: List::build([stream]).map_err(unsendable)?,
        };
        let deadline = Instant::now() + client.inner.brokers.config.request_timeout;
        loop {
            let attempt = timeout(FETCH_TIMEOUT, self.fetch_at_leader(shard, fetch.clone()));
            match attempt.await.unwrap_or_else(|_| Err(unavailable(shard))) {
                Err(failed) if failed.retry() != Retry::Fatal && Instant::now() < deadline => {}
                fetched => return fetched,
            }
            sleep(LEADER_PAUSE).await;
        }
    }

    async fn fetch_at_leader(
        &self,
        shard: u32,
        fetch: KafkaFetch,
    ) -> Result<(FetchedShard, Bytes), CallFailed> {
        let leader = self.0.client.raw().at_leader(self.name(), shard).await?;
        let answer = leader.kafka_fetch(fetch).await?;
        let fetched = answer
            .shards
            .iter()
            .next()
            .ok_or_else(|| unreadable("it has no shard"))?;
        let error = RawError::from_number(fetched.error);
        if fetched.error == 0 || error == Some(RawError::OffsetOutOfRange) {
            return Ok((fetched, answer.batches.joined()));
        }
        if error == Some(RawError::TopicAuthorizationFailed) {
            let message = "finding a job by its id needs the permission to subscribe";
            return Err(Refused::from(Failure::new(Code::Forbidden, message)).into());
        }
        Err(unavailable(shard))
    }
}

fn unavailable(shard: u32) -> CallFailed {
    let message = format!("shard {shard} cannot be read now; try again");
    Refused::from(Failure::new(Code::ShardUnavailable, message)).into()
}

fn unreadable(why: impl std::fmt::Display) -> CallFailed {
    let what = format!("the answer to a fetch cannot be read: {why}");
    CallFailed::Protocol { what }
}
