//! Takes a request to its shard: serves it here, forwards it to the leader, holds it until the shard is ready, or
//! refuses it.
//!
//! [`felix_engine::routing`] decides between these. Held requests wait on a separate task for each shard, so one shard
//! never delays another.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use felix_engine::routing::{Decision, Location, Route};
use felix_model::ShardIndex;
use felix_wire::ack::Owner;
use felix_wire::error::{Code, Failure};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::client::Client;
use super::forward::{Leader, Tunnel, Tunnels, unreachable};
use super::shared::BrokerContext;
use crate::limits::{HELD_BYTES_MAX, HELD_REQUEST_BYTES};
use crate::logs::cache::CacheSpec;
use crate::logs::cluster::{NotServed, RECHECK};
use crate::logs::registry::Registry;
use crate::logs::registry::handle::{Admission, Handle};
use crate::logs::registry::open_failed::OpenFailed;
use crate::logs::registry::spec::{Actor, Spec};
use crate::logs::stream::StreamSpec;

/// Streams or caches.
pub(crate) trait Registered: Spec {
    fn registry(shared: &BrokerContext) -> &Arc<Registry<Self>>;
}

impl Registered for StreamSpec {
    fn registry(shared: &BrokerContext) -> &Arc<Registry<Self>> {
        &shared.shards
    }
}

impl Registered for CacheSpec {
    fn registry(shared: &BrokerContext) -> &Arc<Registry<Self>> {
        &shared.caches
    }
}

/// An operation and its reply. Exactly one of `serve`, `forward` and `refuse` consumes it.
pub(crate) trait Request: Send + Sized + 'static {
    type Spec: Registered;

    /// Whether a broker that shuts down first waits for the request, if that still waits for its shard.
    const DELAYS_SHUTDOWN: bool = true;

    /// The memory that the request takes while it waits for its shard.
    fn bytes(&self) -> usize;
    /// Whether the request may be forwarded. If not, it fails with `not_leader` when another broker leads the shard.
    fn may_forward(&self) -> bool {
        false
    }
    /// Whether an open shard can take the request at once. If not, [`Request::admit`] must prepare the shard.
    fn is_ready(_actor: &Actor<Self::Spec>) -> bool {
        true
    }
    /// Waits until the shard is open and ready for this request.
    fn admit(
        to: Target<'_, Self::Spec>,
    ) -> impl Future<Output = Result<Admission<Actor<Self::Spec>>, OpenFailed>> + Send {
        Self::Spec::registry(&to.client.shared).admit(to.handle, to.shard)
    }
    /// Passes the request to the local shard. Returns without waiting for the answer.
    fn serve(
        self,
        to: Target<'_, Self::Spec>,
        actor: &Arc<Actor<Self::Spec>>,
    ) -> impl Future<Output = ()> + Send;
    /// Sends the request to the shard's leader. Returns without waiting for the answer.
    fn forward(
        self,
        to: Target<'_, Self::Spec>,
        leader: Leader,
    ) -> impl Future<Output = ()> + Send {
        async move { self.refuse(to, Failure::not_leader(leader.owner)) }
    }
    fn refuse(self, to: Target<'_, Self::Spec>, failure: Failure);
}

/// A request's client and shard.
pub(crate) struct Target<'a, S: Spec> {
    pub(crate) client: &'a Arc<Client>,
    pub(crate) handle: &'a Arc<Handle<S>>,
    pub(crate) shard: ShardIndex,
}

impl<S: Spec> Copy for Target<'_, S> {}

impl<S: Spec> Clone for Target<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: Spec> Target<'_, S> {
    fn key(self) -> ShardAddress {
        ShardAddress {
            handle: Arc::as_ptr(self.handle).addr(),
            shard: self.shard,
        }
    }
}

/// Identifies a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ShardAddress {
    /// The memory address of the stream or cache handle.
    handle: usize,
    shard: ShardIndex,
}

type HeldRequest = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Tracks one client stream's requests that wait for a shard or were forwarded.
pub(crate) struct Router {
    routes: Mutex<BTreeMap<ShardAddress, Route<HeldRequest>>>,
    /// Limits the bytes of requests that wait for their shards.
    room: Arc<Semaphore>,
    /// Notified when a route's last unanswered request is answered.
    answered: Notify,
    /// Once this is set, requests that wait for their shards are refused with this failure.
    revoked: OnceLock<Failure>,
    tunnels: Box<dyn Tunnels>,
    /// Whether the requests come from another broker.
    is_relay: bool,
}

/// A [`Location`], with the admission or tunnel needed to reach it.
enum Dispatch<S: Spec> {
    Here(Admission<Actor<S>>),
    Leader(Tunnel, Owner),
    Pending,
    Unavailable(Failure),
}

impl<S: Spec> Dispatch<S> {
    fn location(&self) -> Location {
        match self {
            Self::Here(_) => Location::Here,
            Self::Leader(_, owner) => Location::Leader(owner.generation),
            Self::Pending => Location::Pending,
            Self::Unavailable(_) => Location::Unavailable,
        }
    }
}

/// Submits a request to its shard. Requests of one client to one shard arrive in the order of these calls.
///
/// This function does not wait for a leader or for the shard to open. It does wait for room in the tenant's queue, in a
/// tunnel, or among the requests that wait for their shards. A shard's first commit and a coordinator's first call also
/// wait for one-time setup.
pub(crate) async fn submit<R: Request>(to: Target<'_, R::Spec>, request: R) {
    let way = find_way::<R>(to, request.may_forward());
    let location = way.location();
    let decision = to
        .client
        .router
        .update(to.key(), |route| route.offer(location));
    if let Some(request) = carry_out(to, request, way, decision).await {
        Box::pin(hold(to, request)).await;
    }
}

/// Submits a request for the shard itself, and waits for it. It serves the requests that read a shard's state or
/// follow its log, so they come after the client's earlier requests. They are never forwarded.
pub(crate) async fn open<S: Registered>(to: Target<'_, S>) -> Result<Arc<Actor<S>>, Failure> {
    if let Some(actor) = open_now(to) {
        return Ok(actor);
    }
    let (sender, actor) = oneshot::channel();
    Box::pin(submit(to, Open(sender))).await;
    actor.await.map_err(|_| interrupted())?
}

/// Like [`open`], but returns `None` instead of waiting.
pub(crate) fn open_now<S: Registered>(to: Target<'_, S>) -> Option<Arc<Actor<S>>> {
    let admission = S::registry(&to.client.shared).try_admit(to.handle, to.shard)?;
    let decision = to
        .client
        .router
        .update(to.key(), |route| route.offer(Location::Here));
    (decision == Decision::Serve).then_some(admission.actor)
}

/// Fails if this broker does not serve a shard. A shard that it cannot open passes, and fails the next request.
pub(crate) async fn check_led<S: Registered>(to: Target<'_, S>) -> Result<(), Failure> {
    match S::registry(&to.client.shared)
        .open(to.handle, to.shard)
        .await
    {
        Err(error @ OpenFailed::NotServed(_)) => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// The error for a request that was dropped while it waited for its shard.
pub(super) fn interrupted() -> Failure {
    OpenFailed::Interrupted.failure()
}

struct Open<S: Spec>(oneshot::Sender<Result<Arc<Actor<S>>, Failure>>);

impl<S: Registered> Request for Open<S> {
    type Spec = S;

    const DELAYS_SHUTDOWN: bool = false;

    fn bytes(&self) -> usize {
        0
    }

    async fn serve(self, _: Target<'_, S>, actor: &Arc<Actor<S>>) {
        drop(self.0.send(Ok(Arc::clone(actor))));
    }

    fn refuse(self, _: Target<'_, S>, failure: Failure) {
        drop(self.0.send(Err(failure)));
    }
}

/// Serves, forwards or refuses the request. If the request has to wait for its shard, returns it to the caller.
async fn carry_out<R: Request>(
    to: Target<'_, R::Spec>,
    request: R,
    way: Dispatch<R::Spec>,
    decision: Decision,
) -> Option<R> {
    match way {
        Dispatch::Here(admission) if decision == Decision::Serve => {
            request.serve(to, &admission.actor).await;
        }
        Dispatch::Leader(tunnel, owner) if decision == Decision::Forward => {
            let cluster = to.client.shared.shards.cluster();
            let unanswered = (
                Unanswered {
                    router: Arc::clone(&to.client.router),
                    shard: to.key(),
                },
                cluster.forwarded.token(),
            );
            Box::pin(request.forward(to, Leader::new(tunnel, owner, unanswered))).await;
        }
        Dispatch::Unavailable(failure) if decision == Decision::Refuse => {
            request.refuse(to, failure)
        }
        Dispatch::Here(_) | Dispatch::Leader(..) | Dispatch::Pending | Dispatch::Unavailable(_) => {
            return Some(request);
        }
    }
    None
}

async fn hold<R: Request>(to: Target<'_, R::Spec>, mut request: R) {
    let router = Arc::clone(&to.client.router);
    let key = to.key();
    let bytes = (request.bytes() + HELD_REQUEST_BYTES).min(HELD_BYTES_MAX);
    let room = Arc::clone(&router.room)
        .acquire_many_owned(bytes as u32)
        .await;
    let client = Arc::clone(to.client);
    let handle = Arc::clone(to.handle);
    let shard = to.shard;
    // Track the waiting request like a forwarded one, so that shutdown waits for it.
    let unanswered = R::DELAYS_SHUTDOWN.then(|| client.shared.shards.cluster().forwarded.token());
    let held = Box::pin(async move {
        let _counted = (room, unanswered);
        let router = &client.router;
        let to = Target {
            client: &client,
            handle: &handle,
            shard,
        };
        loop {
            let mut way = Box::pin(wait_for_way::<R>(to, request.may_forward())).await;
            if let Some(failure) = router.revoked.get() {
                way = Dispatch::Unavailable(failure.clone());
            }
            let location = way.location();
            let decision = router.update(key, |route| route.decide(location));
            match Box::pin(carry_out(to, request, way, decision)).await {
                Some(held) => request = held,
                None => return,
            }
            router.wait_for_answers(key).await;
        }
    });
    if router.update(key, |route| route.hold(held)) {
        tokio::spawn(async move {
            while let Some(held) = router.update(key, Route::next_held) {
                held.await;
            }
        });
    }
}

/// How to reach a shard, if that is possible without waiting.
fn find_way<R: Request>(to: Target<'_, R::Spec>, may_forward: bool) -> Dispatch<R::Spec> {
    let registry = R::Spec::registry(&to.client.shared);
    if let Some(admission) = registry.try_admit(to.handle, to.shard) {
        return match R::is_ready(&admission.actor) {
            true => Dispatch::Here(admission),
            false => Dispatch::Pending,
        };
    }
    if may_forward
        && let Err(NotServed::Elsewhere(leader, owner)) = registry.role(&to.handle.spec(), to.shard)
        && registry.cluster().reaches(leader)
        && let Some(tunnel) = to.client.router.tunnels.get(leader)
    {
        return Dispatch::Leader(tunnel, owner);
    }
    Dispatch::Pending
}

/// Opens the shard, or a tunnel to its leader. It gives up when the shard has had no leader for `failover_hold_ms`.
async fn wait_for_way<R: Request>(to: Target<'_, R::Spec>, may_forward: bool) -> Dispatch<R::Spec> {
    let router = &to.client.router;
    let tunnels = &router.tunnels;
    let cluster = to.client.shared.shards.cluster();
    let mut is_refreshed = !router.is_relay;
    loop {
        let (leader, owner) = match R::admit(to).await {
            Ok(admission) => return Dispatch::Here(admission),
            Err(OpenFailed::NotServed(NotServed::Elsewhere(leader, owner))) if may_forward => {
                (leader, owner)
            }
            Err(error) => return Dispatch::Unavailable(error.failure()),
        };
        // Refresh the catalogue first. Two brokers with different catalogues would otherwise pass the request back and
        // forth.
        if !is_refreshed && tunnels.get(leader).is_none() {
            is_refreshed = cluster.refresh().await;
            if is_refreshed {
                continue;
            }
            return Dispatch::Unavailable(Failure::not_leader(owner));
        }
        let opened = match cluster.reaches(leader) {
            true => tunnels.open(leader).await,
            false => Err(unreachable()),
        };
        let failure = match opened {
            Ok(tunnel) => return Dispatch::Leader(tunnel, owner),
            Err(failure) => failure,
        };
        if failure.code() != Some(Code::ShardUnavailable)
            || !cluster.may_hold(&to.handle.spec().key(to.shard))
        {
            return Dispatch::Unavailable(failure);
        }
        tokio::time::sleep(RECHECK).await;
    }
}

impl Router {
    pub(crate) fn new(tunnels: Box<dyn Tunnels>, is_relay: bool) -> Self {
        Self {
            routes: Mutex::default(),
            room: Arc::new(Semaphore::new(HELD_BYTES_MAX)),
            answered: Notify::new(),
            revoked: OnceLock::new(),
            tunnels,
            is_relay,
        }
    }

    /// Refuses the requests that wait for their shards, instead of carrying them out.
    pub(crate) fn revoke(&self, failure: Failure) {
        self.revoked.get_or_init(|| failure);
    }

    /// Waits until no request is waiting for its shard.
    pub(crate) async fn settle(&self) {
        let _ = self.room.acquire_many(HELD_BYTES_MAX as u32).await;
    }

    /// Applies `change` to a route. Only routes with requests stay in the map.
    fn update<T>(&self, key: ShardAddress, change: impl FnOnce(&mut Route<HeldRequest>) -> T) -> T {
        match self.routes.lock().entry(key) {
            Entry::Vacant(entry) => {
                let mut route = Route::default();
                let result = change(&mut route);
                if !route.is_idle() {
                    entry.insert(route);
                }
                result
            }
            Entry::Occupied(mut entry) => {
                let result = change(entry.get_mut());
                if entry.get().is_idle() {
                    entry.remove();
                }
                result
            }
        }
    }

    async fn wait_for_answers(&self, key: ShardAddress) {
        loop {
            let answered = self.answered.notified();
            if !self.update(key, |route| route.has_unanswered()) {
                return;
            }
            answered.await;
        }
    }
}

/// Counts a forwarded request until it is dropped.
struct Unanswered {
    router: Arc<Router>,
    shard: ShardAddress,
}

impl Drop for Unanswered {
    fn drop(&mut self) {
        let was_last = self.router.update(self.shard, |route| {
            route.answered();
            !route.has_unanswered()
        });
        if was_last {
            self.router.answered.notify_waiters();
        }
    }
}
