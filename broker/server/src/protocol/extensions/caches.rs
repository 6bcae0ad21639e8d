//! Serves the `requests` extension's calls for caches and counters. Calls are submitted in batches and answered in any
//! order.

use std::sync::Arc;

use bytes::Bytes;
use felix_engine::cache::{CacheAnswer, CacheOp, Condition, Found, LIST_MAX, Tell};
use felix_model::{CacheId, Incarnation, Offset};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::Refused;
use felix_wire::extension::requests::{
    Ask, CacheDeleted, CacheGetMany, CacheGot, CacheGotMany, CacheListed, CacheStored,
    Condition as Demanded, CounterListed, CounterListing, CounterValue, Entry, List, Listed, Reply,
    Slot, Text,
};
use felix_wire::extension::transactions::TransactionGot;

use super::calls::{Caller, Turn};
use crate::logs::cache::CacheHandle;
use crate::logs::cache::shard::Request;
use crate::logs::cache::values::Done;
use crate::operations::cache;
use crate::operations::cache::{Of, shard_of};
use crate::operations::client::Client;
use crate::operations::counters;
use crate::operations::permissions::check_cache;

/// The most bytes of values in one page of a list or a multi-key get. This is well below the frame limit.
const PAGE_BYTES: u64 = 8 * 1024 * 1024;

/// The most bytes that a multi-key get reads at once, before it checks whether they fit the page.
const AHEAD_BYTES: u64 = 16 * 1024 * 1024;

/// The kind of a call, which decides the form of its reply.
#[derive(Debug)]
enum Kind {
    Get,
    TransactionGet(Incarnation),
    /// A put. The key is kept for the version mismatch error.
    Put(Text),
    Delete(Text),
    Add,
    Sum,
    List,
    DeleteCounter,
    ListCounters,
}

/// A decoded cache call.
enum Call {
    One(CacheOp, Kind),
    /// Lists one shard, or all shards for `None`.
    List(CacheOp, Kind, Option<u32>),
    GetMany(CacheGetMany),
    TransactionGet(CacheOp),
}

/// Carries out the calls on one cache that were read together.
pub(crate) async fn turn(client: &Arc<Client>, Turn { names, requests }: Turn) {
    let known = client.last_cache(&names);
    let id = match &known {
        Some(handle) => Ok(handle.spec().id.clone()),
        None => client.cache_id(names.tenant(), names.namespace(), names.stream()),
    };
    // Look the cache up only for an authorised call, so that an unauthorised client cannot learn whether it exists.
    let mut found = known.map(Ok);
    let mut batch = Vec::with_capacity(requests.len());
    for (ask, caller) in requests {
        let allowed = id.as_ref().map_err(Failure::clone);
        let (id, call) =
            match allowed.and_then(|id| Ok((id, allow(client, id, decode(client, ask)?)?))) {
                Ok(allowed) => allowed,
                Err(failure) => {
                    caller.fail(failure);
                    continue;
                }
            };
        let handle = match &found {
            Some(found) => found,
            None => found.insert(client.cache(id).await),
        };
        match (handle, call) {
            (Err(failure), _) => caller.fail(failure.clone()),
            (Ok(handle), Call::One(op, kind)) => match cache::charge(client, id, &op) {
                Ok(()) => {
                    let (shard, done) = (shard_of(&op, handle.spec().shards), done(caller, kind));
                    batch.push((shard, Request { op, done }));
                }
                Err(failure) => caller.fail(failure),
            },
            (Ok(handle), Call::List(op, kind, shard)) => {
                match shard.map_or(Ok(Of::All), |shard| handle.index(shard).map(Of::One)) {
                    Ok(of) => {
                        Box::pin(cache::list(client, handle, (of, op), done(caller, kind))).await
                    }
                    Err(failure) => caller.fail(failure),
                }
            }
            (Ok(handle), Call::TransactionGet(op)) => {
                let done = done(caller, Kind::TransactionGet(handle.spec().incarnation));
                Box::pin(cache::ask_here(client, handle, Request { op, done })).await;
            }
            (Ok(handle), Call::GetMany(many)) => {
                let (client, handle) = (Arc::clone(client), Arc::clone(handle));
                tokio::spawn(async move { caller.answer(get_many(&client, &handle, many).await) });
            }
        }
    }
    if let Some(Ok(handle)) = &found {
        cache::ask(client, handle, batch).await;
    }
}

fn allow(client: &Client, id: &CacheId, call: Call) -> Result<Call, Failure> {
    let check = |op: &CacheOp| check_cache(&client.principal, id, op);
    match &call {
        Call::One(op, _) | Call::List(op, ..) | Call::TransactionGet(op) => check(op)?,
        Call::GetMany(many) => {
            for key in many.keys.iter().map(|key| text_bytes(&key)) {
                check(&CacheOp::Get { key })?;
            }
        }
    }
    Ok(call)
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "dispatch sends only this family's calls here"
)]
fn decode(client: &Client, ask: Ask) -> Result<Call, Failure> {
    Ok(match ask {
        Ask::CacheGet(get) => {
            let key = text_bytes(&get.key);
            Call::One(CacheOp::Get { key }, Kind::Get)
        }
        Ask::TransactionGet(get) => {
            let key = text_bytes(&get.key);
            Call::TransactionGet(CacheOp::Get { key })
        }
        Ask::CacheGetMany(many) => Call::GetMany(many),
        Ask::CachePut(put) => {
            let op = CacheOp::Put {
                key: text_bytes(&put.key),
                value: put.value,
                ttl_ms: put.ttl_ms,
                condition: put.condition.map(|condition| match condition {
                    Demanded::Absent => Condition::Absent,
                    Demanded::Version(version) => Condition::Version(Offset(version)),
                }),
            };
            Call::One(op, Kind::Put(put.key))
        }
        Ask::CacheDelete(delete) => {
            let tell = if delete.want_value {
                Tell::Removed
            } else {
                Tell::Done
            };
            let op = CacheOp::Delete {
                key: text_bytes(&delete.key),
                version: delete.version.map(Offset),
                tell,
            };
            Call::One(op, Kind::Delete(delete.key))
        }
        Ask::CacheList(list) => {
            let op = CacheOp::List {
                prefix: text_bytes(&list.prefix),
                after: list.after.as_ref().map(text_bytes),
                limit: page_limit(list.limit),
                value_bytes: if list.want_values { PAGE_BYTES } else { 0 },
            };
            Call::List(op, Kind::List, list.shard)
        }
        Ask::CounterAdd(add) => {
            counters::check_ttl(&client.shared, add.ttl_ms)?;
            let op = CacheOp::Add {
                key: text_bytes(&add.key),
                delta: add.delta,
                id: add.once,
                ttl_ms: add.ttl_ms,
            };
            Call::One(op, Kind::Add)
        }
        Ask::CounterGet(get) => {
            let key = text_bytes(&get.key);
            Call::One(CacheOp::Sum { key }, Kind::Sum)
        }
        Ask::CounterDelete(delete) => {
            let key = text_bytes(&delete.key);
            Call::One(CacheOp::DeleteCounter { key }, Kind::DeleteCounter)
        }
        Ask::CounterList(list) => {
            let op = CacheOp::ListCounters {
                prefix: text_bytes(&list.prefix),
                after: list.after.as_ref().map(text_bytes),
                limit: page_limit(list.limit),
            };
            Call::List(op, Kind::ListCounters, list.shard)
        }
        _ => {
            return Err(Failure::new(
                Code::InvalidRequest,
                "the call is not a cache call",
            ));
        }
    })
}

/// Converts the client's limit into a page size. A limit of 0 asks for a full page.
fn page_limit(asked: u32) -> u32 {
    if asked == 0 { LIST_MAX } else { asked }
}

fn done(caller: Caller, asked: Kind) -> Done {
    Box::new(move |outcome| {
        let outcome = outcome.map_err(Refused::from);
        caller.answer(outcome.and_then(|answer| reply(&asked, answer)));
    })
}

fn reply(asked: &Kind, answer: CacheAnswer) -> Result<Reply, Refused> {
    Ok(match (asked, answer) {
        (Kind::Get, CacheAnswer::Value(found)) => {
            let entry = found.map(entry);
            Reply::CacheGet(CacheGot { entry })
        }
        (&Kind::TransactionGet(Incarnation(incarnation)), CacheAnswer::Value(found)) => {
            let entry = found.map(entry);
            Reply::TransactionGet(TransactionGot { incarnation, entry })
        }
        (Kind::Put(_), CacheAnswer::Put { version }) => {
            let version = version.0;
            Reply::CachePut(CacheStored { version })
        }
        (Kind::Delete(_), CacheAnswer::Deleted(removed)) => {
            let removed = removed.map(entry);
            Reply::CacheDelete(CacheDeleted { removed })
        }
        (Kind::Put(key) | Kind::Delete(key), CacheAnswer::Unmet { current }) => {
            let current = current.map(|version| version.0);
            return Err(Refused::version_mismatch(key.as_str(), current));
        }
        (Kind::List, CacheAnswer::Page { rows, more, .. }) => {
            let listed = rows.into_iter().map(|(key, found)| Listed {
                key: String::from_utf8_lossy(&key).as_ref().into(),
                entry: entry(found),
            });
            Reply::CacheList(CacheListed {
                entries: List::build(listed).map_err(|error| too_long(&error))?,
                more,
            })
        }
        (
            Kind::Add,
            CacheAnswer::Sum {
                sum,
                repeated,
                expires_in_ms,
            },
        ) => Reply::CounterAdd(CounterValue {
            value: sum,
            repeated,
            expires_in_ms,
        }),
        (Kind::Sum, CacheAnswer::Sum { sum, .. }) => Reply::CounterGet(CounterValue {
            value: sum,
            repeated: false,
            expires_in_ms: None,
        }),
        (Kind::DeleteCounter, CacheAnswer::Sum { sum, .. }) => Reply::CounterDelete(CounterValue {
            value: sum,
            repeated: false,
            expires_in_ms: None,
        }),
        (Kind::ListCounters, CacheAnswer::Counters { rows, more }) => {
            let listed = rows.into_iter().map(|(key, value)| CounterListing {
                key: String::from_utf8_lossy(&key).as_ref().into(),
                value,
            });
            let counters = List::build(listed).map_err(|error| too_long(&error))?;
            Reply::CounterList(CounterListed { counters, more })
        }
        (
            Kind::Get
            | Kind::TransactionGet(_)
            | Kind::Put(_)
            | Kind::Delete(_)
            | Kind::Add
            | Kind::Sum
            | Kind::List
            | Kind::DeleteCounter
            | Kind::ListCounters,
            CacheAnswer::Value(_)
            | CacheAnswer::Transaction(_)
            | CacheAnswer::Counters { .. }
            | CacheAnswer::Page { .. }
            | CacheAnswer::Put { .. }
            | CacheAnswer::Deleted(_)
            | CacheAnswer::Unmet { .. }
            | CacheAnswer::Sum { .. },
        ) => return Err(mismatched_answer().into()),
    })
}

/// Reads many keys, a few at a time. With large values, reading all keys at once could load far more than fits in a
/// page.
async fn get_many(
    client: &Arc<Client>,
    handle: &Arc<CacheHandle>,
    many: CacheGetMany,
) -> Result<Reply, Refused> {
    let at_once = AHEAD_BYTES / u64::from(handle.spec().max_record_bytes).max(1);
    let at_once = usize::try_from(at_once).unwrap_or(usize::MAX).max(1);
    let mut slots: Vec<Slot> = Vec::new();
    let mut bytes = 0;
    let mut keys = many.keys.iter().peekable();
    while keys.peek().is_some() {
        for found in get_some(client, handle, keys.by_ref().take(at_once)).await? {
            let entry = found.map(entry);
            bytes += entry.as_ref().map_or(0, |entry| entry.value.len() as u64);
            if bytes > PAGE_BYTES && !slots.is_empty() {
                return got(slots);
            }
            slots.push(Slot { entry });
        }
    }
    got(slots)
}

async fn get_some(
    client: &Arc<Client>,
    handle: &Arc<CacheHandle>,
    keys: impl Iterator<Item = Text>,
) -> Result<Vec<Option<Found>>, Refused> {
    let (mut waiting, mut asked) = (Vec::new(), Vec::new());
    for key in keys {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        waiting.push(receiver);
        let op = CacheOp::Get {
            key: text_bytes(&key),
        };
        let shard = shard_of(&op, handle.spec().shards);
        let done = Box::new(|outcome| drop(sender.send(outcome)));
        asked.push((shard, Request { op, done }));
    }
    cache::ask(client, handle, asked).await;
    let mut found = Vec::with_capacity(waiting.len());
    for outcome in waiting {
        let lost = |_| Failure::new(Code::Internal, "the shard did not answer");
        match outcome.await.map_err(lost)?? {
            CacheAnswer::Value(value) => found.push(value),
            CacheAnswer::Page { .. }
            | CacheAnswer::Transaction(_)
            | CacheAnswer::Counters { .. }
            | CacheAnswer::Put { .. }
            | CacheAnswer::Deleted(_)
            | CacheAnswer::Unmet { .. }
            | CacheAnswer::Sum { .. } => return Err(mismatched_answer().into()),
        }
    }
    Ok(found)
}

fn got(slots: Vec<Slot>) -> Result<Reply, Refused> {
    let slots = List::build(slots).map_err(|error| too_long(&error))?;
    Ok(Reply::CacheGetMany(CacheGotMany { slots }))
}

/// The error for an answer that does not match the operation.
fn mismatched_answer() -> Failure {
    Failure::new(
        Code::Internal,
        "the cache's answer does not match the request",
    )
}

fn too_long(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::LimitExceeded, error.to_string())
}

fn entry(found: Found) -> Entry {
    Entry {
        version: found.version.0,
        expires_at_ms: found.expires.map_or(0, |at| at.0),
        value: found.value.unwrap_or_default(),
    }
}

fn text_bytes(text: &Text) -> Bytes {
    text.bytes().clone()
}
