//! All replicated logs of one broker.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use felix_engine::replica::StoredMarks;
use felix_engine::replica::{
    Assignment, Event, Fault, Forgotten, Health, Input, MemberId, Message, Shortfall, Status,
};
use felix_journal::{Completions, Disk, DiskError, LogReader, backup, durable};
use felix_model::Offset;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use crate::codec::FreeSpace;
use crate::compare::{self, Compared};
use crate::context::{Assign, Command, Context, Mailbox, Running, blocking};
use crate::leader::{Leader, NotLeading};
use crate::options::{LogId, Options, Peer, Sets, Storage};
use crate::peers::{Inbox, Peers, Traffic, Tunnel};
use crate::probe;
use crate::promises::{Change, Promises, Stored};
use crate::repairs::Repairs;
use crate::store::SET_ASIDE;
use crate::task;
use crate::tls::{self, Identity};

/// Why replication did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartFailed {
    /// The TLS key or the promises file cannot be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The address cannot be used.
    #[error("cannot listen for other brokers on {0}: {1}; choose another address")]
    Listen(SocketAddr, std::io::Error),
}

/// The replicated logs of one broker. Its methods may be called from any thread.
#[derive(Debug)]
pub struct Replicas {
    context: Arc<Context>,
    logs: Arc<Logs>,
    address: SocketAddr,
    fingerprint: String,
}

impl Replicas {
    /// Loads or creates the TLS key and the promises file, and listens for peers. Each log's events are sent to
    /// `events` in order.
    pub async fn start(
        options: Options,
        events: mpsc::UnboundedSender<(LogId, Event)>,
    ) -> Result<Self, StartFailed> {
        let cannot_listen = |error| StartFailed::Listen(options.listen, error);
        let listener = TcpListener::bind(options.listen)
            .await
            .map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        let disk = Arc::clone(&options.disk);
        let dir = options.dir.clone();
        let (promises, identity) = blocking(move || open_directory(disk, &dir)).await?;
        let fingerprint = identity.fingerprint.clone();
        let logs = Arc::new(Logs::default());
        let promises = Arc::new(promises);
        let inbox = Arc::clone(&logs) as _;
        let peers = Peers::start(listener, identity, Arc::clone(&promises), inbox);
        let context = Context::start(options, promises, peers, events);
        Ok(Self {
            context,
            logs,
            address,
            fingerprint,
        })
    }

    /// The address on which this broker listens for peers.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The SHA-256 of this broker's certificate, in lower-case hex. The certificate is stored in [`Options::dir`], so
    /// the fingerprint survives restarts.
    #[must_use]
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Replaces the list of peers. An entry for this broker itself is ignored. Idempotent; never blocks.
    pub fn set_peers(&self, mut peers: BTreeMap<MemberId, Peer>) {
        peers.retain(|_, peer| peer.fingerprint != self.fingerprint);
        self.context.peers.set(peers);
    }

    /// Whether the connection to a peer is open and the peer has sent something in the last 1.5 seconds.
    #[must_use]
    pub fn is_connected(&self, peer: MemberId) -> bool {
        self.context.peers.is_connected(peer)
    }

    /// Tells all peers, now and at least twice a second, which revision of the catalogue this broker has.
    pub fn announce(&self, revision: u64) {
        self.context.peers.announce(revision);
    }

    /// The catalogue revision that a peer last announced, and when the announcement arrived.
    #[must_use]
    pub fn announced(&self, peer: MemberId) -> Option<(u64, Instant)> {
        self.context.peers.announced(peer)
    }

    /// Starts to store and exchange the progress counter, committed marks and disk state. Call it after
    /// [`Replicas::check_progress`]. The setting survives restarts.
    pub fn enable_progress(&self) {
        self.context.promises.start_progress();
    }

    /// This broker's progress counter, which rises as its logs change. Zero until [`Replicas::enable_progress`] takes
    /// effect. Peers and the control plane remember the counter, so that they can detect a restored disk.
    #[must_use]
    pub fn progress(&self) -> u64 {
        self.context.promises.progress()
    }

    /// The last progress counter that a peer sent to this broker, or zero if it has sent none.
    #[must_use]
    pub fn remembered(&self, peer: MemberId) -> u64 {
        self.context.promises.progress_with(peer).remembered
    }

    /// Checks this broker's disk against the last [`Replicas::progress`] that the control plane remembers. If the disk
    /// was restored to an earlier state, its replicas must catch up before they count towards the majority that a new
    /// leader needs to take over.
    pub fn check_progress(&self, remembered: u64) {
        self.context.peers.check_progress(remembered);
    }

    /// Whether a peer or the control plane has revealed, since startup, that this broker's disk was restored from an
    /// older copy.
    #[must_use]
    pub fn went_back(&self) -> bool {
        self.context.promises.went_back()
    }

    /// Advances [`Replicas::progress`] after a change to a log that is not replicated.
    pub fn note_single_copies(&self) {
        // Use a dummy log id. Offsets are stored only for logs that have a promise, so this note only advances the
        // counter.
        let log = LogId::from("single-copies");
        let marks = StoredMarks {
            held: Offset::ZERO,
            committed: Offset::ZERO,
        };
        self.context.promises.note_marks(&log, marks);
    }

    /// Returns the losses of records that this broker has detected since the last call. It detects them when it takes
    /// over as a log's leader.
    #[must_use]
    pub fn take_shortfalls(&self) -> Vec<(LogId, Shortfall)> {
        std::mem::take(&mut self.context.shortfalls.lock())
    }

    /// Spreads the logs over this many connections to each peer, from now on.
    pub fn use_lanes(&self, lanes: usize) {
        self.context.peers.use_lanes(lanes);
    }

    /// Tells all peers whether this broker's disk is too full to accept new records.
    pub fn announce_full(&self, is_full: bool) {
        self.context.peers.announce_full(is_full);
    }

    /// Whether [`Replicas::is_full`] may be true for any peer. It takes no lock.
    #[must_use]
    pub fn is_any_full(&self) -> bool {
        self.context.peers.is_any_full()
    }

    /// Whether a peer last reported that its disk is too full to accept new records.
    #[must_use]
    pub fn is_full(&self, peer: MemberId) -> bool {
        self.context.peers.is_full(peer)
    }

    /// Tells all peers how much room this broker's disk has.
    pub fn announce_free_space(&self, space: FreeSpace) {
        self.context.peers.announce_free_space(space);
    }

    /// The free space that a peer last reported.
    #[must_use]
    pub fn free_space(&self, peer: MemberId) -> Option<FreeSpace> {
        self.context.peers.free_space(peer)
    }

    /// The directories with acknowledged records that this broker had to cut from its logs. They stay until an operator
    /// deletes them. Blocking.
    #[must_use]
    pub fn set_aside(&self) -> Vec<PathBuf> {
        let Options { disk, dir, .. } = &self.context.options;
        let dir = dir.join(SET_ASIDE);
        let entries = disk.list(&dir).unwrap_or_default();
        entries.iter().map(|entry| dir.join(&entry.name)).collect()
    }

    /// The bytes sent and received on the replication connections since startup.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        self.context.peers.traffic()
    }

    /// How many messages and requests were refused because the log's assignment does not list their sender.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.logs.refused.load(Ordering::Relaxed)
    }

    /// Opens a new connection to a peer, which receives it from [`Replicas::accept_tunnel`].
    ///
    /// # Errors
    /// Fails if the peer is unknown or unreachable. If the peer does not know this broker, the call succeeds but the
    /// first read fails.
    pub async fn tunnel(&self, to: MemberId) -> std::io::Result<Tunnel> {
        self.context.peers.open(to, tls::TUNNEL).await
    }

    /// Opens a new connection to a broker, and returns the time since 1970 on its system's clock. The caller must limit
    /// the wait.
    pub fn probe(&self, peer: Peer) -> impl Future<Output = std::io::Result<Duration>> + use<> {
        let peers = Arc::clone(&self.context.peers);
        Box::pin(async move { probe::ask(peers.connect(&peer, tls::PROBE).await?).await })
    }

    /// Whether a peer has probed this broker since the last call.
    #[must_use]
    pub fn take_probed(&self, peer: MemberId) -> bool {
        self.context.peers.take_probed(peer)
    }

    /// Waits for the next tunnel that a peer opens. Returns `None` after [`Replicas::stop`].
    pub async fn accept_tunnel(&self) -> Option<(Tunnel, SocketAddr)> {
        self.context.peers.accept_tunnel().await
    }

    /// Starts or updates this broker's replica of a log. It can be repeated and never blocks. Older generations are ignored.
    ///
    /// Call it on every member of the replica set and the joining set. Whenever this broker's fingerprint changes, `me`
    /// must be a new member id. If the log is still open as an unreplicated log, the replica waits for it to close.
    pub fn assign(&self, log: &LogId, me: MemberId, storage: Storage, assignment: Assignment) {
        let input = Input::Assign;
        self.update(
            log,
            me,
            Assign {
                storage,
                assignment,
                input,
            },
        );
    }

    /// Like [`Replicas::assign`], for a planned handover from a leader that is still alive. The old leader may finish
    /// its writes before it calls this method. The new leader waits for that call, for up to half the commit deadline.
    pub fn hand_over(&self, log: &LogId, me: MemberId, storage: Storage, assignment: Assignment) {
        let input = Input::HandOver;
        self.update(
            log,
            me,
            Assign {
                storage,
                assignment,
                input,
            },
        );
    }

    /// Gives a running replica the assignment that completes a change of the replica set, after [`Event::Seated`].
    /// Unlike [`Replicas::assign`], it does nothing if the replica is not running.
    pub fn seat(&self, log: &LogId, assignment: Assignment) {
        if let Some(running) = self.logs.read().get(log) {
            running.repairs.assignment.lock().clone_from(&assignment);
            let input = Input::Assign(assignment);
            running.mailbox.post(Command::Input(input));
        }
    }

    fn update(&self, log: &LogId, me: MemberId, assign: Assign) {
        let mut logs = self.logs.write();
        if let Some(running) = logs.get(log) {
            running
                .repairs
                .assignment
                .lock()
                .clone_from(&assign.assignment);
            running.mailbox.post(Command::Assign(Box::new(assign)));
        } else if !self.context.peers.is_stopped() {
            let running = task::spawn(&self.context, log, me, assign.storage, assign.assignment);
            logs.insert(Arc::clone(log), running);
        }
    }

    /// The replica sets that [`Replicas::remember`] last stored for a log.
    #[must_use]
    pub fn sets(&self, log: &LogId) -> Option<Sets> {
        self.context.promises.sets(log)
    }

    /// Stores a log's replica sets until the log is deleted.
    pub async fn remember(&self, log: &LogId, sets: Sets) -> Result<(), DiskError> {
        self.context.promises.save(log, Change::Learned(sets)).await
    }

    /// The health of this broker's replica and of its followers. `None` if the broker has no replica of the log. Does
    /// not wake the log's task.
    #[must_use]
    pub fn health(&self, log: &LogId) -> Option<Health> {
        let logs = self.logs.read();
        logs.get(log).map(|running| running.health.lock().clone())
    }

    /// Returns a handle for writing to the log. Call it between [`Event::Leading`] and [`Event::Deposed`]. An earlier
    /// [`Leader`] handle that was not released receives a failure, but its writes are committed before this returns.
    ///
    /// `completions` is called from a runtime task, one call at a time and with no lock held. Whenever a majority that
    /// includes this broker has stored more records, `written` and then `flushed` are called with the new committed
    /// mark. The last call is `failed(committed, Poisoned)`.
    ///
    /// # Errors
    /// Fails at once if this broker does not lead the log.
    pub async fn lead(
        &self,
        log: &LogId,
        completions: Arc<dyn Completions>,
    ) -> Result<Leader, NotLeading> {
        let (reply, answer) = oneshot::channel();
        self.logs.post(log, Command::Lead(completions, reply));
        answer.await.map_err(|_| NotLeading)
    }

    /// The state of this broker's replica, if it has one.
    pub async fn status(&self, log: &LogId) -> Option<Status> {
        self.logs.mailbox(log)?.ask(Command::Status).await
    }

    /// Returns a reader of this broker's replica, and the offset below which the log is known to be committed. Discard
    /// the reader and its results when [`crate::Snapshots::discard`] is called or the reader's `cleaned_to` changes.
    pub async fn reader(&self, log: &LogId) -> Option<(LogReader, Offset)> {
        self.logs.mailbox(log)?.ask(Command::Reader).await
    }

    /// Returns the logs that were opened or written since the last call. A change may take a few seconds to show up.
    /// Does not wake idle logs.
    #[must_use]
    pub fn take_changed(&self) -> Vec<LogId> {
        let mut changed = Vec::new();
        for (id, log) in self.context.open_logs.lock().iter_mut() {
            if std::mem::replace(&mut log.reported, log.seen.end) != log.seen.end {
                changed.push(Arc::clone(id));
            }
        }
        changed
    }

    /// Compares each log that this broker leads with its followers' copies, and never returns. `every` is the pause
    /// between rounds, normally [`crate::COMPARE_EVERY`]. A shorter pause also makes it read faster. `report` must not
    /// block.
    pub async fn compare(&self, every: Duration, report: impl Fn(Compared) + Sync) {
        Box::pin(compare::run(&self.context, every, &report)).await;
    }

    /// Describes any damage in this broker's replica whose repair is waiting for a peer with an intact copy. Does not
    /// wake the log's task.
    #[must_use]
    pub fn damage(&self, log: &LogId) -> Option<String> {
        let logs = self.logs.read();
        logs.get(log)?.repairs.waiting.lock().clone()
    }

    /// Discards this broker's copy of the log. The replica stops leading until it has copied the log from its peers.
    /// There is no need to call this for damage that a read finds, which is handled automatically.
    pub fn repair(&self, log: &LogId) {
        self.logs
            .post(log, Command::Input(Input::Failed(Fault::Damaged)));
    }

    /// Closes this broker's replica and keeps its promise. Afterwards the caller may delete the directory or assign again.
    pub async fn remove(&self, log: &LogId) {
        let running = self.logs.write().remove(log);
        if let Some(Running { mailbox, .. }) = running {
            mailbox.post(Command::Stop);
            mailbox.closed().await;
        }
    }

    /// Notes that the files of a closed replica are about to be deleted, so that a later replica does not report them
    /// as lost.
    pub async fn note_dropped(&self, log: &LogId) {
        if self.context.promises.contains(log) {
            let mut promise = self.context.promises.get(log);
            promise.forgotten = Forgotten::Anything;
            // If saving fails, the next replica finds the files missing when it opens the log.
            let _ = self
                .context
                .promises
                .save(log, Change::Promised(promise))
                .await;
        }
    }

    /// Like [`Replicas::remove`], for a log that was deleted on all brokers. Also deletes the log's promise.
    pub async fn delete(&self, log: &LogId) {
        self.remove(log).await;
        let promises = &self.context.promises;
        if promises.contains(log) || promises.sets(log).is_some() {
            // Ignore a failure, because a leftover promise only wastes space.
            let _ = promises.save(log, Change::DropAll).await;
        }
    }

    /// Stops replicating a log whose only replica is on this broker. The call must succeed before the broker writes to
    /// the log directly. That also applies to the first write after a restart. It costs nothing for a log that is not
    /// replicated. `dir` is the log's directory.
    pub async fn make_single(&self, log: &LogId, dir: &Path) -> Result<(), DiskError> {
        self.remove(log).await;
        if !self.context.promises.contains(log) {
            return Ok(());
        }
        // No batch shows an idle generation. Without this, the log's generation would fall and its readers be reset.
        let generation = self.context.promises.get(log).generation;
        let (disk, dir) = (Arc::clone(&self.context.options.disk), dir.to_owned());
        blocking(move || backup::raise_generation(disk.as_ref(), &dir, generation)).await?;
        // Drop the promise, because its generation history would not cover the records written from now on.
        self.context.promises.save(log, Change::DropPromise).await
    }

    /// Closes all connections, then flushes and closes all logs. Call it before dropping the journal.
    pub async fn stop(&self) {
        for mailbox in self.begin_stop() {
            mailbox.closed().await;
        }
        self.context.peers.stopped().await;
        self.context.promises.save_notes().await;
    }

    fn begin_stop(&self) -> Vec<Mailbox> {
        self.context.peers.stop();
        let logs = std::mem::take(&mut *self.logs.write());
        logs.into_values()
            .map(|running| running.mailbox)
            .inspect(|mailbox| mailbox.post(Command::Stop))
            .collect()
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        self.begin_stop();
    }
}

fn open_directory(disk: Arc<dyn Disk>, dir: &Path) -> Result<(Promises, Identity), DiskError> {
    durable::create_dirs(disk.as_ref(), dir)?;
    let stored = Stored::read(disk.as_ref(), dir)?;
    if stored.is_none() {
        // Delete the TLS key, so that this broker joins as a new member. Peers must not mistake it for the member that
        // made the lost promises.
        durable::unlink(disk.as_ref(), &dir.join(tls::FILE))?;
    }
    let identity = Identity::open(disk.as_ref(), dir)?;
    Ok((Promises::open(disk, dir, stored)?, identity))
}

/// Routes commands to the task of each log.
#[derive(Debug, Default)]
struct Logs {
    running: RwLock<HashMap<LogId, Running>>,
    refused: AtomicU64,
}

impl Logs {
    fn post(&self, log: &str, command: Command) {
        if let Some(running) = self.read().get(log) {
            running.mailbox.post(command);
        }
    }

    fn mailbox(&self, log: &str) -> Option<Mailbox> {
        self.read().get(log).map(|running| running.mailbox.clone())
    }

    /// Calls `serve` if the log's newest assignment lists `peer`. A new replica may be refused because this broker does
    /// not have the assignment yet. That is harmless, because the replica repeats its messages.
    fn for_holder<T>(
        &self,
        peer: MemberId,
        log: &str,
        serve: impl FnOnce(&Running) -> T,
    ) -> Option<T> {
        let logs = self.read();
        let running = logs.get(log)?;
        let assignment = running.repairs.assignment.lock();
        let is_holder = assignment.replicas.contains(&peer) || assignment.joining.contains(&peer);
        drop(assignment);
        if !is_holder {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        Some(serve(running))
    }

    fn read(&self) -> RwLockReadGuard<'_, HashMap<LogId, Running>> {
        self.running.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, HashMap<LogId, Running>> {
        self.running.write()
    }
}

impl Inbox for Logs {
    fn received(&self, from: MemberId, log: &str, message: Message) -> Option<Message> {
        self.for_holder(from, log, |running| {
            let followed = *running.followed.lock();
            let answer = followed.and_then(|followed| followed.confirm(from, &message));
            if answer.is_none() {
                running
                    .mailbox
                    .post(Command::Input(Input::Message(from, message)));
            }
            answer
        })?
    }

    fn mailbox(&self, from: MemberId, log: &str) -> Option<Mailbox> {
        self.for_holder(from, log, |running| running.mailbox.clone())
    }

    fn repairs(&self, from: MemberId, log: &str) -> Option<Arc<Repairs>> {
        self.for_holder(from, log, |running| Arc::clone(&running.repairs))
    }

    fn connected(&self, peer: MemberId) {
        for Running { mailbox, .. } in self.read().values() {
            mailbox.post(Command::Input(Input::Connected(peer)));
        }
    }

    fn restored(&self) {
        for Running { mailbox, .. } in self.read().values() {
            mailbox.post(Command::Input(Input::Failed(Fault::Restored)));
        }
    }
}
