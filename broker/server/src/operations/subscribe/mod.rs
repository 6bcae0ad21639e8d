//! Opens a stream's shard for a reader, and finds where a subscription starts.

pub(crate) mod reader;
pub(crate) mod subscriptions;

use std::sync::Arc;

use felix_auth::{Action, Principal};
use felix_engine::Start;
use felix_model::{Offset, StreamId};
use felix_wire::error::Failure;
use felix_wire::message::{self, LogId, LogReset, ResetCause, Subscribe};

use self::reader::{NotStarted, Reader};
use super::client::Client;
use super::permissions::check_stream;
use super::submit::{Target, open};
use crate::errors::closed;
use crate::logs::stream::StreamSpec;
use crate::logs::stream::shard::{Stream, StreamActor};

/// Refuses a principal that may not read the stream. A subscription is checked again when its token is renewed.
pub(crate) fn check(principal: &Principal, id: &StreamId) -> Result<(), Failure> {
    check_stream(principal, Action::StreamSubscribe, id)
}

/// An open shard that the client may read.
pub(crate) struct ReadShard {
    pub(crate) spec: Arc<StreamSpec>,
    pub(super) actor: Arc<StreamActor>,
}

impl ReadShard {
    pub(crate) async fn open(
        client: &Arc<Client>,
        id: &StreamId,
        shard: u32,
    ) -> Result<Self, Failure> {
        check(&client.principal, id)?;
        let handle = &client.shared.stream(id, &client.principal).await?;
        let shard = handle.index(shard)?;
        Ok(Self {
            actor: open(Target {
                client,
                handle,
                shard,
            })
            .await?,
            spec: handle.spec(),
        })
    }

    pub(crate) fn log_id(&self) -> LogId {
        self.actor.log_id(self.spec.incarnation)
    }

    /// Attaches a subscription's reader. If `log` is given, the reader starts earlier when the client's position does
    /// not belong to that log, and the reset says why.
    pub(crate) async fn attach(
        &self,
        request: &Subscribe,
        log: Option<LogId>,
    ) -> Result<(Reader<Stream>, Option<LogReset>), NotStarted> {
        let mut start = match request.start.unwrap_or(message::Start::Latest) {
            message::Start::Latest => Start::Latest,
            message::Start::Earliest => Start::Earliest,
            message::Start::Offset(offset) => Start::Offset(Offset(offset)),
        };
        let mut reset = None;
        if let (Some(log), Some(known), Start::Offset(offset)) = (log, request.log, start) {
            reset = self.actor.check_position(log, known, offset).await?;
            start = match reset {
                // Ask for the earliest record instead of an offset, because retention may move the start before the
                // reader attaches.
                Some(LogReset {
                    cause: ResetCause::Recreated,
                    ..
                }) => Start::Earliest,
                Some(reset) => Start::Offset(Offset(reset.offset)),
                None => start,
            };
        }
        let reader = Reader::attach(&self.actor, start).await;
        Ok((
            reader.map_err(|why| NotStarted::of(why, start, closed))?,
            reset,
        ))
    }
}
