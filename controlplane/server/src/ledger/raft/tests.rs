//! Runs the ledger contract tests with one and with three Raft members, and tests failures that are specific to Raft.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use felix_journal::disk::{CallKind, Fault};
use felix_journal::{Disk, RealDisk, SimDisk, durable};
use felix_meta::Revision;
use tokio::sync::watch;

use super::*;
use crate::ledger::contract::{Stand, append, keeps, ledger_contract, read_all};
use crate::ledger::{
    AppendRefused, ConfirmFailed, Ledger, LedgerStatus, ReadFailed, Refresh, RefreshChange,
};

struct One(tempfile::TempDir);

impl Stand for One {
    fn open(&self) -> Box<dyn Ledger> {
        Box::new(alone(Arc::new(RealDisk), self.0.path()))
    }

    fn several(&self) -> bool {
        false
    }
}

mod one_member {
    use super::*;

    ledger_contract!(One(tempfile::tempdir().unwrap()));
}

mod three_members {
    use super::*;

    ledger_contract!(Three::new());
}

#[test]
fn a_single_members_acknowledged_appends_survive_a_power_cut() {
    for seed in 0..20 {
        let disk = Arc::new(SimDisk::new(seed));
        let dir = Path::new("/data");
        let ledger = alone(Arc::clone(&disk) as _, dir);
        let records: Vec<String> = (0..seed).map(|n| format!("record {n}")).collect();
        for (n, record) in records.iter().enumerate() {
            append(&ledger, n as u64, &[record]);
        }
        // Cut the power first, so that a clean shutdown cannot save anything.
        disk.power_cut(seed);
        drop(ledger);
        let ledger = alone(disk as _, dir);
        assert_eq!(read_all(&ledger, 0), records, "seed {seed}");
    }
}

#[test]
fn a_full_disk_refuses_appends_as_full_and_recovers() {
    let disk = Arc::new(SimDisk::new(1));
    let ledger = alone(Arc::clone(&disk) as _, Path::new("/data"));
    append(&ledger, 0, &["a"]);
    disk.full(0);
    let refused = ledger.append(Revision(1), &[Bytes::from_static(b"x")]);
    assert_eq!(refused, Err(AppendRefused::Full));
    disk.full(u64::MAX);
    append(&ledger, 1, &["b"]);
    assert_eq!(read_all(&ledger, 0), ["a", "b"]);
}

#[test]
fn a_failed_sync_ends_all_appends_until_the_ledger_is_opened_again() {
    let disk = Arc::new(SimDisk::new(1));
    let dir = Path::new("/data");
    append(&alone(Arc::clone(&disk) as _, dir), 0, &["a"]);
    let mut impatient = options(1, BTreeMap::new(), false);
    impatient.timing.answer = Duration::from_secs(1);
    let ledger = RaftLedger::open_in(Arc::clone(&disk) as _, dir, None, impatient, None).unwrap();
    while ledger.confirm().is_err() {}
    disk.fail_next(CallKind::Sync, Fault::Io);
    for record in ["lost", "refused"] {
        assert!(ledger.append(Revision(1), &[record.into()]).is_err());
    }
    drop(ledger);
    disk.power_cut(1);
    let ledger = alone(disk as _, dir);
    assert_eq!(read_all(&ledger, 0)[0], "a");
    append(&ledger, ledger.revision().0, &["c"]);
}

#[test]
fn a_failure_at_any_step_of_a_trim_loses_nothing() {
    let dir = Path::new("/data");
    for step in 0.. {
        let disk = Arc::new(SimDisk::new(step));
        let ledger = alone(Arc::clone(&disk) as _, dir);
        append(&ledger, 0, &["a", "b"]);
        ledger.trim().unwrap();
        append(&ledger, 2, &["c"]);
        let call = disk.calls() + step;
        disk.fail(call, Fault::Io);
        let is_done = ledger.trim().is_ok() && disk.calls() <= call;
        drop(ledger);
        disk.power_cut(step);
        let ledger = alone(disk as _, dir);
        append(&ledger, 3, &["d"]);
        ledger.trim().unwrap();
        assert_eq!(read_all(&ledger, 0), ["a", "b", "c", "d"], "step {step}");
        if is_done {
            return assert!(step > 5);
        }
    }
}

#[test]
fn a_directory_of_another_member_or_cluster_is_refused_with_both_names() {
    let dir = tempfile::tempdir().unwrap();
    drop(alone(Arc::new(RealDisk), dir.path()));
    let other = MemberOptions {
        member: 2,
        ..options(1, BTreeMap::new(), false)
    };
    let refused = RaftLedger::open_in(Arc::new(RealDisk), dir.path(), None, other, None);
    let refused = refused.unwrap_err().to_string();
    assert!(
        refused.ends_with("belongs to member 1 of cluster test, not to member 2 of cluster test"),
        "{refused}"
    );
}

#[test]
fn a_directory_with_a_missing_file_is_refused() {
    for part in ["vote.json", "log.json"] {
        let dir = tempfile::tempdir().unwrap();
        let ledger = alone(Arc::new(RealDisk), dir.path());
        append(&ledger, 0, &["a"]);
        drop(ledger);
        std::fs::remove_file(dir.path().join(RAFT).join(part)).unwrap();
        let again = RaftLedger::open_in(
            Arc::new(RealDisk),
            dir.path(),
            None,
            options(1, BTreeMap::new(), false),
            None,
        );
        let refused = again.unwrap_err().to_string();
        assert!(refused.contains(part), "{refused}");
    }
}

#[test]
fn a_member_that_lost_log_entries_is_refused_until_the_marker_is_removed() {
    let disk = Arc::new(SimDisk::new(1));
    let dir = Path::new("/data");
    let ledger = alone(Arc::clone(&disk) as _, dir);
    append(&ledger, 0, &["a"]);
    append(&ledger, 1, &["acknowledged"]);
    drop(ledger);
    rot(&disk, &dir.join(RAFT).join("log-0"));
    for _ in 0..3 {
        let start = RaftLedger::open_in(
            Arc::clone(&disk) as _,
            dir,
            None,
            options(1, BTreeMap::new(), false),
            None,
        );
        let refused = start.unwrap_err().to_string();
        assert!(
            refused.contains("lost entries that it acknowledged"),
            "{refused}"
        );
    }
    durable::unlink(&*disk, &dir.join(RAFT).join("lost")).unwrap();
    let ledger = alone(disk as _, dir);
    assert_eq!(read_all(&ledger, 0)[0], "a");
    append(&ledger, ledger.revision().0, &["b"]);
}

#[test]
fn a_member_that_lost_only_its_identity_file_is_refused_and_keeps_its_log() {
    let dir = tempfile::tempdir().unwrap();
    append(&alone(Arc::new(RealDisk), dir.path()), 0, &["a"]);
    let (file, aside) = (
        dir.path().join(RAFT).join("member.json"),
        dir.path().join("aside"),
    );
    std::fs::rename(&file, &aside).unwrap();
    let start = RaftLedger::open_in(
        Arc::new(RealDisk),
        dir.path(),
        None,
        options(1, BTreeMap::new(), false),
        None,
    );
    let refused = start.unwrap_err().to_string();
    assert!(refused.contains("member.json: it is missing"), "{refused}");
    std::fs::rename(&aside, &file).unwrap();
    append(&alone(Arc::new(RealDisk), dir.path()), 1, &["b"]);
}

#[test]
fn a_stopped_member_claims_no_leadership_and_confirms_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let ledger = alone(Arc::new(RealDisk), dir.path());
    append(&ledger, 0, &["a"]);
    assert!(ledger.standing().leads);
    let core = Arc::clone(ledger.core());
    drop(ledger);
    assert!(!core.leads());
    assert_eq!(core.leader(), None);
    assert!(core.why_not().is_some());
}

#[test]
fn a_single_member_purges_its_raft_log_and_keeps_every_record() {
    let dir = tempfile::tempdir().unwrap();
    let small = || MemberOptions {
        layout: Layout {
            segment_bytes: 2048,
            snapshot_entries: 20,
            keep_entries: 5,
        },
        ..options(1, BTreeMap::new(), false)
    };
    let open = || RaftLedger::open_in(Arc::new(RealDisk), dir.path(), None, small(), None).unwrap();
    let ledger = open();
    let records: Vec<String> = (0..300).map(|n| format!("record {n}")).collect();
    for (n, record) in records.iter().enumerate() {
        append(&ledger, n as u64, &[record]);
    }
    drop(ledger);
    let ledger = open();
    assert_eq!(read_all(&ledger, 0), records);
    append(&ledger, 300, &["more"]);
    drop(ledger);
    let log: u64 = std::fs::read_dir(dir.path().join(RAFT).join("log-0"))
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum();
    assert!(log < 20_000, "the raft log still has {log} bytes");
}

#[test]
fn a_few_large_records_trigger_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let ledger = alone(Arc::new(RealDisk), dir.path());
    let large = Bytes::from(vec![7; 4 * 1024 * 1024]);
    for at in 0..10 {
        ledger
            .append(Revision(at), std::slice::from_ref(&large))
            .unwrap();
    }
    let begun = std::time::Instant::now();
    while ledger.core().metrics().snapshot.is_none() {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "no checkpoint was written"
        );
        std::thread::yield_now();
    }
}

/// Three members in one process, over disks in memory.
struct Three {
    ledgers: Vec<Arc<RaftLedger>>,
    opened: Mutex<usize>,
}

impl Three {
    fn new() -> Self {
        let wires = Wires::default();
        let peers: BTreeMap<u64, String> = (1..=3)
            .map(|member| (member, format!("member-{member}:1")))
            .collect();
        let ledgers: Vec<Arc<RaftLedger>> = (1..=3)
            .map(|member| {
                let ledger = RaftLedger::open_in(
                    Arc::new(SimDisk::new(member)),
                    Path::new("/data"),
                    None,
                    options(member, peers.clone(), true),
                    Some(Arc::new(wires.clone())),
                )
                .unwrap();
                wires
                    .0
                    .lock()
                    .unwrap()
                    .insert(member, Arc::downgrade(ledger.core()));
                Arc::new(ledger)
            })
            .collect();
        for ledger in &ledgers {
            while ledger.confirm().is_err() {}
        }
        Self {
            ledgers,
            opened: Mutex::new(0),
        }
    }
}

impl Stand for Three {
    fn open(&self) -> Box<dyn Ledger> {
        // The first three calls return the three members. Later calls return the first member again.
        let mut opened = self.opened.lock().unwrap();
        let ledger = Arc::clone(self.ledgers.get(*opened).unwrap_or(&self.ledgers[0]));
        *opened += 1;
        Box::new(Shared(ledger, Arc::clone(&self.ledgers[0])))
    }

    fn several(&self) -> bool {
        true
    }
}

/// A member, paired with a second member that stores snapshots for it. Snapshots are not replicated, but a test that
/// reopens a ledger may get a different member and still expects to find the same snapshot.
#[derive(Debug)]
struct Shared(Arc<RaftLedger>, Arc<RaftLedger>);

impl Ledger for Shared {
    fn revision(&self) -> Revision {
        self.0.revision()
    }

    fn watch(&self) -> watch::Receiver<Revision> {
        self.0.watch()
    }

    fn append(&self, expected: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        self.0.append(expected, records)
    }

    fn read_after(&self, after: Revision, bytes_max: usize) -> Result<Vec<Bytes>, ReadFailed> {
        self.0.read_after(after, bytes_max)
    }

    fn confirm(&self) -> Result<Revision, ConfirmFailed> {
        self.0.confirm()
    }

    fn keep_snapshot(&self, at: Revision, state: &[u8]) -> Result<(), ReadFailed> {
        self.1.keep_snapshot(at, state)
    }

    fn snapshot(&self) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed> {
        self.1.snapshot()
    }

    fn rewrite_archive(
        &self,
        through: Revision,
        rewrite: crate::ledger::Rewrite<'_>,
    ) -> Result<(), ReadFailed> {
        self.0.trim()?;
        self.0.rewrite_archive(through, rewrite)
    }

    fn pool_heartbeats(
        &self,
        heard: &[felix_meta::BrokerId],
    ) -> Option<crate::ledger::HeartbeatCounts> {
        self.0.pool_heartbeats(heard)
    }

    fn pool_disks(
        &self,
        reports: &crate::ledger::DiskReports,
    ) -> Option<crate::ledger::DiskReports> {
        self.0.pool_disks(reports)
    }

    fn pool_reports(
        &self,
        exchange: &crate::ledger::ReportExchange,
    ) -> Option<Vec<crate::ledger::PooledReport>> {
        self.0.pool_reports(exchange)
    }

    fn change_refreshes(&self, change: &RefreshChange) -> Result<(), AppendRefused> {
        self.0.change_refreshes(change)
    }

    fn refreshes(&self, sessions: Option<&[String]>) -> Result<Vec<Refresh>, ReadFailed> {
        self.0.refreshes(sessions)
    }

    fn standing(&self) -> LedgerStatus {
        self.0.standing()
    }

    fn close(self: Box<Self>) {}
}

/// An in-process transport between members.
#[derive(Clone, Debug, Default)]
struct Wires(Arc<Mutex<BTreeMap<u64, Weak<Core>>>>);

impl Transport for Wires {
    fn call(&self, to: &Peer, message: Bytes, deadline: Duration) -> CallFuture<'_> {
        let member = to.member;
        let core = self.0.lock().unwrap().get(&member).and_then(Weak::upgrade);
        Box::pin(async move {
            let core = core.ok_or_else(|| CallFailed::Unreachable {
                member,
                detail: "it is not there".into(),
            })?;
            tokio::time::timeout(deadline, core.answer(None, message))
                .await
                .map_err(|_| CallFailed::Lost {
                    member,
                    detail: "it took too long".into(),
                })
        })
    }
}

fn options(member: u64, peers: BTreeMap<u64, String>, forms: bool) -> MemberOptions {
    MemberOptions {
        cluster: "test".parse().unwrap(),
        member,
        peers,
        forms,
        timing: Timing {
            answer: Duration::from_secs(60),
            ..Timing::default()
        },
        layout: Layout::default(),
        draw: Arc::new(|| {
            let mut bytes = [0; 8];
            getrandom::fill(&mut bytes).unwrap();
            u64::from_le_bytes(bytes)
        }),
    }
}

fn alone(disk: Arc<dyn Disk>, dir: &Path) -> RaftLedger {
    RaftLedger::open_in(disk, dir, None, options(1, BTreeMap::new(), false), None).unwrap()
}

/// Changes one bit of the last batch in a log.
pub(super) fn rot(disk: &SimDisk, log: &Path) {
    let entries = Disk::list(disk, log).unwrap();
    let names = entries.into_iter().map(|entry| entry.name);
    let newest = names.filter(|name| name.ends_with(".log")).max().unwrap();
    let newest = log.join(newest);
    let end = disk.contents(&newest).unwrap().len() as u64;
    disk.flip(&newest, end - 1, 0).unwrap();
}
