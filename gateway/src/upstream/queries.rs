//! Runs a browser's read-only requests. Their answers may arrive in any order.

use std::pin::Pin;
use std::time::{Duration, UNIX_EPOCH};

use felix_client::{Client, ListOptions, PageLimits};

use super::calls::{Calls, fault, read_fault};
use crate::session::ReadRequest;
use crate::session::answer::{Base64, CounterRow, RecordRead, ServerMessage};
use crate::session::fault::{Code, Fault};

pub(crate) struct QueryReply {
    /// Whether the query counted against the limit on pending reads.
    pub(crate) was_read: bool,
    pub(crate) text: String,
}

pub(crate) type PendingQuery = Pin<Box<dyn Future<Output = QueryReply> + Send>>;

impl Calls {
    /// Starts a read-only request.
    pub(crate) fn ask(&self, request: ReadRequest) -> PendingQuery {
        match request {
            ReadRequest::CacheGet { cache, key, id } => self.cache_get(cache, key, id),
            ReadRequest::CounterList {
                counter,
                prefix,
                after,
                limit,
                id,
            } => {
                let options = ListOptions {
                    prefix,
                    after,
                    limit,
                    values: true,
                };
                self.counter_list(counter, options, id)
            }
            ReadRequest::StateGet {
                stream,
                key,
                entity,
                shard,
                id,
            } => self.state_get(stream, key, entity, shard, id),
            ReadRequest::Read {
                stream,
                from,
                end,
                most,
                shard,
                id,
            } => {
                let limits = PageLimits {
                    end,
                    records: most,
                    bytes: 0,
                };
                self.read(stream, shard, from, limits, id)
            }
            ReadRequest::OffsetForTime {
                stream,
                at_us,
                shard,
                id,
            } => self.offset_for_time(stream, shard, at_us, id),
        }
    }

    fn counter_list(&self, place: usize, options: ListOptions, id: u64) -> PendingQuery {
        let counter = self.counter(place);
        Box::pin(async move {
            let text = match async { counter?.list(options).await }.await {
                Ok(page) => {
                    let rows = page.counters.into_iter();
                    let counters = rows.map(|(key, value)| CounterRow { key, value }).collect();
                    let next = page.next;
                    ServerMessage::Counters { id, counters, next }.to_text()
                }
                Err(failed) => fault(Code::ReadFailed, &failed).id(Some(id)).to_text(),
            };
            QueryReply {
                was_read: true,
                text,
            }
        })
    }

    fn cache_get(&self, place: usize, key: String, id: u64) -> PendingQuery {
        let cache = self.cache(place);
        let versions = self.versions;
        let failure = self.cache_fault(place, &"", Some(id));
        Box::pin(async move {
            let got = match cache {
                Ok(cache) => cache.get(&key).await,
                Err(failed) => Err(failed.into()),
            };
            let text = match got {
                Ok(entry) => {
                    let version = entry.as_ref().and_then(|entry| entry.version);
                    ServerMessage::CacheValue {
                        id,
                        payload: entry.map(|entry| Base64(entry.value)),
                        version: versions.then_some(version),
                    }
                    .to_text()
                }
                Err(failed) => Fault {
                    message: failed.to_string(),
                    ..failure
                }
                .to_text(),
            };
            QueryReply {
                was_read: false,
                text,
            }
        })
    }

    fn state_get(
        &self,
        place: usize,
        key: String,
        entity: String,
        shard: Option<u32>,
        id: u64,
    ) -> PendingQuery {
        let state = self.client.state(&self.stream_name(place), entity);
        let state = state.map(|state| match shard {
            Some(shard) => state.on_shard(shard),
            None => state,
        });
        Box::pin(async move {
            let got = match state {
                Ok(state) => state.read(&key).await,
                Err(failed) => Err(failed),
            };
            let text = match got {
                Ok(read) => ServerMessage::StateValue {
                    id,
                    version: read.entry.as_ref().and_then(|entry| entry.version),
                    payload: read.entry.map(|entry| Base64(entry.value)),
                    as_of: read.as_of,
                    shard,
                }
                .to_text(),
                Err(failed) => fault(Code::StateFailed, &failed).id(Some(id)).to_text(),
            };
            QueryReply {
                was_read: false,
                text,
            }
        })
    }

    fn read(
        &self,
        place: usize,
        shard: Option<u32>,
        from: u64,
        limits: PageLimits,
        id: u64,
    ) -> PendingQuery {
        let client = self.client.clone();
        let name = self.stream_name(place);
        let past_end = self.past_end;
        Box::pin(async move {
            let page = match named_or_only_shard(&client, &name, shard).await {
                Ok(shard) => {
                    let page = client.stream_read(&name, shard, from, limits).await;
                    page.map_err(|failed| read_fault(&failed, Code::ReadFailed, past_end))
                }
                Err(refusal) => Err(refusal),
            };
            let text = match page {
                Ok(page) => {
                    let records = page.records.into_iter().map(|record| RecordRead {
                        offset: record.offset,
                        payload: Base64(record.payload),
                    });
                    ServerMessage::Records {
                        id,
                        records: records.collect(),
                        next_offset: page.next_offset,
                    }
                    .to_text()
                }
                Err(refusal) => refusal.id(Some(id)).to_text(),
            };
            QueryReply {
                was_read: true,
                text,
            }
        })
    }

    fn offset_for_time(
        &self,
        place: usize,
        shard: Option<u32>,
        at_us: u64,
        id: u64,
    ) -> PendingQuery {
        let client = self.client.clone();
        let name = self.stream_name(place);
        Box::pin(async move {
            let time = UNIX_EPOCH + Duration::from_micros(at_us);
            let text = match named_or_only_shard(&client, &name, shard).await {
                Ok(shard) => match client.offset_for_time(&name, shard, time).await {
                    Ok(offset) => ServerMessage::Offset { id, offset }.to_text(),
                    Err(failed) => fault(Code::ReadFailed, &failed).id(Some(id)).to_text(),
                },
                Err(refusal) => refusal.id(Some(id)).to_text(),
            };
            QueryReply {
                was_read: true,
                text,
            }
        })
    }
}

/// Refuses a request about offsets that names no shard, unless the stream has only one.
async fn named_or_only_shard(
    client: &Client,
    stream: &str,
    named: Option<u32>,
) -> Result<u32, Fault> {
    if let Some(shard) = named {
        return Ok(shard);
    }
    match client.stream_shards(stream).await.map(|width| width.shards) {
        Ok(1) => Ok(0),
        Ok(shards) => Err(Fault::bad_request(format!(
            "the stream has {shards} shards, each with its own offsets; say which one with `shard`"
        ))),
        Err(failed) => Err(fault(Code::ReadFailed, &failed)),
    }
}
