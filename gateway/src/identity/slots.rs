//! Shares the gateway's own broker connections among users. Each connection opens on first use, and a new user gets
//! the least busy one. A connection carries a limited number of QUIC streams, so the pool adds connections as users
//! arrive.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use felix_client::{BadConfig, Client, ConnectFailed, TokenSource};
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use tokio::sync::Mutex;

use crate::limits::USERS_PER_CONNECTION;

type Open = dyn Fn() -> BoxFuture<'static, Result<Client, ConnectFailed>> + Send + Sync;

/// The shared connections.
pub(crate) struct Slots {
    open: Box<Open>,
    slots: RwLock<Vec<Arc<Slot>>>,
}

#[derive(Default)]
struct Slot {
    /// The connection, once open. The lock is held while connecting, so that concurrent callers share one attempt.
    client: Mutex<Option<Client>>,
    users: Arc<AtomicUsize>,
}

/// One user's broker client. If its connection is shared, `place` keeps the user counted on that connection.
#[derive(Debug)]
pub(crate) struct Attached {
    pub(crate) client: Client,
    pub(crate) place: Option<SlotGuard>,
}

impl Attached {
    /// Wraps a client that does not share its connections.
    pub(crate) const fn alone(client: Client) -> Self {
        Self {
            client,
            place: None,
        }
    }

    /// Switches the client to another namespace.
    ///
    /// # Errors
    /// When the namespace's name is invalid.
    pub(crate) fn in_namespace(self, namespace: &str) -> Result<Self, BadConfig> {
        let client = self.client.in_namespace(namespace)?;
        Ok(Self { client, ..self })
    }
}

/// Counts one user on a shared connection until the guard is dropped.
#[derive(Debug)]
pub(crate) struct SlotGuard(Arc<AtomicUsize>);

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Slots {
    /// Creates a pool of `connections` connections, each opened by `open` on first use. Each client reconnects
    /// by itself, follows shards that move, and rereads its certificate when it connects.
    pub(crate) fn new<F>(connections: usize, open: F) -> Self
    where
        F: Fn() -> BoxFuture<'static, Result<Client, ConnectFailed>> + Send + Sync + 'static,
    {
        Self {
            open: Box::new(open),
            slots: RwLock::new((0..connections.max(1)).map(|_| Arc::default()).collect()),
        }
    }

    /// Returns a client that uses these tokens on a shared connection.
    ///
    /// # Errors
    /// When no broker can be reached, or it does not accept the gateway or the token.
    pub(crate) async fn attach(&self, tokens: TokenSource) -> Result<Attached, ConnectFailed> {
        let (slot, place) = self.take();
        let carrier = {
            let mut held = slot.client.lock().await;
            match &*held {
                Some(client) => client.clone(),
                None => held.insert((self.open)().await?).clone(),
            }
        };
        Ok(Attached {
            client: carrier.with_token(tokens).await?,
            place: Some(place),
        })
    }

    /// Assigns a user to the least busy connection, and adds a connection if all are full. The gateway's limit
    /// on sockets bounds the size of the pool.
    fn take(&self) -> (Arc<Slot>, SlotGuard) {
        let found = emptiest(&self.slots.read());
        if let Some(slot) = found {
            return slot.taken();
        }
        let mut slots = self.slots.write();
        // Another caller may have added a slot meanwhile.
        if let Some(slot) = emptiest(&slots) {
            return slot.taken();
        }
        let slot = Arc::<Slot>::default();
        slots.push(Arc::clone(&slot));
        slot.taken()
    }
}

/// The connection with the fewest users, or `None` if all are full.
fn emptiest(slots: &[Arc<Slot>]) -> Option<Arc<Slot>> {
    let users = |slot: &&Arc<Slot>| slot.users.load(Ordering::Relaxed);
    let slot = slots.iter().min_by_key(users)?;
    (users(&slot) < USERS_PER_CONNECTION).then(|| Arc::clone(slot))
}

impl Slot {
    fn taken(self: Arc<Self>) -> (Arc<Self>, SlotGuard) {
        self.users.fetch_add(1, Ordering::Relaxed);
        let place = SlotGuard(Arc::clone(&self.users));
        (self, place)
    }
}

impl std::fmt::Debug for Slots {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Slots").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_user_gets_the_least_busy_connection() {
        let closed = || -> BoxFuture<'static, _> { Box::pin(async { Err(ConnectFailed::Closed) }) };
        let slots = Slots::new(3, closed);
        let counts = || {
            let slots = slots.slots.read();
            let users = slots.iter().map(|slot| &slot.users);
            users
                .map(|one| one.load(Ordering::Relaxed))
                .collect::<Vec<_>>()
        };
        let places: Vec<_> = (0..7).map(|_| slots.take()).collect();
        assert_eq!(counts(), [3, 2, 2]);
        let mut places: Vec<_> = places.into_iter().map(|(_, place)| place).collect();
        // Keep only the first user, who is on the first slot.
        places.truncate(1);
        assert_eq!(counts(), [1, 0, 0]);
        let second = slots.take();
        assert_eq!(counts(), [1, 1, 0]);
        drop((second, places));
        assert_eq!(counts(), [0, 0, 0]);
        let many: Vec<_> = (0..=3 * USERS_PER_CONNECTION)
            .map(|_| slots.take())
            .collect();
        let full = USERS_PER_CONNECTION;
        assert_eq!(
            counts(),
            [full, full, full, 1],
            "a fourth connection is added"
        );
        drop(many);
    }

    #[tokio::test]
    async fn a_failed_connection_does_not_count_its_user() {
        let slots = Slots::new(1, || Box::pin(async { Err(ConnectFailed::Closed) }));
        let refused = slots.attach(TokenSource::fixed("t")).await;
        assert!(matches!(refused, Err(ConnectFailed::Closed)));
        assert_eq!(slots.take().0.users.load(Ordering::Relaxed), 1);
    }
}
