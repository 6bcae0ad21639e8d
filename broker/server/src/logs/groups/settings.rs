//! Passes a stream's current settings to the groups of one of its shards.

use std::sync::{Arc, Weak};

use felix_engine::groups::{GroupName, Groups, QueueSettings};

use crate::logs::stream::{StreamHandle, StreamSpec};

pub(super) struct Settings {
    stream: Weak<StreamHandle>,
    /// The settings that were seen last.
    pub(super) spec: Arc<StreamSpec>,
    /// Once the schedules are released, they are not held again.
    pub(super) holds_schedules: bool,
    is_finalized: bool,
    queue: Option<QueueSettings>,
}

impl Settings {
    pub(super) fn of(stream: &Arc<StreamHandle>) -> Self {
        let spec = stream.spec();
        Self {
            stream: Arc::downgrade(stream),
            queue: queue(&spec),
            spec,
            holds_schedules: true,
            is_finalized: false,
        }
    }

    /// Call it before each batch of inputs.
    pub(super) fn apply(&mut self, groups: &mut Groups) {
        if let Some(spec) = self.stream.upgrade().map(|stream| stream.spec())
            && !Arc::ptr_eq(&spec, &self.spec)
        {
            // A queue stays one. Its settings can be missing only if a request brought back an outdated spec.
            self.queue = queue(&spec).or_else(|| self.queue.take());
            self.spec = spec;
        }
        self.holds_schedules &= self.spec.holds_schedules;
        groups.hold_schedules(self.holds_schedules);
        groups.hold_forgetting(self.spec.holds_old_records());
        if self.spec.is_finalized && !self.is_finalized {
            self.is_finalized = true;
            groups.allow_backlogs();
        }
        if self.is_finalized {
            groups.set_queue(self.queue.clone());
        }
    }
}

fn queue(spec: &StreamSpec) -> Option<QueueSettings> {
    let queue = spec.queue.as_ref()?;
    Some(QueueSettings {
        group: GroupName::new(&queue.group).ok()?,
        keep_ms: queue.keep_ms,
    })
}
