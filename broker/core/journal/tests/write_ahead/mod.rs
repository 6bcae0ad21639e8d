//! Tests the write-ahead files, through which the logs of a journal share their flushes.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a test may panic"
)]

mod chains;
mod model;
mod simulation;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier, mpsc};

use felix_journal::disk::{CallKind, Fault};
use felix_journal::limits::WRITE_AHEAD_ENTRY_BYTES_MAX;
use felix_journal::{
    Chain, DamageKind, Disk, Journal, JournalOptions, Log, LogHandle, LogOptions, OpenRefused,
    SimDisk, SyncMode, Verdict, WriteFailure, inspect, repair, replica,
};
use felix_model::Offset;

use crate::common::events::{Event, Events, Listener};
use crate::common::{batch, batch_at, expected, values};

const ROOT: &str = "/data";
const FILES: [&str; 2] = ["/data/write-ahead.0", "/data/write-ahead.1"];
const OPTIONS: LogOptions = LogOptions {
    segment_bytes: 4096,
    verify_bytes: u64::MAX,
};

fn dir(shard: usize) -> PathBuf {
    format!("{ROOT}/streams/t/n/s@1/{shard}/data").into()
}

/// Starts a journal, which replays the files but does not use them yet.
fn recover(disk: &SimDisk) -> Journal {
    let options = JournalOptions {
        writer_threads: 1,
        chore_threads: 1,
        ..JournalOptions::default()
    };
    Journal::start(Arc::new(disk.clone()), Path::new(ROOT), options).unwrap()
}

fn start(disk: &SimDisk, file_bytes: u64) -> Journal {
    felix_journal::durable::create_dirs(disk, Path::new(ROOT)).unwrap();
    let journal = recover(disk);
    journal.use_write_ahead(file_bytes);
    journal
}

struct OpenLog {
    handle: LogHandle,
    events: Arc<Events>,
}

impl OpenLog {
    fn open(journal: &Journal, shard: usize) -> Result<Self, OpenRefused> {
        let events = Arc::new(Events::default());
        let listener = Arc::new(Listener(Arc::clone(&events)));
        let (handle, _) = journal.open_log(&dir(shard), OPTIONS, SyncMode::OnCommit, listener)?;
        Ok(Self { handle, events })
    }

    /// Opens a new log and commits five records, the last three through a write-ahead file.
    fn busy(journal: &Journal, shard: usize) -> Self {
        let log = Self::open(journal, shard).unwrap();
        (0..5).for_each(|offset| log.commit(offset));
        log
    }

    fn commit(&self, offset: u64) {
        self.handle.write(batch(offset, 1), Offset(offset + 1));
        self.events.wait(|it| *it == Event::Flushed(offset + 1));
    }
}

/// Returns `None` if a log is still busy or holds no ticket, or if the files are not ready.
fn chain<'a>(journal: &'a Journal, logs: &[OpenLog]) -> Option<Chain<'a>> {
    (0..10).find_map(|_| {
        let chain = journal.chain(logs.iter().map(|log| &log.handle));
        if chain.is_none() {
            std::thread::yield_now();
        }
        chain
    })
}

fn tickets(disk: &SimDisk, shard: usize) -> Vec<PathBuf> {
    let names = disk.list(&dir(shard)).unwrap_or_default().into_iter();
    let tickets = names.filter(|it| it.name.starts_with("ticket.") && !it.name.ends_with(".tmp"));
    tickets.map(|it| dir(shard).join(it.name)).collect()
}

fn after_power_cut(disk: &SimDisk, seed: u64) -> SimDisk {
    let disk = disk.fork();
    disk.power_cut(seed);
    disk
}

fn read(disk: &SimDisk, shard: usize) -> Result<Vec<(u64, String)>, OpenRefused> {
    let (log, _) = Log::open(Arc::new(disk.clone()), &dir(shard), OPTIONS)?;
    Ok(values(&log.reader(), log.start()))
}

fn assert_survives_power_cuts(disk: &SimDisk, records: u64) {
    for seed in 0..20 {
        let disk = after_power_cut(disk, seed);
        drop(recover(&disk));
        assert_eq!(read(&disk, 0).unwrap(), expected(0..records), "seed {seed}");
    }
}

#[test]
fn the_logs_that_write_during_one_flush_share_the_next() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let logs: Vec<_> = (0..256).map(|it| OpenLog::busy(&journal, it)).collect();
    let (entered, is_flushing) = mpsc::channel();
    let release = Arc::new(Barrier::new(2));
    let (hooked, held) = (disk.clone(), Arc::clone(&release));
    disk.set_hook(Some(Arc::new(move |call| {
        if call.kind == CallKind::Sync {
            hooked.set_hook(None);
            entered.send(()).unwrap();
            held.wait();
        }
    })));
    let before = journal.activity().flushes.started;

    logs[0].handle.write(batch(5, 1), Offset(6));
    is_flushing.recv().unwrap();
    for log in &logs[1..] {
        log.handle.write(batch(5, 1), Offset(6));
        log.events.wait(|it| *it == Event::Written(6));
        assert!(!log.events.all().contains(&Event::Flushed(6)));
    }
    release.wait();
    for log in &logs {
        log.events.wait(|it| *it == Event::Flushed(6));
    }
    let flushes = journal.activity().flushes.started - before;
    assert!(flushes <= 256 / 20, "{flushes} flushes");
}

#[test]
fn batches_that_are_queued_together_share_a_flush() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let [log, other] = [0, 1].map(|shard| OpenLog::busy(&journal, shard));
    let together = log.handle.together();
    log.handle.write(batch(5, 1), Offset(6));
    other.commit(5);
    log.handle.write(batch(6, 1), Offset(7));
    drop(together);
    let events = log.events.wait(|it| *it == Event::Flushed(7));
    assert!(!events.contains(&Event::Flushed(6)), "{events:?}");
}

#[test]
fn a_group_log_is_replayed_while_its_shard_has_no_data_log() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let (group, events) = (dir(0).with_file_name("group"), Arc::new(Events::default()));
    let listener = Arc::new(Listener(Arc::clone(&events)));
    let opened = journal.open_log(&group, OPTIONS, SyncMode::OnCommit, listener);
    let handle = opened.unwrap().0;
    let log = OpenLog { handle, events };
    (0..5).for_each(|offset| log.commit(offset));

    let disk = after_power_cut(&disk, 1);
    drop(start(&disk, 1 << 20));
    let (log, _) = Log::open(Arc::new(disk), &group, OPTIONS).unwrap();
    assert_eq!(values(&log.reader(), Offset(0)), expected(0..5));
}

#[test]
fn the_files_keep_their_entries_while_a_directory_cannot_be_listed() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let _log = OpenLog::busy(&journal, 0);

    let disk = after_power_cut(&disk, 1);
    disk.fail_reads(dir(0).parent().unwrap());
    let journal = start(&disk, 1 << 20);
    OpenLog::busy(&journal, 1).handle.close().unwrap();
    drop(journal);
    disk.heal();
    assert!(holds(&disk, "record-4"));
    assert_survives_power_cuts(&disk, 5);
}

#[test]
fn a_large_batch_is_written_only_once() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let events = Arc::new(Events::default());
    let listener = Arc::new(Listener(Arc::clone(&events)));
    let opened = journal.open_log(&dir(0), LogOptions::default(), SyncMode::OnCommit, listener);
    let handle = opened.unwrap().0;
    let log = OpenLog { handle, events };
    (0..5).for_each(|offset| log.commit(offset));
    let large = batch_at(5, 1, 0, WRITE_AHEAD_ENTRY_BYTES_MAX as usize);
    log.handle.write(large, Offset(6));
    log.events.wait(|it| *it == Event::Flushed(6));
    log.commit(6);

    assert!(holds(&disk, "record-6") && !holds(&disk, "record-5"));
    assert_survives_power_cuts(&disk, 7);
}

fn holds(disk: &SimDisk, text: &str) -> bool {
    let contents = FILES.map(|file| disk.contents(Path::new(file)).unwrap());
    String::from_utf8_lossy(&contents.concat()).contains(text)
}

#[test]
fn a_failed_round_costs_no_log_its_writes() {
    for kind in [CallKind::Write, CallKind::Sync] {
        let disk = SimDisk::new(1);
        let journal = start(&disk, 1 << 20);
        let log = OpenLog::busy(&journal, 0);
        let hooked = disk.clone();
        disk.set_hook(Some(Arc::new(move |call| {
            if call.kind == kind && call.path == Path::new(FILES[0]) {
                hooked.set_hook(None);
                hooked.fail_next(kind, Fault::Io);
            }
        })));
        for offset in 5..8 {
            log.commit(offset);
            assert_survives_power_cuts(&disk, offset + 1);
        }
        assert!(holds(&disk, "record-7"));
    }
}

#[test]
fn a_log_whose_segment_cannot_be_flushed_gets_its_records_back_from_the_file() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let log = OpenLog::busy(&journal, 0);
    disk.fail_next(CallKind::Sync, Fault::Io);
    log.handle.roll().unwrap_err();
    // The kernel drops the pages that it could not write.
    let segment = disk.open(&dir(0).join(format!("{:020}.log", 0))).unwrap();
    segment.set_len(2 * batch(0, 1).len() as u64).unwrap();
    log.handle.close().unwrap_err();

    let poisoned = Event::Failed(5, WriteFailure::Poisoned);
    assert_eq!(log.events.all().last(), Some(&poisoned));
    assert_eq!(read(&disk, 0).unwrap(), expected(0..5));
}

#[test]
fn a_log_that_rolls_or_closes_is_whole_without_the_files() {
    let steps: [fn(&LogHandle); 2] = [|log| log.roll().unwrap(), |log| log.close().unwrap()];
    for step in steps {
        let disk = SimDisk::new(1);
        let journal = start(&disk, 1 << 20);
        let log = OpenLog::busy(&journal, 0);
        step(&log.handle);
        for seed in 0..20 {
            let disk = after_power_cut(&disk, seed);
            assert_eq!(read(&disk, 0).unwrap(), expected(0..5));
        }
    }
}

#[test]
fn after_a_power_cut_no_tool_takes_a_log_for_whole_until_it_is_replayed() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let _log = OpenLog::busy(&journal, 0);
    assert_eq!(inspect(&disk, &dir(0)).unwrap().verdict, Verdict::Clean);

    let disk = after_power_cut(&disk, 1);
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let inspection = inspect(&disk, &dir(0)).unwrap();
    assert_eq!(inspection.verdict, Verdict::WouldRepair);
    let refusals = [
        inspection.reason.unwrap(),
        read(&disk, 0).unwrap_err().to_string(),
        felix_journal::backup::open_copy(&shared, &dir(0))
            .unwrap_err()
            .to_string(),
        inspect::read_batches(&disk, &dir(0), |_| Ok(()))
            .unwrap_err()
            .to_string(),
        repair::cut(&disk, &dir(0), Offset(0), 0)
            .unwrap_err()
            .to_string(),
        replica::is_intact(&disk, &dir(0), OPTIONS)
            .unwrap_err()
            .to_string(),
    ];
    for refusal in refusals {
        assert!(
            refusal.contains("only in the write-ahead files"),
            "{refusal}"
        );
    }
}

#[test]
fn a_bad_file_stops_only_the_logs_that_used_it_until_their_loss_is_accepted() {
    let faults: [fn(&SimDisk, &Path); 3] = [
        |disk, file| disk.flip(file, 60, 0).unwrap(),
        |disk, file| disk.fail_reads(file),
        |disk, file| felix_journal::durable::unlink(disk, file).unwrap(),
    ];
    for fault in faults {
        let disk = SimDisk::new(1);
        let journal = start(&disk, 1 << 20);
        let _busy = OpenLog::busy(&journal, 0);
        OpenLog::busy(&journal, 1).handle.close().unwrap();
        let killed = disk.fork();
        killed.kill();
        let disk = after_power_cut(&disk, 1);
        for disk in [&killed, &disk] {
            fault(disk, Path::new(FILES[0]));
            drop(start(disk, 1 << 20));
        }

        assert_eq!(read(&killed, 0).unwrap(), expected(0..5));
        assert_eq!(read(&disk, 1).unwrap(), expected(0..5));
        assert!(has_lost_its_tail(&read(&disk, 0).unwrap_err()));
        assert_eq!(
            inspect(&disk, &dir(0)).unwrap().verdict,
            Verdict::WouldRefuse
        );
        assert!(!replica::is_intact(&disk, &dir(0), OPTIONS).unwrap());
        replica::accept_lost_tail(&disk, &dir(0)).unwrap();
        assert!(read(&disk, 0).unwrap().starts_with(&expected(0..2)));
    }
}

fn has_lost_its_tail(refused: &OpenRefused) -> bool {
    matches!(refused, OpenRefused::Damaged(damage) if damage.kind == DamageKind::LostTail)
}

#[test]
fn damage_to_the_last_round_is_noticed_once_the_journal_has_been_quiet() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let _log = OpenLog::busy(&journal, 0);
    let (synced, next_sync) = mpsc::channel();
    disk.set_hook(Some(Arc::new(move |call| {
        if call.kind == CallKind::Sync {
            let _ = synced.send(());
        }
    })));
    next_sync.recv().unwrap();

    let (disk, file) = (disk.fork(), Path::new(FILES[0]));
    let contents = disk.contents(file).unwrap();
    let last = contents.windows(8).position(|it| it == b"record-4");
    disk.flip(file, last.unwrap() as u64, 0).unwrap();
    disk.power_cut(1);
    drop(recover(&disk));
    assert!(has_lost_its_tail(&read(&disk, 0).unwrap_err()));
}

#[test]
fn a_log_that_cannot_be_replayed_keeps_the_files_but_stops_no_other_log() {
    let disk = SimDisk::new(1);
    let journal = start(&disk, 1 << 20);
    let _log = OpenLog::busy(&journal, 0);
    let disk = after_power_cut(&disk, 1);
    let hooked = disk.clone();
    disk.set_hook(Some(Arc::new(move |call| {
        if call.kind == CallKind::Write && call.path.starts_with(dir(0)) {
            hooked.fail_next(CallKind::Write, Fault::Io);
        }
    })));
    let journal = start(&disk, 1 << 20);
    assert!(matches!(
        OpenLog::open(&journal, 0),
        Err(OpenRefused::Io(_))
    ));
    let _other = OpenLog::busy(&journal, 1);
    assert_survives_power_cuts(&disk, 5);

    let (renamed, next_rename) = mpsc::channel();
    disk.set_hook(Some(Arc::new(move |call| {
        if call.kind == CallKind::Rename && call.path == Path::new(FILES[0]) {
            let _ = renamed.send(());
        }
    })));
    next_rename.recv().unwrap();
    assert_eq!(read(&disk, 0).unwrap(), expected(0..5));
}
