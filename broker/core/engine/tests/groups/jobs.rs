//! Operations on jobs: their bounds, their wait for `cluster finalize`, and a model of each job's status.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_engine::groups::{
    Cron, DeadLetterSelection, GroupRefused, GroupReply, GroupRequest, JobAction, JobCounts,
    JobState, JobView, ScheduleId, SeekTo, SettleRefused, Verb, limits,
};
use felix_model::{BatchBuilder, BatchOptions, Offset, Recurrence, TimeMs};
use proptest::prelude::*;

use super::world::{World, holder, name, poll, settle};

const HOUR_MS: u64 = 3_600_000;

pub(crate) fn pause(is_paused: bool) -> GroupRequest {
    let group = name("g");
    GroupRequest::SetPaused { group, is_paused }
}

fn on_job(offset: u64, action: JobAction) -> GroupRequest {
    GroupRequest::Job {
        group: name("g"),
        offset: Offset(offset),
        action,
    }
}

fn fail(reason: &str) -> Verb {
    Verb::Fail {
        delay_ms: Some(HOUR_MS),
        reason: Some(reason.into()),
    }
}

impl World {
    fn with_jobs(count: usize) -> Self {
        let mut world = Self::usual();
        world.publish(0, &vec![b"x".as_slice(); count]);
        world
    }

    fn act(&mut self, offset: u64, action: JobAction) -> JobView {
        let answer = self.asked(on_job(offset, action));
        let GroupReply::Job(job) = answer else {
            panic!("{answer:?}");
        };
        job
    }

    fn status(&mut self, offset: u64) -> JobView {
        self.act(offset, JobAction::Inspect)
    }

    /// Claims jobs in the order of their keys, and returns their offsets.
    fn take(&mut self, most: u32) -> Vec<u64> {
        let poll = poll("g", holder(1, Some("w")), most);
        let answer = self.asked(GroupRequest::Claim {
            poll,
            sequential: false,
        });
        let GroupReply::Records(jobs) = answer else {
            panic!("{answer:?}");
        };
        jobs.iter().map(|job| job.record.offset.0).collect()
    }

    /// Lists the jobs in a state, two at a time.
    fn listed(&mut self, state: JobState) -> Vec<JobView> {
        let mut all: Vec<JobView> = Vec::new();
        loop {
            let after = all.last().map(|job| job.offset);
            let answer = self.asked(GroupRequest::Jobs {
                group: name("g"),
                state,
                after,
                limit: 2,
            });
            let GroupReply::Jobs { jobs, more } = answer else {
                panic!("{answer:?}");
            };
            assert!(jobs.len() == 2 || (jobs.len() < 2 && !more));
            all.extend(jobs);
            if !more {
                return all;
            }
        }
    }

    fn restart_from_checkpoint(&mut self) {
        self.compact();
        self.crash(0);
    }
}

#[test]
fn the_counts_of_a_day_outlast_a_restart_and_a_checkpoint() {
    let counts = |world: &mut World| {
        let answer = world.asked(GroupRequest::Counts { group: name("g") });
        let GroupReply::Counts(periods) = answer else {
            panic!("{answer:?}");
        };
        let row = |(start, it): (TimeMs, JobCounts)| (start.0, it.done, it.retried, it.dead);
        periods.into_iter().map(row).collect::<Vec<_>>()
    };
    let mut world = World::with_jobs(5);
    world.take(5);
    world.asked(settle("g", Verb::Ack, &[(0, 1), (1, 1)]));
    world.asked(settle("g", Verb::Ack, &[(1, 1)]));
    world.asked(settle("g", fail("down"), &[(2, 1)]));
    world.act(2, JobAction::Retry);
    world.act(3, JobAction::Cancel);
    world.now = HOUR_MS;
    world.asked(settle("g", Verb::Bury { reason: None }, &[(4, 1)]));
    let day = [(0, 2, 1, 0), (HOUR_MS, 0, 0, 1)];
    assert_eq!(counts(&mut world), day);
    world.crash(0);
    assert_eq!(counts(&mut world), day);
    world.compact();
    world.crash(0);
    assert_eq!(counts(&mut world), day);
    world.now = 24 * HOUR_MS;
    assert_eq!(counts(&mut world), day[1..]);
}

#[test]
fn only_a_worker_or_a_named_consumer_decides_whether_a_group_is_shared() {
    let is_shared = |world: &mut World| {
        let answer = world.asked(GroupRequest::Settings { group: name("g") });
        let GroupReply::Settings(settings) = answer else {
            panic!("{answer:?}");
        };
        settings.map(|it| it.shared)
    };
    for is_worker in [true, false] {
        let mut world = World::with_jobs(3);
        world.asked(GroupRequest::Poll(poll("g", holder(1, None), 1)));
        world.asked(settle("g", Verb::Ack, &[(0, 1)]));
        world.compact();
        world.crash(0);
        assert_eq!(is_shared(&mut world), None);
        if is_worker {
            world.take(1);
        } else {
            world.asked(GroupRequest::Poll(poll("g", holder(1, Some("c")), 1)));
        }
        assert_eq!(is_shared(&mut world), Some(is_worker));
    }
}

#[test]
fn a_pause_does_not_keep_the_first_worker_from_making_the_group_shared() {
    let mut world = World::with_jobs(2);
    world.asked(pause(true));
    world.act(0, JobAction::Cancel);
    world.restart_from_checkpoint();
    world.asked(pause(false));
    assert_eq!(world.take(9), [1]);
    let settings = world.asked(GroupRequest::Settings { group: name("g") });
    assert!(matches!(settings, GroupReply::Settings(Some(it)) if it.shared));
}

#[test]
fn a_job_that_is_being_read_for_a_poll_is_held_back_by_a_pause_or_a_cancellation() {
    for request in [pause(true), on_job(0, JobAction::Cancel)] {
        let mut world = World::with_jobs(1);
        world.take(1);
        world.asked(settle("g", Verb::Release, &[(0, 1)]));
        let ticket = world.ask(GroupRequest::Poll(poll("g", holder(1, None), 1)));
        world.asked(request);
        assert!(matches!(world.taken(ticket), Some(GroupReply::Records(it)) if it.is_empty()));
    }
}

#[test]
fn a_job_that_is_cancelled_on_its_way_to_the_dead_letters_stays_cancelled() {
    let mut world = World::with_jobs(1);
    world.take(1);
    let ticket = world.ask(settle("g", Verb::Bury { reason: None }, &[(0, 1)]));
    world.act(0, JobAction::Cancel);
    let stale = [Err(SettleRefused::Stale)];
    assert!(matches!(world.taken(ticket), Some(GroupReply::Settled(it)) if it == stale));
    assert_eq!(world.status(0).state, JobState::Cancelled);
}

#[test]
fn a_cancellation_of_a_lost_record_does_not_apply_to_its_successor() {
    let mut world = World::with_jobs(2);
    world.act(1, JobAction::Cancel);
    world.cut = Some(Offset(1));
    world.crash(0);
    assert_eq!(world.status(1).state, JobState::Waiting);
    assert_eq!(world.take(9), [0, 1]);
}

#[test]
fn only_a_backward_seek_delivers_a_cancelled_job() {
    for (to, delivered) in [
        (0, vec![0, 1, 2, 3, 4]),
        (1, vec![1, 2, 4]),
        (2, vec![2, 4]),
    ] {
        for restart in [|_: &mut World| (), World::restart_from_checkpoint] {
            let mut world = World::with_jobs(5);
            world.act(0, JobAction::Cancel);
            world.act(3, JobAction::Cancel);
            world.asked(GroupRequest::Seek {
                group: name("g"),
                to: SeekTo::Offset(Offset(to)),
                if_new: false,
                shares: false,
            });
            restart(&mut world);
            assert_eq!(world.take(9), delivered, "after a seek to {to}");
        }
    }
}

#[test]
fn a_cancelled_job_is_forgotten_at_the_limit_but_never_counts_as_done() {
    let limit = limits::NOTES_MAX as u64;
    let mut world = World::with_jobs(2 * limits::NOTES_MAX + 1);
    for offset in 0..limit {
        world.act(2 * offset, JobAction::Cancel);
    }
    let excess = world.asked(on_job(2 * limit, JobAction::Cancel));
    assert!(matches!(
        excess,
        GroupReply::Refused(GroupRefused::TooManyCancelled { .. })
    ));
    assert_eq!(world.take(1), [1]);
    world.act(2 * limit, JobAction::Cancel);
    world.restart_from_checkpoint();
    assert_eq!(world.status(0).state, JobState::Forgotten);
    assert_eq!(world.status(2).state, JobState::Cancelled);
}

#[test]
fn a_job_whose_receipt_is_dropped_at_the_limit_is_forgotten() {
    let mut world = World::with_jobs(limits::NOTES_MAX + 1);
    for _ in 0..=limits::NOTES_MAX / 1_000 {
        let claims: Vec<_> = world.take(1_000).iter().map(|it| (*it, 1)).collect();
        world.asked(settle("g", Verb::Finish { receipt: 7 }, &claims));
    }
    assert_eq!(world.status(0).state, JobState::Forgotten);
    assert_eq!(world.status(1).receipt, Some(7));
}

#[test]
fn reasons_are_cut_short_once_a_shard_holds_too_many_long_ones() {
    let long = "x".repeat(2 * limits::REASON_BYTES_MAX);
    let count = (limits::LONG_REASONS_BYTES_MAX / limits::REASON_BYTES_MAX) as u64;
    let bury = Verb::Bury {
        reason: Some(long.as_str().into()),
    };
    for (verb, short) in [
        (fail(&long), limits::SHORT_ERROR_BYTES_MAX),
        (bury, limits::SHORT_REASON_BYTES_MAX),
    ] {
        let mut world = World::usual();
        for _ in 0..count + 2 {
            world.publish(0, &[b"x"]);
        }
        while !world.take(1_000).is_empty() {}
        let claims: Vec<_> = (0..count).map(|offset| (offset, 1)).collect();
        world.asked(settle("g", verb.clone(), &claims));
        world.restart_from_checkpoint();
        let stored_bytes = |world: &mut World, offset| {
            world.asked(settle("g", verb.clone(), &[(offset, 1)]));
            world.status(offset).error.unwrap().len()
        };
        assert_eq!(stored_bytes(&mut world, count), short);
        // Two jobs leave, which makes room for one long reason.
        world.asked(settle("g", Verb::Ack, &[(0, 0), (1, 0)]));
        let which = DeadLetterSelection::These(vec![Offset(0), Offset(1)]);
        world.asked(GroupRequest::Discard {
            group: name("g"),
            which,
        });
        assert_eq!(
            stored_bytes(&mut world, count + 1),
            limits::REASON_BYTES_MAX
        );
    }
}

fn one_record() -> bytes::Bytes {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(0, None, Some(b"tick"), &[]).unwrap();
    batch.finish().unwrap().freeze()
}

#[test]
fn running_a_recurring_schedule_now_adds_one_run_and_keeps_the_others() {
    let mut world = World::usual();
    let id = ScheduleId::new(b"r").unwrap();
    world.at(1_000);
    world.asked(GroupRequest::Recur {
        id: id.clone(),
        cron: Arc::new(Cron::new(Recurrence::new("* * * * *")).unwrap()),
        batch: one_record(),
    });
    world.at(1_500);
    world.asked(GroupRequest::RunSchedule { id });
    world.crash(0);
    world.at(59_999);
    world.at(60_000);
    let times: Vec<_> = world.records().map(|it| it.timestamp_ms).collect();
    assert_eq!(times, [1_500, 60_000]);
}

#[test]
fn a_shelved_job_can_be_found_and_run_now() {
    let mut world = World::usual();
    world.groups.set_shelf_size(2);
    let id = |number: u8| ScheduleId::new(&[number]).unwrap();
    let due = TimeMs(HOUR_MS);
    for number in 0..2 {
        world.asked(GroupRequest::Schedule {
            id: id(number),
            due,
            batch: one_record(),
        });
    }
    world.restart_from_checkpoint();
    let found = world.asked(GroupRequest::FindSchedule { id: id(1) });
    assert!(matches!(found, GroupReply::Due(Some(it)) if it == due));
    world.asked(GroupRequest::RunSchedule { id: id(1) });
    assert_eq!(world.records().count(), 1);
    world.at(HOUR_MS);
    assert_eq!(world.records().count(), 2);
}

/// What an observer knows of one job.
#[derive(Clone, Debug)]
struct Expected {
    key: u8,
    state: JobState,
    attempts: u32,
    error: Option<String>,
    receipt: Option<u64>,
    is_delayed: bool,
}

impl Expected {
    fn is_unfinished(&self) -> bool {
        use JobState::{Retrying, Running, Waiting};
        matches!(self.state, Waiting | Running | Retrying)
    }

    fn end(&mut self, state: JobState) {
        self.state = state;
        self.attempts = 0;
        self.error = None;
    }
}

#[derive(Clone, Debug)]
enum Step {
    Publish(u8),
    Claim(u32),
    Ack(u64, Option<u64>),
    Fail(u64),
    Retry(u64),
    Cancel(u64),
    Pause(bool),
    Compact,
    Crash,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let offset = || 0..12_u64;
    let step = prop_oneof![
        4 => (0..4_u8).prop_map(Step::Publish),
        4 => (1..4_u32).prop_map(Step::Claim),
        4 => (offset(), any::<Option<u64>>()).prop_map(|(offset, receipt)| Step::Ack(offset, receipt)),
        6 => offset().prop_map(Step::Fail),
        4 => offset().prop_map(Step::Retry),
        2 => offset().prop_map(Step::Cancel),
        1 => any::<bool>().prop_map(Step::Pause),
        1 => Just(Step::Compact),
        1 => Just(Step::Crash),
    ];
    proptest::collection::vec(step, 1..80)
}

struct Model {
    world: World,
    jobs: BTreeMap<u64, Expected>,
    is_paused: bool,
}

impl Model {
    fn step(&mut self, step: &Step) {
        match *step {
            Step::Publish(key) => {
                let job = Expected {
                    key,
                    state: JobState::Waiting,
                    attempts: 0,
                    error: None,
                    receipt: None,
                    is_delayed: false,
                };
                self.jobs.insert(self.world.tail, job);
                self.world.publish_keyed(&[key]);
            }
            Step::Claim(most) => self.claim(most),
            Step::Ack(offset, receipt) => {
                let verb = receipt.map_or(Verb::Ack, |receipt| Verb::Finish { receipt });
                if let Some(job) = self.answer(offset, verb) {
                    job.end(JobState::Done);
                    job.receipt = receipt;
                }
            }
            Step::Fail(offset) => {
                let error = format!("error {}", self.world.group_log.len());
                if let Some(job) = self.answer(offset, fail(&error)) {
                    let is_last = job.attempts == limits::ATTEMPTS_MAX;
                    job.state = if is_last {
                        JobState::Dead
                    } else {
                        JobState::Retrying
                    };
                    job.error = Some(error);
                    job.is_delayed = true;
                }
            }
            Step::Retry(offset) => {
                self.world.act(offset, JobAction::Retry);
                self.jobs
                    .entry(offset)
                    .and_modify(|job| job.is_delayed = false);
            }
            Step::Cancel(offset) => {
                self.world.act(offset, JobAction::Cancel);
                if let Some(job) = self.jobs.get_mut(&offset).filter(|job| job.is_unfinished()) {
                    job.end(JobState::Cancelled);
                }
            }
            Step::Pause(is_paused) => {
                self.world.asked(pause(is_paused));
                self.is_paused = is_paused;
            }
            Step::Compact => self.world.compact(),
            // In a shared group, a retry that is due looks like a running job after a restart. It stays claimed for
            // the time that a worker has to renew it.
            Step::Crash => {
                self.world.crash(0);
                for job in self.jobs.values_mut() {
                    if job.state == JobState::Retrying && !job.is_delayed {
                        job.state = JobState::Running;
                    }
                }
            }
        }
    }

    /// The jobs that may start: each is due, and is the first unfinished one of its key.
    fn ready(&self) -> Vec<u64> {
        let mut first_of_key = BTreeMap::new();
        for (offset, job) in self.jobs.iter().filter(|(_, job)| job.is_unfinished()) {
            first_of_key.entry(job.key).or_insert(*offset);
        }
        let is_due = |job: &Expected| job.state != JobState::Running && !job.is_delayed;
        let ready = first_of_key.into_values();
        ready
            .filter(|offset| !self.is_paused && is_due(&self.jobs[offset]))
            .collect()
    }

    fn claim(&mut self, most: u32) {
        let ready = self.ready();
        let taken = self.world.take(most);
        assert_eq!(taken.is_empty(), ready.is_empty(), "{ready:?} are ready");
        for offset in taken {
            assert!(ready.contains(&offset), "{offset} is not among {ready:?}");
            let job = self.jobs.get_mut(&offset).unwrap();
            job.state = JobState::Running;
            job.attempts += 1;
        }
    }

    /// Answers for a running or a cancelled job. Returns the job if it was running.
    fn answer(&mut self, offset: u64, verb: Verb) -> Option<&mut Expected> {
        let job = self.jobs.get_mut(&offset)?;
        let is_running = job.state == JobState::Running;
        if is_running || job.state == JobState::Cancelled {
            let answer = self
                .world
                .asked(settle("g", verb, &[(offset, job.attempts)]));
            assert!(matches!(answer, GroupReply::Settled(it) if it[0].is_ok() == is_running));
        }
        is_running.then_some(job)
    }

    fn check(&mut self) {
        let mut all = Vec::new();
        for (&offset, expected) in &self.jobs {
            let job = self.world.status(offset);
            assert_eq!(job.state, expected.state, "{offset}");
            assert_eq!(job.attempts, expected.attempts, "{offset}");
            assert_eq!(job.error.as_deref(), expected.error.as_deref(), "{offset}");
            assert_eq!(job.receipt, expected.receipt, "{offset}");
            all.push(job);
        }
        for state in [JobState::Running, JobState::Retrying] {
            let expected = all.iter().filter(|job| job.state == state).cloned();
            assert_eq!(self.world.listed(state), expected.collect::<Vec<_>>());
        }
    }
}

proptest! {
    #[test]
    fn statuses_listings_and_deliveries_agree_with_a_model(steps in steps()) {
        let mut model = Model {
            world: World::usual(),
            jobs: BTreeMap::new(),
            is_paused: false,
        };
        for step in &steps {
            model.step(step);
            model.check();
        }
    }
}
