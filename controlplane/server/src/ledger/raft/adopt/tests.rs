//! Migrates disk ledgers on a disk that fails.

use felix_journal::disk::Fault;
use felix_journal::{Log, SimDisk};

use super::*;
use crate::ledger::contract::{append, read_all, refresh};
use crate::ledger::raft::tests::rot;
use crate::ledger::{MemoryLedger, RefreshChange, batch};

const ROOT: &str = "/data";

#[test]
fn a_migration_that_is_interrupted_at_any_step_loses_nothing() {
    for step in 0.. {
        let (disk, ledger) = (disk_ledger(), MemoryLedger::new());
        let call = disk.calls() + step;
        disk.fail(call, Fault::Io);
        if start(&disk, &ledger).is_ok() {
            assert_is_whole(&ledger);
        }
        let is_done = disk.calls() <= call;
        disk.power_cut(step);
        start(&disk, &ledger).unwrap();
        assert_is_whole(&ledger);
        assert!(!is_there(&disk, Path::new(ROOT)).unwrap(), "step {step}");
        if is_done {
            return assert!(step > 5);
        }
    }
}

#[test]
fn a_raft_ledger_with_other_records_is_left_alone() {
    let (disk, ledger) = (disk_ledger(), MemoryLedger::new());
    append(&ledger, 0, &["a", "other"]);
    let refused = start(&disk, &ledger).unwrap_err();
    assert!(matches!(refused, AdoptFailed::Differs { revision: 2 }));
    assert_eq!(read_all(&ledger, 0), ["a", "other"]);
}

#[test]
fn a_corrupt_tail_blocks_every_start_until_the_marker_is_removed() {
    let (disk, ledger) = (disk_ledger(), MemoryLedger::new());
    rot(&disk, &Path::new(ROOT).join(LEDGER));
    for _ in 0..3 {
        let refused = start(&disk, &ledger).unwrap_err().to_string();
        assert!(refused.contains("Restore a backup"), "{refused}");
        assert!(refused.contains(LOST), "{refused}");
    }
    durable::unlink(&disk, &Path::new(ROOT).join(LOST)).unwrap();
    start(&disk, &ledger).unwrap();
    assert_eq!(read_all(&ledger, 0), ["a", "b", "c"]);
}

#[test]
fn a_corrupt_tail_is_recorded_before_it_is_truncated() {
    let (rotten, ledger) = (disk_ledger(), MemoryLedger::new());
    rot(&rotten, &Path::new(ROOT).join(LEDGER));
    // Whichever disk call fails, the next start still reports the loss.
    for call in rotten.calls().. {
        let disk = rotten.fork();
        disk.fail(call, Fault::Io);
        assert!(start(&disk, &ledger).is_err());
        if disk.calls() <= call {
            return assert!(call > rotten.calls(), "the start made no disk call");
        }
        disk.heal();
        let again = start(&disk, &ledger).unwrap_err().to_string();
        assert!(again.contains(LOST), "call {call}: {again}");
    }
}

/// Builds the data of a `disk` backend that was killed. It has two records in its archive, two in its log, and a refresh.
fn disk_ledger() -> SimDisk {
    let simulated = SimDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
    let dir = Path::new(ROOT).join(LEDGER);
    durable::create_dirs(&*disk, Path::new(ROOT)).unwrap();
    let (mut log, _) = Log::open(Arc::clone(&disk), &dir, LogOptions::default()).unwrap();
    let archive = Archive::open(Arc::clone(&disk), &dir, log.reader(), log.start()).unwrap();
    batch::append(&mut log, &["a".into(), "b".into()]).unwrap();
    log.sync().unwrap();
    let end = log.close_segment().unwrap();
    archive.extend(end).unwrap();
    log.forget_before(end).unwrap();
    for record in ["c", "d"] {
        batch::append(&mut log, &[record.into()]).unwrap();
        log.sync().unwrap();
    }
    let mut refreshes = RefreshLog::open(disk, Path::new(ROOT).join(REFRESHES)).unwrap();
    let change = RefreshChange::Store(vec![refresh("session", 7)]);
    refreshes.change(&change).unwrap();
    simulated
}

fn start(disk: &SimDisk, ledger: &MemoryLedger) -> Result<(), AdoptFailed> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    if is_there(&*disk, Path::new(ROOT))? {
        adopt(&disk, Path::new(ROOT), ledger)?;
    }
    Ok(())
}

fn assert_is_whole(ledger: &MemoryLedger) {
    assert_eq!(read_all(ledger, 0), ["a", "b", "c", "d"]);
    assert_eq!(ledger.refreshes(None), Ok(vec![refresh("session", 7)]));
}
