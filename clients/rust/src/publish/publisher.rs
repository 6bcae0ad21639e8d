//! Publishing to one stream.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use felix_wire::error::{Code, Failure};
use felix_wire::message::RefusedReason;
use felix_wire::publish::Names;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::answer::{Lost, NotPublished, Outcome, Waiter};
use super::pipe::Pipe;
use super::prepared::{Prepared, Stamp};
use super::{Ack, Published};
use crate::calls::Lease;
use crate::client::{Client, Inner};
use crate::error::{CallFailed, PublishFailed};
use crate::record::Record;

/// Publishes to one stream. Cheap to clone. Each shard appends records in the order in which the futures of this handle
/// and its clones were first polled.
///
/// [`publish`](Self::publish) waits for the answer. To keep many publishes in flight, use [`send`](Self::send), which
/// waits only until the in-flight limits allow another publish, and returns a [`Receipt`] to await later.
///
/// A failover is a pause: each publish is resent until it is answered or the request timeout has passed, and is stored at
/// most once. One that times out is stored before the later ones, or never. A refused publish fails at once, and by
/// itself. At most 64 publishes to a shard are in flight, so send batches to get more through.
#[derive(Clone)]
pub struct Publisher {
    inner: Arc<Inner>,
    target: Names,
    slot: usize,
    ack: Ack,
    shard: Option<u32>,
    is_idempotent: bool,
    /// The cached publish stream to the default (entry) broker, which saves a lookup for each publish.
    pipe: Arc<Mutex<Option<Pipe>>>,
}

impl Client {
    /// Publishes one record with the guarantees of a [`Publisher`], and waits for the answer.
    ///
    /// # Errors
    /// [`PublishFailed`] says whether the record may have been appended.
    pub async fn publish(
        &self,
        stream: &str,
        record: impl Into<Record>,
    ) -> Result<Published, PublishFailed> {
        let publisher = self.publisher_on(stream, 0)?;
        publisher.publish(record).await
    }

    /// Publishes records with the same key as one batch, with contiguous offsets and one answer.
    ///
    /// # Errors
    /// As [`publish`](Self::publish). Either the whole batch is appended, or none of it is.
    pub async fn publish_batch<I>(
        &self,
        stream: &str,
        records: I,
    ) -> Result<Published, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        let publisher = self.publisher_on(stream, 0)?;
        publisher.publish_batch(records).await
    }

    /// Returns a handle for publishing to one stream. The first publish checks whether the stream exists.
    ///
    /// # Errors
    /// When the stream name is invalid.
    pub fn publisher(&self, stream: &str) -> Result<Publisher, PublishFailed> {
        self.publisher_on(stream, self.inner.next_slot())
    }

    fn publisher_on(&self, stream: &str, slot: usize) -> Result<Publisher, PublishFailed> {
        Ok(Publisher {
            inner: Arc::clone(&self.inner),
            target: self.target(stream)?,
            slot,
            ack: Ack::default(),
            shard: None,
            is_idempotent: true,
            pipe: Arc::default(),
        })
    }
}

impl Publisher {
    /// Sets when a publish counts as done.
    #[must_use]
    pub fn ack(mut self, ack: Ack) -> Self {
        self.ack = ack;
        self
    }

    /// Writes to this shard instead of routing by key. Records keep their keys.
    #[must_use]
    pub fn shard(mut self, shard: u32) -> Self {
        self.shard = Some(shard);
        self
    }

    /// Resends publishes after a failure, which is the default. This has no effect with [`Ack::None`].
    #[must_use]
    pub fn idempotent(mut self) -> Self {
        self.is_idempotent = true;
        self
    }

    /// Sends each publish once, for callers that handle failures themselves. Publishes that are in flight when a
    /// connection is lost then fail with an unknown outcome, and may be stored after later ones. The broker's window
    /// replaces the limit of 64.
    #[must_use]
    pub fn without_resending(mut self) -> Self {
        self.is_idempotent = false;
        self
    }

    /// Publishes one record and waits until the publish is done, as set by [`ack`](Self::ack).
    ///
    /// # Errors
    /// [`PublishFailed`] says whether the record may have been appended.
    pub async fn publish(&self, record: impl Into<Record>) -> Result<Published, PublishFailed> {
        self.send(record).await?.await
    }

    /// Publishes records as one batch, with contiguous offsets and one answer. A batch goes to one shard, so its
    /// records must have the same key unless [`shard`](Self::shard) is set.
    ///
    /// # Errors
    /// As [`publish`](Self::publish). Either the whole batch is appended, or none of it is.
    pub async fn publish_batch<I>(&self, records: I) -> Result<Published, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        self.send_batch(records).await?.await
    }

    /// Sends one record as soon as the in-flight limits allow, in call order. If this is cancelled before it returns,
    /// nothing is sent.
    ///
    /// # Errors
    /// When the record could not be sent. The [`Receipt`] reports later failures.
    pub async fn send(&self, record: impl Into<Record>) -> Result<Receipt, PublishFailed> {
        let record = record.into();
        if record.is_rich() || self.shard.is_some() || self.is_numbered() {
            return self.send_records(vec![record]).await;
        }
        let prepared = Prepared::one(record.payload, record.key, &self.target)?;
        self.submit(prepared).await
    }

    /// Like [`send`](Self::send), but sends several records as one batch.
    pub async fn send_batch<I>(&self, records: I) -> Result<Receipt, PublishFailed>
    where
        I: IntoIterator<Item: Into<Record>>,
    {
        self.send_records(records.into_iter().map(Into::into).collect())
            .await
    }

    fn is_numbered(&self) -> bool {
        self.is_idempotent && self.ack != Ack::None && self.inner.series.is_on(&self.inner.brokers)
    }

    async fn send_records(&self, records: Vec<Record>) -> Result<Receipt, PublishFailed> {
        if self.is_numbered() {
            let stream = self.inner.numbered_stream(&self.target);
            return Box::pin(stream.send(records, self.shard)).await;
        }
        let pipe = self.pipe().await?;
        let prepared = Prepared::new(records, self.shard, &self.target, pipe.granted())?;
        self.submit(prepared).await
    }

    async fn submit(&self, prepared: Prepared) -> Result<Receipt, PublishFailed> {
        loop {
            let (pipe, lease) = if self.inner.brokers.is_direct() {
                let routes = &self.inner.routes;
                let routed = routes.to_stream(&self.target, self.slot, prepared.shard());
                let (pipe, lease) = Box::pin(routed).await?;
                (pipe, Some(lease))
            } else {
                (self.pipe().await?, None)
            };
            match self.submit_on(&pipe, lease, &prepared).await {
                Ok(receipt) => return Ok(receipt),
                // Nothing was sent, so it is safe to retry on a new stream.
                Err(lost) => tracing::debug!(why = %lost.why, "retrying an unsent publish"),
            }
        }
    }

    async fn submit_on(
        &self,
        pipe: &Pipe,
        lease: Option<Lease>,
        prepared: &Prepared,
    ) -> Result<Receipt, Lost> {
        if self.ack == Ack::None {
            lease.iter().for_each(Lease::pin);
            let reserved = pipe.reserve_unanswered(prepared.bytes).await?;
            let stamp = Stamp {
                request: None,
                producer: None,
            };
            pipe.submit_unanswered(reserved, |outbox| {
                prepared.encode(&self.target, stamp, outbox);
            })?;
            return Ok(Receipt(PendingOutcome::Nothing));
        }
        let reserved = pipe.reserve(prepared.bytes).await?;
        let (told, outcome) = oneshot::channel();
        let waiting = match lease {
            None => Waiter::Caller(told),
            // Keep the route locked until the answer arrives, even if the receipt is dropped.
            Some(lease) => Waiter::Callback(Box::new(move |outcome| {
                if let Err(why) = &outcome {
                    let failed = PublishFailed::from(why.clone());
                    lease.report(failed.code(), failed.retry());
                }
                drop(told.send(outcome));
            })),
        };
        pipe.submit(reserved, waiting, |id, outbox| {
            let stamp = Stamp {
                request: Some((id, self.ack)),
                producer: None,
            };
            prepared.encode(&self.target, stamp, outbox);
        })?;
        Ok(Receipt(PendingOutcome::Answer(outcome)))
    }

    async fn pipe(&self) -> Result<Pipe, PublishFailed> {
        if let Some(pipe) = self.pipe.lock().as_ref().filter(|pipe| !pipe.is_lost()) {
            return Ok(pipe.clone());
        }
        let pipe = Box::pin(self.inner.brokers.pipe(self.slot)).await?;
        *self.pipe.lock() = Some(pipe.clone());
        Ok(pipe)
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher")
            .field("stream", &self.target.stream())
            .field("ack", &self.ack)
            .field("shard", &self.shard)
            .finish_non_exhaustive()
    }
}

/// A future for the answer to a publish. Dropping it does not cancel the publish.
#[derive(Debug)]
#[must_use = "a publish may fail after it was sent"]
pub struct Receipt(PendingOutcome);

#[derive(Debug)]
enum PendingOutcome {
    Nothing,
    Answer(oneshot::Receiver<Outcome>),
    Producer(oneshot::Receiver<Result<Published, PublishFailed>>),
}

impl Receipt {
    pub(crate) fn of_producer(told: oneshot::Receiver<Result<Published, PublishFailed>>) -> Self {
        Self(PendingOutcome::Producer(told))
    }
}

impl Future for Receipt {
    type Output = Result<Published, PublishFailed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = match &mut self.0 {
            PendingOutcome::Nothing => return Poll::Ready(Ok(Published { offset: None })),
            PendingOutcome::Answer(answer) => ready!(Pin::new(answer).poll(cx)),
            PendingOutcome::Producer(told) => {
                let told = ready!(Pin::new(told).poll(cx));
                let gone = || Lost::because(true, "the client was dropped").into();
                return Poll::Ready(told.unwrap_or_else(|_| Err(gone())));
            }
        };
        let outcome = answer.unwrap_or_else(|_| {
            Err(NotPublished::Lost(Lost::because(
                true,
                "the client was dropped",
            )))
        });
        Poll::Ready(
            outcome
                .map(|offset| Published { offset })
                .map_err(Into::into),
        )
    }
}

impl From<NotPublished> for PublishFailed {
    fn from(why: NotPublished) -> Self {
        match why {
            NotPublished::Refused(failure) => CallFailed::Refused(failure.into()).into(),
            NotPublished::OutOfPlace(RefusedReason::NotLeader { .. }, message) => {
                CallFailed::Refused(Failure::new(Code::NotLeader, message).into()).into()
            }
            NotPublished::OutOfPlace(
                RefusedReason::SequenceGap { .. } | RefusedReason::UnknownProducer,
                why,
            ) => CallFailed::NotSent { why }.into(),
            NotPublished::OutOfPlace(reason, message) => {
                let what = format!("unexpected {reason:?} in answer to a plain publish: {message}");
                CallFailed::Protocol { what }.into()
            }
            NotPublished::Lost(lost) => lost.into(),
        }
    }
}

impl From<Lost> for PublishFailed {
    fn from(lost: Lost) -> Self {
        let why = lost.why.to_string();
        if lost.sent {
            CallFailed::Unanswered { why, changes: true }.into()
        } else {
            CallFailed::NotSent { why }.into()
        }
    }
}
