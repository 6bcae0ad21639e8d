//! Injects the faults and the upkeep that do not come from the network.

use felix_engine::transactions::Call;
use felix_engine::{Input, ProducerSnapshot};
use felix_model::Offset;

use super::client::Client;
use super::leader::{Leader, recover};
use super::run::Simulation;
use super::world::{CACHE, COORDINATORS, Caller, GROUPS, IDS, LOGS, Request, STREAMS, Step, World};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    /// Another broker takes over, and the leader does not notice for a while.
    Depose,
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
    Flush,
    WritePlain,
    CommitPlain,
    PutPlain,
}

impl Simulation {
    pub(super) fn inject_fault(&mut self) {
        use Fault::*;
        let world = &mut self.world;
        let random = &mut world.random;
        let fault = match random.below(100) {
            0..25 => random.pick([Crash, Depose]),
            25..33 => random.pick([FillDisk, FillDisk, FillDisk, FillAllDisks]),
            33..40 => random.pick([Replace, Replace, Replace, Abort]),
            40..42 => random.pick([CutPower, CutPower, CutPower, DeleteStream]),
            42..65 => random.pick([Retain, Retain, Trim, Snapshot, Snapshot, Flush]),
            _ => random.pick([WritePlain, WritePlain, CommitPlain, PutPlain]),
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
                let (call, intent) = (Call::Abort, None);
                let log = id % COORDINATORS.len();
                world.request(log, Request::Call { id, call, intent }, Caller::None);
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
            Flush => world.logs[stream].flushed = world.logs[stream].entries.len(),
            WritePlain => world.request(stream, Request::Plain, Caller::None),
            PutPlain => world.request(CACHE, Request::Plain, Caller::None),
            CommitPlain => world.request(GROUPS, Request::Plain, Caller::None),
        }
    }

    /// Replaces a log's leader, which goes on for `lingers_ms`. Any prefix of its writes in flight survives.
    fn fail_over(&mut self, log: usize, lingers_ms: u64) {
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

    fn cut_power(&mut self) {
        self.world.count("power cuts");
        (0..LOGS).for_each(|log| self.fail_over(log, 0));
        self.close(|_| true);
        self.world.logs.iter_mut().for_each(|log| log.cut_power());
    }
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
