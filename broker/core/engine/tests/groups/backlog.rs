//! Jobs that wait behind busy keys.

use std::collections::{BTreeMap, BTreeSet};

use felix_engine::groups::{
    Description, GroupRefused, GroupReply, GroupRequest, JobAction, JobState, Poll, SeekTo, Verb,
    limits,
};
use felix_model::Offset;
use proptest::prelude::*;

use super::world::{World, holder, name, poll, settle};

fn claim_request(most: u32, sequential: bool) -> GroupRequest {
    let poll = Poll {
        visibility_ms: limits::VISIBILITY_MS_MAX,
        ..poll("g", holder(1, Some("w")), most)
    };
    GroupRequest::Claim { poll, sequential }
}

fn offsets(answer: GroupReply) -> Vec<u64> {
    let GroupReply::Records(deliveries) = answer else {
        panic!("{answer:?}");
    };
    deliveries.iter().map(|it| it.record.offset.0).collect()
}

fn claim(world: &mut World, most: u32) -> Vec<u64> {
    offsets(world.asked(claim_request(most, false)))
}

fn describe(world: &mut World) -> Description {
    let answer = world.asked(GroupRequest::Describe { group: name("g") });
    let GroupReply::Description(description) = answer else {
        panic!("{answer:?}");
    };
    description
}

fn act(world: &mut World, offset: u64, action: JobAction) -> JobState {
    let (group, offset) = (name("g"), Offset(offset));
    let answer = world.asked(GroupRequest::Job {
        group,
        offset,
        action,
    });
    let GroupReply::Job(job) = answer else {
        panic!("{answer:?}");
    };
    job.state
}

fn world_with(blocked_max: usize, keys: &str) -> World {
    let mut options = World::usual().options;
    options.blocked_max = blocked_max;
    options.attempts_max = u32::MAX;
    let mut world = World::new(options);
    keys.as_bytes()
        .chunks(1)
        .for_each(|key| world.publish_keyed(key));
    world
}

#[test]
fn other_keys_run_behind_a_million_jobs_of_one_key() {
    let mut world = World::usual();
    for _ in 0..1_000 {
        world.publish_keys([b"busy".as_slice(); 1_000]);
    }
    let others: Vec<String> = (0..1_000).map(|key| key.to_string()).collect();
    world.publish_keys(others.iter().map(String::as_bytes));

    assert_eq!(claim(&mut world, 1_000), [0]);
    assert_eq!(
        claim(&mut world, 1_000),
        Vec::from_iter(1_000_000..1_001_000)
    );

    world.compact();
    let stored: usize = world.group_log.iter().map(|(batch, _)| batch.len()).sum();
    assert!(stored < 500_000, "the checkpoint has {stored} bytes");
    world.crash(0);
    assert_eq!(describe(&mut world).lag, 1_001_000);
    assert_eq!(
        act(&mut world, 999_999, JobAction::Inspect),
        JobState::Waiting
    );
}

#[test]
fn a_group_keeps_no_backlog_until_every_broker_can_read_one() {
    let mut world = world_with(1, "aaab");
    world.allows_backlogs = false;
    assert_eq!(claim(&mut world, 9), [0]);
    assert_eq!(claim(&mut world, 9), [0; 0]);
    world.allows_backlogs = true;
    assert_eq!(claim(&mut world, 9), [3]);
}

#[test]
fn a_seek_counts_the_backlog_among_the_jobs_that_it_drops() {
    let mut world = world_with(0, "aaa");
    claim(&mut world, 9);
    claim(&mut world, 9);
    let (group, to) = (name("g"), SeekTo::Latest);
    let answer = world.asked(GroupRequest::PlanSeek { group, to });
    assert!(
        matches!(&answer, GroupReply::SeekPlan(plan) if plan.dropped == 3),
        "{answer:?}"
    );
}

#[test]
fn an_unreadable_backlog_is_reported_and_not_skipped() {
    let mut world = world_with(0, "aaa");
    claim(&mut world, 9);
    claim(&mut world, 9);
    world.asked(settle("g", Verb::Ack, &[(0, 0)]));
    world.reads_fail = true;
    let answer = world.asked(claim_request(9, false));
    let offset = Offset(1);
    assert!(
        matches!(answer, GroupReply::Refused(why) if why == GroupRefused::Unreadable { offset }),
        "{answer:?}"
    );
    world.reads_fail = false;
    assert_eq!(claim(&mut world, 9), [1]);
}

#[test]
fn records_that_take_the_offsets_of_a_lost_backlog_are_delivered() {
    let mut world = world_with(0, "aaaa");
    claim(&mut world, 9);
    claim(&mut world, 9);
    world.stream.retain(|base, _| *base < 2);
    world.tail = 2;
    world.crash(0);
    world.publish_keyed(b"b");
    world.publish_keyed(b"a");
    assert_eq!(claim(&mut world, 9), [2]);
    world.asked(settle("g", Verb::Ack, &[(0, 0), (2, 0)]));
    for expected in [1, 3] {
        assert_eq!(claim(&mut world, 9), [expected]);
        world.asked(settle("g", Verb::Ack, &[(expected, 0)]));
    }
    assert_eq!(describe(&mut world).lag, 0);
}

#[derive(Clone, Debug)]
enum Step {
    Publish(Vec<u8>),
    /// Leaves the claim's reads unanswered, so that the next step meets them.
    Claim {
        most: u32,
        sequential: bool,
    },
    Ack(usize),
    Nack(usize),
    Cancel(usize),
    Trim(usize),
    Seek(usize),
    Compact,
    Crash,
    ClaimAll,
}

fn step() -> impl Strategy<Value = Step> {
    let keys = proptest::collection::vec(prop_oneof![Just(0), 0..5_u8], 1..8);
    prop_oneof![
        6 => keys.prop_map(Step::Publish),
        8 => (1..6_u32, any::<bool>()).prop_map(|(most, sequential)| Step::Claim { most, sequential }),
        10 => any::<usize>().prop_map(Step::Ack),
        1 => any::<usize>().prop_map(Step::Nack),
        3 => any::<usize>().prop_map(Step::Cancel),
        1 => (0..3_usize).prop_map(Step::Trim),
        1 => (0..9_usize).prop_map(Step::Seek),
        1 => Just(Step::Compact),
        2 => Just(Step::Crash),
        3 => Just(Step::ClaimAll),
    ]
}

/// A group beside a model that lists every unfinished job.
struct Run {
    world: World,
    /// The key of each unfinished job.
    unfinished: BTreeMap<u64, u8>,
    running: BTreeSet<u64>,
}

impl Run {
    fn step(&mut self, step: &Step) {
        let pick =
            |offsets: Vec<u64>, at: usize| offsets.get(at.checked_rem(offsets.len())?).copied();
        let running = |at| pick(self.running.iter().copied().collect(), at);
        match *step {
            Step::Publish(ref keys) => {
                self.unfinished
                    .extend((self.world.tail..).zip(keys.iter().copied()));
                self.world.publish_keys(keys.chunks(1));
            }
            Step::Claim { most, sequential } => {
                self.settle();
                self.world.ask(claim_request(most, sequential));
                return;
            }
            Step::Ack(at) => {
                if let Some(offset) = running(at) {
                    self.ack(self.head_of(offset));
                }
            }
            Step::Nack(at) => {
                if let Some(offset) = running(at) {
                    self.running.remove(&offset);
                    self.world
                        .ask(settle("g", Verb::Nack { delay_ms: 0 }, &[(offset, 0)]));
                }
            }
            Step::Cancel(at) => {
                if let Some(offset) = pick(self.unfinished.keys().copied().collect(), at) {
                    self.cancel(offset);
                }
            }
            Step::Trim(at) => self.trim(at),
            Step::Seek(at) => self.seek(at),
            Step::Compact => self.world.compact(),
            Step::Crash => {
                self.settle();
                self.world.crash(0);
                // After a restart, every record that has had an attempt counts as claimed.
                let items: Vec<(u64, u32)> = self.unfinished.keys().map(|it| (*it, 0)).collect();
                self.world.ask(settle("g", Verb::Release, &items));
                self.running.clear();
            }
            Step::ClaimAll => self.claim_all(),
        }
        self.settle();
        let description = describe(&mut self.world);
        assert_eq!(description.lag, self.unfinished.len() as u64);
        if let Some((committed, first)) = description.committed.zip(self.unfinished.keys().next()) {
            assert!(
                committed.0 <= *first,
                "{first} is unfinished, but the group is at {committed}"
            );
        }
    }

    /// The first running job with the same key.
    fn head_of(&self, offset: u64) -> u64 {
        let same = |it: &&u64| self.unfinished[it] == self.unfinished[&offset];
        *self.running.iter().find(same).unwrap()
    }

    fn ack(&mut self, offset: u64) {
        self.world.ask(settle("g", Verb::Ack, &[(offset, 0)]));
        self.running.remove(&offset);
        self.unfinished.remove(&offset);
    }

    fn cancel(&mut self, offset: u64) {
        assert_eq!(
            act(&mut self.world, offset, JobAction::Cancel),
            JobState::Cancelled
        );
        // A claim that was answered just before may have had it.
        for (_, answer) in &mut self.world.answers {
            if let GroupReply::Records(deliveries) = answer {
                deliveries.retain(|it| it.record.offset.0 != offset);
            }
        }
        self.running.remove(&offset);
        self.unfinished.remove(&offset);
    }

    fn trim(&mut self, at: usize) {
        self.settle();
        if let Some(&start) = self.world.stream.keys().nth(at) {
            for offset in Vec::from_iter(self.running.range(..start).copied()) {
                self.ack(offset);
            }
            self.settle();
            self.world.trim(start);
            self.unfinished = self.unfinished.split_off(&start);
            // The group learns of the new start when it next serves.
            self.world.ask(claim_request(1, false));
        }
    }

    /// Moves the group to the stream's start, or to its end.
    fn seek(&mut self, at: usize) {
        self.settle();
        let has_moved = describe(&mut self.world).committed > Some(Offset(self.world.start));
        let to = match at {
            0 => SeekTo::Latest,
            1 | 2 if has_moved => SeekTo::Earliest,
            _ => return,
        };
        self.world.asked(GroupRequest::Seek {
            group: name("g"),
            to,
            if_new: false,
            shares: true,
        });
        self.running.clear();
        let records = self.world.records().filter(|_| at > 0);
        self.unfinished = records
            .map(|it| (it.offset.0, it.key.unwrap()[0]))
            .collect();
    }

    /// Checks that the first job of every key can run.
    fn claim_all(&mut self) {
        self.settle();
        loop {
            self.world.ask(claim_request(100, false));
            if self.settle() == 0 {
                break;
            }
        }
        let mut keys = BTreeSet::new();
        for (offset, _) in self.unfinished.iter().filter(|(_, key)| keys.insert(**key)) {
            assert!(self.running.contains(offset), "{offset} could run");
        }
    }

    /// Checks the order of the deliveries, and returns their number.
    fn settle(&mut self) -> usize {
        self.world.settle();
        let answers = std::mem::take(&mut self.world.answers).into_iter();
        let claims = answers.filter(|(_, answer)| matches!(answer, GroupReply::Records(_)));
        let delivered: Vec<u64> = claims.flat_map(|(_, answer)| offsets(answer)).collect();
        for offset in &delivered {
            let key = self
                .unfinished
                .get(offset)
                .expect("a finished job was delivered");
            let mut earlier = self.unfinished.range(..offset).filter(|(_, it)| *it == key);
            assert!(
                earlier.all(|(it, _)| delivered.contains(it)),
                "{offset} overtook a job"
            );
            assert!(self.running.insert(*offset), "{offset} runs twice");
        }
        delivered.len()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn each_key_runs_in_order_and_waits_for_no_other(
        blocked_max in 0..4_usize,
        steps in proptest::collection::vec(step(), 1..80),
    ) {
        let world = world_with(blocked_max, "");
        let mut run = Run { world, unfinished: BTreeMap::new(), running: BTreeSet::new() };
        for step in &steps {
            run.step(step);
        }
        while !run.unfinished.is_empty() {
            run.step(&Step::ClaimAll);
            run.step(&Step::Ack(0));
        }
    }
}
