//! Drives the control plane: receives heartbeats, submits commands and checks each resulting event.

use felix_meta::{
    ClusterCommand, ClusterConflict, Command, Conflict, Decision, Event, Observed, Refused,
};

use super::Twin;
use super::check::Violation;
use super::world::World;

/// Ticks after its death at which a broker is marked down, and lost.
const DOWN_TICKS: u32 = 2;
const LOST_TICKS: u32 = 8;

impl World {
    pub(super) fn run_control_plane(&mut self) -> Result<(), Violation> {
        self.hear_heartbeats()?;
        // Some requests arrive a tick late, after their assignment may have changed.
        for (id, request) in std::mem::take(&mut self.requests) {
            if self.quiet < 2 && self.random.percent(20) {
                self.requests.push((id, request));
            } else {
                let change = ClusterCommand::ChangeShards(id, vec![request]);
                self.submit_unobserved(&Command::Cluster(change))?;
            }
        }
        self.submit(ClusterCommand::Repair)?;
        if self.is_twin(Twin::StartsNoMoves) {
            return Ok(());
        }
        let copies_max = self.copies_max + usize::from(self.is_twin(Twin::ExceedsLimit));
        self.submit(ClusterCommand::StartMoves { copies_max })?;
        if self.is_twin(Twin::RestartsMoves) {
            for ((resource, index), _) in self.assignments() {
                self.submit(ClusterCommand::CancelMove(resource, index))?;
            }
        }
        Ok(())
    }

    fn hear_heartbeats(&mut self) -> Result<(), Violation> {
        let mut due = Vec::new();
        for (id, broker) in &mut self.brokers {
            broker.dead_for = broker.dead_for.map(|ticks| ticks + 1);
            match broker.dead_for {
                Some(DOWN_TICKS) => due.push(ClusterCommand::MarkDown(*id)),
                Some(LOST_TICKS) => due.push(ClusterCommand::MarkLost(*id)),
                // While shards move, a report may be a few ticks old.
                None if self.quiet > 1 || self.random.percent(60) => {
                    self.observed.room_mib.insert(*id, broker.room_mib());
                }
                _ => {}
            }
        }
        due.into_iter()
            .try_for_each(|command| self.submit(command))?;
        let cluster = self.catalogue.cluster();
        self.observed.room_mib.retain(|id, _| cluster.is_live(*id));
        Ok(())
    }

    /// Decides a command with the disk reports.
    pub(super) fn submit(&mut self, command: ClusterCommand) -> Result<(), Violation> {
        let command = command.observing(self.believed());
        self.submit_unobserved(&Command::Cluster(command))
    }

    /// Like [`Self::submit`], for commands that read the disk reports from the catalogue.
    pub(super) fn submit_observing(&mut self, command: &Command) -> Result<(), Violation> {
        let decision = self.catalogue.observing(&self.believed()).decide(command);
        self.commit(command, decision)
    }

    pub(super) fn submit_unobserved(&mut self, command: &Command) -> Result<(), Violation> {
        self.commit(command, self.catalogue.decide(command))
    }

    fn believed(&self) -> Observed {
        let mut observed = self.observed.clone();
        if self.is_twin(Twin::IgnoresDisks) {
            observed.room_mib.clear();
        } else if self.is_twin(Twin::IgnoresSizes) {
            observed.room_mib.retain(|_, room| *room == 0);
        }
        observed
    }

    fn commit(
        &mut self,
        command: &Command,
        decision: Result<Decision, Refused>,
    ) -> Result<(), Violation> {
        let mut event = match decision {
            Ok(Decision::Change(event)) => event,
            Err(Refused::Conflict(Conflict::Cluster(ClusterConflict::NoRoom(_)))) => {
                self.tally.refused_for_room += 1;
                return Ok(());
            }
            Ok(Decision::Unchanged) | Err(_) => return Ok(()),
        };
        if self.is_twin(Twin::DropsCopy) {
            drop_destinations(&mut event);
        }
        self.transcript.say(format_args!("{command:?}"));
        for assigned in event.assigned() {
            for (index, shard) in &assigned.shards {
                self.transcript
                    .say(format_args!("  {}/{index} {shard:?}", assigned.resource));
            }
        }
        let before = self.catalogue.cluster().clone();
        self.catalogue.apply(&event);
        self.quiet = 0;
        self.check_event(&before, &event)
    }

    pub(super) fn is_twin(&self, twin: Twin) -> bool {
        self.plan.twin == Some(twin)
    }
}

fn drop_destinations(event: &mut Event) {
    if let Event::ShardsAssigned { assigned } = event {
        for (_, shard) in assigned.iter_mut().flat_map(|one| &mut one.shards) {
            let to = shard.moving.map(|step| step.to);
            shard.joining.retain(|id| Some(*id) != to);
        }
    }
}
