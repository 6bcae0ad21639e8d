//! Creates and migrates the ledger's tables.

use felix_model::ClusterId;
use sqlx::{Connection, Error, PgConnection};

use super::PostgresRefused;

/// One migration per schema version. Only append to this list.
const MIGRATIONS: &[&str] = &[include_str!("0001_ledger.sql")];

/// The schema version after all migrations.
pub(super) const VERSION: i32 = MIGRATIONS.len() as i32;

/// The advisory lock that lets only one instance migrate or trim at a time. The number is arbitrary.
pub(super) const LOCK: i64 = 0x0066_656c_6978_0001;

/// Creates or upgrades the tables, and checks that they belong to this cluster.
pub(super) async fn migrate(
    connection: &mut PgConnection,
    cluster: &ClusterId,
) -> Result<(), PostgresRefused> {
    let refused = |error: Error| PostgresRefused::Server(error.to_string());
    // Check without the lock first, because usually there is nothing to migrate.
    let (mut version, mut owner) = read_version(connection).await.map_err(refused)?;
    if version < VERSION {
        // Take the lock before the transaction begins, so that the transaction sees tables that another instance has
        // just created. On any error the connection is dropped, which releases the lock.
        lock(connection, "SELECT pg_advisory_lock($1)")
            .await
            .map_err(refused)?;
        let mut transaction = connection.begin().await.map_err(refused)?;
        (version, owner) = read_version(&mut transaction).await.map_err(refused)?;
        let done = usize::try_from(version).unwrap_or(MIGRATIONS.len());
        for step in MIGRATIONS.iter().skip(done) {
            sqlx::raw_sql(*step)
                .execute(&mut *transaction)
                .await
                .map_err(refused)?;
        }
        if version < VERSION {
            sqlx::query(
                "INSERT INTO felix_ledger (version, cluster_id) VALUES ($1, $2) \
                 ON CONFLICT (one) DO UPDATE SET version = excluded.version",
            )
            .bind(VERSION)
            .bind(cluster.as_ref())
            .execute(&mut *transaction)
            .await
            .map_err(refused)?;
            tracing::info!(
                from = version,
                to = VERSION,
                "created or upgraded the ledger's tables"
            );
        }
        transaction.commit().await.map_err(refused)?;
        lock(connection, "SELECT pg_advisory_unlock($1)")
            .await
            .map_err(refused)?;
        owner.get_or_insert_with(|| cluster.to_string());
        version = version.max(VERSION);
    }
    if version > VERSION {
        return Err(PostgresRefused::Newer {
            found: version,
            known: VERSION,
        });
    }
    match owner {
        Some(found) if found != cluster.as_ref() => Err(PostgresRefused::OtherCluster {
            found,
            expected: cluster.clone(),
        }),
        _ => Ok(()),
    }
}

async fn lock(connection: &mut PgConnection, statement: &'static str) -> Result<(), Error> {
    sqlx::query(statement)
        .bind(LOCK)
        .execute(connection)
        .await?;
    Ok(())
}

/// Returns the tables' version, or 0 if there are none, and the cluster that owns them.
async fn read_version(connection: &mut PgConnection) -> Result<(i32, Option<String>), Error> {
    let there: bool = sqlx::query_scalar("SELECT to_regclass('felix_ledger') IS NOT NULL")
        .fetch_one(&mut *connection)
        .await?;
    if !there {
        return Ok((0, None));
    }
    let found: Option<(i32, String)> =
        sqlx::query_as("SELECT version, cluster_id FROM felix_ledger")
            .fetch_optional(connection)
            .await?;
    Ok(found.map_or((0, None), |(version, owner)| (version, Some(owner))))
}
