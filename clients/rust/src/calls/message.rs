//! Sends one JSON request of the published protocol on a new stream, and reads its answer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use felix_wire::error::{Code, Failure};
use felix_wire::message::Message;
use felix_wire::negotiate::Features;
use tokio::time::{Instant, timeout_at};

use super::retry::{self, Attempt, CallOptions, Repeat, Request, timed_out};
use crate::address::Address;
use crate::brokers::Brokers;
use crate::error::{CallFailed, Refused};
use crate::link::Link;
use crate::session::{OptionalFeatures, ask, with_token};

/// A message, and how to send it.
pub(crate) struct MessageCall<'a> {
    brokers: &'a Arc<Brokers>,
    request: Message,
    /// The features that the broker must have.
    needs: Features,
    /// The name to show in the error if the broker lacks those features.
    feature_name: &'static str,
    pub(crate) wants: OptionalFeatures,
    /// The broker to try first, instead of the default (entry) broker.
    pub(crate) at: Option<Address>,
    pub(crate) how: CallOptions,
}

/// An answer, and the connection that it arrived on.
#[derive(Debug)]
pub(crate) struct LinkReply {
    pub(crate) link: Arc<Link>,
    pub(crate) answer: Message,
}

impl<'a> MessageCall<'a> {
    /// Creates a request that is retried after failures. Change `how` to restrict that.
    pub(crate) fn new(brokers: &'a Arc<Brokers>, request: impl Into<Message>) -> Self {
        Self {
            brokers,
            request: request.into(),
            needs: Features::NONE,
            feature_name: "",
            wants: OptionalFeatures::default(),
            at: None,
            how: CallOptions::new(Repeat::Always),
        }
    }

    pub(crate) fn needs(mut self, features: Features, name: &'static str) -> Self {
        self.needs = features;
        self.feature_name = name;
        self
    }

    /// Sends the request. An `error` message from the broker becomes an `Err`, and any other answer is returned.
    pub(crate) async fn send(mut self) -> Result<LinkReply, CallFailed> {
        let brokers = self.brokers;
        let at = self.at.take();
        let how = self.how;
        retry::send(&brokers.config, &mut self, at, how).await
    }

    pub(crate) async fn answer(self) -> Result<Message, CallFailed> {
        Ok(self.send().await?.answer)
    }
}

impl Request for MessageCall<'_> {
    type Answer = LinkReply;

    async fn attempt(
        &self,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> Result<Attempt<LinkReply>, CallFailed> {
        let link = self.brokers.reach(at, how.slot, deadline).await?;
        if !link.granted.features.contains(self.needs) {
            return Err(CallFailed::Unsupported {
                feature: self.feature_name,
            });
        }
        let config = &self.brokers.config;
        let asked = with_token(&config.token, |key| {
            let auth = self.wants.auth(config.tenant.as_str(), &key.token);
            ask(&link.connection, auth, self.request.clone())
        });
        let asked = timeout_at(deadline, asked).await;
        let asked = asked.unwrap_or_else(|_| Err(timed_out()));
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "the caller handles every other answer"
        )]
        match asked.map_err(|failed| failed.into_failure(!self.is_read()))? {
            Message::NotLeader(leader) => {
                let node = leader.node_id;
                let message = format!("node {node} leads the shard and cannot be reached");
                let refused = Failure::new(Code::NotLeader, message).into();
                let address = leader.addr.and_then(|addr| addr.parse().ok());
                Ok(Attempt::Redirected(address, refused))
            }
            Message::Error(failure) => Err(Refused::from(failure).into()),
            Message::Unsupported(_) => Err(CallFailed::Unsupported {
                feature: "this request",
            }),
            answer => Ok(Attempt::Answered(LinkReply { link, answer })),
        }
    }

    fn is_read(&self) -> bool {
        self.how.repeat == Repeat::Always
    }
}

pub(crate) fn next_request_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Unwraps an answer, checking its message type and request id.
macro_rules! answer {
    ($answer:expr, $variant:ident, $id:expr) => {
        match $answer {
            felix_wire::Message::$variant(answer) if answer.request_id == $id => Ok(answer),
            other => Err($crate::calls::unexpected(&other)),
        }
    };
}
pub(crate) use answer;

/// The error for an answer with the wrong type or request id.
pub(crate) fn unexpected(answer: &Message) -> CallFailed {
    CallFailed::Protocol {
        what: format!(
            "unexpected {} in answer to this request",
            answer.type_name()
        ),
    }
}
