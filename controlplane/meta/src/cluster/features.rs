//! Features that can be enabled only when every broker supports them. A new cluster starts with the features that its
//! first brokers support.

use std::collections::BTreeSet;

use super::{BrokerRecord, Cluster};
use crate::event::Event;

/// Brokers and the catalogue store and exchange what the safe defaults for roles, groups and copies need.
pub const SAFE_DEFAULTS: &str = "safe_defaults";

/// The features of release 55996a6f, which are always in use. Brokers still name them, because a control plane of that
/// release asks for them, and because they tell an earlier release apart.
const REQUIRED: [&str; 13] = [
    "compaction_stubs",
    "dense_offsets",
    "disk_recovery",
    "host_keys",
    "installation_tenant",
    "job_control",
    "reassignments",
    "shard_moves",
    "share_groups",
    "storage_quotas",
    "stream_restore",
    "transactions",
    "write_series",
];

/// The features of this release.
#[must_use]
pub fn features() -> BTreeSet<String> {
    REQUIRED
        .into_iter()
        .chain([SAFE_DEFAULTS])
        .map(String::from)
        .collect()
}

impl BrokerRecord {
    /// Whether it last registered with a release that cannot run beside this one.
    #[must_use]
    pub fn is_too_old(&self) -> bool {
        REQUIRED.iter().any(|name| !self.features.contains(*name))
    }
}

impl Cluster {
    /// The features in use. A broker that lacks one cannot register.
    #[must_use]
    pub const fn enabled_features(&self) -> &BTreeSet<String> {
        &self.features
    }

    /// Whether a feature is disabled until the upgrade is finalized. A cluster that is not formed yet has no older
    /// brokers to wait for.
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
