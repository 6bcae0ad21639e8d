//! Holds the state of the connections with one peer.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use felix_engine::replica::MemberId;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::codec::{DiskState, FreeSpace};
use crate::limits::READS_PER_PEER;
use crate::options::Peer;

/// The state of the inbound and outbound connections with one peer.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: MemberId,
    pub(crate) peer: Peer,
    /// Frames to send. None while there is no connection.
    pub(crate) queue: Mutex<Option<Vec<u8>>>,
    pub(crate) heard: Mutex<Instant>,
    /// The catalogue revision that the peer last announced, and when it arrived.
    pub(crate) announced: Mutex<Option<(u64, Instant)>>,
    /// The last disk state that the peer sent.
    pub(crate) disk: Mutex<DiskState>,
    /// The free space that the peer last reported.
    pub(crate) free_space: Mutex<Option<FreeSpace>>,
    /// Whether the peer has probed this broker since the flag was last taken.
    pub(crate) has_probed: AtomicBool,
    pub(crate) filled: Notify,
    pub(crate) drained: Notify,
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
            queue: Mutex::default(),
            heard: Mutex::new(Instant::now()),
            announced: Mutex::default(),
            disk: Mutex::default(),
            free_space: Mutex::default(),
            has_probed: AtomicBool::default(),
            filled: Notify::new(),
            drained: Notify::new(),
            seen: Notify::new(),
            inbound: Mutex::default(),
            reads: Arc::new(Semaphore::new(READS_PER_PEER)),
            stop,
        }
    }

    pub(crate) fn set_queue(&self, queue: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let old = std::mem::replace(&mut *self.queue.lock(), queue);
        self.drained.notify_waiters();
        old
    }
}
