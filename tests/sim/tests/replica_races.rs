//! Races that random seeds rarely reach, played against one replica message by message.

use felix_engine::replica::{
    Assignment, Body, Cause, Chunk, Downstream, Effect, Event, Extent, Fault, Forgotten, History,
    Input, Limits, Loss, MemberId, Message, Offer, OpenedLog, Promise, Replica, Upstream,
};
use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, TimeMs};

const GENERATION: Generation = Generation(2);
const RUN: u64 = 7;
const END: Offset = Offset(10);

#[test]
fn an_offset_skip_interrupted_by_a_crash_is_completed_once() {
    const BILLION: u64 = 1_000_000_000;
    // The third loss was accepted in generation 5.
    for (history, end, expected) in [
        (&[(1, 0), (5, 10)][..], 10, 10 + 4 * BILLION),
        (&[(1, 0), (5, 10)], 10 + BILLION, 10 + 4 * BILLION),
        (&[(5, 0), (6, BILLION)], 3 * BILLION, 4 * BILLION),
        (&[(1, 0), (5, 10)], 10 + 4 * BILLION, 11 + 4 * BILLION),
        // The history no longer reaches back to the loss.
        (&[(6, 5 * BILLION)], 5 * BILLION + 9, 5 * BILLION + 10),
    ] {
        let me = MemberId(1);
        let assignment = Assignment {
            generation: Generation(7),
            leader: me,
            replicas: vec![me],
            joining: Vec::new(),
            loss: Some(Loss {
                generation: Generation(5),
                count: 3,
            }),
        };
        let entries = history
            .iter()
            .map(|&(at, start)| (Generation(at), Offset(start)));
        let promise = Promise {
            generation: Generation(6),
            history: History::from(entries.collect::<Vec<_>>()),
            ..Promise::default()
        };
        let (mut leader, _) = open(me, promise, assignment, Offset(end));
        step(&mut leader, Input::Held(Offset::MAX));
        assert_eq!(leader.status().committed, Offset(expected), "{history:?}");
    }
}

#[test]
fn an_offer_from_before_a_power_cut_does_not_clear_the_forgotten_mark() {
    let (mut follower, _) = opened(2, Forgotten::Suffix, &[1, 2, 3], &[]);
    step(&mut follower, offer(RUN - 1));
    assert!(follower.status().may_have_forgotten);
    step(&mut follower, offer(RUN));
    assert!(!follower.status().may_have_forgotten);
}

#[test]
fn a_late_copy_does_not_replace_a_longer_log() {
    for (end, is_installed) in [(Offset(5), false), (Offset(15), true)] {
        let (mut follower, _) = opened(2, Forgotten::Nothing, &[1, 2, 3], &[]);
        step(&mut follower, offer(RUN));
        let chunk = Chunk {
            copy: 1,
            index: 0,
            count: 1,
            end,
            bytes: bytes::Bytes::new(),
        };
        let effects = step(&mut follower, from(1, Body::Down(Downstream::Chunk(chunk))));
        assert_eq!(
            effects
                .iter()
                .any(|effect| matches!(effect, Effect::Disk(_))),
            is_installed
        );
    }
}

#[test]
fn a_leader_restored_from_a_backup_does_not_trust_that_its_generation_is_unused() {
    let (_, effects) = opened(1, Forgotten::Suffix, &[1, 2, 3], &[]);
    assert!(effects.contains(&Effect::Event(Event::NeedsGeneration {
        above: GENERATION,
        cause: Cause::Used
    })));
}

#[test]
fn every_promise_saved_after_a_restore_has_the_forgotten_mark() {
    let (mut follower, _) = opened(2, Forgotten::Nothing, &[1, 2, 3], &[]);
    let fence = Message {
        generation: Generation(3),
        body: Body::Down(Downstream::Fence),
    };
    follower.handle(TimeMs::ZERO, Input::Message(MemberId(3), fence.clone()));
    // The follower refuses this second leader between the two saves.
    follower.handle(TimeMs::ZERO, Input::Message(MemberId(1), fence));
    let effects = step(&mut follower, Input::Failed(Fault::Restored));
    let marks = effects.iter().filter_map(|effect| {
        let Effect::Save(promise) = effect else {
            return None;
        };
        Some(promise.forgotten)
    });
    assert_eq!(marks.collect::<Vec<_>>(), [Forgotten::Suffix; 2]);
}

#[test]
fn a_read_is_not_confirmed_by_a_round_that_began_before_it() {
    let mut leader = growing_leader();
    step(&mut leader, from(2, Body::Up(Upstream::Ack(END.plus(1)))));
    leader.confirm();
    leader.poll(TimeMs::ZERO, TimeMs::ZERO);
    assert_eq!(leader.confirm(), Some(2));
    let effects = step(&mut leader, from(2, Body::Up(Upstream::Confirmed(1))));
    assert!(effects.contains(&Effect::Confirmed(1)) && !effects.contains(&Effect::Confirmed(2)));
}

#[test]
fn the_next_set_is_seated_only_when_it_holds_every_committed_record() {
    let mut leader = growing_leader();
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(0, None, None, &[]).unwrap();
    let mut batch = builder.finish().unwrap();
    felix_model::patch(&mut batch, END.plus(1), GENERATION);
    step(&mut leader, Input::Propose(batch.freeze()));
    step(&mut leader, Input::Held(END.plus(2)));
    let seated = Effect::Event(Event::Seated {
        generation: GENERATION,
    });
    for (held, is_seated) in [(END.plus(1), false), (END.plus(2), true)] {
        let effects = step(&mut leader, from(2, Body::Up(Upstream::Ack(held))));
        assert_eq!(effects.contains(&seated), is_seated);
    }
}

/// Member 1, serving alone while member 2 joins.
fn growing_leader() -> Replica {
    let (mut leader, _) = opened(1, Forgotten::Nothing, &[1], &[1, 2]);
    step(&mut leader, Input::Held(END.plus(1)));
    let resume = Upstream::Resume {
        end: END,
        cleaned_to: Offset::ZERO,
    };
    step(&mut leader, from(2, Body::Up(resume)));
    leader
}

/// A replica with ten records of generation 1, which is told that member 1 leads generation 2.
fn opened(
    me: u32,
    forgotten: Forgotten,
    replicas: &[u32],
    joining: &[u32],
) -> (Replica, Vec<Effect>) {
    let [replicas, joining] =
        [replicas, joining].map(|set| set.iter().copied().map(MemberId).collect());
    let assignment = Assignment {
        generation: GENERATION,
        leader: MemberId(1),
        replicas,
        joining,
        loss: None,
    };
    let promise = Promise {
        generation: Generation(1),
        forgotten,
        history: history(),
        ..Promise::default()
    };
    open(MemberId(me), promise, assignment, END)
}

fn open(
    me: MemberId,
    promise: Promise,
    assignment: Assignment,
    end: Offset,
) -> (Replica, Vec<Effect>) {
    let limits = Limits {
        commit_deadline_ms: 1_000,
        window_bytes: 1_000,
        append_bytes: 1_000,
    };
    let mut replica = Replica::new(me, promise, assignment, limits, RUN);
    replica.poll(TimeMs::ZERO, TimeMs::ZERO);
    let log = OpenedLog {
        extent: Extent::default(),
        end,
        last_generation: Generation(1),
        flushes: true,
    };
    let effects = step(&mut replica, Input::Opened(log));
    (replica, effects)
}

fn history() -> History {
    History::from(vec![(Generation(1), Offset::ZERO)])
}

fn offer(run: u64) -> Input {
    from(
        1,
        Body::Down(Downstream::Offer(Offer {
            run,
            history: History::from([history().starts, vec![(GENERATION, END)]].concat()),
            end: END,
        })),
    )
}

fn from(member: u32, body: Body) -> Input {
    Input::Message(
        MemberId(member),
        Message {
            generation: GENERATION,
            body,
        },
    )
}

fn step(replica: &mut Replica, input: Input) -> Vec<Effect> {
    replica.handle(TimeMs::ZERO, input);
    replica.poll(TimeMs::ZERO, TimeMs::ZERO)
}
