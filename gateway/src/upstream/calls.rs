//! Sends a browser's writes to the brokers, and builds the replies.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use felix_client::{
    Cache, CacheFailed, CallFailed, Client, Condition, Counter, PublishFailed, Publisher,
    ReadFailed, Receipt,
};

use crate::app::App;
use crate::scope::Scope;
use crate::session::answer::ServerMessage;
use crate::session::fault::{Code, Fault, Reset};
use crate::session::message;
use crate::session::once::Once;
use crate::session::writes::Write;

/// Resolves to a write's reply, if it has one.
pub(crate) type ReplyFuture = Pin<Box<dyn Future<Output = Option<String>> + Send>>;

/// The start of a write. It resolves when the next write in the queue may start, and yields a second future that
/// resolves to this write's reply.
pub(crate) type Beginning = Pin<Box<dyn Future<Output = ReplyFuture> + Send>>;

/// Makes one session's calls to the brokers.
pub(crate) struct Calls {
    app: App,
    pub(super) scope: Arc<Scope>,
    /// The scope value that the browser sent in `join`, such as a room id.
    value: String,
    principal: Arc<str>,
    pub(super) client: Client,
    /// Whether the `past_end` feature was negotiated. The next field says the same for `cache_versions`.
    pub(super) past_end: bool,
    pub(super) versions: bool,
    publishers: BTreeMap<usize, Publisher>,
}

impl std::fmt::Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Calls")
            .field("value", &self.value)
            .finish_non_exhaustive()
    }
}

/// The negotiated features that affect replies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyFeatures {
    pub(crate) past_end: bool,
    pub(crate) versions: bool,
}

struct PreparedPublish {
    publisher: Publisher,
    payload: Bytes,
    alias: String,
}

impl Calls {
    pub(crate) fn new(
        app: App,
        client: Client,
        value: String,
        principal: Arc<str>,
        agreed: ReplyFeatures,
    ) -> Self {
        Self {
            scope: Arc::clone(&app.scope),
            app,
            value,
            principal,
            client,
            past_end: agreed.past_end,
            versions: agreed.versions,
            publishers: BTreeMap::new(),
        }
    }

    pub(crate) const fn client(&self) -> &Client {
        &self.client
    }

    /// The broker's name for the scope's stream at index `place`.
    pub(crate) fn stream_name(&self, place: usize) -> String {
        let stream = self.scope.streams.get(place);
        stream.map_or_else(String::new, |one| one.resource.name_in(&self.value))
    }

    /// Starts a write. The returned future resolves when the next write may start: once a plain publish is
    /// sent, or once any other write has finished.
    pub(crate) fn begin(&mut self, write: Write) -> Beginning {
        match write {
            Write::Publish {
                stream,
                payload,
                ack,
                id,
                once: None,
            } => self.publish(stream, &payload, ack, id),
            Write::Publish {
                stream,
                payload,
                ack,
                id,
                once: Some(once),
            } => self.publish_once(stream, &payload, once, ack, id),
            Write::Add {
                counter,
                key,
                delta,
                ttl_ms,
                id,
            } => self.count(counter, id, move |counter| async move {
                let (value, left) = match ttl_ms.map(Duration::from_millis) {
                    Some(ttl) => {
                        let added = counter.add_with_ttl(&key, delta, ttl).await?;
                        (added.value, added.expires_in)
                    }
                    None => (counter.add(&key, delta).await?, None),
                };
                let expires_in_ms = left.and_then(|left| u64::try_from(left.as_millis()).ok());
                Ok(ServerMessage::Counter {
                    id,
                    value,
                    expires_in_ms,
                })
            }),
            Write::DeleteCounter { counter, key, id } => {
                self.count(counter, id, move |counter| async move {
                    let value = counter.delete(&key).await?;
                    Ok(ServerMessage::CounterDeleted { id, value })
                })
            }
            Write::Put {
                cache,
                key,
                payload,
                id,
            } => self.write(cache, id, move |cache, ttl| {
                Box::pin(async move {
                    match ttl {
                        Some(ttl) => cache.put_with_ttl(&key, payload, ttl).await,
                        None => cache.put(&key, payload).await,
                    }
                    .map(|_| id.map(cache_ack))
                })
            }),
            Write::Delete { cache, key, id } => self.write(cache, id, move |cache, _| {
                Box::pin(async move { cache.delete(&key).await.map(|_| id.map(cache_ack)) })
            }),
            Write::PutIf {
                cache,
                key,
                payload,
                condition,
                id,
            } => self.put_if(cache, key, payload, condition, id),
            Write::DeleteIf {
                cache,
                key,
                version,
                id,
            } => self.delete_if(cache, key, version, id),
        }
    }

    #[expect(
        clippy::async_yields_async,
        reason = "the outer future starts the write, and the inner one awaits its reply"
    )]
    fn publish(&mut self, place: usize, payload: &Bytes, wants_ack: bool, id: u64) -> Beginning {
        let PreparedPublish {
            publisher,
            payload,
            alias,
        } = match self.publisher(place, payload) {
            Ok(prepared) => prepared,
            Err(failed) => return refuse(publish_fault(&failed, id)),
        };
        let app = self.app.clone();
        Box::pin(async move {
            let began = Instant::now();
            match publisher.send(payload).await {
                Ok(receipt) => Box::pin(acknowledged(app, alias, receipt, began, wants_ack, id)),
                Err(failed) => ready(Some(publish_fault(&failed, id).to_text())),
            }
        })
    }

    /// Publishes a record that the page may retry. The record is sent as a commit that has an idempotency key and
    /// changes no state. It goes to the same shard as browsers' ordinary publishes.
    #[expect(
        clippy::async_yields_async,
        reason = "the outer future starts the write, and the inner one awaits its reply"
    )]
    fn publish_once(
        &self,
        place: usize,
        payload: &Bytes,
        once: Once,
        wants_ack: bool,
        id: u64,
    ) -> Beginning {
        let (payload, alias) = self.stamped_payload(place, payload);
        let name = self.stream_name(place);
        let commit = self.client.commit(&name, once.entity, payload);
        let commit = commit.on_shard(0).once(once.key);
        let app = self.app.clone();
        Box::pin(async move {
            let began = Instant::now();
            ready(match commit.await {
                Ok(committed) => {
                    app.metrics.publish_ack(&alias, began.elapsed());
                    let offset = Some(committed.offset);
                    wants_ack.then(|| ServerMessage::Ack { id, offset }.to_text())
                }
                Err(failed) => {
                    let fault = fault(Code::PublishFailed, &failed);
                    Some(fault.id(Some(id)).to_text())
                }
            })
        })
    }

    fn publisher(
        &mut self,
        place: usize,
        payload: &Bytes,
    ) -> Result<PreparedPublish, PublishFailed> {
        let name = self.stream_name(place);
        let publisher = match self.publishers.get(&place) {
            Some(publisher) => publisher.clone(),
            None => {
                let publisher = self.client.publisher(&name)?.without_resending();
                self.publishers.insert(place, publisher.clone());
                publisher
            }
        };
        let (payload, alias) = self.stamped_payload(place, payload);
        Ok(PreparedPublish {
            publisher,
            payload,
            alias,
        })
    }

    /// Returns the payload and the stream's alias. If the stream has `stamp_sender`, the payload is prefixed
    /// with the user's name.
    fn stamped_payload(&self, place: usize, payload: &Bytes) -> (Bytes, String) {
        let stream = self.scope.streams.get(place);
        let stamped = stream.is_some_and(|stream| stream.stamp_sender);
        let payload = match stamped {
            true => stamp(&self.principal, payload),
            false => payload.clone(),
        };
        let alias = stream.map_or_else(String::new, |stream| stream.resource.alias.clone());
        (payload, alias)
    }

    #[expect(
        clippy::async_yields_async,
        reason = "the outer future starts the write, and the inner one awaits its reply"
    )]
    fn count<F>(&self, place: usize, id: u64, work: impl FnOnce(Counter) -> F) -> Beginning
    where
        F: Future<Output = Result<ServerMessage, CacheFailed>> + Send + 'static,
    {
        let work = match self.counter(place) {
            Ok(counter) => work(counter),
            Err(failed) => return refuse(fault(Code::CounterFailed, &failed).id(Some(id))),
        };
        Box::pin(async move {
            let text = match work.await {
                Ok(answer) => answer.to_text(),
                Err(failed) => fault(Code::CounterFailed, &failed).id(Some(id)).to_text(),
            };
            ready(Some(text))
        })
    }

    fn put_if(
        &self,
        place: usize,
        key: String,
        payload: Bytes,
        condition: message::Condition,
        id: u64,
    ) -> Beginning {
        let condition = match condition {
            message::Condition::Absent => Condition::Absent,
            message::Condition::Version(version) => Condition::Version(version),
        };
        self.write(place, Some(id), move |cache, ttl| {
            Box::pin(async move {
                let (applied, version) = match cache.put_if(&key, payload, condition, ttl).await {
                    Ok(version) => (true, version),
                    Err(CacheFailed::VersionMismatch { current_version }) => {
                        (false, current_version)
                    }
                    Err(failed) => return Err(failed),
                };
                Ok(Some(ServerMessage::CachePutResult {
                    id,
                    applied,
                    version,
                }))
            })
        })
    }

    fn delete_if(&self, place: usize, key: String, version: u64, id: u64) -> Beginning {
        self.write(place, Some(id), move |cache, _| {
            Box::pin(async move {
                let (applied, version) = match cache.delete_if(&key, version).await {
                    Ok(()) => (true, None),
                    Err(CacheFailed::VersionMismatch { current_version }) => {
                        (false, current_version)
                    }
                    Err(failed) => return Err(failed),
                };
                Ok(Some(ServerMessage::CacheDeleteResult {
                    id,
                    applied,
                    version,
                }))
            })
        })
    }

    #[expect(
        clippy::async_yields_async,
        reason = "the outer future starts the write, and the inner one awaits its reply"
    )]
    fn write(
        &self,
        place: usize,
        id: Option<u64>,
        work: impl FnOnce(Cache, Option<Duration>) -> WriteFuture + Send + 'static,
    ) -> Beginning {
        let cache = match self.cache(place) {
            Ok(cache) => cache,
            Err(failed) => return refuse(self.cache_fault(place, &failed, id)),
        };
        let ttl = self.scope.caches.get(place).and_then(|cache| cache.ttl);
        let failure = self.cache_fault(place, &"", id);
        Box::pin(async move {
            ready(match work(cache, ttl).await {
                Ok(answer) => answer.map(|answer| answer.to_text()),
                Err(failed) => Some(
                    Fault {
                        message: failed.to_string(),
                        ..failure
                    }
                    .to_text(),
                ),
            })
        })
    }

    pub(super) fn cache_fault(
        &self,
        place: usize,
        failed: &dyn std::fmt::Display,
        id: Option<u64>,
    ) -> Fault {
        let alias = self
            .scope
            .caches
            .get(place)
            .map(|cache| cache.resource.alias.as_str());
        fault(Code::CacheFailed, failed)
            .cache(alias.unwrap_or_default())
            .id(id)
    }

    /// Returns a client for the scope's cache at index `place`.
    ///
    /// # Errors
    /// When the cache's name is invalid.
    pub(crate) fn cache(&self, place: usize) -> Result<Cache, CallFailed> {
        self.client.cache(&self.cache_name(place))
    }

    /// The broker's name for the scope's cache at index `place`.
    pub(crate) fn cache_name(&self, place: usize) -> String {
        let cache = self.scope.caches.get(place);
        cache.map_or_else(String::new, |one| one.resource.name_in(&self.value))
    }

    pub(super) fn counter(&self, place: usize) -> Result<Counter, CallFailed> {
        let counter = self.scope.counters.get(place);
        let name = counter.map_or_else(String::new, |one| one.resource.name_in(&self.value));
        self.client.counter(&name)
    }
}

type WriteFuture = Pin<Box<dyn Future<Output = Result<Option<ServerMessage>, CacheFailed>> + Send>>;

const fn cache_ack(id: u64) -> ServerMessage {
    ServerMessage::Ack { id, offset: None }
}

async fn acknowledged(
    app: App,
    alias: String,
    receipt: Receipt,
    began: Instant,
    wants_ack: bool,
    id: u64,
) -> Option<String> {
    match receipt.await {
        Ok(published) => {
            app.metrics.publish_ack(&alias, began.elapsed());
            let offset = published.offset;
            wants_ack.then(|| ServerMessage::Ack { id, offset }.to_text())
        }
        Err(failed) => Some(publish_fault(&failed, id).to_text()),
    }
}

/// Prefixes a payload with the publisher: the name's length as a big-endian `u16`, then the name.
fn stamp(principal: &str, payload: &[u8]) -> Bytes {
    let mut stamped = BytesMut::with_capacity(2 + principal.len() + payload.len());
    stamped.put_u16(u16::try_from(principal.len()).unwrap_or(u16::MAX));
    stamped.put_slice(principal.as_bytes());
    stamped.put_slice(payload);
    stamped.freeze()
}

/// Converts a failed subscription or read into an error message for the browser.
pub(crate) fn read_fault(failed: &ReadFailed, code: Code, past_end: bool) -> Fault {
    if let ReadFailed::TooOld { oldest, .. } = failed {
        let mut fault = fault(Code::Trimmed, failed);
        fault.oldest = Some(*oldest);
        return fault;
    }
    if let ReadFailed::Reset { cause, at, .. } = failed {
        let mut fault = fault(Code::LogReset, failed);
        let cause = cause.name();
        let at = *at;
        fault.reset = Some(Box::new(Reset { cause, at }));
        return fault;
    }
    if past_end && let ReadFailed::InFuture { next, .. } = failed {
        let mut fault = fault(Code::PastEnd, failed);
        fault.tail = Some(*next);
        return fault;
    }
    fault(code, failed)
}

fn publish_fault(failed: &PublishFailed, id: u64) -> Fault {
    fault(Code::PublishFailed, failed).id(Some(id))
}

pub(super) fn fault(code: Code, failed: &dyn std::fmt::Display) -> Fault {
    Fault::new(code, failed.to_string())
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "callers have no further use for the fault"
)]
fn refuse(fault: Fault) -> Beginning {
    let text = fault.to_text();
    Box::pin(std::future::ready(ready(Some(text))))
}

fn ready(text: Option<String>) -> ReplyFuture {
    Box::pin(std::future::ready(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_prefixes_the_name_and_its_length() {
        assert_eq!(&stamp("ann", b"hi")[..], b"\x00\x03annhi");
    }

    #[test]
    fn an_old_offset_is_trimmed_and_a_future_one_is_past_end_if_negotiated() {
        let old = ReadFailed::TooOld {
            requested: 1,
            oldest: 5,
        };
        let fault = read_fault(&old, Code::SubscribeFailed, false);
        assert_eq!((fault.code, fault.oldest), (Code::Trimmed, Some(5)));
        let future = ReadFailed::InFuture {
            requested: 9,
            next: 5,
        };
        let fault = read_fault(&future, Code::SubscribeFailed, true);
        assert_eq!((fault.code, fault.tail), (Code::PastEnd, Some(5)));
        assert_eq!(
            read_fault(&future, Code::SubscribeFailed, false).code,
            Code::SubscribeFailed
        );
    }
}
