//! A queue's jobs on one shard: their owners, waits, listings, adoption and cost.

use bytes::Bytes;
use felix_engine::groups::{
    Acks, Added, AdoptedJob, ControlRefused, DeadLetterSelection, FoundJob, GroupRefused,
    GroupReply, GroupRequest, Input, JobId, JobName, JobPart, JobState, JobWrite, JobWriteAction,
    NewJob, QueueCall, QueueReply, QueueRequest, QueueSettings, RequestId, Verb,
};
use felix_engine::transactions::RejectionKind;
use felix_model::transaction::{Outcome, Step};
use felix_model::{Offset, TimeMs};

use super::world::{BEGIN, World, control, holder, name, poll, settle};

pub(super) const GROUP: &str = "workers";
const KEEP_MS: u64 = 16_000;
const HOUR: u64 = 3_600_000;

#[test]
fn ten_keeps_of_jobs_take_at_most_twice_the_room_of_one_while_old_jobs_wait() {
    let mut world = queue();
    world.add(vec![job("retrying"), delayed("scheduled", HOUR)]);
    let claims = world.claim();
    world.asked(settle(GROUP, failure(HOUR), &claims));
    let mut sizes = Vec::new();
    for keep in 0..10 {
        for second in 0..KEEP_MS / 1_000 {
            let jobs = (0..10).map(|it| job(&format!("{keep}-{second}-{it}")));
            world.add(jobs.collect());
            world.finish_all("result");
            world.at(world.now + 1_000);
        }
        world.reclaim();
        let group_log = world.group_log.iter().map(|(batch, _)| batch.len() as u64);
        let records = world.tail - world.start;
        sizes.push([world.groups.live_bytes(), group_log.sum(), records]);
    }
    for later in &sizes {
        let is_level = later
            .iter()
            .zip(sizes[0])
            .all(|(it, first)| *it <= 2 * first);
        assert!(is_level, "{sizes:?}");
    }

    world.crash(0);
    assert_eq!(world.state("0-0-0"), JobState::Absent);
    assert_eq!(world.state("retrying"), JobState::Retrying);
    assert_eq!(world.state("scheduled"), JobState::Scheduled);
    world.at(HOUR);
    let finished = [world.finish_all("late"), world.finish_all("late")].concat();
    assert_eq!(finished, ["retrying", "scheduled"]);
}

#[test]
fn an_id_lives_as_long_as_its_job_and_then_for_keep() {
    let mut world = queue();
    world.add(vec![job("a")]);
    world.at(48 * HOUR);
    world.reclaim();
    assert_eq!(world.add(vec![job("a")]), [Added::Exists]);
    assert_eq!(world.finish_all("first"), ["a"]);
    world.at(world.now + KEEP_MS - 1);
    assert_eq!(world.add(vec![job("a")]), [Added::Exists]);
    world.at(world.now + KEEP_MS / 8);
    assert_eq!(world.add(vec![job("a")]), [Added::New(Some(Offset(1)))]);
}

#[test]
fn an_id_that_a_commit_in_one_flush_frees_is_taken_only_after_that_flush() {
    let mut world = queue();
    world.add(vec![job("a")]);
    let cancel = vec![write(JobWriteAction::Cancel(named("a")))];
    world.control_all(control(BEGIN, 1, 1), Acks::new(), Vec::new(), cancel);
    let marker = control(Step::Marker(Outcome::Commit), 1, 2);
    world.control_all(marker, Acks::new(), Vec::new(), Vec::new());
    let add = world.ask(add_request(2, 1, vec![job("a")]));
    while world.report() {}
    assert_eq!(world.tail, 1);
    world.settle();
    assert!(world.taken(add).is_some() && world.tail == 2);
}

#[test]
fn nothing_is_forgotten_or_removed_while_forgetting_is_held() {
    let mut world = queue();
    world.add(vec![job("a")]);
    world.finish_all("result");
    world.groups.hold_forgetting(true);
    (1..=3).for_each(|keeps| world.at(keeps * KEEP_MS));
    assert_eq!(world.state("a"), JobState::Done);
    assert_eq!(world.groups.removable_below(), Offset(0));
    world.groups.hold_forgetting(false);
    world.at(4 * KEEP_MS);
    assert_eq!(world.state("a"), JobState::Absent);
    assert_eq!(world.groups.removable_below(), Offset(1));
}

#[test]
fn a_second_group_holds_back_the_removal_of_records() {
    let mut world = queue();
    world.add(vec![job("a"), job("b")]);
    world.asked(GroupRequest::Poll(poll("audit", holder(2, None), 1)));
    world.asked(settle("audit", Verb::Ack, &[(0, 1)]));
    world.finish_all("result");
    (1..=3).for_each(|keeps| world.at(keeps * KEEP_MS));
    assert_eq!(world.groups.removable_below(), Offset(1));
}

#[test]
fn a_publisher_sees_and_cancels_only_its_own_jobs_wherever_their_records_are() {
    let mut world = queue();
    world.add(vec![job("copied")]);
    let claims = world.claim();
    world.asked(settle(GROUP, failure(HOUR), &claims));
    world.add((0..9).map(|it| job(&it.to_string())).collect());
    world.finish_all("result");
    (1..=8).for_each(|halves| world.at(halves * KEEP_MS / 2));
    world.reclaim();
    assert_eq!(world.start, 10);
    world.add(vec![job("waiting"), delayed("scheduled", HOUR)]);

    for id in ["copied", "waiting", "scheduled"] {
        let get = |owner: &str| QueueCall::Get {
            job: named(id),
            only_for: Some(owner.into()),
            wait_ms: 0,
            part: JobPart::Result,
        };
        let cancel = |owner: &str| QueueCall::Cancel {
            job: named(id),
            only_for: Some(owner.into()),
        };
        let refuses = |world: &mut World, call| {
            let reply = world.asked(request(call));
            matches!(reply, GroupReply::Refused(GroupRefused::NotJobOwner))
        };
        assert!(refuses(&mut world, get("bob")) && refuses(&mut world, cancel("bob")));
        assert_ne!(world.found(get("ann")).view.state, JobState::Cancelled);
        assert_eq!(world.found(cancel("ann")).view.state, JobState::Cancelled);
        world.reclaim();
        world.crash(0);
        assert!(refuses(&mut world, get("bob")), "{id}");
        assert_eq!(world.found(get("ann")).view.state, JobState::Cancelled);
    }
}

#[test]
fn the_record_that_finishes_a_job_answers_those_who_wait_for_it() {
    let mut world = queue();
    world.add(vec![delayed("a", 1_000)]);
    let ticket = world.ask(request(get("a", JobPart::Result, 30_000)));
    world.at(1_000);
    let claims = world.claim();
    assert!(world.taken(ticket).is_none());
    let before = world.groups.group_log_end();
    world.asked(settle(GROUP, completion("result".into()), &claims));
    assert_eq!(world.groups.group_log_end(), before.plus(1));
    assert_eq!(
        job_in(world.taken(ticket).unwrap()).value.unwrap(),
        "result"
    );
}

#[test]
fn a_redriven_job_does_not_show_the_progress_of_its_dead_attempt() {
    let mut world = queue();
    world.add(vec![job("a")]);
    let claims = world.claim();
    world.asked(settle(GROUP, Verb::Progress("half".into()), &claims));
    world.asked(settle(GROUP, Verb::Bury { reason: None }, &claims));
    assert_eq!(world.part("a", JobPart::Progress).unwrap(), "half");
    world.asked(GroupRequest::Redrive {
        group: name(GROUP),
        which: DeadLetterSelection::All,
    });
    world.finish_all("result");
    assert_eq!(world.part("a", JobPart::Progress), None);
}

#[test]
fn a_later_add_follows_the_jobs_of_a_transaction() {
    let mut world = queue();
    let writes = ["z", "a"].map(|id| write(addition(job(id))));
    world.control_all(control(BEGIN, 1, 1), Acks::new(), Vec::new(), writes.into());
    world.settle();
    world.control(
        control(Step::Marker(Outcome::Commit), 1, 2),
        GROUP,
        Vec::new(),
    );
    world.add(vec![job("later")]);
    assert_eq!(world.finish_all("result"), ["z", "a", "later"]);
}

#[test]
fn a_request_that_is_older_than_its_senders_last_is_refused() {
    let mut world = queue();
    world.asked(add_request(1, 2, vec![job("a")]));
    world.crash(0);
    let reply = world.asked(add_request(1, 1, vec![job("late")]));
    assert!(matches!(reply, GroupReply::Refused(GroupRefused::StaleAdd)));
    assert_eq!(world.state("late"), JobState::Absent);
}

#[test]
fn a_transaction_that_its_sender_gave_up_adds_nothing_after_a_later_request() {
    let mut world = queue();
    world.asked(add_request(1, 2, vec![job("later")]));
    world.crash(0);
    let begun = begin_as_request(&mut world, 1, "late");
    assert_eq!(begun, Err(RejectionKind::WriteRefused));
    assert_eq!(world.finish_all("result"), ["later"]);
}

#[test]
fn an_add_that_its_sender_gave_up_adds_nothing_after_a_later_transaction() {
    let mut world = queue();
    begin_as_request(&mut world, 2, "later").unwrap();
    commit(&mut world, 2);
    world.crash(0);
    let reply = world.asked(add_request(1, 1, vec![job("late")]));
    assert!(matches!(reply, GroupReply::Refused(GroupRefused::StaleAdd)));
    assert_eq!(world.finish_all("result"), ["later"]);
}

#[test]
fn a_transaction_waits_for_its_senders_earlier_one() {
    let mut world = queue();
    begin_as_request(&mut world, 10, "first").unwrap();
    world.crash(0);
    let begun = begin_as_request(&mut world, 11, "second");
    assert_eq!(begun, Err(RejectionKind::Conflict));
    commit(&mut world, 10);
    begin_as_request(&mut world, 20, "second").unwrap();
    commit(&mut world, 20);
    assert_eq!(world.finish_all("result"), ["first", "second"]);
}

#[test]
fn no_job_overtakes_one_whose_id_points_to_another_shard() {
    let mut world = queue();
    let pointer = write(JobWriteAction::Take {
        id: id("moved"),
        target: Some(2),
        pointed_to: None,
    });
    world.control_all(control(BEGIN, 1, 1), Acks::new(), Vec::new(), vec![pointer]);
    world.settle();
    commit(&mut world, 1);
    let outcomes = world.add(["before", "moved", "after"].map(job).into());
    let added = Added::New(Some(Offset(0)));
    assert_eq!(outcomes, [added, Added::Elsewhere, Added::Elsewhere]);
    assert_eq!(world.finish_all("result"), ["before"]);
}

#[test]
fn each_job_is_listed_in_its_state_only() {
    let mut world = queue();
    world.add(
        ["done", "dead", "retrying", "running", "also done"]
            .map(job)
            .into(),
    );
    let claims = world.claim();
    let verbs = [
        completion("result".into()),
        Verb::Bury { reason: None },
        failure(HOUR),
    ];
    for (verb, claim) in verbs.into_iter().zip(&claims) {
        world.asked(settle(GROUP, verb, &[*claim]));
    }
    world.asked(settle(GROUP, Verb::Ack, &claims[4..]));
    let expiring = NewJob {
        expires: Some(TimeMs(1)),
        ..job("expired")
    };
    world.add(vec![
        job("waiting"),
        job("cancelled"),
        expiring,
        job("also waiting"),
    ]);
    world.found(QueueCall::Cancel {
        job: named("cancelled"),
        only_for: None,
    });
    world.at(1);
    for (state, ids) in [
        (JobState::Waiting, &["waiting", "also waiting"][..]),
        (JobState::Running, &["running"]),
        (JobState::Retrying, &["retrying"]),
        (JobState::Done, &["done", "also done"]),
        (JobState::Dead, &["dead"]),
        (JobState::Cancelled, &["cancelled"]),
        (JobState::Expired, &["expired"]),
    ] {
        let ids: Vec<JobId> = ids.iter().map(|it| id(it)).collect();
        assert_eq!(world.ids_in(state), ids, "{state:?}");
    }
    let counts = world.groups.queue_counts().unwrap();
    let counted = [counts.waiting, counts.running, counts.retrying, counts.dead];
    assert_eq!(
        (counted, counts.first_waiting),
        ([2, 1, 1, 1], Some(Offset(5)))
    );
}

#[test]
fn adopted_jobs_keep_their_ids_states_progress_results_and_time() {
    let mut world = World::usual();
    world.publish(0, &[b"done", b"running", b"waiting"]);
    world.asked(GroupRequest::Poll(poll(GROUP, holder(1, None), 2)));
    world.asked(settle(GROUP, Verb::Finish { receipt: 7 }, &[(0, 1)]));
    world.at(KEEP_MS);
    let adopted = |name, offset: Option<u64>| AdoptedJob {
        id: Some(id(name)),
        offset: offset.map(Offset),
        attempts: 1,
        kept_ms: KEEP_MS / 2,
        ..AdoptedJob::default()
    };
    let mut jobs = vec![
        adopted("done", Some(0)),
        adopted("running", Some(1)),
        adopted("waiting", Some(2)),
        adopted("cancelled", None),
        adopted("elsewhere", None),
    ];
    jobs[0].result = Some(Some("result".into()));
    jobs[1].progress = Some("half".into());
    jobs[4].elsewhere = Some(2);
    world.queue = queue().queue;
    for _ in 0..2 {
        world.asked(request(QueueCall::Adopt(jobs.clone())));
    }
    world.reclaim();
    world.crash(0);

    assert_eq!(world.part("done", JobPart::Result).unwrap(), "result");
    assert_eq!(world.part("running", JobPart::Progress).unwrap(), "half");
    assert_eq!(world.add(vec![job("waiting")]), [Added::Exists]);
    assert_eq!(world.state("cancelled"), JobState::Cancelled);
    assert_eq!(world.add(vec![job("elsewhere")]), [Added::Elsewhere]);
    world.at(KEEP_MS * 7 / 4);
    let states = ["done", "cancelled", "waiting"].map(|id| world.state(id));
    assert_eq!(
        states,
        [JobState::Absent, JobState::Absent, JobState::Waiting]
    );
}

fn queue() -> World {
    let mut world = World::usual();
    world.recovers_from_checkpoint = true;
    world.queue = Some(QueueSettings {
        group: name(GROUP),
        keep_ms: KEEP_MS,
    });
    world
}

impl World {
    fn add(&mut self, jobs: Vec<NewJob>) -> Vec<Added> {
        let number = self.now + self.tail + self.groups.group_log_end().0 + 10;
        let reply = self.asked(add_request(1, number, jobs));
        let GroupReply::Queue(QueueReply::Added(added)) = reply else {
            panic!("{reply:?}");
        };
        added
    }

    fn claim(&mut self) -> Vec<(u64, u32)> {
        self.claim_with_payloads().0
    }

    fn claim_with_payloads(&mut self) -> (Vec<(u64, u32)>, Vec<Bytes>) {
        let reply = self.asked(GroupRequest::Poll(poll(GROUP, holder(1, None), 100)));
        let GroupReply::Records(deliveries) = reply else {
            panic!("{reply:?}");
        };
        let deliveries = deliveries.into_iter();
        deliveries
            .map(|it| ((it.record.offset.0, it.attempts), it.record.value.unwrap()))
            .unzip()
    }

    /// Finishes the jobs that can be claimed, and returns their payloads.
    fn finish_all(&mut self, result: &'static str) -> Vec<Bytes> {
        let (claims, payloads) = self.claim_with_payloads();
        for claim in claims {
            self.asked(settle(GROUP, completion(result.into()), &[claim]));
        }
        payloads
    }

    /// Removes what the groups no longer need from both logs.
    fn reclaim(&mut self) {
        self.turn(Input::Checkpoint);
        self.settle();
        let live = self.groups.keeping();
        self.thin(|at| live.keeps(at));
        self.trim(self.groups.removable_below().0);
    }

    fn found(&mut self, call: QueueCall) -> FoundJob {
        job_in(self.asked(request(call)))
    }

    fn state(&mut self, id: &str) -> JobState {
        self.found(get(id, JobPart::Nothing, 0)).view.state
    }

    fn part(&mut self, id: &str, part: JobPart) -> Option<Bytes> {
        self.found(get(id, part, 0)).value
    }

    /// Reads a listing in pages of one job.
    fn ids_in(&mut self, state: JobState) -> Vec<JobId> {
        let (mut ids, mut after, limit) = (Vec::new(), None, 1);
        loop {
            let reply = self.asked(request(QueueCall::List {
                state,
                after,
                limit,
            }));
            let GroupReply::Queue(QueueReply::Listed { jobs, next }) = reply else {
                panic!("{reply:?}");
            };
            ids.extend(jobs.into_iter().map(|(_, id)| id.unwrap()));
            after = next;
            if after.is_none() {
                return ids;
            }
        }
    }
}

pub(super) fn request(call: QueueCall) -> GroupRequest {
    GroupRequest::Queue(Box::new(QueueRequest {
        group: name(GROUP),
        keep_ms: None,
        call,
    }))
}

pub(super) fn add_request(sender: u64, number: u64, jobs: Vec<NewJob>) -> GroupRequest {
    request(QueueCall::Add {
        sender,
        request: number,
        owner: "ann".into(),
        jobs,
    })
}

pub(super) fn write(action: JobWriteAction) -> JobWrite {
    JobWrite {
        group: name(GROUP),
        keep_ms: None,
        action,
    }
}

pub(super) fn completion(result: Bytes) -> Verb {
    Verb::Complete {
        results: vec![Some(result)],
        keep_ms: None,
    }
}

fn failure(delay_ms: u64) -> Verb {
    Verb::Fail {
        delay_ms: Some(delay_ms),
        reason: None,
    }
}

fn addition(job: NewJob) -> JobWriteAction {
    JobWriteAction::Add {
        job,
        owner: "ann".into(),
        pointed_to: None,
        request: None,
    }
}

/// Begins a transaction that adds a job as a request of sender 1.
fn begin_as_request(world: &mut World, number: u64, id: &str) -> Result<(), RejectionKind> {
    let add = JobWriteAction::Add {
        job: job(id),
        owner: "ann".into(),
        pointed_to: None,
        request: Some(RequestId { sender: 1, number }),
    };
    let begin = control(BEGIN, number, number);
    let ticket = world.control_all(begin, Acks::new(), Vec::new(), vec![write(add)]);
    world.settle();
    let reply = world.taken(ticket).unwrap();
    if let GroupReply::Control(Err(ControlRefused::Rejected(why))) = reply {
        return Err(why.kind);
    }
    assert!(matches!(reply, GroupReply::Control(Ok(()))), "{reply:?}");
    Ok(())
}

fn commit(world: &mut World, number: u64) {
    let marker = control(Step::Marker(Outcome::Commit), number, number + 1);
    world.control(marker, GROUP, Vec::new());
    world.settle();
}

fn get(id: &str, part: JobPart, wait_ms: u64) -> QueueCall {
    QueueCall::Get {
        job: named(id),
        only_for: None,
        wait_ms,
        part,
    }
}

fn job_in(reply: GroupReply) -> FoundJob {
    let GroupReply::Queue(QueueReply::Job(job)) = reply else {
        panic!("{reply:?}");
    };
    job
}

fn id(text: &str) -> JobId {
    JobId::new(text.as_bytes()).unwrap()
}

fn named(text: &str) -> JobName {
    JobName::Id(id(text))
}

/// A job whose payload is its id.
fn job(text: &str) -> NewJob {
    NewJob {
        id: Some(id(text)),
        due: None,
        expires: None,
        key: None,
        headers: Vec::new(),
        value: text.to_owned().into(),
    }
}

fn delayed(text: &str, due: u64) -> NewJob {
    NewJob {
        due: Some(TimeMs(due)),
        ..job(text)
    }
}
