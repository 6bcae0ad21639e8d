//! Runs a transaction once for a key. The same commit stores its result in a cache, where a repeat finds it.

use std::time::Duration;

use bytes::Bytes;
use felix_wire::error::Code;
use parking_lot::Mutex;

use super::{Transaction, Transactions};
use crate::catalogue::{CacheSettings, SyncMode};
use crate::error::{CallFailed, Refused, TransactionFailed};

const CACHE_DEFAULT: &str = "felix.once";

const KEEP_DEFAULT: Duration = Duration::from_secs(24 * 3_600);

impl Transactions {
    /// Like [`run`](Self::run), but if a transaction has committed for `key` within the last day, it returns that
    /// transaction's result instead of calling `body`. See [`Transaction::once`].
    pub async fn run_once<E, F>(
        &self,
        key: &str,
        body: impl FnMut(Transaction) -> F,
    ) -> Result<Bytes, E>
    where
        F: Future<Output = Result<Bytes, E>>,
        E: From<TransactionFailed>,
    {
        let body = &Mutex::new(body);
        let attempt = |transaction: Transaction| async move {
            if let Some(first) = transaction.once(None, key).await? {
                return Ok(first);
            }
            let running = (*body.lock())(transaction.clone());
            let result = running.await?;
            transaction.remember(None, key, result.clone(), None)?;
            Ok(result)
        };
        self.run(attempt).await
    }
}

impl Transaction {
    /// Returns the result that a transaction has [remembered](Self::remember) for `key`. If there is none, the commit
    /// fails if another transaction stores one first. The default cache is `felix.once`, which is created on first use.
    pub async fn once(
        &self,
        cache: Option<&str>,
        key: &str,
    ) -> Result<Option<Bytes>, TransactionFailed> {
        if key.is_empty() {
            return Err(invalid("the key of `once` is empty"));
        }
        let name = cache.unwrap_or(CACHE_DEFAULT);
        match self.get(name, key).await {
            Err(failed) if cache.is_none() && failed.code() == Code::NotFound.name() => {
                self.in_time(self.create_once_cache()).await?;
                self.get(name, key).await
            }
            first => first,
        }
    }

    /// Stores the result that [`once`](Self::once) returns for `key`, for `keep` or else a day.
    pub fn remember(
        &self,
        cache: Option<&str>,
        key: &str,
        result: Bytes,
        keep: Option<Duration>,
    ) -> Result<(), TransactionFailed> {
        let keep = keep.unwrap_or(KEEP_DEFAULT);
        if keep.as_millis() == 0 {
            return Err(invalid("the keep of `once` must be at least a millisecond"));
        }
        self.put_with_ttl(cache.unwrap_or(CACHE_DEFAULT), key, result, keep)
    }

    async fn create_once_cache(&self) -> Result<(), CallFailed> {
        let settings = CacheSettings::default().durable(true);
        let settings = settings.sync(SyncMode::OnCommit);
        match self.client().create_cache(CACHE_DEFAULT, &settings).await {
            Err(CallFailed::Refused(mut refused)) if refused.code == Code::Forbidden.name() => {
                refused.message +=
                    "; ask an administrator to create this cache with sync on_commit";
                Err(refused.into())
            }
            created => created.map(drop),
        }
    }
}

fn invalid(message: &str) -> TransactionFailed {
    CallFailed::from(Refused::invalid_argument(message)).into()
}
