//! Sends the calls of the `requests` and `raw` extensions, many at once on one stream.
//!
//! The futures of rarely taken branches are boxed. Otherwise each call's future would be many times larger, which is
//! costly because that future is moved several times.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use felix_wire::error::Code;
use felix_wire::extension::requests::{Ask, Asks, Call, List, Reply, Settled, WriteNumber};
use felix_wire::publish::Names;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::retry::{self, Attempt, CallOptions, Repeat, Request, timed_out};
use super::routes::Lease;
use crate::address::Address;
use crate::client::Inner;
use crate::config::Config;
use crate::error::{CallFailed, Refused};
use crate::in_process::Near;
use crate::line::{CallInFlight, CallOutcome, NearLine, NearSent, NoReply};
use crate::link::Link;
use crate::session::{RequestFailed, is_token_expired, with_token};

impl Inner {
    /// Sends a call and returns its reply. If the call's condition fails, the error carries the current version or
    /// offset.
    pub(crate) fn ask<A: Asks>(
        &self,
        names: &Names,
        request: A,
        how: CallOptions,
    ) -> impl Future<Output = Result<A::Reply, CallFailed>> {
        self.ask_at(None, names, request, how)
    }

    /// Like [`Self::ask`], but tries the broker `at` first, if one is given.
    pub(crate) async fn ask_at<A: Asks>(
        &self,
        at: Option<Address>,
        names: &Names,
        question: A,
        how: CallOptions,
    ) -> Result<A::Reply, CallFailed> {
        let mut request = BinaryCall::new(self, names, question.into());
        request.send::<A>(at, how, Instant::now()).await
    }

    /// Like [`Self::ask_at`], for a call that only the leader of `shard` answers. After a redirect, the leader's
    /// address is cached for later calls.
    pub(crate) async fn ask_leader<A: Asks>(
        &self,
        at: Option<Address>,
        names: &Names,
        shard: u32,
        question: A,
        how: CallOptions,
    ) -> Result<A::Reply, CallFailed> {
        let mut request = LeaderCall {
            call: BinaryCall::new(self, names, question.into()),
            shard: (names.clone(), shard),
        };
        reply_to::<A>(retry::send(&self.brokers.config, &mut request, at, how).await?)
    }

    /// Queues a call behind the earlier ones, without waiting for its answer. It is never retried or redirected.
    pub(crate) async fn dispatch<A: Asks>(
        &self,
        at: Option<Address>,
        names: &Names,
        question: A,
        how: CallOptions,
    ) -> Result<Dispatched<A>, CallFailed> {
        let request = BinaryCall::new(self, names, question.into());
        let deadline = Instant::now() + how.patience + self.brokers.config.request_timeout;
        let sent = if let Some(near) = request.near(at.as_ref()) {
            CallChannel::Near(request.send_near(near, deadline).await?)
        } else {
            let link = self.brokers.reach(at, how.slot, deadline).await?;
            let sent = send_on(&link, &self.brokers.config, &request.call, deadline)?;
            sent.accepted().await.map_err(unsent)?;
            CallChannel::Stream(sent)
        };
        Ok(Dispatched {
            sent,
            question: PhantomData,
        })
    }
}

#[derive(Clone)]
pub(super) struct BinaryCall<'a> {
    inner: &'a Inner,
    pub(super) call: Call,
}

/// A call that has its place on a connection's call stream.
struct Placed {
    sent: CallInFlight,
    lease: Option<Lease>,
    /// Keeps the connection open.
    _link: Arc<Link>,
}

impl Placed {
    /// Turns the call's answer into the outcome of an attempt, and frees the route.
    fn conclude(
        self,
        answer: CallOutcome,
        config: &Config,
        how: CallOptions,
    ) -> Result<Attempt<Reply>, CallFailed> {
        let outcome = outcome_of(answer, how.repeat, !config.token.is_fixed());
        if let (Some(lease), Err(failed)) = (self.lease, &outcome) {
            lease.report(failed.code(), failed.retry());
        }
        outcome
    }
}

impl Request for BinaryCall<'_> {
    type Answer = Reply;

    async fn attempt(
        &self,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> Result<Attempt<Reply>, CallFailed> {
        self.attempt_and(at, how, deadline, || {}).await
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
                | Ask::GroupPauseGet(_)
                | Ask::JobList(_)
                | Ask::JobCount(_)
                | Ask::GroupSeekPlan(_)
                | Ask::JobGet(_)
                | Ask::QueueGet(_)
                | Ask::QueueList(_)
                | Ask::ScheduleGet(_)
                | Ask::MemberList(_)
                | Ask::ScheduleList(_)
                | Ask::ScheduleOwnerList(_)
                | Ask::RecurringList(_)
                | Ask::TransactionList(_)
                | Ask::TransactionDescribe(_)
                | Ask::ShardProducers(_)
                | Ask::HistoryDescribe(_)
                | Ask::HistoryCheck(_)
                | Ask::HistoryFaults(_)
                | Ask::HistoryDiagnose(_)
                | Ask::CatalogueGet(_)
                | Ask::CatalogueList(_)
        )
    }

    fn shorten_wait(&mut self, wait_ms: u32) {
        if let Ask::GroupPoll(poll) = &mut self.call.ask {
            poll.wait_ms = poll.wait_ms.min(wait_ms);
        } else if let Ask::GroupWait(wait) = &mut self.call.ask {
            wait.wait_ms = wait.wait_ms.min(wait_ms);
        } else if let Ask::QueueGet(get) = &mut self.call.ask {
            get.wait_ms = get.wait_ms.min(wait_ms);
        } else if let Ask::RawFetch(fetch) = &mut self.call.ask {
            fetch.max_wait_ms = fetch.max_wait_ms.min(wait_ms);
        } else if let Ask::KafkaFetch(fetch) = &mut self.call.ask {
            fetch.max_wait_ms = fetch.max_wait_ms.min(wait_ms);
        }
    }

    fn note_unknown_outcome(&mut self) {
        if let Some(number) = self.number() {
            number.repeats = number.repeats.saturating_add(1);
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
        how: CallOptions,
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
    pub(super) fn new(inner: &'a Inner, names: &Names, request: Ask) -> Self {
        let names = names.clone();
        let call = Call {
            names,
            ask: request,
        };
        Self { inner, call }
    }

    /// Sends the call, which must be of type `A`, and retries it. Its time limit counts from `started`.
    pub(super) async fn send<A: Asks>(
        &mut self,
        at: Option<Address>,
        how: CallOptions,
        started: Instant,
    ) -> Result<A::Reply, CallFailed> {
        let inner = self.inner;
        let config = &inner.brokers.config;
        let deadline = started + how.patience + config.request_timeout;
        // Most calls leave at once and succeed. They skip the larger futures and results of retries.
        let Some(mut placed) = self.place_now(at.as_ref(), how, deadline) else {
            return reply_to::<A>(Box::pin(retry::send(config, self, at, how)).await?);
        };
        let retrying = match (&mut placed.sent).await {
            Ok(reply) => return reply_to::<A>(reply),
            Err(no_reply) => {
                let first = placed.conclude(Err(no_reply), config, how);
                Box::pin(retry::repeat(config, self, first, how, started))
            }
        };
        reply_to::<A>(retrying.await?)
    }

    /// Makes one attempt. Calls `on_placed` once no later call can overtake it.
    pub(super) async fn attempt_and(
        &self,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
        on_placed: impl FnOnce() + Send,
    ) -> Result<Attempt<Reply>, CallFailed> {
        let brokers = &self.inner.brokers;
        if let Some(near) = self.near(at.as_ref()) {
            let sent = self.send_near(near, deadline).await?;
            on_placed();
            let answer = sent.answer().await;
            return outcome_of(answer, how.repeat, !brokers.config.token.is_fixed());
        }
        let mut placed = match self.place_now(at.as_ref(), how, deadline) {
            Some(placed) => placed,
            None => Box::pin(self.place(at, how, deadline)).await?,
        };
        on_placed();
        let answer = (&mut placed.sent).await;
        placed.conclude(answer, &brokers.config, how)
    }

    pub(super) fn number(&mut self) -> Option<&mut WriteNumber> {
        self.call.ask.number_mut()?.as_mut()
    }

    pub(super) fn set_number(&mut self, number: Option<WriteNumber>) {
        if let Some(field) = self.call.ask.number_mut() {
            *field = number;
        }
    }

    /// The broker in this process, if the call goes there.
    fn near(&self, at: Option<&Address>) -> Option<&'a dyn Near> {
        let near = self.inner.brokers.config.near.as_deref();
        near.filter(|_| at.is_none())
    }

    async fn send_near(&self, near: &dyn Near, deadline: Instant) -> Result<NearSent, CallFailed> {
        let sending = async { self.near_line(near).await?.send(&self.call, deadline).await };
        match Box::pin(timeout_at(deadline, sending)).await {
            Ok(sent) => sent.map_err(unsent),
            Err(_) => Err(not_sent("the broker did not accept the call in time")),
        }
    }

    /// Returns the channel to the broker in this process, opening it if needed.
    async fn near_line(&self, near: &dyn Near) -> Result<Arc<NearLine>, RequestFailed> {
        let mut line = self.inner.near.lock().await;
        if let Some(line) = line.as_ref().filter(|line| !line.is_lost()) {
            return Ok(Arc::clone(line));
        }
        let config = &self.inner.brokers.config;
        let opening = with_token(&config.token, |key| async {
            match near.open(config.tenant.as_str(), &key.token).await {
                Ok(calls) => Ok(NearLine::new(calls, key)),
                Err(failure) => Err(RequestFailed::AuthRefused(failure)),
            }
        });
        Ok(Arc::clone(line.insert(opening.await?)))
    }

    /// The cache key that selects the broker, if the call goes straight to its shard's leader.
    fn routed_key(&self, at: Option<&Address>) -> Option<&Bytes> {
        cache_key(&self.call.ask).filter(|_| at.is_none() && self.inner.brokers.is_direct())
    }

    /// Puts the call on its connection, if that needs no waiting.
    fn place_now(
        &self,
        at: Option<&Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> Option<Placed> {
        let Inner {
            brokers, routes, ..
        } = self.inner;
        if self.near(at).is_some() {
            return None;
        }
        let lease = match self.routed_key(at) {
            Some(key) => Some(routes.to_cache_now(&self.call.names, how.slot, key)?),
            None => None,
        };
        let link = match lease.as_ref().and_then(Lease::leader) {
            Some(leader) => Arc::clone(leader),
            None => brokers.open_link(at, how.slot)?,
        };
        place_on(link, lease, &brokers.config, &self.call, deadline).ok()
    }

    /// Waits for the call's route and connection, and puts it there.
    async fn place(
        &self,
        at: Option<Address>,
        how: CallOptions,
        deadline: Instant,
    ) -> Result<Placed, CallFailed> {
        let brokers = Arc::clone(&self.inner.brokers);
        let Some(key) = self.routed_key(at.as_ref()).cloned() else {
            let link = brokers.reach(at, how.slot, deadline).await?;
            return place_on(link, None, &brokers.config, &self.call, deadline);
        };
        let routes = Arc::clone(&self.inner.routes);
        let call = self.call.clone();
        let placing = async move {
            let lease = timeout_at(deadline, routes.to_cache(&call.names, how.slot, &key)).await;
            let lease =
                lease.map_err(|_| not_sent("timed out waiting for earlier calls to the shard"))?;
            let link = match lease.leader() {
                Some(leader) => Arc::clone(leader),
                None => brokers.reach(None, how.slot, deadline).await?,
            };
            place_on(link, Some(lease), &brokers.config, &call, deadline)
        };
        let (mut sender, placed) = oneshot::channel();
        let held = async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                placed = placing => drop(sender.send(placed)),
            }
        };
        self.inner.routes.hold(&self.call.names, how.slot, held);
        let placed = placed.await;
        placed.unwrap_or_else(|_| Err(not_sent("the runtime is shutting down")))
    }
}

fn place_on(
    link: Arc<Link>,
    lease: Option<Lease>,
    config: &Config,
    call: &Call,
    deadline: Instant,
) -> Result<Placed, CallFailed> {
    Ok(Placed {
        sent: send_on(&link, config, call, deadline)?,
        lease,
        _link: link,
    })
}

/// Puts a call behind the earlier ones of a connection.
fn send_on(
    link: &Link,
    config: &Config,
    call: &Call,
    deadline: Instant,
) -> Result<CallInFlight, CallFailed> {
    let extension = call.ask.kind().extension();
    if !link.granted.extensions.contains(extension) {
        let feature = extension.name();
        return Err(CallFailed::Unsupported { feature });
    }
    Ok(link.call(config, call, deadline))
}

/// Returns the cache key, if the call concerns a single shard of a cache.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "other calls are redirected, or concern several shards"
)]
fn cache_key(request: &Ask) -> Option<&Bytes> {
    let key = match request {
        Ask::CacheGet(request) => &request.key,
        Ask::TransactionGet(request) => &request.key,
        Ask::CachePut(request) => &request.key,
        Ask::CacheDelete(request) => &request.key,
        Ask::CounterAdd(request) => &request.key,
        Ask::CounterGet(request) => &request.key,
        Ask::CounterDelete(request) => &request.key,
        _ => return None,
    };
    Some(key.bytes())
}

/// A call in flight. The broker may carry it out even if this is dropped.
#[derive(Debug)]
pub(crate) struct Dispatched<A> {
    sent: CallChannel,
    question: PhantomData<fn() -> A>,
}

#[derive(Debug)]
enum CallChannel {
    Stream(CallInFlight),
    Near(NearSent),
}

impl<A: Asks> Dispatched<A> {
    /// Waits for the answer. If the broker redirects the call, nothing was applied, and the error includes the leader's
    /// address if known.
    pub(crate) async fn answer(self) -> Result<A::Reply, (CallFailed, Option<Address>)> {
        let answer = match self.sent {
            CallChannel::Stream(sent) => sent.await,
            CallChannel::Near(sent) => sent.answer().await,
        };
        match outcome_of(answer, Repeat::Never, false) {
            Ok(Attempt::Answered(reply)) => reply_to::<A>(reply).map_err(|failed| (failed, None)),
            Ok(Attempt::Redirected(leader, refused)) => Err((refused.into(), leader)),
            Err(failed) => Err((failed, None)),
        }
    }
}

/// `is_renewed` means that the token source can supply a new token. In that case, a refusal for an expired token is
/// returned as `NotSent`, so that the call can be retried.
fn outcome_of(
    answer: CallOutcome,
    repeat: Repeat,
    is_renewed: bool,
) -> Result<Attempt<Reply>, CallFailed> {
    let changes = repeat != Repeat::Always;
    let refused = match answer.map_err(|no_reply| *no_reply) {
        Ok(reply) => return Ok(Attempt::Answered(reply)),
        Err(NoReply::Refused(refused)) => refused,
        Err(NoReply::Unsent(failed)) => return Err(unsent(failed)),
        Err(NoReply::Lost(why)) => return Err(CallFailed::Unanswered { why, changes }),
        Err(NoReply::TimedOut) => return Err(timed_out().into_failure(changes)),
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

pub(super) fn reply_to<A: Asks>(reply: Reply) -> Result<A::Reply, CallFailed> {
    A::reply(reply).ok_or_else(|| CallFailed::Protocol {
        what: "the reply's type does not match the call".to_owned(),
    })
}

/// The error for a call that never left this client.
fn unsent(failed: RequestFailed) -> CallFailed {
    match failed {
        RequestFailed::Lost { why, .. } => not_sent(why),
        RequestFailed::NoToken(failed) => not_sent(failed.to_string()),
        RequestFailed::AuthRefused(_)
        | RequestFailed::SameToken(_)
        | RequestFailed::TooLarge(_)
        | RequestFailed::Protocol { .. } => failed.into_failure(false),
    }
}

fn not_sent(why: impl Into<String>) -> CallFailed {
    CallFailed::NotSent { why: why.into() }
}
