//! Watches keys for committed changes, across all shards of a cache.
//!
//! Each shard has its own task, which resumes from the first undelivered change after an interruption. The queue to the
//! watcher is bounded. When it is full the broker waits, as it does for a slow subscription.

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture};
use std::pin::Pin;

use bytes::Bytes;
use felix_wire::message::{CacheShards, LogPosition, ResetCause};
use felix_wire::negotiate::Features;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::shard::{Follow, ShardEvent};
use super::cache::Cache;
use crate::calls::{answer, next_request_id};
use crate::error::{CallFailed, ReadFailed};
use crate::limits::CHANGES_WAITING;

mod shard;

/// The starting point of a watch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WatchFrom {
    /// Starts with the next change.
    #[default]
    Now,
    /// Starts with the current values, followed by every later change.
    Retained,
    /// Starts with the change at this offset. Works only for one key, or for a cache with one shard.
    Offset(u64),
}

/// The options of a watch. Await it to start watching. Made by [`Cache::watch`] and [`Cache::watch_prefix`].
#[derive(Clone, Debug)]
#[must_use = "a watch begins when this is awaited"]
pub struct Watch {
    cache: Cache,
    what: WatchedKeys,
    from: WatchFrom,
    resume: BTreeMap<u32, LogPosition>,
}

/// Which keys are watched.
#[derive(Clone, Debug)]
enum WatchedKeys {
    Key(String),
    Prefix(String),
}

/// One change of a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: String,
    /// The value; `None` when the key was deleted or expired.
    pub value: Option<Bytes>,
    /// The change's offset in its shard's log, which is also the value's version.
    pub offset: u64,
    /// The shard.
    pub shard: u32,
    /// When the value expires, in Unix milliseconds; `None` if it never expires.
    pub expires_at_ms: Option<u64>,
    /// Whether this is a value that existed before the watch began, rather than a live change.
    pub retained: bool,
}

/// A change, or a notice about the watch itself.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchSignal {
    /// A live change or a current value.
    Change(Change),
    /// All shards have delivered their current values, and only changes follow. Sent once, and only for watches that
    /// begin with current values.
    CaughtUp {
        /// The number of current values.
        values: u64,
    },
    /// The shard's current values are sent again. A key that is not among them may have been deleted. The values are
    /// resent when undelivered changes were compacted away, the cache lost its contents, or the watch was interrupted
    /// while receiving current values.
    Resnapshot {
        /// The shard.
        shard: u32,
    },
    /// The shard's log was truncated or recreated while the watch was disconnected, so delivered changes may have been
    /// undone. [`Resnapshot`](Self::Resnapshot) and the current values follow.
    Reset {
        /// The shard.
        shard: u32,
        /// Whether the log was truncated or recreated.
        cause: ResetCause,
    },
}

/// The brokers' answer at the start of a watch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatchStart {
    /// How many current values come first, if they were asked for.
    pub retained_count: Option<u64>,
    /// The offset of the first live change; the highest one if there are several shards.
    pub resume_offset: u64,
    /// Whether the requested changes were compacted away, so that the current values are sent instead.
    pub resnapshot: bool,
}

/// A running watch. Dropping it ends the watch.
#[derive(Debug)]
pub struct Watched {
    start: WatchStart,
    told: mpsc::Receiver<ShardEvent>,
    /// The shards that are still sending current values, each with the number of values received so far.
    catching_up: BTreeMap<u32, u64>,
    /// The number of current values from the shards that have finished.
    values: u64,
    /// One task per shard. Dropping the watch aborts them.
    follows: JoinSet<()>,
    positions: BTreeMap<u32, LogPosition>,
    /// How many shards are followed.
    shards: u32,
    /// The watch's options, kept in case the cache is recreated with more shards.
    watch: Box<Watch>,
    tell: mpsc::WeakSender<ShardEvent>,
}

// Keep `Watched` unwind-safe, because callers may rely on that. The `watch` field is only used to start tasks, so a
// panic cannot leave it half changed.
impl std::panic::UnwindSafe for Watched {}
impl std::panic::RefUnwindSafe for Watched {}

impl Watch {
    pub(super) fn key(cache: Cache, key: &str) -> Self {
        let what = WatchedKeys::Key(key.to_owned());
        let from = WatchFrom::Now;
        Self {
            cache,
            what,
            from,
            resume: BTreeMap::new(),
        }
    }

    pub(super) fn prefix(cache: Cache, prefix: &str) -> Self {
        let what = WatchedKeys::Prefix(prefix.to_owned());
        let from = WatchFrom::Now;
        Self {
            cache,
            what,
            from,
            resume: BTreeMap::new(),
        }
    }

    /// Sets where the watch starts. By default it starts with the next change.
    pub fn from(mut self, from: WatchFrom) -> Self {
        self.from = from;
        self
    }

    /// Begins with the current values.
    pub fn retained(self) -> Self {
        self.from(WatchFrom::Retained)
    }

    /// Resumes at stored [positions](Watched::log_positions). A shard with no stored position begins with its current
    /// values.
    pub fn resume_at(mut self, positions: BTreeMap<u32, LogPosition>) -> Self {
        self.resume = positions;
        self.retained()
    }

    async fn begin(mut self) -> Result<Watched, ReadFailed> {
        let shards = match self.what {
            // A single key needs only one watch, because the broker finds the key's shard.
            WatchedKeys::Key(_) => 1,
            WatchedKeys::Prefix(_) => shards(&self.cache).await?,
        };
        let (tell, told) = mpsc::channel(CHANGES_WAITING);
        let mut beginning = JoinSet::new();
        for shard in 0..shards {
            let follow = Follow::new(&self, shard, tell.clone());
            beginning.spawn(async move {
                let started = follow.begin().await?;
                Ok::<_, ReadFailed>((follow, started))
            });
        }
        let mut start = WatchStart::default();
        let mut follows = JoinSet::new();
        let mut positions = BTreeMap::new();
        while let Some(begun) = beginning.join_next().await {
            let (follow, started) = begun.map_err(|error| CallFailed::Protocol {
                what: error.to_string(),
            })??;
            started.add_to(&mut start);
            positions.extend(follow.first_position(&started));
            follows.spawn(follow.run(Some(started)));
        }
        let catching_up = match self.from {
            WatchFrom::Retained => (0..shards)
                .filter(|shard| !self.resume.contains_key(shard))
                .map(|shard| (shard, 0))
                .collect(),
            WatchFrom::Now | WatchFrom::Offset(_) => BTreeMap::new(),
        };
        self.resume.clear();
        Ok(Watched {
            start,
            told,
            catching_up,
            values: 0,
            follows,
            positions,
            shards,
            watch: Box::new(self.retained()),
            tell: tell.downgrade(),
        })
    }
}

/// How many shards a cache has.
pub(super) async fn shards(cache: &Cache) -> Result<u32, CallFailed> {
    let request_id = next_request_id();
    let request = CacheShards {
        tenant_id: cache.names.tenant().to_owned(),
        namespace: cache.names.namespace().to_owned(),
        cache: cache.names.stream().to_owned(),
        request_id,
    };
    let answer = cache
        .client
        .query(request, Features::CACHE_SHARDS, "cache_shards");
    let view = answer!(answer.await?, CacheShardsView, request_id)?;
    if view.shards == 0 {
        let message = format!("no such cache: {}", cache.names.stream());
        let failure = felix_wire::Failure::new(felix_wire::Code::NotFound, message);
        let failure = failure.with_retry(felix_wire::Retry::Fatal);
        return Err(CallFailed::Refused(failure.into()));
    }
    Ok(view.shards)
}

impl IntoFuture for Watch {
    type Output = Result<Watched, ReadFailed>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.begin())
    }
}

impl Watched {
    /// How the watch began.
    #[must_use]
    pub fn start(&self) -> WatchStart {
        self.start
    }

    /// The next change or current value of any shard; `None` when the cache was deleted. Cancel-safe.
    ///
    /// # Errors
    /// [`ReadFailed`] when a shard can no longer be watched. The other shards continue.
    pub async fn next(&mut self) -> Result<Option<Change>, ReadFailed> {
        loop {
            match self.next_signal().await? {
                Some(WatchSignal::Change(change)) => return Ok(Some(change)),
                Some(
                    WatchSignal::CaughtUp { .. }
                    | WatchSignal::Resnapshot { .. }
                    | WatchSignal::Reset { .. },
                ) => {}
                None => return Ok(None),
            }
        }
    }

    /// The next change, or a notice about the watch. Cancel-safe.
    pub async fn next_signal(&mut self) -> Result<Option<WatchSignal>, ReadFailed> {
        loop {
            let Some(told) = self.told.recv().await else {
                return Ok(None);
            };
            match told {
                ShardEvent::Live { shard, position } => {
                    self.positions.insert(shard, position);
                }
                ShardEvent::Reset { shard, cause } => {
                    self.positions.remove(&shard);
                    return Ok(Some(WatchSignal::Reset { shard, cause }));
                }
                ShardEvent::Shards(shards) => self.widen(shards),
                ShardEvent::Change(change) => {
                    if let Some(position) = self.positions.get_mut(&change.shard) {
                        position.offset = change.offset.saturating_add(1);
                    }
                    if let Some(came) = self.catching_up.get_mut(&change.shard) {
                        *came += u64::from(change.retained);
                    }
                    return Ok(Some(WatchSignal::Change(change)));
                }
                ShardEvent::CaughtUp { shard } => {
                    if let Some(came) = self.catching_up.remove(&shard) {
                        self.values += came;
                        if self.catching_up.is_empty() {
                            let values = self.values;
                            return Ok(Some(WatchSignal::CaughtUp { values }));
                        }
                    }
                }
                ShardEvent::Resnapshot { shard } => {
                    self.positions.remove(&shard);
                    if let Some(came) = self.catching_up.get_mut(&shard) {
                        *came = 0;
                    }
                    return Ok(Some(WatchSignal::Resnapshot { shard }));
                }
                ShardEvent::Failed(failed) => return Err(failed),
            }
        }
    }

    /// Each shard's position after the last delivered change. Store these, and resume with [`Watch::resume_at`]. A
    /// shard has no position while it sends current values. A watch of one key uses shard 0.
    #[must_use]
    pub fn log_positions(&self) -> BTreeMap<u32, LogPosition> {
        self.positions.clone()
    }

    /// Starts following the additional shards of a recreated cache.
    fn widen(&mut self, shards: u32) {
        let Some(tell) = self.tell.upgrade() else {
            return;
        };
        for shard in self.shards..shards {
            let follow = Follow::new(&self.watch, shard, tell.clone());
            self.follows.spawn(follow.run(None));
        }
        self.shards = self.shards.max(shards);
    }
}
