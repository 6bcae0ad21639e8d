//! Runs a lane against a model of a shard, which refuses batches and forgets producers. The network loses answers, and
//! delivers lost attempts late.

use std::collections::{BTreeMap, VecDeque};

use felix_wire::error::Code;
use felix_wire::publish::Producer;
use proptest::prelude::*;

use super::tests::{forgotten, gap, lost, refused};
use super::{Batches, Lane, Need, NotPublished};
use crate::error::Retry;

#[derive(Clone, Copy, Debug)]
enum Event {
    Publish,
    Answer,
    Refuse(Code),
    /// The shard gets the attempt, but its answer is lost.
    LoseAnswer,
    /// The client gives up on the attempt, which is still on its way.
    Delay,
    /// The oldest delayed attempt reaches the shard.
    ArriveLate,
    Forget,
    Recover {
        is_overdue: bool,
    },
}

#[derive(Default)]
struct World {
    /// Each producer's batches, by sequence number.
    producers: BTreeMap<u64, Vec<u32>>,
    log: Vec<u32>,
    sent: VecDeque<(Producer, u32)>,
    delayed: VecDeque<(Producer, u32)>,
    /// The reported outcome of each publish: stored, not stored, or unknown.
    told: BTreeMap<u32, Option<bool>>,
    published: u32,
    last_id: u64,
}

impl World {
    fn store(&mut self, number: Producer, item: u32) -> Result<(), NotPublished> {
        let sequence = usize::try_from(number.sequence).unwrap();
        if sequence > 0 && !self.producers.contains_key(&number.id) {
            return Err(forgotten());
        }
        let known = self.producers.entry(number.id).or_default();
        if let Some(earlier) = known.get(sequence) {
            assert_eq!(*earlier, item, "two batches had the same number");
        } else if sequence == known.len() {
            known.push(item);
            self.log.push(item);
        } else {
            return Err(gap(known.len() as u64));
        }
        Ok(())
    }

    fn step(&mut self, lane: &mut Lane<u32>, event: Event) {
        match event {
            Event::Publish => {
                self.published += 1;
                match lane.accept(self.published) {
                    Ok(number) => self.sent.extend(number.map(|it| (it, self.published))),
                    Err(_) => drop(self.told.insert(self.published, Some(false))),
                }
            }
            Event::ArriveLate => {
                if let Some((number, item)) = self.delayed.pop_front() {
                    drop(self.store(number, item));
                }
            }
            // A shard takes any batch 0 of an unknown producer. So it must not forget one that may still arrive.
            Event::Forget => {
                let is_repeatable = lane.first.sequence == 0
                    || self.delayed.iter().any(|(number, _)| number.sequence == 0);
                self.producers.retain(|_, _| is_repeatable);
            }
            Event::Recover { is_overdue } => self.recover(lane, is_overdue),
            Event::Answer | Event::Refuse(_) | Event::LoseAnswer | Event::Delay => {
                self.answer(lane, event);
            }
        }
    }

    fn answer(&mut self, lane: &mut Lane<u32>, event: Event) {
        let Some((number, item)) = self.sent.pop_front() else {
            return;
        };
        let outcome = if let Event::Refuse(code) = event {
            Err(refused(code))
        } else if let Event::Delay = event {
            self.delayed.push_back((number, item));
            Err(lost())
        } else {
            let outcome = self.store(number, item);
            matches!(event, Event::Answer)
                .then_some(outcome)
                .unwrap_or_else(|| Err(lost()))
        };
        match outcome {
            Ok(()) => {
                assert_eq!(lane.acknowledged(number.sequence), Some(item));
                assert_eq!(self.told.insert(item, Some(true)), None);
            }
            Err(why) => lane.failed(number.sequence, why),
        }
    }

    fn recover(&mut self, lane: &mut Lane<u32>, is_overdue: bool) {
        match lane.need() {
            Need::Nothing => {}
            Need::Resend(&item) => self.sent.push_back((lane.resending().unwrap(), item)),
            Need::Settle => {
                let new_id = || {
                    self.last_id += 1;
                    self.last_id
                };
                for (item, why) in lane.settle(|_| is_overdue, new_id).failed {
                    let is_known = why.retry() != Retry::OutcomeUnknown;
                    assert_eq!(self.told.insert(item, is_known.then_some(false)), None);
                }
            }
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    let codes = [Code::Overloaded, Code::ShardUnavailable, Code::Forbidden];
    prop_oneof![
        6 => Just(Event::Publish),
        8 => Just(Event::Answer),
        2 => prop::sample::select(codes.to_vec()).prop_map(Event::Refuse),
        2 => Just(Event::LoseAnswer),
        2 => Just(Event::Delay),
        1 => Just(Event::ArriveLate),
        1 => Just(Event::Forget),
        10 => prop::bool::weighted(0.1).prop_map(|is_overdue| Event::Recover { is_overdue }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_batch_is_stored_twice_and_each_is_told_the_truth(
        events in prop::collection::vec(event(), 0..120),
        batches in prop::sample::select(vec![Batches::Dependent, Batches::Independent]),
    ) {
        let mut world = World::default();
        let mut lane = Lane::new(batches, 0);
        for event in events {
            world.step(&mut lane, event);
        }
        for _ in 0..4 * world.published + 4 {
            world.step(&mut lane, Event::Recover { is_overdue: false });
            world.step(&mut lane, Event::Answer);
        }
        while !world.delayed.is_empty() {
            world.step(&mut lane, Event::ArriveLate);
        }
        for item in 1..=world.published {
            let copies = world.log.iter().filter(|it| **it == item).count();
            let allowed = world.told[&item].map_or(0..=1, |it| usize::from(it)..=usize::from(it));
            prop_assert!(allowed.contains(&copies), "batch {} has {} copies", item, copies);
        }
        let acknowledged = world.log.iter().filter(|it| world.told[it].is_some());
        prop_assert!(acknowledged.is_sorted());
    }
}
