//! Checks that no copy is dropped, trusted or truncated when that could lose an acknowledged record.

use felix_engine::replica::Phase;
use felix_sim::cluster::{Check, Cluster, Plan, Twin};

use crate::cluster::{A, B, C, D, assert_recovers, checks, elect, led_by_a, write};

#[test]
fn a_copy_is_not_dropped_until_the_whole_next_set_holds_the_log() {
    // D replaces C, joins them, or has joined and then fallen behind.
    for (replicas, joining) in [
        (vec![A, B, C], vec![A, B, D]),
        (vec![A, B, C], vec![A, B, C, D]),
        (vec![A, B, C, D], vec![A, B, D]),
    ] {
        let mut cluster = Cluster::new(Plan::of(1));
        cluster.isolate(D);
        cluster
            .assign(|first| (first.replicas, first.joining) = (replicas.clone(), joining.clone()));
        for _ in 0..60 {
            cluster.write(A);
            cluster.run_for(1_000);
            cluster.answer_requests();
        }
        assert_eq!(cluster.assignment().replicas, replicas);
        assert!(
            cluster.tally().committed > 50,
            "the shard is served meanwhile"
        );
        cluster.heal();
        cluster.run_for(1_000);
        cluster.answer_requests();
        assert_eq!(cluster.assignment().replicas, joining);
        assert_recovers(cluster);
    }
}

#[test]
fn a_dead_member_does_not_keep_another_from_being_replaced() {
    let mut cluster = led_by_a(4);
    cluster.kill(C);
    cluster.assign(|next| next.joining = vec![A, C, D]);
    cluster.run_for(10_000);
    cluster.answer_requests();
    assert_eq!(cluster.assignment().replicas, [A, C, D]);
    assert_recovers(cluster);
}

#[test]
fn one_of_two_copies_goes_on_alone_only_if_it_has_lost_nothing() {
    for (is_restored, replicas) in [(false, vec![B]), (true, vec![A, B])] {
        let mut cluster = Cluster::new(Plan::of(0));
        cluster.assign(|first| first.replicas = vec![A, B]);
        cluster.run_for(100);
        cluster.back_up(B);
        write(&mut cluster, A);
        cluster.kill(A);
        if is_restored {
            cluster.roll_back(B);
            cluster.restart(B);
        }
        cluster.assign(|next| (next.leader, next.joining) = (B, vec![B]));
        for _ in 0..10 {
            cluster.run_for(1_000);
            cluster.answer_requests();
        }
        assert_eq!(cluster.assignment().replicas, replicas);
        assert_recovers(cluster);
    }
}

#[test]
fn a_rolled_back_disk_does_not_outvote_an_acknowledged_record() {
    let broken = |twin| {
        let mut cluster = with_a_rolled_back_follower(twin);
        cluster.restart(B);
        elect(&mut cluster, C);
        cluster.recover();
        checks(&cluster)
    };
    assert_eq!(broken(None), []);
    assert!(broken(Some(Twin::MissesRollback)).contains(&Check::Durable));
}

#[test]
fn a_leader_that_was_outvoted_sets_its_committed_records_aside() {
    let outvoted = |twin| {
        let mut cluster = with_a_rolled_back_follower(twin);
        cluster.forget_progress(B);
        cluster.restart(B);
        elect(&mut cluster, C);
        cluster.restart(A);
        cluster.run_for(1_000);
        (
            cluster.tally().set_aside,
            checks(&cluster).contains(&Check::Kept),
        )
    };
    assert_eq!(outvoted(None), (3, false));
    assert_eq!(outvoted(Some(Twin::ForgetsCommitted)), (0, true));
}

#[test]
fn a_quiet_log_survives_a_power_cut_of_all_brokers_and_the_loss_of_one() {
    let after_the_cut = |twin| {
        let mut cluster = Cluster::new(Plan {
            twin,
            ..Plan::of(2)
        });
        cluster.assign(|first| first.replicas = vec![A, B, C]);
        cluster.run_for(100);
        write(&mut cluster, A);
        cluster.run_for(12_000);
        [A, B, C].into_iter().for_each(|id| cluster.cut_power(id));
        [B, C].into_iter().for_each(|id| cluster.restart(id));
        elect(&mut cluster, B);
        (cluster.status(B).phase, checks(&cluster))
    };
    assert_eq!(after_the_cut(None), (Phase::Leading, vec![]));
    assert_eq!(after_the_cut(Some(Twin::SkipsFlush)).1, [Check::Durable]);
}

/// Only A and B had three committed records. A is down, and B was rolled back to before those records.
fn with_a_rolled_back_follower(twin: Option<Twin>) -> Cluster {
    let mut cluster = Cluster::new(Plan {
        twin,
        ..Plan::of(0)
    });
    cluster.assign(|first| first.replicas = vec![A, B, C]);
    cluster.run_for(100);
    cluster.back_up(B);
    cluster.isolate(C);
    (0..3).for_each(|_| write(&mut cluster, A));
    cluster.kill(A);
    cluster.roll_back(B);
    cluster.heal();
    cluster
}
