//! The steps of one move.
//!
//! ```text
//! a follower's copy   swap it for the destination in one change of the set
//! leadership          name a successor; the leader hands over
//! the leader's copy   add the destination, hand over, drop the old leader
//! ```
//!
//! Each step follows from the stored assignment, so any instance of the control plane can take the next one.

use felix_model::{NodeId, ShardIndex};
use serde::{Deserialize, Serialize};

use super::{Assigned, Assignment, BrokerId, BrokerMode, Cluster, ClusterConflict, ResourceId};
use crate::catalogue::Catalogue;
use crate::decide::Refused;

/// A move of a shard's copy or leadership to another broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The destination.
    pub to: BrokerId,
    /// The broker that gives up its copy; `None` if only leadership moves.
    pub replaces: Option<BrokerId>,
    /// Whether the destination has yet to become the leader.
    pub hands_over: bool,
    /// Why it was started.
    pub reason: MoveReason,
    /// How much the destination has received, as the leader last reported it.
    pub copied_percent: u8,
}

/// Why a shard moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoveReason {
    /// An operator asked for it.
    Operator,
    /// Its broker is being emptied.
    Drain,
    /// The load is uneven.
    Balance,
    /// Its broker is lost.
    Restore,
}

impl Move {
    /// Creates a move in which `to` takes the place of `from` in the shard. If `to` already holds a copy, only
    /// leadership moves.
    pub(super) fn new(
        shard: &Assignment,
        from: BrokerId,
        to: BrokerId,
        reason: MoveReason,
    ) -> Self {
        Self {
            to,
            replaces: (!shard.replicas.contains(&to)).then_some(from),
            hands_over: from == shard.leader,
            reason,
            copied_percent: 0,
        }
    }
}

impl Catalogue {
    pub(super) fn move_shard(
        &self,
        resource: &ResourceId,
        index: ShardIndex,
        name: &NodeId,
    ) -> Result<Vec<Assigned>, Refused> {
        let cluster = &self.cluster;
        let shard = cluster.find_shard(resource, index)?;
        let to = cluster.find_broker(name)?;
        cluster.check_may_move()?;
        self.check_not_restoring(resource)?;
        if shard.moving.is_some() || !shard.joining.is_empty() {
            return Err(ClusterConflict::AlreadyMoving.into());
        }
        if to.id == shard.leader {
            return Err(ClusterConflict::AlreadyLeader(name.clone()).into());
        }
        if !to.is_eligible() {
            return Err(ClusterConflict::DestinationNotLive(name.clone()).into());
        }
        if !cluster.can_move(shard) {
            return Err(ClusterConflict::LeaderUnavailable.into());
        }
        if self.is_durable(resource)
            && !shard.replicas.contains(&to.id)
            && !cluster.has_room(to.id, shard, &cluster.observing.incoming)
        {
            return Err(ClusterConflict::NoRoom(name.clone()).into());
        }
        let started = self.start_move(
            resource,
            shard,
            Move::new(shard, shard.leader, to.id, MoveReason::Operator),
        );
        Ok(cluster.list(resource, started.map(|next| (index, next))))
    }

    /// Returns the assignment after a move's first step. An in-memory shard is not copied: it restarts empty on the
    /// destination at once.
    pub(super) fn start_move(
        &self,
        resource: &ResourceId,
        shard: &Assignment,
        step: Move,
    ) -> Option<Assignment> {
        if !self.demand(resource)?.durable {
            return Assignment::alone(step.to).after(shard);
        }
        let mut next = Assignment {
            moving: Some(step),
            ..shard.clone()
        };
        self.cluster.advance(&mut next);
        next.after(shard)
    }
}

impl Cluster {
    pub(super) fn check_may_move(&self) -> Result<(), ClusterConflict> {
        if self.status.recovering {
            return Err(ClusterConflict::Recovering);
        }
        Ok(())
    }

    /// Whether a shard has a live leader and a live majority, and no move or change of replicas is in progress.
    pub(crate) fn can_move(&self, shard: &Assignment) -> bool {
        shard.moving.is_none()
            && shard.joining.is_empty()
            && self.is_live(shard.leader)
            && self.has_majority(&shard.replicas)
    }

    /// Whether a broker is live and has not been removed.
    pub(super) fn keeps_copies(&self, id: BrokerId) -> bool {
        self.broker(id)
            .is_some_and(|broker| broker.is_live() && broker.mode != BrokerMode::Removed)
    }

    /// Takes the next step of a shard's move, or ends a move that is done or cannot go on.
    pub(super) fn advance(&self, shard: &mut Assignment) {
        shard.successor = None;
        let Some(mut step) = shard.moving.take() else {
            return;
        };
        step.hands_over &= shard.leader != step.to;
        let stays =
            |id: &BrokerId| *id != step.to && (step.hands_over || Some(*id) != step.replaces);
        let mut next: Vec<_> = shard
            .replicas
            .iter()
            .copied()
            .filter(stays)
            .chain([step.to])
            .collect();
        next.sort_unstable();
        shard.joining.clear();
        // Do not drop a healthy copy while another member is dead or removed. That member's copy should go instead.
        let keeps_a_dead_copy =
            next.len() < shard.replicas.len() && !next.iter().all(|id| self.keeps_copies(*id));
        if !self.is_eligible(step.to)
            || keeps_a_dead_copy
            || !next.contains(&shard.leader)
            || !self.has_majority(&next)
            || self.should_give_up(shard, step)
        {
            // Abandon the move. If it leaves an extra copy, the planner drops that later.
            return;
        }
        if next != shard.replicas {
            shard.joining = next;
            shard.moving = Some(step);
        } else if step.hands_over {
            shard.successor = Some(step.to);
            shard.moving = Some(step);
        }
    }

    /// Whether to abandon a move that the control plane started, because the destination is full or the drain has
    /// ended. If the copy has already arrived, the move is abandoned only when the destination may not become the
    /// leader.
    fn should_give_up(&self, shard: &Assignment, step: Move) -> bool {
        let is_drain = step.reason == MoveReason::Drain;
        let is_planned = step.reason != MoveReason::Operator;
        if is_planned && step.hands_over && !self.may_take_over(step.to, shard) {
            return true;
        }
        match step.replaces {
            None => is_drain && self.is_eligible(shard.leader),
            Some(_) if shard.replicas.contains(&step.to) => false,
            Some(from) if is_drain && self.is_eligible(from) => true,
            Some(_) => is_planned && self.is_full(step.to),
        }
    }

    pub(super) fn cancel_move(
        &self,
        resource: &ResourceId,
        index: ShardIndex,
    ) -> Result<Vec<Assigned>, Refused> {
        let shard = self.find_shard(resource, index)?;
        let has_arrived = |step: &Move| {
            step.to == shard.leader || (!step.hands_over && shard.replicas.contains(&step.to))
        };
        let mut next = Assignment {
            target: Vec::new(),
            ..shard.clone()
        };
        let Some(step) = shard.moving.filter(|step| !has_arrived(step)) else {
            let next = next.after(shard).ok_or(ClusterConflict::NotMoving)?;
            return Ok(self.list(resource, [(index, next)]));
        };
        next.joining.clear();
        next.successor = None;
        next.moving = None;
        // Drop the destination's copy only if all other members are healthy. Otherwise the planner drops the copy of
        // the dead or removed member.
        let others = shard.replicas.iter().filter(|id| **id != step.to);
        if step.replaces.is_some()
            && shard.replicas.contains(&step.to)
            && others.clone().all(|id| self.keeps_copies(*id))
        {
            next.joining.extend(others);
        }
        Ok(self.list(resource, next.after(shard).map(|next| (index, next))))
    }
}
