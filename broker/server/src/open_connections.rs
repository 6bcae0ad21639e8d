//! Tracks the open client connections, so that the broker can close them and measure their datagram sizes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::limits::RECEIVE_WINDOW_BYTES;

/// A client's connection.
#[derive(Clone, Debug)]
pub(crate) enum Connection {
    Quic(quinn::Connection),
    Tcp(felix_tcp::Connection),
}

impl Connection {
    /// Closes the connection. Only a QUIC client receives the code and the reason.
    pub(crate) fn close(&self, code: u32, reason: &[u8]) {
        match self {
            Self::Quic(quic) => quic.close(code.into(), reason),
            Self::Tcp(tcp) => tcp.close(),
        }
    }

    /// Lifts the limits that apply until the first login.
    pub(crate) fn open_window(&self) {
        match self {
            Self::Quic(quic) => quic.set_receive_window((RECEIVE_WINDOW_BYTES * 2).into()),
            Self::Tcp(tcp) => tcp.end_ration(),
        }
    }

    /// A counter that grows whenever one of the connection's streams carries data.
    pub(crate) fn activity(&self) -> u64 {
        match self {
            Self::Quic(quic) => {
                let stats = quic.stats();
                stats.frame_rx.stream + stats.frame_tx.stream
            }
            Self::Tcp(tcp) => {
                let traffic = tcp.traffic();
                traffic.sent + traffic.received
            }
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Quic(quic) => quic.close_reason().is_some(),
            Self::Tcp(tcp) => tcp.is_closed(),
        }
    }

    fn path(&self) -> Option<quinn::PathStats> {
        match self {
            Self::Quic(quic) => Some(quic.stats().path),
            Self::Tcp(_) => None,
        }
    }
}

/// The open client connections. The connection limit bounds their number.
#[derive(Debug, Default)]
pub(crate) struct OpenConnections {
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    connections: BTreeMap<u64, Connection>,
    /// How often QUIC detected a path that drops large datagrams, summed over the connections that have closed.
    black_holes: u64,
}

/// Removes a connection from the list when dropped.
#[derive(Debug)]
pub(crate) struct Entry {
    list: Arc<OpenConnections>,
    id: u64,
}

/// Path statistics across all connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PathTotals {
    /// The smallest current datagram size among the open connections, or 0 if there are none.
    pub(crate) mtu_bytes: u64,
    /// How often QUIC detected that a path drops large datagrams, since the broker started.
    pub(crate) black_holes: u64,
}

impl OpenConnections {
    /// Lists a connection until the returned entry is dropped.
    pub(crate) fn enter(self: &Arc<Self>, id: u64, connection: Connection) -> Entry {
        self.lock().connections.insert(id, connection);
        Entry {
            list: Arc::clone(self),
            id,
        }
    }

    /// The connections that are not closed yet, with their ids.
    pub(crate) fn list(&self) -> Vec<(u64, Connection)> {
        let open = self.lock();
        let connections = open.connections.iter().filter(|(_, it)| !it.is_closed());
        connections.map(|(id, it)| (*id, it.clone())).collect()
    }

    pub(crate) fn close_all(&self, reason: &[u8]) {
        for connection in self.lock().connections.values() {
            connection.close(0, reason);
        }
    }

    /// Collects the path statistics of every open connection.
    pub(crate) fn measure(&self) -> PathTotals {
        let open = self.lock();
        let mut measured = PathTotals {
            mtu_bytes: 0,
            black_holes: open.black_holes,
        };
        let mut smallest = None;
        for path in open.connections.values().filter_map(Connection::path) {
            smallest =
                Some(smallest.map_or(path.current_mtu, |least: u16| least.min(path.current_mtu)));
            measured.black_holes += path.black_holes_detected;
        }
        measured.mtu_bytes = smallest.map_or(0, u64::from);
        measured
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock()
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut open = self.list.lock();
        if let Some(path) = open.connections.remove(&self.id).and_then(|it| it.path()) {
            open.black_holes += path.black_holes_detected;
        }
    }
}
