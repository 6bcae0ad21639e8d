//! Keeps the sessions' refreshes in the table `felix_refresh`. It is created on first use, without a new version of the
//! tables, so that an older build can share the database until then.

use sqlx::{Error, PgConnection};

use super::heartbeats::UNDEFINED_TABLE;
use super::warning;
use crate::ledger::{Refresh, RefreshChange};
use crate::limits::POSTGRES_PAGE_RECORDS;

const CREATE: &str = "CREATE TABLE IF NOT EXISTS felix_refresh (session text PRIMARY KEY, generation bigint NOT NULL, refresh text NOT NULL)";

/// A repeated refresh is written again, so that its commit waits for the synchronous standbys.
const STORE: &str = "INSERT INTO felix_refresh AS stored \
    SELECT it->>'session_id', (it->>'generation')::bigint, it::text \
    FROM json_array_elements(convert_from($1, 'UTF8')::json->'store') AS it \
    ON CONFLICT (session) DO UPDATE SET generation = excluded.generation, refresh = excluded.refresh \
    WHERE stored.generation < excluded.generation OR stored.refresh = excluded.refresh";

pub(super) async fn change(
    connection: &mut PgConnection,
    change: &RefreshChange,
) -> Result<(), Error> {
    match write(connection, change).await {
        Err(error) if lacks_table(&error) => {
            sqlx::query(CREATE).execute(&mut *connection).await?;
            write(connection, change).await
        }
        written => written,
    }
}

pub(super) async fn of(
    connection: &mut PgConnection,
    sessions: &[String],
) -> Result<Vec<Refresh>, Error> {
    let query = sqlx::query_scalar("SELECT refresh FROM felix_refresh WHERE session = ANY($1)");
    decode(query.bind(sessions).fetch_all(connection).await)
}

/// The next page of all refreshes.
pub(super) async fn after(
    connection: &mut PgConnection,
    session: &str,
) -> Result<Vec<Refresh>, Error> {
    let query = "SELECT refresh FROM felix_refresh WHERE session > $1 ORDER BY session LIMIT $2";
    let query = sqlx::query_scalar(query)
        .bind(session)
        .bind(POSTGRES_PAGE_RECORDS);
    decode(query.fetch_all(connection).await)
}

fn decode(rows: Result<Vec<String>, Error>) -> Result<Vec<Refresh>, Error> {
    let rows = match rows {
        Err(error) if lacks_table(&error) => Vec::new(),
        rows => rows?,
    };
    let decode = |row: &String| serde_json::from_str(row).map_err(|it| Error::Decode(it.into()));
    rows.iter().map(decode).collect()
}

async fn write(connection: &mut PgConnection, change: &RefreshChange) -> Result<(), Error> {
    let query = match change {
        RefreshChange::Store(_) => sqlx::query(STORE).bind(change.to_json()),
        RefreshChange::Forget(ids) => {
            sqlx::query("DELETE FROM felix_refresh WHERE session = ANY($1)").bind(ids)
        }
    };
    warning::as_error(query.execute(connection)).await.map(drop)
}

fn lacks_table(error: &Error) -> bool {
    matches!(error, Error::Database(it) if it.code().as_deref() == Some(UNDEFINED_TABLE))
}
