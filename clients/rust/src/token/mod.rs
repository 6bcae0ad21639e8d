//! Supplies tokens: a fixed one, or fresh ones from a provider.
//!
//! All Felix clients follow the same rules. Each new stream asks the source for a token. The source calls the provider
//! on first use, and again after two thirds of the token's life. Concurrent callers share one fetch. If a fetch takes
//! too long, the waiting callers fail, but the token is still cached if it arrives later. A token that a broker refuses
//! is dropped, and the request is retried once if there is a different token.

mod policy;

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;

use self::policy::{Decision, Policy};
use crate::clock::now_ms;
use crate::flight::{DropGuard, Flight};
use crate::limits::{TOKEN_RETRY_MS, TOKEN_TIMEOUT};

/// Why no token is available. The client does not retry the request; the provider may do its own retries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenFailed {
    /// The provider returned an error.
    #[error("the token provider failed: {0}")]
    Provider(Arc<str>),
    /// The provider returned an empty token.
    #[error("the token provider returned an empty token")]
    Empty,
    /// The provider has not answered yet. Its late answer will still be used.
    #[error("the token provider did not answer within {} s", TOKEN_TIMEOUT.as_secs())]
    TimedOut,
}

type Fetched = Result<Arc<str>, TokenFailed>;
type Fetch = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;
type Provider = dyn Fn() -> Fetch + Send + Sync;
pub(crate) type FailureHandler = Arc<dyn Fn(&TokenFailed) + Send + Sync>;

/// A fixed token or a provider of tokens. Cheap to clone; clones share the cached token.
#[derive(Clone)]
pub struct TokenSource(Kind);

/// The token that a stream was opened with, and its source in case the broker refuses it later.
#[derive(Clone, Debug)]
pub(crate) struct TokenUsed {
    pub(crate) source: TokenSource,
    pub(crate) token: Arc<str>,
}

#[derive(Clone)]
enum Kind {
    Fixed(Arc<str>),
    Refreshing(Arc<Refreshing>),
}

struct Refreshing {
    provider: Box<Provider>,
    on_failure: OnceLock<FailureHandler>,
    state: Mutex<TokenState>,
}

#[derive(Default)]
struct TokenState {
    policy: Policy,
    /// The fetch in progress. It runs in its own task, so cancelling a caller does not cancel it.
    flight: Option<Flight<Fetched>>,
    /// Whether a token was ever fetched. Until then, a failure goes only to the caller, not to the failure handler.
    has_fetched: bool,
    last_report_ms: u64,
}

impl TokenState {
    /// Whether to report a failed fetch now. Reports are rate-limited, because every request tries a fetch while there
    /// is no token.
    fn take_report(&mut self, now_ms: u64) -> bool {
        let is_due = self.has_fetched && now_ms.abs_diff(self.last_report_ms) >= TOKEN_RETRY_MS;
        if is_due {
            self.last_report_ms = now_ms;
        }
        is_due
    }
}

impl TokenSource {
    /// Uses one fixed token, which is never renewed.
    pub fn fixed(token: impl Into<Arc<str>>) -> Self {
        Self(Kind::Fixed(token.into()))
    }

    /// Calls `provider` whenever a new token is needed.
    pub fn provider<F, Fut, E>(provider: F) -> Self
    where
        F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        let provider = Box::new(move || -> Fetch {
            let fetch = provider();
            Box::pin(async move { fetch.await.map_err(|error| error.to_string()) })
        });
        Self(Kind::Refreshing(Arc::new(Refreshing {
            provider,
            on_failure: OnceLock::new(),
            state: Mutex::default(),
        })))
    }

    /// Returns the token for a new stream.
    ///
    /// # Errors
    /// [`TokenFailed`] when the provider fails and the cached token is missing or expired.
    pub async fn token(&self) -> Fetched {
        match &self.0 {
            Kind::Fixed(token) => Ok(Arc::clone(token)),
            Kind::Refreshing(refreshing) => refreshing.token().await,
        }
    }

    /// Reports failed fetches to `handler`, unless another client that shares this source has already set a handler.
    pub(crate) fn on_failure(&self, handler: FailureHandler) {
        if let Kind::Refreshing(refreshing) = &self.0 {
            let _ = refreshing.on_failure.set(handler);
        }
    }

    /// Whether the token is fixed and cannot be renewed.
    pub(crate) fn is_fixed(&self) -> bool {
        matches!(self.0, Kind::Fixed(_))
    }

    /// Drops `rejected` from the cache, because a broker refused it or the provider has a better token. Returns whether
    /// asking again may give a different token.
    pub fn invalidate(&self, rejected: &str) -> bool {
        match &self.0 {
            Kind::Fixed(_) => false,
            Kind::Refreshing(refreshing) => {
                refreshing.lock().policy.invalidate(rejected);
                true
            }
        }
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.0 {
            Kind::Fixed(_) => "TokenSource(fixed)",
            Kind::Refreshing(_) => "TokenSource(provider)",
        })
    }
}

impl Refreshing {
    async fn token(self: &Arc<Self>) -> Fetched {
        let (flight, fallback) = match self.join_flight() {
            Joined::Token(token) => return Ok(token),
            Joined::Flight { flight, fallback } => (flight, fallback),
        };
        let fetched = match timeout(TOKEN_TIMEOUT, flight.landed()).await {
            Ok(Some(fetched)) => fetched,
            Ok(None) => Err(TokenFailed::Provider("it panicked".into())),
            Err(_) => Err(TokenFailed::TimedOut),
        };
        match (fetched, fallback) {
            (Err(_), Some(held)) => Ok(held),
            (fetched, _) => fetched,
        }
    }

    fn join_flight(self: &Arc<Self>) -> Joined {
        let mut state = self.lock();
        let fallback = match state.policy.wanted(now_ms()) {
            Decision::Use(token) => return Joined::Token(token),
            Decision::Fetch { fallback } => fallback,
        };
        if let Some(flight) = &state.flight {
            return Joined::Flight {
                flight: flight.clone(),
                fallback,
            };
        }
        let flight = Flight::launch(Arc::clone(self).fetch());
        state.flight = Some(flight.clone());
        Joined::Flight { flight, fallback }
    }

    async fn fetch(self: Arc<Self>) -> Fetched {
        // Clear the in-progress fetch even if the provider panics, so that the next caller starts a new fetch.
        let _landed = DropGuard(|| self.lock().flight = None);
        let fetched = match (self.provider)().await {
            Ok(token) if token.trim().is_empty() => Err(TokenFailed::Empty),
            Ok(token) => Ok(Arc::<str>::from(token)),
            Err(error) => Err(TokenFailed::Provider(error.into())),
        };
        let mut state = self.lock();
        match &fetched {
            Ok(token) => state.policy.fetched(Arc::clone(token), now_ms()),
            Err(_) => state.policy.failed(now_ms()),
        }
        let is_reported = fetched.is_err() && state.take_report(now_ms());
        state.has_fetched |= fetched.is_ok();
        drop(state);
        match (&fetched, self.on_failure.get()) {
            (Err(error), Some(handler)) if is_reported => handler(error),
            (Err(error), None) if is_reported => {
                tracing::warn!(%error, "the token was not renewed")
            }
            _ => {}
        }
        fetched
    }

    fn lock(&self) -> MutexGuard<'_, TokenState> {
        self.state.lock()
    }
}

enum Joined {
    Token(Arc<str>),
    Flight {
        flight: Flight<Fetched>,
        fallback: Option<Arc<str>>,
    },
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn callers_share_one_fetch() {
        let asked = Arc::new(AtomicUsize::new(0));
        let go = Arc::new(Notify::new());
        let source = TokenSource::provider({
            let (asked, go) = (Arc::clone(&asked), Arc::clone(&go));
            move || {
                asked.fetch_add(1, Ordering::SeqCst);
                let go = Arc::clone(&go);
                async move {
                    go.notified().await;
                    Ok::<_, String>("t".to_owned())
                }
            }
        });
        let (first, second) = (source.clone(), source.clone());
        let first = tokio::spawn(async move { first.token().await });
        let second = tokio::spawn(async move { second.token().await });
        while asked.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        go.notify_one();
        assert_eq!(first.await.unwrap().as_deref(), Ok("t"));
        assert_eq!(second.await.unwrap().as_deref(), Ok("t"));
        assert_eq!(asked.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn a_failing_or_empty_provider_is_a_typed_failure() {
        let failing = TokenSource::provider(|| async { Err::<String, _>("boom") });
        assert_eq!(
            failing.token().await,
            Err(TokenFailed::Provider("boom".into()))
        );
        let empty = TokenSource::provider(|| async { Ok::<_, String>(" ".to_owned()) });
        assert_eq!(empty.token().await, Err(TokenFailed::Empty));
    }

    #[tokio::test]
    async fn a_provider_that_panics_fails_its_callers_and_is_asked_again_next_time() {
        let source = TokenSource::provider(|| async {
            assert!(std::hint::black_box(false), "provider bug");
            Ok::<_, String>(String::new())
        });
        assert!(matches!(
            source.token().await,
            Err(TokenFailed::Provider(_))
        ));
        assert!(matches!(
            source.token().await,
            Err(TokenFailed::Provider(_))
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_fetch_times_out_but_its_token_is_used_later() {
        let go = Arc::new(Notify::new());
        let source = TokenSource::provider({
            let go = Arc::clone(&go);
            move || {
                let go = Arc::clone(&go);
                async move {
                    go.notified().await;
                    Ok::<_, String>("late".to_owned())
                }
            }
        });
        assert_eq!(source.token().await, Err(TokenFailed::TimedOut));
        go.notify_one();
        assert_eq!(source.token().await.as_deref(), Ok("late"));
    }

    #[tokio::test]
    async fn a_refused_token_is_fetched_anew_and_a_fixed_one_is_not() {
        let asked = Arc::new(AtomicUsize::new(0));
        let source = TokenSource::provider({
            let asked = Arc::clone(&asked);
            move || {
                let number = asked.fetch_add(1, Ordering::SeqCst);
                async move { Ok::<_, String>(format!("t{number}")) }
            }
        });
        assert_eq!(source.token().await.as_deref(), Ok("t0"));
        assert_eq!(source.token().await.as_deref(), Ok("t0"));
        assert!(source.invalidate("t0"));
        assert_eq!(source.token().await.as_deref(), Ok("t1"));
        assert!(!TokenSource::fixed("x").invalidate("x"));
    }
}
