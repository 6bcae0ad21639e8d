//! Transactions: publishes, cache writes and acknowledgements that take effect together, or not at all.
//!
//! A transaction collects its writes in memory (`writes`), so it blocks no readers until its commit begins. The commit
//! routes them (`plan`), takes a transactional id (`ids`), talks to the coordinator (`commit`), and finds the result
//! (`outcome`). An error counts only if the reads behind it still hold (`validation`).

mod commit;
mod ids;
mod once;
mod outcome;
mod plan;
mod transaction;
mod validation;
mod worker;
mod writes;

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

pub(crate) use self::ids::Ids;
pub(crate) use self::plan::Widths;
pub use self::transaction::Transaction;
use crate::calls::millis_u32;
use crate::client::Client;
use crate::error::TransactionFailed;

/// When the coordinator aborts a commit, unless the caller sets a timeout.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(15);

/// Begins transactions that share the same options. Cheap to make and to clone.
#[derive(Clone, Debug)]
#[must_use = "call `run` or `begin`"]
pub struct Transactions {
    client: Client,
    id: Arc<str>,
    timeout: Option<Duration>,
    attempts: u32,
}

impl Client {
    /// Returns a handle for transactions, with the default options.
    pub fn transactions(&self) -> Transactions {
        Transactions {
            client: self.clone(),
            id: "felix-client-*".into(),
            timeout: None,
            attempts: 20,
        }
    }
}

impl Transactions {
    /// Sets the transactional id, for which the client needs the permission `transaction.use`.
    ///
    /// A trailing `*` stands for a random suffix. The client then reuses up to 64 such ids, one for each concurrent
    /// commit. The default is `felix-client-*`. A fixed id commits one transaction at a time, and its first commit
    /// [fences](TransactionFailed::Fenced) every client that used the id before. A client remembers its last 50,000
    /// fixed ids. If it uses an id that it has forgotten, it fences other clients again.
    pub fn id(mut self, id: &str) -> Self {
        self.id = id.into();
        self
    }

    /// Limits how long the caller waits for Felix, over all attempts. By default that is the client's request timeout.
    /// The application's own time between calls does not count.
    ///
    /// The coordinator also aborts a commit after this time, or by default after 15 s. If the client dies during a
    /// commit, readers of its streams wait that long.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// The most attempts that [`run`](Self::run) makes; 20 by default. It also stops at the
    /// [timeout](Self::timeout), and starts no attempt after a minute.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Begins a transaction that the caller commits. Dropping it discards its writes.
    #[must_use = "a transaction does nothing until it is committed"]
    pub fn begin(&self) -> Transaction {
        Transaction::new(self.clone())
    }

    /// Calls `body` with a new transaction, and commits it if `body` succeeds. After a conflict, a failed condition or
    /// a transient fault, it waits briefly and calls `body` again. So `body` must change nothing outside the
    /// transaction.
    ///
    /// ```no_run
    /// # async fn example(client: felix_client::Client) -> Result<(), felix_client::TransactionFailed> {
    /// client.transactions().run(async |txn| {
    ///     txn.put("status", "order-7", "refunded")?;
    ///     txn.publish("refunds", "order-7")
    /// }).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of `body`, or of the last commit. An error or a panic of `body` counts only if its reads still hold;
    /// otherwise `body` is called again. It is never called again if the commit may have succeeded.
    pub async fn run<T, E, F>(&self, mut body: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<TransactionFailed>,
    {
        let mut transaction = self.begin();
        loop {
            let outcome = catching_panics(body(transaction.lend())).await;
            let has_succeeded = matches!(outcome, Ok(Ok(_)));
            let ended = match has_succeeded {
                true => transaction.commit().await,
                false => Box::pin(transaction.check_reads()).await,
            };
            match ended {
                Ok(()) => return outcome.unwrap_or_else(|panic| resume_unwind(panic)),
                Err(failed) => transaction = transaction.retry(failed).await?,
            }
        }
    }

    /// When the coordinator aborts a commit, in milliseconds.
    fn timeout_ms(&self) -> u32 {
        millis_u32(self.timeout.unwrap_or(TIMEOUT_DEFAULT))
    }

    /// How long all attempts together may wait for Felix. No caller waits for a worker's job, and giving up costs the job
    /// an attempt, so it gets longer.
    fn time_limit(&self, is_job: bool) -> Duration {
        let request_timeout = self.client.inner.brokers.config.request_timeout;
        let timeout = Duration::from_millis(self.timeout_ms().into());
        if is_job {
            timeout + request_timeout
        } else if self.timeout.is_none() || timeout.is_zero() {
            request_timeout
        } else {
            timeout
        }
    }
}

async fn catching_panics<T>(body: impl Future<Output = T>) -> std::thread::Result<T> {
    let mut body = pin!(body);
    poll_fn(|cx| {
        let polled = catch_unwind(AssertUnwindSafe(|| body.as_mut().poll(cx)));
        polled.map_or_else(|panic| Poll::Ready(Err(panic)), |poll| poll.map(Ok))
    })
    .await
}
