//! A group's limits across four shards, under crashes, partitions, and lost, repeated and late messages.

use std::time::Duration;

use felix_engine::groups::{
    GroupReply, GroupRequest, Input, Poll, ShardSettings, ShareMessage, Verb,
};
use felix_model::{GroupSettings, Rate};

use super::jobs::pause;
use super::world::{World, holder, name, poll, settle};

const SHARDS: usize = 4;
const PERIOD_MS: u64 = 10_000;

/// Every job ends within this time, which is shorter than a claim lasts after a restart.
const JOB_MS_MAX: u64 = 10_000;

struct Job {
    shard: usize,
    claim: (u64, u32),
    started: u64,
}

struct Shards {
    worlds: Vec<World>,
    first: usize,
    settings: GroupSettings,
    network: Vec<ShareMessage>,
    running: Vec<Job>,
    starts: Vec<u64>,
    now: u64,
    seed: u64,
    random: u64,
}

fn limits(max_running: Option<u32>, jobs: Option<u32>) -> GroupSettings {
    let (mut settings, per) = (GroupSettings::SHARED, Duration::from_millis(PERIOD_MS));
    (settings.max_running, settings.rate) = (max_running, jobs.map(|jobs| Rate { jobs, per }));
    settings
}

impl Shards {
    fn new(settings: GroupSettings, seed: u64) -> Self {
        Self::grown_from(SHARDS, settings, seed)
    }

    /// The settings are set while the stream has `first` shards, and the others are added afterwards.
    fn grown_from(first: usize, settings: GroupSettings, seed: u64) -> Self {
        let mut shards = Self {
            worlds: (0..first).map(|_| World::usual()).collect(),
            first,
            settings,
            network: Vec::new(),
            running: Vec::new(),
            starts: Vec::new(),
            now: 0,
            seed,
            random: seed,
        };
        shards.configure(settings);
        shards.worlds.resize_with(SHARDS, World::usual);
        shards.mark_added();
        shards
    }

    fn configure(&mut self, group: GroupSettings) {
        self.settings = group;
        let shards = u32::try_from(self.worlds.len()).unwrap();
        for (shard, world) in (0..).zip(&mut self.worlds) {
            let settings = ShardSettings {
                group,
                shard,
                shards,
            };
            let group = name("g");
            world.asked(GroupRequest::SetSettings { group, settings });
        }
    }

    fn mark_added(&mut self) {
        for (shard, world) in (0..).zip(&mut self.worlds).skip(self.first) {
            world.groups.mark_added(shard);
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random = (self.random.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        usize::try_from(self.random >> 33).unwrap() % end
    }

    fn poll(&mut self, shard: usize, most: u32) {
        self.worlds[shard].ask(GroupRequest::Poll(Poll {
            visibility_ms: 3_600_000,
            ..poll("g", holder(1, None), most)
        }));
    }

    fn finish(&mut self, index: usize) {
        let job = self.running.swap_remove(index);
        self.worlds[job.shard].ask(settle("g", Verb::Ack, &[job.claim]));
    }

    /// Collects what the shards have sent, and checks the limits whenever jobs start.
    fn observe(&mut self) {
        let before = self.starts.len();
        for (shard, world) in self.worlds.iter_mut().enumerate() {
            self.network.extend(world.groups.take_share_messages());
            for (_, answer) in world.answers.drain(..) {
                let GroupReply::Records(jobs) = answer else {
                    continue;
                };
                for job in jobs {
                    self.starts.push(self.now);
                    self.running.push(Job {
                        shard,
                        claim: (job.record.offset.0, job.attempts),
                        started: self.now,
                    });
                }
            }
        }
        if self.starts.len() == before {
            return;
        }
        let (seed, running) = (self.seed, self.running.len());
        let most = self.settings.max_running.unwrap_or(u32::MAX);
        assert!(running <= most as usize, "seed {seed}: {running} jobs run");
        let recent = self.starts.iter().filter(|at| *at + PERIOD_MS > self.now);
        let (recent, most) = (recent.count(), self.settings.rate.map(|it| it.jobs));
        let most = most.unwrap_or(u32::MAX) as usize;
        assert!(recent <= most, "seed {seed}: {recent} jobs started");
    }

    fn advance(&mut self, ms: u64) {
        self.worlds.iter_mut().for_each(World::settle);
        self.observe();
        self.now += ms;
        let due = self.now.saturating_sub(JOB_MS_MAX);
        while let Some(index) = self.running.iter().position(|job| job.started < due) {
            self.finish(index);
        }
        self.worlds.iter_mut().for_each(World::settle);
        for world in &mut self.worlds {
            world.at(self.now);
        }
        self.observe();
    }

    fn deliver(&mut self, message: ShareMessage) {
        self.worlds[message.to as usize].turn(Input::Share(message));
    }

    /// Runs without faults, while workers poll the `busy` shards and finish nothing.
    fn run(&mut self, ms: u64, busy: &[usize]) {
        for _ in 0..ms / 100 {
            for &shard in busy {
                self.poll(shard, 100);
            }
            self.advance(100);
            for message in std::mem::take(&mut self.network) {
                self.deliver(message);
            }
        }
    }

    /// Takes one random step. Messages to and from the shard `cut_off` are held up.
    fn step(&mut self, cut_off: usize, busy: usize) {
        let shard = self.below(SHARDS);
        match self.below(100) {
            0..8 => self.worlds[busy].publish(0, &[b"a", b"b", b"c"]),
            8..10 => self.worlds[shard].publish(0, &[b"a"]),
            10..25 => self.poll(shard, 20),
            25..33 if !self.running.is_empty() => {
                let index = self.below(self.running.len());
                self.finish(index);
            }
            33..45 => self.worlds[shard].settle(),
            45..50 => {
                let ms = self.below(500);
                self.advance(ms as u64);
            }
            50 => {
                let beyond = self.below(3);
                self.worlds[shard].crash(beyond);
                self.mark_added();
            }
            51 => self.worlds[shard].compact(),
            52.. if !self.network.is_empty() => {
                let index = self.below(self.network.len());
                let message = self.network[index].clone();
                if [message.from, message.to].contains(&u32::try_from(cut_off).unwrap()) {
                    return;
                }
                let fate = self.below(10);
                if fate != 0 {
                    self.network.swap_remove(index);
                }
                if fate != 1 {
                    self.deliver(message);
                }
            }
            _ => {}
        }
        self.observe();
    }

    fn fill(&mut self, shard: usize) {
        self.worlds[shard].publish(0, &[b"job".as_slice(); 40]);
    }
}

#[test]
fn limits_hold_under_faults_and_one_shard_can_then_use_all_of_them() {
    for (seed, first) in (0..42).zip([SHARDS; 30].into_iter().chain([1, 2].repeat(6))) {
        let choices = [(Some(9), None), (None, Some(9)), (Some(9), Some(14))];
        let (running, rate) = choices[usize::try_from(seed).unwrap() % choices.len()];
        let mut shards = Shards::grown_from(first, limits(running, rate), seed);
        for _ in 0..6 {
            let (cut_off, busy) = (shards.below(2 * SHARDS), shards.below(SHARDS));
            for _ in 0..500 {
                shards.step(cut_off, busy);
            }
        }
        shards.run(25_000, &[]);
        let busy = shards.below(SHARDS);
        shards.fill(busy);
        shards.run(6_000, &[busy]);
        assert_eq!(shards.running.len(), 9, "seed {seed}");
    }
}

#[test]
fn a_lowered_limit_holds_at_once_and_busy_shards_divide_it_evenly() {
    let mut shards = Shards::new(limits(Some(20), None), 0);
    shards.fill(2);
    shards.run(5_000, &[2]);
    assert_eq!(shards.running.len(), 20);
    shards.fill(3);
    shards.configure(limits(Some(6), None));
    while !shards.running.is_empty() {
        shards.finish(0);
    }
    shards.poll(3, 100);
    shards.poll(2, 100);
    shards.run(25_000, &[2, 3]);
    let on = |shard| shards.running.iter().filter(|it| it.shard == shard).count();
    assert_eq!((on(2), on(3)), (3, 3));
}

#[test]
fn an_added_shard_starts_no_job_until_shard_0_has_answered() {
    for (limit, expected) in [(Some(8), 8), (None, 40)] {
        let mut shards = Shards::grown_from(1, limits(limit, None), 0);
        shards.fill(3);
        for _ in 0..10 {
            shards.poll(3, 100);
            shards.advance(100);
            shards.network.clear();
        }
        assert_eq!(shards.running.len(), 0);
        shards.run(3_000, &[3]);
        assert_eq!(shards.running.len(), expected);
    }
}

#[test]
fn a_shard_that_is_added_during_a_pause_starts_no_job_until_the_pause_ends() {
    let mut shards = Shards::grown_from(1, limits(None, None), 0);
    shards.fill(3);
    shards.worlds[0].asked(pause(true));
    shards.configure(limits(Some(100), None));
    shards.run(3_000, &[3]);
    assert_eq!(shards.running.len(), 0);
    for world in &mut shards.worlds {
        world.asked(pause(false));
    }
    shards.run(6_000, &[3]);
    assert_eq!(shards.running.len(), 40);
}

#[test]
fn an_added_shard_serves_a_group_that_shard_0_does_not_have() {
    let mut shards = Shards::grown_from(2, limits(None, None), 0);
    shards.worlds[0] = World::usual();
    shards.fill(2);
    shards.poll(2, 100);
    shards.run(1_000, &[]);
    assert_eq!(shards.running.len(), 40);
}

#[test]
fn a_limit_below_the_shard_count_holds_and_every_busy_shard_gets_its_turn() {
    for settings in [
        limits(Some(1), None),
        limits(None, Some(1)),
        limits(Some(1), Some(2)),
    ] {
        let mut shards = Shards::new(limits(None, None), 0);
        shards.configure(settings);
        (0..SHARDS - 1).for_each(|shard| shards.fill(shard));
        shards.worlds[SHARDS - 1].publish(0, &[b"only job".as_slice()]);
        let mut has_run = [false; SHARDS];
        for _ in 0..240 {
            shards.run(1_000, &[0, 1, 2, 3]);
            for job in &shards.running {
                has_run[job.shard] = true;
            }
        }
        assert_eq!(has_run, [true; SHARDS], "{settings:?}");
    }
}
