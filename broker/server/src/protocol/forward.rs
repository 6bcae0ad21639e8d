//! Forwards a client's publishes and cache calls to the broker that leads their shard.
//!
//! Each client stream gets its own tunnel to each leader, so its requests keep their order. A tunnel speaks the
//! client protocol with the client's token, and the leader checks the permissions again. Nothing is forwarded twice.

use std::collections::HashMap;
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;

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

use super::login::Login;
use crate::logs::cluster::{NotServed, RECHECK};
use crate::logs::handle::Handle;
use crate::logs::open_failed::OpenFailed;
use crate::logs::registry::Registry;
use crate::logs::spec::Spec;

/// Opens tunnels to other brokers. The transport implements it.
pub(crate) trait Dialer: Debug + Send + Sync {
    /// Connects and sends `auth`. The tunnel closes when its last sender is dropped and every request is answered.
    fn dial(
        &self,
        broker: BrokerId,
        auth: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<Tunnel, Failure>> + Send + '_>>;
}

/// An authenticated tunnel.
#[derive(Clone, Debug)]
pub(crate) struct Tunnel {
    pub(crate) requests: mpsc::Sender<Forwarded>,
    pub(crate) closed: tokio_util::sync::CancellationToken,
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
    Here(Arc<T>),
    Leader(Tunnel, Owner),
}

/// The tunnels of one client stream.
#[derive(Debug)]
pub(crate) struct Forwarder {
    dialer: Arc<dyn Dialer>,
    login: Arc<Login>,
    /// Each with the serial of the login when it was opened.
    tunnels: Mutex<HashMap<BrokerId, (u64, Tunnel)>>,
}

/// Opens a shard here, or finds the way to its leader. Without a forwarder, another leader means `not_leader`.
pub(crate) async fn route<S: Spec>(
    forwarder: Option<&Forwarder>,
    registry: &Arc<Registry<S>>,
    handle: &Arc<Handle<S>>,
    shard: ShardIndex,
) -> Result<Destination<S::Shard>, Failure> {
    loop {
        let (forwarder, leader, owner) = match (registry.open(handle, shard).await, forwarder) {
            (Err(OpenFailed::NotServed(NotServed::Elsewhere(leader, owner))), Some(forwarder)) => {
                (forwarder, leader, owner)
            }
            (opened, _) => return Ok(Destination::Here(opened?)),
        };
        let failure = match Box::pin(forwarder.tunnel(leader)).await {
            Ok(tunnel) => return Ok(Destination::Leader(tunnel, owner)),
            Err(failure) => failure,
        };
        let key = handle.spec().key(shard);
        if failure.code() != Some(Code::ShardUnavailable)
            || !registry
                .cluster()
                .is_some_and(|cluster| cluster.may_hold(&key))
        {
            return Err(failure);
        }
        Box::pin(tokio::time::sleep(RECHECK)).await;
    }
}

impl Forwarder {
    pub(crate) fn new(dialer: &Arc<dyn Dialer>, login: &Arc<Login>) -> Arc<Self> {
        Arc::new(Self {
            dialer: Arc::clone(dialer),
            login: Arc::clone(login),
            tunnels: Mutex::default(),
        })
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
        if let Some((_, Tunnel { requests, closed })) = tunnels.remove(&leader) {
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
            .dial(leader, Message::from(auth).encode())
            .await?;
        tunnels.insert(leader, (serial, tunnel.clone()));
        Ok(tunnel)
    }
}

impl Tunnel {
    /// Queues a request behind the earlier ones, waiting for room.
    pub(crate) async fn send(&self, encode: Encode, on_answer: OnAnswer) {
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
