//! Groups of the Kafka protocol: the coordinator of each, on the broker's own stream `_groups`.
//!
//! A group belongs to the shard that its tenant and name hash to. The pure core decides; here its decisions are written to
//! that shard, timed and answered. What is written is applied and answered by the shard's one task, in the order of the log.

mod answers;
mod calls;
mod coordinator;
mod describe;
mod offsets;

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use felix_engine::kafka_groups::{ConsumerOptions, GroupId, GroupOptions};
use felix_engine::membership::ClassicOptions;
use felix_journal::{RetentionPolicy, SyncMode};
use felix_meta::{Catalogue, Cleanup, StreamRecord};
use felix_model::limits::RECORD_BYTES_MAX;
use felix_model::routing::{KAFKA_GROUP_SHARDS as SHARDS, kafka_group_shard};
use felix_model::{Incarnation, Routing, ShardIndex, StreamId};
use felix_wire::error::Failure;

use self::coordinator::CoordinatorShard;
use crate::logs::stream::{Kind, StreamHandle, StreamSpec};
use crate::operations::shared::Shared;

pub(crate) use self::calls::calls;

/// The bounds of groups. Those of members are the Kafka broker's own defaults; the first round waits a little, so that
/// members that start together share out once.
const OPTIONS: GroupOptions = GroupOptions {
    classic: ClassicOptions {
        session_ms_min: 6_000,
        session_ms_max: 30 * 60_000,
        members_max: 1_000,
        initial_delay_ms: 150,
    },
    consumer: ConsumerOptions {
        session_ms: 45_000,
        heartbeat_ms: 5_000,
        members_max: 1_000,
    },
    retention_ms: 7 * 24 * 3_600_000,
    groups_max: 10_000,
    groups_of_tenant_max: 2_500,
};

/// Every coordinator of this broker.
#[derive(Debug, Default)]
pub(crate) struct KafkaGroups {
    handle: OnceLock<Arc<StreamHandle>>,
    group_shards: Mutex<Vec<(ShardIndex, Arc<CoordinatorShard>)>>,
    opening: tokio::sync::Mutex<()>,
}

/// The groups' stream. No tenant has it, and its name is none that can be asked for.
pub(crate) fn spec() -> StreamSpec {
    StreamSpec {
        id: StreamId::kafka_groups(),
        incarnation: Incarnation(1),
        shards: SHARDS,
        routing: Routing::Modulo,
        max_record_bytes: u32::try_from(RECORD_BYTES_MAX).unwrap_or(u32::MAX),
        timestamps: felix_meta::Timestamps::default(),
        kind: Kind::Durable {
            sync: SyncMode::OnCommit,
            retention: RetentionPolicy::default(),
            cleanup: Cleanup::Compact,
        },
    }
}

/// What a stream is called where its shards are shared out and where positions in it are stored.
fn number(stream: &StreamRecord) -> u64 {
    let (namespace, name) = (stream.namespace.as_str(), stream.stream.as_str());
    stream.incarnation.number(namespace, name)
}

/// Which shard a group belongs to.
fn shard_of(group_id: &GroupId) -> ShardIndex {
    kafka_group_shard(&group_id.tenant, &group_id.group)
}

impl KafkaGroups {
    /// The coordinator of a group.
    async fn group_shard(
        &self,
        shared: &Arc<Shared>,
        group_id: &GroupId,
    ) -> Result<Arc<CoordinatorShard>, Failure> {
        self.group_shard_at(shared, shard_of(group_id)).await
    }

    /// The coordinator of a shard. One whose shard was closed is replaced by one that reads it anew.
    async fn group_shard_at(
        &self,
        shared: &Arc<Shared>,
        shard: ShardIndex,
    ) -> Result<Arc<CoordinatorShard>, Failure> {
        let handle = self.handle.get_or_init(|| shared.shards.handle(spec()));
        if let Some(group_shard) = self.current(handle, shard) {
            return Ok(group_shard);
        }
        // Outside the lock, so that a shard that waits for its replicas holds up no other.
        shared.shards.open(handle, shard).await?;
        // Two coordinators of one shard would each miss what the other writes.
        let _opening = self.opening.lock().await;
        if let Some(group_shard) = self.current(handle, shard) {
            return Ok(group_shard);
        }
        let actor = shared.shards.open(handle, shard).await?;
        let group_shard = CoordinatorShard::open(actor, OPTIONS).await?;
        let mut group_shards = self
            .group_shards
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        group_shards.retain(|(at, before)| {
            if *at == shard {
                before.close();
            }
            *at != shard
        });
        group_shards.push((shard, Arc::clone(&group_shard)));
        Ok(group_shard)
    }

    fn current(&self, handle: &StreamHandle, shard: ShardIndex) -> Option<Arc<CoordinatorShard>> {
        let actor = handle.open_actor(shard)?;
        let group_shards = self
            .group_shards
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let (_, group_shard) = group_shards.iter().find(|(at, _)| *at == shard)?;
        group_shard.is_of(&actor).then(|| Arc::clone(group_shard))
    }

    /// Forgets positions that nobody has used for long, and those of streams that are gone.
    pub(crate) fn sweep(&self, catalogue: &Catalogue) {
        let group_shards = self
            .group_shards
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let group_shards: Vec<_> = group_shards
            .iter()
            .map(|(_, group_shard)| Arc::clone(group_shard))
            .collect();
        for group_shard in group_shards {
            group_shard.sweep(&|tenant, wanted| {
                catalogue.tenant(tenant).is_some_and(|entry| {
                    let namespaces = entry.namespaces.values();
                    let mut streams = namespaces.flat_map(|it| it.streams.values());
                    streams.any(|stream| number(stream) == wanted)
                })
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_stays_on_its_shard() {
        let shard = |tenant: &str, group: &str| {
            shard_of(&GroupId {
                tenant: tenant.to_owned(),
                group: group.to_owned(),
            })
            .0
        };
        // Where these are is on disks.
        let shards = [shard("t1", "a"), shard("t1", "b"), shard("t2", "a")];
        assert_eq!(shards, EXPECTED);
        assert!((0..100).all(|group| shard("t", &group.to_string()) < SHARDS));
    }

    const EXPECTED: [u32; 3] = [2, 7, 9];
}
