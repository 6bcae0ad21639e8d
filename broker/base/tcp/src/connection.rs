//! Runs a connection, pings its peer, and closes it when the peer stays silent.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use h2::{Ping, PingPong};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::socket::Activity;

/// Reads and writes the socket of a connection. It must be polled until it ends.
pub type Driver = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The timers that detect a dead peer.
#[derive(Clone, Copy, Debug)]
pub struct Liveness {
    /// The pause between pings.
    pub keep_alive: Duration,
    /// The connection is closed after this much silence.
    pub idle_timeout: Duration,
}

/// A connection's traffic counters. They never decrease.
#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    /// The number of writes to the socket.
    pub sent: u64,
    /// The number of signs that the peer is alive: reads, and blocked writes that resumed.
    pub received: u64,
}

/// A handle to a connection, at either end. Dropping the last clone closes the connection.
#[derive(Clone, Debug)]
pub struct Connection {
    state: Arc<ConnectionState>,
    _close_on_drop: Arc<DropGuard>,
}

#[derive(Debug)]
struct ConnectionState {
    activity: Arc<Activity>,
    closing: CancellationToken,
    /// Cancelled only after the driver has stopped. Tasks react by dropping their streams. If the driver were still
    /// running, it would tell the peer that those streams had finished normally.
    closed: CancellationToken,
    ping_now: Notify,
    rtt: Mutex<Duration>,
}

impl Connection {
    /// Starts to watch the peer, and passes the driver, which owns the socket, to `spawn`.
    pub(crate) fn start(
        driver: impl Future<Output = ()> + Send + 'static,
        spawn: fn(Driver),
        pings: Option<PingPong>,
        activity: Arc<Activity>,
        liveness: Liveness,
    ) -> Self {
        let state = Arc::new(ConnectionState {
            activity,
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
            ping_now: Notify::new(),
            rtt: Mutex::default(),
        });
        let connection = Self {
            _close_on_drop: Arc::new(state.closing.clone().drop_guard()),
            state: Arc::clone(&state),
        };
        let closing = state.closing.clone();
        let closed = state.closed.clone();
        spawn(Box::pin(async move {
            let _closed = closed.drop_guard();
            // Poll the driver first, so that it sends the data that was written before `close`.
            tokio::select! {
                biased;
                () = driver => {}
                () = closing.cancelled() => {}
            }
        }));
        tokio::spawn(async move {
            tokio::select! {
                () = state.closed.cancelled() => {}
                () = state.keep_alive(pings, liveness.keep_alive) => {}
                () = state.silence(liveness.idle_timeout) => state.closing.cancel(),
            }
        });
        connection
    }

    /// Closes the connection. Data that is not yet written to the socket is lost.
    pub fn close(&self) {
        self.state.closing.cancel();
    }

    /// Lets a server read without limit from now on, because its client has logged in.
    pub fn end_ration(&self) {
        let meter = self.state.activity.meter.lock().take();
        // Wake the reader only after the lock is released.
        drop(meter);
    }

    /// Resolves when either end has closed the connection.
    pub async fn closed(&self) {
        self.state.closed.cancelled().await;
    }

    /// Whether either end has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.state.closing.is_cancelled() || self.state.closed.is_cancelled()
    }

    /// Why reading failed, such as a TLS alert.
    pub fn read_error(&self) -> Option<&io::Error> {
        self.state.activity.read_error.get()
    }

    /// An id that is unique among open connections.
    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.state).addr()
    }

    /// How long the last ping took.
    pub fn rtt(&self) -> Duration {
        *self.state.rtt.lock()
    }

    /// The traffic so far.
    pub fn traffic(&self) -> Traffic {
        let totals = *self.state.activity.totals.lock();
        Traffic {
            sent: totals.writes,
            received: totals.signs_of_life,
        }
    }

    /// Pings the peer if it has been silent since the last write. TCP's own acknowledgements prove nothing, because the
    /// kernel also sends them for a frozen process.
    pub fn probe(&self) {
        if self.state.activity.totals.lock().is_unanswered {
            self.state.ping_now.notify_one();
        }
    }
}

impl ConnectionState {
    /// Pings the peer regularly and on request. Never returns, because a failed ping means that the driver has failed
    /// too, which closes the connection.
    async fn keep_alive(&self, mut pings: Option<PingPong>, interval: Duration) {
        while let Some(sender) = &mut pings {
            tokio::select! {
                () = sleep(interval) => {}
                () = self.ping_now.notified() => {}
            }
            let sent = Instant::now();
            match sender.ping(Ping::opaque()).await {
                Ok(_) => *self.rtt.lock() = sent.elapsed(),
                Err(_) => pings = None,
            }
        }
        std::future::pending().await
    }

    /// Returns once the peer has been silent for `limit`.
    async fn silence(&self, limit: Duration) {
        let deadline = || self.activity.totals.lock().last_sign + limit;
        while deadline() > Instant::now() {
            sleep_until(deadline()).await;
            // If this process was suspended, let the driver read what arrived meanwhile before checking the deadline
            // again.
            tokio::task::yield_now().await;
        }
    }
}
