//! The read cache's bookkeeping: which parts of objects are in memory or on their way, and who may use more memory.
//!
//! A tenant *holds* the entries that are loading or unread. Each tenant that holds or waits for memory may hold an even
//! share of the cache. Entries that have been read belong to no tenant, and are evicted first.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::error::{Result, StoreError};

/// How long an entry is kept for a reader that asked for it and left, such as a Kafka fetch with a short wait.
const AWAITED_FOR: Duration = Duration::from_secs(2);

/// After this time an unread entry counts as abandoned, and prefetch may evict it.
const UNREAD_FOR: Duration = Duration::from_secs(30);

/// The memory that an entry needs beside its value.
const ENTRY_BYTES: u64 = 1024;

pub(crate) type Value = Arc<dyn Any + Send + Sync>;
type Outcome = Option<Result<Value>>;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    pub(crate) name: Arc<str>,
    /// `None` for a footer, or for a whole sealed object.
    pub(crate) block: Option<u32>,
}

/// How much an entry is still needed. Entries are evicted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionClass {
    Read,
    /// Prefetched or partly read. Only a waiting reader may evict it.
    Unread,
    /// A reader has asked for it, but has not seen it yet. It is not evicted.
    Awaited,
}

/// An entry's place in the order of eviction. The number breaks ties.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    need: EvictionClass,
    since: Instant,
    serial: u64,
}

struct Entry {
    tenant: Arc<str>,
    bytes: u64,
    need: EvictionClass,
    outcome: watch::Receiver<Outcome>,
    /// `None` while the entry is loading.
    rank: Option<Rank>,
}

impl Entry {
    fn held(&self) -> u64 {
        if self.need == EvictionClass::Read {
            0
        } else {
            self.bytes
        }
    }
}

#[derive(Default)]
struct Tenant {
    held: u64,
    /// Readers that wait for memory take turns through this lock.
    queue: Arc<tokio::sync::Mutex<()>>,
}

impl Tenant {
    fn is_waiting(&self) -> bool {
        Arc::strong_count(&self.queue) > 1
    }
}

#[derive(Default)]
struct CacheState {
    capacity: u64,
    used: u64,
    entries: HashMap<Key, Entry>,
    order: BTreeMap<Rank, Key>,
    serial: u64,
    tenants: HashMap<Arc<str>, Tenant>,
}

pub(crate) struct Cache {
    state: Mutex<CacheState>,
    freed: Notify,
}

/// An entry that is in memory or on its way.
pub(crate) struct Pending(watch::Receiver<Outcome>);

/// The memory reserved for an entry, which the holder must load. Dropping it frees the memory.
pub(crate) struct Reservation {
    cache: Arc<Cache>,
    key: Key,
    sender: watch::Sender<Outcome>,
}

impl Cache {
    pub(crate) fn new(capacity: u64) -> Arc<Self> {
        let state = CacheState {
            capacity,
            ..CacheState::default()
        };
        Arc::new(Self {
            state: Mutex::new(state),
            freed: Notify::new(),
        })
    }

    pub(crate) fn used(&self) -> u64 {
        self.state.lock().used
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.state.lock().entries.contains_key(key)
    }

    /// The value, if it is in memory, and whether a reader has had to wait for it.
    pub(crate) fn peek(&self, key: &Key) -> Option<(Value, bool)> {
        let state = self.state.lock();
        let entry = state.entries.get(key)?;
        let value = entry.outcome.borrow().clone()?.ok()?;
        Some((value, entry.need == EvictionClass::Awaited))
    }

    /// Records how much an entry in memory is still needed.
    pub(crate) fn mark(&self, key: &Key, need: EvictionClass) {
        let mut state = self.state.lock();
        if state.entries.get(key).is_some_and(|it| it.rank.is_some()) {
            state.rank(key, need);
            self.freed.notify_waiters();
        }
    }

    /// Joins an entry's load, or else waits for memory and returns a reservation, which the caller must load.
    pub(crate) async fn demand(
        self: &Arc<Self>,
        tenant: &str,
        key: &Key,
        bytes: u64,
    ) -> (Pending, Option<Reservation>) {
        let queue = {
            let mut state = self.state.lock();
            if let Some(pending) = state.join(key) {
                return (pending, None);
            }
            Arc::clone(&state.tenants.entry(tenant.into()).or_default().queue)
        };
        let _turn = queue.lock().await;
        loop {
            let freed = self.freed.notified();
            {
                let mut state = self.state.lock();
                if let Some(pending) = state.join(key) {
                    return (pending, None);
                }
                if state.make_room(tenant, bytes + ENTRY_BYTES) {
                    let reservation =
                        self.reserve(&mut state, tenant, key, bytes, EvictionClass::Awaited);
                    return (Pending(reservation.sender.subscribe()), Some(reservation));
                }
            }
            // Memory also becomes free when an awaited entry expires.
            let _ = timeout(AWAITED_FOR / 8, freed).await;
        }
    }

    /// The most memory that a tenant's prefetch may hold. The rest of its share is for readers that wait.
    pub(crate) fn prefetch_limit(&self, tenant: &str) -> u64 {
        self.state.lock().share(tenant) / 4 * 3
    }

    /// Reserves memory for a new entry, unless that would take it from an unread entry or a waiting reader.
    pub(crate) fn prefetch(
        self: &Arc<Self>,
        tenant: &str,
        key: &Key,
        bytes: u64,
    ) -> Option<Reservation> {
        let mut state = self.state.lock();
        let needed = bytes + ENTRY_BYTES;
        state.expire();
        let is_allowed = !state.entries.contains_key(key)
            && !state.tenants.get(tenant).is_some_and(Tenant::is_waiting)
            && state.held(tenant) + needed <= state.share(tenant) / 4 * 3
            && state.evict_read(needed);
        is_allowed.then(|| self.reserve(&mut state, tenant, key, bytes, EvictionClass::Unread))
    }

    fn reserve(
        self: &Arc<Self>,
        state: &mut CacheState,
        tenant: &str,
        key: &Key,
        bytes: u64,
        need: EvictionClass,
    ) -> Reservation {
        let (sender, outcome) = watch::channel(None);
        let entry = Entry {
            tenant: tenant.into(),
            bytes: bytes + ENTRY_BYTES,
            need,
            outcome,
            rank: None,
        };
        state.insert(key.clone(), entry);
        Reservation {
            cache: Arc::clone(self),
            key: key.clone(),
            sender,
        }
    }
}

impl CacheState {
    fn held(&self, tenant: &str) -> u64 {
        self.tenants.get(tenant).map_or(0, |tenant| tenant.held)
    }

    fn share(&mut self, tenant: &str) -> u64 {
        self.tenants.retain(|_, it| it.held > 0 || it.is_waiting());
        let tenants = self.tenants.len() + usize::from(!self.tenants.contains_key(tenant));
        self.capacity / tenants as u64
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        self.used += entry.bytes;
        let tenant = self.tenants.entry(Arc::clone(&entry.tenant)).or_default();
        tenant.held += entry.held();
        if let Some(rank) = entry.rank {
            self.order.insert(rank, key.clone());
        }
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        self.used -= entry.bytes;
        if let Some(tenant) = self.tenants.get_mut(&entry.tenant) {
            tenant.held -= entry.held();
        }
        if let Some(rank) = &entry.rank {
            self.order.remove(rank);
        }
        Some(entry)
    }

    /// Sets an entry's need, and makes it the last entry with that need to be evicted.
    fn rank(&mut self, key: &Key, need: EvictionClass) {
        if let Some(mut entry) = self.remove(key) {
            self.serial += 1;
            entry.need = need;
            entry.rank = Some(Rank {
                need,
                since: Instant::now(),
                serial: self.serial,
            });
            self.insert(key.clone(), entry);
        }
    }

    fn join(&mut self, key: &Key) -> Option<Pending> {
        let entry = self.entries.get_mut(key)?;
        if entry.rank.is_none() {
            entry.need = EvictionClass::Awaited;
        }
        Some(Pending(entry.outcome.clone()))
    }

    /// Lowers the need of entries whose readers have not come.
    fn expire(&mut self) {
        let now = Instant::now();
        for (need, kept, lower) in [
            (EvictionClass::Awaited, AWAITED_FOR, EvictionClass::Unread),
            (EvictionClass::Unread, UNREAD_FOR, EvictionClass::Read),
        ] {
            let Some(before) = now.checked_sub(kept) else {
                continue;
            };
            let end = Rank {
                need,
                since: before,
                serial: u64::MAX,
            };
            let old = self.order.range(..end).rev();
            let old = old.take_while(|(rank, _)| rank.need == need);
            let old: Vec<Key> = old.map(|(_, key)| key.clone()).collect();
            old.iter().rev().for_each(|key| self.rank(key, lower));
        }
    }

    /// Evicts the first entry that has this need and passes `test`. Returns whether there was one.
    fn evict(&mut self, need: EvictionClass, test: impl Fn(&Self, &Entry) -> bool) -> bool {
        let ranked = self.order.iter().skip_while(|(rank, _)| rank.need < need);
        let mut keys = ranked
            .take_while(|(rank, _)| rank.need == need)
            .map(|(_, key)| key);
        let found = keys.find(|key| self.entries.get(*key).is_some_and(|it| test(self, it)));
        found
            .cloned()
            .is_some_and(|key| self.remove(&key).is_some())
    }

    /// Evicts entries that have been read, until `bytes` are free. Returns whether they are.
    fn evict_read(&mut self, bytes: u64) -> bool {
        while self.used + bytes > self.capacity {
            if !self.evict(EvictionClass::Read, |_, _| true) {
                return false;
            }
        }
        true
    }

    /// Frees memory for a waiting reader. Returns whether it may go on.
    fn make_room(&mut self, tenant: &str, bytes: u64) -> bool {
        self.expire();
        let share = self.share(tenant);
        while self.held(tenant) > 0 && self.held(tenant) + bytes > share {
            if !self.evict(EvictionClass::Unread, |_, entry| *entry.tenant == *tenant) {
                return false;
            }
        }
        while !self.evict_read(bytes) {
            let is_over_share = |state: &Self, entry: &Entry| state.held(&entry.tenant) > share;
            if !self.evict(EvictionClass::Unread, is_over_share)
                && !self.evict(EvictionClass::Unread, |_, _| true)
            {
                // An entry that is larger than the whole cache is loaded alone.
                return self.used == 0;
            }
        }
        true
    }
}

impl Pending {
    pub(crate) async fn wait(mut self) -> Result<Value> {
        let outcome = self.0.wait_for(Option::is_some).await;
        let outcome = outcome.ok().and_then(|outcome| (*outcome).clone());
        outcome.unwrap_or_else(|| Err(StoreError::unavailable("a download was cancelled")))
    }
}

impl Reservation {
    /// Stores the value, which takes `bytes` of memory, and wakes its readers.
    pub(crate) fn finish<T: Send + Sync + 'static>(self, result: Result<T>, bytes: u64) {
        let value: Value = match result {
            Ok(value) => Arc::new(value),
            Err(error) => return self.fail(error),
        };
        let mut state = self.cache.state.lock();
        if let Some(mut entry) = state.remove(&self.key) {
            let need = entry.need;
            entry.bytes = bytes + ENTRY_BYTES;
            state.insert(self.key.clone(), entry);
            state.rank(&self.key, need);
            state.evict_read(0);
        }
        self.sender.send_replace(Some(Ok(value)));
    }

    /// Passes an error to the waiting readers. The next reader sends a new request.
    pub(crate) fn fail(self, error: StoreError) {
        self.sender.send_replace(Some(Err(error)));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if !matches!(*self.sender.borrow(), Some(Ok(_))) {
            self.cache.state.lock().remove(&self.key);
        }
        self.cache.freed.notify_waiters();
    }
}
