//! Tests replication with a sample of seeds, with broken twins, and with scripted edge cases.

use std::collections::BTreeMap;

use felix_engine::replica::{Event, MemberId, Phase};
use felix_model::{Generation, Offset};
use felix_sim::cluster::{Check, Cluster, Plan, Starts, Tally, Twin, run};
use felix_sim::readings::{self, Kind, run_replicated};

pub(crate) const A: MemberId = MemberId(1);
pub(crate) const B: MemberId = MemberId(2);
pub(crate) const C: MemberId = MemberId(3);
pub(crate) const D: MemberId = MemberId(4);
const E: MemberId = MemberId(5);

#[test]
fn three_and_five_brokers_keep_every_rule_under_a_sample_of_seeds() {
    let mut tally = Tally::default();
    for seed in 1..=24 {
        let outcome = run(Plan::of(seed));
        assert_eq!(outcome.violations, [], "seed {seed}");
        tally += outcome.tally;
    }
    let counts = [
        tally.takeovers,
        tally.truncations,
        tally.copies,
        tally.set_changes,
        tally.reads,
        tally.moves,
        tally.full_disks,
        tally.repairs,
    ];
    assert!(counts.iter().all(|count| *count > 20), "{tally:?}");
    assert!(tally.losses > 5 && tally.rollbacks > 5, "{tally:?}");
    assert_eq!(run(Plan::of(7)), run(Plan::of(7)));
}

#[test]
fn a_shard_recovers_when_a_restore_undoes_a_request_or_a_handover() {
    let plan_of = |seed| Plan {
        starts: Starts::Recorded,
        ..Plan::of(seed)
    };
    for plan in [20_818, 21_534, 45_786].map(plan_of) {
        assert_eq!(run(plan).violations, [], "{plan:?}");
    }
    for plan in [14_551, 20_470].map(plan_of) {
        let outcome = run_replicated(readings::Plan::on(plan), plan);
        assert_eq!(outcome.violations, [], "{plan:?}");
    }
}

#[test]
fn a_power_cut_may_take_a_bare_start_and_leave_every_record() {
    assert_eq!(run(Plan::of(4_111)).violations, []);
}

#[test]
fn every_check_catches_a_broken_twin() {
    for (twin, check) in [
        (Twin::AcksAlone, Check::Durable),
        (Twin::IgnoresLoss, Check::Durable),
        (Twin::SeatsEarly, Check::Durable),
        (Twin::ForgetsPromise, Check::OneWriter),
        (Twin::ReadsAlone, Check::Linearizable),
        (Twin::KeepsGeneration, Check::Live),
        (Twin::AltersRecords, Check::Equal),
        (Twin::Chatters, Check::Quiet),
        (Twin::HandsOverAtOnce, Check::Seamless),
        (Twin::ForgetsLoss, Check::NoReuse),
        (Twin::HidesGap, Check::GapReported),
        (Twin::KeepsNoReserve, Check::Space),
        (Twin::TrimsOnlyWhatItHolds, Check::Space),
        (Twin::DiscardsDamagedCopy, Check::Live),
        (Twin::SeatsWithoutNewcomers, Check::Copies),
    ] {
        let mut found = (1..500).flat_map(|seed| {
            run(Plan {
                twin: Some(twin),
                ..Plan::of(seed)
            })
            .violations
        });
        assert!(found.any(|violation| violation.check == check), "{twin:?}");
    }
}

#[test]
fn every_kind_of_data_keeps_its_rules_across_failovers() {
    let mut tallies = BTreeMap::<Kind, felix_sim::Tally>::new();
    for seed in 0..32 {
        let plan = readings::Plan::on(Plan::of(seed));
        let outcome = run_replicated(plan, Plan::of(seed));
        assert_eq!(outcome.violations, [], "seed {seed}");
        tallies.entry(plan.kind).or_default().add(&outcome.tally);
    }
    for kind in Kind::ALL {
        let tally = &tallies[&kind];
        assert!(tally.acked > 20 && tally.crashes() > 5, "{kind}: {tally:?}");
    }
}

#[test]
fn the_clients_of_each_kind_of_data_notice_a_leader_that_acknowledges_alone() {
    use felix_sim::Check::{Atomic, Group, Idempotent, Linear, Schedule, Team, Watch};
    let checks = [Linear, Group, Atomic, Team, Idempotent, Schedule, Watch];
    for (kind, check) in Kind::ALL.into_iter().zip(checks) {
        let mut found = (0..200).flat_map(|seed| {
            let clusters = Plan {
                twin: Some(Twin::AcksAlone),
                ..Plan::of(seed)
            };
            let plan = readings::Plan::of(seed, kind, felix_sim::Mode::OnCommit);
            run_replicated(plan, clusters).violations
        });
        assert!(found.any(|violation| violation.check == check), "{check:?}");
    }
}

#[test]
fn a_handover_goes_ahead_when_the_previous_leader_never_lets_go() {
    let mut cluster = led_by_a(3);
    cluster.kill(A);
    cluster.plan(|next| next.leader = B);
    cluster.run_for(1_400);
    assert_eq!(cluster.status(B).phase, Phase::Following);
    cluster.run_for(200);
    assert_eq!(cluster.status(B).phase, Phase::Leading);
    assert_recovers(cluster);
}

#[test]
fn a_member_is_not_removed_while_the_brokers_that_hold_a_write_are_down() {
    let mut cluster = Cluster::new(Plan {
        brokers: 5,
        ..Plan::of(1)
    });
    cluster.assign(|first| first.replicas = vec![A, B, C, D, E]);
    cluster.run_for(100);
    [D, E].into_iter().for_each(|id| cluster.isolate(id));
    write(&mut cluster, A);
    assert_eq!(cluster.tally().committed, 2);
    [A, B, C].into_iter().for_each(|id| cluster.kill(id));
    cluster.heal();
    cluster.assign(|next| (next.leader, next.joining) = (E, vec![C, D, E]));
    cluster.run_for(60_000);
    cluster.answer_requests();
    assert_eq!(cluster.status(E).phase, Phase::Fencing);
    assert_eq!(cluster.assignment().replicas, [A, B, C, D, E]);
    assert_recovers(cluster);
}

/// Figure 8 of the Raft paper.
#[test]
fn an_inherited_record_is_not_acknowledged_while_a_later_leader_can_replace_it() {
    let mut cluster = led_by_a(3);
    cluster.isolate(A);
    // Write more than fits in the window, so that these records reach a follower before the next start record.
    (0..30).for_each(|_| cluster.write(A));
    cluster.run_for(100);
    // C starts generation 2 at the same offset, and its start record reaches no other replica.
    cluster.assign(|next| next.leader = C);
    run_until(&mut cluster, |cluster| cluster.status(C).end == Offset(2));
    cluster.kill(C);
    cluster.heal();
    // A returns, and dies when B holds the old record but not yet A's start record.
    cluster.assign(|next| next.leader = A);
    run_until(&mut cluster, |cluster| cluster.status(B).end >= Offset(2));
    assert_eq!(cluster.status(A).phase, Phase::Starting);
    cluster.kill(B);
    cluster.run_for(100);
    assert_eq!(cluster.tally().committed, 1, "two of three hold the record");
    cluster.kill(A);
    cluster.restart(B);
    cluster.restart(C);
    elect(&mut cluster, C);
    assert_eq!(
        cluster.tally().truncations,
        1,
        "B's copy of it was replaced"
    );
    assert_recovers(cluster);
}

#[test]
fn replicas_that_are_killed_again_and_again_under_load_end_up_equal() {
    let mut cluster = led_by_a(3);
    for (round, victim) in [A, B, C].repeat(40).into_iter().enumerate() {
        for _ in 0..20 + round % 7 {
            [A, B, C].into_iter().for_each(|id| cluster.write(id));
            cluster.run_for(1);
        }
        cluster.kill(victim);
        cluster.restart(victim);
        cluster.run_for(1);
        cluster.answer_requests();
    }
    assert!(cluster.tally().committed > 500, "{:?}", cluster.tally());
    assert_recovers(cluster);
}

#[test]
fn a_follower_that_lost_power_does_not_help_to_replace_the_leader() {
    let mut cluster = with_a_record_that_only_the_dead_leader_has();
    elect(&mut cluster, C);
    cluster.run_for(60_000);
    assert_eq!(cluster.status(C).phase, Phase::Fencing);
    assert_recovers(cluster);
}

#[test]
fn an_operator_can_accept_the_loss_and_the_old_leader_then_follows() {
    let mut cluster = with_a_record_that_only_the_dead_leader_has();
    cluster.assign(|next| (next.leader, next.replicas) = (C, vec![B, C]));
    cluster.run_for(10_000);
    assert_eq!(cluster.status(C).phase, Phase::Leading);
    cluster.assign(|next| next.joining = vec![A, B, C]);
    cluster.restart(A);
    cluster.run_for(100);
    assert_eq!(cluster.status(A).phase, Phase::Following);
    assert_eq!(cluster.tally().truncations, 1);
}

#[test]
fn after_an_accepted_loss_the_log_continues_above_every_lost_offset() {
    let mut cluster = led_by_a(3);
    write(&mut cluster, A);
    cluster.isolate(C);
    (0..10).for_each(|_| write(&mut cluster, A));
    cluster.accept_loss(&[C]);
    cluster.run_for(100);
    assert_eq!(cluster.status(C).committed, Offset(1_000_000_002));
    assert_recovers(cluster);
}

#[test]
fn a_reader_is_reset_when_an_accepted_loss_keeps_the_writes_of_a_deposed_leader() {
    let broken = |twin| {
        let mut cluster = Cluster::new(Plan {
            twin,
            ..Plan::of(0)
        });
        cluster.assign(|first| first.replicas = vec![A, B, C]);
        cluster.run_for(100);
        cluster.isolate(A);
        (0..5).for_each(|_| write(&mut cluster, A));
        elect(&mut cluster, B);
        (0..2).for_each(|_| write(&mut cluster, B));
        assert_eq!(cluster.status(B).committed, Offset(4));
        cluster.accept_loss(&[A]);
        cluster.run_for(100);
        assert_eq!(cluster.status(A).committed, Offset(1_000_000_006));
        cluster.recover();
        checks(&cluster)
    };
    assert_eq!(broken(None), []);
    assert_eq!(broken(Some(Twin::MissesFork)), [Check::ReaderReset]);
}

#[test]
fn a_survivor_that_missed_two_losses_continues_above_their_skipped_offsets() {
    let mut cluster = led_by_a(3);
    // Each loss replaces the other brokers by new members, so the last survivor is empty.
    for (survivor, end) in [
        (A, 1_000_000_002),
        (A, 3_000_000_003),
        (MemberId(7), 4_000_000_001),
    ] {
        cluster.accept_loss(&[survivor]);
        cluster.run_for(100);
        write(&mut cluster, survivor);
        assert_eq!(cluster.violations(), []);
        assert_eq!(cluster.status(survivor).committed, Offset(end));
    }
    assert_recovers(cluster);
}

#[test]
fn a_majority_that_is_frozen_five_times_acknowledges_nothing_and_loses_nothing() {
    let mut cluster = led_by_a(3);
    for _ in 0..5 {
        let before = cluster.tally().committed;
        [B, C].into_iter().for_each(|id| cluster.pause(id, 45_000));
        cluster.write(A);
        cluster.run_for(44_000);
        assert_eq!(cluster.tally().committed, before);
        cluster.answer_requests();
        cluster.run_for(10_000);
        assert_eq!(
            cluster.tally().committed,
            before + 2,
            "the write and a start record"
        );
    }
    assert_eq!(cluster.tally().failed_writes, 5, "reported as unknown");
    assert_recovers(cluster);
}

#[test]
fn an_old_generations_record_is_committed_only_with_the_new_start_record() {
    let mut cluster = led_by_a(3);
    cluster.cut(A, C);
    cluster.cut(B, A);
    write(&mut cluster, A);
    assert_eq!(cluster.status(B).end, Offset(2));
    cluster.assign(|_| {});
    cluster.heal();
    let mut marks = Vec::new();
    for _ in 0..100 {
        cluster.run_for(1);
        marks.push(cluster.tally().committed);
    }
    marks.dedup();
    assert_eq!(
        marks,
        [1, 3],
        "the old record is committed only with the start record"
    );
    assert_recovers(cluster);
}

#[test]
fn a_seated_event_that_arrives_after_a_change_of_leader_changes_nothing() {
    let mut cluster = led_by_a(5);
    cluster.assign(|next| next.joining = vec![A, D, E]);
    cluster.run_for(100);
    cluster.isolate(D);
    cluster.isolate(E);
    elect(&mut cluster, B);
    write(&mut cluster, B);
    assert_eq!(
        cluster.tally().committed,
        4,
        "new members that are down do not block writes"
    );
    cluster.answer_requests();
    assert_eq!(cluster.assignment().replicas, [A, B, C]);
    assert_recovers(cluster);
}

#[test]
fn a_repeated_seated_event_does_not_complete_the_next_change() {
    let mut cluster = led_by_a(5);
    cluster.assign(|next| next.joining = vec![A, B, D]);
    cluster.run_for(100);
    let generation = cluster.assignment().generation;
    cluster.answer_requests();
    cluster.isolate(C);
    cluster.isolate(E);
    cluster.assign(|next| next.joining = vec![A, C, E]);
    cluster.request(A, Event::Seated { generation });
    cluster.run_for(100);
    cluster.answer_requests();
    assert_eq!(cluster.assignment().replicas, [A, B, D]);
    assert_recovers(cluster);
}

#[test]
fn once_seated_is_reported_both_sets_must_hold_a_write() {
    for unreachable in [[B, C], [D, E]] {
        let mut cluster = led_by_a(5);
        cluster.assign(|next| next.joining = vec![A, D, E]);
        cluster.run_for(100);
        unreachable.into_iter().for_each(|id| cluster.isolate(id));
        write(&mut cluster, A);
        assert_eq!(cluster.tally().committed, 2);
        assert_recovers(cluster);
    }
}

#[test]
fn a_restored_control_plane_catches_up_with_the_promised_generation() {
    let mut cluster = led_by_a(3);
    for leader in [B, C, A] {
        elect(&mut cluster, leader);
        write(&mut cluster, leader);
    }
    cluster.assign(|old| (old.generation, old.leader) = (Generation(2), B));
    cluster.run_for(100);
    assert_eq!(cluster.status(B).phase, Phase::Following);
    cluster.answer_requests();
    assert_eq!(cluster.assignment().generation, Generation(5));
    assert_recovers(cluster);
}

#[test]
fn a_leader_that_is_fenced_by_a_forgotten_generation_asks_for_a_higher_one() {
    let mut cluster = led_by_a(3);
    cluster.isolate(B);
    cluster.kill(A);
    cluster.kill(C);
    cluster.assign(|next| (next.generation, next.leader) = (Generation(5), B));
    cluster.run_for(100);
    cluster.assign(|old| (old.generation, old.leader) = (Generation(2), A));
    cluster.restart(A);
    cluster.run_for(100);
    cluster.heal();
    cluster.cut(A, B);
    cluster.run_for(100);
    cluster.answer_requests();
    assert_eq!(cluster.assignment().generation, Generation(6));
    assert_recovers(cluster);
}

#[test]
fn two_replicas_that_take_each_other_for_the_leader_keep_their_records() {
    let mut cluster = led_by_a(3);
    cluster.kill(B);
    write(&mut cluster, A);
    cluster.kill(A);
    cluster.kill(C);
    // A restored control plane issues one generation twice, and each broker is told that the other one leads.
    for (leader, follower) in [(B, A), (A, B)] {
        cluster.kill(leader);
        cluster.assign(|next| (next.generation, next.leader) = (Generation(2), leader));
        cluster.restart(follower);
        cluster.run_for(100);
    }
    cluster.restart(A);
    cluster.run_for(2_000);
    assert_eq!([A, B].map(|id| cluster.status(id).end.0), [2, 1]);
    assert_recovers(cluster);
}

#[test]
fn a_paused_leader_that_wakes_during_a_read_does_not_answer_it() {
    let mut cluster = led_by_a(3);
    cluster.pause(A, 1_000);
    cluster.read(A);
    elect(&mut cluster, B);
    write(&mut cluster, B);
    cluster.run_for(2_000);
    assert_eq!(cluster.tally().reads, 0);
    assert_recovers(cluster);
}

#[test]
fn a_leader_that_gets_no_replies_steps_down_at_the_request_deadline() {
    for request in [Cluster::write, Cluster::read] {
        let mut cluster = led_by_a(3);
        cluster.cut(B, A);
        cluster.cut(C, A);
        request(&mut cluster, A);
        cluster.run_for(2_999);
        assert_eq!(cluster.status(A).phase, Phase::Leading);
        cluster.run_for(1);
        assert_eq!(cluster.status(A).phase, Phase::Waiting);
        assert_recovers(cluster);
    }
}

#[test]
fn a_replica_that_missed_hundreds_of_generations_is_copied_anew() {
    let mut cluster = led_by_a(3);
    cluster.kill(C);
    for leader in [A, B].repeat(100) {
        elect(&mut cluster, leader);
        write(&mut cluster, leader);
    }
    cluster.restart(C);
    elect(&mut cluster, C);
    assert_eq!(cluster.tally().truncations, 1);
    assert_recovers(cluster);
}

#[test]
fn a_handover_does_not_pause_when_a_restored_control_plane_reuses_its_generation() {
    for (forgotten, witness, steps) in [(B, C, 1), (C, B, 1), (A, B, 1), (B, C, 3), (C, B, 2)] {
        let mut cluster = led_by_a(3);
        let before = cluster.assignment().clone();
        let others = [A, B, C].into_iter().filter(|id| *id != witness);
        others.for_each(|id| cluster.pause(id, 100));
        (0..steps).for_each(|_| cluster.plan(|next| next.leader = forgotten));
        cluster.run_for(50);
        cluster.assign(|restored| *restored = before);
        assert_recovers(cluster);
    }
}

pub(crate) fn checks(cluster: &Cluster) -> Vec<Check> {
    let violations = cluster.violations().iter();
    violations.map(|broken| broken.check).collect()
}

pub(crate) fn led_by_a(brokers: u32) -> Cluster {
    let mut cluster = Cluster::new(Plan {
        brokers,
        flushes: false,
        ..Plan::of(1)
    });
    cluster.assign(|first| first.replicas = vec![A, B, C]);
    cluster.run_for(100);
    assert_eq!(cluster.status(A).phase, Phase::Leading);
    cluster
}

fn with_a_record_that_only_the_dead_leader_has() -> Cluster {
    let mut cluster = led_by_a(3);
    cluster.isolate(C);
    write(&mut cluster, A);
    assert_eq!(cluster.tally().committed, 2);
    cluster.cut_power(B);
    cluster.kill(A);
    cluster.restart(B);
    cluster.heal();
    cluster
}

pub(crate) fn elect(cluster: &mut Cluster, leader: MemberId) {
    cluster.assign(|next| next.leader = leader);
    cluster.run_for(100);
}

pub(crate) fn write(cluster: &mut Cluster, leader: MemberId) {
    cluster.write(leader);
    cluster.run_for(100);
}

fn run_until(cluster: &mut Cluster, is_reached: impl Fn(&Cluster) -> bool) {
    for _ in 0..5_000 {
        if is_reached(cluster) {
            return;
        }
        cluster.run_for(1);
    }
    panic!("not reached: {:?}", [A, B, C].map(|id| cluster.status(id)));
}

pub(crate) fn assert_recovers(mut cluster: Cluster) {
    cluster.recover();
    assert_eq!(cluster.violations(), []);
}
