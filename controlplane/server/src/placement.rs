//! Updates shard assignments as brokers change. It repairs assignments, starts shard moves, and runs timed actions such
//! as rebalancing.
//!
//! Every instance runs this task. Its commands are checked against the newest state, so two instances cannot make
//! conflicting changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use felix_meta::{
    BrokerId, BrokerMode, BrokerState, Catalogue, Cluster, ClusterCommand, Impairment, MoveReason,
    Position,
};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::app::App;
use crate::authority::{Instance, WriteFailed};
use crate::config::Config;
use crate::limits::{MOVE_PAUSE, REBALANCE_AFTER, RECOVERY_TIME, REPAIR_PAUSE, REPORT_ROUND};
use crate::liveness::{self, Heartbeats};

/// How many streams and caches get a higher number of copies before the assignments are checked again.
const COPY_RAISES_PER_STEP: usize = 32;

/// The tasks of one instance that watch brokers and assign shards.
#[derive(Debug)]
pub struct Supervisor<'a, I> {
    pub instance: &'a I,
    /// The heartbeats and reports that have reached it.
    pub heartbeats: &'a Heartbeats,
    /// Its settings.
    pub config: &'a Config,
    /// Starts the next check of the assignments early.
    pub placement_changed: &'a Notify,
}

impl<I: Instance> Supervisor<'_, I> {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let failure_timeout = Duration::from_millis(self.config.failure_timeout_ms);
        tokio::join!(
            liveness::run(self.instance, self.heartbeats, failure_timeout),
            self.keep_placing(),
            self.watch_impaired(failure_timeout),
        );
    }

    async fn keep_placing(&self) {
        let mut timers = Timers::new(Duration::from_millis(self.config.shard_restore_after_ms));
        let mut checked = Checked::default();
        let mut began = Instant::now();
        loop {
            drop(timeout(REPAIR_PAUSE, self.placement_changed.notified()).await);
            let elapsed = std::mem::replace(&mut began, Instant::now()).elapsed();
            let catalogue = self.instance.catalogue();
            let mut due = timers.advance(catalogue.cluster(), elapsed);
            let is_eligible = |id| catalogue.cluster().is_eligible(id);
            if self
                .heartbeats
                .impaired
                .lock()
                .delays_rebalance(is_eligible)
            {
                due.retain(|command| *command != ClusterCommand::Rebalance);
            }
            if let Err(error) = self.step(due, &mut checked).await {
                tracing::debug!(%error, "cannot check the shard assignments");
            }
            sleep(MOVE_PAUSE).await;
        }
    }

    async fn watch_impaired(&self, patience: Duration) {
        loop {
            sleep(REPORT_ROUND).await;
            let health = self.heartbeats.reports.health(self.instance);
            let found = health.impaired();
            let mut impaired = self.heartbeats.impaired.lock();
            if impaired.observe(found, REPORT_ROUND, patience) {
                let name = |id: &BrokerId| health.catalogue().cluster().label(*id);
                let brokers = Vec::from_iter(impaired.confirmed().keys().map(name));
                tracing::warn!(
                    ?brokers,
                    "the list of brokers with a faulty network or disk has changed"
                );
                self.placement_changed.notify_one();
            }
        }
    }

    async fn step(
        &self,
        due: Vec<ClusterCommand>,
        checked: &mut Checked,
    ) -> Result<(), WriteFailed> {
        let observed = self.heartbeats.observed(self.instance);
        let submit = |command: ClusterCommand| {
            let command = command.observing(observed.clone());
            self.instance.change_cluster(command)
        };
        for command in due {
            submit(command).await?;
        }
        let now = Checked {
            position: self.instance.catalogue().position(),
            room_mib: observed.room_mib.clone(),
            impaired: observed.impaired.clone(),
        };
        if now != *checked {
            let copies_max = self.config.shard_moves_max_concurrent.max(1);
            let repaired = submit(ClusterCommand::Repair).await?;
            for _ in 0..COPY_RAISES_PER_STEP {
                if submit(ClusterCommand::AddCopies).await?.is_none() {
                    break;
                }
                self.placement_changed.notify_one();
            }
            if submit(ClusterCommand::StartMoves { copies_max })
                .await?
                .or(repaired)
                .is_some()
            {
                self.placement_changed.notify_one();
            }
            *checked = now;
        }
        Ok(())
    }
}

/// The catalogue's position, each disk's free space and the impaired brokers at the last check.
#[derive(Default, PartialEq, Eq)]
struct Checked {
    position: Position,
    room_mib: BTreeMap<BrokerId, u64>,
    impaired: BTreeMap<BrokerId, Impairment>,
}

/// Runs until the control plane stops. It sleeps until the first broker registers.
pub(crate) async fn run(app: App) {
    let supervisor = Supervisor {
        instance: &app.authority,
        heartbeats: &app.heartbeats,
        config: &app.config,
        placement_changed: &app.placement_changed,
    };
    let work = async {
        let has_brokers = |catalogue: &Arc<Catalogue>| !catalogue.cluster().is_empty();
        if app.authority.watch().wait_for(has_brokers).await.is_ok() {
            Box::pin(supervisor.run()).await;
        }
    };
    app.stopping.run_until_cancelled(work).await;
}

#[derive(Debug)]
struct BrokerStatus {
    state: BrokerState,
    mode: BrokerMode,
    /// How long the broker has had this state and mode.
    age: Duration,
}

/// Measures how long each broker and the cluster have been in their current state. A restart resets the timers. That is
/// safe, because it only delays the timed actions.
#[derive(Debug, Default)]
struct Timers {
    restore_after: Duration,
    brokers: BTreeMap<BrokerId, BrokerStatus>,
    recovering: Duration,
    since_rebalance: Duration,
}

impl Timers {
    fn new(restore_after: Duration) -> Self {
        Self {
            restore_after,
            ..Self::default()
        }
    }

    /// Advances the timers and returns the commands that are due.
    fn advance(&mut self, cluster: &Cluster, elapsed: Duration) -> Vec<ClusterCommand> {
        // Cap the elapsed time. A long gap means that this process stalled, and brokers had no chance to reach it.
        let elapsed = elapsed.min(2 * REPAIR_PAUSE);
        let before = std::mem::take(&mut self.brokers);
        let mut due = Vec::new();
        self.since_rebalance += elapsed;
        for broker in cluster.brokers() {
            let same = before
                .get(&broker.id)
                .filter(|BrokerStatus { state, mode, .. }| {
                    (*state, *mode) == (broker.state, broker.mode)
                });
            let age = same.map_or(Duration::ZERO, |status| status.age + elapsed);
            self.brokers.insert(
                broker.id,
                BrokerStatus {
                    state: broker.state,
                    mode: broker.mode,
                    age,
                },
            );
            self.since_rebalance = self.since_rebalance.min(age);
            if broker.state == BrokerState::Down
                && !self.restore_after.is_zero()
                && age >= self.restore_after
            {
                due.push(ClusterCommand::MarkLost(broker.id));
            }
        }
        // Postpone rebalancing while an operator is moving shards by hand, because it would undo those moves.
        let mut moves = cluster.shards().filter_map(|(_, _, shard)| shard.moving);
        if moves.any(|step| step.reason == MoveReason::Operator) {
            self.since_rebalance = Duration::ZERO;
        }
        let status = cluster.status();
        // When this check is the first to see that the cluster is recovering from a restore, ignore `elapsed`. The
        // recovery may have only just begun.
        self.recovering = match (status.recovering, self.recovering.is_zero()) {
            (false, _) => Duration::ZERO,
            (true, true) => MOVE_PAUSE,
            (true, false) => self.recovering + elapsed,
        };
        if self.recovering >= RECOVERY_TIME {
            due.push(ClusterCommand::EndRecovery);
        }
        if self.since_rebalance >= REBALANCE_AFTER && !status.paused {
            self.since_rebalance = Duration::ZERO;
            due.push(ClusterCommand::Rebalance);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use felix_meta::{BrokerSpec, Command, Decision, ResourceId};
    use felix_model::{ShardIndex, StreamId};

    use super::*;

    #[test]
    fn a_broker_is_lost_only_after_the_wait_that_this_process_saw() {
        let mut catalogue = with_broker();
        run(&mut catalogue, ClusterCommand::MarkDown(BrokerId(1)));
        let lost = ClusterCommand::MarkLost(BrokerId(1));
        assert_eq!(
            first_due(&catalogue, Duration::from_secs(60), REPAIR_PAUSE),
            (20, lost.clone())
        );
        assert_eq!(
            first_due(
                &catalogue,
                Duration::from_secs(60),
                Duration::from_secs(3600)
            ),
            (10, lost)
        );
        assert_eq!(
            first_due(&catalogue, Duration::ZERO, REPAIR_PAUSE),
            (100, ClusterCommand::Rebalance)
        );
    }

    #[test]
    fn no_rebalance_starts_while_an_operator_moves_shards() {
        let mut catalogue = with_broker();
        run(&mut catalogue, register('c'));
        let groups = ResourceId::Stream(StreamId::kafka_groups());
        let by_hand = ClusterCommand::Move(groups, ShardIndex(0), "c".parse().unwrap());
        run(&mut catalogue, by_hand);
        let mut timers = Timers::default();
        for _ in 0..1000 {
            assert_eq!(timers.advance(catalogue.cluster(), REPAIR_PAUSE), []);
        }
    }

    #[test]
    fn a_recovery_ends_after_its_time() {
        let mut catalogue = with_broker();
        let seen = Position {
            epoch: 1,
            ..Position::default()
        };
        run(
            &mut catalogue,
            ClusterCommand::Restored {
                seen,
                now: felix_model::TimeMs(5),
            },
        );
        assert_eq!(
            first_due(&catalogue, Duration::ZERO, REPAIR_PAUSE),
            (4, ClusterCommand::EndRecovery)
        );
    }

    fn first_due(
        catalogue: &Catalogue,
        restore_after: Duration,
        round: Duration,
    ) -> (u32, ClusterCommand) {
        let mut timers = Timers::new(restore_after);
        (0..1000)
            .find_map(|n| Some((n, timers.advance(catalogue.cluster(), round).pop()?)))
            .unwrap()
    }

    fn with_broker() -> Catalogue {
        let mut catalogue = Catalogue::default();
        run(&mut catalogue, register('b'));
        catalogue
    }

    fn register(name: char) -> ClusterCommand {
        let body = serde_json::json!({
            "node_id": name, "client_addr": "b:1", "advertise_addr": "b:2", "disk_id": name, "fingerprint": name.to_string().repeat(64),
        });
        ClusterCommand::Register(serde_json::from_value::<BrokerSpec>(body).unwrap().into())
    }

    fn run(catalogue: &mut Catalogue, command: ClusterCommand) {
        let Ok(Decision::Change(event)) = catalogue.decide(&Command::Cluster(command)) else {
            panic!("nothing changed");
        };
        catalogue.apply(&event);
    }
}
