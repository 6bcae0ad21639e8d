//! Tests backups of a live log, and restoring them.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::path::Path;
use std::sync::Arc;

use crate::common::{batch, dir, expected, keyed, open, segments, small, values};
use felix_journal::backup::{self, Copied, CopyRefused};
use felix_journal::inspect::{Verdict, inspect};
use felix_journal::{Disk, Log, RetentionPolicy, SimDisk};
use felix_model::{Generation, Offset, TimeMs};

fn filled() -> (SimDisk, Log) {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk, small());
    for base in (0..90).step_by(3) {
        log.append(&[batch(base, 3)]).unwrap();
    }
    log.sync().unwrap();
    (disk, log)
}

#[test]
fn a_copy_is_a_prefix_that_ends_at_a_batch_boundary_and_opens_as_a_log() {
    let (disk, mut log) = filled();
    log.append(&[batch(90, 3)]).unwrap();
    for (until, end) in [(u64::MAX, 90), (90, 90), (89, 87), (40, 39), (3, 3), (2, 0)] {
        let to = Path::new("/backup").join(until.to_string());
        let copied = backup::copy(&log.reader(), &disk, &to, Offset(until)).unwrap();
        assert_eq!(
            (copied.start, copied.end),
            (Offset(0), Offset(end)),
            "until {until}"
        );
        assert_eq!(inspect(&disk, &to).unwrap().verdict, Verdict::Clean);
        let (copy, recovered) = Log::open(Arc::new(disk.clone()), &to, small()).unwrap();
        assert_eq!(
            (recovered.end, recovered.bytes),
            (Offset(end), copied.bytes)
        );
        assert_eq!(values(&copy.reader(), Offset(0)), expected(0..end));
    }
}

#[test]
fn a_copy_keeps_the_start_and_end_of_a_log_that_retention_emptied() {
    let (disk, mut log) = filled();
    let policy = RetentionPolicy {
        max_bytes: None,
        max_age_ms: Some(1),
    };
    log.retain(policy, TimeMs(1), Offset(90)).unwrap();
    assert_eq!(
        log.retain(policy, TimeMs(1 << 50), Offset(90)).unwrap(),
        Offset(90)
    );
    let to = Path::new("/backup");
    let copied = backup::copy(&log.reader(), &disk, to, Offset(90)).unwrap();
    assert_eq!(
        copied,
        Copied {
            start: Offset(90),
            end: Offset(90),
            bytes: 0
        }
    );
    let (copy, _) = Log::open(Arc::new(disk), to, small()).unwrap();
    assert_eq!((copy.start(), copy.end()), (Offset(90), Offset(90)));
}

#[test]
fn a_restored_log_goes_on_where_its_copy_ends() {
    let (disk, log) = filled();
    backup::copy(&log.reader(), &disk, Path::new("/backup"), Offset(60)).unwrap();
    drop(log);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let to = Path::new("/restored/log");
    let restored = backup::restore(&shared, Path::new("/backup"), to, Offset(u64::MAX)).unwrap();
    assert_eq!((restored.start, restored.end), (Offset(0), Offset(60)));
    disk.power_cut(3);
    let (mut log, recovered) = Log::open(Arc::new(disk), to, small()).unwrap();
    assert_eq!(recovered.end, Offset(60));
    log.append(&[batch(60, 3)]).unwrap();
    assert_eq!(values(&log.reader(), Offset(0)), expected(0..63));
}

#[test]
fn a_copy_refuses_a_damaged_log_and_a_non_empty_target() {
    let (disk, log) = filled();
    let used = backup::copy(&log.reader(), &disk, &dir(), Offset(60)).unwrap_err();
    assert_eq!(used, CopyRefused::NotEmpty(dir()));
    disk.flip(&segments(&disk, &dir())[1], 100, 1).unwrap();
    let damaged = backup::copy(&log.reader(), &disk, Path::new("/backup"), Offset(60)).unwrap_err();
    assert!(matches!(damaged, CopyRefused::Damaged(_)), "{damaged}");
    let shared: Arc<dyn Disk> = Arc::new(disk);
    let damaged =
        backup::restore(&shared, &dir(), Path::new("/elsewhere"), Offset(60)).unwrap_err();
    assert!(matches!(damaged, CopyRefused::Damaged(_)), "{damaged}");
    let missing =
        backup::restore(&shared, Path::new("/nowhere"), Path::new("/x"), Offset(1)).unwrap_err();
    assert!(matches!(missing, CopyRefused::NoLog(_)), "{missing}");
}

#[test]
fn a_copy_that_compaction_overtakes_still_has_every_key() {
    let disk = SimDisk::new(1);
    let (mut log, mut written) = keyed::filled(&disk, 9);
    let (reader, first_end, to) = (log.reader(), log.end(), Path::new("/backup"));
    let flush = || {
        let end = log.end();
        if end == first_end {
            // Give every key a newer record, so that compaction drops its records below `end`.
            log.append(&[written.batch(end.0, 40, 9)]).unwrap();
            log.close_segment().unwrap();
            log.sync().unwrap();
            keyed::compact(&mut log);
        }
        Ok(end)
    };
    backup::copy_current(&reader, &disk, to, flush).unwrap();
    let (copy, _) = Log::open(Arc::new(disk), to, small()).unwrap();
    assert_eq!(
        keyed::read(&copy.reader(), "the copy"),
        keyed::read(&reader, "the log")
    );
}

#[test]
fn a_restored_cache_keeps_its_records_and_continues_at_the_time_of_each_restore() {
    const NOW: TimeMs = TimeMs(1_800_000_000_000);
    let (disk, log) = filled();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut from = Path::new("/backup").to_owned();
    backup::copy(&log.reader(), &disk, &from, Offset::MAX).unwrap();
    // The second restore finds a log that ends in a gap, and the third has a clock that is behind.
    for (name, now) in [("/first", NOW), ("/second", NOW.plus(1)), ("/third", NOW)] {
        backup::restore(&shared, &from, Path::new(name), Offset::MAX).unwrap();
        from = name.into();
        backup::skip::cache(&disk, &from, now).unwrap();
        assert_eq!(inspect(&disk, &from).unwrap().verdict, Verdict::Clean);
    }

    let (mut restored, recovered) = Log::open(shared, &from, small()).unwrap();
    let next = NOW.plus(1).0 * 1_000;
    assert_eq!(recovered.end, Offset(next));
    assert_eq!(restored.reader().tombstone_floor(), Offset(next));
    restored.append(&[batch(next, 3)]).unwrap();
    restored.sync().unwrap();
    let records = keyed::read(&restored.reader(), "restored");
    let offsets = Vec::from_iter(records.into_keys());
    assert_eq!(offsets, Vec::from_iter((0..90).chain(next..next + 3)));
}

#[test]
fn a_restored_stream_ends_in_a_gap_between_markers_and_does_not_count_as_compacted() {
    const NOW: TimeMs = TimeMs(1_800_000_000_000);
    let (disk, log) = filled();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let mut from = Path::new("/backup").to_owned();
    backup::copy(&log.reader(), &disk, &from, Offset::MAX).unwrap();
    for (name, now) in [("/first", NOW), ("/second", NOW.plus(1)), ("/third", NOW)] {
        backup::restore(&shared, &from, Path::new(name), Offset::MAX).unwrap();
        from = name.into();
        backup::skip::stream(&disk, &from, now, batch(0, 1).as_ref().into()).unwrap();
        assert_eq!(inspect(&disk, &from).unwrap().verdict, Verdict::Clean);
    }

    let (restored, recovered) = Log::open(shared, &from, small()).unwrap();
    let log = restored.reader();
    let [first, second] = [NOW, NOW.plus(1)].map(|now| Offset(now.0 * 1_000));
    assert_eq!(
        (recovered.end, log.cleaned_to()),
        (second.plus(1), Offset::ZERO)
    );
    let gaps = [Offset(91)..first, first.plus(2)..second];
    assert_eq!(log.gaps().unwrap(), gaps);
    assert_eq!(log.offsets_in(Offset(80)..second).unwrap(), 13);
    let lost_from = log.generation_end(Generation(1), Offset::ZERO..second);
    assert_eq!(lost_from.unwrap(), Offset(90));
}
