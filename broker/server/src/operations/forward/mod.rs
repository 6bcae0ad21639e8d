//! Sends requests to the broker that leads their shard.
//!
//! Each client stream gets its own tunnel to each leader, so its requests keep their order. A tunnel speaks the
//! client protocol with the client's token, and the leader checks the permissions again. A request that reaches a
//! broker just after its shard has moved is passed on in the same way.

pub(super) mod publish;

use std::pin::Pin;
use std::sync::Arc;

use bytes::BytesMut;
use felix_meta::BrokerId;
use felix_wire::ack::Owner;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{Ask, Call, Reply};
use felix_wire::extension::{Extension, ExtensionReply, Extensions, Refused};
use felix_wire::frame::Incoming;
use felix_wire::publish::{Names, PublishTooLong};
use tokio::sync::mpsc;

/// The tunnels of one client stream.
pub(crate) trait Tunnels: std::fmt::Debug + Send + Sync {
    /// The tunnel to a broker, if one is open with the client's current token.
    fn get(&self, broker: BrokerId) -> Option<Tunnel>;
    /// Like `get`, but opens a tunnel if there is none.
    fn open(&self, broker: BrokerId) -> Opening<'_, Tunnel>;
}

pub(crate) type Opening<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;

/// An authenticated tunnel. It closes when its last sender is dropped and every request is answered.
pub(crate) type Tunnel = mpsc::Sender<Forwarded>;

/// A callback for the leader's answer.
pub(crate) type OnAnswer = Box<dyn FnOnce(Result<Incoming, Failure>) + Send>;

/// Appends a frame with the given request id.
type Encode = Box<dyn FnOnce(u64, &mut BytesMut) -> Result<(), PublishTooLong> + Send>;

/// One request on its way to a leader.
pub(crate) struct Forwarded {
    pub(crate) encode: Encode,
    pub(crate) on_answer: OnAnswer,
}

/// A route to one shard's leader.
pub(crate) struct Leader {
    tunnel: Tunnel,
    pub(super) owner: Owner,
    /// A guard that is dropped once every request sent on this route has been answered.
    unanswered: Arc<dyn Send + Sync>,
}

impl Leader {
    pub(super) fn new(
        tunnel: Tunnel,
        owner: Owner,
        unanswered: impl Send + Sync + 'static,
    ) -> Self {
        Self {
            tunnel,
            owner,
            unanswered: Arc::new(unanswered),
        }
    }

    /// Queues a request behind the earlier ones, waiting for room.
    pub(super) async fn send(
        &self,
        encode: Encode,
        on_answer: impl FnOnce(Result<Incoming, Failure>) + Send + 'static,
    ) {
        let unanswered = Arc::clone(&self.unanswered);
        let on_answer: OnAnswer = Box::new(move |answer| {
            on_answer(answer);
            drop(unanswered);
        });
        if let Err(unsent) = self.tunnel.send(Forwarded { encode, on_answer }).await {
            (unsent.0.on_answer)(Err(unreachable()));
        }
    }

    /// Forwards a call of the `requests` extension for the named stream or cache.
    pub(super) async fn call(
        &self,
        [tenant, namespace, name]: [&str; 3],
        request: Ask,
        done: impl FnOnce(Result<Reply, Refused>) + Send + 'static,
    ) {
        let call = Names::new(tenant, namespace, name).map(|names| Call {
            names,
            ask: request,
        });
        let call = match call {
            Ok(call) => call,
            Err(error) => {
                return done(Err(
                    Failure::new(Code::InvalidRequest, error.to_string()).into()
                ));
            }
        };
        let encode = Box::new(move |id, into: &mut BytesMut| call.encode_into(id, into));
        self.send(encode, |answer| done(reply(answer))).await;
    }
}

/// The extensions that tunnels use.
pub(crate) fn extensions() -> Extensions {
    [
        Extension::Records,
        Extension::Requests,
        Extension::Raw,
        Extension::EarlyAcks,
    ]
    .into_iter()
    .collect()
}

/// Decodes a leader's answer to a call.
pub(super) fn reply(answer: Result<Incoming, Failure>) -> Result<Reply, Refused> {
    match answer.map_err(Refused::from).and_then(extension_answer) {
        Ok(ExtensionReply::Reply(reply)) => Ok(reply),
        Ok(_) => Err(unreadable().into()),
        Err(refused) => Err(refused),
    }
}

/// Decodes a leader's answer to an extension frame.
fn extension_answer(frame: Incoming) -> Result<ExtensionReply, Refused> {
    let Incoming::Extension(frame) = frame else {
        return Err(unreadable().into());
    };
    match frame.answer(Extension::ALL.into_iter().collect()) {
        Ok(ExtensionReply::Refused(refused)) if refused.owner.is_some() => {
            Err(unreachable().into())
        }
        Ok(ExtensionReply::Refused(refused)) => Err(refused),
        Ok(answer) => Ok(answer),
        Err(_) => Err(unreadable().into()),
    }
}

/// The error for a request that never reached a leader, and so was not applied.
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
