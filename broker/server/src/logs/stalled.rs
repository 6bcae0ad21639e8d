//! Gives up take-overs that make no progress, so that another broker can try.
//!
//! While this broker hears the other replicas, the likely cause is overload. Resigning thousands of shards would then add to
//! the load and stall their next leaders too, so it resigns slowly, and most take-overs finish first.

use std::time::Duration;

use felix_meta::{BrokerId, ShardChange};
use felix_model::Generation;
use felix_replication::MemberId;
use tokio::sync::mpsc;

use super::cluster::{Cluster, ShardKey};

/// The pause between two resignations while the other replicas are heard.
const PACE: Duration = Duration::from_millis(100);

/// A peer counts as heard for this long. Under overload it is often silent for a second or two.
const HEARD: Duration = Duration::from_secs(5);

/// A shard, and the generation that has not started.
pub(crate) type Stalled = (ShardKey, Generation);

impl Cluster {
    /// Runs until the queue is closed.
    pub(crate) async fn resign_stalled(&self, mut queue: mpsc::UnboundedReceiver<Stalled>) {
        while let Some((key, generation)) = queue.recv().await {
            if self.generation(&key) == Some(generation) && self.role(&key).is_err() {
                self.ask(&key, generation, ShardChange::Resign);
                if self.hears_majority(&key) {
                    tokio::time::sleep(PACE).await;
                }
            }
        }
    }

    fn hears_majority(&self, key: &ShardKey) -> bool {
        let is_heard = |id: &&BrokerId| {
            let announced = self.replicas.announced(MemberId(id.0));
            **id == self.me || announced.is_some_and(|(_, at)| at.elapsed() < HEARD)
        };
        let catalogue = self.catalogue.current();
        key.assignment(&catalogue).is_some_and(|shard| {
            2 * shard.replicas.iter().filter(is_heard).count() > shard.replicas.len()
        })
    }
}
