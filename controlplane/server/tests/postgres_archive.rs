//! Tests an append to the PostgreSQL ledger while another instance archives the record that the append follows.

use bytes::Bytes;
use felix_controlplane::Secret;
use felix_controlplane::ledger::{Address, AppendRefused, Ledger, PostgresLedger};
use felix_controlplane::limits::POSTGRES_RECORDS_KEPT;
use felix_meta::Revision;

use crate::instances::test_server::TestServer;

/// Holds the next insert after it has taken its snapshot, until the table `released` has a row.
const HOLD_NEXT_INSERT: &str = "
    CREATE SEQUENCE inserts;
    CREATE TABLE released ();
    CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF nextval('inserts') = 1 THEN
            WHILE NOT EXISTS (SELECT FROM released) LOOP PERFORM pg_sleep(0.01); END LOOP;
        END IF;
        RETURN NULL;
    END $$;
    CREATE TRIGGER hold BEFORE INSERT ON felix_ledger_record FOR EACH STATEMENT EXECUTE FUNCTION hold()";

#[test]
fn an_append_at_a_revision_that_is_being_archived_is_refused() {
    let Some(server) = TestServer::start() else {
        return;
    };
    let url = Secret(server.database("felix"));
    let open =
        || PostgresLedger::open(Address::parse(&url).unwrap(), &"c".parse().unwrap()).unwrap();
    let (slow, other) = (open(), open());
    slow.append(Revision(0), &[Bytes::from("first")]).unwrap();
    other.confirm().unwrap();
    server.sql("felix", HOLD_NEXT_INSERT);

    let appended = std::thread::scope(|scope| {
        let appending = scope.spawn(|| slow.append(Revision(1), &[Bytes::from("fork")]));
        while server.sql("felix", "SELECT is_called FROM inserts") != "t" {
            assert!(!appending.is_finished(), "the append was not held");
        }
        let records = vec![Bytes::from("other"); POSTGRES_RECORDS_KEPT as usize + 10];
        other.append(Revision(1), &records).unwrap();
        other.trim().unwrap();
        server.sql("felix", "INSERT INTO released DEFAULT VALUES");
        appending.join().unwrap()
    });

    // On a busy machine, the held statement can run out of time first.
    assert!(
        matches!(
            appended,
            Err(AppendRefused::Raced { .. } | AppendRefused::Unreachable(_))
        ),
        "{appended:?}"
    );
    for ledger in [&slow, &other] {
        assert_eq!(ledger.read_after(Revision(1), 1).unwrap()[0], "other");
    }
}
