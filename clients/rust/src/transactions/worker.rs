//! Runs each job of a worker in a transaction that also acknowledges the job.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;

use super::{Transaction, Transactions};
use crate::error::CallFailed;
use crate::groups::{GroupRecord, JobRunner, WorkerOptions, terminated};

impl WorkerOptions {
    /// Like [`run_in_transactions_until`](Self::run_in_transactions_until), stopping at SIGTERM or Ctrl-C.
    pub async fn run_in_transactions<F, E>(
        self,
        handler: impl Fn(Transaction, GroupRecord) -> F + Send + Sync + 'static,
    ) -> Result<(), CallFailed>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        self.run_in_transactions_until(terminated(), handler).await
    }

    /// Like [`run_until`](Self::run_until), but the handler's writes and the job's acknowledgement commit together. So
    /// each job takes effect exactly once, although [`Transactions::run`](crate::Transactions::run) may call the
    /// handler several times. A conflict never counts as a failed attempt, and conflicts lower the concurrency.
    ///
    /// This method uses the default transaction options. For other options, use
    /// [`run_with_handler_acks`](Self::run_with_handler_acks).
    pub async fn run_in_transactions_until<F, E>(
        self,
        stop: impl Future<Output = ()>,
        handler: impl Fn(Transaction, GroupRecord) -> F + Send + Sync + 'static,
    ) -> Result<(), CallFailed>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        let transactions = self.group.client().transactions();
        let shared = Arc::new((self.group.clone(), handler));
        let transact = move |job: GroupRecord| {
            let shared = Arc::clone(&shared);
            async move {
                let (group, handler) = &*shared;
                let job = &job;
                let body = |transaction: Transaction| async move {
                    transaction.ack(group, job)?;
                    let handled = handler(transaction, job.clone()).await;
                    handled
                        .map_err(|error| Box::<dyn Error + Send + Sync>::from(format!("{error:#}")))
                };
                group.client().transactions().run(body).await
            }
        };
        self.run_with_handler_acks(&transactions, stop, transact)
            .await
    }

    /// Like [`run_until`](Self::run_until), for a handler that runs its own transaction with the options
    /// `transactions`, and [acknowledges its job](Transaction::ack) in it.
    ///
    /// # Errors
    /// Also fails when the client cannot use the transactional id: another client took it, a permission is missing, or
    /// the timeout is invalid. Every job would fail in that case, so the worker releases its jobs without counting an
    /// attempt.
    pub async fn run_with_handler_acks<F, E>(
        self,
        transactions: &Transactions,
        stop: impl Future<Output = ()>,
        handler: impl Fn(GroupRecord) -> F + Send + Sync + 'static,
    ) -> Result<(), CallFailed>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        let runner = self.into_runner(handler).handler_acks(transactions);
        runner.run_until(stop).await
    }
}

impl JobRunner {
    /// Declares that each handler [acknowledges its job](Transaction::ack) in a transaction with these options. The
    /// worker then stops if it cannot use their id, as [`WorkerOptions::run_with_handler_acks`] does.
    pub fn handler_acks(self, transactions: &Transactions) -> Self {
        self.watch_transactions(transactions).without_acks()
    }

    /// Stops the worker if a handler fails because the client cannot use the id of these transactions. That attempt does
    /// not count. It may be called for several ids.
    pub fn watch_transactions(self, transactions: &Transactions) -> Self {
        let ids = &transactions.client.inner.transactional_ids;
        let pool = ids.pool(&transactions.id);
        let timeout_ms = transactions.timeout_ms();
        pool.set_refusal(timeout_ms, None);
        self.check_faults(Box::new(move || pool.refusal(timeout_ms)))
    }
}
