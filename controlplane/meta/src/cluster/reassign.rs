//! Takes a shard to a replica set that an operator names, one [move](super::moves) at a time.

use felix_model::{NodeId, ShardIndex};

use super::{
    Assigned, Assignment, BrokerId, BrokerMode, Cluster, ClusterConflict, Move, MoveReason,
    ResourceId,
};
use crate::catalogue::Catalogue;
use crate::check;
use crate::decide::Refused;

impl Catalogue {
    /// Sets a shard's target, which replaces any earlier one. The first broker is to lead.
    pub(super) fn reassign(
        &self,
        resource: &ResourceId,
        index: ShardIndex,
        names: &[NodeId],
    ) -> Result<Vec<Assigned>, Refused> {
        let cluster = &self.cluster;
        let shard = cluster.find_shard(resource, index)?;
        cluster.check_may_move()?;
        self.check_not_restoring(resource)?;
        let durable = self.demand(resource).filter(|it| it.durable);
        let copies = durable.as_ref().map_or(1, |it| it.copies.into());
        check::range("replicas", names.len() as u64, copies, copies)?;
        check::unique(names.iter().map(NodeId::as_str))?;
        let mut target = Vec::new();
        for name in names {
            let broker = cluster.find_broker(name)?;
            let is_new = !shard.replicas.contains(&broker.id);
            if (is_new || target.is_empty()) && !broker.is_eligible() {
                return Err(ClusterConflict::DestinationNotLive(name.clone()).into());
            }
            if is_new
                && durable.is_some()
                && !cluster.has_room(broker.id, shard, &cluster.observing.incoming)
            {
                return Err(ClusterConflict::NoRoom(name.clone()).into());
            }
            target.push(broker.id);
        }
        let next = match (durable, target.first()) {
            (None, Some(leader)) if *leader == shard.leader => None,
            (None, Some(leader)) => Assignment::alone(*leader).after(shard),
            (Some(_), _) | (None, None) => {
                let mut next = Assignment {
                    target,
                    ..shard.clone()
                };
                cluster.approach_target(&mut next);
                next.after(shard)
            }
        };
        Ok(cluster.list(resource, next.map(|next| (index, next))))
    }
}

impl Cluster {
    /// Starts the next move towards a shard's target, if it can move now. Drops a target that is reached, or that names
    /// a broker which is being emptied.
    pub(super) fn approach_target(&self, shard: &mut Assignment) {
        let Some(&leader) = shard.target.first() else {
            return;
        };
        let is_active = |id: &BrokerId| {
            self.broker(*id)
                .is_some_and(|it| it.mode == BrokerMode::Active)
        };
        let mut missing = shard
            .target
            .iter()
            .filter(|id| !shard.replicas.contains(id));
        if !missing.clone().chain([&leader]).all(is_active) {
            return shard.target.clear();
        }
        if !self.can_move(shard) || shard.replicas.len() != shard.target.len() {
            return;
        }
        // Replace dead copies first, and the leader's copy last, by that of the next leader.
        let extra = shard
            .replicas
            .iter()
            .filter(|id| !shard.target.contains(id));
        let from = extra.min_by_key(|id| (self.keeps_copies(**id), **id == shard.leader));
        let (from, to) = match from.zip(missing.next_back()) {
            Some((from, to)) => (*from, *to),
            None => {
                // Try only once to move the leadership, so that this never works against a failover.
                shard.target.clear();
                (shard.leader, leader)
            }
        };
        if to != shard.leader {
            shard.moving = Some(Move::new(shard, from, to, MoveReason::Operator));
            self.advance(shard);
        }
    }
}
