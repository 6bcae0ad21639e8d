//! The client's own producers. They number plain publishes, so that those can be repeated after a lost answer.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use felix_model::Routing;
use felix_wire::publish::Names;
use parking_lot::Mutex;

use super::Published;
use super::lane::Batches;
use super::prepared::{Prepared, has_several_keys};
use super::publisher::Receipt;
use super::sender::{Destination, Place, Sender, temporary_id};
use crate::backoff;
use crate::calls::Width;
use crate::client::Inner;
use crate::error::{CallFailed, PublishFailed};
use crate::record::Record;

/// The streams to which a client has published. Each keeps to one connection, so that its publishes stay in order.
#[derive(Default)]
pub(crate) struct OwnProducers(Mutex<HashMap<Names, Arc<OwnProducer>>>);

/// Sends independent batches to one stream. Each shard has a temporary producer of its own.
pub(crate) struct OwnProducer {
    to: Arc<Destination>,
    senders: Mutex<BTreeMap<u32, Arc<Sender>>>,
    /// Starts at random, so that short-lived clients spread their records too.
    keyless_turn: AtomicU64,
}

impl Inner {
    pub(crate) fn numbered_stream(&self, stream: &Names) -> Arc<OwnProducer> {
        let mut streams = self.numbered_streams.0.lock();
        if let Some(known) = streams.get(stream) {
            return Arc::clone(known);
        }
        if streams.len() == streams.capacity() {
            streams.retain(|_, it| Arc::strong_count(it) > 1 || it.is_in_use());
        }
        let new = Arc::new(OwnProducer {
            to: Destination::new(self, stream.clone(), self.next_slot()),
            senders: Mutex::default(),
            keyless_turn: AtomicU64::new(backoff::random()),
        });
        Arc::clone(streams.entry(stream.clone()).or_insert(new))
    }
}

impl fmt::Debug for OwnProducers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnProducers").finish_non_exhaustive()
    }
}

impl OwnProducer {
    /// Sends a batch to the shard `named`, or else to that of its key.
    pub(super) async fn send(
        &self,
        records: Vec<Record>,
        named: Option<u32>,
    ) -> Result<Receipt, PublishFailed> {
        let place = self.to.enter(Batches::Independent).await?;
        if let Some(shard) = named {
            return self.send_to(shard, named, records, place).await;
        }
        let width = self.width().await?;
        let key = records.first().and_then(|record| record.key.as_deref());
        let shard = self.choose_shard(width, key);
        // The broker sends a numbered batch without a key to shard 0.
        let is_spread = key.is_none() && shard > 0 && !has_several_keys(&records);
        let named = is_spread.then_some(shard);
        self.send_to(shard, named, records, place).await
    }

    /// Runs a conditional publish in its turn among the publishes to the shard `named`, or else to that of `key`.
    pub(super) async fn in_turn(
        &self,
        named: Option<u32>,
        key: Option<&[u8]>,
        publish: impl Future<Output = Result<Published, PublishFailed>>,
    ) -> Result<Published, PublishFailed> {
        let place = self.to.enter(Batches::Independent).await?;
        let shard = match named {
            Some(shard) => shard,
            None => {
                let width = self.width().await?;
                width.routing.shard(key, width.shards).0
            }
        };
        self.sender(shard).alone(place, publish).await
    }

    async fn width(&self) -> Result<Width, CallFailed> {
        match self.to.width().await {
            // The broker refuses the publish too, and explains why.
            Err(CallFailed::Refused(_)) => Ok(Width::keyed(1, Routing::Modulo)),
            width => width,
        }
    }

    async fn send_to(
        &self,
        shard: u32,
        named: Option<u32>,
        records: Vec<Record>,
        place: Place<'_>,
    ) -> Result<Receipt, PublishFailed> {
        let connecting = self.to.brokers.pipe(self.to.slot);
        let granted = self
            .to
            .connected(Batches::Independent, connecting)
            .await?
            .granted();
        let prepared = Prepared::new(records, named, &self.to.stream, granted)?;
        self.sender(shard).send(prepared, place).await
    }

    fn sender(&self, shard: u32) -> Arc<Sender> {
        let new = || {
            Sender::new(
                Arc::clone(&self.to),
                shard,
                Batches::Independent,
                temporary_id(),
            )
        };
        Arc::clone(self.senders.lock().entry(shard).or_insert_with(new))
    }

    fn choose_shard(&self, width: Width, key: Option<&[u8]>) -> u32 {
        if key.is_some() || !width.spread_keyless {
            return width.routing.shard(key, width.shards).0;
        }
        let turn = self.keyless_turn.fetch_add(1, Ordering::Relaxed);
        u32::try_from(turn % u64::from(width.shards)).unwrap_or(0)
    }

    /// Whether the stream was used a moment ago, or has batches in flight, which later ones must not overtake.
    fn is_in_use(&self) -> bool {
        let senders = self.senders.lock();
        self.to.fresh_width().is_some() || senders.values().any(|it| Arc::strong_count(it) > 1)
    }
}
