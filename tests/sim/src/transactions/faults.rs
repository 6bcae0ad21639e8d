//! Injects the faults and the upkeep that do not come from the network.

use felix_engine::transactions::Call;
use felix_engine::{Input, ProducerSnapshot, WriteFailure, groups};
use felix_model::Offset;

use super::client::Client;
use super::leader::{Leader, recover};
use super::run::Simulation;
use super::twin;
use super::world::{
    CACHE, COORDINATORS, Caller, GROUPS, IDS, JOBS, LOGS, Request, STREAMS, Step, World, Writes,
};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    /// Another broker takes over, and the leader does not notice for a while.
    Depose,
    /// The leader commits its writes in flight, and hands over.
    Move,
    /// The leader's process is paused. Another broker may take over meanwhile.
    Freeze,
    /// Clients and coordinators cannot reach the log, or cannot hear it.
    Cut,
    /// The leader's disk fails a write.
    FailWrite,
    /// Most disks of the last stream are lost, and an operator accepts what the others hold.
    AcceptLoss,
    /// A majority of every log loses power.
    CutPower,
    FillDisk,
    FillAllDisks,
    /// Another process takes an id. Its predecessor dies, or goes on as a zombie.
    Replace,
    /// An operator aborts an id's transaction.
    Abort,
    DeleteStream,
    Retain,
    Trim,
    Snapshot,
    DamageSnapshot,
    Compact,
    Checkpoint,
    BackUp,
    Flush,
    WritePlain,
    CommitPlain,
    PutPlain,
    NackPlain,
}

impl Simulation {
    pub(super) fn inject_fault(&mut self) {
        use Fault::*;
        if twin::needs_backups(&self.world) {
            self.start_backup();
        }
        let world = &mut self.world;
        let random = &mut world.random;
        let fault = match random.below(130) {
            0..25 => random.pick([Crash, Depose]),
            25..33 => random.pick([FillDisk, FillDisk, FillDisk, FillAllDisks]),
            33..40 => random.pick([Replace, Replace, Replace, Abort]),
            40..42 => random.pick([CutPower, CutPower, CutPower, DeleteStream]),
            42..65 => random.pick([Retain, Retain, Trim, Snapshot, Snapshot, Flush]),
            65..73 => random.pick([Move, Freeze, Cut, FailWrite]),
            73..75 => random.pick([AcceptLoss, DamageSnapshot]),
            75..90 => random.pick([Compact, Checkpoint, BackUp]),
            _ => random.pick([WritePlain, WritePlain, CommitPlain, PutPlain, NackPlain]),
        };
        // Most of the traffic goes to the first coordinator and the first stream.
        let (any, id, ms) = (random.index(LOGS), random.index(IDS), random.below(400));
        let log = random.pick([COORDINATORS.start, STREAMS.start, any, any, any]);
        let any = STREAMS.start + random.index(STREAMS.len());
        let stream = random.pick([STREAMS.start, any]);
        if world.plan.is_printed {
            println!(
                "{:>6} {fault:?}: log {log}, stream {stream} or id {id}",
                world.now
            );
        }
        match fault {
            Crash => self.fail_over(log, 0),
            Depose => self.fail_over(log, ms + 1),
            Move => {
                world.count("moves");
                self.with(self.current(log), |it, world| commit(it, world, usize::MAX));
                self.fail_over(log, 0);
            }
            Freeze => {
                self.with(self.current(log), |it, world| {
                    it.frozen_until = world.now.plus(ms)
                });
                if self.world.random.percent(50) {
                    self.fail_over(log, ms + 50);
                }
            }
            Cut => world.logs[log].cut_until = world.now.plus(ms / 2),
            FailWrite => self.fail_write(log),
            AcceptLoss => self.accept_loss(LOGS - 1),
            CutPower => self.cut_power(),
            FillDisk => world.logs[log].full_until = world.now.plus(ms / 2),
            FillAllDisks => {
                (world.logs.iter_mut()).for_each(|it| it.full_until = world.now.plus(ms / 2));
            }
            Replace => {
                for client in self.clients.iter_mut().filter(|it| it.id == id) {
                    client.is_zombie = true;
                    client.is_stopped |= world.random.percent(30);
                }
                (self.clients).push(Client::new(world, self.clients.len(), id));
            }
            Abort => {
                let (call, writes) = (Call::Abort, Writes::default());
                let log = id % COORDINATORS.len();
                world.request(log, Request::Call { id, call, writes }, Caller::None);
            }
            DeleteStream => {
                world.count("deletions");
                world.logs[LOGS - 1].is_deleted = true;
                self.close(|it| it.log == LOGS - 1);
            }
            Retain => self.with(self.current(stream), |it, world| {
                raise_start(it, world, it.core.shard().stable());
            }),
            Trim => self.with(self.current(stream), |it, world| {
                raise_start(it, world, it.core.shard().committed());
            }),
            Snapshot => self.with(self.current(stream), |it, world| save_snapshot(it, world)),
            DamageSnapshot => {
                if let Some((_, file)) = world.logs[stream].snapshots.last_mut() {
                    let at = world.random.index(file.len());
                    file[at] ^= 1;
                }
            }
            Compact => self.with(self.current(stream), Leader::compact),
            Checkpoint => self.with(self.current(JOBS), |it, world| {
                it.drive_jobs(world, groups::Input::Checkpoint);
            }),
            BackUp => self.start_backup(),
            NackPlain => world.request(JOBS, Request::Plain, Caller::None),
            Flush => world.logs[stream].flushed = world.logs[stream].entries.len(),
            WritePlain => world.request(stream, Request::Plain, Caller::None),
            PutPlain => world.request(CACHE, Request::Plain, Caller::None),
            CommitPlain => world.request(GROUPS, Request::Plain, Caller::None),
        }
    }

    /// Replaces a log's leader, which goes on for `lingers_ms`. Any prefix of its writes in flight survives.
    pub(super) fn fail_over(&mut self, log: usize, lingers_ms: u64) {
        self.world.count("failovers");
        let old = self.current(log);
        self.with(old, |leader, world| {
            leader.check_replay(world);
            let count = world.random.index(leader.unreplicated.len() + 1);
            leader.store(world, count);
        });
        self.elect(log);
        match lingers_ms {
            0 => self.close(|it| it == old),
            ms => self.world.schedule(ms, Step::Close(old)),
        }
    }

    pub(super) fn elect(&mut self, log: usize) {
        self.world.logs[log].generation.0 += 1;
        let delay = self.world.random.below(30);
        self.world.schedule(delay, Step::Open(self.current(log)));
    }

    fn fail_write(&mut self, log: usize) {
        self.world.count("failed writes");
        let (leader, count) = (self.current(log), self.world.random.index(2));
        self.with(leader, |it, world| commit(it, world, count));
        self.with(leader, |it, world| {
            let (from, why) = (world.logs[log].end(), WriteFailure::Io);
            it.unreplicated.clear();
            it.inputs.push_back(Input::WriteFailed { from, why });
        });
        self.fail_over(log, 0);
    }

    /// Loses the last batches of a stream. The surviving replica has not removed the `Begin` of an open transaction.
    fn accept_loss(&mut self, index: usize) {
        self.fail_over(index, 0);
        self.close(|it| it.log == index);
        let log = &mut self.world.logs[index];
        let kept = (log.entries.len()).saturating_sub(1 + self.world.random.index(8));
        let Some(end) = log.entries.get(kept).map(|it| it.batch.base) else {
            return;
        };
        if end >= log.start && log.stable(end) >= log.files_start {
            (log.flushed, log.has_lost, log.compacted) = (kept, true, None);
            log.cut_power();
            self.world.count("accepted losses");
        }
    }

    fn cut_power(&mut self) {
        self.world.count("power cuts");
        (0..LOGS).for_each(|log| self.fail_over(log, 0));
        self.close(|_| true);
        self.world.logs.iter_mut().for_each(|log| log.cut_power());
    }
}

/// Lets a majority store at most `count` writes, and tells the leader at once.
fn commit(leader: &mut Leader, world: &mut World, count: usize) {
    leader.store(world, count.min(leader.unreplicated.len()));
    let end = world.logs[leader.id.log].end();
    leader.inputs.push_back(Input::Flushed { end });
}

/// Raises a stream's start to at most `limit`, and removes the files below it and below the stable mark.
fn raise_start(leader: &mut Leader, world: &mut World, limit: Offset) {
    let log = &mut world.logs[leader.id.log];
    let kept = world.random.pick([0, 2, 10, 30]);
    log.start = log.start.max(Offset(limit.0.saturating_sub(kept)));
    let free = log.start.min(leader.core.shard().stable());
    log.files_start = log.last_end(free, |it| it.batch.end <= free);
    log.flushed = log.entries.len();
    leader.inputs.push_back(Input::Trimmed { start: log.start });
}

/// Saves the leader's snapshot, or a follower's, which comes from a replay.
fn save_snapshot(leader: &Leader, world: &mut World) {
    leader.check_replay(world);
    let (log, end) = (leader.id.log, leader.core.shard().committed());
    let snapshot = match world.random.percent(50) {
        true => ProducerSnapshot::of(leader.core.shard()),
        false => ProducerSnapshot::of_table(&recover(world, log, end), leader.id.generation, end),
    };
    world.logs[log].snapshots.push((end, snapshot.encode()));
}
