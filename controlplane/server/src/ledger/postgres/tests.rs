//! Runs the ledger contract tests on a real PostgreSQL server, and tests outages and failovers.

use std::cell::Cell;

use super::super::contract::{Stand, append, keeps, promises, read_all, wait};
use super::test_server::TestServer;
use super::*;
use crate::config::Secret;

/// One database on a server that several tests share.
struct Database<'a> {
    server: &'a TestServer,
    name: String,
    made: Cell<bool>,
}

impl Stand for Database<'_> {
    fn open(&self) -> Box<dyn Ledger> {
        if !self.made.replace(true) {
            self.server.database(&self.name);
        }
        Box::new(open(&self.server.url(&self.name)))
    }

    fn several(&self) -> bool {
        true
    }
}

#[test]
fn the_postgres_ledger_passes_the_contract() {
    let Some(server) = TestServer::start() else {
        return;
    };
    for (number, (name, promise)) in promises().into_iter().enumerate() {
        eprintln!("{name}");
        let database = Database {
            server: &server,
            name: format!("promise{number}"),
            made: Cell::new(false),
        };
        keeps(&database, promise);
    }
    let left = server.sql("promise1", "SELECT count(*) FROM felix_ledger_record");
    assert_eq!(left, "3");
}

#[test]
fn acknowledged_appends_survive_a_server_crash() {
    let Some(mut server) = TestServer::start() else {
        return;
    };
    let ledger = open(&server.database("felix"));
    append(&ledger, 0, &["a", "b"]);
    server.kill();
    let refused = ledger.append(Revision(2), &[Bytes::from("c")]);
    let is_open = |refused: &Result<(), AppendRefused>| {
        matches!(
            refused,
            Err(AppendRefused::Unconfirmed(_) | AppendRefused::Unreachable(_))
        )
    };
    assert!(is_open(&refused), "{refused:?}");
    assert!(ledger.confirm().is_err());
    until(&ledger, |standing| !standing.ready);
    server.resume();
    until(&ledger, |standing| standing.ready);
    // The failed append may have been reported as unconfirmed. `confirm` shows that it was not stored.
    let found = ledger.confirm().unwrap();
    assert_eq!(found, Revision(2));
    append(&ledger, 2, &["c"]);
    assert_eq!(read_all(&ledger, 0), ["a", "b", "c"]);
}

#[test]
fn an_append_during_an_outage_is_answered_once_the_server_is_back() {
    let Some(mut server) = TestServer::start() else {
        return;
    };
    let ledger = Arc::new(open(&server.database("felix")));
    append(&*ledger, 0, &["a"]);
    server.kill();
    let writer = Arc::clone(&ledger);
    // The cached connection is dead, which the writer notices only when no reply comes.
    let writing = std::thread::spawn(move || writer.append(Revision(1), &[Bytes::from("b")]));
    server.resume();
    assert_eq!(writing.join().unwrap(), Ok(()));
    assert_eq!(read_all(&*ledger, 0), ["a", "b"]);
}

#[test]
fn an_append_whose_reply_was_lost_is_stored_once_and_confirmed() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    let ledger = open(&url);
    append(&ledger, 0, &["a"]);
    let batch = Batch::new(&ledger.core.tip(), &[Bytes::from("b")]).unwrap();
    let settled = ledger
        .block_on(async {
            let mut writing = ledger.writing.lock().await;
            // Commit the batch behind the ledger's back, as if its reply had been lost.
            let mut connection = ledger.core.connect().await.unwrap();
            let inserted = rows::insert(&mut connection, &batch).await.unwrap();
            assert_eq!(inserted, Inserted::All);
            ledger
                .settle(&mut writing, &batch, "the answer was lost".into())
                .await
        })
        .unwrap();
    assert_eq!(settled, Ok(Inserted::All));
    let other = open(&url);
    assert_eq!(read_all(&other, 0), ["a", "b"]);
    // The same records with another id count as another writer's.
    let mut stranger = batch;
    stranger.renew();
    let settled = ledger.block_on(async {
        let mut writing = ledger.writing.lock().await;
        ledger
            .settle(&mut writing, &stranger, "the answer was lost".into())
            .await
    });
    assert_eq!(settled, Some(Ok(Inserted::Raced)));
}

#[test]
fn a_visible_append_is_not_acknowledged_until_a_standby_has_it() {
    assert_waits_for_a_standby_after("pg_terminate_backend");
}

#[test]
fn a_cancelled_wait_for_a_standby_is_not_taken_for_success() {
    assert_waits_for_a_standby_after("pg_cancel_backend");
}

fn assert_waits_for_a_standby_after(interrupt: &str) {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    let (ledger, other) = (Arc::new(open(&url)), open(&url));
    append(&*ledger, 0, &["a"]);
    // Require a standby that does not exist.
    server.wait_for_standbys();
    let waiting = || {
        let waiting = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' LIMIT 1";
        server.sql("postgres", waiting)
    };
    let writer = Arc::clone(&ledger);
    let writing = std::thread::spawn(move || writer.append(Revision(1), &[Bytes::from("b")]));
    while waiting().is_empty() {}
    let cut = format!("SELECT {interrupt}({})", waiting());
    assert_eq!(server.sql("postgres", &cut), "t");
    while other.confirm() != Ok(Revision(2)) {}
    // The record is visible, but the retry must wait for a standby again.
    while waiting().is_empty() {
        assert!(
            !writing.is_finished(),
            "the append was acknowledged although no standby has it"
        );
    }
    server.sql("postgres", "ALTER SYSTEM RESET synchronous_standby_names");
    server.sql("postgres", "SELECT pg_reload_conf()");
    assert_eq!(writing.join().unwrap(), Ok(()));
    assert_eq!(read_all(&*ledger, 0), ["a", "b"]);
}

#[test]
fn commits_are_synchronous_whatever_the_database_default() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    let ledger = open(&url);
    for (set, expected) in [
        ("off", "on"),
        ("local", "on"),
        ("remote_write", "on"),
        ("on", "on"),
        ("remote_apply", "remote_apply"),
    ] {
        let alter = format!("ALTER DATABASE felix SET synchronous_commit = {set}");
        server.sql("postgres", &alter);
        let found: String = ledger
            .block_on(async {
                let mut connection = ledger.core.connect().await.unwrap();
                let asked = sqlx::query_scalar("SELECT current_setting('synchronous_commit')");
                asked.fetch_one(&mut connection).await.unwrap()
            })
            .unwrap();
        assert_eq!(found, expected, "{set}");
    }
}

#[test]
fn records_stay_out_of_the_statement_log() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    server.sql("postgres", "ALTER DATABASE felix SET log_statement = 'all'");
    append(&open(&url), 0, &["secret"]);
    let log = server.host().replace("%2F", "/") + "/log";
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("INSERT INTO felix_ledger_record"), "{log}");
    let secret_in_hex = "736563726574";
    assert!(!log.contains(secret_in_hex), "{log}");

    // A user that may not change the logging can still use the ledger.
    server.sql("postgres", "CREATE ROLE plain LOGIN");
    server.sql("postgres", "CREATE DATABASE owned OWNER plain");
    let ledger = open(&server.url("owned").replace("felix@", "plain@"));
    append(&ledger, 0, &["a"]);
    assert_eq!(read_all(&ledger, 0), ["a"]);
}

#[test]
fn the_ledger_continues_on_a_promoted_standby() {
    let Some(mut primary) = TestServer::start() else {
        return;
    };
    primary.database("felix");
    let standby = primary.standby();
    primary.wait_for_standbys();
    let hosts = format!("{},{}", standby.host(), primary.host());
    let url = format!("postgres://felix@{hosts}/felix");
    let (ledger, other) = (open(&url), open(&url));
    for at in 0..10 {
        append(&ledger, at, &["x"]);
    }
    primary.kill();
    standby.promote();
    until(&ledger, |standing| standing.ready);
    until(&other, |standing| standing.ready);
    let mut at = ledger.confirm().unwrap();
    assert_eq!(at, Revision(10), "an acknowledged record was lost");
    for writer in [&other, &ledger] {
        assert_eq!(writer.confirm(), Ok(at));
        append(writer, at.0, &["y"]);
        at = at.next();
    }
    assert_eq!(read_all(&other, 0).len(), 12);
}

#[test]
fn a_server_that_lost_records_is_not_written_to() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    let (ledger, idle) = (open(&url), open(&url));
    append(&ledger, 0, &["a", "b"]);
    idle.confirm().unwrap();
    // Simulate the promotion of a lagging standby.
    server.sql(
        "felix",
        "SET session_replication_role = replica; DELETE FROM felix_ledger_record WHERE revision = 2",
    );
    let refused = ledger.append(Revision(2), &[Bytes::from("c")]);
    let words = refused.unwrap_err().to_string();
    assert!(words.contains("has lost or changed record 2"), "{words}");
    assert!(!ledger.standing().ready);
    assert!(idle.confirm().is_err());
    // A new instance never saw the lost record, so it can write.
    let fresh = open(&url);
    append(&fresh, 1, &["another"]);
    let refused = idle.append(Revision(2), &[Bytes::from("c")]);
    assert!(matches!(refused, Err(AppendRefused::Failed(_))));
    assert_eq!(read_all(&fresh, 0), ["a", "another"]);
}

#[test]
fn tables_of_a_newer_build_and_of_another_cluster_are_refused_and_left_alone() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    append(&open(&url), 0, &["a"]);
    let other = "other".parse().unwrap();
    let refused = PostgresLedger::open(address(&url), &other).unwrap_err();
    assert!(
        matches!(refused, PostgresRefused::OtherCluster { .. }),
        "{refused}"
    );
    server.sql("felix", "UPDATE felix_ledger SET version = 99");
    let refused = PostgresLedger::open(address(&url), &cluster()).unwrap_err();
    assert!(refused.to_string().contains("upgrade"), "{refused}");
    assert_eq!(
        server.sql("felix", "SELECT version FROM felix_ledger"),
        "99"
    );
}

#[test]
fn concurrent_starts_create_the_tables_once() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = server.database("felix");
    let threads: Vec<_> = (0..6)
        .map(|_| {
            let url = url.clone();
            std::thread::spawn(move || open(&url).revision())
        })
        .collect();
    for thread in threads {
        assert_eq!(thread.join().unwrap(), Revision(0));
    }
}

#[test]
fn a_server_is_accepted_only_with_a_trusted_certificate() {
    let Some(mut server) = TestServer::start() else {
        return;
    };
    server.database("felix");
    // Use a loopback address unique to this test, so that the port is free.
    let id = std::process::id();
    let host = format!(
        "127.{}.{}.{}",
        id % 250,
        id / 250 % 250,
        1 + id / 62_500 % 250
    );
    let [own, other] =
        [(); 2].map(|()| rcgen::generate_simple_self_signed([host.clone()]).unwrap());
    server.encrypt(&host, &own.cert.pem(), &own.signing_key.serialize_pem());
    let dir = tempfile::tempdir().unwrap();
    let url = |name: &str, certificate: &str| {
        let file = dir.path().join(name);
        std::fs::write(&file, certificate).unwrap();
        let file = file.display();
        format!("postgres://felix@{host}:5432/felix?sslmode=verify-full&sslrootcert={file}")
    };
    let ledger = open(&url("own", &own.cert.pem()));
    append(&ledger, 0, &["a"]);
    let plain = format!("postgres://felix@{host}:5432/felix?sslmode=disable");
    let require = |url: &str| url.replace("verify-full", "require");
    append(&open(&require(&url("own", &own.cert.pem()))), 1, &["b"]);
    let wrong_root = url("other", &other.cert.pem());
    for url in [require(&wrong_root), wrong_root, plain] {
        let core = Core::new(address(&url), cluster());
        let refused = ledger.block_on(core.connect()).unwrap();
        assert!(refused.is_err(), "{url}");
    }
}

#[test]
fn the_ledger_works_through_pgbouncer_with_its_defaults() {
    let Some(server) = TestServer::start() else {
        return;
    };
    server.database("felix");
    let Some(pooler) = server.pgbouncer() else {
        return;
    };
    let (ledger, other) = (open(&pooler.url("felix")), open(&pooler.url("felix")));
    append(&ledger, 0, &["a"]);
    until(&other, |_| other.revision() == Revision(1));
    assert_eq!(read_all(&other, 0), ["a"]);
}

#[test]
fn records_cannot_be_changed_or_removed_by_mistake() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let ledger = open(&server.database("felix"));
    append(&ledger, 0, &["a"]);
    let tries = "DO $$ DECLARE refused int := 0; statement text; BEGIN \
         FOREACH statement IN ARRAY ARRAY['UPDATE felix_ledger_record SET record = ''''', \
             'DELETE FROM felix_ledger_record', 'TRUNCATE felix_ledger_record'] LOOP \
           BEGIN EXECUTE statement; EXCEPTION WHEN raise_exception THEN refused := refused + 1; END; \
         END LOOP; \
         IF refused <> 3 THEN RAISE 'only % were refused', refused USING ERRCODE = 'P0002'; END IF; END $$";
    server.sql("felix", tries);
    assert_eq!(read_all(&ledger, 0), ["a"]);
}

fn open(url: &str) -> PostgresLedger {
    PostgresLedger::open(address(url), &cluster()).unwrap()
}

fn address(url: &str) -> Address {
    Address::parse(&Secret(url.into())).unwrap()
}

fn cluster() -> ClusterId {
    "test".parse().unwrap()
}

/// Polls until the ledger's status satisfies `says`.
fn until(ledger: &PostgresLedger, says: impl Fn(&LedgerStatus) -> bool) {
    wait::<()>(async {
        while !says(&ledger.standing()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    });
}
