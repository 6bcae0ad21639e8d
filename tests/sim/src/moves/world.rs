//! The state of a run, and its three phases.

use std::collections::BTreeMap;

use felix_meta::{
    Assignment, BrokerId, Catalogue, ClusterCommand, Observed, ResourceId, ShardRequest,
};
use felix_model::ShardIndex;

use super::Plan;
use super::brokers::Broker;
use super::check::{Check, Violation};
use crate::random::Random;
use crate::transcript::Transcript;

const FAULTY_TICKS: u32 = 120;

/// How long the cluster may take to settle.
const SETTLING_TICKS: u32 = 600;

/// The cluster has settled after this many ticks without a change or a copied byte. Every timer is shorter.
const QUIET_TICKS: u32 = 12;

pub(super) type Shard = (ResourceId, ShardIndex);

/// The results of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The first broken rule.
    pub violation: Option<Violation>,
    /// The run's counts.
    pub tally: Tally,
    /// The hash of the transcript.
    pub hash: u64,
}

/// Counts that show whether the faults hit moves in progress.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// Moves that were started.
    pub moves: u64,
    /// Brokers that died while receiving a shard.
    pub receivers_killed: u64,
    /// Disks that filled up while receiving a shard.
    pub receivers_filled: u64,
    /// Operator moves that were refused for lack of space.
    pub refused_for_room: u64,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.moves += other.moves;
        self.receivers_killed += other.receivers_killed;
        self.receivers_filled += other.receivers_filled;
        self.refused_for_room += other.refused_for_room;
    }
}

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) random: Random,
    pub(super) transcript: Transcript,
    pub(super) tally: Tally,
    pub(super) catalogue: Catalogue,
    /// The disk reports from the latest heartbeats.
    pub(super) observed: Observed,
    pub(super) copies_max: usize,
    /// Whether the operator has paused moves.
    pub(super) is_paused: bool,
    pub(super) brokers: BTreeMap<BrokerId, Broker>,
    /// The true sizes. The catalogue has those that leaders reported.
    pub(super) sizes_mib: BTreeMap<Shard, u32>,
    /// Requests on their way to the control plane.
    pub(super) requests: Vec<(BrokerId, ShardRequest)>,
    /// Ticks since anything changed.
    pub(super) quiet: u32,
}

/// Runs one plan, up to the first broken rule.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    let mut random = Random::new(plan.seed);
    let mut world = World {
        plan,
        copies_max: random.pick([1, 2, 4, 8]),
        random,
        transcript: Transcript::new(plan.is_printed),
        tally: Tally::default(),
        catalogue: Catalogue::default(),
        observed: Observed::default(),
        is_paused: false,
        brokers: BTreeMap::new(),
        sizes_mib: BTreeMap::new(),
        requests: Vec::new(),
        quiet: 0,
    };
    Outcome {
        violation: world.run().err(),
        tally: world.tally,
        hash: world.transcript.hash(),
    }
}

impl World {
    fn run(&mut self) -> Result<(), Violation> {
        self.set_up()?;
        for _ in 0..FAULTY_TICKS {
            if self.random.percent(40) {
                self.inject_fault()?;
            }
            self.tick()?;
        }
        self.transcript.say(format_args!("the faults stop"));
        self.set_paused(false)?;
        self.settle()?;
        self.check_nothing_is_stuck()?;
        self.transcript.say(format_args!("everything is mended"));
        self.mend()?;
        self.settle()?;
        self.check_complete()
    }

    /// Requests a rebalance, as the control plane does periodically, and waits until nothing changes.
    fn settle(&mut self) -> Result<(), Violation> {
        self.submit(ClusterCommand::Rebalance)?;
        self.quiet = 0;
        for _ in 0..SETTLING_TICKS {
            self.tick()?;
            if self.quiet >= QUIET_TICKS {
                return Ok(());
            }
        }
        Err(Check::Converges.broken(format!("shards still move after {SETTLING_TICKS} ticks")))
    }

    fn tick(&mut self) -> Result<(), Violation> {
        self.quiet += 1;
        self.run_brokers();
        self.run_control_plane()
    }

    pub(super) fn assignments(&self) -> Vec<(Shard, Assignment)> {
        let shards = self.catalogue.cluster().shards();
        shards
            .map(|(resource, index, shard)| ((resource.clone(), index), shard.clone()))
            .collect()
    }
}
