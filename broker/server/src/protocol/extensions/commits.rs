//! Serves the binary calls `commit`, `state get` and `state list`.

use std::sync::Arc;

use felix_engine::state::{CHANGES_MAX, CommitOp, PRECONDITIONS_MAX, Precondition};
use felix_model::forms::Change;
use felix_model::{Offset, StreamId, forms};
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::extension::Refused as WireRefused;
use felix_wire::extension::requests::{
    Commit, Committed, List, Reply, StateEntry, StateGot, StateListed, Text, Versioned,
};

use super::calls::StreamCaller;
use super::families::Turn;
use crate::operations::caller::Caller as _;
use crate::operations::client::Client;
use crate::operations::commit::{self, Op, Refused, StateReply, Value, call};
use crate::operations::families::CommitCall;

/// Runs the calls on one stream that were read together. When it returns, the commits have been submitted in order.
pub(crate) async fn turn(client: &Arc<Client>, turn: Turn<CommitCall>) {
    let Turn { names, requests } = turn;
    let id = client.stream_id(names.tenant(), names.namespace(), names.stream());
    for (request, caller) in requests {
        match &id {
            Ok(id) => one(client, id, request, caller).await,
            Err(failure) => caller.fail(failure.clone()),
        }
    }
}

async fn one(client: &Arc<Client>, id: &StreamId, request: CommitCall, caller: StreamCaller) {
    match request {
        CommitCall::Commit(request) => commit(client, id, request, caller).await,
        CommitCall::StateGet(request) => {
            let op = Op::Get {
                entity: request.entity,
                key: request.key.bytes().clone(),
                shard: request.shard,
            };
            read(client, id, op, caller);
        }
        CommitCall::StateList(request) => {
            let op = Op::List {
                entity: request.entity,
                prefix: request.prefix.bytes().clone(),
                after: request.after.map(|after| after.bytes().clone()),
                limit: request.limit as usize,
                shard: request.shard,
            };
            read(client, id, op, caller);
        }
    }
}

async fn commit(client: &Arc<Client>, id: &StreamId, request: Commit, caller: StreamCaller) {
    let shard = request.shard;
    let op = match op(request) {
        Ok(op) => op,
        Err(failure) => return caller.fail(failure),
    };
    // Keep the keys, because a version mismatch error names its key.
    let keys: Vec<_> = op
        .preconditions
        .iter()
        .map(|condition| condition.key.clone())
        .collect();
    let done = move |outcome: Result<felix_engine::state::Committed, Refused>| {
        let outcome = outcome.map_err(|refused| refusal(refused, &keys));
        caller.answer(outcome.and_then(|committed| reply(StateReply::Committed(committed))));
    };
    commit::commit(client, id, op, shard, done).await;
}

fn op(request: Commit) -> Result<CommitOp, Failure> {
    let conditions = request.preconditions.unwrap_or_default();
    // Check the counts before allocating memory for each item.
    if request.changes.len() > CHANGES_MAX || conditions.len() > PRECONDITIONS_MAX {
        let message = format!(
            "{} changes and {} preconditions are over the limits of {CHANGES_MAX} and {PRECONDITIONS_MAX}",
            request.changes.len(),
            conditions.len()
        );
        return Err(Failure::new(Code::LimitExceeded, message).with_reason("changes"));
    }
    let changes = request.changes.iter().map(|change| {
        let key = change.key.bytes().clone();
        match change.value {
            Some(value) => Change::Put { key, value },
            None => Change::Delete { key },
        }
    });
    Ok(CommitOp {
        commit: forms::Commit {
            entity: request.entity,
            event: request.event,
            changes: changes.collect(),
            idempotency: request.once,
        },
        preconditions: conditions
            .iter()
            .map(|condition| Precondition {
                key: condition.key.bytes().clone(),
                version: condition.version.map(Offset),
            })
            .collect(),
        expected: request.expected_offset.map(Offset),
    })
}

/// Runs a read on its own task, so that disk access does not delay later calls.
fn read(client: &Arc<Client>, id: &StreamId, op: Op, caller: StreamCaller) {
    let client = Arc::clone(client);
    let id = id.clone();
    tokio::spawn(async move {
        let answer = call(&client, &id, op).await;
        let reply = answer
            .map_err(|refused| refusal(refused, &[]))
            .and_then(reply);
        caller.answer(reply);
    });
}

fn reply(answer: StateReply) -> Result<Reply, WireRefused> {
    let offset = |offset: Option<Offset>| offset.map(|offset| offset.0);
    Ok(match answer {
        StateReply::Committed(committed) => Reply::Commit(Committed {
            offset: committed.offset.0,
            repeated: committed.repeated,
        }),
        StateReply::Value { value, as_of } => Reply::StateGet(StateGot {
            as_of: offset(as_of),
            value: value.map(|Value { version, value }| Versioned {
                version: version.0,
                value,
            }),
        }),
        StateReply::Page { rows, more, as_of } => {
            let entries = rows.into_iter().map(|(key, Value { version, value })| {
                Ok(StateEntry {
                    key: text(&key)?,
                    version: version.0,
                    value,
                })
            });
            Reply::StateList(StateListed {
                entries: List::build(entries.collect::<Result<Vec<_>, WireRefused>>()?)
                    .map_err(|error| Failure::new(Code::LimitExceeded, error.to_string()))?,
                more,
                as_of: offset(as_of),
            })
        }
    })
}

/// Converts a state key to text. Every protocol accepts only text keys, so this should not fail.
fn text(key: &[u8]) -> Result<Text, WireRefused> {
    let text = std::str::from_utf8(key).map_err(|_| {
        Failure::new(Code::Internal, "a state key is not text").with_retry(Retry::Fatal)
    })?;
    Ok(text.into())
}

fn refusal(refused: Refused, keys: &[bytes::Bytes]) -> WireRefused {
    match refused {
        Refused::Failed(failure) => failure.into(),
        Refused::OffsetMismatch { tail } => WireRefused::offset_mismatch(tail.0),
        Refused::VersionMismatch { index, current } => {
            let key = keys.get(index).map(|key| String::from_utf8_lossy(key));
            let key = key.unwrap_or_default();
            WireRefused::version_mismatch(&key, current.map(|version| version.0))
        }
    }
}
