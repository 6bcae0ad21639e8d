//! Refuses new records when disks are full, and moves leadership away from a full disk if other replicas have room.
//!
//! The leader refuses a record before assigning it an offset, because a write that fails after that
//! point would close a replica's log.

use std::sync::{Arc, Weak};
use std::time::Duration;

use felix_journal::{DiskSpace, data_dir};
use felix_meta::{Assignment, BrokerId, ResourceId};
use felix_model::ShardIndex;
use felix_replication::MemberId;
use felix_replication::codec::FreeSpace;
use metrics::Counter;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::logs::cluster::{Cluster, Role, ShardKey};
use crate::logs::log::{LogSpec, Store};
use crate::logs::stream::Streams;

/// How long a leader with a full disk waits before it hands over. Disks of equal size fill together, so the other
/// replicas may be about to report full disks too.
const SETTLE: Duration = Duration::from_millis(50);

/// How often a broker with a full disk looks for shards to hand over.
const HAND_OVER_EVERY: Duration = Duration::from_millis(500);

/// How often the brokers of a cluster with history tell each other their free space.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(500);

/// Decides whether a shard's disks have room for new records. It never blocks.
#[derive(Debug)]
pub(crate) struct SpaceGate {
    room: Arc<DiskSpace>,
    /// The cluster and the shard. `None` for an unreplicated shard.
    shard: Option<(Weak<Cluster>, ShardKey)>,
    /// Whether the log belongs to an internal stream. Internal streams are written even on a full disk, so that Kafka
    /// groups can still store their positions.
    is_internal: bool,
    refusals: Counter,
}

impl SpaceGate {
    pub(in crate::logs) fn new(
        store: &Store,
        spec: &LogSpec,
        role: Role,
        refusals: Counter,
    ) -> Arc<Self> {
        let cluster = &store.cluster;
        let key = cluster.state.lock().by_log.get(&spec.id).cloned();
        let shard = key
            .filter(|_| role != Role::Alone)
            .map(|key| (Arc::downgrade(cluster), key));
        Arc::new(Self {
            room: Arc::clone(store.journal.room()),
            shard,
            is_internal: data_dir::is_internal(&store.root, &spec.directory),
            refusals,
        })
    }

    /// Whether to refuse a write of this size. Counts each refusal in the metrics.
    pub(crate) fn refuses(&self, bytes: u64) -> bool {
        let refuses = !self.is_internal && !self.has_room(bytes);
        if refuses {
            self.refusals.increment(1);
        }
        refuses
    }

    /// Whether the shard has room for this many bytes of new records.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        let majority = self.ask(|cluster, shard| cluster.majority_has_room(shard, &self.room));
        has_room(&self.room, majority, bytes)
    }

    /// Whether any copy of the shard is on a full disk. If so, compaction is worthwhile even for a small gain.
    pub(crate) fn is_any_full(&self) -> bool {
        let any = |cluster: &Cluster, shard: &Assignment| {
            shard.members().any(|id| cluster.is_peer_full(id))
        };
        self.room.is_full() || self.ask(any) == Some(true)
    }

    /// Whether any copy of the shard is on a disk that is filling up.
    pub(crate) fn is_low(&self) -> bool {
        self.room.is_low() || self.is_any_full() || self.of_peers().iter().any(|it| it.is_low)
    }

    /// The free bytes of this broker's disk.
    pub(crate) fn free(&self) -> u64 {
        self.room.free()
    }

    /// The fewest free bytes on any disk with a copy of the shard.
    pub(crate) fn least_free(&self) -> u64 {
        let peers = self.of_peers().into_iter().map(|it| it.bytes);
        peers.fold(self.room.free(), u64::min)
    }

    /// The free space of the shard's other copies that are connected, and have reported it.
    fn of_peers(&self) -> Vec<FreeSpace> {
        let reported = self.shard.as_ref().and_then(|(cluster, key)| {
            let cluster = cluster.upgrade()?;
            let catalogue = cluster.catalogue.current();
            let members = key.assignment(&catalogue)?.members();
            let peers = members.filter(|id| *id != cluster.me && cluster.reaches(*id));
            let spaces = peers.filter_map(|id| cluster.replicas.free_space(MemberId(id.0)));
            Some(spaces.collect())
        });
        reported.unwrap_or_default()
    }

    /// Whether the disk is so full that only group positions may be written.
    pub(crate) fn is_nearly_exhausted(&self) -> bool {
        self.room.is_nearly_exhausted()
    }

    /// Calls `question` with a replicated shard's current assignment. `None` for a single copy, or when no disk is
    /// full.
    fn ask(&self, question: impl FnOnce(&Cluster, &Assignment) -> bool) -> Option<bool> {
        let (cluster, key) = self.shard.as_ref()?;
        let cluster = cluster.upgrade()?;
        if !self.room.is_full() && !cluster.replicas.is_any_full() {
            return None;
        }
        let catalogue = cluster.catalogue.current();
        Some(question(&cluster, key.assignment(&catalogue)?))
    }
}

impl Store {
    /// Whether this broker refuses new records of a shard that it leads.
    pub(crate) fn refuses_records(&self, shard: &Assignment) -> bool {
        let room = self.journal.room();
        !has_room(room, Some(self.cluster.majority_has_room(shard, room)), 0)
    }
}

impl Streams {
    /// Whether a shard refuses records because of full disks, no matter which broker leads it.
    pub(crate) fn is_full(
        &self,
        resource: impl FnOnce() -> Option<ResourceId>,
        shard: ShardIndex,
    ) -> bool {
        let cluster = self.cluster();
        let room = self.store.journal.room();
        if !room.is_full() && !cluster.replicas.is_any_full() {
            return false;
        }
        let catalogue = cluster.catalogue.current();
        let shard = resource().and_then(|it| catalogue.cluster().assignment(&it, shard));
        shard.is_some_and(|shard| !cluster.majority_has_room(shard, room))
    }
}

/// Whether a write of `bytes` may proceed. If a majority of replicas have room, a leader with a full disk keeps writing
/// into its reserved space. The reserve lasts until the leader has handed the shard over.
fn has_room(room: &DiskSpace, majority: Option<bool>, bytes: u64) -> bool {
    majority.unwrap_or_else(|| !room.is_full()) && room.has_margin(bytes)
}

impl Cluster {
    /// Whether another broker is connected and says that its disk is full.
    pub(in crate::logs) fn is_peer_full(&self, broker: BrokerId) -> bool {
        broker != self.me && self.replicas.is_full(MemberId(broker.0)) && self.reaches(broker)
    }

    /// Whether the replicas that have room are enough to commit a write.
    fn majority_has_room(&self, shard: &Assignment, room: &DiskSpace) -> bool {
        let is_full = |id: BrokerId| (id == self.me && room.is_full()) || self.is_peer_full(id);
        let replicas = || shard.replicas.iter().copied();
        let is_able = |id: &BrokerId| !is_full(*id) && (*id == self.me || self.reaches(*id));
        !replicas().any(is_full) || replicas().filter(is_able).count() > shard.replicas.len() / 2
    }

    /// Tells the other brokers whether this disk is full. While it is full, hands over the shards
    /// whose other replicas have room.
    pub(crate) async fn watch_space(self: &Arc<Self>, room: &DiskSpace) {
        let (wake, mut to_announce) = watch::channel(());
        let mut to_hand_over = to_announce.clone();
        room.on_change(move || wake.send_replace(()));
        let announce = async {
            to_announce.mark_changed();
            while to_announce.changed().await.is_ok() {
                self.replicas.announce_full(room.is_full());
            }
        };
        let hand_over = async {
            while to_hand_over.wait_for(|()| room.is_full()).await.is_ok() {
                sleep(SETTLE).await;
                self.hand_over_each(self.led_with_room_elsewhere(room))
                    .await;
                sleep(HAND_OVER_EVERY).await;
            }
        };
        tokio::join!(announce, hand_over, self.announce_free_space(room));
    }

    /// Tells the peers this broker's free space, while the cluster has a history store.
    async fn announce_free_space(&self, room: &DiskSpace) {
        loop {
            if self.catalogue.current().history_store().is_some() {
                let bytes = room.free();
                let is_low = room.is_low();
                self.replicas
                    .announce_free_space(FreeSpace { bytes, is_low });
            }
            sleep(ANNOUNCE_EVERY).await;
        }
    }

    fn led_with_room_elsewhere(&self, room: &DiskSpace) -> Vec<ShardKey> {
        let catalogue = self.catalogue.current();
        let mut keys: Vec<_> = self.state.lock().shards.keys().cloned().collect();
        keys.retain(|key| {
            key.assignment(&catalogue)
                .is_some_and(|shard| shard.leader == self.me && self.majority_has_room(shard, room))
        });
        keys
    }
}
