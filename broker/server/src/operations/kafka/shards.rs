//! Opens the shards that raw calls name, and gives their failures Kafka's error codes.

use std::sync::Arc;

use felix_auth::Action;
use felix_model::{Offset, ShardIndex};
use felix_wire::error::{Code, Failure};
use felix_wire::extension::raw::RawError;
use felix_wire::extension::requests::{Item, List};
use felix_wire::publish::Names;

use crate::logs::registry::OpenShard;
use crate::logs::stream::shard::StreamActor;
use crate::logs::stream::{StreamHandle, StreamSpec};
use crate::operations::client::Client;
use crate::operations::permissions::{check_stream, may};
use crate::operations::submit::{self, Target};

/// Builds a failure whose reason names this Kafka error.
pub(crate) fn failure(code: Code, error: RawError, message: impl Into<String>) -> Failure {
    Failure::new(code, message).with_reason(error.word())
}

/// A shard, identified by its stream's handle and its index.
#[derive(Clone, Debug)]
pub(super) struct Shard {
    pub(super) handle: Arc<StreamHandle>,
    pub(super) index: ShardIndex,
}

impl Shard {
    /// Returns the shard's actor, and opens the shard if necessary.
    pub(super) async fn open(&self, client: &Arc<Client>) -> Result<Arc<StreamActor>, Failure> {
        if self.index.0 >= self.handle.spec().shards {
            return Err(no_such_shard(self.index.0));
        }
        submit::open(self.target(client)).await
    }

    /// Like [`Self::open`], but returns `None` instead of waiting.
    pub(super) fn open_now(&self, client: &Arc<Client>) -> Option<Arc<StreamActor>> {
        submit::open_now(self.target(client))
    }

    fn target<'a>(&'a self, client: &'a Arc<Client>) -> Target<'a, StreamSpec> {
        Target {
            client,
            handle: &self.handle,
            shard: self.index,
        }
    }
}

/// Opens a shard, if the client may do `action` on its stream or manage that stream.
pub(crate) async fn open_for(
    client: &Arc<Client>,
    names: &Names,
    shard: u32,
    action: Action,
) -> Result<OpenShard<StreamSpec>, Failure> {
    let id = client.stream_id(names.tenant(), names.namespace(), names.stream())?;
    if !may(&client.principal, Action::StreamManage, &id) {
        check_stream(&client.principal, action, &id)?;
    }
    let shard = Shard {
        handle: client.shared.stream(&id, &client.principal).await?,
        index: ShardIndex(shard),
    };
    let actor = shard.open(client).await?;
    Ok(OpenShard {
        handle: shard.handle,
        shard: shard.index,
        actor,
    })
}

pub(crate) fn list<T: Item>(items: impl IntoIterator<Item = T>) -> Result<List<T>, Failure> {
    List::build(items).map_err(|error| Failure::new(Code::LimitExceeded, error.to_string()))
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
