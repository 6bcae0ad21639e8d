//! Chooses moves that empty draining or lost brokers, and moves that even out the load.
//!
//! A rebalance always terminates, because every move improves one measure without worsening a more important one. In
//! order of importance, the measures are: the spread of a shard over zones, bytes per broker, one stream's leaders per
//! broker, and all leaders per broker.

use std::collections::{BTreeMap, BTreeSet};

use felix_model::ShardIndex;

use super::decide::listing;
use super::observed::Incoming;
use super::{
    Assignment, BrokerId, BrokerMode, BrokerState, Cluster, Loads, Move, MoveReason,
    PlacementStatus, ResourceId,
};
use crate::catalogue::Catalogue;
use crate::event::Event;
use crate::limits::{HANDOVERS_MAX, SHARD_WEIGHT_MIB};

/// A move, and the shard that it is planned for.
#[derive(Clone, Copy, Debug)]
pub struct ProposedMove<'a> {
    pub resource: &'a ResourceId,
    pub index: ShardIndex,
    pub step: Move,
}

impl Catalogue {
    /// The moves that drains, lost brokers and a rebalance would start if there were no limit on their number.
    #[must_use]
    pub fn planned_moves(&self) -> Vec<ProposedMove<'_>> {
        let mut balancer = Balancer::new(self, usize::MAX, usize::MAX);
        balancer.evacuate();
        balancer.balance();
        balancer.moves
    }

    pub(super) fn start_moves(&self, copies_max: usize) -> Option<Event> {
        let cluster = &self.cluster;
        let status = self.cluster.status;
        if status.paused || cluster.check_may_move().is_err() {
            return None;
        }
        let mut balancer = Balancer::new(self, copies_max, HANDOVERS_MAX);
        balancer.evacuate();
        if status.rebalancing {
            balancer.balance();
        }
        let is_changing = |shard: &Assignment| shard.moving.is_some() || !shard.joining.is_empty();
        if balancer.moves.is_empty() && !cluster.shards().any(|(_, _, shard)| is_changing(shard)) {
            return cluster.set_status(PlacementStatus {
                rebalancing: false,
                ..status
            });
        }
        let mut started = BTreeMap::<_, Vec<_>>::new();
        for ProposedMove {
            resource,
            index,
            step,
        } in balancer.moves
        {
            let next = self.start_move(resource, cluster.assignment(resource, index)?, step);
            started
                .entry(resource)
                .or_default()
                .extend(next.map(|next| (index, next)));
        }
        listing(
            started
                .into_iter()
                .flat_map(|(resource, shards)| cluster.list(resource, shards))
                .collect(),
        )
    }
}

struct Balancer<'a> {
    catalogue: &'a Catalogue,
    cluster: &'a Cluster,
    /// The loads once every running and planned move is done.
    loads: Loads,
    /// Like `loads`, but counting only the stream or cache being planned.
    own: Loads,
    /// The data that each broker will receive, including that of the planned moves.
    incoming: Incoming,
    copies_left: usize,
    /// Rebuilds of lost copies have a limit of their own, so that other moves cannot hold them up.
    rebuilds_left: usize,
    handovers_left: usize,
    moves: Vec<ProposedMove<'a>>,
}

impl<'a> Balancer<'a> {
    fn new(catalogue: &'a Catalogue, copies_max: usize, handovers_max: usize) -> Self {
        let cluster = &catalogue.cluster;
        let mut balancer = Self {
            catalogue,
            cluster,
            loads: cluster.loads.clone(),
            own: Loads::default(),
            incoming: cluster.observing.incoming.clone(),
            copies_left: copies_max,
            rebuilds_left: copies_max,
            handovers_left: handovers_max,
            moves: Vec::new(),
        };
        for (_, _, shard) in cluster.shards() {
            if let Some(step) = shard.moving {
                balancer.count(shard, step);
            }
        }
        balancer
    }

    fn evacuate(&mut self) {
        let is_leaving = |broker: &super::BrokerRecord| {
            broker.mode != BrokerMode::Active || broker.state == BrokerState::Lost
        };
        if self.cluster.brokers().any(is_leaving) {
            self.choose(|_| true, Self::evacuation);
            self.interrupt_moves();
        }
    }

    /// Plans rebuilds in place of running moves. A shard has one move at a time, and that move may never finish.
    fn interrupt_moves(&mut self) {
        let cluster = self.cluster;
        for (resource, index, shard) in cluster.shards() {
            let Some(running) = shard.moving else {
                continue;
            };
            let rebuild = self.rebuild_instead_of(shard, running);
            if let Some(step) = rebuild.filter(|step| self.is_within_limits(*step)) {
                self.loads.count(&outcome(shard, running), -1);
                self.loads.count(shard, 1);
                self.count(shard, step);
                self.incoming.add(step.to, shard);
                self.moves.push(ProposedMove {
                    resource,
                    index,
                    step,
                });
            }
        }
    }

    /// The rebuild that a running move holds up, if a broker other than that move's destination can take the copy.
    fn rebuild_instead_of(&self, shard: &Assignment, running: Move) -> Option<Move> {
        let cluster = self.cluster;
        let is_lost = |id: &BrokerId| {
            cluster
                .broker(*id)
                .is_some_and(|broker| broker.state == BrokerState::Lost)
        };
        let lost = shard.replicas.iter().copied().find(is_lost)?;
        let restores_copy = running
            .replaces
            .is_some_and(|from| is_lost(&from) || shard.replicas.contains(&running.to));
        if restores_copy || !cluster.is_live(shard.leader) || !cluster.has_majority(&shard.replicas)
        {
            return None;
        }
        let to = self.best_spare(shard, lost)?;
        Some(Move::new(shard, lost, to, MoveReason::Restore))
    }

    /// Plans moves that even out the load. In-memory shards are not moved, because they would lose their content.
    fn balance(&mut self) {
        let catalogue = self.catalogue;
        let is_durable = |resource: &ResourceId| catalogue.is_durable(resource);
        self.choose(is_durable, Self::better_holder);
        self.choose(is_durable, Self::better_leader);
    }

    /// Plans the move that `rule` gives for each shard that can move, while the limits allow.
    fn choose(
        &mut self,
        wanted: impl Fn(&ResourceId) -> bool,
        rule: fn(&Self, &Assignment) -> Option<Move>,
    ) {
        let cluster = self.cluster;
        let catalogue = self.catalogue;
        let planned = self.moves.iter();
        let planned: BTreeMap<_, _> = planned
            .map(|planned| ((planned.resource, planned.index), planned.step))
            .collect();
        for (resource, placement) in cluster
            .placements()
            .filter(|(resource, _)| wanted(resource) && !catalogue.is_restoring(resource))
        {
            let shards = || (0..).map(ShardIndex).zip(&placement.shards);
            let mut busy = BTreeSet::new();
            self.own = Loads::default();
            for (index, shard) in shards() {
                let step = shard
                    .moving
                    .or_else(|| planned.get(&(resource, index)).copied());
                busy.extend(step.map(|_| index));
                self.own.count(
                    &step.map_or_else(|| shard.clone(), |step| outcome(shard, step)),
                    1,
                );
            }
            for (index, shard) in
                shards().filter(|(index, shard)| !busy.contains(index) && cluster.can_move(shard))
            {
                if let Some(step) = rule(self, shard).filter(|step| self.is_within_limits(*step)) {
                    self.count(shard, step);
                    if step.replaces.is_some() {
                        self.incoming.add(step.to, shard);
                    }
                    self.moves.push(ProposedMove {
                        resource,
                        index,
                        step,
                    });
                }
            }
        }
    }

    const fn is_within_limits(&self, step: Move) -> bool {
        0 < match (step.replaces, step.reason) {
            (None, _) => self.handovers_left,
            (Some(_), MoveReason::Restore) => self.rebuilds_left,
            (Some(_), _) => self.copies_left,
        }
    }

    fn count(&mut self, shard: &Assignment, step: Move) {
        let left = match (step.replaces, step.reason) {
            (None, _) => &mut self.handovers_left,
            (Some(_), MoveReason::Restore) => &mut self.rebuilds_left,
            (Some(_), _) => &mut self.copies_left,
        };
        *left = left.saturating_sub(1);
        for loads in [&mut self.loads, &mut self.own] {
            loads.count(shard, -1);
            loads.count(&outcome(shard, step), 1);
        }
    }

    /// Chooses a move that takes the shard off a draining or lost broker. Leadership moves first, because that usually
    /// copies no data.
    fn evacuation(&self, shard: &Assignment) -> Option<Move> {
        if !self.cluster.is_eligible(shard.leader) {
            let to = self
                .least_leading(shard)
                .or_else(|| self.best_spare(shard, shard.leader))?;
            return Some(Move::new(shard, shard.leader, to, MoveReason::Drain));
        }
        let holders = || {
            shard
                .replicas
                .iter()
                .filter_map(|id| self.cluster.broker(*id))
        };
        let (from, reason) = match holders().find(|it| it.state == BrokerState::Lost) {
            Some(lost) => (lost.id, MoveReason::Restore),
            None => {
                let draining = holders().find(|it| it.mode == BrokerMode::Draining)?;
                (draining.id, MoveReason::Drain)
            }
        };
        Some(Move::new(
            shard,
            from,
            self.best_spare(shard, from)?,
            reason,
        ))
    }

    fn better_holder(&self, shard: &Assignment) -> Option<Move> {
        if !shard
            .replicas
            .iter()
            .all(|id| self.cluster.is_eligible(*id))
        {
            return None;
        }
        let gains = shard.replicas.iter().filter_map(|&from| {
            let to = self.best_spare(shard, from)?;
            let before = self.zone_mates(shard, from, from);
            let after = self.zone_mates(shard, from, to);
            let excess = self.weight(from).saturating_sub(self.weight(to));
            // Loads that differ by at most a tenth count as even, so that growing shards do not move back and forth.
            let is_uneven =
                excess > (u64::from(shard.mib) + SHARD_WEIGHT_MIB).max(self.weight(from) / 10);
            (after < before || (after == before && is_uneven))
                .then(|| (before - after, excess, from != shard.leader, from, to))
        });
        let (.., from, to) = gains.max()?;
        Some(Move::new(shard, from, to, MoveReason::Balance))
    }

    fn better_leader(&self, shard: &Assignment) -> Option<Move> {
        let to = self.least_leading(shard)?;
        let excess = |loads: &Loads| {
            loads
                .of(shard.leader)
                .leaders
                .saturating_sub(loads.of(to).leaders)
        };
        let is_uneven =
            excess(&self.own) > 1 || (excess(&self.own) == 1 && excess(&self.loads) > 1);
        is_uneven.then(|| Move::new(shard, shard.leader, to, MoveReason::Balance))
    }

    /// The eligible follower that leads the fewest shards, and so is the best next leader.
    fn least_leading(&self, shard: &Assignment) -> Option<BrokerId> {
        let followers = shard
            .replicas
            .iter()
            .copied()
            .filter(|id| *id != shard.leader && self.cluster.is_eligible(*id))
            .filter(|id| self.cluster.may_take_over(*id, shard));
        followers.min_by_key(|id| (self.own.of(*id).leaders, self.loads.of(*id).leaders))
    }

    /// The best broker to take over the copy that `from` holds. It is never the destination of a running move.
    fn best_spare(&self, shard: &Assignment, from: BrokerId) -> Option<BrokerId> {
        self.cluster
            .spares(shard)
            .filter(|id| !shard.joining.contains(id))
            .filter(|id| self.cluster.has_room(*id, shard, &self.incoming))
            .min_by_key(|id| (self.zone_mates(shard, from, *id), self.weight(*id)))
    }

    /// How many of the replicas other than `from` are in the zone of `broker`.
    fn zone_mates(&self, shard: &Assignment, from: BrokerId, broker: BrokerId) -> usize {
        self.cluster.zone_mates(broker, &shard.replicas) - self.cluster.zone_mates(broker, &[from])
    }

    fn weight(&self, broker: BrokerId) -> u64 {
        let load = self.loads.of(broker);
        load.mib + u64::from(load.replicas) * SHARD_WEIGHT_MIB
    }
}

/// The leader and members that a shard has after a move.
fn outcome(shard: &Assignment, step: Move) -> Assignment {
    let others = shard
        .replicas
        .iter()
        .copied()
        .filter(|id| *id != step.to && Some(*id) != step.replaces);
    Assignment {
        replicas: others.chain([step.to]).collect(),
        mib: shard.mib,
        ..Assignment::alone(if step.hands_over {
            step.to
        } else {
            shard.leader
        })
    }
}
