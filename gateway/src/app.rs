//! Holds the state that all requests and sessions of a gateway share.

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use felix_process::Slots;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::auth::Auth;
use crate::config::Config;
use crate::console::Console;
use crate::metrics::Metrics;
use crate::rooms::Rooms;
use crate::scope::buckets::PrincipalRates;
use crate::scope::{Scope, SharedStreams};
use crate::upstream::cache_feed::CacheKey;
use crate::upstream::feed::Feeds;
use crate::upstream::reach::Reach;
use crate::upstream::shard_count::ShardCounts;
use crate::upstream::stream_feed::StreamKey;

/// A gateway's shared state. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct App {
    shared: Arc<AppState>,
    pub(crate) scope: Arc<Scope>,
}

/// The contents of an [`App`].
#[derive(Debug)]
pub(crate) struct AppState {
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    pub(crate) shared_streams: OnceLock<Box<dyn SharedStreams>>,
    /// Each user's write rate limiter, shared by all of that user's sessions.
    pub(crate) principals: PrincipalRates,
    /// Remembers the scopes whose streams and caches are known to exist.
    pub(crate) rooms: Rooms,
    /// Counts sessions by client address. The next field, `of_person`, counts them by user.
    pub(crate) at_ip: Arc<Slots<IpAddr>>,
    pub(crate) of_person: Arc<Slots<Arc<str>>>,
    /// Opens connections to the brokers.
    pub(crate) reach: Reach,
    /// Subscriptions that browsers share.
    pub(crate) feeds: Arc<Feeds<StreamKey>>,
    pub(crate) shard_counts: ShardCounts,
    /// Cache watches that browsers share.
    pub(crate) watches: Arc<Feeds<CacheKey>>,
    /// Counts the beacons (requests from closing tabs) in progress, by client address.
    pub(crate) beacons: Arc<Slots<IpAddr>>,
    /// When the gateway started. Heartbeats and rate limits measure time from this instant.
    pub(crate) started: Instant,
    /// Authenticates browsers.
    pub(crate) auth: Auth,
    /// The console's users and limits.
    pub(crate) console: Console,
    /// Cancelled when the gateway drains, which tells sessions to close.
    pub(crate) draining: CancellationToken,
    /// Every session, so that a drain can wait for them.
    pub(crate) sessions: TaskTracker,
}

impl App {
    pub(crate) fn new(shared: AppState, scope: Arc<Scope>) -> Self {
        let shared = Arc::new(shared);
        Self { shared, scope }
    }

    /// Returns the state for a new session. The session's scope also includes the streams that [`SharedStreams`]
    /// currently lists.
    pub(crate) fn for_session(mut self) -> Self {
        if let Some(streams) = self.shared.shared_streams.get() {
            Arc::make_mut(&mut self.scope).share(streams.names());
        }
        self
    }

    /// The time since the gateway started.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }
}

impl Deref for App {
    type Target = AppState;

    fn deref(&self) -> &AppState {
        &self.shared
    }
}
