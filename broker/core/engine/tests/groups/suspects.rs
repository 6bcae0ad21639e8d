//! Jobs that kill their workers.

use std::collections::BTreeSet;

use felix_engine::groups::{GroupReply, GroupRequest, Poll, SeekTo, Verb, limits};
use proptest::prelude::*;

use super::world::{World, holder, name, poll, settle};

#[derive(Clone, Copy, Debug)]
enum Consumer {
    /// Polls without a name.
    Anonymous,
    /// Has a new name after each start.
    Worker,
    /// Keeps its name, and reclaims its jobs.
    Restarting,
    KafkaShare,
}

const CONSUMERS: [Consumer; 4] = [
    Consumer::Anonymous,
    Consumer::Worker,
    Consumer::Restarting,
    Consumer::KafkaShare,
];

impl Consumer {
    fn request(self, start: u64, most: usize) -> GroupRequest {
        let most = u32::try_from(most).unwrap();
        let named = |name: Option<&str>| poll("g", holder(start, name), most);
        let poll = named(Some(&start.to_string()));
        let sequential = false;
        match self {
            Self::Anonymous => GroupRequest::Poll(named(None)),
            Self::Worker => GroupRequest::Claim { poll, sequential },
            Self::Restarting => {
                let poll = Poll {
                    reclaim: true,
                    ..named(Some("w"))
                };
                GroupRequest::Claim { poll, sequential }
            }
            Self::KafkaShare => GroupRequest::Acquire {
                poll,
                start: SeekTo::Earliest,
                policy: None,
            },
        }
    }
}

/// Returns the offsets that a poll gets before it times out.
fn take(world: &mut World, request: GroupRequest) -> Vec<u64> {
    let ticket = world.ask(request);
    world.settle();
    let answer = world.taken(ticket).or_else(|| {
        world.at(world.now + limits::FETCH_MS_MAX);
        world.taken(ticket)
    });
    let Some(GroupReply::Records(deliveries)) = answer else {
        panic!("{answer:?}");
    };
    deliveries.iter().map(|it| it.record.offset.0).collect()
}

fn ack(world: &mut World, offset: u64) {
    world.asked(settle("g", Verb::Ack, &[(offset, 0)]));
}

fn lapse(world: &mut World) {
    world.at(world.now + limits::VISIBILITY_MS);
}

fn world_with(jobs: usize, attempts: u32) -> World {
    let mut options = World::usual().options;
    options.attempts_max = attempts;
    let mut world = World::new(options);
    world.publish(0, &vec![b"x".as_slice(); jobs]);
    world
}

/// Runs a worker that fills its slots, and dies before any job ends if one of them is in `killers`. The broker crashes
/// with every `crash_every`th worker. Returns the dead letters.
fn work(
    world: &mut World,
    consumer: Consumer,
    concurrency: usize,
    killers: &BTreeSet<u64>,
    crash_every: u64,
) -> BTreeSet<u64> {
    let mut start = 1;
    while world.groups.totals().lag > 0 || world.groups.totals().groups == 0 {
        let mut running = take(world, consumer.request(start, concurrency));
        running.extend(take(
            world,
            consumer.request(start, concurrency - running.len()),
        ));
        if !running.is_empty() && running.iter().all(|it| !killers.contains(it)) {
            running.into_iter().for_each(|offset| ack(world, offset));
            continue;
        }
        start += 1;
        if start % crash_every == 0 {
            world.crash(0);
        }
        if running.is_empty() || !matches!(consumer, Consumer::Restarting) {
            lapse(world);
        }
        world.settle();
    }
    let answer = world.asked(GroupRequest::Letters {
        group: name("g"),
        after: None,
        limit: 1_000,
        payloads: false,
    });
    let GroupReply::Letters { letters, .. } = answer else {
        panic!("{answer:?}");
    };
    letters.iter().map(|letter| letter.offset.0).collect()
}

#[test]
fn only_the_job_that_kills_its_worker_becomes_a_dead_letter() {
    for consumer in CONSUMERS {
        let killers = BTreeSet::from([3]);
        let dead = work(&mut world_with(12, 5), consumer, 8, &killers, u64::MAX);
        assert_eq!(dead, killers, "{consumer:?}");
    }
}

#[test]
fn suspects_come_in_ever_smaller_sets() {
    let mut world = world_with(8, 100);
    let sizes = [1, 2, 3, 4, 5, 6].map(|start| {
        let got = take(&mut world, Consumer::Worker.request(start, 8));
        lapse(&mut world);
        got.len()
    });
    assert_eq!(sizes, [8, 8, 4, 2, 1, 1]);
}

#[test]
fn a_job_that_fails_with_an_answer_is_no_suspect() {
    let mut world = world_with(2, 3);
    take(&mut world, Consumer::Worker.request(1, 2));
    lapse(&mut world);
    take(&mut world, Consumer::Worker.request(2, 2));
    world.asked(settle("g", Verb::Nack { delay_ms: 0 }, &[(0, 0), (1, 0)]));
    assert_eq!(take(&mut world, Consumer::Worker.request(2, 2)), [0, 1]);
}

#[test]
fn one_busy_worker_is_drained_for_a_last_attempt_and_the_others_go_on() {
    let mut world = world_with(9, 2);
    let patient = |worker: &str| {
        let poll = Poll {
            visibility_ms: limits::VISIBILITY_MS_MAX,
            ..poll("g", holder(9, Some(worker)), 1)
        };
        let sequential = false;
        GroupRequest::Claim { poll, sequential }
    };
    assert_eq!(take(&mut world, Consumer::Worker.request(1, 1)), [0]);
    assert_eq!(take(&mut world, patient("a")), [1]);
    assert_eq!(take(&mut world, patient("b")), [2]);
    lapse(&mut world);

    assert_eq!(take(&mut world, patient("a")), [0; 0]);
    assert_eq!(take(&mut world, patient("b")), [3]);
    ack(&mut world, 1);
    assert_eq!(take(&mut world, patient("a")), [0]);
    assert_eq!(take(&mut world, patient("a")), [0; 0]);
    assert_eq!(take(&mut world, patient("b")), [4]);
    ack(&mut world, 0);
    assert_eq!(take(&mut world, patient("a")), [5]);
}

#[test]
fn two_polls_of_one_worker_do_not_join_a_last_attempt() {
    let mut world = world_with(3, 2);
    take(&mut world, Consumer::Worker.request(1, 2));
    lapse(&mut world);
    let [first, second] = [(); 2].map(|()| world.ask(Consumer::Worker.request(2, 4)));
    world.settle();
    assert!(matches!(world.taken(first), Some(GroupReply::Records(it)) if it.len() == 1));
    assert!(world.taken(second).is_none());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn no_job_dies_of_another_through_crashes_of_the_broker(
        consumer in proptest::sample::select(&CONSUMERS),
        concurrency in 1..12_usize,
        attempts in 2..7_u32,
        killers in proptest::collection::btree_set(0..20_u64, 0..5),
        crash_every in 1..8_u64,
    ) {
        let dead = work(&mut world_with(20, attempts), consumer, concurrency, &killers, crash_every);
        prop_assert_eq!(dead, killers);
    }
}

#[test]
fn a_worker_with_jobs_of_other_shards_drains_itself_before_a_last_attempt() {
    let mut world = world_with(1, 2);
    assert_eq!(take(&mut world, Consumer::Worker.request(1, 1)), [0]);
    lapse(&mut world);
    let claim = |worker: u64, is_busy| GroupRequest::Claim {
        poll: Poll {
            is_busy,
            ..poll("g", holder(worker, Some(&worker.to_string())), 8)
        },
        sequential: false,
    };
    assert!(matches!(world.asked(claim(2, true)), GroupReply::Drain));
    assert_eq!(take(&mut world, claim(3, true)), [], "one worker is enough");
    let GroupReply::Records(taken) = world.asked(claim(2, false)) else {
        panic!("no records");
    };
    assert!(matches!(&taken[..], [job] if job.is_alone && job.attempts == 2));
}
