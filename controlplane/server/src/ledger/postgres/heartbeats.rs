//! Shares broker heartbeats, disk space and reports between instances, through unlogged tables.
//!
//! The tables hold only transient data, so they are created on first use and are not part of the versioned schema.

use felix_meta::BrokerId;
use felix_meta::http::DiskSpace;
use sqlx::{Error, PgConnection};

use crate::ledger::{DiskReports, HeartbeatCounts, PooledReport, ReportExchange};

pub(super) const UNDEFINED_TABLE: &str = "42P01";
const CREATE: &str = "CREATE UNLOGGED TABLE IF NOT EXISTS felix_heartbeat (broker bigint PRIMARY KEY, beats bigint NOT NULL)";
const CREATE_DISKS: &str = "CREATE UNLOGGED TABLE IF NOT EXISTS felix_disk (broker bigint PRIMARY KEY, free bigint NOT NULL, total bigint NOT NULL)";
const CREATE_REPORTS: &str = "CREATE UNLOGGED TABLE IF NOT EXISTS felix_report (broker bigint PRIMARY KEY, sequence bigint NOT NULL, report text NOT NULL)";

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
    // Sort the rows, so that two instances lock them in the same order and cannot deadlock.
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

pub(super) async fn pool_disks(
    connection: &mut PgConnection,
    reports: &DiskReports,
) -> Result<DiskReports, Error> {
    match merge_disks(connection, reports).await {
        Err(Error::Database(error)) if error.code().as_deref() == Some(UNDEFINED_TABLE) => {
            sqlx::query(CREATE_DISKS).execute(&mut *connection).await?;
            merge_disks(connection, reports).await
        }
        merged => merged,
    }
}

async fn merge_disks(
    connection: &mut PgConnection,
    reports: &DiskReports,
) -> Result<DiskReports, Error> {
    let brokers: Vec<i64> = reports.keys().map(|id| id.0.into()).collect();
    let (free, total): (Vec<i64>, Vec<i64>) = reports
        .values()
        .map(|disk| (disk.free_bytes as i64, disk.total_bytes as i64))
        .unzip();
    sqlx::query(
        "INSERT INTO felix_disk SELECT * FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]) ORDER BY 1 \
         ON CONFLICT (broker) DO UPDATE SET free = excluded.free, total = excluded.total",
    )
    .bind(brokers)
    .bind(free)
    .bind(total)
    .execute(&mut *connection)
    .await?;
    let rows: Vec<(i64, i64, i64)> = sqlx::query_as("SELECT broker, free, total FROM felix_disk")
        .fetch_all(connection)
        .await?;
    let reports = rows.into_iter().map(|(id, free, total)| {
        let disk = DiskSpace {
            free_bytes: free as u64,
            total_bytes: total as u64,
        };
        (BrokerId(id as u32), disk)
    });
    Ok(reports.collect())
}

pub(super) async fn pool_reports(
    connection: &mut PgConnection,
    exchange: &ReportExchange,
) -> Result<Vec<PooledReport>, Error> {
    match merge_reports(connection, exchange).await {
        Err(Error::Database(error)) if error.code().as_deref() == Some(UNDEFINED_TABLE) => {
            sqlx::query(CREATE_REPORTS)
                .execute(&mut *connection)
                .await?;
            merge_reports(connection, exchange).await
        }
        merged => merged,
    }
}

async fn merge_reports(
    connection: &mut PgConnection,
    exchange: &ReportExchange,
) -> Result<Vec<PooledReport>, Error> {
    for report in &exchange.new {
        sqlx::query(
            "INSERT INTO felix_report VALUES ($1, $2, $3) \
             ON CONFLICT (broker) DO UPDATE SET sequence = excluded.sequence, report = excluded.report",
        )
        .bind(i64::from(report.broker.0))
        .bind(report.sequence as i64)
        .bind(report.json.as_str())
        .execute(&mut *connection)
        .await?;
    }
    let known = exchange.known.iter();
    let (brokers, sequences): (Vec<i64>, Vec<i64>) = known
        .map(|(id, sequence)| (i64::from(id.0), *sequence as i64))
        .unzip();
    let rows: Vec<(i64, i64, String)> = sqlx::query_as(
        "SELECT broker, sequence, report FROM felix_report \
         WHERE (broker, sequence) NOT IN (SELECT * FROM unnest($1::bigint[], $2::bigint[]))",
    )
    .bind(brokers)
    .bind(sequences)
    .fetch_all(connection)
    .await?;
    let reports = rows.into_iter().map(|(id, sequence, json)| PooledReport {
        broker: BrokerId(id as u32),
        sequence: sequence as u64,
        json,
    });
    Ok(reports.collect())
}
