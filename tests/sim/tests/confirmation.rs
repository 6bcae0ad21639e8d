//! A leader that was replaced answers no read. Each rule that makes its confirmation cheap has a broken twin.

use felix_engine::replica::{MemberId, Phase};
use felix_sim::cluster::{Check, Cluster, Plan, Twin};

use crate::cluster::{A, B, C, D, checks, write};

const E: MemberId = MemberId(5);

#[test]
fn a_read_does_not_share_a_round_that_began_before_it() {
    assert_only_the_twin_reads_an_old_value(Twin::JoinsOpenRound, &[A, B, C], |cluster| {
        cluster.read(A);
        cluster.run_for(1);
        // The followers' answers are on their way. The leader gets the second read first, after its pause.
        cluster.pause(A, 500);
        cluster.read(A);
        cluster.isolate(A);
        replace_leader(cluster, &[A], B);
    });
}

#[test]
fn the_first_follower_to_answer_is_no_majority_of_five() {
    assert_only_the_twin_reads_an_old_value(Twin::TrustsOneFollower, &[A, B, C, D, E], |cluster| {
        separate(cluster, &[A, B], &[C, D, E]);
        replace_leader(cluster, &[A, B], C);
        cluster.read(A);
    });
}

#[test]
fn a_follower_stops_confirming_a_leader_once_it_has_promised_another() {
    assert_only_the_twin_reads_an_old_value(Twin::ConfirmsOldLeader, &[A, B, C], |cluster| {
        separate(cluster, &[A], &[B]);
        replace_leader(cluster, &[A], B);
        cluster.read(A);
    });
}

#[test]
fn a_read_is_confirmed_by_the_other_follower_when_the_quickest_is_gone() {
    for gone in [B, C] {
        let mut cluster = led_by_a(None, &[A, B, C]);
        cluster.read(A);
        cluster.run_for(100);
        cluster.kill(gone);
        cluster.read(A);
        cluster.run_for(10);
        assert_eq!(cluster.tally().reads, 2);
    }
}

fn assert_only_the_twin_reads_an_old_value(
    twin: Twin,
    replicas: &[MemberId],
    script: impl Fn(&mut Cluster),
) {
    let broken = |twin| {
        let mut cluster = led_by_a(twin, replicas);
        script(&mut cluster);
        cluster.run_for(1_000);
        checks(&cluster)
    };
    assert_eq!(broken(None), []);
    assert_eq!(broken(Some(twin)), [Check::Linearizable]);
}

fn led_by_a(twin: Option<Twin>, replicas: &[MemberId]) -> Cluster {
    let mut cluster = Cluster::new(Plan {
        twin,
        brokers: 5,
        ..Plan::of(0)
    });
    cluster.assign(|first| first.replicas = replicas.to_vec());
    cluster.run_for(100);
    assert_eq!(cluster.status(A).phase, Phase::Leading);
    cluster
}

/// Elects a leader without telling some brokers, and commits a record that they lack.
fn replace_leader(cluster: &mut Cluster, unaware: &[MemberId], leader: MemberId) {
    cluster.assign_unknown_to(unaware, |next| next.leader = leader);
    cluster.run_for(100);
    write(cluster, leader);
}

fn separate(cluster: &mut Cluster, one_side: &[MemberId], other_side: &[MemberId]) {
    for &one in one_side {
        for &other in other_side {
            cluster.cut(one, other);
            cluster.cut(other, one);
        }
    }
}
