//! Tests backups, restores and migrations.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use felix_auth::SigningKey;
use felix_meta::{Command, TenantRecord};
use tempfile::TempDir;

use super::*;

#[test]
fn a_backup_restored_elsewhere_has_every_record_byte_for_byte() {
    let place = Scratch::new();
    let records = write_some(&place.config("old"));
    let file = place.file("backup");
    let done = backup(&place.config("old"), &file).unwrap();
    assert_eq!(done.revision, Revision(records.len() as u64));
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(restore(&place.config("new"), &file).unwrap(), done);
    assert_eq!(read(&place.config("new")), records);
    // Restoring again is harmless, and resumes an interrupted attempt.
    assert_eq!(restore(&place.config("new"), &file).unwrap(), done);
    let half = place.config("half");
    let ledger = storage::open(&half, StorageBackend::Raft).unwrap();
    ledger.append(Revision(0), &records[..2]).unwrap();
    ledger.close();
    restore(&half, &file).unwrap();
    assert_eq!(read(&half), records);
}

#[test]
fn backups_and_a_move_to_raft_keep_the_refreshes_of_sessions() {
    let place = Scratch::new();
    let [old, live, new] = ["old", "live", "new"].map(|name| place.config(name));
    write_some(&old);
    let all =
        Vec::from_iter((0..1001).map(|n| crate::ledger::contract::refresh(&format!("{n:04}"), 7)));
    let authority = start(&old);
    block_on(authority.change_refreshes(RefreshChange::Store(all.clone()))).unwrap();
    block_on(copy_live(&authority, &old.cluster_id, &live.data_dir)).unwrap();
    end(authority);
    backup(&live, &place.file("backup")).unwrap();
    restore(&new, &place.file("backup")).unwrap();
    let ledger = storage::open(&new, StorageBackend::Raft).unwrap();
    assert_eq!(ledger.refreshes(None), Ok(all));
}

#[test]
fn a_backup_of_the_wrong_directory_is_not_reported_as_good() {
    let place = Scratch::new();
    let refused = backup(&place.config("mistyped"), &place.file("backup"));
    assert!(matches!(refused, Err(TransferFailed::Nothing(_))));
    assert!(!place.file("backup").exists());
}

#[test]
fn a_restored_ledger_with_brokers_starts_a_new_epoch_and_recovers() {
    let place = Scratch::new();
    let broker = serde_json::json!({
        "node_id": "b", "client_addr": "b:1", "advertise_addr": "b:2", "disk_id": "d", "fingerprint": "0".repeat(64),
        "features": felix_meta::features(),
    });
    let register = felix_meta::ClusterCommand::Register(serde_json::from_value(broker).unwrap());
    let authority = start(&place.config("old"));
    block_on(authority.submit(Command::Cluster(register))).unwrap();
    end(authority);
    backup(&place.config("old"), &place.file("backup")).unwrap();
    restore(&place.config("new"), &place.file("backup")).unwrap();
    let restored = start(&place.config("new")).catalogue();
    assert!(restored.cluster().epoch() > 0 && restored.cluster().status().recovering);
}

#[test]
fn a_restored_ledger_does_not_own_the_history_store() {
    let place = Scratch::new();
    let store = felix_meta::HistoryStore {
        url: "/history".into(),
        owner: "original".into(),
        keys: ["key".to_owned()].into(),
    };
    let set = felix_meta::HistoryCommand::Replace(store.clone());
    let authority = start(&place.config("old"));
    block_on(authority.submit(Command::History(set))).unwrap();
    end(authority);
    backup(&place.config("old"), &place.file("backup")).unwrap();
    restore(&place.config("new"), &place.file("backup")).unwrap();
    let restored = start(&place.config("new")).catalogue();
    let named = restored.history_store().unwrap();
    assert_eq!((&named.url, &named.keys), (&store.url, &store.keys));
    assert_ne!(named.owner, store.owner);
}

#[test]
fn a_backup_replaces_the_file_of_a_killed_one_but_not_of_a_running_one() {
    let place = Scratch::new();
    write_some(&place.config("old"));
    let (file, partial) = (place.file("backup"), place.file("backup.partial"));
    let running = std::fs::File::create(&partial).unwrap();
    running.lock().unwrap();
    assert!(backup(&place.config("old"), &file).is_err());
    running.unlock().unwrap();
    backup(&place.config("old"), &file).unwrap();
    assert!(!partial.exists());
}

#[test]
fn a_backup_is_listed_and_verified_without_a_control_plane() {
    let place = Scratch::new();
    write_some(&place.config("old"));
    let file = place.file("backup");
    backup(&place.config("old"), &file).unwrap();
    for location in [file.to_str(), place.0.path().to_str()] {
        let events = felix_backup::Events::default();
        let listed = block_on(Box::pin(felix_backup::list(location.unwrap(), &events))).unwrap();
        let kinds = Vec::from_iter(listed.into_iter().map(|it| it.summary.unwrap().kind));
        assert_eq!(kinds, [felix_backup::Kind::Ledger]);
    }
    felix_backup::verify_ledger_file(&file).unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[200] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    let refused = felix_backup::verify_ledger_file(&file).unwrap_err();
    assert_eq!(refused.code(), "damaged_backup");
}

#[test]
fn a_restore_into_a_ledger_with_other_records_is_refused() {
    let place = Scratch::new();
    write_some(&place.config("old"));
    let file = place.file("backup");
    backup(&place.config("old"), &file).unwrap();
    let other = write_some(&place.config("other"));
    let refused = restore(&place.config("other"), &file).unwrap_err();
    assert!(
        matches!(refused, TransferFailed::NotEmpty { .. }),
        "{refused}"
    );
    assert_eq!(read(&place.config("other")), other);
    // A ledger with more records than the backup is refused too.
    let authority = start(&place.config("old"));
    submit(&authority, "more");
    end(authority);
    let longer = read(&place.config("old"));
    let refused = restore(&place.config("old"), &file).unwrap_err();
    assert!(
        matches!(refused, TransferFailed::NotEmpty { .. }),
        "{refused}"
    );
    assert_eq!(read(&place.config("old")), longer);
}

#[test]
fn a_backup_of_another_cluster_is_refused() {
    let place = Scratch::new();
    write_some(&place.config("old"));
    let file = place.file("backup");
    backup(&place.config("old"), &file).unwrap();
    let mut config = place.config("new");
    config.cluster_id = "another".parse().unwrap();
    let refused = restore(&config, &file).unwrap_err().to_string();
    assert!(
        refused.contains("another") && refused.contains("felix"),
        "{refused}"
    );
    assert!(!config.data_dir.exists(), "nothing was touched");
}

#[test]
fn a_backup_that_was_cut_off_or_changed_anywhere_restores_nothing() {
    let place = Scratch::new();
    write_some(&place.config("old"));
    let file = place.file("backup");
    backup(&place.config("old"), &file).unwrap();
    let whole = std::fs::read(&file).unwrap();
    let damaged = place.file("damaged");
    let refuses = |bytes: &[u8], what: &str| {
        std::fs::write(&damaged, bytes).unwrap();
        assert!(restore(&place.config("new"), &damaged).is_err(), "{what}");
        assert!(!place.config("new").data_dir.exists(), "{what}");
    };
    for length in (0..whole.len()).step_by(37) {
        refuses(&whole[..length], &format!("cut off at {length}"));
    }
    for at in (0..whole.len()).step_by(11) {
        let mut changed = whole.clone();
        changed[at] ^= 1;
        refuses(&changed, &format!("changed at {at}"));
    }
    let longer = [&whole[..], b"x"].concat();
    refuses(&longer, "one byte longer");
}

#[test]
fn a_backup_replaces_no_file_and_leaves_none_when_it_fails() {
    let place = Scratch::new();
    write_some(&place.config("old"));
    let file = place.file("backup");
    std::fs::write(&file, "precious").unwrap();
    assert!(backup(&place.config("old"), &file).is_err());
    assert_eq!(std::fs::read(&file).unwrap(), b"precious");
    assert!(!place.file("backup.partial").exists());
}

#[test]
fn migrating_to_the_same_backend_is_refused() {
    let place = Scratch::new();
    let refused = migrate(
        &place.config("old"),
        StorageBackend::Raft,
        StorageBackend::Raft,
    );
    assert!(matches!(refused, Err(TransferFailed::Same(_))));
}

#[tokio::test]
async fn a_copy_of_a_running_ledger_is_a_data_directory_that_opens() {
    let place = Scratch::new();
    let config = place.config("old");
    let records = write_some(&config);
    let authority = start(&config);
    let to = place.config("copy");
    let done = copy_live(&authority, &config.cluster_id, &to.data_dir)
        .await
        .unwrap();
    assert_eq!(done.revision, Revision(records.len() as u64));
    // Restore as `felixctl restore` does, which checks every batch.
    let from = to.data_dir.join("ledger");
    let disk: std::sync::Arc<dyn felix_journal::Disk> = std::sync::Arc::new(RealDisk);
    let end = felix_model::Offset(u64::MAX);
    let restored = felix_journal::backup::restore(&disk, &from, &place.file("log"), end).unwrap();
    assert_eq!(restored.end.0, done.revision.0);
    let again = copy_live(&authority, &config.cluster_id, &to.data_dir).await;
    assert!(matches!(again, Err(TransferFailed::NotEmpty { .. })));
    assert_eq!(read(&to), records);
    let again = copy_live(&authority, &config.cluster_id, &to.data_dir).await;
    assert!(again.unwrap_err().to_string().contains("a raft ledger"));
}

struct Scratch(TempDir);

impl Scratch {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn config(&self, name: &str) -> Config {
        Config {
            data_dir: self.0.path().join(name),
            ..Config::default()
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

/// Creates some tenants, one with a private key, and returns the ledger's records.
fn write_some(config: &Config) -> Vec<Bytes> {
    let authority = start(config);
    let key = SigningKey::generate().unwrap();
    let tenant: felix_model::TenantId = "keyed".parse().unwrap();
    let command = Command::InitializeTenant {
        tenant: record("keyed"),
        key: felix_meta::VerifyingKey {
            kid: key.kid().to_owned(),
            x: key.public().x.clone(),
        },
        policies: vec![],
        groupings: vec![],
        issuers: vec![],
    };
    block_on(authority.submit_with_key(command, &tenant, &key)).unwrap();
    for name in ["a", "b", "c", "d"] {
        submit(&authority, name);
    }
    end(authority);
    let records = read(config);
    assert_eq!(records.len(), 5);
    records
}

fn start(config: &Config) -> Authority {
    Authority::start(storage::open(config, config.backend()).unwrap()).unwrap()
}

fn submit(authority: &Authority, tenant: &str) {
    block_on(authority.submit(Command::CreateTenant(record(tenant)))).unwrap();
}

fn end(authority: Authority) {
    block_on(authority.ended());
}

fn record(name: &str) -> TenantRecord {
    TenantRecord {
        tenant_id: name.parse().unwrap(),
        display_name: String::new(),
    }
}

fn read(config: &Config) -> Vec<Bytes> {
    let ledger = storage::open(config, config.backend()).unwrap();
    let mut records = Vec::new();
    let newest = ledger.revision();
    for_all(&*ledger, newest, |record| {
        records.push(record.clone());
        Ok(())
    })
    .unwrap();
    ledger.close();
    records
}

fn block_on<T: Send>(what: impl Future<Output = T> + Send) -> T {
    // Use a separate thread, because some tests already run in a runtime.
    std::thread::scope(|scope| {
        scope
            .spawn(|| {
                tokio::runtime::Builder::new_current_thread()
                    .enable_time()
                    .build()
                    .unwrap()
                    .block_on(what)
            })
            .join()
            .unwrap()
    })
}
