//! Low-level calls for building a Kafka listener: record batches as stored in the log, and Kafka groups. Needs a broker
//! with the `raw` extension.
//!
//! The calls and replies are the wire crate's types, and their fields are documented there. Appends are sent in the
//! order in which their [`RawStream::send_append`] calls returned. They may be answered in any order.

mod coordinators;
mod history;
mod last_record;
mod leaders;
mod listings;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

pub use felix_wire::extension::raw::*;
use felix_wire::extension::requests::{Ask, Reply};
pub use felix_wire::extension::requests::{Asks, List, Text};
pub use felix_wire::extension::transactions;
use felix_wire::publish::Names;
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::coordinators::Coordinated;
pub use self::last_record::end_of_records;
pub use self::listings::OpenTransaction;
use crate::address::Address;
use crate::calls::{CallOptions, Dispatched, Repeat};
use crate::client::Client;
use crate::error::{CallFailed, ConnectFailed, Retry};

/// Makes raw calls for the client's tenant. Cheap to make and to clone.
#[derive(Clone, Debug)]
pub struct Raw {
    client: Client,
    slot: usize,
    broker: Option<Address>,
}

/// Makes raw calls about one stream. Reuse it, because it encodes the stream's name only once.
#[derive(Clone, Debug)]
pub struct RawStream {
    raw: Raw,
    names: Names,
    underway: AppendsInFlight,
}

/// An append in flight. The broker may apply it even if this is dropped.
#[derive(Debug)]
pub struct Appending {
    stream: RawStream,
    append: Append,
    sent: Dispatched<Append>,
    flight: Flight,
}

/// A `RawAppend` or a `TransactionAppend`. Both calls have the same reply type.
#[derive(Clone, Debug)]
struct Append(Ask);

impl From<Append> for Ask {
    fn from(append: Append) -> Self {
        append.0
    }
}

impl Asks for Append {
    type Reply = RawAppended;

    fn reply(reply: Reply) -> Option<RawAppended> {
        let (Reply::RawAppend(appended) | Reply::TransactionAppend(appended)) = reply else {
            return None;
        };
        Some(appended)
    }
}

/// The appends of a stream that are not answered yet, by shard.
#[derive(Clone, Debug, Default)]
struct AppendsInFlight(Arc<Mutex<HashMap<u32, OfShard>>>);

#[derive(Debug, Default)]
struct OfShard {
    unanswered: u32,
    /// How many appends have started since the shard was last idle.
    begun: u64,
    /// Set while an append is being redirected. The channel closes once that append is answered.
    redirected: Option<watch::Receiver<()>>,
}

/// Counts one append as in flight on its shard.
#[derive(Debug)]
struct Flight {
    underway: AppendsInFlight,
    shard: u32,
    /// No other append was in flight when this one started.
    is_first: bool,
}

impl Client {
    /// Returns a handle for raw calls. Each handle uses one of the client's connections.
    #[must_use]
    pub fn raw(&self) -> Raw {
        Raw {
            slot: self.inner.next_slot(),
            client: self.clone(),
            broker: None,
        }
    }
}

impl Raw {
    /// Returns a handle whose calls go to the broker at `host:port` first. They still follow redirects, and fall back
    /// to the client's default broker if that address is unreachable.
    ///
    /// # Errors
    /// When the address is not `host:port`.
    pub fn at(&self, address: &str) -> Result<Self, CallFailed> {
        let broker = address.parse().map_err(|_| CallFailed::NotSent {
            why: format!("{address:?} is not host:port"),
        })?;
        Ok(Self {
            broker: Some(broker),
            ..self.clone()
        })
    }

    /// Returns a handle for a stream. The first call checks whether the stream exists.
    ///
    /// # Errors
    /// When a name is too long to be sent.
    pub fn stream(&self, namespace: &str, stream: &str) -> Result<RawStream, CallFailed> {
        Ok(RawStream {
            raw: self.clone(),
            names: self.names(namespace, stream)?,
            underway: AppendsInFlight::default(),
        })
    }

    /// Fetches whole batches from many shards, waiting up to `max_wait_ms`. Cancel-safe.
    ///
    /// # Errors
    /// [`CallFailed`]; errors of individual shards are in the reply.
    pub async fn fetch(&self, fetch: RawFetch) -> Result<RawFetched, CallFailed> {
        let patience = Duration::from_millis(fetch.max_wait_ms.into());
        self.ask(fetch, Repeat::Always, patience).await
    }

    /// Describes streams and their shards.
    pub async fn describe(&self, describe: RawDescribe) -> Result<RawDescribed, CallFailed> {
        self.ask(describe, Repeat::Always, Duration::ZERO).await
    }

    /// Gets a new producer id, or the next epoch of an existing one.
    pub async fn producer_id(
        &self,
        request: RawProducerId,
    ) -> Result<RawProducerGiven, CallFailed> {
        self.ask(request, Repeat::Always, Duration::ZERO).await
    }

    /// Sends a call about groups. `wait` is added to the request timeout, because a join is answered only when the
    /// other members have joined. The call is not retried after a lost answer, because Kafka clients retry by
    /// themselves.
    ///
    /// # Errors
    /// [`CallFailed`]; errors of the group or member are in the reply.
    pub async fn group<A: Asks>(&self, request: A, wait: Duration) -> Result<A::Reply, CallFailed> {
        self.ask(request, Repeat::Unapplied, wait).await
    }

    async fn ask<A: Asks>(
        &self,
        request: A,
        repeat: Repeat,
        patience: Duration,
    ) -> Result<A::Reply, CallFailed> {
        let names = self.names("", "")?;
        let how = self.how(repeat, patience);
        self.send(&names, request, how).await
    }

    async fn send<A: Asks>(
        &self,
        names: &Names,
        request: A,
        how: CallOptions,
    ) -> Result<A::Reply, CallFailed> {
        let at = self.broker.clone();
        self.client.inner.ask_at(at, names, request, how).await
    }

    fn how(&self, repeat: Repeat, patience: Duration) -> CallOptions {
        CallOptions {
            repeat,
            patience,
            slot: self.slot,
        }
    }

    fn names(&self, namespace: &str, stream: &str) -> Result<Names, CallFailed> {
        let tenant = self.client.inner.brokers.config.tenant.as_str();
        Names::new(tenant, namespace, stream).map_err(|error| CallFailed::Protocol {
            what: error.to_string(),
        })
    }
}

impl RawStream {
    /// Appends a batch and waits for the answer. The append is not retried, because a retry would arrive after later
    /// appends. A redirect to the leader is followed only if no other append to the shard is in flight.
    ///
    /// # Errors
    /// [`CallFailed`]; [`CallFailed::raw_error`] gives the Kafka error code.
    pub async fn append(&self, append: RawAppend) -> Result<RawAppended, CallFailed> {
        self.send_append(append).await?.answer().await
    }

    /// Queues a batch behind the earlier ones as soon as the in-flight limits allow. If an earlier batch of its shard
    /// is being redirected, waits for that batch's answer first.
    pub async fn send_append(&self, append: RawAppend) -> Result<Appending, CallFailed> {
        self.queue(append.shard, Append(append.into())).await
    }

    async fn queue(&self, shard: u32, append: Append) -> Result<Appending, CallFailed> {
        let how = self.raw.how(Repeat::Never, Duration::ZERO);
        let inner = &self.raw.client.inner;
        let flight = self.underway.begin(shard).await;
        let sent = inner
            .dispatch(self.raw.broker.clone(), &self.names, append.clone(), how)
            .await?;
        Ok(Appending {
            stream: self.clone(),
            append,
            sent,
            flight,
        })
    }

    /// Looks up offsets by time, or at the start or end of the log.
    ///
    /// # Errors
    /// [`CallFailed`]; errors of individual shards are in the reply.
    pub async fn offsets(&self, request: RawOffsets) -> Result<RawOffsetsFound, CallFailed> {
        self.ask(request).await
    }

    /// Looks up the offset at which each given generation (Kafka's leader epoch) ends.
    ///
    /// # Errors
    /// [`CallFailed`]; errors of individual shards are in the reply.
    pub async fn epoch_end(&self, request: RawEpochEnd) -> Result<RawEpochEnded, CallFailed> {
        self.ask(request).await
    }

    /// Deletes the records below an offset.
    pub async fn delete_records(
        &self,
        request: RawDeleteRecords,
    ) -> Result<RawRecordsDeleted, CallFailed> {
        self.ask(request).await
    }

    /// Sends a call about one of the stream's native groups. `wait` is added to the request timeout. The call is not
    /// retried after a lost answer.
    pub async fn group<A: Asks>(&self, request: A, wait: Duration) -> Result<A::Reply, CallFailed> {
        let how = self.raw.how(Repeat::Unapplied, wait);
        self.raw.send(&self.names, request, how).await
    }

    async fn ask<A: Asks>(&self, request: A) -> Result<A::Reply, CallFailed> {
        let how = self.raw.how(Repeat::Always, Duration::ZERO);
        self.raw.send(&self.names, request, how).await
    }
}

impl Appending {
    /// Waits for the answer. If this is cancelled, the batch may still be appended.
    ///
    /// # Errors
    /// [`CallFailed`]; [`CallFailed::raw_error`] gives the Kafka error code.
    pub async fn answer(self) -> Result<RawAppended, CallFailed> {
        let (failed, leader) = match self.sent.answer().await {
            Ok(appended) => return Ok(appended),
            Err(failed) => failed,
        };
        let Some((leader, gate)) = leader.and_then(|to| Some((to, self.flight.redirect()?))) else {
            return Err(failed);
        };
        // The redirect means that nothing was written, so resend to the leader. Use a task, so that the resend finishes
        // and unblocks later appends even if the caller stops waiting.
        let stream = self.stream;
        let append = self.append;
        let flight = self.flight;
        let redirected = tokio::spawn(async move {
            // Both guards are held until the answer arrives.
            let _flight = flight;
            let _gate = gate;
            let RawStream { raw, names, .. } = &stream;
            let how = raw.how(Repeat::Never, Duration::ZERO);
            raw.client
                .inner
                .ask_at(Some(leader), names, append, how)
                .await
        });
        redirected.await.unwrap_or_else(|error| {
            let why = error.to_string();
            Err(CallFailed::Unanswered { why, changes: true })
        })
    }
}

impl AppendsInFlight {
    async fn begin(&self, shard: u32) -> Flight {
        let (flight, redirected) = {
            let mut shards = self.0.lock();
            let of_shard = shards.entry(shard).or_default();
            of_shard.unanswered += 1;
            of_shard.begun += 1;
            let flight = Flight {
                underway: self.clone(),
                shard,
                is_first: of_shard.unanswered == 1,
            };
            (flight, of_shard.redirected.clone())
        };
        if let Some(mut redirected) = redirected {
            let _ = redirected.changed().await;
        }
        flight
    }
}

impl Flight {
    /// Blocks later appends to the shard until the returned sender is dropped. Returns `None` if another append
    /// overlapped with this one.
    fn redirect(&self) -> Option<watch::Sender<()>> {
        let mut shards = self.underway.0.lock();
        let of_shard = shards.get_mut(&self.shard)?;
        (self.is_first && of_shard.begun == 1).then(|| {
            let (gate, redirected) = watch::channel(());
            of_shard.redirected = Some(redirected);
            gate
        })
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        let mut shards = self.underway.0.lock();
        if let Some(of_shard) = shards.get_mut(&self.shard) {
            of_shard.unanswered -= 1;
            if of_shard.unanswered == 0 {
                shards.remove(&self.shard);
            }
        }
    }
}

impl CallFailed {
    /// The matching Kafka error code. Codes that mean "nothing was written" are used only when the batch was certainly
    /// not appended.
    #[must_use]
    pub fn raw_error(&self) -> RawError {
        match self {
            // No retry can help: an operator must install another certificate.
            Self::Connect(ConnectFailed::Certificate { .. }) => {
                RawError::ClusterAuthorizationFailed
            }
            Self::Connect(_) | Self::NotSent { .. } => RawError::NotLeader,
            Self::Refused(refused) => {
                let code = felix_wire::Code::from_name(&refused.code);
                RawError::of_code(code, refused.reason.as_deref())
            }
            Self::Unanswered { .. } => RawError::RequestTimedOut,
            Self::Unsupported { .. } => RawError::InvalidRequest,
            Self::Protocol { .. } => RawError::StorageError,
        }
    }

    /// The delay in milliseconds that the broker requested before a retry.
    #[must_use]
    pub fn throttled_ms(&self) -> Option<u64> {
        match self {
            Self::Refused(refused) => match refused.retry {
                Retry::RetryAfter(after) => u64::try_from(after.as_millis()).ok(),
                Retry::Retry | Retry::Redirect | Retry::OutcomeUnknown | Retry::Fatal => None,
            },
            Self::Connect(_)
            | Self::NotSent { .. }
            | Self::Unanswered { .. }
            | Self::Unsupported { .. }
            | Self::Protocol { .. } => None,
        }
    }
}
