//! Determines the health of one shard.

use felix_model::ShardIndex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problem::Subject;
use super::{BrokerReport, ClusterHealth, CopyReport, CopyState, Fault, Problem, ShardReport};
use crate::cluster::{Assignment, BrokerId, ResourceId};

/// The state of a shard in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShardState {
    /// The shard is served and has as many copies as it should, all up to date.
    Ok,
    /// The shard is served, and is moving or is gaining or losing a copy.
    Changing,
    /// It is served, with too few current copies.
    Degraded,
    /// It serves reads, and refuses new records for lack of space.
    Full,
    /// It is not served.
    Unavailable,
    /// Its leader has not reported on it.
    #[serde(other)]
    Unknown,
}

impl ShardState {
    /// Its name in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Changing => "changing",
            Self::Degraded => "degraded",
            Self::Full => "full",
            Self::Unavailable => "unavailable",
            Self::Unknown => "unknown",
        }
    }
}

/// The health of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardHealth {
    pub state: ShardState,
    /// How many copies it should have.
    pub wanted: u32,
    /// How many members of its replica set are current.
    pub current: u32,
    /// The copies in the current and the next replica set.
    pub copies: Vec<CopyReport>,
    /// What is wrong. `None` if and only if the shard can be written and read, and has as many copies as it should, all
    /// up to date.
    pub problem: Option<Problem>,
    /// Why the shard's move or change of replicas makes no progress.
    pub stuck: Option<Problem>,
}

impl ShardHealth {
    /// Whether the problem is likely to be gone in the leader's next report.
    #[must_use]
    pub fn is_settling(&self) -> bool {
        let code = self.problem.as_ref().map(|problem| problem.code);
        matches!(code, Some("not_reported" | "taking_over"))
    }

    /// Returns the copy in the worst state among the brokers that `chosen` accepts, or `None` if all are up to date.
    pub(super) fn worst(&self, chosen: impl Fn(BrokerId) -> bool) -> Option<CopyReport> {
        let copies = self.copies.iter().copied();
        copies
            .filter(|copy| chosen(copy.broker) && copy.state != CopyState::Current)
            .max_by_key(|copy| copy.state)
    }

    /// Counts the brokers that `chosen` accepts and whose copy is in `state` or a better one.
    pub(super) fn count(&self, state: CopyState, chosen: impl Fn(BrokerId) -> bool) -> usize {
        let copies = self.copies.iter();
        copies
            .filter(|copy| chosen(copy.broker) && copy.state <= state)
            .count()
    }
}

type CoveringReport<'a> = (&'a BrokerReport, Option<&'a ShardReport>);

impl ClusterHealth {
    /// The health of one shard of [`ClusterHealth::catalogue`].
    #[must_use]
    pub fn judge(
        &self,
        resource: &ResourceId,
        index: ShardIndex,
        shard: &Assignment,
    ) -> ShardHealth {
        let subject = Subject {
            health: self,
            resource,
            index,
            shard,
        };
        let covering = self.covering(resource, index, shard.leader);
        let copies = shard
            .members()
            .map(|id| self.copy(id, shard.leader, covering));
        let mut health = ShardHealth {
            state: ShardState::Ok,
            wanted: self.catalogue.desired_replicas(resource),
            current: 0,
            copies: copies.collect(),
            problem: None,
            stuck: None,
        };
        health.current = health.count(CopyState::Current, |id| shard.replicas.contains(&id)) as u32;
        let is_changing = shard.moving.is_some() || !shard.joining.is_empty();
        if is_changing && covering.is_some() {
            health.stuck = subject.stuck_destination(&health);
        }
        let found = subject.outage(&health, covering);
        match found.or_else(|| subject.shortage(&health)) {
            Some((state, problem)) => {
                health.state = state;
                health.problem = Some(problem);
            }
            None if is_changing => health.state = ShardState::Changing,
            None => {}
        }
        if is_changing && health.state == ShardState::Unavailable && !health.is_settling() {
            health.stuck.clone_from(&health.problem);
        }
        health
    }

    fn copy(
        &self,
        broker: BrokerId,
        leader: BrokerId,
        covering: Option<CoveringReport<'_>>,
    ) -> CopyReport {
        let entry = covering.and_then(|(_, entry)| entry);
        let listed = entry.and_then(|entry| entry.copies.iter().find(|it| it.broker == broker));
        let is_served = entry.is_none_or(|entry| matches!(entry.fault, None | Some(Fault::Full)));
        let state = match (covering, listed) {
            _ if !self.catalogue.cluster().is_live(broker) => CopyState::Down,
            (None, _) => CopyState::Unknown,
            (_, Some(listed)) => listed.state,
            (Some((report, _)), _) if broker != leader && report.unreachable.contains(&broker) => {
                CopyState::Silent
            }
            _ if is_served => CopyState::Current,
            _ => CopyState::Unknown,
        };
        CopyReport {
            broker,
            state,
            lag_records: listed.map_or(0, |listed| listed.lag_records),
        }
    }
}

impl Subject<'_> {
    /// Returns the shard's state and problem if it is not fully served, or if its leader has not reported on it.
    fn outage(
        self,
        health: &ShardHealth,
        covering: Option<CoveringReport<'_>>,
    ) -> Option<(ShardState, Problem)> {
        let cluster = self.health.catalogue.cluster();
        let shard = self.shard;
        if !cluster.is_live(shard.leader) || !cluster.has_majority(&shard.replicas) {
            return Some((ShardState::Unavailable, self.no_majority()));
        }
        let Some((report, entry)) = covering else {
            return Some((ShardState::Unknown, self.not_reported()));
        };
        let fault = entry.and_then(|entry| Some((entry.fault?, entry.detail.as_str())));
        let is_cut_off = |id| {
            shard.replicas.contains(&id)
                && (report.unreachable.contains(&id) || !cluster.is_live(id))
        };
        // An idle leader does not notice that it has lost its majority, so count the replicas that it cannot reach.
        let cut_off = shard.members().filter(|id| is_cut_off(*id)).count();
        if cut_off * 2 >= shard.replicas.len()
            && let Some(copy) = health.worst(|id| is_cut_off(id) && cluster.is_live(id))
        {
            return Some((ShardState::Unavailable, self.copy(copy)));
        }
        let (fault, detail) = fault?;
        let state = if fault == Fault::Full {
            ShardState::Full
        } else {
            ShardState::Unavailable
        };
        Some((state, self.fault(fault, detail)))
    }

    /// Explains why a served shard has fewer up-to-date copies than it should.
    fn shortage(self, health: &ShardHealth) -> Option<(ShardState, Problem)> {
        let cluster = self.health.catalogue.cluster();
        let is_replica = |id| self.shard.replicas.contains(&id);
        let is_short = health.current < health.wanted;
        let worst = health.worst(is_replica);
        if let Some(copy) = worst.filter(|copy| is_short || copy.state == CopyState::Diverged) {
            return Some((ShardState::Degraded, self.copy(copy)));
        }
        if !is_short {
            return None;
        }
        let newcomer = health.copies.iter().find(|copy| !is_replica(copy.broker));
        Some(match (&health.stuck, newcomer) {
            (Some(stuck), _) => (ShardState::Degraded, stuck.clone()),
            (None, Some(copy)) => (ShardState::Changing, self.copy(*copy)),
            (None, None) if cluster.replication_factor_max() < health.wanted => {
                (ShardState::Degraded, self.too_few_brokers(health.wanted))
            }
            (None, None) => (ShardState::Degraded, self.no_destination()),
        })
    }

    fn stuck_destination(self, health: &ShardHealth) -> Option<Problem> {
        let replicas = &self.shard.replicas;
        let joining = &self.shard.joining;
        let leaves = |id| replicas.contains(&id) && !joining.contains(&id);
        let newcomers = health.copies.len() - replicas.len();
        // If the change removes more working copies than it adds, it also waits for the members that stay.
        let loses_copy = health.count(CopyState::Behind, leaves) > newcomers;
        let is_awaited = |id| {
            self.shard.successor == Some(id)
                || (joining.contains(&id) && (loses_copy || !replicas.contains(&id)))
        };
        let copy = health.worst(is_awaited)?;
        let is_progressing = matches!(copy.state, CopyState::Behind | CopyState::Unknown)
            && !self.health.is_full(copy.broker);
        (!is_progressing).then(|| self.copy(copy))
    }
}
