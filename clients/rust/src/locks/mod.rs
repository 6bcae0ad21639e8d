//! Locks with a lifetime and a fencing token. A lock is a key of a cache.
//!
//! `lease.rs` makes the decisions, and `contender.rs` carries them out.

mod contender;
mod lease;
#[cfg(test)]
mod simulation;

use std::future::IntoFuture;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use self::contender::{Contender, Key, Report};
use self::lease::{Standing, Terms};
use crate::catalogue::{CacheSettings, SyncMode};
use crate::client::Client;
use crate::error::{CallFailed, ConnectFailed, LockFailed, Refused};

/// The cache that holds locks unless the caller names another.
const DEFAULT_CACHE: &str = "felix-locks";

const TTL_DEFAULT: Duration = Duration::from_secs(30);

/// A shorter lease would end before an ordinary delay does.
const TTL_MIN: Duration = Duration::from_secs(1);

/// A lock is renewed, so a longer lifetime would only keep others waiting after its holder has died.
const TTL_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How long after the end of a wait the answer to its last attempt may come.
const LAST_ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// The options of a lock. Await it to take the lock. Made by [`Client::lock`].
///
/// Dropping the future stops the wait. If the lock was taken meanwhile, it is released.
#[derive(Clone, Debug)]
#[must_use = "a lock is taken when this is awaited"]
pub struct Lock {
    client: Client,
    name: String,
    cache: Option<String>,
    ttl: Duration,
    wait: Duration,
}

/// A lock that was taken. It is renewed until it is released or dropped, or the client is closed.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct HeldLock {
    name: String,
    token: u64,
    patience: Duration,
    contender: Contender,
}

/// Tells whether a lock is still held, without keeping it. Made by [`HeldLock::status`].
#[derive(Clone, Debug)]
pub struct LockStatus {
    origin: Instant,
    reports: tokio::sync::watch::Receiver<Report>,
}

impl Client {
    /// Begins to take the lock of this name.
    ///
    /// ```no_run
    /// # async fn example(client: felix_client::Client) -> Result<(), felix_client::Error> {
    /// let held = client.lock("nightly-report").await?;
    /// println!("working with the fencing token {}", held.token());
    /// held.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn lock(&self, name: &str) -> Lock {
        Lock {
            client: self.clone(),
            name: name.to_owned(),
            cache: None,
            ttl: TTL_DEFAULT,
            wait: Duration::MAX,
        }
    }
}

impl Lock {
    /// Sets how long the lock outlives a holder that stops renewing it: from a second to a day, and 30 s by default.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets how long to wait for the lock. The call ends at most a second later, even if no broker answers. By default
    /// there is no limit. With zero there is one attempt, which may take the request timeout.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Keeps the lock in this cache, which must be durable and flush `on_commit`. By default it is in `felix-locks`,
    /// which is created on first use.
    pub fn cache(mut self, cache: &str) -> Self {
        self.cache = Some(cache.to_owned());
        self
    }

    async fn take(self) -> Result<HeldLock, LockFailed> {
        if !(TTL_MIN..=TTL_MAX).contains(&self.ttl) {
            let message = format!("ttl is {:?}, but must be from a second to a day", self.ttl);
            return Err(Refused::invalid_argument(message).into());
        }
        if self.name.is_empty() {
            return Err(Refused::invalid_argument("name must not be empty").into());
        }
        let began = Instant::now();
        let patience = self.client.inner.brokers.config.request_timeout;
        let limit = match self.wait.is_zero() {
            true => patience,
            false => self.wait.saturating_add(LAST_ANSWER_WITHIN),
        };
        let cache = timeout(limit, self.safe_cache()).await;
        let key = Key {
            cache: self.client.cache(cache.map_err(|_| unanswered())??)?,
            name: self.name.clone(),
            holder: holder_name()?.into(),
        };
        let spent = began.elapsed();
        let wait = self.wait.saturating_sub(spent);
        let terms = Terms {
            ttl: self.ttl,
            wait,
            patience: limit.saturating_sub(spent).saturating_sub(wait),
        };
        let mut contender = Contender::start(key, terms, self.client.inner.closing.subscribe());
        let reports = &mut contender.reports;
        drop(
            reports
                .wait_for(|it| it.standing != Standing::Waiting)
                .await,
        );
        let Report { standing, failure } = reports.borrow().clone();
        let name = self.name;
        match standing {
            Standing::Held { token, .. } => Ok(HeldLock {
                name,
                token,
                patience,
                contender,
            }),
            Standing::Busy => Err(LockFailed::Busy { name }),
            Standing::Lost => Err(LockFailed::Lost { name }),
            Standing::Failed => Err(failure.unwrap_or_else(unanswered).into()),
            Standing::Waiting | Standing::Left => {
                Err(CallFailed::from(ConnectFailed::Closed).into())
            }
        }
    }

    /// Returns the name of the lock's cache, after checking that it cannot forget a lock.
    async fn safe_cache(&self) -> Result<&str, LockFailed> {
        let name = self.cache.as_deref().unwrap_or(DEFAULT_CACHE);
        match self.client.known_cache(name).await? {
            Some(cache) if cache.durable && cache.sync == SyncMode::OnCommit => Ok(name),
            Some(cache) => Err(LockFailed::UnsafeCache { cache: cache.name }),
            None if self.cache.is_some() => {
                let message = format!("there is no cache {name}; create it, or leave out `cache`");
                Err(Refused::by_client("not_found", message).into())
            }
            None => {
                let settings = CacheSettings::default().durable(true);
                let settings = settings.sync(SyncMode::OnCommit);
                match self.client.create_cache(name, &settings).await {
                    Ok(_) => Ok(name),
                    Err(CallFailed::Refused(mut refused)) if refused.code == "forbidden" => {
                        refused.message +=
                            "; ask an administrator to create this cache with sync on_commit";
                        Err(refused.into())
                    }
                    Err(failed) => Err(failed.into()),
                }
            }
        }
    }
}

impl IntoFuture for Lock {
    type Output = Result<HeldLock, LockFailed>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.take())
    }
}

impl HeldLock {
    /// The fencing token. It is greater than that of every earlier holder, and stays the same while the lock is held.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// See [`LockStatus::is_held`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.status().is_held()
    }

    /// Waits until the lock may have been lost. Select on it beside the work that the lock protects. Cancel-safe.
    pub async fn lost(&self) {
        self.status().ended().await;
    }

    /// Returns a view of the lock for other tasks.
    #[must_use]
    pub fn status(&self) -> LockStatus {
        LockStatus {
            origin: self.contender.origin,
            reports: self.contender.reports.clone(),
        }
    }

    /// Releases the lock, and waits until others can take it. Dropping the lock releases it without waiting.
    ///
    /// # Errors
    /// [`LockFailed::Lost`] if the lock was not held until now. After any other error, it expires by itself.
    pub async fn release(self) -> Result<(), LockFailed> {
        let was_held = self.is_held();
        let Contender {
            mut reports, stay, ..
        } = self.contender;
        drop(stay);
        let lost = LockFailed::Lost { name: self.name };
        if !was_held {
            return Err(lost);
        }
        let left = async { while reports.changed().await.is_ok() {} };
        let has_left = timeout(self.patience, left).await.is_ok();
        let Report { standing, failure } = reports.borrow().clone();
        match failure {
            _ if standing == Standing::Lost => Err(lost),
            Some(failure) => Err(failure.into()),
            None if has_left => Ok(()),
            None => Err(unanswered().into()),
        }
    }
}

impl LockStatus {
    /// Whether the lock is certain to be held now. It asks no broker: it compares this machine's monotonic clock with
    /// the time before the last successful renewal was sent.
    #[must_use]
    pub fn is_held(&self) -> bool {
        let standing = self.reports.borrow().standing;
        matches!(standing, Standing::Held { until, .. } if self.origin.elapsed() < until)
    }

    /// Waits until the lock is released or may have been lost. Cancel-safe.
    pub async fn ended(&mut self) {
        let has_ended = |it: &Report| !matches!(it.standing, Standing::Held { .. });
        drop(self.reports.wait_for(has_ended).await);
    }
}

/// A name that no other contender has. It begins with the process id, for people who look at the key.
fn holder_name() -> Result<String, CallFailed> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|error| CallFailed::NotSent {
        why: format!("the system gave no random bytes: {error}"),
    })?;
    let random = u128::from_be_bytes(random);
    Ok(format!("{}-{random:032x}", std::process::id()))
}

fn unanswered() -> CallFailed {
    CallFailed::Unanswered {
        why: "the lock's shard did not answer in time".to_owned(),
        changes: false,
    }
}
