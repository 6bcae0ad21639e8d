//! Answers requests to delete records below an offset.

use std::sync::Arc;

use felix_auth::Action;
use felix_meta::Cleanup;
use felix_model::{Offset, ShardIndex};
use felix_wire::error::{Code, Failure, Retry};
use felix_wire::extension::raw::{RawDeleteRecords, RawError, RawRecordsDeleted};
use felix_wire::extension::requests::Reply;
use felix_wire::publish::Names;

use super::{Shard, answer, failure, own_tenant};
use crate::logs::registry::OpenShard;
use crate::logs::stream::Kind;
use crate::logs::stream::log_start::forget;
use crate::operations::permissions::{forbidden, may};
use crate::protocol::extensions::calls::Caller;
use crate::protocol::stream::StreamState;

pub(super) async fn delete_records(
    state: &mut StreamState,
    names: &Names,
    ask: &RawDeleteRecords,
    caller: Caller,
) {
    let outcome = delete(state, names, ask).await;
    answer(
        caller,
        outcome.map(|start| Reply::RawDeleteRecords(RawRecordsDeleted { start: start.0 })),
    );
}

async fn delete(
    state: &StreamState,
    names: &Names,
    ask: &RawDeleteRecords,
) -> Result<Offset, Failure> {
    own_tenant(state, names.tenant())?;
    let id = state.name(names.tenant(), names.namespace(), names.stream())?;
    let allowed = [Action::StreamTrim, Action::StreamManage];
    if !allowed
        .into_iter()
        .any(|action| may(&state.principal, action, &id))
    {
        return Err(forbidden("stream.trim", &id));
    }
    let shared = &state.conn.shared;
    let handle = shared.stream(&id, &state.principal).await?;
    let policy = |message| failure(Code::InvalidRequest, RawError::PolicyViolation, message);
    match handle.spec().kind {
        Kind::Memory { .. } => return Err(policy("what an in-memory stream holds is not deleted")),
        Kind::Durable {
            cleanup: Cleanup::Compact,
            ..
        } => {
            return Err(policy(
                "the stream is compacted: its keys are deleted one by one",
            ));
        }
        Kind::Durable { .. } => {}
    }
    let index = ShardIndex(ask.shard);
    let shard = Shard {
        handle: Arc::clone(&handle),
        index,
    };
    let cell = shard.cell(shared).await?;
    if cell.has_commits() {
        return Err(Failure::new(
            Code::StreamHasCommits,
            "the stream holds commits, and the state of their entities needs them all",
        ));
    }
    let marks = cell.marks();
    let before = ask.before.map_or(marks.committed, Offset);
    if before > marks.committed {
        let message = format!("the shard ends at {}", marks.committed);
        return Err(failure(
            Code::InvalidRequest,
            RawError::OffsetOutOfRange,
            message,
        ));
    }
    if before <= marks.start {
        return Ok(marks.start);
    }
    let shards = Arc::clone(&shared.shards);
    let spec = handle.spec();
    let forgetting = tokio::task::spawn_blocking(move || {
        let directory = shards.log_spec(&spec, index).ok().map(|log| log.directory);
        forget(&shards, directory.as_deref(), &cell, before)
    });
    forgetting.await.map_err(|_| {
        Failure::new(Code::Internal, "the deletion was interrupted").with_retry(Retry::Retry)
    })?
}
