//! Admits, routes and answers a run: the calls on single keys of one cache that arrived together.
//!
//! A run looks its cache up once, matches a grant on the whole cache once, and hands out the answers that are ready
//! together. Each call still has its own refusal and its own charge.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;
use felix_engine::cache::{CacheAnswer, CacheOp};
use felix_model::ShardIndex;
use felix_wire::error::Failure;
use felix_wire::extension::requests::{Call, Reply};
use felix_wire::extension::{ExtensionFrame, Kind, Refused};
use felix_wire::frame::Incoming;
use felix_wire::publish::{Names, PublishTooLong};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::calls::{KeyCall, reply};
use super::{bytes_of, charge, cost, counters, renewals, replied, series, shard_of};
use crate::logs::cache::CacheSpec;
use crate::logs::cache::run::CacheRun;
use crate::logs::cache::shard::CacheActor;
use crate::operations::client::Client;
use crate::operations::forward::{self, Leader};
use crate::operations::permissions::cache_checker;
use crate::operations::submit::{Request, Target, submit};

/// Where the calls of a run came from, and where their replies go. The methods must not block.
pub(crate) trait Origin: Clone + Send + Sync + 'static {
    /// A call as it arrived, with whatever is needed to answer it.
    type Caller: Send;

    /// Appends the call as a frame for its shard's leader.
    fn frame(caller: &Self::Caller, id: u64, into: &mut BytesMut) -> Result<(), PublishTooLong>;
    fn answer<'a>(&self, answers: impl Iterator<Item = (Self::Caller, &'a CacheOp, CacheAnswer)>);
    fn reply(&self, caller: Self::Caller, reply: Result<Reply, Refused>);
    /// Passes on the leader's reply.
    fn relay(&self, caller: Self::Caller, reply: ExtensionFrame);
    /// Gives up on a call, whose outcome is unknown.
    fn abandon(&self, caller: Self::Caller);
}

/// The origin of calls that were made in this process. Each has a callback, which is dropped if the call is abandoned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Callbacks;

type Callback = Box<dyn FnOnce(Result<Reply, Refused>) + Send>;

/// A call that was made in this process, and the callback for its reply.
pub(crate) struct LocalCaller {
    call: Call,
    done: Callback,
}

impl Origin for Callbacks {
    type Caller = LocalCaller;

    fn frame(caller: &Self::Caller, id: u64, into: &mut BytesMut) -> Result<(), PublishTooLong> {
        caller.call.encode_into(id, into)
    }

    fn answer<'a>(&self, answers: impl Iterator<Item = (Self::Caller, &'a CacheOp, CacheAnswer)>) {
        answers.for_each(|(caller, op, answer)| self.reply(caller, reply(op, answer)));
    }

    fn reply(&self, caller: Self::Caller, reply: Result<Reply, Refused>) {
        (caller.done)(reply);
    }

    fn relay(&self, caller: Self::Caller, reply: ExtensionFrame) {
        (caller.done)(forward::reply(Ok(Incoming::Extension(reply))));
    }

    fn abandon(&self, _: Self::Caller) {}
}

/// Calls on single keys of one cache, in the order in which they arrived.
pub(crate) struct Run<O: Origin> {
    origin: O,
    ops: Vec<CacheOp>,
    /// The caller of each operation, until it is answered.
    callers: Mutex<Vec<Option<O::Caller>>>,
}

impl Run<Callbacks> {
    pub(crate) fn push_call(
        &mut self,
        names: &Names,
        request: impl KeyCall,
        done: impl FnOnce(Result<Reply, Refused>) + Send + 'static,
    ) {
        let call = Call {
            names: names.clone(),
            ask: request.clone().into(),
        };
        self.push(
            request.into_op(),
            LocalCaller {
                call,
                done: Box::new(done),
            },
        );
    }

    /// Adds a call, and returns a future for its reply.
    pub(super) fn push_awaited<A: KeyCall>(
        &mut self,
        names: &Names,
        request: A,
    ) -> impl Future<Output = Result<A::Reply, Refused>> + use<A> {
        let (sender, reply) = oneshot::channel();
        self.push_call(names, request, |reply| drop(sender.send(reply)));
        replied::<A>(reply)
    }
}

impl<O: Origin> Run<O> {
    pub(crate) fn new(origin: O, capacity: usize) -> Self {
        Self {
            origin,
            ops: Vec::with_capacity(capacity),
            callers: Mutex::new(Vec::with_capacity(capacity)),
        }
    }

    #[inline(always)]
    pub(crate) fn push(&mut self, op: CacheOp, caller: O::Caller) {
        self.ops.push(op);
        self.callers.get_mut().push(Some(caller));
    }

    pub(crate) fn len(&self) -> usize {
        self.ops.len()
    }

    /// Admits the calls and submits them to their shards, without waiting for the answers. The calls of one shard keep
    /// their order.
    pub(crate) async fn submit(mut self, client: &Arc<Client>, names: &Names) {
        let known = client.last_cache(names);
        let id = match &known {
            Some(handle) => Ok(handle.spec().id.clone()),
            None => client.cache_id(names.tenant(), names.namespace(), names.stream()),
        };
        let id = match id {
            Ok(id) => id,
            Err(failure) => return self.refuse_all(&failure),
        };
        series::admit(client, &mut self.ops);
        let mut check = cache_checker(&client.principal, &id);
        self.keep(|op| {
            if let CacheOp::Add { ttl_ms, .. } = op {
                counters::check_ttl(*ttl_ms)?;
            }
            check(op)
        });
        // Look the cache up only for an authorised call, so that an unauthorised client cannot learn whether it exists.
        let found = match known {
            _ if self.ops.is_empty() => return,
            Some(handle) => Ok(handle),
            None => client.cache(&id).await,
        };
        let handle = match &found {
            Ok(handle) => handle,
            Err(failure) => return self.refuse_all(failure),
        };
        if client.used.limits_writes() {
            self.keep(|op| {
                let cost = cost(op).filter(|_| !renewals::may_be_renewal(op));
                cost.map_or(Ok(()), |cost| charge(client, &id, cost))
            });
        }
        let to = |shard| Target {
            client,
            handle,
            shard,
        };
        match handle.spec().shards {
            _ if self.ops.is_empty() => {}
            1 => submit(to(ShardIndex::ZERO), self).await,
            shards => {
                for (shard, run) in self.split(shards) {
                    submit(to(shard), run).await;
                }
            }
        }
    }

    /// Refuses and removes the calls that fail `check`.
    fn keep(&mut self, mut check: impl FnMut(&CacheOp) -> Result<(), Failure>) {
        let callers = self.callers.get_mut();
        let mut is_any_refused = false;
        for (op, caller) in self.ops.iter().zip(callers.iter_mut()) {
            if let Err(failure) = check(op)
                && let Some(caller) = caller.take()
            {
                self.origin.reply(caller, Err(failure.into()));
                is_any_refused = true;
            }
        }
        if is_any_refused {
            let mut is_kept = callers.iter().map(Option::is_some);
            self.ops.retain(|_| is_kept.next() == Some(true));
            callers.retain(Option::is_some);
        }
    }

    fn refuse_all(mut self, failure: &Failure) {
        self.keep(|_| Err(failure.clone()));
    }

    fn split(mut self, shards: u32) -> BTreeMap<ShardIndex, Self> {
        let capacity = self.ops.len() / shards as usize + 1;
        let callers = self.callers.get_mut().drain(..).flatten();
        let mut runs = BTreeMap::new();
        for (op, caller) in self.ops.drain(..).zip(callers) {
            runs.entry(shard_of(&op, shards))
                .or_insert_with(|| Self::new(self.origin.clone(), capacity))
                .push(op, caller);
        }
        runs
    }

    fn take_caller(&self, index: usize) -> Option<O::Caller> {
        self.callers.lock().get_mut(index)?.take()
    }

    fn frame(&self, index: usize, id: u64, into: &mut BytesMut) -> Result<(), PublishTooLong> {
        let callers = self.callers.lock();
        let caller = callers.get(index).and_then(Option::as_ref);
        caller.map_or(Ok(()), |caller| O::frame(caller, id, into))
    }

    /// Passes on the leader's answer. A refusal is decoded, because it may have to be reworded.
    fn relay(&self, index: usize, answer: Result<Incoming, Failure>) {
        let Some(caller) = self.take_caller(index) else {
            return;
        };
        match answer {
            Ok(Incoming::Extension(reply)) if reply.kind != Kind::Refused.number() => {
                self.origin.relay(caller, reply);
            }
            refused => self.origin.reply(caller, forward::reply(refused)),
        }
    }
}

impl<O: Origin> CacheRun for Run<O> {
    fn ops(&self) -> &[CacheOp] {
        &self.ops
    }

    fn answer(&self, answers: &mut dyn Iterator<Item = (usize, CacheAnswer)>) {
        let mut callers = self.callers.lock();
        self.origin.answer(answers.filter_map(|(index, answer)| {
            let caller = callers.get_mut(index)?.take()?;
            Some((caller, self.ops.get(index)?, answer))
        }));
    }

    fn refuse(&self, index: usize, refused: Refused) {
        if let Some(caller) = self.take_caller(index) {
            self.origin.reply(caller, Err(refused));
        }
    }
}

impl<O: Origin> Request for Run<O> {
    type Spec = CacheSpec;

    fn bytes(&self) -> usize {
        let call_bytes = |op| bytes_of(op) + size_of::<O::Caller>();
        self.ops.iter().map(call_bytes).sum()
    }

    fn may_forward(&self) -> bool {
        true
    }

    async fn serve(mut self, to: Target<'_, CacheSpec>, actor: &Arc<CacheActor>) {
        if to.client.used.limits_writes() {
            self.keep(|op| renewals::charge(to, actor, op));
        }
        if to.client.used.limits_counters() {
            self.keep(counters::quota_checker(to, actor));
        }
        if !self.ops.is_empty() {
            actor.ask(Arc::new(self));
        }
    }

    async fn forward(self, _: Target<'_, CacheSpec>, leader: Leader) {
        let run = Arc::new(self);
        for index in 0..run.len() {
            let sent = Arc::clone(&run);
            let answered = Arc::clone(&run);
            let frame = Box::new(move |id, into: &mut BytesMut| sent.frame(index, id, into));
            leader
                .send(frame, move |answer| answered.relay(index, answer))
                .await;
        }
    }

    fn refuse(self, _: Target<'_, CacheSpec>, failure: Failure) {
        self.refuse_all(&failure);
    }
}

impl<O: Origin> Drop for Run<O> {
    fn drop(&mut self) {
        for caller in self.callers.get_mut().iter_mut().filter_map(Option::take) {
            self.origin.abandon(caller);
        }
    }
}
