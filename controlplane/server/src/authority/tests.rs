//! Tests the writer with working, failing and full ledgers.

use std::sync::Mutex;

use felix_meta::{Conflict, Decision, TenantRecord};
use felix_model::TimeMs;

use super::record::{LedgerRecord, Replayed, keep_snapshot, replay};
use super::*;
use crate::ledger::{AppendRefused, MemoryLedger};
use crate::limits::RACES_MAX;

#[tokio::test]
async fn a_change_is_visible_when_submit_returns() {
    let authority = start(MemoryLedger::new());
    authority.submit(tenant("t")).await.unwrap();
    assert!(authority.catalogue().tenant("t").is_some());
    assert_eq!(
        authority.history().entries_after(Revision(0)).entries.len(),
        1
    );
}

#[tokio::test]
async fn a_refused_command_changes_nothing() {
    let authority = start(MemoryLedger::new());
    authority.submit(tenant("t")).await.unwrap();
    let refused = authority.submit(tenant("t")).await.unwrap_err();
    let exists = Conflict::TenantExists {
        tenant: "t".parse().unwrap(),
    };
    assert_eq!(refused, WriteFailed::Refused(exists.into()));
    assert_eq!(authority.catalogue().revision(), Revision(1));
}

#[tokio::test]
async fn concurrent_commands_are_all_executed() {
    let authority = start(MemoryLedger::new());
    let tasks: Vec<_> = (0..500)
        .map(|n| {
            let authority = authority.clone();
            tokio::spawn(async move { authority.submit(tenant(&format!("t{n}"))).await })
        })
        .collect();
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    assert_eq!(authority.catalogue().revision(), Revision(500));
    assert_eq!(authority.catalogue().tenants().count(), 500);
}

#[tokio::test]
async fn a_failed_append_is_neither_visible_nor_acknowledged() {
    let authority = start(FailingLedger {
        inner: MemoryLedger::new(),
        allowed: Mutex::new(1),
    });
    assert!(authority.is_healthy());
    authority.submit(tenant("a")).await.unwrap();
    assert_eq!(
        authority.submit(tenant("b")).await,
        Err(WriteFailed::Unconfirmed)
    );
    assert!(!authority.is_healthy());
    assert_eq!(authority.catalogue().revision(), Revision(1));
    assert!(authority.catalogue().tenant("b").is_none());
    assert_eq!(
        authority.history().entries_after(Revision(1)).entries,
        vec![]
    );
}

#[tokio::test]
async fn a_crashed_writer_fails_commands_and_readiness() {
    let authority = start(BreakingLedger {
        inner: MemoryLedger::new(),
    });
    assert!(authority.is_healthy());
    assert_eq!(
        authority.submit(tenant("a")).await,
        Err(WriteFailed::Unconfirmed)
    );
    let mut ended = authority.trouble.clone();
    while ended.changed().await.is_ok() {}
    assert_eq!(
        authority.submit(tenant("b")).await,
        Err(WriteFailed::Stopping)
    );
    let standing = authority.standing();
    assert!(!standing.ready);
    let why = standing.why_not.unwrap();
    assert!(why.contains("restart"), "{why}");
}

#[tokio::test]
async fn a_full_disk_refuses_and_recovers_by_itself() {
    let authority = start(FullLedger {
        inner: MemoryLedger::new(),
        refusals: Mutex::new(1),
    });
    assert_eq!(authority.submit(tenant("a")).await, Err(WriteFailed::Full));
    assert!(authority.is_healthy());
    authority.submit(tenant("a")).await.unwrap();
    assert!(authority.catalogue().tenant("a").is_some());
}

#[tokio::test]
async fn a_writer_that_loses_a_race_catches_up_and_decides_again() {
    let authority = start(RacingLedger {
        inner: MemoryLedger::new(),
        rivals: Mutex::new(vec![tenant("c"), tenant("b"), tenant("a")]),
    });
    authority.submit(tenant("x")).await.unwrap();
    // The competing writer has created `c` by now, so creating it again is refused.
    let refused = authority.submit(tenant("c")).await.unwrap_err();
    assert!(matches!(refused, WriteFailed::Refused(_)), "{refused:?}");
    let catalogue = authority.catalogue();
    assert_eq!(catalogue.revision(), Revision(4));
    for name in ["a", "b", "c", "x"] {
        assert!(catalogue.tenant(name).is_some(), "{name}");
    }
    let past = authority.history().entries_after(Revision(0)).entries;
    assert_eq!(past.len(), 4);
}

#[tokio::test]
async fn a_command_that_loses_every_race_fails_as_busy_and_changes_nothing() {
    let rivals = (0..RACES_MAX).map(|n| tenant(&format!("r{n}"))).collect();
    let authority = start(RacingLedger {
        inner: MemoryLedger::new(),
        rivals: Mutex::new(rivals),
    });
    assert_eq!(authority.submit(tenant("x")).await, Err(WriteFailed::Busy));
    assert!(authority.catalogue().tenant("x").is_none());
    authority.submit(tenant("x")).await.unwrap();
}

#[tokio::test]
async fn two_authorities_over_one_ledger_see_each_others_changes() {
    let ledger = MemoryLedger::new();
    let (one, other) = (start(ledger.clone()), start(ledger));
    one.submit(tenant("a")).await.unwrap();
    let confirmed = other.confirmed().await.unwrap();
    assert!(confirmed.tenant("a").is_some());
    other.submit(tenant("b")).await.unwrap();
    let mut seen = one.watch();
    let caught_up = seen.wait_for(|catalogue| catalogue.tenant("b").is_some());
    caught_up.await.unwrap();
    // The refusal is based on the newest state, not on this instance's stale one.
    other.submit(tenant("c")).await.unwrap();
    let refused = one.submit(tenant("c")).await.unwrap_err();
    assert!(matches!(refused, WriteFailed::Refused(_)), "{refused:?}");
}

#[tokio::test]
async fn racing_authorities_execute_every_command_once() {
    let ledger = MemoryLedger::new();
    let authorities: Vec<_> = (0..4).map(|_| start(ledger.clone())).collect();
    let tasks: Vec<_> = (0..200)
        .map(|n| {
            let authority = authorities[n % 4].clone();
            // Two different authorities create each name.
            let name = format!("t{}", n / 2);
            tokio::spawn(async move { authority.submit(tenant(&name)).await })
        })
        .collect();
    let (mut made, mut refused) = (0, 0);
    for task in tasks {
        match task.await.unwrap() {
            Ok(Some(_)) => made += 1,
            Err(WriteFailed::Refused(_)) => refused += 1,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((made, refused), (100, 100));
    for authority in authorities {
        let catalogue = authority.confirmed().await.unwrap();
        assert_eq!(catalogue.revision(), Revision(100));
    }
}

#[tokio::test]
async fn an_unconfirmed_but_stored_change_appears_later() {
    let authority = start(ForgetfulLedger {
        inner: MemoryLedger::new(),
        forgets: Mutex::new(true),
    });
    let unconfirmed = authority.submit(tenant("a")).await;
    assert_eq!(unconfirmed, Err(WriteFailed::Unconfirmed));
    authority.submit(tenant("b")).await.unwrap();
    let catalogue = authority.catalogue();
    assert!(catalogue.tenant("a").is_some() && catalogue.tenant("b").is_some());
    assert_eq!(catalogue.revision(), Revision(2));
}

#[tokio::test]
async fn a_record_from_a_newer_build_stops_writes_and_fails_readiness() {
    let ledger = MemoryLedger::new();
    let authority = start(ledger.clone());
    authority.submit(tenant("a")).await.unwrap();
    let mut trouble = authority.trouble.clone();
    let record = r#"{"entry":{"version":99,"revision":2,"at_ms":0,"event":{"type":"new"}}}"#;
    ledger.append(Revision(1), &[Bytes::from(record)]).unwrap();
    trouble.wait_for(Option::is_some).await.unwrap();
    let standing = authority.standing();
    assert!(!standing.ready);
    assert!(standing.why_not.unwrap().contains("upgrade"));
    let refused = authority.submit(tenant("b")).await;
    assert_eq!(refused, Err(WriteFailed::Unreachable));
    assert!(authority.catalogue().tenant("a").is_some());
}

#[tokio::test]
async fn all_entries_can_be_read_and_hold_no_private_keys() {
    let authority = start(MemoryLedger::new());
    let key = SigningKey::generate().unwrap();
    let id: TenantId = "t".parse().unwrap();
    let command = initialize(&id, &key);
    authority.submit_with_key(command, &id, &key).await.unwrap();
    authority.submit(tenant("a")).await.unwrap();
    let past = authority.entries_after(Revision(0), 1 << 20).await.unwrap();
    assert_eq!(past.len(), 2);
    assert!(
        !serde_json::to_string(&past)
            .unwrap()
            .contains(&key.to_secret())
    );
    let rest = authority.entries_after(Revision(1), 1 << 20).await.unwrap();
    assert_eq!(rest, past[1..]);
}

#[tokio::test]
async fn private_keys_never_appear_in_the_catalogue_history_or_debug_output() {
    let authority = start(MemoryLedger::new());
    let key = SigningKey::generate().unwrap();
    let id: TenantId = "t".parse().unwrap();
    authority
        .submit_with_key(initialize(&id, &key), &id, &key)
        .await
        .unwrap();
    assert_eq!(authority.signing_key(&id).unwrap().kid(), key.kid());
    let shown = serde_json::to_string(&*authority.catalogue()).unwrap()
        + &serde_json::to_string(&authority.history().entries_after(Revision(0))).unwrap()
        + &format!("{authority:?}");
    assert!(shown.contains(key.kid()));
    assert!(!shown.contains(&key.to_secret()));
}

#[tokio::test]
async fn a_running_ledger_is_trimmed_and_its_past_is_still_read() {
    let dir = tempfile::tempdir().unwrap();
    let config = crate::Config {
        data_dir: dir.path().into(),
        ..crate::Config::default()
    };
    let ledger = || crate::storage::open(&config, config.backend()).unwrap();
    let open = || Authority::start(ledger()).unwrap();
    let (authority, name) = (open(), |n| format!("t{n}"));
    for hundred in 0..=crate::limits::SNAPSHOT_ENTRIES / 100 {
        let mut writes = tokio::task::JoinSet::new();
        for n in hundred * 100..(hundred + 1) * 100 {
            let authority = authority.clone();
            writes.spawn(async move { authority.submit(tenant(&name(n))).await.unwrap() });
        }
        writes.join_all().await;
    }
    let (before, first) = (
        authority.catalogue(),
        authority.entries_after(Revision(0), 1).await.unwrap(),
    );
    authority.ended().await;
    assert!(
        std::fs::read_dir(dir.path().join("raft/records.archive"))
            .unwrap()
            .count()
            > 0
    );
    let authority = open();
    assert!(authority.catalogue() == before);
    assert!(authority.history().entries_after(Revision(0)).resync);
    assert_eq!(
        authority.entries_after(Revision(0), 1).await.unwrap(),
        first
    );
}

#[test]
fn a_start_from_a_snapshot_restores_the_full_state() {
    let ledger = MemoryLedger::new();
    let key = SigningKey::generate().unwrap();
    let id: TenantId = "t".parse().unwrap();
    write(
        &ledger,
        &initialize(&id, &key),
        vec![StoredKey::new(&id, &key)],
    );
    write(&ledger, &tenant("a"), vec![]);
    let Replayed {
        catalogue: all,
        vault,
        ..
    } = replay(&ledger).unwrap();
    keep_snapshot(&ledger, &all, &vault);
    write(&ledger, &tenant("b"), vec![]);
    let Replayed {
        catalogue,
        vault,
        history,
    } = replay(&ledger).unwrap();
    assert_eq!(catalogue.revision(), Revision(3));
    assert_eq!(catalogue.tenants().count(), 3);
    assert_eq!(vault.current(&catalogue, &id).unwrap().kid(), key.kid());
    assert_eq!(history.entries_after(Revision(2)).entries.len(), 1);
    assert!(history.entries_after(Revision(1)).resync);
}

#[test]
fn an_unreadable_snapshot_falls_back_to_a_full_replay() {
    let ledger = MemoryLedger::new();
    write(&ledger, &tenant("a"), vec![]);
    for (at, state) in [(1, "nonsense"), (9, "{}")] {
        ledger
            .keep_snapshot(Revision(at), state.as_bytes())
            .unwrap();
        let Replayed { catalogue, .. } = replay(&ledger).unwrap();
        assert!(catalogue.tenant("a").is_some());
    }
}

#[test]
fn a_snapshot_of_another_history_is_not_used() {
    let (old, new) = (MemoryLedger::new(), MemoryLedger::new());
    write(&old, &tenant("old"), vec![]);
    let Replayed {
        catalogue, vault, ..
    } = replay(&old).unwrap();
    keep_snapshot(&old, &catalogue, &vault);
    let (at, state) = old.snapshot().unwrap().unwrap();
    // Fill a new ledger and give it the old ledger's snapshot.
    for name in ["a", "b"] {
        write(&new, &tenant(name), vec![]);
    }
    new.keep_snapshot(at, &state).unwrap();
    let Replayed { catalogue, .. } = replay(&new).unwrap();
    assert!(catalogue.tenant("a").is_some() && catalogue.tenant("b").is_some());
    assert!(catalogue.tenant("old").is_none());
}

#[test]
fn a_record_of_a_newer_build_refuses_the_start_and_says_so() {
    let ledger = MemoryLedger::new();
    let record = r#"{"entry":{"version":99,"revision":1,"at_ms":0,"event":{"type":"new"}}}"#;
    ledger.append(Revision(0), &[Bytes::from(record)]).unwrap();
    let refused = replay(&ledger).unwrap_err();
    assert!(refused.to_string().contains("upgrade"), "{refused}");
}

fn start(ledger: impl Ledger) -> Authority {
    Authority::start(Box::new(ledger)).unwrap()
}

fn tenant(name: &str) -> Command {
    Command::CreateTenant(TenantRecord {
        tenant_id: name.parse().unwrap(),
        display_name: String::new(),
    })
}

fn initialize(tenant: &TenantId, key: &SigningKey) -> Command {
    Command::InitializeTenant {
        tenant: TenantRecord {
            tenant_id: tenant.clone(),
            display_name: String::new(),
        },
        key: felix_meta::VerifyingKey {
            kid: key.kid().to_owned(),
            x: key.public().x.clone(),
        },
        policies: vec![],
        groupings: vec![],
        issuers: vec![],
    }
}

fn write(ledger: &MemoryLedger, command: &Command, secrets: Vec<StoredKey>) {
    let Replayed { catalogue, .. } = replay(ledger).unwrap();
    let Ok(Decision::Change(event)) = catalogue.decide(command) else {
        panic!("refused")
    };
    let entry = Entry::new(catalogue.revision().next(), TimeMs(0), event);
    let written = LedgerRecord {
        entry: serde_json::to_value(&entry).unwrap(),
        secrets,
    };
    let record = Bytes::from(serde_json::to_vec(&written).unwrap());
    ledger.append(catalogue.revision(), &[record]).unwrap();
}

/// Accepts `allowed` appends and then fails permanently.
#[derive(Debug)]
struct FailingLedger {
    inner: MemoryLedger,
    allowed: Mutex<usize>,
}

/// Refuses the first `refusals` appends as full.
#[derive(Debug)]
struct FullLedger {
    inner: MemoryLedger,
    refusals: Mutex<usize>,
}

/// Simulates a competing writer: before each append, it appends a command from `rivals`, until none is left.
#[derive(Debug)]
struct RacingLedger {
    inner: MemoryLedger,
    rivals: Mutex<Vec<Command>>,
}

/// Stores the first append but reports it as unconfirmed.
#[derive(Debug)]
struct ForgetfulLedger {
    inner: MemoryLedger,
    forgets: Mutex<bool>,
}

/// Panics on every append.
#[derive(Debug)]
struct BreakingLedger {
    inner: MemoryLedger,
}

impl BreakingLedger {
    #[expect(clippy::unused_self, reason = "`delegate!` calls it as a method")]
    fn append_(&self, _: Revision, _: &[Bytes]) -> Result<(), AppendRefused> {
        panic!("deliberate panic in append")
    }

    fn standing_(&self) -> LedgerStatus {
        self.inner.standing()
    }
}

impl FailingLedger {
    fn append_(&self, at: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        let mut allowed = self.allowed.lock().unwrap();
        let failed = || AppendRefused::Failed("EIO".into());
        *allowed = allowed.checked_sub(1).ok_or_else(failed)?;
        self.inner.append(at, records)
    }

    fn standing_(&self) -> LedgerStatus {
        let left = *self.allowed.lock().unwrap();
        LedgerStatus::alone("failing", (left == 0).then(|| "EIO".into()))
    }
}

impl FullLedger {
    fn append_(&self, at: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        let mut refusals = self.refusals.lock().unwrap();
        if let Some(left) = refusals.checked_sub(1) {
            *refusals = left;
            return Err(AppendRefused::Full);
        }
        self.inner.append(at, records)
    }

    fn standing_(&self) -> LedgerStatus {
        self.inner.standing()
    }
}

impl RacingLedger {
    fn append_(&self, at: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        if let Some(rival) = self.rivals.lock().unwrap().pop() {
            write(&self.inner, &rival, vec![]);
        }
        self.inner.append(at, records)
    }

    fn standing_(&self) -> LedgerStatus {
        self.inner.standing()
    }
}

impl ForgetfulLedger {
    fn append_(&self, at: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        self.inner.append(at, records)?;
        match std::mem::take(&mut *self.forgets.lock().unwrap()) {
            true => Err(AppendRefused::Unconfirmed("the connection broke".into())),
            false => Ok(()),
        }
    }

    fn standing_(&self) -> LedgerStatus {
        self.inner.standing()
    }
}

macro_rules! delegate {
    ($ledger:ty) => {
        impl Ledger for $ledger {
            fn revision(&self) -> Revision {
                self.inner.revision()
            }

            fn watch(&self) -> watch::Receiver<Revision> {
                self.inner.watch()
            }

            fn append(&self, at: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
                self.append_(at, records)
            }

            fn read_after(&self, at: Revision, max: usize) -> Result<Vec<Bytes>, ReadFailed> {
                self.inner.read_after(at, max)
            }

            fn confirm(&self) -> Result<Revision, ConfirmFailed> {
                self.inner.confirm()
            }

            fn keep_snapshot(&self, at: Revision, state: &[u8]) -> Result<(), ReadFailed> {
                self.inner.keep_snapshot(at, state)
            }

            fn snapshot(&self) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed> {
                self.inner.snapshot()
            }

            fn standing(&self) -> LedgerStatus {
                self.standing_()
            }

            fn close(self: Box<Self>) {}
        }
    };
}

delegate!(BreakingLedger);
delegate!(FailingLedger);
delegate!(FullLedger);
delegate!(RacingLedger);
delegate!(ForgetfulLedger);
