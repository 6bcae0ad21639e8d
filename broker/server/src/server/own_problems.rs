//! Lets a host tell `doctor` of the problems that can keep its broker from reporting to the control plane.

use std::sync::Weak;

use felix_meta::health::{HostProblem, closed_everywhere};

use crate::operations::shared::BrokerContext;

/// Reads the problems that a running broker knows of itself.
#[derive(Clone, Debug)]
pub struct OwnProblems(pub(super) Weak<BrokerContext>);

impl OwnProblems {
    /// The current problems. It does not touch the disk.
    #[must_use]
    pub fn list(&self) -> Vec<HostProblem> {
        let Some(shared) = self.0.upgrade() else {
            return Vec::new();
        };
        let mut problems = Vec::from_iter(shared.disk_speed().stall());
        let cluster = shared.shards.cluster();
        // Otherwise the control plane has this broker's report, and compares it with the others.
        if cluster.is_left_out()
            && let Some(me) = cluster.catalogue.current().cluster().broker(cluster.me)
        {
            let ports = me
                .spec
                .ports(&closed_everywhere(&cluster.ports.lock().reports()));
            problems.extend((!ports.is_empty()).then_some(HostProblem::OutgoingBlocked { ports }));
        }
        problems
    }
}
