//! Forwards a client's publishes and cache calls to the broker that leads their shard.
//!
//! Each client stream gets its own tunnel to each leader, so its requests keep their order. A tunnel speaks the
//! client protocol with the client's token, and the leader checks the permissions again. A request that reaches a
//! broker just after its shard has moved is passed on in the same way.

use std::collections::HashMap;
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use felix_meta::BrokerId;
use felix_model::ShardIndex;
use felix_wire::ack::Owner;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Call, Reply};
use felix_wire::extension::{Answer, Extension, Extensions, Refused};
use felix_wire::flags::Flags;
use felix_wire::frame::Incoming;
use felix_wire::message::Message;
use felix_wire::negotiate::{Features, Offer};
use tokio::sync::{Mutex, mpsc};
use tokio_util::task::TaskTracker;

use super::login::Login;
use crate::logs::cluster::{NotServed, RECHECK};
use crate::logs::handle::{Admission, Handle};
use crate::logs::open_failed::OpenFailed;
use crate::logs::registry::Registry;
use crate::logs::spec::Spec;

/// In place of a revision, until a client stream forwards its first request.
const NEVER: u64 = u64::MAX;

/// Opens tunnels to other brokers. The transport implements it.
pub(crate) trait Dialer: Debug + Send + Sync {
    /// Connects and sends `auth`. The tunnel closes when its last sender is dropped and every request is answered.
    fn dial(
        &self,
        broker: BrokerId,
        auth: Bytes,
        unanswered: TaskTracker,
    ) -> Pin<Box<dyn Future<Output = Result<Tunnel, Failure>> + Send + '_>>;
}

/// An authenticated tunnel.
#[derive(Clone, Debug)]
pub(crate) struct Tunnel {
    pub(crate) requests: mpsc::Sender<Forwarded>,
    pub(crate) closed: tokio_util::sync::CancellationToken,
    /// Count the unanswered requests of the client stream and of the whole broker.
    pub(crate) unanswered: [TaskTracker; 2],
}

/// Gets the leader's answer.
pub(crate) type OnAnswer = Box<dyn FnOnce(Result<Incoming, Failure>) + Send>;

/// One request on its way to a leader.
pub(crate) struct Forwarded {
    /// Appends the frame with the given request id.
    pub(crate) encode: Encode,
    pub(crate) on_answer: OnAnswer,
}

type Encode =
    Box<dyn FnOnce(u64, &mut BytesMut) -> Result<(), felix_wire::publish::PublishTooLong> + Send>;

/// Where a request is carried out.
pub(crate) enum Destination<T> {
    Here(Admission<T>),
    Leader(Tunnel, Owner),
}

/// The tunnels of one client stream.
#[derive(Debug)]
pub(crate) struct Forwarder {
    dialer: Arc<dyn Dialer>,
    login: Arc<Login>,
    /// Each with the serial of the login when it was opened.
    tunnels: Mutex<HashMap<BrokerId, (u64, Tunnel)>>,
    unanswered: TaskTracker,
    /// The unanswered requests were routed by this revision of the catalogue, or a later one.
    routed_by: AtomicU64,
    /// Whether the requests come from another broker.
    is_relay: bool,
}

/// Opens a shard here, or finds the way to its leader. Without a forwarder, another leader means `not_leader`.
pub(crate) async fn route<S: Spec>(
    forwarder: Option<&Forwarder>,
    registry: &Arc<Registry<S>>,
    handle: &Arc<Handle<S>>,
    shard: ShardIndex,
) -> Result<Destination<S::Shard>, Failure> {
    let Some((forwarder, cluster)) = forwarder.zip(registry.cluster()) else {
        return Ok(Destination::Here(registry.admit(handle, shard).await?));
    };
    let revision = || cluster.catalogue.current().revision().0;
    let mut is_refreshed = !forwarder.is_relay;
    loop {
        // Most streams forward nothing, and do not pay for reading the catalogue.
        let has_forwarded = forwarder.routed_by.load(Ordering::Relaxed) != NEVER;
        let before = if has_forwarded { revision() } else { 0 };
        let admitted = registry.admit(handle, shard).await;
        if !forwarder.unanswered.is_empty()
            && forwarder.routed_by.load(Ordering::Relaxed) != revision()
        {
            // The leader may have changed, and this request must not overtake those sent to the previous one.
            drop(admitted);
            Box::pin(forwarder.unanswered.wait()).await;
            continue;
        }
        let Err(OpenFailed::NotServed(NotServed::Elsewhere(leader, owner))) = admitted else {
            return Ok(Destination::Here(admitted?));
        };
        // Two brokers with different catalogues would otherwise pass the request back and forth.
        if !is_refreshed && !Box::pin(forwarder.has_tunnel(leader)).await {
            is_refreshed = Box::pin(cluster.refresh()).await;
            if is_refreshed {
                continue;
            }
            return Err(Failure::not_leader(owner));
        }
        let failure = match Box::pin(forwarder.tunnel(leader)).await {
            Ok(tunnel) => {
                forwarder.routed_by.store(before, Ordering::Relaxed);
                return Ok(Destination::Leader(tunnel, owner));
            }
            Err(failure) => failure,
        };
        if failure.code() != Some(Code::ShardUnavailable)
            || !cluster.may_hold(&handle.spec().key(shard))
        {
            return Err(failure);
        }
        Box::pin(tokio::time::sleep(RECHECK)).await;
    }
}

impl Forwarder {
    pub(crate) fn new(dialer: &Arc<dyn Dialer>, login: &Arc<Login>) -> Arc<Self> {
        Arc::new(Self::unshared(dialer, login))
    }

    /// A forwarder for the same client, whose requests arrive through a tunnel.
    pub(crate) fn relay(&self) -> Arc<Self> {
        Arc::new(Self {
            is_relay: true,
            ..Self::unshared(&self.dialer, &self.login)
        })
    }

    fn unshared(dialer: &Arc<dyn Dialer>, login: &Arc<Login>) -> Self {
        Self {
            dialer: Arc::clone(dialer),
            login: Arc::clone(login),
            tunnels: Mutex::default(),
            unanswered: crate::logs::tracker(),
            routed_by: AtomicU64::new(NEVER),
            is_relay: false,
        }
    }

    async fn has_tunnel(&self, leader: BrokerId) -> bool {
        let tunnels = self.tunnels.lock().await;
        tunnels
            .get(&leader)
            .is_some_and(|(_, tunnel)| !tunnel.requests.is_closed())
    }

    async fn tunnel(&self, leader: BrokerId) -> Result<Tunnel, Failure> {
        let mut tunnels = self.tunnels.lock().await;
        let serial = self.login.serial();
        if let Some((opened_at, tunnel)) = tunnels.get(&leader)
            && *opened_at == serial
            && !tunnel.requests.is_closed()
        {
            return Ok(tunnel.clone());
        }
        if let Some((
            _,
            Tunnel {
                requests, closed, ..
            },
        )) = tunnels.remove(&leader)
        {
            // Requests under a renewed token must not overtake those under the old one.
            drop(requests);
            closed.cancelled().await;
        }
        let holder = self.login.holder();
        let offer = Offer {
            flags: Some(Flags::ALL),
            features: Features::ALL,
            reads_second_word: true,
            extensions: extensions(),
        };
        let auth = offer.auth(
            holder.principal.tenant.as_str(),
            holder.token.0.as_deref().unwrap_or_default(),
        );
        let tunnel = self
            .dialer
            .dial(
                leader,
                Message::from(auth).encode(),
                self.unanswered.clone(),
            )
            .await?;
        tunnels.insert(leader, (serial, tunnel.clone()));
        Ok(tunnel)
    }
}

impl Tunnel {
    /// Queues a request behind the earlier ones, waiting for room.
    pub(crate) async fn send(&self, encode: Encode, on_answer: OnAnswer) {
        let tokens = self.unanswered.each_ref().map(TaskTracker::token);
        let on_answer: OnAnswer = Box::new(move |answer| {
            on_answer(answer);
            drop(tokens);
        });
        if let Err(unsent) = self.requests.send(Forwarded { encode, on_answer }).await {
            (unsent.0.on_answer)(Err(unreachable()));
        }
    }

    /// Forwards a call of the `requests` extension.
    pub(crate) async fn call(
        &self,
        call: Call,
        done: impl FnOnce(Result<Reply, Refused>) + Send + 'static,
    ) {
        let on_answer = |frame: Result<Incoming, Failure>| {
            done(
                match frame.map_err(Refused::from).and_then(extension_answer) {
                    Ok(Answer::Reply(reply)) => Ok(reply),
                    Ok(_) => Err(unreadable().into()),
                    Err(refused) => Err(refused),
                },
            )
        };
        self.send(
            Box::new(move |id, into| call.encode_into(id, into)),
            Box::new(on_answer),
        )
        .await;
    }
}

fn extensions() -> Extensions {
    [Extension::Records, Extension::Requests]
        .into_iter()
        .collect()
}

/// Decodes a leader's answer to an extension frame.
pub(super) fn extension_answer(frame: Incoming) -> Result<Answer, Refused> {
    let Incoming::Extension(frame) = frame else {
        return Err(unreadable().into());
    };
    match frame.answer(extensions()) {
        Ok(Answer::Refused(refused)) if refused.owner.is_some() => Err(unreachable().into()),
        Ok(Answer::Refused(refused)) => Err(refused),
        Ok(answer) => Ok(answer),
        Err(_) => Err(unreadable().into()),
    }
}

/// The request did not reach a leader, so nothing was applied.
pub(crate) fn unreachable() -> Failure {
    Failure::new(
        Code::ShardUnavailable,
        "the shard's leader cannot be reached; try again",
    )
    .with_reason("owner_unavailable")
}

pub(super) fn unreadable() -> Failure {
    Failure::new(
        Code::Internal,
        "the answer of the shard's leader cannot be read",
    )
}
