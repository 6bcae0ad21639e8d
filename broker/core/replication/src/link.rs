//! Holds the state of the connections with one peer.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use felix_engine::replica::MemberId;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::codec::{DiskState, FreeSpace};
use crate::limits::{FURTHER_LANES_MAX, READS_PER_PEER};
use crate::options::Peer;

/// The state of the inbound and outbound connections with one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: MemberId,
    pub(crate) peer: Peer,
    /// Carries the announcements, and the logs that have no other lane.
    pub(crate) first: Lane,
    pub(crate) further: [Lane; FURTHER_LANES_MAX],
    pub(crate) heard: Mutex<Instant>,
    /// The catalogue revision that the peer last announced, and when it arrived.
    pub(crate) announced: Mutex<Option<(u64, Instant)>>,
    /// The last disk state that the peer sent.
    pub(crate) disk: Mutex<DiskState>,
    /// The free space that the peer last reported.
    pub(crate) free_space: Mutex<Option<FreeSpace>>,
    /// Whether the peer has probed this broker since the flag was last taken.
    pub(crate) has_probed: AtomicBool,
    /// Notified when the peer connects to this broker. The peer is then known to be up, so this broker dials it at
    /// once.
    pub(crate) seen: Notify,
    /// Ends the inbound connection when a newer one replaces it.
    pub(crate) inbound: Mutex<Option<DropGuard>>,
    pub(crate) reads: Arc<Semaphore>,
    pub(crate) stop: CancellationToken,
}

impl Link {
    pub(crate) fn new(id: MemberId, peer: Peer, stop: CancellationToken) -> Self {
        Self {
            id,
            peer,
            first: Lane::default(),
            further: Default::default(),
            heard: Mutex::new(Instant::now()),
            announced: Mutex::default(),
            disk: Mutex::default(),
            free_space: Mutex::default(),
            has_probed: AtomicBool::default(),
            seen: Notify::new(),
            inbound: Mutex::default(),
            reads: Arc::new(Semaphore::new(READS_PER_PEER)),
            stop,
        }
    }

    /// The lane for a log's messages, out of `lanes` in all. While that has no connection, it is the first.
    pub(crate) fn lane_of(&self, log: &str, lanes: usize) -> &Lane {
        if lanes < 2 {
            return &self.first;
        }
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(log);
        let further = (hash as usize % lanes).checked_sub(1);
        let further = further.and_then(|index| self.further.get(index));
        further
            .filter(|lane| lane.is_connected())
            .unwrap_or(&self.first)
    }
}

/// One connection on which this broker sends to a peer. Several let several cores encrypt and decode.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    /// Frames to send. None while there is no connection.
    pub(crate) queue: Mutex<Option<Vec<u8>>>,
    pub(crate) filled: Notify,
    pub(crate) drained: Notify,
}

impl Lane {
    pub(crate) fn is_connected(&self) -> bool {
        self.queue.lock().is_some()
    }

    pub(crate) fn set_queue(&self, queue: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let old = std::mem::replace(&mut *self.queue.lock(), queue);
        self.drained.notify_waiters();
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_spread_over_the_connected_lanes() {
        let peer = Peer {
            address: String::new(),
            fingerprint: String::new(),
        };
        let link = Link::new(MemberId(1), peer, CancellationToken::new());
        let logs_on = |lane: &Lane| {
            let logs = (0..400).map(|shard| format!("stream/t/n/orders/1/{shard}/data"));
            logs.filter(|log| std::ptr::eq(link.lane_of(log, 4), lane))
                .count()
        };
        assert_eq!(logs_on(&link.first), 400);
        for lane in &link.further {
            lane.set_queue(Some(Vec::new()));
        }
        for lane in [&link.first].into_iter().chain(&link.further[..3]) {
            assert!((70..130).contains(&logs_on(lane)), "{}", logs_on(lane));
        }
    }
}
