//! Atomic commits and entity state, for every protocol that offers them.
//!
//! The JSON messages and the binary calls both map to an [`Op`], which [`call`] carries out. This module admits and
//! routes a commit and waits for it. The engine decides its outcome.

use std::sync::Arc;

use bytes::Bytes;
use felix_auth::Action;
use felix_engine::state::{
    CommitOp, CommitRefused, Committed, ENTITY_BYTES_MAX, LIST_MAX, STATE_KEY_BYTES_MAX, StateFound,
};
use felix_engine::{AppendRefused, CloseReason};
use felix_model::forms::Change;
use felix_model::{Offset, ShardIndex, StreamId};
use felix_wire::error::{Code, Failure, Retry};
use tokio::sync::oneshot;

use super::client::Client;
use super::fair_queue::Grant;
use super::permissions::check_native;
use super::publish::{Ack, reserve};
use super::submit::{Request, Target, submit};
use crate::errors::{NotPublished, closed, not_appended};
use crate::logs::cluster::leadership::Leadership;
use crate::logs::stream::shard::StateListing;
use crate::logs::stream::shard::{StreamActor, read_commit};
use crate::logs::stream::{Kind, StreamHandle, StreamSpec, state_snapshot};

/// A commit, or a read of entity state.
#[derive(Debug)]
pub(crate) enum Op {
    /// Appends one event and applies its state changes atomically.
    Commit {
        op: CommitOp,
        /// Overrides the shard that the entity hashes to.
        shard: Option<u32>,
    },
    /// One key of an entity's state.
    Get {
        entity: Bytes,
        key: Bytes,
        shard: Option<u32>,
    },
    /// An entity's state in the order of its keys.
    List {
        entity: Bytes,
        /// Lists only keys with this prefix.
        prefix: Bytes,
        /// Lists only keys above this one.
        after: Option<Bytes>,
        /// The most rows to return. 0 means a full page.
        limit: usize,
        shard: Option<u32>,
    },
}

/// The result of a successful [`Op`].
#[derive(Debug)]
pub(crate) enum StateReply {
    Committed(Committed),
    Value {
        value: Option<Value>,
        as_of: Option<Offset>,
    },
    Page {
        rows: Vec<(Bytes, Value)>,
        more: bool,
        as_of: Option<Offset>,
    },
}

/// A value and the commit that wrote it.
#[derive(Debug)]
pub(crate) struct Value {
    pub(crate) version: Offset,
    pub(crate) value: Bytes,
}

/// Why an [`Op`] was refused.
#[derive(Debug)]
pub(crate) enum Refused {
    /// A failure with an error code.
    Failed(Failure),
    /// The shard's next offset is not the expected one.
    OffsetMismatch { tail: Offset },
    /// A precondition does not hold.
    VersionMismatch {
        /// The index of the failed precondition, from 0.
        index: usize,
        /// The key's current version.
        current: Option<Offset>,
    },
}

impl From<Failure> for Refused {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The most bytes of values in one page of a list. A single row may exceed this.
const PAGE_BYTES: usize = 4 * 1024 * 1024;

/// Carries out a client's commit or state read.
///
/// # Errors
/// [`Refused`]. Nothing was appended, unless the error's retry class says that the outcome is unknown.
pub(crate) async fn call(
    client: &Arc<Client>,
    id: &StreamId,
    op: Op,
) -> Result<StateReply, Refused> {
    match op {
        Op::Commit { op, shard } => {
            let (sender, outcome) = oneshot::channel();
            commit(client, id, op, shard, |outcome| drop(sender.send(outcome))).await;
            let outcome = outcome.await.map_err(|_| {
                Failure::new(Code::Storage, "the shard was closed while it committed")
                    .with_retry(Retry::OutcomeUnknown)
            });
            outcome?.map(StateReply::Committed)
        }
        Op::Get { entity, key, shard } => {
            let actor = open_to_read(client, id, &entity, &key, shard).await?;
            get(actor, entity, key).await
        }
        Op::List {
            entity,
            prefix,
            after,
            limit,
            shard,
        } => {
            let actor = open_to_read(client, id, &entity, &prefix, shard).await?;
            let limit = if limit == 0 { LIST_MAX } else { limit };
            list(actor, entity, prefix, after, limit).await
        }
    }
}

fn check(entity: &[u8], key: &[u8]) -> Result<(), Failure> {
    if entity.len() > ENTITY_BYTES_MAX || key.len() > STATE_KEY_BYTES_MAX {
        let message = format!(
            "entity and key of {} and {} bytes are over the limits of {ENTITY_BYTES_MAX} and {STATE_KEY_BYTES_MAX}",
            entity.len(),
            key.len()
        );
        return Err(Failure::new(Code::LimitExceeded, message).with_reason("key_bytes"));
    }
    Ok(())
}

async fn open_to_read(
    client: &Arc<Client>,
    id: &StreamId,
    entity: &[u8],
    key: &[u8],
    shard: Option<u32>,
) -> Result<Arc<StreamActor>, Failure> {
    check_native(&client.principal, Action::StreamSubscribe, id)?;
    check(entity, key)?;
    let (handle, shard) = find_shard(client, id, entity, shard).await?;
    let handle = &handle;
    super::submit::open(Target {
        client,
        handle,
        shard,
    })
    .await
}

async fn find_shard(
    client: &Client,
    id: &StreamId,
    entity: &[u8],
    shard: Option<u32>,
) -> Result<(Arc<StreamHandle>, ShardIndex), Failure> {
    if client.shared.draining() {
        return Err(closed(CloseReason::Stopping));
    }
    let handle = client.shared.stream(id, &client.principal).await?;
    let spec = handle.spec();
    if matches!(spec.kind, Kind::Memory { .. }) {
        let message = "commits and their state need a durable stream: this one is in memory";
        return Err(Failure::new(Code::InvalidRequest, message).with_reason("not_durable"));
    }
    let shard = match shard {
        Some(shard) => handle.index(shard)?,
        None => spec.routing.shard(Some(entity), spec.shards),
    };
    Ok((handle, shard))
}

/// Submits a commit. `done` runs on any thread and must not block.
pub(crate) async fn commit(
    client: &Arc<Client>,
    id: &StreamId,
    op: CommitOp,
    shard: Option<u32>,
    done: impl FnOnce(Result<Committed, Refused>) + Send + 'static,
) {
    let found = match check_native(&client.principal, Action::StreamPublish, id) {
        Ok(()) => find_shard(client, id, &op.commit.entity, shard).await,
        Err(failure) => Err(failure),
    };
    match found {
        Ok((ref handle, shard)) => {
            submit(
                Target {
                    client,
                    handle,
                    shard,
                },
                Commit { op, done },
            )
            .await
        }
        Err(failure) => done(Err(failure.into())),
    }
}

struct Commit<D> {
    op: CommitOp,
    done: D,
}

impl<D: FnOnce(Result<Committed, Refused>) + Send + 'static> Request for Commit<D> {
    type Spec = StreamSpec;

    fn bytes(&self) -> usize {
        bytes(&self.op) as usize
    }

    async fn serve(self, to: Target<'_, StreamSpec>, actor: &Arc<StreamActor>) {
        let Self { op, done } = self;
        let metrics = Arc::clone(&to.client.shared.metrics);
        let options = state_snapshot::options(&to.handle.spec());
        // Check before writing the marker file, so that an invalid commit leaves no file behind.
        if let Err(refused) = op.check(options.commit_bytes_max) {
            metrics.publish_refused.increment(1);
            return done(Err(refusal(&refused, &Leadership::default())));
        }
        let bytes = bytes(&op);
        let grant = match prepare(to, actor, bytes).await {
            Ok(grant) => grant,
            Err(failure) => return done(Err(failure.into())),
        };
        let leadership = actor.leadership();
        let counted = move |outcome: Result<Committed, CommitRefused>| {
            match &outcome {
                Ok(Committed { repeated, .. }) if !repeated => {
                    metrics.published_messages.increment(1);
                    metrics.published_bytes.increment(bytes);
                }
                Ok(_) => {}
                Err(_) => metrics.publish_refused.increment(1),
            }
            done(outcome.map_err(|refused| refusal(&refused, &leadership)));
            drop(grant);
        };
        actor.commit(op, options, Box::new(counted));
    }

    fn refuse(self, _: Target<'_, StreamSpec>, failure: Failure) {
        (self.done)(Err(failure.into()));
    }
}

/// Charges a commit, waits for room in the tenant's queue, and records that the shard has commits.
async fn prepare(
    to: Target<'_, StreamSpec>,
    actor: &StreamActor,
    bytes: u64,
) -> Result<Grant, Failure> {
    let shared = &to.client.shared;
    let spec = to.handle.spec();
    actor.check_queue_size(&spec)?;
    to.client.charge(&spec, bytes, 1, None)?;
    let grant = reserve(shared, &spec.id.tenant, bytes, 1, Ack::Committed).await?;
    shared.shards.mark_commits(to.handle, to.shard).await?;
    shared
        .shards
        .cover_commits(to.handle, to.shard, actor)
        .await?;
    Ok(grant)
}

/// The size of a commit, for quotas and the publish queue.
fn bytes(op: &CommitOp) -> u64 {
    let commit = &op.commit;
    let changes = commit.changes.iter().map(|change| match change {
        Change::Put { key, value } => key.len() + value.len(),
        Change::Delete { key } => key.len(),
    });
    (commit.entity.len() + commit.event.len() + changes.sum::<usize>()) as u64
}

fn refusal(refused: &CommitRefused, leadership: &Leadership) -> Refused {
    let message = refused.to_string();
    let limit = |reason| Failure::new(Code::LimitExceeded, message.clone()).with_reason(reason);
    match *refused {
        CommitRefused::EntityLength { .. } | CommitRefused::KeyLength { .. } => {
            limit("key_bytes").into()
        }
        CommitRefused::TooMany { .. } => limit("changes").into(),
        CommitRefused::TooLarge { .. } => limit("record_bytes").into(),
        CommitRefused::IdLength { .. } => Failure::new(Code::InvalidRequest, message)
            .with_reason("idempotency_key")
            .into(),
        CommitRefused::IdReused { .. } => Failure::new(Code::InvalidRequest, message)
            .with_reason("idempotency_key_reused")
            .into(),
        CommitRefused::IdsFull { .. } => Failure::new(Code::Overloaded, message)
            .with_reason("idempotency_keys")
            .with_retry_after_ms(60_000)
            .into(),
        CommitRefused::VersionMismatch { index, current } => {
            Refused::VersionMismatch { index, current }
        }
        CommitRefused::Append(AppendRefused::OffsetMismatch { tail }) => {
            Refused::OffsetMismatch { tail }
        }
        CommitRefused::Append(refused) => match not_appended(refused) {
            NotPublished::Failed(failure) => leadership.explain(failure).into(),
            NotPublished::Refused(_, message) => Failure::new(Code::InvalidRequest, message).into(),
        },
    }
}

async fn get(actor: Arc<StreamActor>, entity: Bytes, key: Bytes) -> Result<StateReply, Refused> {
    actor.leadership().confirm().await?;
    let (found, as_of) = actor.state_get(&entity, &key);
    let value = match found {
        None => None,
        Some(found) => Some(value(&actor, &key, found).await?),
    };
    Ok(StateReply::Value { value, as_of })
}

async fn list(
    actor: Arc<StreamActor>,
    entity: Bytes,
    prefix: Bytes,
    after: Option<Bytes>,
    limit: usize,
) -> Result<StateReply, Refused> {
    actor.leadership().confirm().await?;
    let StateListing {
        rows: found,
        mut more,
        as_of,
    } = actor.state_list(&entity, &prefix, after.as_deref(), limit);
    let mut rows = Vec::with_capacity(found.len());
    let mut room = PAGE_BYTES;
    for (key, found) in found {
        let bytes = key.len() + found.length as usize;
        if bytes > room && !rows.is_empty() {
            more = true;
            break;
        }
        room = room.saturating_sub(bytes);
        let value = value(&actor, &key, found).await?;
        rows.push((key, value));
    }
    Ok(StateReply::Page { rows, more, as_of })
}

/// Returns the value that a state lookup found, reading it from the log if it is not in memory.
async fn value(actor: &Arc<StreamActor>, key: &Bytes, found: StateFound) -> Result<Value, Failure> {
    let version = found.version;
    if let Some(value) = found.value {
        return Ok(Value { version, value });
    }
    let log = actor.log().ok_or_else(|| closed(CloseReason::Reopening))?;
    let reading = tokio::task::spawn_blocking(move || read_commit(&log, version));
    let read = reading.await.map_err(|_| {
        Failure::new(Code::Internal, "the read was interrupted").with_retry(Retry::Retry)
    })?;
    let unreadable = |what: String| Failure::new(Code::Storage, what).with_retry(Retry::Retry);
    let commit = read
        .map_err(|error| unreadable(error.to_string()))?
        .ok_or_else(|| unreadable(format!("there is no commit at offset {version}")))?;
    actor.state_learn(version, &commit);
    let value = commit.changes.iter().rev().find_map(|change| match change {
        Change::Put { key: put, value } if put == key => Some(value.clone()),
        Change::Put { .. } | Change::Delete { .. } => None,
    });
    let value = value
        .ok_or_else(|| unreadable(format!("the commit at offset {version} has no such key")))?;
    Ok(Value { version, value })
}
