//! Runs the ledger contract tests on a disk ledger, and tests disk failures.

use std::path::Path;

use felix_journal::disk::{Call, CallKind, Fault};
use felix_journal::{RealDisk, SimDisk};

use super::super::contract::{Stand, append, keeps, ledger_contract, read_all};
use super::*;

struct Directory(tempfile::TempDir);

impl Stand for Directory {
    fn open(&self) -> Box<dyn Ledger> {
        Box::new(open(Arc::new(RealDisk), self.0.path()))
    }

    fn several(&self) -> bool {
        false
    }
}

ledger_contract!(Directory(tempfile::tempdir().unwrap()));

#[test]
fn acknowledged_appends_survive_a_power_cut() {
    for seed in 0..50 {
        let disk = Arc::new(SimDisk::new(seed));
        let dir = Path::new("/data");
        let ledger = open(Arc::clone(&disk) as _, dir);
        let records: Vec<String> = (0..seed).map(|n| format!("record {n}")).collect();
        for (n, record) in records.iter().enumerate() {
            append(&ledger, n as u64, &[record]);
        }
        drop(ledger);
        disk.power_cut(seed);
        let ledger = open(disk as _, dir);
        assert_eq!(read_all(&ledger, 0), records, "seed {seed}");
    }
}

#[test]
fn a_trim_empties_the_log_and_a_failure_at_any_step_of_it_loses_nothing() {
    let (dir, mut failing) = (Path::new("/data"), 0);
    loop {
        failing += 1;
        let disk = Arc::new(SimDisk::new(failing));
        let ledger = open(Arc::clone(&disk) as _, dir);
        append(&ledger, 0, &["a", "b"]);
        ledger.trim().unwrap();
        append(&ledger, 2, &["c"]);
        let call = disk.calls() + failing - 1;
        disk.fail(call, Fault::Io);
        let trimmed = ledger.trim();
        let is_done = trimmed.is_ok() && disk.calls() <= call;
        drop(ledger);
        disk.heal();
        disk.power_cut(failing);
        let ledger = open(disk as _, dir);
        append(&ledger, 3, &["d"]);
        ledger.trim().unwrap();
        assert_eq!(ledger.writing().log.start(), Offset(4));
        assert_eq!(read_all(&ledger, 0), ["a", "b", "c", "d"], "call {failing}");
        if is_done {
            return assert!(failing > 5);
        }
    }
}

/// Builds a ledger whose last acknowledged record is corrupt.
fn rotten(dir: &Path) -> Arc<SimDisk> {
    let disk = Arc::new(SimDisk::new(1));
    let ledger = open(Arc::clone(&disk) as _, dir);
    append(&ledger, 0, &["a"]);
    append(&ledger, 1, &["acknowledged"]);
    drop(ledger);
    rot(&disk, &dir.join("ledger"));
    disk
}

#[test]
fn a_corrupt_tail_blocks_every_start_until_the_marker_is_removed() {
    let dir = Path::new("/data");
    let disk = rotten(dir);
    let start = || {
        let (cluster, node) = ("test".parse().unwrap(), "node".parse().unwrap());
        let data_dir = DataDir::open(&*disk, dir, &cluster, &node).unwrap();
        DiskLedger::open(Arc::clone(&disk) as _, data_dir)
    };
    for _ in 0..3 {
        let refused = start().map(|_| ()).unwrap_err().to_string();
        assert!(refused.contains("Restore a backup"), "{refused}");
        assert!(refused.contains("ledger.lost"), "{refused}");
    }
    felix_journal::durable::unlink(&*disk, &dir.join("ledger.lost")).unwrap();
    assert_eq!(read_all(&start().unwrap(), 0), ["a"]);
}

#[test]
fn a_corrupt_tail_is_recorded_before_it_is_truncated() {
    let dir = Path::new("/data");
    let disk = rotten(dir);
    // Whichever disk call fails, the next start still reports the loss.
    let calls = disk.calls();
    let start = |disk: &Arc<SimDisk>| {
        let (cluster, node) = ("test".parse().unwrap(), "node".parse().unwrap());
        let data_dir = DataDir::open(&**disk, dir, &cluster, &node);
        let data_dir = data_dir.map_err(|why| why.to_string())?;
        let ledger = DiskLedger::open(Arc::clone(disk) as _, data_dir);
        ledger.map(|_| ()).map_err(|why| why.to_string())
    };
    for last in calls.. {
        let disk = Arc::new(disk.fork());
        disk.fail(last, Fault::Io);
        assert!(start(&disk).is_err());
        if disk.calls() <= last {
            assert!(last > calls, "the start made no disk call");
            return;
        }
        disk.heal();
        let again = start(&disk).unwrap_err();
        assert!(again.contains("ledger.lost"), "call {last}: {again}");
    }
}

/// Changes one bit of the last batch in a log.
pub(crate) fn rot(disk: &SimDisk, log: &Path) {
    let entries = Disk::list(disk, log).unwrap();
    let names = entries.into_iter().map(|entry| entry.name);
    let newest = names.filter(|name| name.ends_with(".log")).max().unwrap();
    let newest = log.join(newest);
    let end = disk.contents(&newest).unwrap().len() as u64;
    disk.flip(&newest, end - 1, 0).unwrap();
}

#[test]
fn a_failed_sync_ends_all_appends_until_the_ledger_is_opened_again() {
    let disk = Arc::new(SimDisk::new(1));
    let dir = Path::new("/data");
    let ledger = open(Arc::clone(&disk) as _, dir);
    append(&ledger, 0, &["a"]);
    let failing = Arc::clone(&disk);
    disk.set_hook(Some(Arc::new(move |call: &Call| {
        if call.kind == CallKind::Sync {
            failing.fail(call.number, Fault::Io);
        }
    })));
    let refused = ledger.append(Revision(1), &[Bytes::from("lost")]);
    assert!(
        matches!(refused, Err(AppendRefused::Failed(_))),
        "{refused:?}"
    );
    disk.set_hook(None);
    disk.heal();
    let again = ledger.append(Revision(1), &[Bytes::from("b")]);
    assert!(matches!(again, Err(AppendRefused::Failed(_))), "{again:?}");
    drop(ledger);
    disk.power_cut(1);
    let ledger = open(disk as _, dir);
    let held = read_all(&ledger, 0);
    assert_eq!(held.first().map(String::as_str), Some("a"));
    append(&ledger, held.len() as u64, &["c"]);
}

#[test]
fn a_full_disk_refuses_appends_as_full_and_recovers() {
    let disk = Arc::new(SimDisk::new(1));
    let ledger = open(Arc::clone(&disk) as _, Path::new("/data"));
    append(&ledger, 0, &["a"]);
    disk.full(0);
    let record = Bytes::from(vec![b'x'; 1 << 20]);
    assert_eq!(
        ledger.append(Revision(1), &[record]),
        Err(AppendRefused::Full)
    );
    assert_eq!(ledger.revision(), Revision(1));
    disk.full(u64::MAX);
    append(&ledger, 1, &["b"]);
    assert_eq!(read_all(&ledger, 0), ["a", "b"]);
}

fn open(disk: Arc<dyn Disk>, dir: &Path) -> DiskLedger {
    let (cluster, node) = ("test".parse().unwrap(), "node".parse().unwrap());
    let dir = DataDir::open(&*disk, dir, &cluster, &node).unwrap();
    DiskLedger::open(disk, dir).unwrap()
}
