//! Generations that start without a record. Each rule has a scenario, and a broken twin that fails it.

use felix_engine::replica::{MemberId, Phase};
use felix_model::Offset;
use felix_sim::cluster::{Check, Cluster, Plan, Starts, Twin};

use crate::cluster::{A, B, C, D, assert_recovers, checks, elect, write};

#[test]
fn changes_of_leader_take_no_offsets() {
    let scenario = |cluster: &mut Cluster| {
        for leader in [B, C, A].repeat(30) {
            elect(cluster, leader);
            write(cluster, leader);
        }
    };
    let mut cluster = led_by_a(None);
    scenario(&mut cluster);
    assert_eq!(cluster.status(A).committed, Offset(90));
    assert_caught(Twin::WritesStartRecords, Check::Dense, scenario);
}

#[test]
fn a_bare_generation_without_records_outranks_a_deposed_leaders_log() {
    for twin in [Twin::ForgetsBareStarts, Twin::FlushesHistoryLate] {
        assert_caught(twin, Check::Durable, |cluster| {
            // Only A has the record of generation 1, and only B that of generation 2.
            cluster.isolate(A);
            write(cluster, A);
            elect(cluster, B);
            cluster.heal();
            cluster.kill(A);
            cluster.isolate(B);
            write(cluster, B);
            // C has no record that shows generation 2, or later generation 3.
            for (leader, absent) in [(A, B), (B, A)] {
                [absent, C].into_iter().for_each(|id| cluster.kill(id));
                cluster.heal();
                [leader, C].into_iter().for_each(|id| cluster.restart(id));
                elect(cluster, leader);
            }
        });
    }
}

#[test]
fn a_leader_does_not_try_to_fetch_a_damaged_log() {
    let phase = |twin| {
        let mut cluster = Cluster::new(plan(twin));
        cluster.isolate(B);
        // Of two equal logs, the leader fetches the one that is listed last.
        cluster.assign(|first| first.replicas = vec![B, C, A]);
        cluster.run_for(100);
        cluster.damage(A);
        cluster.restart(A);
        cluster.heal();
        cluster.cut(C, B);
        cluster.assign(|next| next.leader = B);
        cluster.run_for(50);
        cluster.heal();
        cluster.run_for(100);
        cluster.status(B).phase
    };
    assert_eq!(phase(None), Phase::Leading);
    assert_eq!(phase(Some(Twin::OffersDamagedLog)), Phase::Fetching);
}

#[test]
fn an_empty_log_does_not_drop_a_copy_for_a_silent_newcomer() {
    assert_caught(Twin::TakesSilenceForZero, Check::Copies, |cluster| {
        cluster.isolate(D);
        cluster.assign(|next| next.joining = vec![A, B, D]);
        cluster.run_for(100);
        cluster.answer_requests();
    });
}

#[test]
fn the_readers_of_idle_generations_keep_their_positions() {
    assert_caught(Twin::DropsEmptyGenerations, Check::ReaderReset, |cluster| {
        write(cluster, A);
        [B, C, A].into_iter().for_each(|id| elect(cluster, id));
    });
}

#[test]
fn a_reader_is_reset_if_the_survivor_of_a_loss_never_knew_its_generation() {
    assert_caught(Twin::MissesFork, Check::ReaderReset, |cluster| {
        cluster.isolate(A);
        (0..5).for_each(|_| write(cluster, A));
        elect(cluster, B);
        (0..2).for_each(|_| write(cluster, B));
        cluster.accept_loss(&[A]);
        cluster.run_for(100);
    });
}

#[test]
fn a_replica_that_missed_hundreds_of_idle_generations_keeps_its_log() {
    let mut cluster = led_by_a(None);
    write(&mut cluster, A);
    cluster.kill(C);
    let leaders: Vec<MemberId> = [A, B].repeat(100);
    leaders.into_iter().for_each(|id| elect(&mut cluster, id));
    cluster.restart(C);
    elect(&mut cluster, C);
    assert_eq!(cluster.status(C).committed, Offset(1));
    assert_eq!(cluster.tally().truncations, 0);
    assert_recovers(cluster);
}

fn plan(twin: Option<Twin>) -> Plan {
    Plan {
        brokers: 4,
        starts: Starts::Bare,
        twin,
        ..Plan::of(0)
    }
}

fn led_by_a(twin: Option<Twin>) -> Cluster {
    let mut cluster = Cluster::new(plan(twin));
    cluster.assign(|first| first.replicas = vec![A, B, C]);
    cluster.run_for(100);
    assert_eq!(cluster.status(A).phase, Phase::Leading);
    cluster
}

/// Asserts that a scenario breaks no rule, but fails `check` with the twin.
fn assert_caught(twin: Twin, check: Check, scenario: impl Fn(&mut Cluster)) {
    let mut sound = led_by_a(None);
    scenario(&mut sound);
    assert_recovers(sound);
    let mut broken = led_by_a(Some(twin));
    scenario(&mut broken);
    broken.recover();
    assert!(
        checks(&broken).contains(&check),
        "{twin:?}: {:?}",
        broken.violations()
    );
}
