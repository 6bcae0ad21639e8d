//! Draws load and faults from a seed, then ends the faults and checks that the log recovers.

use felix_engine::replica::{Fault, Input, MemberId};
use felix_model::{Generation, Offset};

use super::broker::{Broker, record};
use super::check::{Check, Twin, Violation};
use super::world::{Cluster, Plan, Step};

/// Rounds of load in a run. About one in five has a fault or a repair.
const ROUNDS: usize = 1_200;

/// The rounds after which most disks may be lost.
const LOSS_ROUNDS: [usize; 2] = [700, 950];

/// The results of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The first violation of each rule.
    pub violations: Vec<Violation>,
    /// The run's counts.
    pub tally: Tally,
}

/// Counts that show whether a run exercised anything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Records committed.
    pub committed: u64,
    /// Reads answered.
    pub reads: u64,
    /// Generations that served.
    pub takeovers: u64,
    /// Logs truncated at a fork.
    pub truncations: u64,
    /// Logs replaced by a copy.
    pub copies: u64,
    /// Completed changes of the replica set.
    pub set_changes: u64,
    /// Planned changes of the leader or the set that were begun under faults.
    pub moves: u64,
    /// Losses accepted.
    pub losses: u64,
    /// Writes that a leader had in flight when it was deposed.
    pub failed_writes: u64,
    /// Disks filled.
    pub full_disks: u64,
    /// Damaged batches that a peer supplied.
    pub repairs: u64,
    /// Disks rolled back to a backup.
    pub rollbacks: u64,
    /// Batches that were set aside.
    pub set_aside: u64,
    /// Messages sent.
    pub messages: u64,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.committed += other.committed;
        self.reads += other.reads;
        self.takeovers += other.takeovers;
        self.truncations += other.truncations;
        self.copies += other.copies;
        self.set_changes += other.set_changes;
        self.moves += other.moves;
        self.losses += other.losses;
        self.failed_writes += other.failed_writes;
        self.full_disks += other.full_disks;
        self.repairs += other.repairs;
        self.rollbacks += other.rollbacks;
        self.set_aside += other.set_aside;
        self.messages += other.messages;
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Kill,
    KillMidway,
    Pause,
    Cut,
    Isolate,
    FailWrite,
    CutPower,
    CutAllPower,
    Lose(Fault),
    SwapDisk,
    Fill(usize),
    Free,
    FlipBit,
    CutNewcomers,
    Idle,
    BackUp,
    Restore,
    Shrink,
    Elect,
    ChangeSet,
    Move,
    RestoreLedger,
    Restart,
    Heal,
}

/// Runs one seed.
#[must_use]
pub fn run(plan: Plan) -> Outcome {
    let mut cluster = Cluster::faulty(plan);
    for round in 0..ROUNDS {
        cluster.round();
        if LOSS_ROUNDS.contains(&round) && cluster.world.random.percent(30) {
            cluster.lose_most_disks();
        }
    }
    cluster.recover();
    Outcome {
        violations: cluster.violations().to_vec(),
        tally: cluster.tally(),
    }
}

impl Cluster {
    /// A cluster with a log, ready for [`Cluster::round`].
    pub(crate) fn faulty(plan: Plan) -> Self {
        let mut cluster = Self::new(plan);
        cluster.create_log();
        cluster.world.is_faulty = true;
        cluster
    }

    pub(super) fn ids(&self) -> Vec<MemberId> {
        self.brokers.keys().copied().collect()
    }

    fn any_of(&mut self, ids: &[MemberId]) -> MemberId {
        ids.get(self.world.random.index(ids.len()))
            .copied()
            .unwrap_or(MemberId(1))
    }

    /// Starts with a new log, or with a single copy that grows.
    fn create_log(&mut self) {
        let all = self.ids();
        if self.world.random.percent(70) {
            return self.assign(|first| first.replicas = all);
        }
        self.brokers
            .entry(MemberId(1))
            .and_modify(|Broker { disk, .. }| {
                disk.single_copy_generation = Generation(4);
                disk.log = (0..30)
                    .map(|offset| record(Offset(offset), Generation(4), b"old"))
                    .collect();
                (disk.written, disk.flushed) = (30, 30);
                self.world.checker.committed = disk
                    .log
                    .iter()
                    .map(|record| (record.clone(), Generation(4)))
                    .collect();
            });
        self.assign(|first| (first.replicas, first.joining) = (vec![MemberId(1)], all));
    }

    /// Sends some load, advances the clock, and may inject a fault or a repair.
    pub(crate) fn round(&mut self) {
        use Action::*;
        for id in self.ids() {
            for _ in 0..self.world.random.pick([0, 0, 1, 1, 4]) {
                self.write(id);
            }
            if self.world.random.percent(30) {
                self.read(id);
            }
        }
        let ms = self.world.random.pick([1, 1, 2, 3, 10, 50, 400]);
        self.run_for(ms);
        if self.world.random.percent(30) {
            self.answer_requests();
        }
        let random = &mut self.world.random;
        let action = match random.below(100) {
            0..4 => random.pick([
                Kill, KillMidway, Pause, Cut, Cut, Isolate, FailWrite, CutPower, CutPower,
            ]),
            4 => random.pick([
                CutAllPower,
                Lose(Fault::Missing),
                Lose(Fault::Damaged),
                SwapDisk,
                Restore,
                RestoreLedger,
            ]),
            5..12 => random.pick([Elect, Elect, Elect, ChangeSet, Move, Move, Shrink, BackUp]),
            12..22 => random.pick([Restart, Restart, Restart, Heal]),
            22 => random.pick([Fill(1), Fill(2), Fill(5), FlipBit, FlipBit, FlipBit]),
            23 => random.pick([Free, Free, Free, Free, CutNewcomers, CutNewcomers, Idle]),
            _ => return,
        };
        let id = self.any_of(&self.ids());
        self.world.trace(id, &action);
        self.act(id, action);
    }

    /// Counts the members that have lost records or their disk, and have not caught up.
    pub(super) fn forgetful(&self) -> usize {
        let members = self.assignment().members().into_iter();
        members
            .filter(|id| {
                self.brokers
                    .get(id)
                    .is_none_or(|broker| broker.disk.may_have_forgotten())
            })
            .count()
    }

    /// Whether another member can lose records and still leave an intact majority in each set.
    fn can_lose(&self) -> bool {
        let sets = [&self.assignment().replicas, &self.assignment().joining];
        let is_minority = |set: &&Vec<_>| set.is_empty() || 2 * (self.forgetful() + 1) < set.len();
        sets.iter().all(is_minority) && !self.has_flipped_bits()
    }

    fn act(&mut self, id: MemberId, action: Action) {
        let (can_lose, other) = (self.can_lose(), self.any_of(&self.ids()));
        let (world, Some(broker)) = (&mut self.world, self.brokers.get_mut(&id)) else {
            return;
        };
        let amount = world.random.below(4_000);
        match action {
            Action::Kill => broker.kill(),
            Action::KillMidway => broker.effects_left = Some(amount % 40),
            Action::Pause => self.pause(id, amount),
            Action::Cut => self.cut(id, other),
            Action::Isolate => self.isolate(id),
            Action::FailWrite => world.soon(id, Step::Input(Input::Failed(Fault::Refused))),
            Action::CutPower if can_lose || world.plan.flushes => self.cut_power(id),
            Action::CutAllPower => self.cut_all_power(),
            Action::Lose(fault) if can_lose => {
                broker.kill();
                broker.disk.cut(0);
                // A log that never existed cannot be damaged.
                broker.disk.fault =
                    (broker.disk.promise.generation > Generation::ZERO).then_some(fault);
            }
            Action::SwapDisk if can_lose => self.swap_disk(id),
            Action::Fill(count) => {
                let ids = self.ids().into_iter().cycle().skip(amount as usize % 5);
                ids.take(count).for_each(|id| self.fill(id));
            }
            Action::Free => self.free_disks(),
            Action::FlipBit => self.flip_bit(id, amount as usize),
            Action::CutNewcomers => self.cut_newcomers_off(),
            // Long enough for the replicas to flush and clear their dirty marks.
            Action::Idle => self.run_for(4_000 + amount),
            Action::BackUp => self.back_up(id),
            Action::Restore if can_lose => self.roll_back(id),
            Action::Shrink if broker.is_serving() => {
                let start = broker.disk.offset(broker.committed / 2);
                let cleaned_to = broker.disk.offset(broker.committed * (amount % 2) as usize);
                broker.shrink(world, start, cleaned_to);
            }
            Action::Elect => self.elect(),
            Action::ChangeSet => self.change_set(),
            Action::Move => self.move_shard(id),
            Action::RestoreLedger => self.restore_ledger(),
            Action::Restart => {
                let down: Vec<_> = self
                    .brokers
                    .iter()
                    .filter(|(_, broker)| !broker.is_up)
                    .map(|(id, _)| *id)
                    .collect();
                let id = self.any_of(&down);
                self.restart(id);
            }
            Action::Heal => self.heal(),
            Action::CutPower
            | Action::Lose(_)
            | Action::SwapDisk
            | Action::Restore
            | Action::Shrink => {}
        }
    }

    /// Without flushing, this may lose the committed records that no replica had flushed, and no others.
    fn cut_all_power(&mut self) {
        if self.forgetful() > 0 || self.has_flipped_bits() {
            return;
        }
        self.answer_requests();
        self.ids().into_iter().for_each(|id| self.cut_power(id));
        if !self.world.plan.flushes {
            let replicas = self
                .assignment()
                .replicas
                .iter()
                .filter_map(|id| self.brokers.get(id));
            let disks: Vec<_> = replicas.map(|broker| &broker.disk).collect();
            let checker = &mut self.world.checker;
            let kept = disks.iter().map(|disk| checker.committed_prefix(&disk.log));
            checker.lose_all_but(kept.max().unwrap_or(0));
            let tips = disks
                .iter()
                .map(|disk| disk.promise.history.tip(disk.offset(disk.log.len())));
            checker.lose_starts_after(tips.max().unwrap_or_default().generation);
        }
    }

    /// Makes a random replica the leader, and cancels a pending set change that would remove it.
    fn elect(&mut self) {
        let mut candidates = self.ids();
        candidates.retain(|id| self.assignment().replicas.contains(id));
        let leader = self.any_of(&candidates);
        self.assign(|next| {
            next.leader = leader;
            if !next.joining.contains(&leader) {
                next.joining.clear();
            }
        });
    }

    fn change_set(&mut self) {
        let mut set = self.ids();
        for _ in 3..set.len() {
            let leaving = self.any_of(&set);
            set.retain(|id| *id != leaving || *id == self.assignment().leader);
        }
        if self.world.is(Twin::SeatsEarly) {
            self.assign(|next| (next.replicas, next.joining) = (set, Vec::new()));
        } else {
            self.assign(|next| next.joining = set);
        }
    }

    /// Takes one step of a move: gives a broker a copy, hands the lead to it, or takes its copy away.
    fn move_shard(&mut self, id: MemberId) {
        let hands_over = self.world.random.percent(60);
        self.world.tally.moves += 1;
        self.plan(|next| {
            next.joining.clone_from(&next.replicas);
            if !next.replicas.contains(&id) {
                next.joining.push(id);
            } else if hands_over || id == next.leader || next.replicas.len() <= 3 {
                (next.leader, next.joining) = (id, Vec::new());
            } else {
                next.joining.retain(|other| *other != id);
            }
        });
    }

    /// Makes the control plane forget the latest generations. The replica sets stay, because real brokers recall them.
    fn restore_ledger(&mut self) {
        if self.assignment().joining.is_empty() {
            let assignment = &mut self.world.assignment;
            let oldest = assignment.loss.map_or(0, |loss| loss.generation.0);
            assignment.generation.0 = assignment.generation.0.saturating_sub(3).max(oldest);
            self.elect();
        }
    }

    /// Hands the lead to every broker in turn while all of them are sent writes.
    fn check_handovers(&mut self) {
        let before = self.tally();
        for id in self.ids() {
            self.plan(|next| next.leader = id);
            for _ in 0..60 {
                self.ids().into_iter().for_each(|id| self.write(id));
                self.run_for(1);
                // A restored control plane may issue the same generation twice.
                self.answer_requests();
            }
            if self.serving().map(|(_, leader)| leader) != Some(id) {
                let detail = format!("{id:?} does not lead 60 ms after a handover");
                return self.world.checker.fail(Check::Seamless, detail);
            }
        }
        let failed = self.tally().failed_writes - before.failed_writes;
        if failed > 0 {
            let detail = format!("handovers failed {failed} writes");
            self.world.checker.fail(Check::Seamless, detail);
        }
    }

    /// Ends all faults and checks that every broker gets the same log and then falls silent.
    pub fn recover(&mut self) {
        self.world.is_faulty = false;
        self.heal();
        self.free_disks();
        self.brokers
            .values_mut()
            .for_each(|broker| broker.effects_left = None);
        self.ids().into_iter().for_each(|id| self.restart(id));
        if !self.brokers.contains_key(&self.assignment().leader) {
            self.elect();
        }
        let all = self.ids();
        if self.assignment().replicas != all || !self.assignment().joining.is_empty() {
            self.assign(|next| next.joining = all);
        }
        let leader = self.assignment().leader;
        for _ in 0..60 {
            self.answer_requests();
            self.write(leader);
            self.read(leader);
            self.run_for(1_000);
        }
        if self.serving().is_some() {
            self.check_handovers();
            self.run_for(1_000);
            self.check_full_disks();
        }
        let before = self.tally();
        self.write(self.assignment().leader);
        self.run_for(100);
        let after = self.tally();
        self.run_for(60_000);
        self.check_readers();
        self.check_resets();
        self.check_density();
        let world = &mut self.world;
        if after.committed <= before.committed || !world.assignment.joining.is_empty() {
            return world.checker.fail(
                Check::Live,
                format!("the log makes no progress under {:?}", world.assignment),
            );
        }
        if world.tally.messages > after.messages {
            world
                .checker
                .fail(Check::Quiet, "an idle log sent messages".to_owned());
        }
        for (id, Broker { disk, .. }) in &self.brokers {
            if disk.may_have_forgotten()
                || !disk
                    .log
                    .iter()
                    .eq(world.checker.committed.iter().map(|(record, _)| record))
            {
                world.checker.fail(
                    Check::Equal,
                    format!("{id:?} does not hold the committed log"),
                );
            }
        }
    }
}
