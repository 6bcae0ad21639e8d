//! Moves old records into the table `felix_ledger_archive`, and reads them there.

use std::ops::RangeInclusive;

use bytes::Bytes;
use felix_meta::Revision;
use sqlx::{Connection, Error, PgConnection};

use super::core::Chain;
use super::rows::{self, signed};
use crate::ledger::Rewrite;
use crate::ledger::archive::{first_of, pack, page, unpack};
use crate::limits::ARCHIVE_CHUNK_BYTES;

/// Archives one chunk of the records up to `last`, in one transaction. Returns `false` if no records were left to move.
pub(super) async fn move_chunk(
    connection: &mut PgConnection,
    last: Revision,
) -> Result<bool, Error> {
    let mut transaction = connection.begin().await?;
    lock(&mut transaction).await?;
    let mut chunk = rows::read_after(&mut transaction, Revision(0), ARCHIVE_CHUNK_BYTES).await?;
    chunk.retain(|(revision, _)| *revision <= last.0);
    let (revisions, records): (Vec<u64>, Vec<Bytes>) = chunk.into_iter().unzip();
    let (Some(&first), Some(&last)) = (revisions.first(), revisions.last()) else {
        transaction.rollback().await?;
        return Ok(false);
    };
    if last - first + 1 != records.len() as u64 {
        return Err(Error::Protocol(format!(
            "a record between {first} and {last} is missing"
        )));
    }
    if !exists(&mut transaction).await? {
        sqlx::raw_sql(include_str!("archive.sql"))
            .execute(&mut *transaction)
            .await?;
    }
    sqlx::query(
        "WITH moved AS (DELETE FROM felix_ledger_record WHERE revision BETWEEN $1 AND $2 RETURNING revision, chain) \
         INSERT INTO felix_ledger_archive SELECT $1, $3, string_agg(chain, ''::bytea ORDER BY revision) FROM moved",
    )
    .bind(signed(Revision(first)))
    .bind(signed(Revision(last)))
    .bind(pack(&records)?)
    .execute(&mut *transaction)
    .await?;
    transaction.commit().await?;
    Ok(true)
}

/// Rewrites the records in `range` of the chunk that starts where the range does. Returns the chunk's last revision,
/// or `None` if there is no such chunk.
pub(super) async fn rewrite_chunk(
    connection: &mut PgConnection,
    range: RangeInclusive<Revision>,
    rewrite: Rewrite<'_>,
) -> Result<Option<Revision>, Error> {
    if range.is_empty() || !exists(connection).await? {
        return Ok(None);
    }
    let (first, last) = range.into_inner();
    let mut transaction = connection.begin().await?;
    lock(&mut transaction).await?;
    let chunk: Option<(Vec<u8>, Vec<u8>)> = sqlx::query_as(
        "SELECT records, chains FROM felix_ledger_archive WHERE first_revision = $1",
    )
    .bind(signed(first))
    .fetch_optional(&mut *transaction)
    .await?;
    let Some((packed, chains)) = chunk else {
        transaction.rollback().await?;
        return Ok(None);
    };
    let mut records = unpack(&packed)?;
    let is_changed = rewrite(first_of(&mut records, last.0 - first.0 + 1));
    if is_changed.map_err(|error| Error::Protocol(error.0))? {
        // The table's trigger refuses every `UPDATE`.
        sqlx::query("DELETE FROM felix_ledger_archive WHERE first_revision = $1")
            .bind(signed(first))
            .execute(&mut *transaction)
            .await?;
        sqlx::query("INSERT INTO felix_ledger_archive VALUES ($1, $2, $3)")
            .bind(signed(first))
            .bind(pack(&records)?)
            .bind(chains)
            .execute(&mut *transaction)
            .await?;
    }
    transaction.commit().await?;
    Ok(Some(Revision(first.0 + records.len() as u64 - 1)))
}

/// Lets this transaction delete rows, and makes it the only one that changes the archive.
async fn lock(transaction: &mut PgConnection) -> Result<(), Error> {
    sqlx::query("SELECT pg_advisory_xact_lock($1), set_config('felix.archiving', 'on', true)")
        .bind(super::schema::LOCK)
        .execute(transaction)
        .await
        .map(drop)
}

/// Reads archived records after a revision. Returns an empty list if the next revision is not in the archive.
pub(super) async fn read_after(
    connection: &mut PgConnection,
    after: Revision,
    bytes_max: usize,
) -> Result<Vec<Bytes>, Error> {
    let query = "SELECT first_revision, records FROM felix_ledger_archive WHERE first_revision <= $1 ORDER BY 1 DESC LIMIT 1";
    let Some((skip, packed)) = find(connection, query, after.next()).await? else {
        return Ok(Vec::new());
    };
    Ok(page(unpack(&packed)?.into_iter().skip(skip), bytes_max))
}

/// Returns the chain digest of an archived record.
pub(super) async fn chain(
    connection: &mut PgConnection,
    revision: Revision,
) -> Result<Option<Chain>, Error> {
    let query = "SELECT first_revision, chains FROM felix_ledger_archive WHERE first_revision <= $1 ORDER BY 1 DESC LIMIT 1";
    let found = find(connection, query, revision).await?;
    Ok(found.and_then(|(skip, chains)| {
        chains
            .chunks_exact(size_of::<Chain>())
            .nth(skip)?
            .try_into()
            .ok()
    }))
}

/// Finds the chunk that would hold a revision. Returns the revision's index in the chunk, and the value of the column
/// that `query` selects.
async fn find(
    connection: &mut PgConnection,
    query: &'static str,
    revision: Revision,
) -> Result<Option<(usize, Vec<u8>)>, Error> {
    if !exists(connection).await? {
        return Ok(None);
    }
    let row: Option<(i64, Vec<u8>)> = sqlx::query_as(query)
        .bind(signed(revision))
        .fetch_optional(connection)
        .await?;
    Ok(row.map(|(first, column)| {
        (
            usize::try_from(signed(revision) - first).unwrap_or(usize::MAX),
            column,
        )
    }))
}

async fn exists(connection: &mut PgConnection) -> Result<bool, Error> {
    sqlx::query_scalar("SELECT to_regclass('felix_ledger_archive') IS NOT NULL")
        .fetch_one(connection)
        .await
}
