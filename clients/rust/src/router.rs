//! Matches the event streams that a broker opens to their subscriptions.
//!
//! A stream's first frame, the hello, names its subscription. A separate task waits for each stream's hello, so a late
//! hello delays no other stream. After the hello, the subscription reads the stream directly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use felix_wire::error::Code;
use felix_wire::message::Message;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::error::CallFailed;
use crate::frames::Frames;
use crate::limits::{HELLO_TIMEOUT, UNCLAIMED_STREAMS_MAX};
use crate::transport::Connection;

/// The event streams of one connection.
#[derive(Debug, Default)]
pub(crate) struct Router {
    routes: Mutex<Routes<Frames>>,
    /// Becomes true when the broker says that it is about to exit.
    pub(crate) goaway: watch::Sender<bool>,
}

/// An event stream that has arrived, or a channel on which it will arrive.
#[derive(Debug)]
enum Claim<T> {
    Here(T),
    /// The stream has not arrived yet. The channel fails if the connection is lost.
    Later(oneshot::Receiver<T>),
}

/// The subscriptions that wait for a stream, and the streams that wait for a subscription. Does no I/O.
#[derive(Debug)]
struct Routes<T> {
    waiting: BTreeMap<u64, oneshot::Sender<T>>,
    arrived: BTreeMap<u64, (Instant, T)>,
    closed: bool,
}

impl<T> Default for Routes<T> {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            arrived: BTreeMap::new(),
            closed: false,
        }
    }
}

impl Router {
    /// Starts a task that accepts the broker's event streams until the connection ends.
    pub(crate) fn start(connection: Connection) -> Arc<Self> {
        let router = Arc::new(Self::default());
        tokio::spawn(Arc::clone(&router).accept(connection));
        router
    }

    /// Waits for a subscription's event stream. The stream may arrive before or after the broker's answer to the
    /// subscribe request.
    pub(crate) async fn events(&self, id: u64, limit: Duration) -> Result<Frames, CallFailed> {
        let lost = |why: &str| CallFailed::Unanswered {
            why: why.to_owned(),
            changes: false,
        };
        let claim = self.routes.lock().claim(id);
        match claim {
            Claim::Here(frames) => Ok(frames),
            Claim::Later(later) => timeout(limit, later)
                .await
                .map_err(|_| lost("timed out waiting for the event stream"))?
                .map_err(|_| lost("the connection was lost before the event stream opened")),
        }
    }

    async fn accept(self: Arc<Self>, connection: Connection) {
        while let Some(stream) = connection.accept_uni().await {
            let router = Arc::clone(&self);
            tokio::spawn(async move { router.read_hello(Frames::new(stream, false)).await });
        }
        self.routes.lock().close();
    }

    async fn read_hello(&self, mut frames: Frames) {
        match timeout(HELLO_TIMEOUT, frames.message()).await {
            Ok(Ok(Some(Message::EventStreamHello(hello)))) => {
                frames.allow_extensions();
                self.routes
                    .lock()
                    .arrive(hello.subscription_id, frames, Instant::now());
            }
            Ok(Ok(Some(Message::Error(notice)))) if notice.code() == Some(Code::Draining) => {
                self.goaway.send_replace(true);
            }
            // Dropping the stream tells the broker to stop sending on it.
            Ok(Ok(_)) => tracing::debug!("an event stream did not begin with a hello frame"),
            Ok(Err(error)) => {
                tracing::debug!(%error, "an event stream ended before its hello frame")
            }
            Err(_) => tracing::debug!("an event stream sent no hello frame in time"),
        }
    }
}

/// How long to keep an event stream that no subscription has taken. After this time, its subscribe request is assumed
/// to have been cancelled.
const UNCLAIMED_TTL: Duration = Duration::from_secs(60);

impl<T> Routes<T> {
    fn claim(&mut self, id: u64) -> Claim<T> {
        if let Some((_, stream)) = self.arrived.remove(&id) {
            return Claim::Here(stream);
        }
        let (sender, receiver) = oneshot::channel();
        if !self.closed {
            self.waiting.insert(id, sender);
        }
        Claim::Later(receiver)
    }

    fn arrive(&mut self, id: u64, stream: T, now: Instant) {
        if let Some(waiting) = self.waiting.remove(&id) {
            // If the subscription was cancelled meanwhile, its stream is dropped here.
            let _ = waiting.send(stream);
            return;
        }
        self.arrived
            .retain(|_, (since, _)| now.duration_since(*since) < UNCLAIMED_TTL);
        if self.arrived.len() < UNCLAIMED_STREAMS_MAX {
            self.arrived.insert(id, (now, stream));
        }
    }

    fn close(&mut self) {
        self.closed = true;
        self.waiting.clear();
        self.arrived.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_may_come_before_and_after_the_answer() {
        let mut routes = Routes::default();
        let now = Instant::now();
        routes.arrive(1, "early", now);
        assert!(matches!(routes.claim(1), Claim::Here("early")));
        let Claim::Later(mut later) = routes.claim(2) else {
            panic!("nothing arrived")
        };
        routes.arrive(2, "late", now);
        assert_eq!(later.try_recv(), Ok("late"));
    }

    #[test]
    fn closing_fails_current_and_later_waiters() {
        let mut routes = Routes::<&str>::default();
        let Claim::Later(mut before) = routes.claim(1) else {
            panic!("nothing arrived")
        };
        routes.close();
        let Claim::Later(mut after) = routes.claim(2) else {
            panic!("nothing arrived")
        };
        assert_eq!(before.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(after.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    }

    #[test]
    fn unclaimed_streams_expire_and_their_number_is_bounded() {
        let mut routes = Routes::default();
        let start = Instant::now();
        routes.arrive(1, "old", start);
        routes.arrive(2, "new", start + UNCLAIMED_TTL);
        assert!(matches!(routes.claim(1), Claim::Later(_)));
        assert!(matches!(routes.claim(2), Claim::Here("new")));
        for id in 10..10 + 2 * UNCLAIMED_STREAMS_MAX as u64 {
            routes.arrive(id, "x", start);
        }
        assert_eq!(routes.arrived.len(), UNCLAIMED_STREAMS_MAX);
    }

    #[test]
    fn a_cancelled_claim_leaves_no_state_behind() {
        let mut routes = Routes::default();
        drop(routes.claim(1));
        routes.arrive(1, "stream", Instant::now());
        assert!(routes.waiting.is_empty() && routes.arrived.is_empty());
    }
}
