//! The SQL queries of the PostgreSQL ledger.

use bytes::Bytes;
use felix_meta::Revision;
use sha2::{Digest, Sha256};
use sqlx::postgres::PgRow;
use sqlx::{Error, PgConnection, Row};

use super::core::{Chain, Tip};
use crate::limits::{POSTGRES_PAGE_RECORDS, POSTGRES_STATEMENT_MS};

/// The `NOTIFY` channel that announces every append.
pub(super) const CHANNEL: &str = "felix_ledger";

/// The records of one append.
#[derive(Debug)]
pub(super) struct Batch {
    /// The revision and digest of the record that this batch follows.
    base: Tip,
    id: [u8; 16],
    revisions: Vec<i64>,
    records: Vec<Vec<u8>>,
    chains: Vec<Vec<u8>>,
    tip: Tip,
}

/// The outcome of an insert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inserted {
    /// The records are stored.
    All,
    /// Another append has already used these revisions.
    Raced,
    /// The record that the batch follows is missing or has another digest.
    BaseMissing,
}

/// The state that the database reports.
#[derive(Debug)]
pub(super) struct DatabaseState {
    pub(super) version: i32,
    pub(super) cluster: String,
    /// The end of the ledger, if it has any records.
    pub(super) newest: Option<Tip>,
    /// The digest at the queried revision.
    pub(super) known: Option<Chain>,
}

impl Batch {
    /// # Errors
    /// A message if no random id can be generated or the revision overflows.
    pub(super) fn new(base: &Tip, records: &[Bytes]) -> Result<Self, String> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| error.to_string())?;
        let mut batch = Self {
            base: base.clone(),
            id,
            revisions: Vec::with_capacity(records.len()),
            records: records.iter().map(|record| record.to_vec()).collect(),
            chains: Vec::with_capacity(records.len()),
            tip: base.clone(),
        };
        for record in records {
            let revision = batch.tip.revision.next();
            let number = i64::try_from(revision.0).map_err(|error| error.to_string())?;
            let mut digest = Sha256::new();
            digest.update(batch.tip.chain);
            digest.update(record);
            let chain = digest.finalize().into();
            batch.revisions.push(number);
            batch.chains.push(Vec::from(chain));
            batch.tip = Tip { revision, chain };
        }
        Ok(batch)
    }

    /// Gives the batch a new id, as if another writer had built it.
    #[cfg(test)]
    pub(super) fn renew(&mut self) {
        getrandom::fill(&mut self.id).unwrap();
    }

    pub(super) fn bytes(&self) -> usize {
        self.records.iter().map(Vec::len).sum()
    }

    /// Returns the ledger's tip after this batch.
    pub(super) fn tip(&self) -> Tip {
        self.tip.clone()
    }
}

/// Checks that the server accepts writes, and sets timeouts, logging and durable commits on a new connection.
///
/// # Errors
/// A message for operators.
pub(super) async fn prepare(connection: &mut PgConnection) -> Result<(), String> {
    let standby: bool = sqlx::query_scalar("SELECT pg_is_in_recovery()")
        .fetch_one(&mut *connection)
        .await
        .map_err(|error| error.to_string())?;
    if standby {
        return Err("it is a standby, which does not accept writes".into());
    }
    sqlx::query(
        "SELECT set_config('statement_timeout', $1, false), \
             set_config('idle_in_transaction_session_timeout', $1, false), \
             set_config('client_min_messages', 'warning', false)",
    )
    .bind(POSTGRES_STATEMENT_MS)
    .execute(&mut *connection)
    .await
    .map_err(|error| error.to_string())?;
    // Records hold private keys, so keep parameters out of the server's log. Not every user may change the second setting.
    sqlx::query(
        "DO $$ BEGIN \
             SET log_parameter_max_length_on_error = 0; \
             BEGIN SET log_parameter_max_length = 0; EXCEPTION WHEN insufficient_privilege THEN NULL; END; \
         END $$",
    )
    .execute(&mut *connection)
    .await
    .map_err(|error| error.to_string())?;
    // Raise `synchronous_commit` to `on`, because lower settings acknowledge commits that a crash or failover can lose.
    // Keep `remote_apply`, which is stronger.
    sqlx::query(
        "SELECT set_config('synchronous_commit', 'on', false) \
         WHERE current_setting('synchronous_commit') <> 'remote_apply'",
    )
    .execute(connection)
    .await
    .map_err(|error| error.to_string())?;
    Ok(())
}

pub(super) async fn newest(
    connection: &mut PgConnection,
    known: Revision,
) -> Result<DatabaseState, Error> {
    let row = sqlx::query(
        "SELECT ledger.version, ledger.cluster_id, newest.revision, newest.chain, known.chain \
         FROM felix_ledger AS ledger \
         LEFT JOIN LATERAL (SELECT revision, chain FROM felix_ledger_record ORDER BY revision DESC LIMIT 1) \
             AS newest ON true \
         LEFT JOIN felix_ledger_record AS known ON known.revision = $1",
    )
    .bind(signed(known))
    .fetch_one(&mut *connection)
    .await?;
    let newest = match row.try_get::<Option<i64>, _>(2)? {
        None => None,
        Some(_) => Some(Tip {
            revision: revision(&row, 2)?,
            chain: chain(&row, 3)?.ok_or(Error::RowNotFound)?,
        }),
    };
    let known = match chain(&row, 4)? {
        None if known > Revision(0) => super::archive::chain(connection, known).await?,
        found => found,
    };
    Ok(DatabaseState {
        version: row.try_get(0)?,
        cluster: row.try_get(1)?,
        newest,
        known,
    })
}

/// Inserts a batch atomically and notifies the listeners.
///
/// The primary key cannot reject a duplicate of a revision that has been moved to the archive. To prevent such a
/// duplicate, the statement locks the row that precedes the batch, or row 1 if the batch starts the ledger. Until the
/// statement ends, a trim cannot archive the locked row or any later one.
pub(super) async fn insert(
    connection: &mut PgConnection,
    batch: &Batch,
) -> Result<Inserted, Error> {
    let added = sqlx::query_scalar::<_, i64>(
        "WITH added AS ( \
             INSERT INTO felix_ledger_record (revision, record, chain, append_id) \
             SELECT new.revision, new.record, new.chain, $4 \
             FROM unnest($1::bigint[], $2::bytea[], $3::bytea[]) AS new (revision, record, chain) \
             WHERE ($5 = 0 AND NOT EXISTS (SELECT 1 FROM felix_ledger_record)) OR EXISTS \
                 (SELECT 1 FROM felix_ledger_record AS base \
                  WHERE base.revision = greatest($5, 1) AND ($5 = 0 OR base.chain = $6) FOR KEY SHARE) \
             RETURNING revision) \
         SELECT count(*) FROM added, pg_notify('felix_ledger', '')",
    )
    .bind(&batch.revisions)
    .bind(&batch.records)
    .bind(&batch.chains)
    .bind(batch.id.as_slice())
    .bind(signed(batch.base.revision))
    .bind(batch.base.chain.as_slice())
    .fetch_one(&mut *connection)
    .await;
    match added {
        Ok(0) => Ok(Inserted::BaseMissing),
        Ok(_) => Ok(Inserted::All),
        Err(error) if is_duplicate(&error) => check_owner(connection, batch).await,
        Err(error) => Err(error),
    }
}

/// Checks whether the records stored at the batch's revisions came from this batch or from another writer.
async fn check_owner(connection: &mut PgConnection, batch: &Batch) -> Result<Inserted, Error> {
    let id: Vec<u8> =
        sqlx::query_scalar("SELECT append_id FROM felix_ledger_record WHERE revision = $1")
            .bind(signed(batch.base.revision.next()))
            .fetch_one(&mut *connection)
            .await?;
    if id != batch.id {
        return Ok(Inserted::Raced);
    }
    wait_for_standbys(connection).await?;
    Ok(Inserted::All)
}

/// Waits until the synchronous standbys have all visible commits. If a connection breaks while its commit waits for a
/// standby, the commit becomes visible but could still be lost in a failover. This function commits a dummy update,
/// which comes later in the WAL. Once the standbys have that update, they also have the earlier commit.
async fn wait_for_standbys(connection: &mut PgConnection) -> Result<(), Error> {
    sqlx::query("UPDATE felix_ledger SET version = version")
        .execute(connection)
        .await?;
    Ok(())
}

fn is_duplicate(error: &Error) -> bool {
    error
        .as_database_error()
        .is_some_and(|error| error.is_unique_violation())
}

pub(super) async fn read_after(
    connection: &mut PgConnection,
    after: Revision,
    bytes_max: usize,
) -> Result<Vec<(u64, Bytes)>, Error> {
    let bytes_max = i64::try_from(bytes_max).unwrap_or(i64::MAX).max(1);
    // Sum the sizes before fetching any record, so that the database sends only the requested bytes.
    let rows = sqlx::query(
        "SELECT page.revision, record.record FROM ( \
             SELECT revision, sum(size) OVER (ORDER BY revision) - size AS before FROM ( \
                 SELECT revision, octet_length(record)::bigint AS size FROM felix_ledger_record \
                 WHERE revision > $1 ORDER BY revision LIMIT $2) AS sizes) AS page \
         JOIN felix_ledger_record AS record ON record.revision = page.revision \
         WHERE page.before < $3 ORDER BY page.revision",
    )
    .bind(signed(after))
    .bind(POSTGRES_PAGE_RECORDS)
    .bind(bytes_max)
    .fetch_all(connection)
    .await?;
    rows.iter()
        .map(|row| {
            let record: Vec<u8> = row.try_get(1)?;
            Ok((revision(row, 0)?.0, Bytes::from(record)))
        })
        .collect()
}

pub(super) async fn keep_snapshot(
    connection: &mut PgConnection,
    at: Revision,
    state: &[u8],
) -> Result<(), Error> {
    sqlx::query(
        "INSERT INTO felix_ledger_snapshot AS kept (revision, state) VALUES ($1, $2) \
         ON CONFLICT (one) DO UPDATE SET revision = excluded.revision, state = excluded.state \
         WHERE kept.revision <= excluded.revision",
    )
    .bind(signed(at))
    .bind(state)
    .execute(connection)
    .await?;
    Ok(())
}

pub(super) async fn snapshot(
    connection: &mut PgConnection,
) -> Result<Option<(Revision, Vec<u8>)>, Error> {
    let row = sqlx::query("SELECT revision, state FROM felix_ledger_snapshot")
        .fetch_optional(connection)
        .await?;
    row.map(|row| Ok((revision(&row, 0)?, row.try_get(1)?)))
        .transpose()
}

/// Converts a revision to `bigint`. Revisions rise by one, so they never overflow it.
pub(super) fn signed(revision: Revision) -> i64 {
    i64::try_from(revision.0).unwrap_or(i64::MAX)
}

fn revision(row: &PgRow, column: usize) -> Result<Revision, Error> {
    let number: i64 = row.try_get(column)?;
    u64::try_from(number)
        .map(Revision)
        .map_err(|error| Error::Decode(error.into()))
}

fn chain(row: &PgRow, column: usize) -> Result<Option<Chain>, Error> {
    let bytes: Option<Vec<u8>> = row.try_get(column)?;
    let malformed = |_| Error::Decode("a digest is not 32 bytes long".into());
    bytes
        .map(|bytes| Chain::try_from(bytes).map_err(malformed))
        .transpose()
}
