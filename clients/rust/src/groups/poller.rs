//! Polls one shard for a consumer.
//!
//! While the consumer holds the shard, the poller polls again after every outcome, including refusals, timeouts and
//! lost connections. It also reports fatal errors to the consumer.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::consumer::{ConsumerOptions, is_set};
use super::delivery::Delivery;
use super::settle::Settler;
use crate::backoff::{self, Backoff, ReconnectPolicy};
use crate::error::{CallFailed, Retry};

/// A record or an error, on its way from a poller to the consumer.
pub(super) type PollResult = Result<Delivery, CallFailed>;

/// Polls one shard and passes its records to the consumer.
#[derive(Debug)]
pub(super) struct Poller {
    options: Arc<ConsumerOptions>,
    shard: u32,
    out: mpsc::Sender<PollResult>,
    /// Becomes true when the poller must stop and release its shard.
    stop: watch::Receiver<bool>,
}

impl Poller {
    pub(super) fn new(
        options: Arc<ConsumerOptions>,
        shard: u32,
        out: mpsc::Sender<PollResult>,
        stop: watch::Receiver<bool>,
    ) -> Self {
        Self {
            options,
            shard,
            out,
            stop,
        }
    }

    /// Polls until told to stop, then waits until the delivered records are settled or their claims have lapsed. After
    /// that the shard may be released.
    pub(super) async fn run(mut self) {
        let settler = Arc::new(Settler::default());
        let options = Arc::clone(&self.options);
        let shard = self.shard;
        let polling = self.poll_on(&settler);
        settler
            .run_during(&options.group, shard, &options.name, polling)
            .await;
    }

    /// Polls until it is told to stop.
    async fn poll_on(&mut self, settler: &Arc<Settler>) {
        let mut backoff = Backoff::new(forever(self.options.policy()));
        let mut reclaim = true;
        while !*self.stop.borrow() && !self.out.is_closed() {
            let polled = self
                .options
                .group
                .poll(self.shard, &self.options.poll(reclaim))
                .await;
            let records = match polled {
                Ok(records) => records,
                Err(failed) => {
                    self.report(failed, &mut backoff).await;
                    continue;
                }
            };
            backoff = Backoff::new(forever(self.options.policy()));
            reclaim = false;
            let lapses = Instant::now() + self.options.visibility;
            if !records.is_empty() {
                settler.lasts_until(lapses);
            }
            for record in records {
                let delivery = Delivery::new(record, settler, lapses);
                if let Err(unsent) = self.out.send(Ok(delivery)).await {
                    drop(unsent.0.map(Delivery::release));
                }
            }
        }
    }

    /// Passes a fatal error to the consumer, and backs off before the next poll.
    async fn report(&mut self, failed: CallFailed, backoff: &mut Backoff) {
        let at_least = match failed.retry() {
            Retry::RetryAfter(after) => after,
            Retry::Retry | Retry::Redirect | Retry::OutcomeUnknown | Retry::Fatal => Duration::ZERO,
        };
        tracing::debug!(%failed, shard = self.shard, "a poll failed; polling again");
        if failed.retry() == Retry::Fatal {
            let told = self.out.send(Err(failed));
            tokio::select! {
                _ = told => {}
                () = is_set(&mut self.stop) => return,
            }
        }
        let wait = backoff.next(Duration::ZERO, at_least, backoff::random());
        tokio::select! {
            () = sleep(wait.unwrap_or_default()) => {}
            () = is_set(&mut self.stop) => {}
        }
    }
}

/// Returns `policy` without its time limit, so that it never gives up.
fn forever(policy: ReconnectPolicy) -> ReconnectPolicy {
    policy.give_up_after(Duration::MAX)
}
