//! A ledger in a PostgreSQL database, shared by any number of stateless processes.
//!
//! The revision is the primary key of the records table, so the database refuses one of two competing appends. Each
//! record also carries a digest of all records up to it, and an append names the digest that it builds on. If a server
//! lost records in a failover, that digest is missing or different, and the append fails.
//!
//! Each append has a random id, which is stored with its records. If the reply is lost, the append is retried with the
//! same id. Either the retry succeeds, or the stored id shows whether the first attempt succeeded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_meta::{BrokerId, Revision};
use felix_model::ClusterId;
use sqlx::postgres::PgConnection;
use sqlx::{Connection, Error};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    AppendRefused, ConfirmFailed, DiskReports, HeartbeatCounts, Ledger, LedgerStatus, Measure,
    PooledReport, ReadFailed, Refresh, RefreshChange, ReportExchange, Rewrite,
};
use crate::limits::{
    POSTGRES_APPEND_BYTES_MAX, POSTGRES_PAUSE_MAX, POSTGRES_PAUSE_MIN, POSTGRES_READ_TIME,
    POSTGRES_RECORDS_KEPT, POSTGRES_SETTLE_TIME, POSTGRES_START_TIME, POSTGRES_WRITE_TIME,
    REFRESHES_PER_CHANGE,
};

mod address;
mod archive;
mod core;
mod follow;
mod heartbeats;
mod refreshes;
mod rows;
mod schema;
mod stats;
#[cfg(test)]
pub(crate) mod test_server;
#[cfg(test)]
mod tests;
mod warning;

use self::core::{Core, Tip};
pub use address::{Address, AddressRefused};
use rows::{Batch, Inserted};

/// Why the ledger could not be opened. Nothing was changed, except that the tables may have been created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PostgresRefused {
    /// No server answers.
    #[error("cannot connect to any PostgreSQL server for the ledger: {0}")]
    Unreachable(String),
    /// A server answered with an error.
    #[error("the ledger's tables cannot be used: {0}")]
    Server(String),
    /// A newer build created the tables.
    #[error(
        "the ledger's tables have version {found}, but this build supports only up to {known}; upgrade it"
    )]
    Newer {
        /// The tables' version.
        found: i32,
        /// The newest version that this build supports.
        known: i32,
    },
    /// The tables belong to another cluster.
    #[error("the ledger's tables belong to cluster `{found}`, not to `{expected}`")]
    OtherCluster {
        /// The cluster that owns the tables.
        found: String,
        /// This process's cluster.
        expected: ClusterId,
    },
    /// The ledger's thread could not be started.
    #[error("cannot start a ledger thread: {0}")]
    Thread(String),
}

/// A ledger in PostgreSQL tables. Any number of instances can share them, in one process or many.
#[derive(Debug)]
pub struct PostgresLedger {
    core: Arc<Core>,
    /// Connections are opened on demand, and dropped after any error or timeout.
    writing: Mutex<Option<PgConnection>>,
    reading: Mutex<Option<PgConnection>>,
    /// Refreshes have their own, so that they delay no heartbeats.
    refreshing: Mutex<Option<PgConnection>>,
    /// The runtime for queries. It is an `Option` so that `Drop` can take it.
    runtime: Option<Runtime>,
}

impl Drop for PostgresLedger {
    fn drop(&mut self) {
        // Shut down in the background, because an async task may drop the ledger and must not block.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl PostgresLedger {
    /// Opens the ledger of a database, creating or migrating its tables if needed. Waits up to 30 s for a server.
    /// Blocking.
    pub fn open(address: Address, cluster: &ClusterId) -> Result<Self, PostgresRefused> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("felix-postgres")
            .enable_all()
            .build()
            .map_err(|error| PostgresRefused::Thread(error.to_string()))?;
        let core = Arc::new(Core::new(address, cluster.clone()));
        let reading = runtime.block_on(begin(&core))?;
        runtime.spawn(follow::follow(Arc::clone(&core)));
        Ok(Self {
            core,
            writing: Mutex::new(None),
            refreshing: Mutex::new(None),
            reading: Mutex::new(Some(reading)),
            runtime: Some(runtime),
        })
    }

    fn block_on<T>(&self, what: impl Future<Output = T>) -> Option<T> {
        self.runtime.as_ref().map(|runtime| runtime.block_on(what))
    }

    async fn append_all(&self, expected: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        let mut writing = self.writing.lock().await;
        if let Some(lost) = self.core.lost() {
            return Err(AppendRefused::Failed(lost));
        }
        let mut tip = self.core.tip();
        if expected > tip.revision {
            let unreachable = |error: ConfirmFailed| AppendRefused::Unreachable(error.0);
            tip = self.newest().await.map_err(unreachable)?;
        }
        if expected != tip.revision {
            let found = tip.revision;
            return Err(AppendRefused::Raced { expected, found });
        }
        if records.is_empty() {
            return Ok(());
        }
        let batch = Batch::new(&tip, records).map_err(AppendRefused::Unfit)?;
        if batch.bytes() > POSTGRES_APPEND_BYTES_MAX {
            let bytes = batch.bytes();
            let max = POSTGRES_APPEND_BYTES_MAX;
            let unfit = format!("an append of {bytes} bytes exceeds the limit of {max}");
            return Err(AppendRefused::Unfit(unfit));
        }
        let inserted = match self.insert(&mut writing, &batch, true).await {
            InsertOutcome::Done(inserted) => inserted,
            InsertOutcome::Refused(refused) => return Err(refused),
            InsertOutcome::Unknown(why) => self.settle(&mut writing, &batch, why).await?,
        };
        match inserted {
            Inserted::All => {
                self.core.advance(batch.tip());
                Ok(())
            }
            Inserted::Raced => {
                self.core.count(|counts| &counts.races);
                let unreachable = |error: ConfirmFailed| AppendRefused::Unreachable(error.0);
                let found = self.newest().await.map_err(unreachable)?.revision;
                Err(AppendRefused::Raced { expected, found })
            }
            Inserted::BaseMissing => {
                // The record that should precede this append is no longer in the table. That is harmless if other
                // writers have appended more records and archived that one.
                match self.newest().await {
                    Ok(tip) if tip.revision > expected => {
                        return Err(AppendRefused::Raced {
                            expected,
                            found: tip.revision,
                        });
                    }
                    Err(error) if self.core.lost().is_none() => {
                        return Err(AppendRefused::Unreachable(error.0));
                    }
                    Ok(_) | Err(_) => {}
                }
                let lost = self.core.lose(expected);
                Err(AppendRefused::Failed(lost))
            }
        }
    }

    /// Tries the insert once. On the first attempt (`fresh`), a server error proves that nothing was added. On a retry
    /// it does not, because an earlier attempt may have succeeded.
    async fn insert(
        &self,
        writing: &mut MutexGuard<'_, Option<PgConnection>>,
        batch: &Batch,
        fresh: bool,
    ) -> InsertOutcome {
        let mut connection = match writing.take() {
            Some(connection) => connection,
            None => match self.core.connect().await {
                Ok(connection) => connection,
                Err(error) if fresh => {
                    return InsertOutcome::Refused(AppendRefused::Unreachable(error));
                }
                Err(error) => return InsertOutcome::Unknown(error),
            },
        };
        let inserting = warning::as_error(rows::insert(&mut connection, batch));
        match timeout(POSTGRES_WRITE_TIME, inserting).await {
            Ok(Ok(inserted)) => {
                **writing = Some(connection);
                InsertOutcome::Done(inserted)
            }
            Ok(Err(error)) => match refusal(&error) {
                Some(refused) if fresh => InsertOutcome::Refused(refused),
                _ => InsertOutcome::Unknown(error.to_string()),
            },
            Err(_) => InsertOutcome::Unknown(late(POSTGRES_WRITE_TIME)),
        }
    }

    /// Retries an unanswered append to learn its outcome.
    async fn settle(
        &self,
        writing: &mut MutexGuard<'_, Option<PgConnection>>,
        batch: &Batch,
        mut why: String,
    ) -> Result<Inserted, AppendRefused> {
        tracing::warn!(%why, revision = batch.tip().revision.0, "the database did not answer an append; retrying");
        self.core.count(|counts| &counts.settled);
        let deadline = Instant::now() + POSTGRES_SETTLE_TIME;
        loop {
            let tried = timeout_at(deadline, self.insert(writing, batch, false)).await;
            match tried {
                Ok(InsertOutcome::Done(inserted)) => return Ok(inserted),
                Ok(InsertOutcome::Refused(refused)) => return Err(refused),
                Ok(InsertOutcome::Unknown(again)) => why = again,
                Err(_) => {}
            }
            if Instant::now() + POSTGRES_PAUSE_MIN > deadline {
                self.core.count(|counts| &counts.unconfirmed);
                return Err(AppendRefused::Unconfirmed(why));
            }
            tokio::time::sleep(POSTGRES_PAUSE_MIN).await;
        }
    }

    /// Reads page by page, because a million rows would take too long for one query.
    async fn read_refreshes(&self, sessions: Option<&[String]>) -> Result<Vec<Refresh>, String> {
        let mut found = Vec::new();
        if let Some(sessions) = sessions {
            for ids in sessions.chunks(REFRESHES_PER_CHANGE) {
                found.extend(
                    self.query(&self.refreshing, async |it| refreshes::of(it, ids).await)
                        .await?,
                );
            }
            return Ok(found);
        }
        loop {
            let last = found
                .last()
                .map_or("", |refresh: &Refresh| &refresh.session_id);
            let page = self
                .query(&self.refreshing, async |client| {
                    refreshes::after(client, last).await
                })
                .await?;
            if page.is_empty() {
                return Ok(found);
            }
            found.extend(page);
        }
    }

    /// Asks for the newest revision.
    async fn newest(&self) -> Result<Tip, ConfirmFailed> {
        let known = self.core.tip();
        let seen = self
            .read(async |connection| rows::newest(connection, known.revision).await)
            .await
            .map_err(ConfirmFailed)?;
        self.core.see(&known, seen).map_err(ConfirmFailed)
    }

    async fn read<T>(
        &self,
        statement: impl AsyncFn(&mut PgConnection) -> Result<T, Error>,
    ) -> Result<T, String> {
        self.query(&self.reading, statement).await
    }

    /// Runs an idempotent query, and retries once if it fails on a cached connection.
    async fn query<T>(
        &self,
        cached: &Mutex<Option<PgConnection>>,
        statement: impl AsyncFn(&mut PgConnection) -> Result<T, Error>,
    ) -> Result<T, String> {
        let mut cached = cached.lock().await;
        let kept = cached.take();
        let was_kept = kept.is_some();
        let mut connection = match kept {
            Some(connection) => connection,
            None => self.core.connect().await?,
        };
        let mut answered = timeout(POSTGRES_READ_TIME, statement(&mut connection)).await;
        if was_kept && matches!(answered, Ok(Err(_))) {
            connection = self.core.connect().await?;
            answered = timeout(POSTGRES_READ_TIME, statement(&mut connection)).await;
        }
        match answered {
            Ok(Ok(answer)) => {
                *cached = Some(connection);
                Ok(answer)
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(late(POSTGRES_READ_TIME)),
        }
    }
}

/// The outcome of one insert attempt.
enum InsertOutcome {
    Done(Inserted),
    /// Nothing was added, and nothing will be.
    Refused(AppendRefused),
    Unknown(String),
}

/// Connects, migrates the tables and reads the tip.
async fn begin(core: &Core) -> Result<PgConnection, PostgresRefused> {
    let deadline = Instant::now() + POSTGRES_START_TIME;
    let mut connection = loop {
        match core.connect().await {
            Ok(connection) => break connection,
            Err(error) if Instant::now() + POSTGRES_PAUSE_MAX > deadline => {
                return Err(PostgresRefused::Unreachable(error));
            }
            Err(error) => {
                tracing::warn!(%error, "waiting for the ledger's database");
                tokio::time::sleep(POSTGRES_PAUSE_MAX).await;
            }
        }
    };
    schema::migrate(&mut connection, core.cluster()).await?;
    let known = core.tip();
    let seen = rows::newest(&mut connection, known.revision)
        .await
        .map_err(|error| PostgresRefused::Server(error.to_string()))?;
    core.see(&known, seen).map_err(PostgresRefused::Server)?;
    Ok(connection)
}

fn late(after: Duration) -> String {
    format!("no answer within {} s", after.as_secs())
}

/// Maps a server error on an append's first attempt to a refusal. Returns `None` if the records may have been added.
/// The codes are in appendix A of the PostgreSQL manual.
fn refusal(error: &Error) -> Option<AppendRefused> {
    let error = error.as_database_error()?;
    let code = error.code()?;
    let text = error.to_string();
    match &*code {
        "53100" => Some(AppendRefused::Full),
        // 25006: the server is a read-only standby. 57014: the statement timed out.
        "25006" | "57014" => Some(AppendRefused::Unreachable(text)),
        code => match code.get(..2)? {
            "54" => Some(AppendRefused::Unfit(text)),
            "22" | "23" | "28" | "3D" | "40" | "42" | "53" | "55" => {
                Some(AppendRefused::Unreachable(text))
            }
            _ => None,
        },
    }
}

impl Ledger for PostgresLedger {
    fn revision(&self) -> Revision {
        self.core.tip().revision
    }

    fn watch(&self) -> watch::Receiver<Revision> {
        self.core.watch()
    }

    fn append(&self, expected: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        let closed = || Err(AppendRefused::Unreachable("the ledger is closed".into()));
        self.block_on(self.append_all(expected, records))
            .unwrap_or_else(closed)
    }

    fn read_after(&self, after: Revision, bytes_max: usize) -> Result<Vec<Bytes>, ReadFailed> {
        let read =
            self.read(async |connection| rows::read_after(connection, after, bytes_max).await);
        let page = self.block_on(read).unwrap_or_else(|| Ok(Vec::new()));
        let page = page.map_err(ReadFailed)?;
        if page
            .first()
            .is_some_and(|(first, _)| *first > after.next().0)
        {
            let read = self
                .read(async |connection| archive::read_after(connection, after, bytes_max).await);
            let archived = self
                .block_on(read)
                .unwrap_or_else(|| Ok(Vec::new()))
                .map_err(ReadFailed)?;
            if !archived.is_empty() {
                return Ok(archived);
            }
        }
        let places = after.0 + 1..;
        for (place, (revision, _)) in places.zip(&page) {
            if *revision != place {
                return Err(ReadFailed(format!("record {place} is missing")));
            }
        }
        Ok(page.into_iter().map(|(_, record)| record).collect())
    }

    fn confirm(&self) -> Result<Revision, ConfirmFailed> {
        let closed = || Err(ConfirmFailed("the ledger is closed".into()));
        let newest = self.block_on(self.newest()).unwrap_or_else(closed);
        newest.map(|tip| tip.revision)
    }

    fn keep_snapshot(&self, at: Revision, state: &[u8]) -> Result<(), ReadFailed> {
        let keep = self.read(async |connection| rows::keep_snapshot(connection, at, state).await);
        self.block_on(keep).unwrap_or(Ok(())).map_err(ReadFailed)
    }

    fn trim(&self) -> Result<(), ReadFailed> {
        let last = Revision(self.revision().0.saturating_sub(POSTGRES_RECORDS_KEPT));
        let step = || {
            self.block_on(self.read(async |connection| archive::move_chunk(connection, last).await))
        };
        while step().unwrap_or(Ok(false)).map_err(ReadFailed)? {}
        Ok(())
    }

    fn rewrite_archive(&self, through: Revision, rewrite: Rewrite<'_>) -> Result<(), ReadFailed> {
        let mut next = Some(Revision(0));
        while let Some(after) = next {
            let step = self.read(async |connection| {
                archive::rewrite_chunk(connection, after.next()..=through, rewrite).await
            });
            next = self
                .block_on(step)
                .unwrap_or(Ok(None))
                .map_err(ReadFailed)?;
        }
        Ok(())
    }

    fn snapshot(&self) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed> {
        let read = self.read(async |connection| rows::snapshot(connection).await);
        self.block_on(read).unwrap_or(Ok(None)).map_err(ReadFailed)
    }

    fn pool_heartbeats(&self, heard: &[BrokerId]) -> Option<HeartbeatCounts> {
        let pooled = self.read(async |connection| heartbeats::pool(connection, heard).await);
        self.block_on(pooled)?
            .inspect_err(
                |error| tracing::debug!(%error, "cannot share heartbeats with other instances"),
            )
            .ok()
    }

    fn pool_disks(&self, reports: &DiskReports) -> Option<DiskReports> {
        let pooled =
            self.read(async |connection| heartbeats::pool_disks(connection, reports).await);
        self.block_on(pooled)?
            .inspect_err(
                |error| tracing::debug!(%error, "cannot share disk space with other instances"),
            )
            .ok()
    }

    fn pool_reports(&self, exchange: &ReportExchange) -> Option<Vec<PooledReport>> {
        let pooled =
            self.read(async |connection| heartbeats::pool_reports(connection, exchange).await);
        self.block_on(pooled)?
            .inspect_err(
                |error| tracing::debug!(%error, "cannot share reports with other instances"),
            )
            .ok()
    }

    fn change_refreshes(&self, change: &RefreshChange) -> Result<(), AppendRefused> {
        let write = self.query(&self.refreshing, async |client| {
            refreshes::change(client, change).await
        });
        let closed = || Err("the ledger is closed".into());
        self.block_on(write)
            .unwrap_or_else(closed)
            .map_err(AppendRefused::Unconfirmed)
    }

    fn refreshes(&self, sessions: Option<&[String]>) -> Result<Vec<Refresh>, ReadFailed> {
        let read = self.read_refreshes(sessions);
        let closed = || Err("the ledger is closed".into());
        self.block_on(read)
            .unwrap_or_else(closed)
            .map_err(ReadFailed)
    }

    fn standing(&self) -> LedgerStatus {
        let why_not = self.core.why_not();
        LedgerStatus {
            leads: false,
            ..LedgerStatus::alone("postgres", why_not)
        }
    }

    fn measures(&self) -> Vec<Measure> {
        self.core.measures()
    }

    fn close(mut self: Box<Self>) {
        let connections = [&mut self.writing, &mut self.reading, &mut self.refreshing]
            .map(|it| it.get_mut().take());
        let said_goodbye = async {
            for connection in connections.into_iter().flatten() {
                let _ = timeout(Duration::from_secs(1), connection.close()).await;
            }
        };
        let _ = self.block_on(said_goodbye);
    }
}
