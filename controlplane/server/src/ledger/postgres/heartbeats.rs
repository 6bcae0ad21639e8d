//! Pools broker heartbeats in an unlogged table.
//!
//! The table holds nothing worth keeping, so it is created on first use and is not part of the schema's version.

use felix_meta::BrokerId;
use sqlx::{Error, PgConnection};

use crate::ledger::HeartbeatCounts;

const UNDEFINED_TABLE: &str = "42P01";
const CREATE: &str = "CREATE UNLOGGED TABLE IF NOT EXISTS felix_heartbeat (broker bigint PRIMARY KEY, beats bigint NOT NULL)";

pub(super) async fn pool(
    connection: &mut PgConnection,
    heard: &[BrokerId],
) -> Result<HeartbeatCounts, Error> {
    match count(connection, heard).await {
        Err(Error::Database(error)) if error.code().as_deref() == Some(UNDEFINED_TABLE) => {
            sqlx::query(CREATE).execute(&mut *connection).await?;
            count(connection, heard).await
        }
        counts => counts,
    }
}

async fn count(
    connection: &mut PgConnection,
    heard: &[BrokerId],
) -> Result<HeartbeatCounts, Error> {
    let heard: Vec<i64> = heard.iter().map(|id| id.0.into()).collect();
    // Sorted, so that two instances lock rows in the same order.
    sqlx::query(
        "INSERT INTO felix_heartbeat SELECT broker, 1 FROM unnest($1::bigint[]) AS broker ORDER BY broker \
         ON CONFLICT (broker) DO UPDATE SET beats = felix_heartbeat.beats + 1",
    )
    .bind(heard)
    .execute(&mut *connection)
    .await?;
    let rows: Vec<(i64, i64)> = sqlx::query_as("SELECT broker, beats FROM felix_heartbeat")
        .fetch_all(connection)
        .await?;
    Ok(rows
        .into_iter()
        .map(|(id, beats)| (BrokerId(id as u32), beats as u64))
        .collect())
}
