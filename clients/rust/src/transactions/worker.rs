//! Runs each job of a worker in a transaction that also acknowledges the job.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;

use super::Transaction;
use crate::error::CallFailed;
use crate::groups::{GroupRecord, WorkerOptions, terminated};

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
    /// handler several times.
    ///
    /// This method uses the default transaction options. For other options, run the transaction yourself, and set
    /// [`handler_acks`](Self::handler_acks).
    pub async fn run_in_transactions_until<F, E>(
        self,
        stop: impl Future<Output = ()>,
        handler: impl Fn(Transaction, GroupRecord) -> F + Send + Sync + 'static,
    ) -> Result<(), CallFailed>
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        let shared = Arc::new((self.group.clone(), handler));
        let transact = move |job: GroupRecord| {
            let shared = Arc::clone(&shared);
            async move {
                let ((group, handler), job) = (&*shared, &job);
                let body = |txn: Transaction| async move {
                    txn.ack(group, job)?;
                    let handled = handler(txn, job.clone()).await;
                    handled
                        .map_err(|error| Box::<dyn Error + Send + Sync>::from(format!("{error:#}")))
                };
                group.client().transactions().run(body).await
            }
        };
        self.handler_acks().run_until(stop, transact).await
    }
}
