//! Tests that retention limits on size and age hold for any write pattern, and across crashes.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use felix_journal::disk::Fault;
use felix_journal::{Disk, Log, LogOptions, RetentionPolicy, SimDisk};
use felix_model::{Offset, TimeMs};

use crate::common::{batch_at, dir, expected, open, values};

const NO_BOUND: RetentionPolicy = RetentionPolicy {
    max_bytes: None,
    max_age_ms: None,
};
const MINUTE: RetentionPolicy = RetentionPolicy {
    max_age_ms: Some(60_000),
    ..NO_BOUND
};
const TEN_KB: RetentionPolicy = RetentionPolicy {
    max_bytes: Some(10_000),
    ..NO_BOUND
};

#[test]
fn a_slowly_written_log_keeps_its_age_bound_whatever_the_timestamps() {
    for timestamp in [-1, 0, 1 << 60] {
        let disk = SimDisk::new(1);
        let mut log = reopen(&disk);
        for round in 0..450_u64 {
            log.append(&[batch_at(round, 1, timestamp, 0)]).unwrap();
            assert_eq!(sweep(&mut log, MINUTE, round * 10), round.saturating_sub(6));
            assert!(round - log.start().0 <= 8);
        }
        assert!(
            on_disk(&disk) < 6_000,
            "retention must also remove old append times"
        );
    }
}

#[test]
fn an_age_bound_that_is_set_after_a_restart_frees_the_old_part_of_a_segment() {
    let disk = SimDisk::new(1);
    let mut log = reopen(&disk);
    for (records, second) in [(90, 0), (10, 100)] {
        append(&mut log, records);
        assert_eq!(sweep(&mut log, NO_BOUND, second), 0);
    }
    log.close().unwrap();
    let mut log = reopen(&disk);
    assert_eq!(sweep(&mut log, MINUTE, 110), 90);
    assert_eq!(values(&log.reader(), log.start()), expected(90..100));
    assert!(on_disk(&disk) < 12_000);
}

#[test]
fn freeing_the_front_of_a_segment_does_not_read_that_front() {
    let disk = SimDisk::new(1);
    let mut log = reopen(&disk);
    for (records, second) in [(90, 0), (10, 100)] {
        append(&mut log, records);
        sweep(&mut log, NO_BOUND, second);
    }
    log.close_segment().unwrap();
    // A read would stop at this damage.
    let segment = dir().join("00000000000000000000.log");
    disk.flip(&segment, 50_000, 0).unwrap();
    assert_eq!(sweep(&mut log, MINUTE, 110), 90);
    assert_eq!(log.start(), Offset(90));
    assert_eq!(values(&log.reader(), log.start()), expected(90..100));
}

#[test]
fn an_offset_is_rounded_down_to_the_start_of_its_segment() {
    let mut log = reopen(&SimDisk::new(1));
    for _ in 0..3 {
        append(&mut log, 10);
        log.close_segment().unwrap();
    }
    log.forget_before(Offset(10)).unwrap();
    let starts = [5, 10, 19, 20, 30].map(|it| log.reader().segment_start(Offset(it)).0);
    assert_eq!(starts, [5, 10, 10, 20, 30]);
}

#[test]
fn a_lowered_size_bound_is_applied_safely_despite_a_crash_at_any_step() {
    for step in 0.. {
        let disk = SimDisk::new(1);
        let mut log = reopen(&disk);
        append(&mut log, 100);
        log.sync().unwrap();
        let crash = disk.calls() + step;
        disk.fail(crash, Fault::Crash);
        let outcome = log.retain(TEN_KB, TimeMs(0), Offset(100));
        if disk.calls() <= crash {
            assert_eq!(outcome, Ok(Offset(90)));
            return;
        }
        for seed in 0..8 {
            let disk = disk.fork();
            if seed == 0 {
                disk.kill()
            } else {
                disk.power_cut(seed)
            }
            let mut log = reopen(&disk);
            let start = log.start();
            assert_eq!(values(&log.reader(), start), expected(start.0..100));
            assert_eq!(sweep(&mut log, TEN_KB, 0), 90, "step {step}, seed {seed}");
            assert!(on_disk(&disk) < 12_000, "step {step}, seed {seed}");
        }
    }
}

#[test]
fn records_at_the_offsets_of_lost_ones_do_not_inherit_their_age() {
    let mut losses = 0;
    for seed in 0..50 {
        let disk = SimDisk::new(seed);
        let mut log = reopen(&disk);
        append(&mut log, 10);
        sweep(&mut log, MINUTE, 0);
        disk.power_cut(seed);
        let mut log = reopen(&disk);
        let survivors = log.end().0;
        losses += 10 - survivors;
        append(&mut log, 20);
        assert!(sweep(&mut log, MINUTE, 3_600) <= survivors, "seed {seed}");
    }
    assert!(losses > 0);
}

#[test]
fn records_at_truncated_offsets_do_not_inherit_their_age() {
    let mut log = reopen(&SimDisk::new(1));
    for _ in 0..2 {
        append(&mut log, 5);
        sweep(&mut log, NO_BOUND, 0);
    }
    log.truncate_to(Offset(5)).unwrap();
    append(&mut log, 5);
    assert_eq!(sweep(&mut log, MINUTE, 3_600), 5);
    assert_eq!(sweep(&mut log, MINUTE, 7_200), 10);
}

#[test]
fn a_damaged_append_time_neither_expires_young_records_nor_pins_old_ones() {
    for byte in 0..200 {
        let disk = SimDisk::new(1);
        let mut log = reopen(&disk);
        for round in 0..10 {
            append(&mut log, 1);
            sweep(&mut log, NO_BOUND, round * 10);
        }
        log.close().unwrap();
        disk.flip(&dir().join("append.times"), byte, 0).unwrap();
        let mut log = reopen(&disk);
        assert!(
            (6..=7).contains(&sweep(&mut log, MINUTE, 125)),
            "byte {byte}"
        );
        assert_eq!(sweep(&mut log, MINUTE, 200), 10, "byte {byte}");
    }
}

fn reopen(disk: &SimDisk) -> Log {
    open(disk, LogOptions::default()).0
}

/// Appends records of a little over 1,000 bytes.
fn append(log: &mut Log, records: u64) {
    for _ in 0..records {
        log.append(&[batch_at(log.end().0, 1, 0, 1_000)]).unwrap();
    }
}

fn sweep(log: &mut Log, policy: RetentionPolicy, second: u64) -> u64 {
    let now = TimeMs(1_000_000 + second * 1_000);
    log.retain(policy, now, log.end()).unwrap().0
}

fn on_disk(disk: &SimDisk) -> u64 {
    disk.list(&dir())
        .unwrap()
        .iter()
        .map(|file| file.bytes)
        .sum()
}
