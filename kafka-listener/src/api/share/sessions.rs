//! Keeps share sessions: the partitions that a member fetches through this listener, and the records that it holds.
//!
//! A session ends with the connection that opened it, but other connections of the same principal may use it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use felix_client::raw::{List, RawStream, ShareState, Text};
use felix_model::TenantId;
use felix_wire::extension::requests::{Claim, GroupExtend, GroupNack};
use felix_wire::message::Start;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::super::RequestContext;
use super::super::admin::Refused;
use super::request::{CLOSE, OPEN, Partition, Request};
use crate::limits::{
    FETCH_SESSION_PARTITIONS_MAX, SHARE_SESSIONS_MAX, SHARE_SESSIONS_PER_TENANT_MAX,
};
use crate::routes::Target;
use crate::wire::codes::{
    INVALID_REQUEST, INVALID_SHARE_SESSION_EPOCH, SHARE_SESSION_LIMIT_REACHED,
    SHARE_SESSION_NOT_FOUND,
};

/// The share sessions of a listener.
#[derive(Debug, Default)]
pub(crate) struct ShareSessions {
    sessions: Mutex<HashMap<Key, Entry>>,
    last_owner: AtomicU64,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Key {
    tenant: TenantId,
    subject: Arc<str>,
    group: Text,
    member: Text,
}

#[derive(Debug)]
struct Entry {
    owner: u64,
    session: Arc<tokio::sync::Mutex<Session>>,
}

/// Ends the sessions of one connection when it is dropped.
#[derive(Debug)]
pub(in super::super) struct SessionOwner {
    all: Arc<ShareSessions>,
    /// 0 until the connection opens a session.
    id: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Session {
    pub(super) group: Text,
    pub(super) member: Text,
    /// The epoch that the next request must have.
    epoch: i32,
    /// The group's settings and streams, and when they were last asked for.
    pub(super) state: ShareState,
    pub(super) state_at: Instant,
    pub(super) sources: BTreeMap<Partition, Source>,
    /// The partition that was fetched last. The next fetch begins after it.
    pub(super) last: Option<Partition>,
    /// Each task ends when its partition may have records.
    pub(super) waits: JoinSet<Partition>,
    pub(super) held: BTreeMap<Partition, Held>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum SessionEnd {
    Closed,
    /// A record may have killed the consumer. Its claims therefore lapse, so that the shard separates the suspects.
    Disconnected,
}

/// A partition that the member fetches.
#[derive(Debug, Default)]
pub(super) struct Source {
    /// The start position to use if the partition does not have the group yet.
    pub(super) start: Option<Start>,
    /// The broker at which a task waits for records.
    pub(super) waits_at: Option<Target>,
}

/// The records that the member holds in one partition.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) stream: Arc<RawStream>,
    pub(super) incarnation: u64,
    pub(super) locks: BTreeMap<u64, Lock>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Lock {
    pub(super) attempts: u32,
    /// Never later than the claim's end at the broker.
    pub(super) expires: Instant,
}

fn key(context: &RequestContext, request: &Request) -> Key {
    Key {
        tenant: context.login.tenant().clone(),
        subject: Arc::clone(&context.login.principal.subject),
        group: request.group.clone(),
        member: request.member.clone(),
    }
}

impl SessionOwner {
    pub(in super::super) fn new(all: &Arc<ShareSessions>) -> Self {
        Self {
            all: Arc::clone(all),
            id: AtomicU64::new(0),
        }
    }
}

impl Drop for SessionOwner {
    fn drop(&mut self) {
        let id = *self.id.get_mut();
        if id != 0 {
            self.all
                .sessions
                .lock()
                .retain(|_, entry| entry.owner != id);
        }
    }
}

/// Opens a session. A member that had one keeps its records.
pub(super) async fn open(
    context: &RequestContext,
    request: &Request,
    state: ShareState,
) -> Result<OwnedMutexGuard<Session>, Refused> {
    let mut session = register(context, request, &state)?.lock_owned().await;
    session.epoch = OPEN;
    session.state = state;
    session.state_at = Instant::now();
    session.sources.clear();
    session.advance(request)?;
    Ok(session)
}

fn register(
    context: &RequestContext,
    request: &Request,
    state: &ShareState,
) -> Result<Arc<tokio::sync::Mutex<Session>>, Refused> {
    let SessionOwner { all, id } = &*context.share_sessions;
    let key = key(context, request);
    let mut sessions = all.sessions.lock();
    let of_tenant = || sessions.keys().filter(|it| it.tenant == key.tenant).count();
    if !sessions.contains_key(&key)
        && (sessions.len() >= SHARE_SESSIONS_MAX || of_tenant() >= SHARE_SESSIONS_PER_TENANT_MAX)
    {
        let message = "this listener has no room for another share consumer; stop some";
        return Err(Refused::new(SHARE_SESSION_LIMIT_REACHED, message));
    }
    if id.load(Ordering::Relaxed) == 0 {
        id.store(
            all.last_owner.fetch_add(1, Ordering::Relaxed) + 1,
            Ordering::Relaxed,
        );
    }
    let entry = sessions.entry(key).or_insert_with(|| Entry {
        owner: 0,
        session: Arc::new(Session::new(request, state.clone()).into()),
    });
    entry.owner = id.load(Ordering::Relaxed);
    Ok(Arc::clone(&entry.session))
}

/// Continues a session, once its earlier requests are answered. If the request closes it, no later one finds it.
pub(super) async fn resume(
    context: &RequestContext,
    request: &Request,
) -> Result<OwnedMutexGuard<Session>, Refused> {
    let found = {
        let key = key(context, request);
        let mut sessions = context.share_sessions.all.sessions.lock();
        match request.epoch {
            CLOSE => sessions.remove(&key).map(|entry| entry.session),
            _ => sessions.get(&key).map(|entry| Arc::clone(&entry.session)),
        }
    };
    let mut session = found.ok_or(SHARE_SESSION_NOT_FOUND)?.lock_owned().await;
    if request.epoch != CLOSE {
        session.advance(request)?;
    }
    Ok(session)
}

impl Session {
    fn new(request: &Request, state: ShareState) -> Self {
        Self {
            group: request.group.clone(),
            member: request.member.clone(),
            epoch: OPEN,
            state,
            state_at: Instant::now(),
            sources: BTreeMap::new(),
            last: None,
            waits: JoinSet::new(),
            held: BTreeMap::new(),
        }
    }

    /// Checks a request's epoch, and adds and removes the partitions that a fetch names.
    fn advance(&mut self, request: &Request) -> Result<(), Refused> {
        if request.epoch != self.epoch {
            return Err(INVALID_SHARE_SESSION_EPOCH.into());
        }
        if request.limits.is_some() {
            let added = request
                .partitions
                .keys()
                .filter(|it| !self.sources.contains_key(it));
            if self.sources.len() + added.count() > FETCH_SESSION_PARTITIONS_MAX {
                let message = format!(
                    "a share consumer may fetch at most {FETCH_SESSION_PARTITIONS_MAX} partitions from one broker"
                );
                return Err(Refused::new(INVALID_REQUEST, message));
            }
            for partition in request.partitions.keys() {
                self.sources.entry(*partition).or_default();
            }
            for partition in &request.forgotten {
                self.sources.remove(partition);
            }
        }
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        Ok(())
    }

    /// Gives back the records that the member still holds. If that fails, their claims run out.
    pub(super) fn release(&mut self, why: SessionEnd) -> impl Future<Output = ()> + use<> {
        let releases = std::mem::take(&mut self.held).into_iter().filter_map(
            |(partition, held)| {
                let claims = held.locks.iter().map(|(&offset, lock)| Claim {
                    offset,
                    attempts: lock.attempts,
                });
                let claims = List::build(claims).ok().filter(|it| !it.is_empty())?;
                let (shard, group) = (partition.index.unsigned_abs(), self.group.clone());
                let (consumer, incarnation) = (Some(self.member.clone()), Some(held.incarnation));
                Some(async move {
                    let released = match why {
                        SessionEnd::Closed => {
                            let nack = GroupNack {
                                shard,
                                group,
                                delay_ms: 0,
                                claims,
                                consumer,
                                incarnation,
                            };
                            held.stream.group(nack, Duration::ZERO).await.map(drop)
                        }
                        SessionEnd::Disconnected => {
                            let lapse = GroupExtend {
                                shard,
                                group,
                                extend_ms: 1,
                                claims,
                                consumer,
                                incarnation,
                            };
                            held.stream.group(lapse, Duration::ZERO).await.map(drop)
                        }
                    };
                    if let Err(failed) = released {
                        tracing::debug!(%failed, "cannot release the records of a share session");
                    }
                })
            },
        );
        let releases = join_all(releases);
        async { drop(releases.await) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if !self.held.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(self.release(SessionEnd::Disconnected));
        }
    }
}
