//! Lends a client's transactional ids to its commits. Each id serves one commit at a time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use felix_model::transaction::{ProducerEpoch, Stamp};
use felix_wire::extension::requests::Text;
use felix_wire::extension::transactions::TransactionAnswer;
use felix_wire::publish::Names;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::error::CallFailed;

/// The most random ids that share one prefix. When all are in use, further commits wait until an id is free.
const RANDOM_IDS_MAX: usize = 64;

/// The longest that a commit waits because of a quota. If the quota needs a longer wait, the coordinator refuses the
/// commit.
const THROTTLE_MAX: Duration = Duration::from_secs(30);

/// Each configured id or pattern has a pool. With more pools than this, the client frees the unused ones.
const POOLS_MAX: usize = 1024;

/// When a fixed id's pool is freed, the client remembers the id's producer. At least this many recent producers are
/// kept, and at most twice as many.
const REMEMBERED: usize = 50_000;

/// The transactional ids of one client.
#[derive(Debug, Default)]
pub(crate) struct Ids(Mutex<Pools>);

#[derive(Debug, Default)]
struct Pools {
    /// The pools, keyed by the transactional id or pattern that the user configured.
    pools: HashMap<Arc<str>, Arc<Pool>>,
    /// The producers of fixed ids whose pools were freed. If a fenced client forgot its producer, it would start a new
    /// epoch and take the id back from its new owner.
    recent: HashMap<Arc<str>, ProducerEpoch>,
    older: HashMap<Arc<str>, ProducerEpoch>,
}

/// One fixed id, or the random ids with one prefix.
#[derive(Debug)]
pub(super) struct Pool {
    pattern: Arc<str>,
    /// The fixed id's last producer, if an earlier pool for this id was freed.
    remembered: Option<ProducerEpoch>,
    permits: Semaphore,
    idle: Mutex<Vec<Session>>,
    /// The timeout and the error of the latest attempt to start an epoch, if a retry cannot fix that error.
    refusal: Mutex<Option<(u32, CallFailed)>>,
}

/// The client's state for one transactional id.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: Text,
    /// Whether the id is random, in which case no other client uses it.
    pub(super) is_random: bool,
    pub(super) producer: Option<ProducerEpoch>,
    /// The transaction timeout that the current epoch was started with. `None` if the next commit needs a new epoch,
    /// because a transaction may be open or a sequence may be wrong.
    pub(super) timeout_ms: Option<u32>,
    pub(super) stamp: Option<Stamp>,
    /// The next sequence of each shard in this epoch.
    pub(super) sequences: HashMap<(Names, u32), i32>,
    /// When the quotas allow the next transaction.
    pub(super) throttled_until: Option<Instant>,
    /// Until when commits take several requests, because the coordinator refused one in a single request.
    pub(super) in_steps_until: Option<Instant>,
}

impl Session {
    /// Records the quota delay that the coordinator's answer asks for.
    pub(super) fn note_throttle(&mut self, answer: &TransactionAnswer) {
        let pause = answer.throttle_ms.map(Duration::from_millis);
        let until = pause.map(|pause| Instant::now() + pause.min(THROTTLE_MAX));
        self.throttled_until = self.throttled_until.max(until);
    }
}

impl Ids {
    pub(super) fn pool(&self, pattern: &Arc<str>) -> Arc<Pool> {
        let mut ids = self.0.lock();
        if let Some(pool) = ids.pools.get(pattern) {
            return Arc::clone(pool);
        }
        let permits = if pattern.ends_with('*') {
            RANDOM_IDS_MAX
        } else {
            1
        };
        let pool = Arc::new(Pool {
            pattern: Arc::clone(pattern),
            remembered: ids
                .recent
                .remove(pattern)
                .or_else(|| ids.older.remove(pattern)),
            permits: Semaphore::new(permits),
            idle: Mutex::default(),
            refusal: Mutex::default(),
        });
        if ids.pools.len() >= POOLS_MAX {
            ids.free_unused();
        }
        ids.pools.insert(Arc::clone(pattern), Arc::clone(&pool));
        pool
    }
}

impl Pools {
    fn free_unused(&mut self) {
        for (id, pool) in self
            .pools
            .extract_if(|_, pool| Arc::strong_count(pool) == 1)
        {
            let fixed = pool.idle.lock().pop().filter(|it| !it.is_random);
            let Some(producer) = fixed.and_then(|it| it.producer) else {
                continue;
            };
            if self.recent.len() >= REMEMBERED {
                self.older = std::mem::take(&mut self.recent);
            }
            self.recent.insert(id, producer);
        }
    }
}

impl Pool {
    /// Waits for a free id. [Give it back](Self::give_back) before dropping the permit.
    pub(super) async fn take(&self) -> Result<(Session, SemaphorePermit<'_>), CallFailed> {
        let permit = self.permits.acquire().await.map_err(not_sent)?;
        if let Some(session) = self.idle.lock().pop() {
            return Ok((session, permit));
        }
        let prefix = self.pattern.strip_suffix('*');
        let id = match prefix {
            Some(prefix) => {
                let mut random = [0; 16];
                getrandom::fill(&mut random).map_err(not_sent)?;
                format!("{prefix}{:032x}", u128::from_be_bytes(random)).into()
            }
            None => Text::from(&*self.pattern),
        };
        let session = Session {
            id,
            is_random: prefix.is_some(),
            producer: self.remembered,
            timeout_ms: None,
            stamp: None,
            sequences: HashMap::new(),
            throttled_until: None,
            in_steps_until: None,
        };
        Ok((session, permit))
    }

    /// Drops a random id whose transaction may be unfinished. That transaction may be waiting for a dead shard, and the
    /// id's next commit would have to wait with it.
    pub(super) fn give_back(&self, session: Session) {
        if !session.is_random || session.timeout_ms.is_some() {
            self.idle.lock().push(session);
        }
    }

    /// Why the pool's ids cannot be used with this timeout, if the coordinator has refused them.
    pub(super) fn refusal(&self, timeout_ms: u32) -> Option<CallFailed> {
        let (refused_ms, refusal) = self.refusal.lock().clone()?;
        (refused_ms == timeout_ms).then_some(refusal)
    }

    pub(super) fn set_refusal(&self, timeout_ms: u32, refusal: Option<CallFailed>) {
        *self.refusal.lock() = refusal.map(|refusal| (timeout_ms, refusal));
    }
}

fn not_sent(error: impl std::fmt::Display) -> CallFailed {
    let why = format!("cannot get a transactional id: {error}");
    CallFailed::NotSent { why }
}

#[cfg(test)]
mod tests {
    use felix_model::ProducerId;

    use super::*;

    const PRODUCER: ProducerEpoch = ProducerEpoch {
        id: ProducerId(7),
        epoch: 3,
    };

    /// Takes an id and gives it back, as a commit does. Returns the id's previous producer.
    async fn commit(ids: &Ids, id: &str) -> Option<ProducerEpoch> {
        let pool = ids.pool(&id.into());
        let (mut session, _permit) = pool.take().await.unwrap();
        let before = session.producer.replace(PRODUCER);
        pool.give_back(session);
        before
    }

    #[tokio::test]
    async fn a_random_id_is_reused_only_if_its_transaction_finished() {
        let pool = Ids::default().pool(&"id-*".into());
        for timeout_ms in [Some(1), None] {
            let (mut session, _permit) = pool.take().await.unwrap();
            let id = session.id.clone();
            session.timeout_ms = timeout_ms;
            pool.give_back(session);
            let (next, _permit) = pool.take().await.unwrap();
            assert_eq!(next.id == id, timeout_ms.is_some());
        }
    }

    #[tokio::test]
    async fn many_fixed_ids_take_bounded_memory() {
        let ids = Ids::default();
        for number in 0..3 * REMEMBERED {
            commit(&ids, &number.to_string()).await;
        }
        let ids = ids.0.lock();
        assert!(ids.pools.len() <= POOLS_MAX);
        assert!(ids.recent.len() + ids.older.len() <= 2 * REMEMBERED);
    }

    #[tokio::test]
    async fn a_freed_id_keeps_its_producer_and_a_busy_one_keeps_its_pool() {
        let ids = Ids::default();
        let busy = ids.pool(&"busy".into());
        commit(&ids, "freed").await;
        for number in 0..POOLS_MAX {
            commit(&ids, &number.to_string()).await;
        }
        assert!(!ids.0.lock().pools.contains_key("freed"));
        assert_eq!(commit(&ids, "freed").await, Some(PRODUCER));
        assert!(Arc::ptr_eq(&busy, &ids.pool(&"busy".into())));
    }
}
