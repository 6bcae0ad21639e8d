//! Opens the shards that raw calls name, and gives their failures Kafka's error codes.

use std::sync::Arc;

use felix_model::{Offset, ShardIndex};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::RawError;
use felix_wire::extension::requests::Reply;

use crate::logs::stream::StreamHandle;
use crate::logs::stream::shard::StreamActor;
use crate::operations::shared::Shared;
use crate::protocol::extensions::calls::Caller;

pub(super) fn answer(caller: Caller, outcome: Result<Reply, Failure>) {
    caller.answer(outcome.map_err(Into::into));
}

/// Builds a failure whose reason names this Kafka error.
pub(crate) fn failure(code: Code, error: RawError, message: impl Into<String>) -> Failure {
    Failure::new(code, message).with_reason(error.word())
}

/// A shard, identified by its stream's handle and its index.
#[derive(Clone, Debug)]
pub(crate) struct Shard {
    pub(crate) handle: Arc<StreamHandle>,
    pub(crate) index: ShardIndex,
}

impl Shard {
    /// Returns the shard's actor, and opens the shard if necessary.
    pub(crate) async fn actor(&self, shared: &Shared) -> Result<Arc<StreamActor>, Failure> {
        if self.index.0 >= self.handle.spec().shards {
            return Err(no_such_shard(self.index.0));
        }
        Ok(shared.shards.open(&self.handle, self.index).await?)
    }
}

pub(crate) fn no_such_shard(shard: u32) -> Failure {
    failure(
        Code::InvalidRequest,
        RawError::UnknownTopicOrPartition,
        format!("the stream has no shard {shard}"),
    )
}

/// Converts an offset to Kafka's signed form.
pub(crate) fn signed(offset: Offset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
