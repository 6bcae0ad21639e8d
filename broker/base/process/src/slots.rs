//! Limits open connections or sessions, in total and for each address or user.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// Counts open connections or sessions, in total and per key.
#[derive(Debug)]
pub struct Slots<K> {
    open: Mutex<Open<K>>,
}

#[derive(Debug)]
struct Open<K> {
    total: usize,
    by_key: HashMap<K, usize>,
}

/// One slot, which is released on drop.
#[derive(Debug)]
pub struct Slot<K: Eq + Hash> {
    slots: Arc<Slots<K>>,
    key: K,
}

impl<K> Default for Slots<K> {
    fn default() -> Self {
        Self {
            open: Mutex::new(Open {
                total: 0,
                by_key: HashMap::new(),
            }),
        }
    }
}

impl<K: Eq + Hash + Clone> Slots<K> {
    /// Takes a slot for this key, unless a limit is reached.
    pub fn take(self: &Arc<Self>, key: K, total_max: usize, per_key_max: usize) -> Option<Slot<K>> {
        let mut open = self.lock();
        let here = open.by_key.get(&key).copied().unwrap_or(0);
        if open.total >= total_max || here >= per_key_max {
            return None;
        }
        open.total += 1;
        open.by_key.insert(key.clone(), here + 1);
        Some(Slot {
            slots: Arc::clone(self),
            key,
        })
    }
}

impl<K> Slots<K> {
    /// The number of slots in use.
    pub fn taken(&self) -> usize {
        self.lock().total
    }

    fn lock(&self) -> MutexGuard<'_, Open<K>> {
        self.open.lock()
    }
}

impl<K: Eq + Hash> Drop for Slot<K> {
    fn drop(&mut self) {
        let mut open = self.slots.lock();
        open.total -= 1;
        if let Some(here) = open.by_key.get_mut(&self.key) {
            *here -= 1;
            if *here == 0 {
                open.by_key.remove(&self.key);
            }
        }
    }
}

/// The address by which a client is counted for limits. For IPv6 this is the client's /64 network, because the client
/// can use any address in it.
#[must_use]
pub fn client_network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(v6) if !v6.is_loopback() => {
            IpAddr::V6((v6.to_bits() & (u128::MAX << 64)).into())
        }
        ip @ (IpAddr::V4(_) | IpAddr::V6(_)) => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_of_one_ipv6_network_count_as_one_client() {
        let network = |text: &str| client_network(text.parse().unwrap()).to_string();
        assert_eq!(network("2001:db8:1:2:3:4:5:6"), "2001:db8:1:2::");
        assert_eq!(network("::1"), "::1");
        assert_eq!(network("::ffff:1.2.3.4"), "1.2.3.4");
    }

    #[test]
    fn one_address_cannot_take_every_slot() {
        let slots = Arc::new(Slots::default());
        let (near, far) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        let first = slots.take(near, 3, 2);
        let second = slots.take(near, 3, 2);
        assert!(first.is_some() && second.is_some());
        assert!(slots.take(near, 3, 2).is_none());
        let third = slots.take(far, 3, 2);
        assert!(third.is_some());
        assert!(slots.take(far, 3, 2).is_none(), "the total is reached");
        drop(first);
        assert!(slots.take(near, 3, 2).is_some());
    }
}
