//! The idempotent producer, which retries publishes without creating duplicates.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use felix_wire::error::Code;
use felix_wire::message::ProducerInit;
use felix_wire::negotiate::Features;
use parking_lot::Mutex;

use super::Published;
use super::lane::Batches;
use super::prepared::{Prepared, common_shard, has_several_keys};
use super::publisher::Receipt;
use super::sender::{Destination, Sender};
use crate::calls::{ShardChoice, Width, answer, ask_width, next_request_id};
use crate::client::Client;
use crate::error::{CallFailed, PublishFailed};
use crate::record::Record;

/// Publishes to one stream so that every batch is appended exactly once and in order, even across lost connections and
/// failovers. Unacknowledged batches are resent with the same sequence numbers, and the broker detects duplicates. Up
/// to 64 batches per shard are in flight.
///
/// The guarantee covers only this producer: a new producer gets a different id. A producer stops writing to a shard for
/// good if the broker no longer knows its id, a batch is refused with a fatal error, or the reconnect policy gives up.
/// All unacknowledged and later batches to that shard then fail.
#[derive(Clone)]
pub struct IdempotentProducer {
    shared: Arc<ProducerState>,
    shard: Option<u32>,
}

struct ProducerState {
    /// Keeps the client open.
    _client: Client,
    to: Arc<Destination>,
    id: u64,
    senders: Mutex<BTreeMap<u32, Arc<Sender>>>,
    /// How many shards take records without a key. It is looked up once, so that such records never wait for a lookup.
    keyless_shards: u32,
    keyless_batches: AtomicU64,
}

impl Client {
    /// Creates a producer whose batches are appended exactly once, in order.
    pub async fn idempotent_producer(
        &self,
        stream: &str,
    ) -> Result<IdempotentProducer, PublishFailed> {
        let target = self.target(stream)?;
        let request_id = next_request_id();
        // Retrying this request is safe: if an answer is lost, that producer id is simply never used.
        let request = ProducerInit { request_id };
        let needs = Features::IDEMPOTENT_PRODUCER;
        let answer = self.query(request, needs, "producer_init").await?;
        let keyless_shards = match ask_width(&self.inner.brokers, &target).await {
            Ok(width) if width.spread_keyless => width.shards,
            Ok(_) | Err(CallFailed::Unsupported { .. }) => 1,
            Err(failed) if failed.code() == Code::NotFound.name() => 1,
            Err(failed) => return Err(failed.into()),
        };
        let shared = Arc::new(ProducerState {
            _client: self.clone(),
            to: Destination::new(&self.inner, target, self.inner.next_slot()),
            id: answer!(answer, ProducerInitOk, request_id)?.producer_id,
            senders: Mutex::default(),
            keyless_shards,
            keyless_batches: AtomicU64::new(0),
        });
        let shard = None;
        Ok(IdempotentProducer { shared, shard })
    }
}

impl IdempotentProducer {
    /// The id the brokers know this producer by.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.shared.id
    }

    /// Writes to this shard instead of routing by key.
    #[must_use]
    pub fn shard(mut self, shard: u32) -> Self {
        self.shard = Some(shard);
        self
    }

    /// Publishes one record and waits until it is in the log.
    ///
    /// # Errors
    /// [`PublishFailed`]; after [`ProducerEnded`](PublishFailed::ProducerEnded) the record may or may not have been
    /// appended, but it is never appended twice.
    pub async fn publish(&self, record: impl Into<Record>) -> Result<Published, PublishFailed> {
        self.send(record).await?.await
    }

    /// Publishes records as one batch. Each may have its own key and headers, but all keys must belong to one shard,
    /// unless [`shard`](Self::shard) is set.
    pub async fn publish_batch<I>(&self, records: I) -> Result<Published, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        self.send_batch(records).await?.await
    }

    /// Sends one record as soon as the in-flight limits allow. If this is cancelled before it returns, the record is
    /// not sent.
    ///
    /// # Errors
    /// When the record was not accepted for sending. The [`Receipt`] reports later failures.
    pub async fn send(&self, record: impl Into<Record>) -> Result<Receipt, PublishFailed> {
        self.send_batch([record]).await
    }

    /// Sends a batch as soon as the in-flight limits allow, without waiting for the answer.
    pub async fn send_batch<I>(&self, records: I) -> Result<Receipt, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        let records = records.into_iter().map(Into::into).collect();
        self.send_records(records).await
    }

    async fn send_records(&self, records: Vec<Record>) -> Result<Receipt, PublishFailed> {
        let shared = &self.shared;
        let place = shared.to.enter(Batches::Dependent).await?;
        let granted = shared.to.brokers.pipe(shared.to.slot).await?.granted();
        let mut named = self.shard;
        if named.is_none() && has_several_keys(&records) {
            named = Some(common_shard(&records, shared.to.width().await?)?);
        }
        // The batch must name its shard, because the broker sends an idempotent batch without a key to shard 0.
        if named.is_none() && shared.keyless_shards > 1 && records.iter().all(|it| it.key.is_none())
        {
            named = Some(shared.next_keyless_shard());
        }
        let prepared = Prepared::new(records, named, &shared.to.stream, granted)?;
        let shard = match prepared.shard() {
            ShardChoice::Index(shard) => shard,
            ShardChoice::Key(None) => 0,
            ShardChoice::Key(key) => {
                let Width {
                    shards, routing, ..
                } = shared.to.width().await?;
                routing.shard(key, shards).0
            }
        };
        shared.sender(shard).send(prepared, place).await
    }
}

impl fmt::Debug for IdempotentProducer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotentProducer")
            .field("stream", &self.shared.to.stream.stream())
            .field("id", &self.shared.id)
            .finish_non_exhaustive()
    }
}

impl ProducerState {
    /// Returns each shard in turn. The first follows from the random id, so that short-lived producers spread too.
    fn next_keyless_shard(&self) -> u32 {
        let turn = self.keyless_batches.fetch_add(1, Ordering::Relaxed);
        let shard = self.id.wrapping_add(turn) % u64::from(self.keyless_shards);
        u32::try_from(shard).unwrap_or(0)
    }

    fn sender(&self, shard: u32) -> Arc<Sender> {
        let new = || Sender::new(Arc::clone(&self.to), shard, Batches::Dependent, self.id);
        Arc::clone(self.senders.lock().entry(shard).or_insert_with(new))
    }
}
