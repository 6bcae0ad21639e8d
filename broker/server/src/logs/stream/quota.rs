//! Lets a stream's background work ask about its tenant's quotas and rules, which a higher layer keeps.

use std::fmt;
use std::sync::OnceLock;

use super::StreamSpec;

/// The quotas that apply to one stream. No call blocks.
pub(crate) trait StreamQuota: Send + Sync {
    /// How many percent are used of its fullest storage quota, or 0.
    fn storage_percent(&self) -> u64;

    /// Whether the rules still allow the owner of a recurring schedule to publish to the stream.
    fn may_publish(&self, owner: &str) -> bool;

    /// Charges one run of a recurring schedule to the quotas. Returns `false` if one of them refuses it.
    fn charge_run(&self, owner: Option<&str>, bytes: u64) -> bool;

    /// Whether each storage quota, or else its reserve, has room.
    fn has_room_for_dead_letters(&self) -> bool;

    /// Counts a batch of the group log against the reserves, if the storage quotas are used up.
    fn charge_group_log(&self, bytes: u64);
}

type Finder = Box<dyn Fn(&StreamSpec) -> Option<Box<dyn StreamQuota>> + Send + Sync>;

/// Finds the quotas of a stream.
#[derive(Default)]
pub(crate) struct StreamQuotas(OnceLock<Finder>);

impl StreamQuotas {
    /// Call it once, before any shard opens.
    pub(crate) fn set(&self, finder: Finder) {
        self.0.get_or_init(|| finder);
    }

    /// `None` while the broker shuts down.
    pub(in crate::logs) fn of(&self, spec: &StreamSpec) -> Option<Box<dyn StreamQuota>> {
        self.0.get()?(spec)
    }
}

impl fmt::Debug for StreamQuotas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamQuotas").finish_non_exhaustive()
    }
}
