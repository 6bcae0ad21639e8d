//! A record that was delivered to a consumer.

use std::future::Future;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::settle::{Outstanding, Settle, Settlement, Settler};
use super::{Claim, Group, GroupRecord, JobResult};
use crate::error::{CallFailed, SettleFailed};

/// A record to process and then settle with [`ack`](Self::ack), [`nack`](Self::nack) or [`set_aside`](Self::set_aside).
/// If it is dropped unsettled, it is redelivered when its claim lapses.
#[derive(Debug)]
pub struct Delivery {
    record: GroupRecord,
    settler: Arc<Settler>,
    outstanding: Outstanding,
    lapses: Instant,
}

/// The outcome of settling a record. Awaiting it is optional: the record is settled either way, in a batch with other
/// records of its shard.
#[derive(Debug)]
pub struct Settled(oneshot::Receiver<Result<(), SettleFailed>>);

impl Delivery {
    pub(super) fn new(record: GroupRecord, settler: &Arc<Settler>, lapses: Instant) -> Self {
        Self {
            record,
            outstanding: Outstanding::new(settler),
            settler: Arc::clone(settler),
            lapses,
        }
    }

    /// The record.
    #[must_use]
    pub fn record(&self) -> &GroupRecord {
        &self.record
    }

    /// Whether the claim has lapsed by this process's clock. If so, another worker may have the record.
    #[must_use]
    pub fn has_lapsed(&self) -> bool {
        Instant::now() >= self.lapses
    }

    /// Acknowledges the record, so that it is not delivered again.
    pub fn ack(self) -> Settled {
        self.settle(Settle::Ack)
    }

    /// Returns the record for redelivery after a delay. If this was its last allowed attempt, it becomes a dead letter
    /// instead.
    pub fn nack(self, delay: Duration) -> Settled {
        self.settle(Settle::Nack(delay))
    }

    /// Returns the record unprocessed for redelivery. This delivery does not count towards the attempt limit.
    pub fn release(self) -> Settled {
        self.settle(Settle::Release)
    }

    /// Makes the record a dead letter.
    pub fn set_aside(self, reason: &str) -> Settled {
        self.settle(Settle::SetAside(reason.to_owned()))
    }

    /// Extends the claim to `visibility` from now.
    ///
    /// # Errors
    /// [`SettleFailed::Stale`] when the claim is no longer valid. Another worker may have the record.
    pub async fn extend(&mut self, visibility: Duration) -> Result<(), SettleFailed> {
        let asked = Instant::now();
        let outstanding = Outstanding::new(&self.settler);
        self.push(Settle::Extend(visibility), outstanding).await?;
        self.lapses = asked.checked_add(visibility).unwrap_or(self.lapses);
        Ok(())
    }

    fn settle(self, settle: Settle) -> Settled {
        push(&self.settler, &self.record, settle, None, self.outstanding)
    }

    fn push(&self, settle: Settle, outstanding: Outstanding) -> Settled {
        push(&self.settler, &self.record, settle, None, outstanding)
    }
}

/// Acknowledges a worker's jobs for one shard in batches. When this is dropped, its task ends once the pending acks are
/// answered.
#[derive(Debug)]
pub(super) struct Acks {
    settler: Arc<Settler>,
    _alive: oneshot::Sender<()>,
}

impl Acks {
    pub(super) fn start(group: Group, shard: u32, worker: String) -> Arc<Self> {
        let (_alive, dropped) = oneshot::channel();
        let settler = Arc::<Settler>::default();
        let running = Arc::clone(&settler);
        tokio::spawn(async move {
            let work = async { dropped.await.unwrap_or_default() };
            running.run_during(&group, shard, &worker, work).await;
        });
        Arc::new(Self { settler, _alive })
    }

    pub(super) fn ack(&self, record: &GroupRecord) -> Settled {
        let outstanding = Outstanding::new(&self.settler);
        push(&self.settler, record, Settle::Ack, None, outstanding)
    }

    pub(super) fn finish(&self, record: &GroupRecord, result: JobResult) -> Settled {
        let JobResult { value, keep_ms } = result;
        let outstanding = Outstanding::new(&self.settler);
        let finish = Settle::Finish { keep_ms };
        push(&self.settler, record, finish, value, outstanding)
    }
}

fn push(
    settler: &Settler,
    record: &GroupRecord,
    settle: Settle,
    result: Option<Bytes>,
    outstanding: Outstanding,
) -> Settled {
    let offset = record.offset;
    let attempts = record.attempts;
    let (done, settled) = oneshot::channel();
    settler.push(Settlement {
        claim: Claim { offset, attempts },
        origin: record.origin,
        settle,
        result,
        done,
        outstanding,
    });
    Settled(settled)
}

impl Deref for Delivery {
    type Target = GroupRecord;

    fn deref(&self) -> &GroupRecord {
        &self.record
    }
}

impl Future for Settled {
    type Output = Result<(), SettleFailed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|settled| {
            settled.unwrap_or_else(|_| {
                let why = "the consumer ended before the record was settled".to_owned();
                let changes = true;
                Err(CallFailed::Unanswered { why, changes }.into())
            })
        })
    }
}
