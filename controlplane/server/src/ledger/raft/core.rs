//! One Raft member. It connects openraft to our log, records and transport, and reports the member's status.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use felix_journal::{Disk, LogOptions};
use felix_model::ClusterId;
use openraft::errors::Fatal;
use openraft::rt::{Instant as _, WatchReceiver as _};
use openraft::{Raft, RaftMetrics, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::last_heard::LastHeard;
use super::links::Links;
use super::log_failed::LogFailed;
use super::log_store::LogStore;
use super::machine::{InstallFailed, Machine};
use super::network::{Caller, Network};
use super::raft_dir::{Draw, Identity, RaftDir, RaftDirRefused};
use super::records::{Reach, RecordLog, RecordsFailed};
use super::snapshot::Incoming;
use super::stats::Counts;
use super::transport::{Peer, SingleVoter, Transport};
use super::types::{Member, StorageId, Types};

pub(crate) type Metrics = RaftMetrics<Types>;

/// A member's identity, peers and settings.
#[derive(Clone)]
pub struct MemberOptions {
    pub cluster: ClusterId,
    /// This member's number.
    pub member: u64,
    /// The peer addresses of all members, including this one. Empty for a single voter.
    pub peers: BTreeMap<u64, String>,
    /// Whether to form a new cluster once all peers are running with empty disks.
    pub forms: bool,
    /// The timeouts.
    pub timing: Timing,
    /// The log sizes.
    pub layout: Layout,
    /// The source of random numbers.
    pub draw: Draw,
}

impl std::fmt::Debug for MemberOptions {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("MemberOptions")
            .field("cluster", &self.cluster)
            .field("member", &self.member)
            .field("peers", &self.peers)
            .field("forms", &self.forms)
            .finish_non_exhaustive()
    }
}

/// A member's timeouts. They use a monotonic clock, and Raft's safety does not depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The shortest election timeout, which is also the timeout of a Raft RPC.
    pub election_min: Duration,
    /// The longest election timeout (exclusive). At startup, a member picks a random timeout between `election_min` and
    /// this value.
    pub election_max: Duration,
    /// How long an append or a confirmation may take.
    pub answer: Duration,
    /// The timeout for sending one snapshot chunk, and for installing a snapshot.
    pub snapshot: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(800),
            election_max: Duration::from_millis(1600),
            answer: Duration::from_secs(5),
            snapshot: Duration::from_secs(10),
        }
    }
}

/// The sizes of a member's logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The segment size of the Raft log and the record log, in bytes.
    pub segment_bytes: u64,
    /// The number of entries between checkpoints of the record log. The Raft log can be purged up to a checkpoint.
    pub snapshot_entries: u64,
    /// How many applied entries stay in the Raft log after a purge, for members that lag slightly.
    pub keep_entries: u64,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            segment_bytes: 16 * 1024 * 1024,
            snapshot_entries: 2000,
            keep_entries: 1000,
        }
    }
}

impl Layout {
    fn options(self) -> LogOptions {
        LogOptions {
            segment_bytes: self.segment_bytes,
            // Verify everything at every start. The ledger is small, and everything else depends on it.
            verify_bytes: u64::MAX,
        }
    }
}

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum MemberFailed {
    /// Its directory cannot be used.
    #[error(transparent)]
    RaftDir(#[from] RaftDirRefused),
    /// Its Raft log cannot be used.
    #[error(transparent)]
    Log(#[from] LogFailed),
    /// Its record log cannot be used.
    #[error(transparent)]
    Records(#[from] RecordsFailed),
    /// An interrupted snapshot installation could not be finished.
    #[error(transparent)]
    Snapshot(#[from] InstallFailed),
    /// openraft failed to start.
    #[error("the raft member cannot start: {0}")]
    Raft(String),
    /// The options are inconsistent.
    #[error("the raft member cannot start: {0}")]
    Options(String),
}

impl From<Fatal<Types>> for MemberFailed {
    fn from(fatal: Fatal<Types>) -> Self {
        Self::Raft(fatal.to_string())
    }
}

/// A running member.
pub struct Core {
    pub(crate) identity: Identity,
    pub(crate) options: MemberOptions,
    pub(crate) raft: Raft<Types, Machine>,
    pub(crate) log: LogStore,
    pub(crate) records: Arc<RecordLog>,
    pub(crate) caller: Caller,
    pub(crate) links: Arc<Mutex<Links>>,
    pub(crate) raft_dir: RaftDir,
    /// The snapshot being received. The lock is held while a snapshot is installed.
    pub(crate) incoming: Arc<tokio::sync::Mutex<Option<Incoming>>>,
    pub(crate) counts: Counts,
    /// The heartbeat counters of all brokers. Other members send theirs here while this member leads.
    pub(crate) heartbeats: Mutex<crate::ledger::HeartbeatCounts>,
    pub(crate) last_heard: Mutex<LastHeard>,
    /// The brokers' disk space, collected while this member leads.
    pub(crate) disks: Mutex<crate::ledger::DiskReports>,
    /// The brokers' shard reports, collected while this member leads.
    pub(crate) reports: Mutex<Vec<crate::ledger::PooledReport>>,
    /// When openraft last responded. While it is blocked on the disk, it does not respond and its metrics are stale.
    responded_at: Mutex<Instant>,
    /// When this member last accepted a leader's heartbeat or entries.
    pub(crate) followed_at: Mutex<Option<Instant>>,
    pub(crate) stopping: CancellationToken,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Core")
            .field("identity", &self.identity)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

impl Core {
    /// Opens or creates the member's directory inside `data_dir`, and starts the member. It runs on the calling tokio
    /// runtime, and its disk IO blocks that runtime's workers.
    ///
    /// # Errors
    /// [`MemberFailed`]. Nothing is left running.
    pub async fn start(
        disk: Arc<dyn Disk>,
        data_dir: &Path,
        options: MemberOptions,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<Arc<Self>, MemberFailed> {
        let raft_dir = RaftDir::new(disk, data_dir);
        let layout = options.layout.options();
        let identity = match raft_dir.identity(&options.cluster, options.member)? {
            Some(identity) => identity,
            None => create(&raft_dir, layout, &options)?,
        };
        let log = LogStore::open(raft_dir.clone(), layout, identity.storage)?;
        let records = Arc::new(RecordLog::open(raft_dir.clone(), layout)?);
        let machine = Machine::open(Arc::clone(&records))?;
        log.agree_with(records.reach().applied)?;
        let transport = transport.unwrap_or_else(|| Arc::new(SingleVoter));
        let caller = Caller::new(options.cluster.clone(), options.member, transport);
        let links = Links::new(options.member, options.timing.election_max);
        let links = Arc::new(Mutex::new(links));
        let network = Network {
            links: Arc::clone(&links),
            caller: caller.clone(),
            records: Arc::clone(machine.records()),
            backoff: options.timing.heartbeat,
            patience: options.timing.election_min,
        };
        let config = Arc::new(config(&options)?);
        let raft = Raft::new(options.member, config, network, log.clone(), machine)
            .await
            .map_err(|error| MemberFailed::Raft(error.to_string()))?;
        let last_heard = LastHeard::new(2 * options.timing.election_max);
        let core = Arc::new(Self {
            last_heard: Mutex::new(last_heard),
            identity,
            options,
            raft,
            log,
            records,
            caller,
            links,
            raft_dir,
            incoming: Arc::default(),
            counts: Counts::default(),
            heartbeats: Mutex::default(),
            disks: Mutex::default(),
            reports: Mutex::default(),
            responded_at: Mutex::new(Instant::now()),
            followed_at: Mutex::default(),
            stopping: CancellationToken::new(),
        });
        core.begin().await?;
        tokio::spawn(Arc::clone(&core).maintain());
        tokio::spawn(Arc::clone(&core).probe_raft());
        tokio::spawn(Arc::clone(&core).probe_voters());
        Ok(core)
    }

    /// If this member is the only voter, forms its cluster or starts an election at once, instead of waiting for a
    /// timeout.
    async fn begin(&self) -> Result<(), MemberFailed> {
        if self.options.peers.is_empty() && self.log.is_blank() {
            return self
                .initialize(BTreeMap::from([(self.options.member, self.own_record())]))
                .await
                .map_err(MemberFailed::Options);
        }
        let own = self.options.member;
        let is_alone = self
            .raft
            .with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([own]))
            .await?;
        if is_alone {
            self.raft.trigger().elect(false).await?;
        }
        Ok(())
    }

    /// From now on, raises this member's term only if a majority would vote for it.
    pub fn enable_pre_vote(&self) {
        self.raft.runtime_config().pre_vote(true);
    }

    /// Probes openraft once per heartbeat and records when it responds.
    async fn probe_raft(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                () = sleep(self.options.timing.heartbeat) => {}
            }
            let answered = self.raft.with_raft_state(|_| ());
            if matches!(
                timeout(self.options.timing.election_max, answered).await,
                Ok(Ok(()))
            ) {
                *self.responded_at.lock() = Instant::now();
            }
        }
    }

    /// Whether openraft responded recently.
    fn is_responsive(&self) -> bool {
        let responded_at = *self.responded_at.lock();
        responded_at.elapsed() <= self.options.timing.election_max
    }

    /// Builds this member's entry for the membership.
    pub(crate) fn own_record(&self) -> Member {
        let address = self.options.peers.get(&self.options.member);
        Member {
            address: address.cloned().unwrap_or_default(),
            storage: self.identity.storage,
            expects: BTreeMap::new(),
        }
    }

    /// Returns the voters in this member's current membership.
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.metrics().membership_config.voter_ids().collect()
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// This member's number.
    #[must_use]
    pub fn member(&self) -> u64 {
        self.options.member
    }

    /// This member's Raft term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.metrics().current_term
    }

    /// The id of this member's disk.
    #[must_use]
    pub fn storage(&self) -> StorageId {
        self.identity.storage
    }

    /// How far this member has applied the log.
    #[must_use]
    pub fn reach(&self) -> Reach {
        self.records.reach()
    }

    /// Reads the records after a revision: up to about `bytes_max` bytes, and at least one if there is any. Blocking.
    ///
    /// # Errors
    /// [`RecordsFailed`] when the records cannot be read.
    pub fn read_after(
        &self,
        after: u64,
        bytes_max: usize,
    ) -> Result<Vec<bytes::Bytes>, RecordsFailed> {
        self.records.read_after(after, bytes_max)
    }

    /// Returns the leader, if this member knows one and calls pass between them in both directions.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let metrics = self.metrics();
        metrics.running_state.as_ref().ok()?;
        let leader = metrics.current_leader?;
        self.links.lock().works(leader).then_some(leader)
    }

    /// Returns a member's address from the membership, or else from the configuration.
    pub(crate) fn peer(&self, member: u64) -> Option<Peer> {
        let metrics = self.metrics();
        let known = metrics.membership_config.membership().get_node(&member);
        let known = known.map(|member| member.address.clone());
        let address = known
            .filter(|address| !address.is_empty())
            .or_else(|| self.options.peers.get(&member).cloned())?;
        Some(Peer { member, address })
    }

    /// Whether this member is the leader and a majority has acknowledged it recently. An isolated leader returns
    /// `false`.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leads_by(&self.metrics())
    }

    pub(crate) fn leads_by(&self, metrics: &Metrics) -> bool {
        metrics.running_state.is_ok()
            && metrics.state == ServerState::Leader
            && self.is_responsive()
            && (metrics
                .membership_config
                .voter_ids()
                .eq([self.options.member])
                || metrics
                    .last_quorum_acked
                    .as_ref()
                    .is_some_and(|at| at.elapsed() <= self.options.timing.election_max))
    }

    /// Returns the fatal error that stopped this member, if any.
    #[must_use]
    pub fn has_stopped(&self) -> Option<String> {
        let running = self.metrics().running_state;
        running.err().map(|fatal| fatal.to_string())
    }

    /// Returns why this member cannot accept an append now, or `None` if it can.
    #[must_use]
    pub fn why_not(&self) -> Option<String> {
        let metrics = self.metrics();
        if let Err(fatal) = &metrics.running_state {
            return Some(format!("this member has stopped: {fatal}"));
        }
        if !self.is_responsive() {
            return Some("this member is stalled; its disk may be full or very slow".into());
        }
        let Some(leader) = self.leader() else {
            return Some("no leader is known".into());
        };
        if leader == self.options.member && !self.leads_by(&metrics) {
            return Some("this member was the leader but cannot reach a majority".into());
        }
        // A member that may not start an election keeps the name of a deposed leader.
        let is_stale = |at: Instant| at.elapsed() > 2 * self.options.timing.election_max;
        if leader != self.options.member && self.followed_at.lock().is_none_or(is_stale) {
            return Some("the leader does not call this member".into());
        }
        let behind = metrics.last_log_index.map_or(0, |last| last + 1);
        let behind = behind.saturating_sub(self.reach().next_index());
        if behind > LAG_MAX {
            return Some(format!("{behind} raft entries are not applied yet"));
        }
        None
    }

    /// Shuts the member down cleanly and checkpoints its records.
    pub async fn stop(&self) {
        self.stopping.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "the raft member did not shut down cleanly");
        }
        if let Err(error) = self.records.held().checkpoint() {
            tracing::warn!(%error, "cannot checkpoint the records at shutdown");
        }
    }
}

/// The most unapplied entries that a ready member may have.
const LAG_MAX: u64 = 1000;

/// Initialises an empty directory for this member, with a new storage id.
fn create(
    raft_dir: &RaftDir,
    layout: LogOptions,
    options: &MemberOptions,
) -> Result<Identity, MemberFailed> {
    let storage = StorageId((options.draw)());
    LogStore::create(raft_dir, layout, storage)?;
    let identity = raft_dir.claim(&options.cluster, options.member, storage)?;
    tracing::info!(member = options.member, %storage, "created a new raft ledger");
    Ok(identity)
}

fn config(options: &MemberOptions) -> Result<openraft::Config, MemberFailed> {
    let timing = options.timing;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let min = millis(timing.election_min);
    let max = millis(timing.election_max);
    // Pick the election timeout here and not in openraft, so that `draw` is the member's
    // only source of randomness and simulations are deterministic.
    let election = min + (options.draw)() % max.saturating_sub(min).max(1);
    let config = openraft::Config {
        cluster_name: options.cluster.to_string(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: election,
        election_timeout_max: election + 1,
        install_snapshot_timeout: millis(timing.snapshot),
        max_payload_entries: 256,
        replication_lag_threshold: options.layout.snapshot_entries.saturating_mul(2),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.layout.snapshot_entries),
        max_in_snapshot_log_to_keep: options.layout.keep_entries,
        purge_batch_size: 64.min(options.layout.keep_entries.max(1)),
        // A restarted leader would otherwise start an election at once, even if the others have a new leader.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    config
        .validate()
        .map_err(|error| MemberFailed::Options(error.to_string()))
}
