//! Applies quotas to the work that a stream does without a client, such as the runs of recurring schedules.

use std::sync::{Arc, Weak};

use felix_model::Namespace;
use parking_lot::Mutex;

use super::{Purpose, TenantUse, User};
use crate::logs::registry::spec::Spec as _;
use crate::logs::stream::quota::StreamQuota;
use crate::operations::schedule_owners::ScheduleOwners;
use crate::operations::shared::BrokerContext;

/// Lets the broker's streams find their quotas.
pub(crate) fn apply_to_streams(shared: &Arc<BrokerContext>) {
    let broker = Arc::downgrade(shared);
    shared.shards.common.quotas.set(Box::new(move |spec| {
        let shared = broker.upgrade()?;
        Some(Box::new(OfStream {
            used: shared.used(&spec.id.tenant),
            namespace: spec.id.namespace.clone(),
            broker: Weak::clone(&broker),
            owners: Mutex::new(ScheduleOwners::of(spec.id.clone())),
            copies: shared.copies(&spec.resource()),
        }))
    }));
}

struct OfStream {
    used: Arc<TenantUse>,
    namespace: Namespace,
    broker: Weak<BrokerContext>,
    owners: Mutex<ScheduleOwners>,
    copies: u64,
}

impl StreamQuota for OfStream {
    fn storage_percent(&self) -> u64 {
        self.used.storage_percent(self.namespace.as_str())
    }

    fn may_publish(&self, owner: &str) -> bool {
        let catalogue = self.broker.upgrade().map(|it| it.names.catalogue());
        catalogue.is_none_or(|it| self.owners.lock().may_publish(&it, owner))
    }

    fn charge_run(&self, owner: Option<&str>, bytes: u64) -> bool {
        let namespace = self.namespace.as_str();
        let by = User {
            namespace,
            principal: &owner.unwrap_or_default().into(),
        };
        let all_copies = || bytes * self.copies;
        self.storage_percent() < 100
            && self.used.write(by, bytes, 1).is_ok()
            && self
                .used
                .store(namespace, Purpose::Start, all_copies)
                .is_ok()
    }

    fn has_room_for_dead_letters(&self) -> bool {
        self.used.has_room_to_finish(self.namespace.as_str())
    }

    fn charge_group_log(&self, bytes: u64) {
        self.used
            .store_in_reserve(self.namespace.as_str(), bytes * self.copies);
    }
}
