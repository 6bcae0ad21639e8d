//! Tests the journal, which writes many logs with a few threads.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};

use crate::common::events::{Event, Events, Listener};
use crate::common::{batch, batch_at, expected, values};
use bytes::Bytes;
use felix_journal::disk::{CallKind, Fault};
use felix_journal::{
    Journal, JournalOptions, Log, LogHandle, LogOptions, OpenRefused, RetentionPolicy, SimDisk,
    SyncFailed, SyncMode, WriteFailure,
};
use felix_model::forms::{KeyedBuilder, TransactionRecord};
use felix_model::transaction::{Control, IdHash, Outcome, ProducerEpoch, Stamp, Step};
use felix_model::{Offset, TimeMs};

fn start(disk: &SimDisk) -> Journal {
    Journal::start(
        Arc::new(disk.clone()),
        Path::new("/"),
        JournalOptions::default(),
    )
    .unwrap()
}

fn open(
    journal: &Journal,
    dir: &str,
    sync: SyncMode,
    segment_bytes: u64,
) -> (LogHandle, Arc<Events>) {
    let told = Arc::new(Events::default());
    let options = LogOptions {
        segment_bytes,
        ..LogOptions::default()
    };
    let listener = Arc::new(Listener(Arc::clone(&told)));
    (
        journal
            .open_log(Path::new(dir), options, sync, listener)
            .unwrap()
            .0,
        told,
    )
}

fn write(handle: &LogHandle, offsets: std::ops::Range<u64>) {
    for offset in offsets {
        handle.write(batch(offset, 1), Offset(offset + 1));
    }
}

/// Blocks disk calls until the test releases them, to simulate a slow disk.
#[derive(Default)]
struct Gate {
    closed: Mutex<bool>,
    changed: Condvar,
    waiting: Mutex<usize>,
}

impl Gate {
    fn close_for(self: &Arc<Self>, disk: &SimDisk, kind: CallKind, dir: &'static str) {
        *self.closed.lock().unwrap() = true;
        let gate = Arc::clone(self);
        disk.set_hook(Some(Arc::new(move |call| {
            if call.kind == kind && call.path.starts_with(dir) {
                *gate.waiting.lock().unwrap() += 1;
                gate.changed.notify_all();
                let mut closed = gate.closed.lock().unwrap();
                while *closed {
                    closed = gate.changed.wait(closed).unwrap();
                }
            }
        })));
    }

    fn wait_for(&self, waiting: usize) {
        let mut now = self.waiting.lock().unwrap();
        while *now < waiting {
            now = self.changed.wait(now).unwrap();
        }
    }

    fn open(&self) {
        *self.closed.lock().unwrap() = false;
        self.changed.notify_all();
    }
}

#[test]
fn on_commit_reports_flushed_after_written_and_survives_a_power_cut() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::OnCommit, 1 << 20);
    write(&handle, 0..3);
    let events = told.wait(|event| *event == Event::Flushed(3));
    let written = events
        .iter()
        .position(|event| *event == Event::Written(3))
        .unwrap();
    let flushed = events
        .iter()
        .position(|event| *event == Event::Flushed(3))
        .unwrap();
    assert!(written < flushed);
    disk.power_cut(5);
    drop((handle, journal));
    let (log, _) = Log::open(Arc::new(disk), Path::new("/a"), LogOptions::default()).unwrap();
    assert_eq!(values(&log.reader(), Offset(0)), expected(0..3));
}

#[test]
fn everything_queued_during_a_sync_goes_out_in_one_write_and_one_sync() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::OnCommit, 1 << 20);
    write(&handle, 0..1);
    told.wait(|event| *event == Event::Flushed(1));
    let gate = Arc::new(Gate::default());
    gate.close_for(&disk, CallKind::Sync, "/a");
    write(&handle, 1..2);
    gate.wait_for(1);
    write(&handle, 2..50);
    let before = disk.calls();
    gate.open();
    told.wait(|event| *event == Event::Flushed(50));
    // Expect at most five calls: the blocked sync and its `durable.mark` update, then one write, one sync and one more
    // update.
    assert!(disk.calls() - before <= 5, "{}", disk.calls() - before);
    let flushes: Vec<Event> = told
        .all()
        .into_iter()
        .filter(|event| matches!(event, Event::Flushed(_)))
        .collect();
    assert_eq!(
        flushes,
        [Event::Flushed(1), Event::Flushed(2), Event::Flushed(50)]
    );
}

#[test]
fn a_periodic_log_is_flushed_by_itself_while_writes_go_on() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::Periodic { ms: 5 }, 1 << 20);
    let gate = Arc::new(Gate::default());
    gate.close_for(&disk, CallKind::Sync, "/a");
    write(&handle, 0..2);
    gate.wait_for(1);
    write(&handle, 2..5);
    let events = told.wait(|event| *event == Event::Written(5));
    assert!(
        !events
            .iter()
            .any(|event| matches!(event, Event::Flushed(_)))
    );
    gate.open();
    told.wait(|event| *event == Event::Flushed(5));
}

#[test]
fn sixty_four_logs_flush_at_once_and_further_logs_wait_for_a_thread() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let logs: Vec<_> = (0..70)
        .map(|n| open(&journal, &format!("/slow/{n}"), SyncMode::OnCommit, 1 << 20))
        .collect();
    let gate = Arc::new(Gate::default());
    gate.close_for(&disk, CallKind::Sync, "/slow");
    for (handle, _) in &logs {
        write(handle, 0..1);
    }
    gate.wait_for(64);
    gate.open();
    for (_, told) in &logs {
        told.wait(|event| *event == Event::Flushed(1));
    }
    assert_eq!(journal.threads(), 64 + 2);
}

#[test]
fn a_slow_disk_holds_up_only_the_logs_on_it() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (slow, slow_told) = open(&journal, "/slow", SyncMode::OnCommit, 1 << 20);
    let (quick, quick_told) = open(&journal, "/quick", SyncMode::OnCommit, 1 << 20);
    let gate = Arc::new(Gate::default());
    gate.close_for(&disk, CallKind::Sync, "/slow");
    write(&slow, 0..1);
    gate.wait_for(1);
    write(&slow, 1..9);
    for offset in 0..200 {
        write(&quick, offset..offset + 1);
        quick_told.wait(|event| *event == Event::Flushed(offset + 1));
    }
    assert!(
        !slow_told
            .all()
            .iter()
            .any(|event| matches!(event, Event::Flushed(_)))
    );
    gate.open();
    slow_told.wait(|event| *event == Event::Flushed(9));
}

#[test]
fn a_failed_write_drops_the_queue_and_the_caller_resumes_at_its_offset() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::OnCommit, 1 << 20);
    write(&handle, 0..2);
    // The event `Flushed` comes before the durable mark is written, and the gate must not catch that write.
    assert_eq!(handle.flush(), Ok(Offset(2)));
    let gate = Arc::new(Gate::default());
    gate.close_for(&disk, CallKind::Write, "/a");
    write(&handle, 2..3);
    gate.wait_for(1);
    write(&handle, 3..6);
    disk.fail_next(CallKind::Write, Fault::Full);
    gate.open();
    let events = told.wait(|event| matches!(event, Event::Failed(..)));
    assert_eq!(events.last(), Some(&Event::Failed(2, WriteFailure::Full)));
    handle.write(batch(2, 4), Offset(6));
    told.wait(|event| *event == Event::Flushed(6));
    let failures = told
        .all()
        .iter()
        .filter(|event| matches!(event, Event::Failed(..)))
        .count();
    assert_eq!(failures, 1);
    assert_eq!(values(&handle.reader(), Offset(0)), expected(0..6));
}

#[test]
fn a_failed_sync_is_reported_once_from_the_durable_end_and_nothing_is_flushed_after_it() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::OnCommit, 1 << 20);
    write(&handle, 0..2);
    told.wait(|event| *event == Event::Flushed(2));
    let gate = Arc::new(Gate::default());
    gate.close_for(&disk, CallKind::Sync, "/a");
    write(&handle, 2..3);
    gate.wait_for(1);
    disk.fail_next(CallKind::Sync, Fault::Io);
    write(&handle, 3..9);
    gate.open();
    told.wait(|event| *event == Event::Failed(2, WriteFailure::Poisoned));
    write(&handle, 9..12);
    assert_eq!(handle.flush(), Err(SyncFailed::Poisoned));
    let after = told.all();
    let failed = after
        .iter()
        .position(|event| matches!(event, Event::Failed(..)))
        .unwrap();
    assert_eq!(after.len(), failed + 1, "{after:?}");
    assert_eq!(handle.reader().end(), Offset(2));
}

#[test]
fn a_nearly_full_disk_refuses_writes_before_it_is_full_and_recovers_by_itself() {
    let disk = SimDisk::new(1);
    disk.full(100_000);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::None, 1 << 20);
    let mut next = 0;
    let failed_at = loop {
        handle.write(batch(next, 10), Offset(next + 10));
        let events = told.wait(|event| {
            matches!(event, Event::Written(end) if *end == next + 10)
                || matches!(event, Event::Failed(..))
        });
        match events.last() {
            Some(Event::Failed(from, WriteFailure::Full)) => break *from,
            _ => next += 10,
        }
    };
    assert_eq!(failed_at, next);
    assert_eq!(
        handle
            .reader()
            .read(Offset(0), 1, Offset(10))
            .unwrap()
            .batches,
        [batch(0, 10)]
    );
    disk.full(1 << 30);
    let before = told.all().len();
    loop {
        handle.write(batch(next, 10), Offset(next + 10));
        let events = {
            let mut events = told.events.lock().unwrap();
            while events.len() == before {
                events = told.changed.wait(events).unwrap();
            }
            events.clone()
        };
        if events.contains(&Event::Written(next + 10)) {
            break;
        }
    }
}

#[test]
fn records_leave_the_end_of_the_reserve_to_group_logs_and_control_batches() {
    let disk = SimDisk::new(1);
    disk.full(1_000_000);
    let journal = start(&disk);
    let (data, told) = open(&journal, "/0/data", SyncMode::None, 1 << 20);
    let mut end = 0;
    let mut append = |batch: Bytes| {
        let mut batch = bytes::BytesMut::from(&batch[..]);
        felix_model::patch(&mut batch, Offset(end), felix_model::Generation(1));
        data.write(batch.freeze(), Offset(end + 1));
        data.flush().unwrap();
        end = data.reader().end().0;
        end
    };
    let stored = (0..100).map(|_| append(batch_at(0, 1, 0, 10_000))).last();
    assert!(journal.is_full());
    assert!(told.all().contains(&Event::Failed(86, WriteFailure::Full)));
    assert_eq!(stored, Some(86));

    let start_record = felix_model::batch::control_batch(2, 0, &[0; 10_000]).unwrap();
    assert_eq!(append(start_record.freeze()), 87);
    let (group, told) = open(&journal, "/0/group", SyncMode::None, 1 << 20);
    group.write(batch_at(0, 1, 0, 10_000), Offset(1));
    told.wait(|event| *event == Event::Written(1));
}

#[test]
fn empty_transactions_leave_room_on_a_full_disk() {
    let control = |step| Control {
        producer: ProducerEpoch {
            id: felix_model::ProducerId(1),
            epoch: 0,
        },
        coordinator: felix_model::ShardIndex(0),
        number: Stamp::default(),
        position: Stamp::default(),
        step,
    };
    let (id, timeout_ms) = (IdHash([0; 16]), 1);
    let begin = control(Step::Begin { id, timeout_ms }).batch(0).unwrap();
    let in_cache = |outcome| {
        let (control, writes) = (control(Step::Marker(outcome)), Bytes::new());
        let mut batch = KeyedBuilder::new(TimeMs(0));
        batch
            .transaction(&TransactionRecord { control, writes })
            .unwrap();
        batch.finish().unwrap()
    };
    let marker = control(Step::Marker(Outcome::Abort)).batch(0).unwrap();
    for (repeated, last) in [
        (begin, marker),
        (in_cache(Outcome::Abort), in_cache(Outcome::Commit)),
    ] {
        let disk = SimDisk::new(1);
        disk.full(400_000);
        let journal = start(&disk);
        let (data, _told) = open(&journal, "/0/data", SyncMode::None, 1 << 20);
        let is_written = |mut batch: bytes::BytesMut| {
            let end = data.reader().end();
            felix_model::patch(&mut batch, end, felix_model::Generation(1));
            data.write(batch.freeze(), end.plus(1));
            data.flush().unwrap();
            data.reader().end() > end
        };
        while is_written(repeated.clone()) {}
        assert!(is_written(last));
    }
}

#[test]
fn segments_are_prepared_and_sealed_in_the_background() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::Periodic { ms: 10 }, 2_000);
    for offset in 0..200 {
        write(&handle, offset..offset + 1);
        told.wait(|event| matches!(event, Event::Written(end) if *end > offset));
    }
    assert!(handle.reader().segments() > 5);
    handle.close().unwrap();
    drop((handle, journal));
    let report = felix_journal::inspect(&disk, Path::new("/a")).unwrap();
    assert_eq!(report.verdict, felix_journal::Verdict::Clean, "{report}");
    assert_eq!(report.records, 200);
    let (_, sealed) = report.segments.split_last().unwrap();
    let good = |segment: &felix_journal::inspect::SegmentReport| {
        segment.seal == felix_journal::inspect::Derived::Good
    };
    assert!(sealed.iter().all(good), "{report}");
}

#[test]
fn many_logs_share_the_threads_and_each_keeps_its_own_order() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let logs: Vec<_> = (0..40)
        .map(|number| open(&journal, &format!("/log-{number}"), SyncMode::None, 1 << 20))
        .collect();
    for offset in 0..50 {
        for (handle, _) in &logs {
            handle.write(batch(offset, 1), Offset(offset + 1));
        }
    }
    for (handle, told) in &logs {
        let events = told.wait(|event| *event == Event::Written(50));
        assert!(
            events
                .iter()
                .all(|event| matches!(event, Event::Written(_))),
            "{events:?}"
        );
        assert_eq!(values(&handle.reader(), Offset(0)), expected(0..50));
    }
    assert_eq!(journal.threads(), 6);
}

#[test]
fn dropping_the_last_handle_and_the_journal_loses_nothing() {
    for drop_journal_first in [true, false] {
        let disk = SimDisk::new(1);
        let journal = start(&disk);
        let (handle, _) = open(&journal, "/a", SyncMode::Periodic { ms: 60_000 }, 2_000);
        write(&handle, 0..100);
        if drop_journal_first {
            drop(journal);
            drop(handle);
        } else {
            drop(handle);
            drop(journal);
        }
        disk.power_cut(1);
        let (log, recovered) =
            Log::open(Arc::new(disk), Path::new("/a"), LogOptions::default()).unwrap();
        assert_eq!((recovered.end, recovered.truncated_bytes), (Offset(100), 0));
        assert_eq!(values(&log.reader(), Offset(0)), expected(0..100));
    }
}

#[test]
fn retention_and_copies_run_beside_the_writes() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::OnCommit, 2_000);
    for round in 0..5 {
        write(&handle, round * 40..round * 40 + 40);
        if round == 2 {
            let copied = handle.copy_to(Path::new("/copy"), Offset(100)).unwrap();
            assert_eq!(copied.end, Offset(100));
        }
    }
    told.wait(|event| *event == Event::Flushed(200));
    handle.flush().unwrap();
    let policy = RetentionPolicy {
        max_bytes: Some(4_000),
        max_age_ms: None,
    };
    let start = loop {
        // Segments that are still being sealed are left for a later retention pass.
        let start = handle.retain(policy, TimeMs(0), Offset(200)).unwrap();
        if handle.reader().bytes() < 6_000 {
            break start;
        }
    };
    assert_eq!(values(&handle.reader(), start), expected(start.0..200));
}

#[test]
fn a_batch_that_leaves_a_gap_is_reported_as_failed() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let (handle, told) = open(&journal, "/a", SyncMode::None, 1 << 20);
    write(&handle, 0..1);
    handle.write(batch(5, 1), Offset(6));
    told.wait(|event| *event == Event::Failed(1, WriteFailure::Io));
    handle.write(batch(1, 1), Offset(2));
    told.wait(|event| *event == Event::Written(2));
}

/// A compile-time check that handles and readers can be shared between threads.
#[test]
fn handles_and_readers_are_send_and_sync() {
    fn any_thread<T: Clone + Send + Sync + 'static>() {}
    any_thread::<LogHandle>();
    any_thread::<felix_journal::LogReader>();
    let _: fn(&LogHandle, Bytes, Offset) = LogHandle::write;
}

#[test]
fn a_directory_has_one_open_log_at_a_time() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let again = |dir: &str| {
        let (options, told) = (LogOptions::default(), Arc::<Events>::default());
        let opened = journal.open_log(
            Path::new(dir),
            options,
            SyncMode::None,
            Arc::new(Listener(told)),
        );
        opened.map(|(handle, recovered)| (handle, recovered.end))
    };
    let (first, _) = again("/log").unwrap();
    write(&first, 0..3);
    let refused = again("/log/").unwrap_err();
    let dir = Path::new("/log").to_owned();
    assert_eq!(refused, OpenRefused::InUse { dir });
    again("/other").unwrap();

    first.close().unwrap();
    let (second, end) = again("/log").unwrap();
    assert_eq!(end, Offset(3));
    // Dropping the old log's last handle must not release the new log's claim.
    drop(first);
    again("/log").unwrap_err();

    // A new open waits until a dropped log has written its queue and closed.
    write(&second, 3..5);
    drop(second);
    assert_eq!(again("/log").unwrap().1, Offset(5));
}

#[test]
fn a_failed_open_releases_its_directory() {
    let disk = SimDisk::new(1);
    let journal = start(&disk);
    let told = || Arc::new(Listener(Arc::default()));
    let open = |options| journal.open_log(Path::new("/log"), options, SyncMode::None, told());
    disk.fail(disk.calls(), Fault::Io);
    open(LogOptions::default()).map(drop).unwrap_err();
    disk.heal();
    open(LogOptions::default()).unwrap();
}
