//! Determines each shard's health from its assignment and its leader's latest report.
//!
//! Reports are soft state. They never enter the ledger, and brokers repeat them every few seconds.

pub mod clocks;
mod diagnose;
mod host;
pub mod ports;
mod problem;
mod reason;
mod report;
mod shard;
mod shard_problem;
mod stop;

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_model::ShardIndex;

pub use self::diagnose::closed_everywhere;
pub use self::host::{HostProblem, SelfCheck};
pub use self::problem::Problem;
pub use self::reason::{Names, Reason};
pub use self::report::{
    BrokerReport, CopyReport, CopyState, DiskSpeed, Fault, LaggingCopies, LaggingShard, LinkReport,
    ShardReport, StuckTransaction, StuckWork,
};
pub use self::shard::{ShardHealth, ShardState};
pub use self::shard_problem::ShardProblem;
pub use self::stop::Obstacle;
use crate::catalogue::Catalogue;
use crate::cluster::{Assignment, BrokerId, Observed, Position, ResourceId};
use crate::shared::SharedMap;

/// A catalogue with the reports of its live brokers. Clones share their data.
#[derive(Clone, Debug, Default)]
pub struct ClusterHealth {
    catalogue: Catalogue,
    /// For each shard, a catalogue position at which its current generation was already assigned. A report from an
    /// earlier position may describe an older generation, so it is not used for the shard.
    assigned_at: SharedMap<ResourceId, Vec<Position>>,
    reports: BTreeMap<BrokerId, Arc<BrokerReport>>,
}

impl ClusterHealth {
    /// The catalogue whose assignments the reports are compared with.
    #[must_use]
    pub const fn catalogue(&self) -> &Catalogue {
        &self.catalogue
    }

    /// Takes a newer catalogue, and drops the reports of brokers that are down.
    pub fn follow(&mut self, catalogue: &Catalogue) {
        let old = self.catalogue.cluster();
        let new = catalogue.cluster();
        for (resource, placement) in new.changed_since(old) {
            let Some(placement) = placement else {
                self.assigned_at.remove(resource);
                continue;
            };
            let before = old
                .placement(resource)
                .filter(|before| before.incarnation == placement.incarnation);
            let positions = placement.shards.iter().enumerate().map(|(index, shard)| {
                let is_same = before
                    .and_then(|before| before.shards.get(index))
                    .is_some_and(|it| {
                        (it.generation, it.leader) == (shard.generation, shard.leader)
                    });
                let known = self.assigned_at.get(resource).filter(|_| is_same);
                let known = known.and_then(|known| known.get(index).copied());
                known.unwrap_or_else(|| catalogue.position())
            });
            let positions = positions.collect();
            self.assigned_at.insert(resource.clone(), positions);
        }
        self.reports.retain(|id, _| new.is_live(*id));
        self.catalogue = catalogue.clone();
    }

    /// Records the brokers' free disk space, so that a shard's health can say when no broker has room for a new copy.
    pub fn observe(&mut self, observed: &Observed) {
        self.catalogue = self.catalogue.observing(observed);
    }

    /// Replaces a broker's report.
    pub fn insert(&mut self, broker: BrokerId, mut report: BrokerReport) {
        report
            .shards
            .sort_by(|a, b| (&a.resource, a.shard).cmp(&(&b.resource, b.shard)));
        self.reports.insert(broker, Arc::new(report));
    }

    /// Drops a broker's report because it is stale.
    pub fn forget(&mut self, broker: BrokerId) {
        self.reports.remove(&broker);
    }

    /// A broker's latest report.
    #[must_use]
    pub fn report(&self, broker: BrokerId) -> Option<&BrokerReport> {
        self.reports.get(&broker).map(Arc::as_ref)
    }

    /// Whether a broker reports that its own disk takes no new records.
    #[must_use]
    pub fn is_full(&self, broker: BrokerId) -> bool {
        self.report(broker).is_some_and(|report| report.is_full)
    }

    /// Whether a copy counts as in sync. A copy in an unknown state is assumed to be in sync. The exception is a
    /// follower whose leader sent a partial report, which may have left out that follower's problem.
    #[must_use]
    pub fn is_in_sync(&self, shard: &Assignment, copy: &CopyReport) -> bool {
        let is_doubtful = copy.broker != shard.leader
            && self
                .report(shard.leader)
                .is_some_and(|report| report.is_partial);
        copy.state == CopyState::Current || (copy.state == CopyState::Unknown && !is_doubtful)
    }

    /// Every shard with its health.
    pub fn shards(
        &self,
    ) -> impl Iterator<Item = (&ResourceId, ShardIndex, &Assignment, ShardHealth)> {
        let shards = self.catalogue.cluster().shards();
        shards.map(|(resource, index, shard)| {
            (resource, index, shard, self.judge(resource, index, shard))
        })
    }

    /// The leader's report and its entry for the shard, if the report covers the shard's generation.
    fn covering(
        &self,
        resource: &ResourceId,
        index: ShardIndex,
        leader: BrokerId,
    ) -> Option<(&BrokerReport, Option<&ShardReport>)> {
        let since = self.assigned_at.get(resource)?.get(index.0 as usize)?;
        let report = self.report(leader).filter(|it| it.seen >= *since)?;
        let found = report
            .shards
            .binary_search_by(|it| (&it.resource, it.shard).cmp(&(resource, index)));
        let entry = found.ok().and_then(|at| report.shards.get(at));
        (entry.is_some() || !report.is_partial).then_some((report, entry))
    }
}
