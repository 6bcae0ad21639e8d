//! Lends a client's transactional ids to its commits, one commit at a time for each id.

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

/// The most random ids with one prefix. Further commits wait for a free one.
const RANDOM_IDS_MAX: usize = 64;

/// The longest pause that a commit takes for a quota. If that is too short, the coordinator refuses it.
const THROTTLE_MAX: Duration = Duration::from_secs(30);

/// The pools of one client, by the id or pattern in the options.
#[derive(Debug, Default)]
pub(crate) struct Ids(Mutex<HashMap<Arc<str>, Arc<Pool>>>);

/// One fixed id, or the random ids with one prefix.
#[derive(Debug)]
pub(super) struct Pool {
    pattern: Arc<str>,
    permits: Semaphore,
    idle: Mutex<Vec<Session>>,
}

/// The client's state for one transactional id.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: Text,
    /// No other client uses a random id.
    pub(super) is_random: bool,
    pub(super) producer: Option<ProducerEpoch>,
    /// The timeout of the current epoch. `None` if the next commit needs a new epoch, because a transaction may be open
    /// or a sequence may be wrong.
    pub(super) timeout_ms: Option<u32>,
    pub(super) stamp: Option<Stamp>,
    /// The next sequence of each shard in this epoch.
    pub(super) sequences: HashMap<(Names, u32), i32>,
    /// When the quotas allow the next transaction.
    pub(super) throttled_until: Option<Instant>,
}

impl Session {
    /// Notes the pause that an answer asks for.
    pub(super) fn note_throttle(&mut self, answer: &TransactionAnswer) {
        let pause = answer.throttle_ms.map(Duration::from_millis);
        let until = pause.map(|pause| Instant::now() + pause.min(THROTTLE_MAX));
        self.throttled_until = self.throttled_until.max(until);
    }
}

impl Ids {
    pub(super) fn pool(&self, pattern: &Arc<str>) -> Arc<Pool> {
        let mut pools = self.0.lock();
        let pool = pools.entry(Arc::clone(pattern)).or_insert_with(|| {
            let is_random = pattern.ends_with('*');
            Arc::new(Pool {
                pattern: Arc::clone(pattern),
                permits: Semaphore::new(if is_random { RANDOM_IDS_MAX } else { 1 }),
                idle: Mutex::default(),
            })
        });
        Arc::clone(pool)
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
            producer: None,
            timeout_ms: None,
            stamp: None,
            sequences: HashMap::new(),
            throttled_until: None,
        };
        Ok((session, permit))
    }

    pub(super) fn give_back(&self, session: Session) {
        self.idle.lock().push(session);
    }
}

fn not_sent(error: impl std::fmt::Display) -> CallFailed {
    let why = format!("cannot get a transactional id: {error}");
    CallFailed::NotSent { why }
}
