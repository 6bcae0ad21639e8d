//! Tells a subscribed browser how many shards its stream has. Browsers that follow the same stream share the look-ups.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use felix_client::Client;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::limits::SHARD_COUNT_INTERVAL;

/// The latest look-ups of the streams that browsers follow.
#[derive(Debug, Default)]
pub(crate) struct ShardCounts(Mutex<HashMap<StreamKey, Weak<Mutex<LookUp>>>>);

/// A namespace and a stream.
type StreamKey = (String, String);

#[derive(Debug)]
struct LookUp {
    began: Instant,
    shards: Option<u32>,
}

/// One browser's view of a stream's shard count.
struct Follower {
    client: Client,
    stream: String,
    latest: Arc<Mutex<LookUp>>,
    told: Option<u32>,
}

impl ShardCounts {
    /// Yields the stream's number of shards, and then each change of it.
    pub(crate) fn follow(
        &self,
        client: Client,
        namespace: String,
        stream: String,
    ) -> BoxStream<'static, u32> {
        let mut all = self.0.lock();
        // Sweeping only before the map would grow keeps the cost per call constant.
        if all.len() == all.capacity() {
            all.retain(|_, latest| latest.strong_count() > 0);
            let followed = all.len();
            all.reserve(followed);
        }
        let entry = all.entry((namespace, stream.clone())).or_default();
        let latest = entry.upgrade().unwrap_or_else(|| {
            let began = Instant::now();
            Arc::new(Mutex::new(LookUp {
                began,
                shards: None,
            }))
        });
        *entry = Arc::downgrade(&latest);
        let follower = Follower {
            client,
            stream,
            latest,
            told: None,
        };
        let changes = stream::unfold(follower, |mut follower| async move {
            Some((follower.next_change().await, follower))
        });
        changes.boxed()
    }
}

impl Follower {
    async fn next_change(&mut self) -> u32 {
        loop {
            if let Some(shards) = self.look_up().await
                && self.told.replace(shards) != Some(shards)
            {
                return shards;
            }
            sleep(SHARD_COUNT_INTERVAL).await;
        }
    }

    /// Asks a broker, unless another browser just has. The first count is always fresh, because the page reads shards
    /// that it learns of later from their start.
    async fn look_up(&self) -> Option<u32> {
        {
            let mut latest = self.latest.lock();
            if self.told.is_some() && latest.began.elapsed() < SHARD_COUNT_INTERVAL {
                return latest.shards;
            }
            latest.began = Instant::now();
        }
        // The browser's subscription reports why a stream cannot be reached.
        let width = self.client.stream_shards(&self.stream).await.ok()?;
        self.latest.lock().shards = Some(width.shards);
        Some(width.shards)
    }
}
