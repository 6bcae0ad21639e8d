//! Connects to the other brokers. Each broker sends messages only on the connection that it dialled, and receives only
//! pings on that connection.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;
use std::{fmt, io};

use bytes::BytesMut;
use felix_engine::replica::{MemberId, Message};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::checksums;
use crate::codec::{self, DiskState, FreeSpace, PING_FRAME};
use crate::context::Mailbox;
use crate::limits::{
    FURTHER_LANES_MAX, HANDSHAKES_MAX, PING, QUEUE_BYTES_BUSY, QUEUE_BYTES_MAX, RETRY, SILENCE,
    SUSPECT,
};
use crate::link::{Lane, Link};
use crate::options::Peer;
use crate::probe;
use crate::promises::{Counters, Promises};
use crate::repairs::Repairs;
use crate::salvage;
use crate::tls::{self, Identity};

/// An authenticated connection between two brokers that carries traffic other than replication, such as forwarded
/// requests.
pub type Tunnel = tokio_rustls::TlsStream<TcpStream>;

/// Receives messages and requests from peers. Its methods must not block. A peer can reach only the logs whose
/// assignment lists that peer.
pub(crate) trait Inbox: fmt::Debug + Send + Sync {
    /// Returns the answer, if the message needs only that.
    fn received(&self, from: MemberId, log: &str, message: Message) -> Option<Message>;
    fn mailbox(&self, from: MemberId, log: &str) -> Option<Mailbox>;
    fn repairs(&self, from: MemberId, log: &str) -> Option<Arc<Repairs>>;
    fn connected(&self, peer: MemberId);
    /// Reports that this broker's disk turned out to be restored from an older copy.
    fn restored(&self);
}

/// Bytes that a broker has exchanged with its peers, not counting TLS overhead or forwarded requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes sent.
    pub sent: u64,
    /// Bytes received.
    pub received: u64,
}

/// What a connection for replication carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionRole {
    /// Messages and announcements.
    All,
    /// Messages. The disk's state comes too, but only to reveal a restored disk before any message is handled. It may
    /// be older than what the first lane has announced.
    Messages,
}

/// The connections of one broker.
#[derive(Debug)]
pub(crate) struct Peers {
    identity: Identity,
    /// The number of connections on which to send to each peer. It changes under the lock of `links`.
    lanes: AtomicUsize,
    revision: AtomicU64,
    is_full: AtomicBool,
    /// Whether any peer has reported a full disk. Every write checks this, so it is an atomic and needs no lock.
    is_any_full: AtomicBool,
    free_space: Mutex<Option<FreeSpace>>,
    promises: Arc<Promises>,
    /// This lock is held from the moment a restored disk is detected until the replicas have been told. Otherwise a
    /// replica could answer another peer's `Fence` (a new leader's first message) before it knows that it may have lost
    /// records.
    checking: Mutex<()>,
    sent: AtomicU64,
    received: AtomicU64,
    inbox: Arc<dyn Inbox>,
    links: Mutex<BTreeMap<MemberId, Arc<Link>>>,
    tunnels: mpsc::Sender<(Tunnel, SocketAddr)>,
    accepted: tokio::sync::Mutex<mpsc::Receiver<(Tunnel, SocketAddr)>>,
    runtime: tokio::runtime::Handle,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Peers {
    pub(crate) fn start(
        listener: TcpListener,
        identity: Identity,
        promises: Arc<Promises>,
        inbox: Arc<dyn Inbox>,
    ) -> Arc<Self> {
        let (tunnels, accepted) = mpsc::channel(HANDSHAKES_MAX);
        let peers = Arc::new(Self {
            tunnels,
            accepted: accepted.into(),
            identity,
            lanes: AtomicUsize::new(1),
            revision: AtomicU64::default(),
            is_full: AtomicBool::default(),
            is_any_full: AtomicBool::default(),
            free_space: Mutex::default(),
            promises,
            checking: Mutex::default(),
            sent: AtomicU64::default(),
            received: AtomicU64::default(),
            inbox,
            links: Mutex::default(),
            runtime: tokio::runtime::Handle::current(),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        peers.spawn_until_stopped(Arc::clone(&peers).listen(listener));
        peers
    }

    pub(crate) fn set(self: &Arc<Self>, peers: BTreeMap<MemberId, Peer>) {
        let mut links = self.links.lock();
        for (_, link) in links.extract_if(.., |id, link| peers.get(id) != Some(&link.peer)) {
            link.stop.cancel();
            for lane in link.further.iter().chain([&link.first]) {
                lane.set_queue(None);
            }
        }
        for (id, peer) in peers {
            links.entry(id).or_insert_with(|| {
                let link = Arc::new(Link::new(id, peer, self.stop.child_token()));
                self.spawn(&link.stop, Arc::clone(self).dial(Arc::clone(&link)));
                self.dial_lanes(&link, 1..self.lanes());
                link
            });
        }
    }

    /// Raises the number of connections on which to send to each peer.
    pub(crate) fn use_lanes(self: &Arc<Self>, lanes: usize) {
        let links = self.links.lock();
        let lanes = lanes.min(1 + FURTHER_LANES_MAX);
        let before = self.lanes.fetch_max(lanes, Ordering::Relaxed);
        for link in links.values() {
            self.dial_lanes(link, before..lanes);
        }
    }

    fn lanes(&self) -> usize {
        self.lanes.load(Ordering::Relaxed)
    }

    /// Queues a message, or drops it if the peer is not connected or far behind.
    pub(crate) fn send(&self, to: MemberId, log: &str, message: &Message) {
        let Some(link) = self.link(to) else { return };
        let lane = link.lane_of(log, self.lanes());
        if let Some(queue) = lane.queue.lock().as_mut()
            && queue.len() < QUEUE_BYTES_MAX
        {
            codec::encode(log, message, queue);
            lane.filled.notify_one();
        }
    }

    /// Waits until the connection to a peer has room for catch-up traffic.
    pub(crate) async fn read_turn(&self, to: MemberId, log: &str) -> Option<OwnedSemaphorePermit> {
        let link = self.link(to)?;
        let turn = Arc::clone(&link.reads).acquire_owned().await.ok();
        let lane = link.lane_of(log, self.lanes());
        let drained = lane.drained.notified();
        if lane
            .queue
            .lock()
            .as_ref()
            .is_some_and(|queue| queue.len() >= QUEUE_BYTES_BUSY)
        {
            link.stop.run_until_cancelled(drained).await;
        }
        turn
    }

    pub(crate) fn is_connected(&self, id: MemberId) -> bool {
        self.link(id)
            .is_some_and(|link| link.first.is_connected() && link.heard.lock().elapsed() < SUSPECT)
    }

    pub(crate) fn announce(&self, revision: u64) {
        if self.revision.swap(revision, Ordering::SeqCst) != revision {
            self.send_announcements();
        }
    }

    pub(crate) fn announce_full(&self, is_full: bool) {
        if self.is_full.swap(is_full, Ordering::SeqCst) != is_full {
            self.send_announcements();
        }
    }

    /// Each peer gets the value with the next write or ping.
    pub(crate) fn announce_free_space(&self, space: FreeSpace) {
        *self.free_space.lock() = Some(space);
    }

    pub(crate) fn free_space(&self, id: MemberId) -> Option<FreeSpace> {
        self.link(id).and_then(|link| *link.free_space.lock())
    }

    /// Tells all peers at once that this broker's catalogue revision or disk state has changed.
    pub(crate) fn send_announcements(&self) {
        self.links
            .lock()
            .values()
            .for_each(|link| link.first.filled.notify_one());
    }

    pub(crate) fn is_full(&self, id: MemberId) -> bool {
        self.link(id).is_some_and(|link| link.disk.lock().is_full)
    }

    pub(crate) fn is_any_full(&self) -> bool {
        self.is_any_full.load(Ordering::SeqCst)
    }

    /// Compares this broker's progress counter with the value that a peer or the control plane remembers. Tells the
    /// replicas if that shows that the disk was restored.
    pub(crate) fn check_progress(&self, remembered: u64) {
        let _turn = self.checking.lock();
        if self.promises.check_progress(remembered) {
            self.inbox.restored();
        }
    }

    /// The disk state to send to a peer. `None` until every broker of the cluster supports that frame.
    fn disk_state(&self, link: &Link) -> Option<DiskState> {
        let Counters {
            own: progress,
            remembered,
        } = self.promises.progress_with(link.id);
        (progress > 0).then(|| DiskState {
            progress,
            remembered,
            checked: link.disk.lock().remembered,
            is_full: self.is_full.load(Ordering::SeqCst),
        })
    }

    fn on_disk_state(&self, link: &Link, state: DiskState) {
        self.check_progress(state.remembered);
        let before = std::mem::replace(&mut *link.disk.lock(), state);
        if before.is_full != state.is_full {
            let links = self.links.lock();
            let is_any_full = links.values().any(|link| link.disk.lock().is_full);
            self.is_any_full.store(is_any_full, Ordering::SeqCst);
        }
        // Do not update the counter that we remember for the peer until the peer confirms that it has checked our old
        // value. If the peer's disk was restored, the old value is the evidence.
        if state.checked == self.promises.progress_with(link.id).remembered {
            self.promises.note_peer(link.id, state.progress);
        }
        link.first.filled.notify_one();
    }

    pub(crate) fn announced(&self, id: MemberId) -> Option<(u64, Instant)> {
        self.link(id).and_then(|link| *link.announced.lock())
    }

    pub(crate) fn take_probed(&self, id: MemberId) -> bool {
        self.link(id)
            .is_some_and(|link| link.has_probed.swap(false, Ordering::Relaxed))
    }

    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            sent: self.sent.load(Ordering::Relaxed),
            received: self.received.load(Ordering::Relaxed),
        }
    }

    /// Opens a separate connection to a peer, for a protocol other than replication.
    pub(crate) async fn open(&self, to: MemberId, protocol: &[u8]) -> io::Result<Tunnel> {
        let link = self.link(to).ok_or(io::ErrorKind::NotFound)?;
        self.connect(&link.peer, protocol).await
    }

    pub(crate) async fn accept_tunnel(&self) -> Option<(Tunnel, SocketAddr)> {
        let mut accepted = self.accepted.lock().await;
        self.stop.run_until_cancelled(accepted.recv()).await?
    }

    pub(crate) fn stop(&self) {
        self.stop.cancel();
        self.tasks.close();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Waits until all sockets are closed.
    pub(crate) async fn stopped(&self) {
        self.tasks.wait().await;
    }

    pub(crate) fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(&self.stop, task);
    }

    fn link(&self, id: MemberId) -> Option<Arc<Link>> {
        self.links.lock().get(&id).cloned()
    }

    fn spawn(&self, stop: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(
            stop.clone().run_until_cancelled_owned(Box::pin(task)),
            &self.runtime,
        );
    }

    async fn dial(self: Arc<Self>, link: Arc<Link>) {
        let mut last_failure = None;
        loop {
            let Err(error) = self.transmit(&link).await;
            let was_connected = link.first.set_queue(None).is_some();
            if last_failure.replace(error.kind()) != Some(error.kind()) || was_connected {
                tracing::info!(broker = link.id.0, address = link.peer.address, %error, "no replication connection to a peer; retrying");
            }
            let _ = timeout(RETRY, link.seen.notified()).await;
        }
    }

    /// Keeps further lanes connected. They are numbered from 1. Failures are not logged, because the first lane takes
    /// over, and reports its own.
    fn dial_lanes(self: &Arc<Self>, link: &Arc<Link>, numbers: Range<usize>) {
        for number in numbers {
            let peers = Arc::clone(self);
            let task_link = Arc::clone(link);
            self.spawn(&link.stop, async move {
                while let Some(lane) = task_link.further.get(number - 1) {
                    if task_link.first.is_connected()
                        && let Ok(stream) = peers.connect(&task_link.peer, tls::LANE).await
                    {
                        let _ = peers
                            .send_on(&task_link, lane, ConnectionRole::Messages, stream)
                            .await;
                    }
                    if lane.set_queue(None).is_some() {
                        // Messages may have been lost with the connection.
                        peers.inbox.connected(task_link.id);
                    }
                    sleep(RETRY).await;
                }
            });
        }
    }

    pub(crate) async fn connect(&self, peer: &Peer, protocol: &[u8]) -> io::Result<Tunnel> {
        let socket = timeout(SILENCE, TcpStream::connect(&peer.address)).await??;
        socket.set_nodelay(true)?;
        let handshake = self.identity.connect(socket, &peer.fingerprint, protocol);
        Ok(timeout(SILENCE, handshake).await??.into())
    }

    async fn transmit(&self, link: &Link) -> io::Result<Infallible> {
        let stream = self.connect(&link.peer, tls::PROTOCOL).await?;
        self.send_on(link, &link.first, ConnectionRole::All, stream)
            .await
    }

    async fn send_on(
        &self,
        link: &Link,
        lane: &Lane,
        carries: ConnectionRole,
        stream: Tunnel,
    ) -> io::Result<Infallible> {
        let (mut input, output) = tokio::io::split(stream);
        // Wait for the peer's first ping. A completed handshake does not yet show that the peer has accepted this
        // broker's certificate.
        timeout(SILENCE, input.read_u32()).await??;
        lane.set_queue(Some(Vec::new()));
        self.inbox.connected(link.id);
        tokio::select! {
            ended = self.write_queue(link, lane, carries, output) => ended,
            ended = self.read_frames(link, carries, input) => ended,
        }
    }

    /// Writes the queued frames to a peer. Everything that is queued during one write goes out together in the next.
    async fn write_queue(
        &self,
        link: &Link,
        lane: &Lane,
        carries: ConnectionRole,
        mut output: impl AsyncWrite + Unpin,
    ) -> io::Result<Infallible> {
        let mut frames = PING_FRAME.to_vec();
        let mut sent_state = None;
        let mut sent_space = None;
        loop {
            // The first write carries the disk state but no messages. A peer whose disk was restored therefore learns
            // of it before it can answer a `Fence` from a new leader.
            if let Some(state) = self.disk_state(link)
                && sent_state.replace(state) != Some(state)
            {
                codec::encode_disk_state(state, &mut frames);
            }
            if carries == ConnectionRole::All
                && let Some(space) = *self.free_space.lock()
                && sent_space.replace(space) != Some(space)
            {
                codec::encode_free_space(space, &mut frames);
            }
            if carries == ConnectionRole::All {
                codec::encode_revision(self.revision.load(Ordering::SeqCst), &mut frames);
            }
            output.write_all(&frames).await?;
            output.flush().await?;
            self.sent.fetch_add(frames.len() as u64, Ordering::Relaxed);
            frames.clear();
            frames = match timeout(PING, lane.filled.notified()).await {
                Ok(()) => lane.set_queue(Some(frames)).unwrap_or_default(),
                Err(_) => PING_FRAME.to_vec(),
            };
        }
    }

    async fn listen(self: Arc<Self>, listener: TcpListener) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        while let Ok(turn) = Arc::clone(&handshakes).acquire_owned().await {
            let Ok((socket, address)) = listener.accept().await else {
                sleep(RETRY).await;
                continue;
            };
            let peers = Arc::clone(&self);
            self.spawn(&self.stop, async move {
                if let Err(error) = peers.receive(socket, turn).await {
                    tracing::debug!(%address, %error, "inbound replication connection ended");
                }
            });
        }
    }

    async fn receive(&self, socket: TcpStream, turn: OwnedSemaphorePermit) -> io::Result<()> {
        let address = socket.peer_addr()?;
        socket.set_nodelay(true)?;
        let pins = self
            .links
            .lock()
            .values()
            .map(|link| link.peer.fingerprint.clone())
            .collect();
        let (stream, pin) = timeout(SILENCE, self.identity.accept(socket, pins)).await??;
        drop(turn);
        let (_, session) = stream.get_ref();
        if session.alpn_protocol() == Some(tls::TUNNEL) {
            let queued = timeout(SILENCE, self.tunnels.send((stream.into(), address))).await?;
            return queued.map_err(|_| io::ErrorKind::ConnectionAborted.into());
        }
        let link = self
            .links
            .lock()
            .values()
            .find(|link| link.peer.fingerprint == pin)
            .cloned();
        let link = link.ok_or(io::ErrorKind::PermissionDenied)?;
        if session.alpn_protocol() == Some(tls::PROBE) {
            link.has_probed.store(true, Ordering::Relaxed);
            return Box::pin(probe::answer(stream.into())).await;
        }
        let stop = link.stop.child_token();
        if session.alpn_protocol() == Some(tls::CHECKSUMS) {
            let answering = Box::pin(checksums::answer(
                stream.into(),
                link.id,
                self.inbox.as_ref(),
            ));
            return stop.run_until_cancelled(answering).await.unwrap_or(Ok(()));
        }
        if session.alpn_protocol() == Some(tls::SALVAGE) {
            let answering = Box::pin(salvage::answer(stream.into(), link.id, self.inbox.as_ref()));
            return stop.run_until_cancelled(answering).await.unwrap_or(Ok(()));
        }
        let carries = if session.alpn_protocol() == Some(tls::LANE) {
            ConnectionRole::Messages
        } else {
            *link.inbound.lock() = Some(stop.clone().drop_guard());
            link.seen.notify_one();
            ConnectionRole::All
        };
        let (input, output) = tokio::io::split(stream);
        tokio::select! {
            ended = self.read_inbound(&link, carries, input) => ended.map(drop),
            ended = write_pings(output) => ended.map(drop),
            () = stop.cancelled() => Ok(()),
        }
    }

    async fn read_inbound(
        &self,
        link: &Link,
        carries: ConnectionRole,
        mut input: impl AsyncRead + Unpin,
    ) -> io::Result<Infallible> {
        // Wait for the peer's first ping before reporting the connection. Until then the peer has no send queue, so it
        // would drop its replies to our messages.
        timeout(SILENCE, input.read_u32()).await??;
        // The peer reports its free space anew on each connection.
        if carries == ConnectionRole::All {
            *link.free_space.lock() = None;
        }
        self.inbox.connected(link.id);
        self.read_frames(link, carries, input).await
    }

    async fn read_frames(
        &self,
        link: &Link,
        carries: ConnectionRole,
        mut input: impl AsyncRead + Unpin,
    ) -> io::Result<Infallible> {
        /// The size of a TLS record.
        const READ_BYTES: usize = 16 * 1024;
        let mut buffer = BytesMut::with_capacity(4 * READ_BYTES);
        loop {
            *link.heard.lock() = Instant::now();
            buffer.reserve(READ_BYTES);
            let read = timeout(SILENCE, input.read_buf(&mut buffer)).await??;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.received.fetch_add(read as u64, Ordering::Relaxed);
            loop {
                if let Some(revision) = codec::decode_revision(&mut buffer) {
                    *link.announced.lock() = Some((revision, Instant::now()));
                }
                if let Some(state) = codec::decode_disk_state(&mut buffer) {
                    match carries {
                        ConnectionRole::All => self.on_disk_state(link, state),
                        ConnectionRole::Messages => self.check_progress(state.remembered),
                    }
                    continue;
                }
                if let Some(space) = codec::decode_free_space(&mut buffer) {
                    *link.free_space.lock() = Some(space);
                    continue;
                }
                let Some((log, message)) = codec::decode(&mut buffer).map_err(io::Error::other)?
                else {
                    break;
                };
                if let Some(answer) = self.inbox.received(link.id, &log, message) {
                    self.send(link.id, &log, &answer);
                }
            }
        }
    }
}

async fn write_pings(mut output: impl AsyncWrite + Unpin) -> io::Result<Infallible> {
    loop {
        output.write_all(&PING_FRAME).await?;
        output.flush().await?;
        sleep(PING).await;
    }
}
