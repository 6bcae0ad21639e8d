//! Sends the calls of the `requests` and `raw` extensions, many at once on one stream.
//!
//! The futures of rarely taken branches are boxed. Otherwise each call's future would be many times larger, which is
//! costly because that future is moved several times.

use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use felix_wire::error::Code;
use felix_wire::extension::requests::{Ask, Asks, Call, List, Reply, Settled};
use felix_wire::extension::{self as wire, Extension};
use felix_wire::publish::Names;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::published;
use super::retry::{self, Attempt, How, Repeat, Request, timed_out};
use super::routes::Lease;
use crate::address::Address;
use crate::client::Inner;
use crate::error::{CallFailed, Refused};
use crate::in_process::Near;
use crate::line::{Line, Sent};
use crate::link::Link;
use crate::session::{CALLS, RequestFailed, is_token_expired, open, with_token};
use crate::token::TokenUsed;

impl Inner {
    /// Sends a call and returns its reply. If the call's condition fails, the error carries the current version or
    /// offset.
    pub(crate) fn ask<A: Asks>(
        &self,
        names: &Names,
        ask: A,
        how: How,
    ) -> impl Future<Output = Result<A::Reply, CallFailed>> {
        self.ask_at(None, names, ask, how)
    }

    /// Like [`Self::ask`], but tries the broker `at` first, if one is given.
    pub(crate) async fn ask_at<A: Asks>(
        &self,
        at: Option<Address>,
        names: &Names,
        ask: A,
        how: How,
    ) -> Result<A::Reply, CallFailed> {
        let mut request = BinaryCall::new(self, names, ask.into());
        reply_to::<A>(retry::send(&self.brokers.config, &mut request, at, how).await?)
    }

    /// Like [`Self::ask_at`], for a call that only the leader of `shard` answers. After a redirect, the leader's
    /// address is cached for later calls.
    pub(crate) async fn ask_leader<A: Asks>(
        &self,
        at: Option<Address>,
        names: &Names,
        shard: u32,
        ask: A,
        how: How,
    ) -> Result<A::Reply, CallFailed> {
        let mut request = LeaderCall {
            call: BinaryCall::new(self, names, ask.into()),
            shard: (names.clone(), shard),
        };
        reply_to::<A>(retry::send(&self.brokers.config, &mut request, at, how).await?)
    }

    /// Queues a call behind the earlier ones, without waiting for its answer. It is never retried or redirected.
    pub(crate) async fn dispatch<A: Asks>(
        &self,
        at: Option<Address>,
        names: &Names,
        ask: A,
        how: How,
    ) -> Result<Dispatched<A>, CallFailed> {
        let request = BinaryCall::new(self, names, ask.into());
        let deadline = Instant::now() + how.patience + self.brokers.config.request_timeout;
        let via = request.reach(at, how.slot, deadline).await?;
        let extension = request.call.ask.kind().extension();
        if !via.carries(extension) {
            let feature = extension.name();
            return Err(CallFailed::Unsupported { feature });
        }
        Ok(Dispatched {
            sent: request.send(&via, deadline).await?,
            ask: PhantomData,
        })
    }
}

struct BinaryCall<'a> {
    inner: &'a Inner,
    call: Call,
}

impl Request for BinaryCall<'_> {
    type Answer = Reply;

    async fn attempt(
        &self,
        at: Option<Address>,
        how: How,
        deadline: Instant,
    ) -> Result<Attempt<Reply>, CallFailed> {
        let Inner {
            brokers, routes, ..
        } = self.inner;
        let lease =
            match cache_key(&self.call.ask).filter(|_| at.is_none() && brokers.is_direct()) {
                Some(key) => {
                    let lease = routes.to_cache(&self.call.names, how.slot, key);
                    let lease = within(deadline, Box::pin(lease)).await;
                    Some(lease.map_err(|_| {
                        not_sent("timed out waiting for earlier calls to the shard")
                    })?)
                }
                None => None,
            };
        let via = match lease.as_ref().and_then(Lease::leader) {
            Some(leader) => Via::Link(Arc::clone(leader)),
            None => self.reach(at, how.slot, deadline).await?,
        };
        if !via.carries(self.call.ask.kind().extension()) {
            let reply = published::ask(brokers, &self.call, how).await;
            return reply.map(Attempt::Answered);
        }
        let outcome = match self.send(&via, deadline).await {
            Ok(sent) => {
                let is_renewed = !brokers.config.token.is_fixed();
                receive(sent, how.repeat, is_renewed).await
            }
            Err(failed) => Err(failed),
        };
        if let (Some(lease), Err(failed)) = (lease, &outcome) {
            lease.report(failed.code(), failed.retry());
        }
        outcome
    }

    fn is_read(&self) -> bool {
        matches!(
            self.call.ask,
            Ask::CacheGet(_)
                | Ask::TransactionGet(_)
                | Ask::CacheGetMany(_)
                | Ask::CacheList(_)
                | Ask::CounterGet(_)
                | Ask::CounterList(_)
                | Ask::StateGet(_)
                | Ask::StateList(_)
                | Ask::GroupDeadLetters(_)
                | Ask::GroupDescribe(_)
                | Ask::GroupList(_)
                | Ask::GroupPolicyGet(_)
                | Ask::GroupSettingsGet(_)
                | Ask::MemberList(_)
                | Ask::ScheduleList(_)
                | Ask::RecurringList(_)
                | Ask::TransactionList(_)
                | Ask::TransactionDescribe(_)
                | Ask::ShardProducers(_)
                | Ask::HistoryDescribe(_)
                | Ask::HistoryVerify(_)
                | Ask::HistoryCheck(_)
        )
    }

    fn shorten_wait(&mut self, wait_ms: u32) {
        if let Ask::GroupPoll(poll) = &mut self.call.ask {
            poll.wait_ms = poll.wait_ms.min(wait_ms);
        } else if let Ask::GroupWait(wait) = &mut self.call.ask {
            wait.wait_ms = wait.wait_ms.min(wait_ms);
        } else if let Ask::RawFetch(fetch) = &mut self.call.ask {
            fetch.max_wait_ms = fetch.max_wait_ms.min(wait_ms);
        } else if let Ask::KafkaFetch(fetch) = &mut self.call.ask {
            fetch.max_wait_ms = fetch.max_wait_ms.min(wait_ms);
        }
    }

    /// Adjusts the reply to a dead-letter request that was retried after a lost answer. If the broker reports a record
    /// as already finished, the earlier attempt is assumed to have dead-lettered it.
    fn after_lost_answer(reply: Reply) -> Reply {
        let Reply::GroupSetAside(settled) = reply else {
            return reply;
        };
        let finished = Code::InvalidRequest.number();
        let stale = settled.unsettled.iter();
        let stale = stale.filter(|unsettled| unsettled.code != finished);
        match List::build(stale) {
            Ok(unsettled) => Reply::GroupSetAside(Settled { unsettled }),
            // Cannot happen: a subset of a received list is never too long.
            Err(_) => Reply::GroupSetAside(settled),
        }
    }
}

/// A call that only the shard's leader answers. Other brokers redirect the client instead of forwarding the call.
struct LeaderCall<'a> {
    call: BinaryCall<'a>,
    shard: (Names, u32),
}

impl Request for LeaderCall<'_> {
    type Answer = Reply;

    async fn attempt(
        &self,
        at: Option<Address>,
        how: How,
        deadline: Instant,
    ) -> Result<Attempt<Reply>, CallFailed> {
        let redirects = &self.call.inner.redirects;
        let at = at.or_else(|| redirects.lock().get(&self.shard).cloned());
        let outcome = self.call.attempt(at, how, deadline).await;
        match &outcome {
            Ok(Attempt::Answered(_)) => {}
            Ok(Attempt::Redirected(Some(leader), _)) => {
                redirects.lock().insert(self.shard.clone(), leader.clone());
            }
            Ok(Attempt::Redirected(None, _)) | Err(_) => drop(redirects.lock().remove(&self.shard)),
        }
        outcome
    }

    fn is_read(&self) -> bool {
        self.call.is_read()
    }

    fn shorten_wait(&mut self, wait_ms: u32) {
        self.call.shorten_wait(wait_ms);
    }
}

impl<'a> BinaryCall<'a> {
    fn new(inner: &'a Inner, names: &Names, ask: Ask) -> Self {
        let names = names.clone();
        let call = Call { names, ask };
        Self { inner, call }
    }

    async fn reach(
        &self,
        at: Option<Address>,
        slot: usize,
        deadline: Instant,
    ) -> Result<Via, CallFailed> {
        let brokers = &self.inner.brokers;
        match (&at, &brokers.config.near) {
            (None, Some(near)) => Ok(Via::Near(Arc::clone(near))),
            _ => brokers.reach(at, slot, deadline).await.map(Via::Link),
        }
    }

    /// Queues the call once the call stream is open and has capacity for it.
    async fn send(&self, via: &Via, deadline: Instant) -> Result<Sent, CallFailed> {
        let older = (!via.carries(Extension::Incarnations)).then(|| self.for_older_broker());
        let call = older.as_deref().unwrap_or(&self.call);
        let sent = async { self.line(via).await?.send(call, deadline).await };
        match within(deadline, pin!(sent)).await {
            Ok(Ok(sent)) => Ok(sent),
            Ok(Err(RequestFailed::Lost { why, .. })) => Err(not_sent(why)),
            Ok(Err(RequestFailed::NoToken(failed))) => Err(not_sent(failed.to_string())),
            Ok(Err(failed)) => Err(failed.into_failure(false)),
            Err(_) => Err(not_sent("the broker did not accept the call in time")),
        }
    }

    /// Returns a copy of the call without its `incarnation` field. An older broker would refuse a call with that field
    /// as malformed.
    #[cold]
    fn for_older_broker(&self) -> Box<Call> {
        let mut call = Box::new(self.call.clone());
        call.ask.take_incarnation();
        call
    }

    /// Returns the connection's call stream, opening it if needed.
    async fn line(&self, via: &Via) -> Result<Line, RequestFailed> {
        let mut place = match via {
            Via::Near(_) => self.inner.near.lock().await,
            Via::Link(link) => link.line.lock().await,
        };
        if let Some(line) = place.as_ref().filter(|line| !line.is_lost()) {
            return Ok(line.clone());
        }
        let config = &self.inner.brokers.config;
        let opened = with_token(&config.token, |key| via.open(config.tenant.as_str(), key));
        Ok(place.insert(Box::pin(opened).await?).clone())
    }
}

/// Like [`timeout_at`], but makes no timer for a future that is ready at once.
async fn within<F: Future + Unpin>(deadline: Instant, mut future: F) -> Result<F::Output, Elapsed> {
    match poll_fn(|cx| Poll::Ready(pin!(&mut future).poll(cx))).await {
        Poll::Ready(output) => Ok(output),
        Poll::Pending => Box::pin(timeout_at(deadline, future)).await,
    }
}

/// Returns the cache key, if the call concerns a single shard of a cache.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other calls are redirected, or concern several shards"
)]
fn cache_key(ask: &Ask) -> Option<&str> {
    let key = match ask {
        Ask::CacheGet(ask) => &ask.key,
        Ask::TransactionGet(ask) => &ask.key,
        Ask::CachePut(ask) => &ask.key,
        Ask::CacheDelete(ask) => &ask.key,
        Ask::CounterAdd(ask) => &ask.key,
        Ask::CounterGet(ask) => &ask.key,
        Ask::CounterDelete(ask) => &ask.key,
        _ => return None,
    };
    Some(key.as_str())
}

/// The destination of a call: a broker in this process, or a connection.
enum Via {
    Near(Arc<dyn Near>),
    Link(Arc<Link>),
}

impl Via {
    fn carries(&self, extension: Extension) -> bool {
        match self {
            // A broker in this process is the same build, so it has every extension.
            Self::Near(_) => true,
            Self::Link(link) => link.granted.extensions.contains(extension),
        }
    }

    async fn open(&self, tenant: &str, key: TokenUsed) -> Result<Line, RequestFailed> {
        match self {
            Self::Near(near) => match near.open(tenant, &key.token).await {
                Ok(calls) => Ok(Line::near(calls, key)),
                Err(failure) => Err(RequestFailed::AuthRefused(failure)),
            },
            Self::Link(link) => {
                let opened = open(&link.connection, CALLS.auth(tenant, &key.token)).await?;
                Ok(Line::start(opened, key))
            }
        }
    }
}

/// A call in flight. The broker may carry it out even if this is dropped.
#[derive(Debug)]
pub(crate) struct Dispatched<A> {
    sent: Sent,
    ask: PhantomData<fn() -> A>,
}

impl<A: Asks> Dispatched<A> {
    /// Waits for the answer. If the broker redirects the call, nothing was applied, and the error includes the leader's
    /// address if known.
    pub(crate) async fn answer(self) -> Result<A::Reply, (CallFailed, Option<Address>)> {
        match receive(self.sent, Repeat::Never, false).await {
            Ok(Attempt::Answered(reply)) => reply_to::<A>(reply).map_err(|failed| (failed, None)),
            Ok(Attempt::Redirected(leader, refused)) => Err((refused.into(), leader)),
            Err(failed) => Err((failed, None)),
        }
    }
}

/// Waits for the answer to a call. `is_renewed` means that the token source can supply a new token. In that case, a
/// refusal for an expired token is returned as `NotSent`, so that the call can be retried.
async fn receive(
    mut sent: Sent,
    repeat: Repeat,
    is_renewed: bool,
) -> Result<Attempt<Reply>, CallFailed> {
    let answered = sent.answer().await;
    let answered = answered.and_then(|answer| answer.ok_or_else(timed_out));
    let refused: wire::Refused = match answered {
        Ok(Ok(reply)) => return Ok(Attempt::Answered(reply)),
        Ok(Err(refused)) => refused,
        Err(failed) => return Err(failed.into_failure(repeat != Repeat::Always)),
    };
    if is_renewed && is_token_expired(&refused.failure) {
        return Err(not_sent(refused.to_string()));
    }
    if refused.failure.code() != Some(Code::NotLeader) {
        return Err(Refused::from(refused).into());
    }
    let owner = refused.owner.as_ref();
    let leader = owner.and_then(|owner| owner.addr.as_ref()?.parse().ok());
    Ok(Attempt::Redirected(leader, refused.into()))
}

fn reply_to<A: Asks>(reply: Reply) -> Result<A::Reply, CallFailed> {
    A::reply(reply).ok_or_else(|| CallFailed::Protocol {
        what: "the reply's type does not match the call".to_owned(),
    })
}

fn not_sent(why: impl Into<String>) -> CallFailed {
    CallFailed::NotSent { why: why.into() }
}
