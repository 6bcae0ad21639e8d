//! The tests that every kind of ledger must pass.

use std::sync::{Arc, Barrier};

use bytes::Bytes;
use felix_meta::http::DiskSpace;
use felix_meta::{BrokerId, Revision};

use super::{AppendRefused, DiskReports, Ledger, ReadFailed, Refresh, RefreshChange};

/// The storage under a ledger in a test.
pub(crate) trait Stand {
    /// Opens a ledger on this storage. The first one is empty. Earlier ledgers may still be open only if
    /// [`Stand::several`] is true.
    fn open(&self) -> Box<dyn Ledger>;

    /// Whether several ledgers may be open at once.
    fn several(&self) -> bool;
}

macro_rules! promises {
    ($($promise:ident)*) => {
        /// Lists all contract tests. A ledger whose storage is slow to set up can then run them all in one test.
        pub(crate) fn promises() -> Vec<(&'static str, fn(&dyn Stand))> {
            vec![$((stringify!($promise), $promise as fn(&dyn Stand))),*]
        }

        /// Defines one test per contract function. The argument creates a fresh [`Stand`].
        macro_rules! ledger_contract {
            ($stand:expr) => {
                $(
                    #[test]
                    fn $promise() {
                        keeps(&$stand, $crate::ledger::contract::$promise);
                    }
                )*
            };
        }
    };
}

promises!(
    an_empty_ledger_is_at_revision_0_and_reads_as_nothing
    each_record_makes_one_revision_and_reads_back_in_order
    an_append_at_another_revision_is_refused_and_adds_nothing
    an_append_of_nothing_makes_no_revision
    a_page_holds_at_least_one_record_whatever_the_limit
    pages_of_any_size_hold_every_record_once
    a_record_of_4_mib_and_any_bytes_reads_back_as_it_was
    the_latest_snapshot_is_returned
    an_older_snapshot_does_not_replace_a_newer_one
    a_ledger_opened_again_holds_what_was_appended
    a_trimmed_ledger_keeps_its_records_and_accepts_appends
    a_rewrite_changes_only_the_records_up_to_its_revision
    a_writer_from_before_a_trim_loses_the_race
    a_follower_is_notified_of_every_revision
    another_instance_can_confirm_and_read_an_append
    exactly_one_of_two_competing_appends_wins
    racing_writers_neither_lose_nor_duplicate_records
    a_heartbeat_at_one_instance_is_seen_by_another
    the_first_refresh_of_the_highest_generation_is_kept_and_makes_no_revision
);
pub(crate) use ledger_contract;

/// Runs a contract test, then checks that every record up to the newest revision is readable.
pub(crate) fn keeps(stand: &dyn Stand, promise: fn(&dyn Stand)) {
    promise(stand);
    let ledger = stand.open();
    let newest = ledger.confirm().unwrap();
    let mut records = 0;
    while let Ok(page) = ledger.read_after(Revision(records), 1 << 20)
        && !page.is_empty()
    {
        records += page.len() as u64;
    }
    assert_eq!(Revision(records), newest);
}

pub(crate) fn refresh(session: &str, generation: u64) -> Refresh {
    Refresh {
        session_id: session.to_owned(),
        generation,
        secret_sha256: "ab".repeat(32),
        refreshed_at_ms: felix_model::TimeMs(5),
        expires_at_ms: felix_model::TimeMs(u64::MAX),
    }
}

pub(crate) fn the_first_refresh_of_the_highest_generation_is_kept_and_makes_no_revision(
    stand: &dyn Stand,
) {
    let ledger = stand.open();
    assert_eq!(ledger.refreshes(None), Ok(vec![]));
    let rival = Refresh {
        secret_sha256: "cd".repeat(32),
        ..refresh("a", 2)
    };
    for change in [
        RefreshChange::Store(vec![refresh("a", 1), refresh("b", 1)]),
        RefreshChange::Store(vec![refresh("a", 2)]),
        RefreshChange::Store(vec![rival]),
        RefreshChange::Store(vec![refresh("a", 1)]),
        RefreshChange::Forget(vec!["b".into()]),
    ] {
        ledger.change_refreshes(&change).unwrap();
    }
    ledger.close();
    let ledger = stand.open();
    assert_eq!(ledger.confirm(), Ok(Revision(0)));
    for sessions in [None, Some(&["a".into(), "b".into()][..])] {
        assert_eq!(ledger.refreshes(sessions), Ok(vec![refresh("a", 2)]));
    }
    ledger.close();
}

pub(crate) fn an_empty_ledger_is_at_revision_0_and_reads_as_nothing(stand: &dyn Stand) {
    let ledger = stand.open();
    assert_eq!(ledger.revision(), Revision(0));
    assert_eq!(ledger.confirm(), Ok(Revision(0)));
    assert_eq!(ledger.read_after(Revision(0), 1 << 20), Ok(vec![]));
    assert_eq!(ledger.snapshot(), Ok(None));
    let standing = ledger.standing();
    assert!(standing.ready, "{standing:?}");
    ledger.close();
}

pub(crate) fn each_record_makes_one_revision_and_reads_back_in_order(stand: &dyn Stand) {
    let ledger = stand.open();
    append(&*ledger, 0, &["a", "b"]);
    append(&*ledger, 2, &["c"]);
    assert_eq!(ledger.revision(), Revision(3));
    assert_eq!(read_all(&*ledger, 0), ["a", "b", "c"]);
    assert_eq!(read_all(&*ledger, 1), ["b", "c"]);
    assert_eq!(read_all(&*ledger, 3), Vec::<String>::new());
}

pub(crate) fn an_append_at_another_revision_is_refused_and_adds_nothing(stand: &dyn Stand) {
    let ledger = stand.open();
    append(&*ledger, 0, &["a"]);
    let raced = AppendRefused::Raced {
        expected: Revision(0),
        found: Revision(1),
    };
    let refused = ledger.append(Revision(0), &[Bytes::from("x")]);
    assert_eq!(refused, Err(raced));
    // Revision 2 does not exist, so either the caller is wrong or the ledger lost records.
    let ahead = ledger.append(Revision(2), &[Bytes::from("x")]);
    assert!(ahead.is_err(), "{ahead:?}");
    assert_eq!(read_all(&*ledger, 0), ["a"]);
}

pub(crate) fn an_append_of_nothing_makes_no_revision(stand: &dyn Stand) {
    let ledger = stand.open();
    append(&*ledger, 0, &[]);
    assert_eq!(ledger.revision(), Revision(0));
}

pub(crate) fn a_page_holds_at_least_one_record_whatever_the_limit(stand: &dyn Stand) {
    let ledger = stand.open();
    append(&*ledger, 0, &["a long record", "another"]);
    append(&*ledger, 2, &["third"]);
    for after in 0..3 {
        let page = ledger.read_after(Revision(after), 1).unwrap();
        assert!(!page.is_empty(), "after {after}");
    }
}

pub(crate) fn pages_of_any_size_hold_every_record_once(stand: &dyn Stand) {
    let ledger = stand.open();
    let records: Vec<String> = (0..100).map(|n| format!("{n}{}", "x".repeat(n))).collect();
    for (at, some) in records.chunks(7).enumerate() {
        let some: Vec<&str> = some.iter().map(String::as_str).collect();
        append(&*ledger, at as u64 * 7, &some);
    }
    for bytes_max in [1, 10, 100, 1000, 100_000] {
        let found = read_pages(&*ledger, 0, bytes_max).unwrap();
        assert_eq!(found, records, "pages of {bytes_max} bytes");
    }
}

pub(crate) fn a_record_of_4_mib_and_any_bytes_reads_back_as_it_was(stand: &dyn Stand) {
    let ledger = stand.open();
    let large: Bytes = (0..4 << 20).map(|n: u32| (n % 251) as u8).collect();
    let odd = Bytes::from_static(&[0, 255, 10, 13, 39, 92, 0]);
    let records = [odd, large, Bytes::from_static(b" ")];
    ledger.append(Revision(0), &records).unwrap();
    let mut found = Vec::new();
    while found.len() < 3 {
        let after = Revision(found.len() as u64);
        let page = ledger.read_after(after, 1 << 20).unwrap();
        assert!(!page.is_empty());
        found.extend(page);
    }
    assert!(found == records, "a record came back changed");
}

pub(crate) fn the_latest_snapshot_is_returned(stand: &dyn Stand) {
    let ledger = stand.open();
    append(&*ledger, 0, &["a", "b"]);
    ledger.keep_snapshot(Revision(1), br#"{"n":1}"#).unwrap();
    ledger.keep_snapshot(Revision(2), br#"{"n":2}"#).unwrap();
    let newest = (Revision(2), br#"{"n":2}"#.to_vec());
    assert_eq!(ledger.snapshot(), Ok(Some(newest)));
}

pub(crate) fn an_older_snapshot_does_not_replace_a_newer_one(stand: &dyn Stand) {
    let ledger = stand.open();
    append(&*ledger, 0, &["a", "b"]);
    ledger.keep_snapshot(Revision(2), b"newer").unwrap();
    ledger.keep_snapshot(Revision(1), b"older").unwrap();
    let newest = (Revision(2), b"newer".to_vec());
    assert_eq!(ledger.snapshot(), Ok(Some(newest)));
}

pub(crate) fn a_ledger_opened_again_holds_what_was_appended(stand: &dyn Stand) {
    let ledger = stand.open();
    append(&*ledger, 0, &["a"]);
    ledger.close();
    let ledger = stand.open();
    append(&*ledger, 1, &["b", "c"]);
    ledger.keep_snapshot(Revision(3), b"{}").unwrap();
    // Dropping without closing simulates a crash.
    drop(ledger);
    let ledger = stand.open();
    assert_eq!(ledger.confirm(), Ok(Revision(3)));
    assert_eq!(read_all(&*ledger, 0), ["a", "b", "c"]);
    assert_eq!(ledger.snapshot(), Ok(Some((Revision(3), b"{}".to_vec()))));
    append(&*ledger, 3, &["d"]);
}

pub(crate) fn a_trimmed_ledger_keeps_its_records_and_accepts_appends(stand: &dyn Stand) {
    let all: Vec<String> = (0..5000).map(|n| format!("{n:0600}")).collect();
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    for (round, half) in (0..).zip(all.chunks(2500)) {
        let ledger = stand.open();
        for (n, records) in (0..).zip(half.chunks(500)) {
            append(&*ledger, round * 2500 + n * 500, records);
        }
        ledger.trim().unwrap();
    }
    let ledger = stand.open();
    assert_eq!(ledger.confirm(), Ok(Revision(5000)));
    append(&*ledger, 5000, &["last"]);
    for after in [0, 499, 500, 2499, 2500, 2999, 3000, 4999] {
        let page = ledger.read_after(Revision(after), 1).unwrap();
        assert_eq!(page[0], all[after as usize]);
    }
    assert!(read_all(&*ledger, 0) == [&all[..], &["last"]].concat());
}

pub(crate) fn a_rewrite_changes_only_the_records_up_to_its_revision(stand: &dyn Stand) {
    let all: Vec<String> = (0..5000).map(|n| format!("{n:0600}")).collect();
    let mut all: Vec<&str> = all.iter().map(String::as_str).collect();
    let ledger = stand.open();
    for (n, records) in (0..).zip(all.chunks(500)) {
        append(&*ledger, n * 500, records);
    }
    ledger.trim().unwrap();
    let shorten = |records: &mut [Bytes]| {
        records.fill(Bytes::from("short"));
        Ok(true)
    };
    ledger.rewrite_archive(Revision(2700), &shorten).unwrap();
    append(&*ledger, 5000, &["last"]);
    all[..2700].fill("short");
    assert!(read_all(&*ledger, 0) == [&all[..], &["last"]].concat());
}

pub(crate) fn a_writer_from_before_a_trim_loses_the_race(stand: &dyn Stand) {
    if !stand.several() {
        return;
    }
    let ledger = stand.open();
    let other = stand.open();
    append(&*ledger, 0, &["a"]);
    other.confirm().unwrap();
    append(&*ledger, 1, &["b"; 3000]);
    ledger.trim().unwrap();
    for expected in [0, 1] {
        let refused = other.append(Revision(expected), &[Bytes::from("late")]);
        assert!(
            matches!(refused, Err(AppendRefused::Raced { .. })),
            "{refused:?}"
        );
    }
    assert_eq!(other.confirm(), Ok(Revision(3001)));
    append(&*other, 3001, &["c"]);
}

pub(crate) fn a_follower_is_notified_of_every_revision(stand: &dyn Stand) {
    let ledger = stand.open();
    let other = stand.several().then(|| stand.open());
    let follower = other.as_deref().unwrap_or(&*ledger);
    let mut moved = follower.watch();
    for at in 0..5 {
        append(&*ledger, at, &["x"]);
        // The notification must arrive without a call to `confirm`.
        wait(async { moved.wait_for(|seen| seen.0 > at).await.map(|_| ()) });
        assert_eq!(read_all(follower, at).len(), 1);
    }
}

pub(crate) fn another_instance_can_confirm_and_read_an_append(stand: &dyn Stand) {
    let ledger = stand.open();
    let other = stand.several().then(|| stand.open());
    let reader = other.as_deref().unwrap_or(&*ledger);
    for at in 0..20 {
        append(&*ledger, at, &["x"]);
        assert_eq!(reader.confirm(), Ok(Revision(at + 1)));
        assert_eq!(reader.revision(), Revision(at + 1));
        assert_eq!(read_all(reader, at), ["x"]);
    }
}

pub(crate) fn a_heartbeat_at_one_instance_is_seen_by_another(stand: &dyn Stand) {
    let ledger = stand.open();
    if !stand.several() || ledger.standing().kind == "memory" {
        return;
    }
    let other = stand.open();
    let pool = |ledger: &dyn Ledger, heard: &[BrokerId]| {
        (0..100)
            .find_map(|_| {
                ledger
                    .confirm()
                    .ok()
                    .and_then(|_| ledger.pool_heartbeats(heard))
            })
            .unwrap()
    };
    for (hears, watches, free_bytes) in [(&*ledger, &*other, 7), (&*other, &*ledger, 5)] {
        let before = pool(watches, &[]);
        pool(hears, &[BrokerId(1)]);
        let after = pool(watches, &[]);
        assert_ne!(before, after);
        assert!(after.keys().eq([&BrokerId(1)]));
        let disk = DiskSpace {
            free_bytes,
            total_bytes: u64::MAX,
        };
        let reports = DiskReports::from([(BrokerId(1), disk)]);
        let pooled = (0..100).find_map(|_| {
            hears.confirm().ok()?;
            hears.pool_disks(&reports)?;
            watches.pool_disks(&DiskReports::new())
        });
        assert_eq!(pooled, Some(reports));
        let new = vec![super::PooledReport {
            broker: BrokerId(1),
            sequence: free_bytes,
            json: "{}".into(),
        }];
        let exchange = |ledger: &dyn Ledger, new, known| {
            ledger.pool_reports(&super::ReportExchange { new, known })
        };
        let pooled = (0..100).find_map(|_| {
            hears.confirm().ok()?;
            let echo = exchange(hears, new.clone(), vec![(BrokerId(1), free_bytes)])?;
            Some((echo, exchange(watches, Vec::new(), vec![(BrokerId(1), 6)])?))
        });
        assert_eq!(pooled, Some((Vec::new(), new)));
    }
    assert_eq!(
        ledger.confirm(),
        Ok(Revision(0)),
        "heartbeats are not events"
    );
}

pub(crate) fn exactly_one_of_two_competing_appends_wins(stand: &dyn Stand) {
    let one: Arc<dyn Ledger> = stand.open().into();
    let other: Arc<dyn Ledger> = match stand.several() {
        true => stand.open().into(),
        false => Arc::clone(&one),
    };
    for round in 0..20 {
        let start = Arc::new(Barrier::new(2));
        let threads = [&one, &other].map(|ledger| {
            let ledger = Arc::clone(ledger);
            let start = Arc::clone(&start);
            std::thread::spawn(move || {
                start.wait();
                // Both writers append the same bytes, so the ledger cannot identify the winner by content.
                ledger.append(Revision(round), &[Bytes::from("same")])
            })
        });
        let outcomes = threads.map(|thread| thread.join().unwrap());
        let won = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        assert_eq!(won, 1, "round {round}: {outcomes:?}");
        let raced = AppendRefused::Raced {
            expected: Revision(round),
            found: Revision(round + 1),
        };
        assert!(outcomes.contains(&Err(raced)), "{outcomes:?}");
        // The loser sees the winner's record at once.
        assert_eq!(one.revision(), Revision(round + 1));
        assert_eq!(other.revision(), Revision(round + 1));
    }
}

pub(crate) fn racing_writers_neither_lose_nor_duplicate_records(stand: &dyn Stand) {
    let one: Arc<dyn Ledger> = stand.open().into();
    let other: Arc<dyn Ledger> = match stand.several() {
        true => stand.open().into(),
        false => Arc::clone(&one),
    };
    let threads = [(&one, "a"), (&other, "b")].map(|(ledger, name)| {
        let ledger = Arc::clone(ledger);
        std::thread::spawn(move || {
            for n in 0..30 {
                let records = [format!("{name}{n}"), format!("{name}{n}+")].map(Bytes::from);
                loop {
                    match ledger.append(ledger.revision(), &records) {
                        Ok(()) => break,
                        Err(AppendRefused::Raced { .. }) => {}
                        Err(other) => panic!("{other}"),
                    }
                }
            }
        })
    });
    for thread in threads {
        thread.join().unwrap();
    }
    assert_eq!(one.confirm(), Ok(Revision(120)));
    let found = read_all(&*one, 0);
    other.confirm().unwrap();
    assert_eq!(found, read_all(&*other, 0));
    for name in ["a", "b"] {
        let own: Vec<&String> = found
            .iter()
            .filter(|found| found.starts_with(name))
            .collect();
        let written: Vec<String> = (0..30)
            .flat_map(|n| [format!("{name}{n}"), format!("{name}{n}+")])
            .collect();
        assert_eq!(own, written.iter().collect::<Vec<_>>());
    }
    // The records of one append stay together.
    for pair in found.chunks(2) {
        assert_eq!(format!("{}+", pair[0]), pair[1]);
    }
}

pub(crate) fn append(ledger: &dyn Ledger, expected: u64, records: &[&str]) {
    let records: Vec<Bytes> = records
        .iter()
        .map(|record| Bytes::copy_from_slice(record.as_bytes()))
        .collect();
    ledger.append(Revision(expected), &records).unwrap();
}

pub(crate) fn read_all(ledger: &dyn Ledger, after: u64) -> Vec<String> {
    read_pages(ledger, after, 1 << 20).unwrap()
}

fn read_pages(
    ledger: &dyn Ledger,
    after: u64,
    bytes_max: usize,
) -> Result<Vec<String>, ReadFailed> {
    let mut found = Vec::new();
    loop {
        let page = ledger.read_after(Revision(after + found.len() as u64), bytes_max)?;
        if page.is_empty() {
            return Ok(found);
        }
        found.extend(
            page.iter()
                .map(|record| String::from_utf8(record.to_vec()).unwrap()),
        );
    }
}

/// Blocks a test thread on a future, for up to 30 s.
pub(crate) fn wait<E: std::fmt::Debug>(what: impl Future<Output = Result<(), E>>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    runtime
        .block_on(async { tokio::time::timeout(std::time::Duration::from_secs(30), what).await })
        .expect("timed out after 30 s")
        .unwrap();
}

mod in_memory {
    use super::super::MemoryLedger;
    use super::*;

    struct Memory(MemoryLedger);

    impl Stand for Memory {
        fn open(&self) -> Box<dyn Ledger> {
            Box::new(self.0.clone())
        }

        fn several(&self) -> bool {
            true
        }
    }

    ledger_contract!(Memory(MemoryLedger::new()));
}
