use felix_wire::error::Failure;

use super::*;

const ID: u64 = 7;
const NEW_ID: u64 = 8;

pub(super) fn lost() -> NotPublished {
    NotPublished::Lost(Lost::because(true, "lost"))
}

pub(super) fn gap(expected: u64) -> NotPublished {
    NotPublished::OutOfPlace(RefusedReason::SequenceGap { expected }, "gap".to_owned())
}

pub(super) fn forgotten() -> NotPublished {
    NotPublished::OutOfPlace(RefusedReason::UnknownProducer, "unknown".to_owned())
}

pub(super) fn refused(code: Code) -> NotPublished {
    NotPublished::Refused(Failure::new(code, "no").with_retry_after_ms(40))
}

/// A lane with the batches `a`, `b` and `c` in flight.
fn filled(batches: Batches) -> Lane<char> {
    let mut lane = Lane::new(batches, ID);
    for (sequence, item) in (0..).zip("abc".chars()) {
        assert_eq!(lane.accept(item), Ok(Some(Producer { id: ID, sequence })));
    }
    lane
}

fn fail_all(lane: &mut Lane<char>, failures: [NotPublished; 3]) {
    for (sequence, why) in (0..).zip(failures) {
        assert_eq!(lane.need(), Need::Nothing);
        lane.failed(sequence, why);
    }
}

fn settle(lane: &mut Lane<char>) -> Settled<char> {
    assert_eq!(lane.need(), Need::Settle);
    lane.settle(|_| false, || NEW_ID)
}

fn codes(failed: &[(char, PublishFailed)]) -> Vec<(char, &str)> {
    failed.iter().map(|(it, why)| (*it, why.code())).collect()
}

fn resent(lane: &mut Lane<char>) -> Vec<(char, u64, u64)> {
    let mut all = Vec::new();
    while let Need::Resend(&item) = lane.need() {
        let Producer { id, sequence } = lane.resending().unwrap();
        all.push((item, id, sequence));
    }
    all
}

#[test]
fn after_a_loss_everything_unacknowledged_is_sent_again_in_order() {
    for batches in [Batches::Dependent, Batches::Independent] {
        let mut lane = filled(batches);
        lane.failed(0, lost());
        assert_eq!(lane.accept('d'), Ok(None));
        assert_eq!(lane.acknowledged(1), Some('b'));
        lane.failed(2, lost());
        assert_eq!(settle(&mut lane).pause, Some(Pause::default()));
        let expected = [('a', ID, 0), ('c', ID, 2), ('d', ID, 3)];
        assert_eq!(resent(&mut lane), expected);
        assert_eq!(lane.accept('e').unwrap().unwrap().sequence, 4);
    }
}

#[test]
fn a_failure_while_resending_starts_over() {
    let mut lane = filled(Batches::Dependent);
    fail_all(&mut lane, [lost(), lost(), lost()]);
    settle(&mut lane);
    assert_eq!(lane.need(), Need::Resend(&'a'));
    lane.resending();
    assert_eq!(lane.need(), Need::Resend(&'b'));
    lane.failed(0, lost());
    assert_eq!(lane.resending(), None);
    settle(&mut lane);
    assert_eq!(resent(&mut lane).len(), 3);
}

#[test]
fn a_batch_that_overtook_an_earlier_one_is_resent() {
    let mut lane = filled(Batches::Dependent);
    lane.failed(1, gap(0));
    lane.acknowledged(0);
    lane.failed(2, lost());
    assert!(settle(&mut lane).failed.is_empty());
    assert_eq!(resent(&mut lane), [('b', ID, 1), ('c', ID, 2)]);
}

#[test]
fn a_redirect_names_where_to_resend() {
    let mut lane = filled(Batches::Dependent);
    let leader = Some("10.0.0.1:1".to_owned());
    let reason = RefusedReason::NotLeader {
        node_id: "b".to_owned(),
        addr: leader.clone(),
    };
    let redirect = NotPublished::OutOfPlace(reason, String::new());
    fail_all(&mut lane, [redirect, lost(), lost()]);
    assert_eq!(settle(&mut lane).pause.unwrap().leader, leader);
}

#[test]
fn dependent_batches_wait_out_a_quota() {
    let mut lane = filled(Batches::Dependent);
    fail_all(&mut lane, [refused(Code::Overloaded), gap(0), gap(0)]);
    let pause = settle(&mut lane).pause.unwrap();
    assert_eq!(pause.at_least, Duration::from_millis(40));
    assert_eq!(resent(&mut lane).len(), 3);
}

#[test]
fn a_fatal_refusal_fails_its_batch_and_ends_the_dependent_ones() {
    let mut lane = filled(Batches::Dependent);
    lane.failed(1, refused(Code::Forbidden));
    lane.failed(2, gap(1));
    assert_eq!(lane.acknowledged(0), Some('a'));
    let expected = [('b', "forbidden"), ('c', "producer_ended")];
    assert_eq!(codes(&settle(&mut lane).failed), expected);
    assert_eq!(lane.accept('d').unwrap_err().code(), "producer_ended");
}

#[test]
fn the_loss_of_an_acknowledged_batch_ends_only_dependent_batches() {
    let lose = |batches| {
        let mut lane = filled(batches);
        lane.acknowledged(0);
        lane.failed(1, gap(0));
        lane.failed(2, gap(0));
        (settle(&mut lane).failed, resent(&mut lane))
    };
    let (failed, _) = lose(Batches::Dependent);
    let ended = [('b', "producer_ended"), ('c', "producer_ended")];
    assert_eq!(codes(&failed), ended);
    let again = vec![('b', NEW_ID, 0), ('c', NEW_ID, 1)];
    assert_eq!(lose(Batches::Independent), (vec![], again));
}

#[test]
fn a_refused_independent_batch_fails_at_once_and_the_next_takes_its_number() {
    let mut lane = filled(Batches::Independent);
    let refusals = [refused(Code::Overloaded), refused(Code::NotFound), gap(0)];
    fail_all(&mut lane, refusals);
    let Settled { failed, pause } = settle(&mut lane);
    assert_eq!(codes(&failed), [('a', "overloaded"), ('b', "not_found")]);
    assert_eq!(pause, None);
    assert_eq!(resent(&mut lane), [('c', ID, 0)]);
}

#[test]
fn a_refusal_does_not_hide_an_earlier_unknown_outcome() {
    for refusal in [refused(Code::Forbidden), forgotten()] {
        let mut lane = filled(Batches::Independent);
        let unsent = NotPublished::Lost(Lost::because(false, "lost"));
        fail_all(&mut lane, [lost(), lost(), unsent]);
        settle(&mut lane);
        resent(&mut lane);
        fail_all(&mut lane, [refusal, gap(0), gap(0)]);
        let failed = settle(&mut lane).failed;
        let retries: Vec<_> = failed.iter().map(|(it, why)| (*it, why.retry())).collect();
        let unknown = Retry::OutcomeUnknown;
        assert_eq!(retries, [('a', unknown), ('b', unknown)]);
        assert_eq!(resent(&mut lane), [('c', NEW_ID, 0)]);
    }
}

#[test]
fn only_overdue_independent_batches_stop_waiting_for_their_shard() {
    let mut lane = filled(Batches::Independent);
    fail_all(&mut lane, [(); 3].map(|()| refused(Code::ShardUnavailable)));
    let Settled { failed, pause } = lane.settle(|item| *item == 'a', || NEW_ID);
    assert_eq!(codes(&failed), [('a', "shard_unavailable")]);
    assert!(pause.is_some());
    assert_eq!(resent(&mut lane), [('b', ID, 0), ('c', ID, 1)]);
}

#[test]
fn an_overdue_batch_that_may_still_arrive_is_resent_before_later_ones() {
    let mut lane = filled(Batches::Independent);
    fail_all(&mut lane, [lost(), gap(0), gap(0)]);
    let is_overdue = |item: &char| *item != 'c';
    assert!(lane.settle(is_overdue, || NEW_ID).failed.is_empty());
    let mut abandoned = Vec::new();
    let failed = lane.expire(is_overdue, |item, why| abandoned.push((*item, why.retry())));
    assert_eq!(abandoned, [('a', Retry::OutcomeUnknown)]);
    let failed: Vec<_> = failed.iter().map(|(it, why)| (*it, why.retry())).collect();
    assert_eq!(failed, [('b', Retry::Retry)]);
    assert_eq!(resent(&mut lane), [('a', ID, 0), ('c', ID, 1)]);
}

#[test]
fn giving_up_ends_only_a_lane_of_dependent_batches() {
    let give_up = |batches| {
        let mut lane = filled(batches);
        fail_all(&mut lane, [lost(), gap(0), gap(0)]);
        let why = "no broker".to_owned();
        let failed = lane.give_up(&CallFailed::NotSent { why }, NEW_ID);
        let is_unknown = |(_, why): &(_, PublishFailed)| why.retry() == Retry::OutcomeUnknown;
        let unknown = failed.iter().filter(|it| is_unknown(it)).count();
        (failed.len(), unknown, lane.has_ended())
    };
    assert_eq!(give_up(Batches::Dependent), (3, 3, true));
    assert_eq!(give_up(Batches::Independent), (3, 1, false));
}
