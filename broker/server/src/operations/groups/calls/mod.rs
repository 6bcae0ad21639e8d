//! Serves the binary calls on groups and schedules. Each call implements [`GroupCall`], which has both its request to
//! the shard and its reply.

mod claims;
mod jobs;
mod manage;
mod queues;
mod schedules;

use std::fmt::Debug;
use std::sync::Arc;

use felix_engine::groups::{GroupReply, GroupRequest, SeekTo, SettleRefused};
use felix_model::forms::users_headers;
use felix_model::{Offset, Record};
use felix_wire::error::Failure;
use felix_wire::extension::Extensions;
use felix_wire::extension::requests::{Answered, Header, List, Reply};
use felix_wire::message::Start;
use felix_wire::publish::Names;

pub(crate) use self::claims::default_poll;
use super::errors::unsettled;
use super::{admit, cancel};
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::operations::caller::Caller;
use crate::operations::client::Client;

/// A call on the groups or schedules of a stream.
pub(crate) trait GroupCall: Debug + Send + Sync {
    /// Checks the call's fields. Its permission is checked afterwards, on the request that it makes.
    fn prepare(&self, context: &Context<'_>) -> Result<Prepared, Failure>;
}

/// The sender of a call, and the stream that it names.
pub(crate) struct Context<'a> {
    client: &'a Client,
    connection: u64,
    extensions: Extensions,
    spec: &'a StreamSpec,
}

/// A call's request to a shard, and the function that makes its reply.
pub(crate) struct Prepared {
    /// `None` for a cancellation that goes to every shard with schedules.
    shard: Option<u32>,
    request: GroupRequest,
    /// The incarnation of the stream to which the call's offsets belong, if the call names it.
    incarnation: Option<u64>,
    is_forced: bool,
    reply: MakeReply,
}

/// A struct, because the compiler cannot prove that a future is `Send` if its callback captures the bare box.
struct MakeReply(Box<dyn FnOnce(GroupReply) -> Result<Reply, Failure> + Send>);

impl MakeReply {
    fn send(self, answer: Result<GroupReply, Failure>, caller: impl Caller) {
        caller.reply(answer.and_then(self.0));
    }
}

impl Prepared {
    /// Prepares a call of type `A`. The reply of a call that may wait must not keep any of its fields, because they
    /// share the memory of everything that was read with them.
    fn new<A: Answered>(
        shard: impl Into<Option<u32>>,
        request: GroupRequest,
        reply: impl FnOnce(GroupReply) -> Result<A::Reply, Failure> + Send + 'static,
    ) -> Self {
        Self {
            shard: shard.into(),
            request,
            incarnation: None,
            is_forced: false,
            reply: MakeReply(Box::new(|answer| reply(answer).map(A::answer))),
        }
    }

    fn pinned_to(self, incarnation: Option<u64>) -> Self {
        Self {
            incarnation,
            ..self
        }
    }

    async fn submit(self, client: &Arc<Client>, handle: &Arc<StreamHandle>, caller: impl Caller) {
        let reply = self.reply;
        let done = move |answer| reply.send(answer, caller);
        let Some(shard) = self.shard else {
            return Box::pin(cancel::everywhere(client, handle, self.request, done)).await;
        };
        let mut admitted = match admit(client, handle, shard, self.request) {
            Ok(admitted) => admitted,
            Err(failure) => return done(Err(failure)),
        };
        if self
            .incarnation
            .is_some_and(|it| it != handle.spec().incarnation.0)
        {
            return done(stale(&admitted.request));
        }
        admitted.is_forced = self.is_forced;
        admitted.submit(client, handle, done).await;
    }
}

/// Submits, in order, the calls on one stream that were read together from a connection.
pub(crate) async fn submit(
    client: &Arc<Client>,
    connection: u64,
    extensions: Extensions,
    names: &Names,
    calls: Vec<(Box<dyn GroupCall>, impl Caller)>,
) {
    let handle = match client.stream_id(names.tenant(), names.namespace(), names.stream()) {
        Ok(id) => client.shared.stream(&id, &client.principal).await,
        Err(failure) => Err(failure),
    };
    for (call, caller) in calls {
        let prepared = handle.as_ref().map_err(Failure::clone).and_then(|handle| {
            let context = Context {
                client,
                connection,
                extensions,
                spec: &handle.spec(),
            };
            Ok((call.prepare(&context)?, handle))
        });
        match prepared {
            Ok((prepared, handle)) => prepared.submit(client, handle, caller).await,
            Err(failure) => caller.fail(failure),
        }
    }
}

/// The answer to a request whose offsets belong to another incarnation of the stream.
fn stale(request: &GroupRequest) -> Result<GroupReply, Failure> {
    let GroupRequest::Settle(settle) = request else {
        return Err(unsettled(SettleRefused::Stale));
    };
    let results = vec![Err(SettleRefused::Stale); settle.items.len()];
    Ok(GroupReply::Settled(results))
}

pub(crate) fn seek_to(start: Start) -> SeekTo {
    match start {
        Start::Earliest => SeekTo::Earliest,
        Start::Latest => SeekTo::Latest,
        Start::Offset(offset) => SeekTo::Offset(Offset(offset)),
    }
}

/// Converts the client's limit into a page size. A limit of 0 asks for a full page. The shard caps every limit at its
/// page size.
fn page(limit: u32) -> u32 {
    if limit == 0 { u32::MAX } else { limit }
}

/// Returns the record's user headers. The headers arrived in one frame, so they also fit in one reply.
fn headers(record: &Record) -> List<Header> {
    if record.headers.is_empty() && record.internal.is_empty() {
        return List::default();
    }
    let pairs = users_headers(record).map(|(key, value)| Header { key, value });
    List::build(pairs).unwrap_or_default()
}
