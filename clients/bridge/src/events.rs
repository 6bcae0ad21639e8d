//! Carries a worker's events to the host, and notices while the host is too busy to take them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::value::Value;

#[derive(Debug)]
pub(crate) enum Event {
    ForHost(Value),
    /// Dropped when the host has handled the batch that held it, and asks for the next.
    Probe(oneshot::Sender<()>),
}

/// The sending end. It does not keep the channel open.
#[derive(Clone, Debug)]
pub(crate) struct Sender {
    events: mpsc::WeakUnboundedSender<Event>,
    heard_at: Arc<Mutex<Instant>>,
}

/// The host's end.
#[derive(Debug)]
pub(crate) struct Receiver {
    events: mpsc::UnboundedReceiver<Event>,
    probes: Vec<oneshot::Sender<()>>,
}

/// The events end when the first value is dropped.
pub(crate) fn channel() -> (mpsc::UnboundedSender<Event>, Sender, Receiver) {
    let (open, events) = mpsc::unbounded_channel();
    let sender = Sender {
        events: open.downgrade(),
        heard_at: Arc::new(Mutex::new(Instant::now())),
    };
    let probes = Vec::new();
    (open, sender, Receiver { events, probes })
}

impl Sender {
    pub(crate) fn send(&self, event: Event) {
        if let Some(events) = self.events.upgrade() {
            let _ = events.send(event);
        }
    }

    /// Records that the host does not hang, although it may be too busy to take events.
    pub(crate) fn note_alive(&self) {
        *self.heard_at.lock() = Instant::now();
    }

    /// Waits until the host has caught up with the events. Returns `false` once it has been silent for `patience`.
    pub(crate) async fn probe(self, patience: Duration) -> bool {
        let (probe, mut answered) = oneshot::channel();
        self.send(Event::Probe(probe));
        let mut since = Instant::now();
        while timeout_at(since + patience, &mut answered).await.is_err() {
            let heard_at = *self.heard_at.lock();
            if heard_at <= since {
                return false;
            }
            since = heard_at;
        }
        true
    }
}

impl Receiver {
    /// Waits for a batch, which may be empty. Returns `None` after the last.
    pub(crate) async fn next(&mut self) -> Option<Vec<Value>> {
        self.probes.clear();
        let mut events = Vec::new();
        if self.events.recv_many(&mut events, usize::MAX).await == 0 {
            return None;
        }
        let mut batch = Vec::with_capacity(events.len());
        for event in events {
            match event {
                Event::ForHost(value) => batch.push(value),
                Event::Probe(probe) => self.probes.push(probe),
            }
        }
        Some(batch)
    }
}
