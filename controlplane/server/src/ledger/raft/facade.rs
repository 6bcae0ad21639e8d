//! Implements the blocking `Ledger` trait on top of a Raft member.

use std::future::Future;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use felix_journal::{DataDir, Disk};
use felix_meta::{BrokerId, Revision};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;

use super::adopt::{self, AdoptFailed};
use super::core::{Core, MemberFailed, MemberOptions};
use super::peers::{HttpTransport, PeerListener, PeerSecurity, ServeFailed, TlsRefused};
use super::transport::Transport;
use crate::ledger::{
    AppendRefused, ConfirmFailed, DiskReports, HeartbeatCounts, Ledger, LedgerStatus, Measure,
    PooledReport, ReadFailed, Refresh, RefreshChange, ReportExchange, Rewrite, snapshot_file,
};

/// Worker threads of a member's runtime. The log, the records and RPCs may each block one.
const THREADS: usize = 4;

/// How long opening waits for a single voter to apply its log.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);

/// How long shutdown waits for the member to stop.
const END_MAX: Duration = Duration::from_secs(5);

/// Why a raft ledger was not opened.
#[derive(Debug, thiserror::Error)]
pub enum RaftRefused {
    /// The member did not start.
    #[error(transparent)]
    Member(#[from] MemberFailed),
    /// The peer listener cannot be started.
    #[error(transparent)]
    Serve(#[from] ServeFailed),
    /// The TLS files for calling other members cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsRefused),
    /// The existing disk ledger could not be migrated.
    #[error(transparent)]
    Adopt(#[from] AdoptFailed),
}

/// The settings for talking to other members.
#[derive(Clone, Debug)]
pub struct PeerOptions {
    /// The address of the peer listener.
    pub bind: SocketAddr,
    /// How members authenticate each other.
    pub security: PeerSecurity,
}

/// A ledger that is replicated with Raft.
#[derive(Debug)]
pub struct RaftLedger {
    core: Arc<Core>,
    /// `None` after shutdown.
    runtime: Option<Runtime>,
    disk: Arc<dyn Disk>,
    snapshot_file: PathBuf,
    /// Declared last, so that the directory is unlocked only after the member has stopped.
    _dir: Option<DataDir>,
}

impl RaftLedger {
    /// Opens or creates the Raft ledger of a data directory, and migrates a disk ledger found there. Without `peers`,
    /// it talks to no other member. Blocking.
    ///
    /// # Errors
    /// [`RaftRefused`]. Nothing is left running.
    pub fn open(
        disk: Arc<dyn Disk>,
        data_dir: DataDir,
        options: MemberOptions,
        peers: Option<PeerOptions>,
    ) -> Result<Self, RaftRefused> {
        let root = data_dir.root().to_path_buf();
        let adopts = adopt::is_there(&*disk, &root)?;
        if adopts && !options.peers.is_empty() {
            return Err(AdoptFailed::Several.into());
        }
        let runtime = runtime()?;
        let member = options.member;
        let met = peers.map(|peers| {
            let listener = PeerListener::bind(peers.bind, member, peers.security.clone());
            let listener = wait(runtime.handle(), listener)?;
            let transport = HttpTransport::new(member, peers.security)?;
            Ok::<_, RaftRefused>((listener, Arc::new(transport) as Arc<dyn Transport>))
        });
        let (listener, transport) = match met.transpose() {
            Ok(met) => met.unzip(),
            Err(refused) => {
                runtime.shutdown_background();
                return Err(refused);
            }
        };
        let ledger = Self::start(runtime, disk, &root, Some(data_dir), options, transport)?;
        if let Some(listener) = listener {
            let core = Arc::clone(&ledger.core);
            ledger.wait(async move { listener.serve(&core) });
        }
        if adopts {
            adopt::adopt(&ledger.disk, &root, &ledger)?;
        }
        Ok(ledger)
    }

    fn start(
        runtime: Runtime,
        disk: Arc<dyn Disk>,
        root: &Path,
        data_dir: Option<DataDir>,
        options: MemberOptions,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<Self, MemberFailed> {
        let started = Core::start(Arc::clone(&disk), root, options, transport);
        let core = match wait(runtime.handle(), started) {
            Ok(core) => core,
            Err(error) => {
                runtime.shutdown_background();
                return Err(error);
            }
        };
        core.enable_pre_vote();
        let ledger = Self {
            core,
            runtime: Some(runtime),
            disk,
            snapshot_file: root.join("ledger.snapshot"),
            _dir: data_dir,
        };
        ledger.catch_up_alone();
        Ok(ledger)
    }

    /// Opens a ledger on any disk and transport, for tests.
    #[cfg(test)]
    pub(crate) fn open_in(
        disk: Arc<dyn Disk>,
        root: &Path,
        data_dir: Option<DataDir>,
        options: MemberOptions,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<Self, MemberFailed> {
        Self::start(runtime()?, disk, root, data_dir, options, transport)
    }

    /// If this member is the only voter, waits for it to apply its whole log, so that the first read sees every record.
    fn catch_up_alone(&self) {
        if !self.core.options.peers.is_empty() {
            return;
        }
        let confirmed =
            self.wait(async { tokio::time::timeout(CATCH_UP_MAX, self.core.confirm()).await });
        match confirmed {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the ledger is not ready yet"),
            Err(_) => tracing::warn!("the ledger is not ready yet"),
        }
    }

    /// Returns the Raft member, for calling other members or changing the membership.
    #[must_use]
    pub fn core(&self) -> &Arc<Core> {
        &self.core
    }

    fn wait<F: Future + Send>(&self, future: F) -> F::Output
    where
        F::Output: Send,
    {
        match &self.runtime {
            Some(runtime) => wait(runtime.handle(), future),
            None => unreachable!("the ledger was used after shutdown"),
        }
    }

    fn end(&mut self) {
        let Some(runtime) = self.runtime.take() else {
            return;
        };
        let core = Arc::clone(&self.core);
        wait(runtime.handle(), async move {
            if tokio::time::timeout(END_MAX, core.stop()).await.is_err() {
                tracing::warn!("the raft member did not stop in time");
            }
        });
        runtime.shutdown_background();
    }
}

fn runtime() -> Result<Runtime, MemberFailed> {
    Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name("felix-raft")
        .enable_all()
        .build()
        .map_err(|error| MemberFailed::Options(format!("cannot create a runtime: {error}")))
}

/// Blocks this thread until the future has completed on the given runtime.
fn wait<F: Future + Send>(handle: &Handle, future: F) -> F::Output
where
    F::Output: Send,
{
    // `block_on` panics inside a runtime. If the caller is in one, as tests are, block on another thread.
    if Handle::try_current().is_ok() {
        return std::thread::scope(|scope| {
            let waiting = scope.spawn(|| handle.block_on(future));
            match waiting.join() {
                Ok(output) => output,
                Err(panic) => std::panic::resume_unwind(panic),
            }
        });
    }
    handle.block_on(future)
}

impl Drop for RaftLedger {
    fn drop(&mut self) {
        self.end();
    }
}

impl Ledger for RaftLedger {
    fn revision(&self) -> Revision {
        Revision(self.core.reach().revision)
    }

    fn watch(&self) -> watch::Receiver<Revision> {
        self.core.records.watch()
    }

    fn append(&self, expected: Revision, records: &[Bytes]) -> Result<(), AppendRefused> {
        if records.is_empty() {
            let found = self.revision();
            return match expected == found {
                true => Ok(()),
                false => Err(AppendRefused::Raced { expected, found }),
            };
        }
        self.wait(self.core.append(expected, records))
    }

    fn read_after(&self, after: Revision, bytes_max: usize) -> Result<Vec<Bytes>, ReadFailed> {
        self.core
            .read_after(after.0, bytes_max)
            .map_err(|error| ReadFailed(error.to_string()))
    }

    fn confirm(&self) -> Result<Revision, ConfirmFailed> {
        self.wait(self.core.confirm())
    }

    fn keep_snapshot(&self, at: Revision, state: &[u8]) -> Result<(), ReadFailed> {
        let disk = &*self.disk;
        let file = &self.snapshot_file;
        snapshot_file::write(disk, file, at, state, self.revision())
    }

    fn trim(&self) -> Result<(), ReadFailed> {
        self.core.records.trim()
    }

    fn rewrite_archive(&self, through: Revision, rewrite: Rewrite<'_>) -> Result<(), ReadFailed> {
        self.core.records.rewrite_archive(through, rewrite)
    }

    fn snapshot(&self) -> Result<Option<(Revision, Vec<u8>)>, ReadFailed> {
        snapshot_file::read(&*self.disk, &self.snapshot_file)
    }

    fn pool_heartbeats(&self, heard: &[BrokerId]) -> Option<HeartbeatCounts> {
        self.wait(self.core.pool_heartbeats(heard))
    }

    fn pool_disks(&self, reports: &DiskReports) -> Option<DiskReports> {
        self.wait(self.core.pool_disks(reports))
    }

    fn pool_reports(&self, exchange: &ReportExchange) -> Option<Vec<PooledReport>> {
        self.wait(self.core.pool_reports(exchange))
    }

    fn change_refreshes(&self, change: &RefreshChange) -> Result<(), AppendRefused> {
        self.wait(self.core.change_refreshes(change.clone()))
    }

    fn refreshes(&self, sessions: Option<&[String]>) -> Result<Vec<Refresh>, ReadFailed> {
        Ok(self.core.refreshes(sessions))
    }

    fn standing(&self) -> LedgerStatus {
        let why_not = self.core.why_not();
        LedgerStatus {
            kind: "raft",
            member: self.core.member().to_string(),
            leader: self.core.leader().map(|leader| leader.to_string()),
            leads: self.core.leads(),
            ready: why_not.is_none(),
            why_not,
        }
    }

    fn measures(&self) -> Vec<Measure> {
        self.core.measures()
    }

    fn close(mut self: Box<Self>) {
        self.end();
    }
}
