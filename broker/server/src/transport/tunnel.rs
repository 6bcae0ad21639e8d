//! Carries forwarded requests between brokers, over the mutual TLS that replication uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use felix_meta::BrokerId;
use felix_replication::{MemberId, Tunnel as Socket};
use felix_wire::ack::Ack;
use felix_wire::error::{Code, Failure};
use felix_wire::flags::Layout;
use felix_wire::frame::{Accepts, Incoming, split};
use felix_wire::limits::PAYLOAD_BYTES_MAX;
use felix_wire::message::Message;
use felix_wire::session::{ClientFrame, Session, StreamDirection};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::errors::leadership_lost;
use crate::limits::AUTHENTICATION_TIMEOUT;
use crate::logs::cluster::Cluster;
use crate::operations::forward::{Forwarded, OnAnswer, Opening, Tunnel, unreachable};
use crate::protocol::authenticate::authenticate;
use crate::protocol::connection::{ClientConnection, Transport};
use crate::protocol::dispatch::{Stopped, end_turn, handle_frames};
use crate::protocol::event_stream::gather_small;
use crate::protocol::service::Service;
use crate::protocol::stream::StreamState;
use crate::protocol::tunnels::Dialer;

/// The most tunnels that one broker keeps open for clients. Each uses a socket.
const TUNNELS_MAX: usize = 8192;

/// The most requests queued for one tunnel. Each may be as large as a frame.
const QUEUED_MAX: usize = 16;

/// The size of a tunnel's read buffer, and the target size of one write.
const BUFFER_BYTES: usize = 32 * 1024;

/// How often a tunnel checks that its peer is still reachable. A paused or cut-off peer never
/// closes the socket.
const PEER_CHECK: Duration = Duration::from_millis(250);

/// The dialling broker closes an idle tunnel after this long. The other broker waits twice as long.
pub(super) const IDLE: Duration = Duration::from_secs(60);

const ACCEPTS: Accepts = Accepts {
    payload_bytes_max: PAYLOAD_BYTES_MAX,
    extensions: true,
};

pub(crate) fn dialer(cluster: &Arc<Cluster>) -> Arc<dyn Dialer> {
    Arc::new(Peers {
        cluster: Arc::clone(cluster),
        sockets: Arc::new(Semaphore::new(TUNNELS_MAX)),
    })
}

#[derive(Debug)]
struct Peers {
    cluster: Arc<Cluster>,
    sockets: Arc<Semaphore>,
}

impl Dialer for Peers {
    fn dial(
        &self,
        broker: BrokerId,
        auth: Option<Bytes>,
    ) -> Opening<'_, (Tunnel, CancellationToken)> {
        Box::pin(async move {
            // The limit does not apply to the broker's own tunnels, of which there is one for each
            // peer. Otherwise clients could use every tunnel and block transaction markers.
            let acquire = || Arc::clone(&self.sockets).try_acquire_owned();
            let permit = auth.is_some().then(acquire).transpose().map_err(|_| {
                Failure::new(
                    Code::Overloaded,
                    "this broker is forwarding requests for too many clients; connect to another",
                )
                .with_reason("tunnels")
                .with_retry_after_ms(1_000)
            })?;
            let cluster = Arc::clone(&self.cluster);
            let socket = tokio::select! {
                biased;
                () = peer_lost(&cluster, broker) => return Err(unreachable()),
                opened = timeout(AUTHENTICATION_TIMEOUT, Box::pin(open(&cluster, broker, auth))) => opened.map_err(|_| unreachable())??,
            };
            let (requests, queued) = mpsc::channel(QUEUED_MAX);
            let closed = CancellationToken::new();
            let guard = closed.clone().drop_guard();
            tokio::spawn(async move {
                relay(socket, queued, peer_lost(&cluster, broker)).await;
                drop((permit, guard));
            });
            Ok((requests, closed))
        })
    }
}

async fn peer_lost(cluster: &Cluster, broker: BrokerId) {
    while cluster.reaches(broker) {
        tokio::time::sleep(PEER_CHECK).await;
    }
}

async fn open(cluster: &Cluster, broker: BrokerId, auth: Option<Bytes>) -> Result<Socket, Failure> {
    let mut socket = cluster
        .replicas
        .tunnel(MemberId(broker.0))
        .await
        .map_err(|_| unreachable())?;
    let Some(auth) = auth else {
        return Ok(socket);
    };
    write(&mut socket, &auth).await.ok_or_else(unreachable)?;
    let Some(Incoming::Published(answer)) = read(&mut socket, &mut BytesMut::new()).await else {
        return Err(unreachable());
    };
    match Message::decode(&answer.payload) {
        Ok(Message::AuthOk(_)) => Ok(socket),
        Ok(Message::Error(failure)) if failure.code() != Some(Code::Draining) => Err(failure),
        _ => Err(unreachable()),
    }
}

/// Writes requests and hands out their answers until the tunnel ends.
async fn relay(
    socket: Socket,
    mut queued: mpsc::Receiver<Forwarded>,
    lost: impl Future<Output = ()>,
) {
    let (mut reader, mut writer) = tokio::io::split(socket);
    let unanswered: Mutex<BTreeMap<u64, OnAnswer>> = Mutex::default();
    let writing = async {
        send_all(&mut writer, &mut queued, &unanswered).await;
        // The leader answers what it has read, then closes its side.
        let _ = writer.shutdown().await;
        std::future::pending::<()>().await;
    };
    let reading = async {
        let mut buffer = BytesMut::new();
        while let Some(frame) = read(&mut reader, &mut buffer).await {
            let Some(on_answer) = request_id(&frame).and_then(|id| unanswered.lock().remove(&id))
            else {
                return;
            };
            on_answer(Ok(frame));
        }
    };
    tokio::select! {
        biased;
        () = reading => {}
        () = lost => {}
        () = writing => {}
    }
    queued.close();

    let unanswered = std::mem::take(&mut *unanswered.lock());
    unanswered
        .into_values()
        .for_each(|on_answer| on_answer(Err(leadership_lost())));
    while let Some(request) = queued.recv().await {
        (request.on_answer)(Err(unreachable()));
    }
}

async fn send_all(
    writer: &mut (impl AsyncWrite + Unpin),
    queued: &mut mpsc::Receiver<Forwarded>,
    unanswered: &Mutex<BTreeMap<u64, OnAnswer>>,
) -> Option<()> {
    let mut id = 0;
    loop {
        let Ok(first) = timeout(IDLE, queued.recv()).await else {
            queued.close();
            continue;
        };
        let mut next = Some(first?);
        let mut frames = BytesMut::new();
        let mut count = 0;
        while let Some(Forwarded { encode, on_answer }) = next {
            id += 1;
            count += 1;
            match encode(id, &mut frames) {
                Ok(()) => drop(unanswered.lock().insert(id, on_answer)),
                Err(error) => on_answer(Err(Failure::new(Code::LimitExceeded, error.to_string()))),
            }
            if frames.len() >= BUFFER_BYTES {
                break;
            }
            if count % QUEUED_MAX == 0 {
                // The queue was full, so the sender probably has more requests. Yield, so that it can add them to this
                // write.
                tokio::task::yield_now().await;
            }
            next = queued.try_recv().ok();
        }
        write(writer, &frames).await?;
    }
}

/// The id of the request that a frame answers.
fn request_id(frame: &Incoming) -> Option<u64> {
    match frame {
        Incoming::Extension(frame) => Some(frame.correlation),
        Incoming::Published(frame) if matches!(frame.layout(), Ok(Layout::Ack)) => Some(
            Ack::decode(frame.flags, frame.payload.clone())
                .ok()?
                .request_id,
        ),
        Incoming::Published(frame) => match Message::decode(&frame.payload) {
            Ok(Message::PublishOk(answer)) => Some(answer.request_id),
            Ok(Message::PublishError(answer)) => Some(answer.request_id),
            Ok(Message::PublishRefused(answer)) => Some(answer.request_id),
            _ => None,
        },
    }
}

/// Serves the tunnels that other brokers open.
pub(crate) async fn accept(service: Arc<Service>) {
    let cluster = service.shared.shards.cluster();
    let mut tunnels = JoinSet::new();
    while let Some((socket, remote)) = cluster.replicas.accept_tunnel().await {
        while tunnels.try_join_next().is_some() {}
        tunnels.spawn(serve(Arc::clone(&service), socket, remote));
    }
}

async fn serve(service: Arc<Service>, mut socket: Socket, remote: SocketAddr) -> Option<()> {
    let mut session = Session::new(StreamDirection::Both);
    let mut buffer = BytesMut::new();
    let first = timeout(AUTHENTICATION_TIMEOUT, read(&mut socket, &mut buffer))
        .await
        .ok()??;
    if let Incoming::Extension(first) = first {
        return super::broker_calls::serve(&service.shared, socket, first, buffer).await;
    }
    let connection = ClientConnection::new(0, remote, Transport::Tunnel, None, service);
    let ClientFrame::Auth(auth, offer) = session.hear(first) else {
        return None;
    };
    let (login, used) = match authenticate(&connection, &auth).await {
        Ok(admitted) => admitted,
        Err(failure) => return write(&mut socket, &offer.peer().error(failure).encode()).await,
    };
    let grant = connection.service.grant(&offer);
    session.open(grant.peer);
    write(&mut socket, &grant.answer.encode()).await?;
    let mut state = StreamState::new(&connection, login, used, grant.peer);
    let mut answers = Vec::new();
    let mut finished = false;
    loop {
        if state.login.serial() != state.seen() {
            state.check_login();
        }
        let handling = handle_frames(&mut state, &session, || split(&mut buffer, ACCEPTS));
        finished |= handling.await.ok()? == Stopped::Ends;
        end_turn(&mut state).await;
        state.answers.take(&mut answers).ok()?;
        if !answers.is_empty() {
            gather_small(&mut answers);
            for frames in answers.drain(..) {
                write(&mut socket, &frames).await?;
            }
            continue;
        }
        if finished && state.answers.is_idle() {
            return socket.shutdown().await.ok();
        }
        buffer.reserve(BUFFER_BYTES);
        tokio::select! {
            () = state.answers.ready() => {}
            read = timeout(2 * IDLE, socket.read_buf(&mut buffer)), if !finished && !state.answers.is_full() => finished = read.ok()?.ok()? == 0,
        }
    }
}

/// The next frame, or `None` when the tunnel has ended.
pub(super) async fn read(
    socket: &mut (impl AsyncRead + Unpin),
    buffer: &mut BytesMut,
) -> Option<Incoming> {
    loop {
        if let Some(frame) = split(buffer, ACCEPTS).ok()? {
            return Some(frame);
        }
        buffer.reserve(BUFFER_BYTES);
        socket
            .read_buf(buffer)
            .await
            .ok()
            .filter(|bytes| *bytes > 0)?;
    }
}

pub(super) async fn write(socket: &mut (impl AsyncWrite + Unpin), frames: &[u8]) -> Option<()> {
    socket.write_all(frames).await.ok()?;
    socket.flush().await.ok()
}
