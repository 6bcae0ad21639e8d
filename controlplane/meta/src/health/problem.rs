//! Describes each problem of a shard, with the command that fixes it.

use felix_model::ShardIndex;
use serde::Serialize;

use super::{ClusterHealth, CopyReport, CopyState, Fault, HostProblem};
use crate::cluster::{Assignment, BrokerId, ResourceId};

const FREE_SPACE: &str = "grow the disk, or run `felixctl stream set STREAM --retention-size SIZE`";
const START_OR_REPLACE: &str =
    "start or replace that broker; `felixctl broker remove NAME` removes it for good";

/// A problem with a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The kind of problem, for programs. A code never changes its meaning.
    pub code: &'static str,
    /// The cause. It does not name the shard, so that shards can be grouped by it.
    pub reason: String,
    /// The action that fixes it.
    pub advice: String,
}

impl Problem {
    pub(super) fn new(
        code: &'static str,
        reason: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            code,
            reason: reason.into(),
            advice: advice.into(),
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
    pub(super) fn no_majority(self) -> Problem {
        let cluster = self.health.catalogue.cluster();
        let down = self.shard.replicas.iter();
        let down = down.filter(|id| !cluster.is_live(**id));
        let advice = match down.clone().find(|id| self.is_out_of_reach(**id)) {
            Some(id) => self.reconnect(*id),
            None => format!(
                "start these brokers; if their disks are lost, run {}",
                self.promote()
            ),
        };
        let down: Vec<_> = down.map(|id| self.name(*id)).collect();
        Problem::new(
            "no_majority",
            format!("too many copies are down: {}", down.join(", ")),
            advice,
        )
    }

    pub(super) fn old_release(self) -> Problem {
        let leader = self.name(self.shard.leader);
        Problem::new(
            "old_release",
            format!(
                "leader {leader} or the control plane runs a release that does not support shard reports"
            ),
            format!(
                "finish the upgrade; until then, watch felix_broker_shards_under_replicated on {leader}"
            ),
        )
    }

    pub(super) fn not_reported(self) -> Problem {
        let leader = self.name(self.shard.leader);
        let report = self.health.report(self.shard.leader);
        if report.is_some_and(|report| report.is_partial) {
            return Problem::new(
                "not_reported",
                format!("leader {leader} has more problems than one report holds"),
                "fix the other problems that `felixctl doctor` lists",
            );
        }
        Problem::new(
            "not_reported",
            format!("leader {leader} has not reported on this generation"),
            format!("wait a few seconds; if it lasts, read the log of {leader}"),
        )
    }

    pub(super) fn fault(self, fault: Fault, detail: &str) -> Problem {
        let leader = self.name(self.shard.leader);
        match fault {
            Fault::TakingOver => Problem::new(
                "taking_over",
                format!("{leader} has not finished taking over"),
                format!("wait a few seconds; if it lasts, read the log of {leader}"),
            ),
            Fault::Untrusted => Problem::new(
                "copies_untrusted",
                match detail {
                    "" => "too many copies may have lost acknowledged records".to_owned(),
                    names => format!("the copies on {names} may have lost acknowledged records"),
                },
                format!(
                    "if brokers are down, start them with their own disks; otherwise stop the brokers that lost records, but leave one copy running, and run {}",
                    self.promote()
                ),
            ),
            Fault::Damaged => Problem::new(
                "damaged",
                format!("the copy on {leader} is damaged: {detail}"),
                if self.shard.replicas.len() > 1 {
                    format!(
                        "start the shard's other brokers, so that {leader} can repair it; if all are running, restore the shard from a backup"
                    )
                } else {
                    format!(
                        "stop {leader}, and replace the shard's directory with a backup, or move it out of the data directory to start the shard empty"
                    )
                },
            ),
            Fault::Full => {
                let full = self.shard.members().filter(|id| self.health.is_full(*id));
                let mut full: Vec<_> = full.map(|id| self.name(id)).collect();
                if full.is_empty() {
                    full.push(leader);
                }
                let reason = format!(
                    "writes are refused for lack of space on {}",
                    full.join(", ")
                );
                Problem::new("disk_full", reason, FREE_SPACE)
            }
            Fault::Failed => Problem::new(
                "failed",
                format!("{leader} cannot serve it: {detail}"),
                format!("check the disk and the log of {leader}"),
            ),
        }
    }

    /// Describes the problem with a copy that is not up to date.
    pub(super) fn copy(self, copy: CopyReport) -> Problem {
        let name = self.name(copy.broker);
        let leader = self.name(self.shard.leader);
        let report = self.health.report(self.shard.leader);
        match copy.state {
            CopyState::Down => Problem::new(
                "copy_down",
                format!("the copy on {name} is down"),
                match self.is_out_of_reach(copy.broker) {
                    true => self.reconnect(copy.broker),
                    false => START_OR_REPLACE.to_owned(),
                },
            ),
            CopyState::Diverged => Problem::new(
                "diverged",
                format!("the copy on {name} is damaged or differs from that on {leader}"),
                format!(
                    "if most copies agree, stop the broker with the odd one, move the shard's directory out of its data directory, and start it again; the log of {leader} has the offset"
                ),
            ),
            _ if report.is_some_and(|report| report.unreachable.contains(&copy.broker)) => {
                Problem::new(
                    "copy_unreachable",
                    format!("{leader} cannot reach {name}"),
                    format!(
                        "open the peer port between them; `felixctl broker info {name}` shows the port"
                    ),
                )
            }
            _ if self.health.is_full(copy.broker) => Problem::new(
                "copy_full",
                format!("the disk of {name} is full"),
                FREE_SPACE,
            ),
            CopyState::Silent | CopyState::Unknown => Problem::new(
                "copy_silent",
                format!("the copy on {name} does not answer {leader}"),
                format!(
                    "check the disk and the log of {name}; restart it if its files were changed while it ran"
                ),
            ),
            CopyState::Behind | CopyState::Current => Problem::new(
                "copy_behind",
                format!("the copy on {name} is catching up"),
                format!(
                    "wait; if the lag in `felixctl shard ls` does not fall, check the disk and the network of {name}"
                ),
            ),
        }
    }

    pub(super) fn too_few_brokers(self, wanted: u32) -> Problem {
        let brokers = self.health.catalogue.cluster().replication_factor_max();
        let [kind, _, namespace, name] = self.resource.parts();
        Problem::new(
            "too_few_brokers",
            format!(
                "{wanted} copies are wanted, but the cluster's brokers can hold only {brokers}"
            ),
            if self.resource.is_internal() {
                "add a broker".to_owned()
            } else {
                format!(
                    "add a broker, or run `felixctl {kind} set {name} --namespace {namespace} --replication {brokers}`"
                )
            },
        )
    }

    /// Describes the problem that the shard needs a new copy, but no broker can take it.
    pub(super) fn no_destination(self) -> Problem {
        let cluster = self.health.catalogue.cluster();
        if cluster.lacks_room(self.shard) {
            let advice = format!("add a broker, {FREE_SPACE}");
            return Problem::new("no_room", "no spare broker has room for a copy", advice);
        }
        Problem::new(
            "no_destination",
            "no spare broker is live to take a copy",
            "start or add a broker, or run `felixctl broker restore` on a drained one",
        )
    }

    pub(super) fn name(self, broker: BrokerId) -> String {
        self.health.catalogue.cluster().label(broker)
    }

    /// Whether a broker is down only because others cannot connect to it.
    fn is_out_of_reach(self, broker: BrokerId) -> bool {
        let broker = self.health.catalogue.cluster().broker(broker);
        let problems = broker.map(|it| self.health.host_problems(it));
        problems.iter().flatten().any(HostProblem::explains_down)
    }

    fn reconnect(self, broker: BrokerId) -> String {
        format!(
            "repair the network of {}, which still runs",
            self.name(broker)
        )
    }

    fn promote(self) -> String {
        let [kind, tenant, namespace, name] = self.resource.parts();
        let cache = if kind == "cache" { " --cache" } else { "" };
        let index = self.index.0;
        // This does not depend on the stream, because `doctor` shows one shard's advice for a whole group.
        let history = match self.health.catalogue.history_store() {
            Some(_) => {
                ". If no copy of a shard survives, its history in the store becomes unreadable too, and only a backup brings it back"
            }
            None => "",
        };
        format!(
            "`felixctl shard promote {tenant}/{namespace}/{name} --shard {index}{cache} --accept-loss`{history}"
        )
    }
}
