//! Finds the problem of a shard, and chooses its remedy.

use felix_model::{Remedy, ShardIndex, for_people};
use serde::Serialize;

use super::{
    ClusterHealth, CopyReport, CopyState, Fault, HostProblem, Names, Reason, ShardProblem,
};
use crate::cluster::{Assignment, BrokerId, ResourceId};

const HISTORY_NEEDS_A_COPY: &str = ". If no copy of a shard survives, its history in the store becomes unreadable too, and only a backup brings it back";

/// A problem with a shard, with its words for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The kind of problem, for programs. A code never changes its meaning.
    pub code: &'static str,
    /// The cause in words.
    pub reason: String,
    /// The action that fixes it.
    pub advice: String,
    pub cause: ShardProblem,
}

impl Problem {
    fn new(cause: ShardProblem, remedy: Remedy<'_>) -> Self {
        Self {
            code: cause.reason().code(),
            reason: for_people(cause.sentence()),
            advice: for_people(remedy.to_string()),
            cause,
        }
    }
}

/// The shard that a problem is about.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) health: &'a ClusterHealth,
    pub(super) resource: &'a ResourceId,
    pub(super) index: ShardIndex,
    pub(super) shard: &'a Assignment,
}

impl Subject<'_> {
    /// Adds the usual remedy to a problem of the shard as a whole.
    pub(super) fn problem(self, cause: ShardProblem) -> Problem {
        self.problem_on(self.shard.leader, cause)
    }

    /// Adds the usual remedy to a problem of one broker's copy.
    pub(super) fn problem_on(self, broker: BrokerId, cause: ShardProblem) -> Problem {
        let [kind, tenant, namespace, name] = self.resource.parts();
        let cache = if kind == "cache" { " --cache" } else { "" };
        let index = self.index.0;
        let names = Names {
            broker: &self.name(broker),
            leader: &self.name(self.shard.leader),
            shard: &format!("{tenant}/{namespace}/{name} --shard {index}{cache}"),
        };
        let reason = cause.reason();
        let mut problem = Problem::new(cause, reason.remedy(names));
        // This does not depend on the stream, because `doctor` shows one shard's advice for a whole group.
        if matches!(reason, Reason::NoMajority | Reason::CopiesUntrusted)
            && self.health.catalogue.history_store().is_some()
        {
            problem.advice += HISTORY_NEEDS_A_COPY;
        }
        problem
    }

    pub(super) fn no_majority(self) -> Problem {
        let cluster = self.health.catalogue.cluster();
        let down = self.shard.replicas.iter().copied();
        let mut down = down.filter(|id| !cluster.is_live(*id));
        let cause = ShardProblem::NoMajority {
            down: down.clone().map(|id| self.name(id)).collect(),
        };
        match down.find(|id| self.is_out_of_reach(*id)) {
            Some(id) => self.out_of_reach(id, cause),
            None => self.problem(cause),
        }
    }

    pub(super) fn not_reported(self) -> Problem {
        let report = self.health.report(self.shard.leader);
        let is_left_out = report.is_some_and(|report| report.is_partial);
        let cause = ShardProblem::NotReported {
            leader: self.name(self.shard.leader),
            is_left_out,
        };
        match is_left_out {
            true => Problem::new(cause, Remedy::FixOtherProblems),
            false => self.problem(cause),
        }
    }

    pub(super) fn fault(self, fault: Fault, detail: &str) -> Problem {
        let leader = self.name(self.shard.leader);
        let detail = detail.to_owned();
        match fault {
            Fault::TakingOver => self.problem(ShardProblem::TakingOver { leader }),
            Fault::Untrusted => self.problem(ShardProblem::CopiesUntrusted { brokers: detail }),
            Fault::Damaged => {
                let cause = ShardProblem::Damaged {
                    leader: leader.clone(),
                    detail,
                };
                match self.shard.replicas.len() > 1 {
                    true => self.problem(cause),
                    false => Problem::new(cause, Remedy::RestoreOnlyCopy { leader: &leader }),
                }
            }
            Fault::Full => {
                let full = self.shard.members().filter(|id| self.health.is_full(*id));
                let mut brokers: Vec<_> = full.map(|id| self.name(id)).collect();
                if brokers.is_empty() {
                    brokers.push(leader);
                }
                self.problem(ShardProblem::DiskFull { brokers })
            }
            Fault::Failed => self.problem(ShardProblem::Failed { leader, detail }),
        }
    }

    /// Describes the problem with a copy that is not up to date.
    pub(super) fn copy(self, copy: CopyReport) -> Problem {
        let broker = self.name(copy.broker);
        let leader = self.name(self.shard.leader);
        let report = self.health.report(self.shard.leader);
        let cause = match copy.state {
            CopyState::Down if self.is_out_of_reach(copy.broker) => {
                return self.out_of_reach(copy.broker, ShardProblem::CopyDown { broker });
            }
            CopyState::Down => ShardProblem::CopyDown { broker },
            CopyState::Diverged => ShardProblem::Diverged { broker, leader },
            _ if report.is_some_and(|report| report.unreachable.contains(&copy.broker)) => {
                ShardProblem::CopyUnreachable { broker, leader }
            }
            _ if self.health.is_full(copy.broker) => ShardProblem::CopyFull { broker },
            CopyState::Silent | CopyState::Unknown => ShardProblem::CopySilent { broker, leader },
            CopyState::Behind | CopyState::Current => ShardProblem::CopyBehind { broker },
        };
        self.problem_on(copy.broker, cause)
    }

    pub(super) fn too_few_brokers(self, wanted: u32) -> Problem {
        let possible = self.health.catalogue.cluster().replication_factor_max();
        let cause = ShardProblem::TooFewBrokers { wanted, possible };
        if self.resource.is_internal() {
            return self.problem(cause);
        }
        let [kind, _, namespace, name] = self.resource.parts();
        let copies = &possible.to_string();
        let remedy = match kind {
            "cache" => Remedy::ReduceCacheCopies {
                name,
                namespace,
                copies,
            },
            _ => Remedy::ReduceCopies {
                name,
                namespace,
                copies,
            },
        };
        Problem::new(cause, remedy)
    }

    /// Describes the problem that the shard needs a new copy, but no broker can take it.
    pub(super) fn no_destination(self) -> Problem {
        match self.health.catalogue.cluster().lacks_room(self.shard) {
            true => self.problem(ShardProblem::NoRoom),
            false => self.problem(ShardProblem::NoDestination),
        }
    }

    fn name(self, broker: BrokerId) -> String {
        self.health.catalogue.cluster().label(broker)
    }

    /// Whether a broker is down only because others cannot connect to it.
    fn is_out_of_reach(self, broker: BrokerId) -> bool {
        let broker = self.health.catalogue.cluster().broker(broker);
        let problems = broker.map(|it| self.health.host_problems(it));
        problems.iter().flatten().any(HostProblem::explains_down)
    }

    fn out_of_reach(self, broker: BrokerId, cause: ShardProblem) -> Problem {
        let broker = &self.name(broker);
        Problem::new(cause, Remedy::RepairNetwork { broker })
    }
}
