//! Features that can be enabled only when every broker supports them. A new cluster starts with the features that its
//! first brokers support.

use std::collections::BTreeSet;

use super::Cluster;
use crate::event::Event;

/// Brokers can hand a shard over, and can read the events of moves and drains.
pub(super) const SHARD_MOVES: &str = "shard_moves";

/// Brokers store and exchange the state needed to recover from full, damaged and restored disks.
pub const DISK_RECOVERY: &str = "disk_recovery";

/// Hosts keep their accounts in the [installation's tenant](crate::installation), and their authority can be rotated.
pub const INSTALLATION_TENANT: &str = "installation_tenant";

/// Brokers coordinate transactions in the internal stream `_transactions`, and store and exchange their records.
pub const TRANSACTIONS: &str = "transactions";

/// The catalogue holds the keys with which hosts sign in. Brokers with this feature also answer each other's probes,
/// obey a hold on retention, save that their clock was wrong, and expire transactions that keep too much on disk.
pub const HOST_KEYS: &str = "host_keys";

/// Caches store the numbers of writes in their logs and indexes, so that clients can repeat a write safely.
pub const WRITE_SERIES: &str = "write_series";

/// Group logs hold pauses, cancelled jobs, receipts and the errors of retrying jobs.
pub const JOB_CONTROL: &str = "job_control";

/// The leader of a stream starts its generation in the replicas' histories, without a record that takes an offset.
pub const DENSE_OFFSETS: &str = "dense_offsets";

/// The coordinators of groups store Kafka's share groups.
pub const SHARE_GROUPS: &str = "share_groups";

/// Compaction thins the last batches of Kafka's producers too, and leaves a stub for one that loses all its records.
pub const COMPACTION_STUBS: &str = "compaction_stubs";

/// An assignment holds the replica set that an operator asked for.
pub const REASSIGNMENTS: &str = "reassignments";

/// The catalogue holds quotas on storage and on shards, and a scheduled record names the principal that added it. Brokers with this
/// feature also let a backup ask for a longer pause.
pub const STORAGE_QUOTAS: &str = "storage_quotas";

/// Streams and caches can be marked as being restored, a stream has its own hold on retention, and a transaction's marker
/// can reset the fences of a restored log.
pub const STREAM_RESTORE: &str = "stream_restore";

/// Brokers and the catalogue store and exchange what the safe defaults for roles, groups and copies need.
pub const SAFE_DEFAULTS: &str = "safe_defaults";

/// The features of this release. A name is never removed.
pub const FEATURES: [&str; 14] = [
    COMPACTION_STUBS,
    DENSE_OFFSETS,
    DISK_RECOVERY,
    HOST_KEYS,
    INSTALLATION_TENANT,
    JOB_CONTROL,
    REASSIGNMENTS,
    SAFE_DEFAULTS,
    SHARD_MOVES,
    SHARE_GROUPS,
    STORAGE_QUOTAS,
    STREAM_RESTORE,
    TRANSACTIONS,
    WRITE_SERIES,
];

impl Cluster {
    /// The features in use. A broker that lacks one cannot register.
    #[must_use]
    pub const fn enabled_features(&self) -> &BTreeSet<String> {
        &self.features
    }

    /// Whether a feature is disabled until the upgrade is finalized. A standalone broker does not register, and
    /// has every feature enabled.
    #[must_use]
    pub fn awaits_finalize(&self, feature: &str) -> bool {
        self.is_formed() && !self.features.contains(feature)
    }

    /// The features that every broker has. Brokers that are down count too, because they must be able to return.
    #[must_use]
    pub fn supported_features(&self) -> BTreeSet<String> {
        let sets = self.holders().map(|broker| broker.features.clone());
        sets.reduce(|all, one| &all & &one).unwrap_or_default()
    }

    pub(super) fn finalize(&self, wanted: &BTreeSet<String>) -> Option<Event> {
        let features = Vec::from_iter(&(&self.supported_features() & wanted) - &self.features);
        (!features.is_empty()).then_some(Event::FeaturesEnabled { features })
    }
}
