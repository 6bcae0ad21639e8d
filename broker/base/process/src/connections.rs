//! Admits a listener's connections, so that those that never log in cannot keep others out.
//!
//! When a limit is reached, a new connection takes the place of one that still waits for its login. A real client logs in
//! within milliseconds, so the one that has waited longest is the least likely to be one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The usual limit on a listener's connections that have not logged in. It bounds their memory.
pub const WAITING_MAX: usize = 1024;

/// The limits of one listener.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Connections in total.
    pub total: usize,
    /// Connections from the new connection's address.
    pub per_address: usize,
    /// Connections that have not logged in.
    pub waiting: usize,
}

/// The open connections of one listener.
#[derive(Debug, Default)]
pub struct Connections(Mutex<ConnectionsState>);

#[derive(Debug, Default)]
struct ConnectionsState {
    last_id: u64,
    total: usize,
    by_address: HashMap<IpAddr, usize>,
    waiting_total: usize,
    /// The connections that have not logged in, by address and id.
    waiting: HashMap<IpAddr, BTreeMap<u64, CancellationToken>>,
}

/// Counts a connection until it is dropped or evicted.
#[derive(Debug)]
pub struct Admitted {
    connections: Arc<Connections>,
    address: IpAddr,
    id: u64,
    evicted: CancellationToken,
}

impl Connections {
    /// Admits a connection, unless a limit is reached by connections that have logged in.
    pub fn admit(self: &Arc<Self>, address: IpAddr, limits: ConnectionLimits) -> Option<Admitted> {
        let mut state = self.0.lock();
        if state.by_address.get(&address).copied().unwrap_or(0) >= limits.per_address {
            state.evict(address)?;
        } else if state.total >= limits.total || state.waiting_total >= limits.waiting {
            let busiest = state.busiest()?;
            state.evict(busiest)?;
        }
        state.last_id += 1;
        state.total += 1;
        state.waiting_total += 1;
        *state.by_address.entry(address).or_default() += 1;
        let id = state.last_id;
        let evicted = CancellationToken::new();
        let waiting = state.waiting.entry(address).or_default();
        waiting.insert(id, evicted.clone());
        Some(Admitted {
            connections: Arc::clone(self),
            address,
            id,
            evicted,
        })
    }

    /// The number of connections.
    pub fn total(&self) -> usize {
        self.0.lock().total
    }
}

impl ConnectionsState {
    /// The address with the most waiting connections. Of several, the one that has waited longest.
    fn busiest(&self) -> Option<IpAddr> {
        let addresses = self.waiting.iter();
        let busiest = addresses.max_by_key(|(_, ids)| (ids.len(), Reverse(ids.keys().next())));
        busiest.map(|(address, _)| *address)
    }

    fn evict(&mut self, address: IpAddr) -> Option<()> {
        let oldest = *self.waiting.get(&address)?.keys().next()?;
        self.stop_waiting(address, oldest)?.cancel();
        self.release(address);
        Some(())
    }

    fn stop_waiting(&mut self, address: IpAddr, id: u64) -> Option<CancellationToken> {
        let ids = self.waiting.get_mut(&address)?;
        let evicted = ids.remove(&id)?;
        if ids.is_empty() {
            self.waiting.remove(&address);
        }
        self.waiting_total -= 1;
        Some(evicted)
    }

    fn release(&mut self, address: IpAddr) {
        self.total -= 1;
        if let Some(open @ 2..) = self.by_address.remove(&address) {
            self.by_address.insert(address, open - 1);
        }
    }
}

impl Admitted {
    /// A number that no other connection of this listener has. It is never 0.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// From now on the connection is not evicted, unless it has been already.
    pub fn note_login(&self) {
        let mut state = self.connections.0.lock();
        state.stop_waiting(self.address, self.id);
    }

    /// Whether the connection has yet to log in.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        let state = self.connections.0.lock();
        let ids = state.waiting.get(&self.address);
        ids.is_some_and(|ids| ids.contains_key(&self.id))
    }

    /// Runs `work`. Returns `None` once another connection has taken this one's place, which must then be closed.
    pub async fn unless_evicted<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.evicted.run_until_cancelled(work).await
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let mut state = self.connections.0.lock();
        if !self.evicted.is_cancelled() {
            state.stop_waiting(self.address, self.id);
            state.release(self.address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ConnectionLimits = ConnectionLimits {
        total: 4,
        per_address: 2,
        waiting: 3,
    };

    fn admit(connections: &Arc<Connections>, host: u8) -> Option<Admitted> {
        connections.admit(IpAddr::from([10, 0, 0, host]), LIMITS)
    }

    fn evicted(all: &[Admitted]) -> Vec<bool> {
        all.iter().map(|it| it.evicted.is_cancelled()).collect()
    }

    #[test]
    fn at_an_addresss_limit_its_oldest_stranger_makes_room() {
        let connections = Arc::default();
        let all = [2, 1, 1, 1].map(|host| admit(&connections, host).unwrap());
        assert_eq!(evicted(&all), [false, true, false, false]);
        drop(all);
        assert_eq!(connections.total(), 0);
    }

    #[test]
    fn when_too_many_wait_the_busiest_address_makes_room() {
        let connections = Arc::default();
        let all = [1, 2, 2, 3].map(|host| admit(&connections, host).unwrap());
        assert_eq!(evicted(&all), [false, true, false, false]);
    }

    #[test]
    fn a_connection_that_has_logged_in_keeps_its_place() {
        let connections = Arc::default();
        let log_in = |host| admit(&connections, host).inspect(Admitted::note_login);
        let all = [1, 1, 2, 3].map(|host| log_in(host).unwrap());
        assert!(log_in(1).is_none() && log_in(4).is_none());
        assert_eq!(evicted(&all), [false; 4]);
    }
}
