//! Deletes the oldest records of a shard, for `trim_before` and for Kafka's DeleteRecords.

use std::sync::Arc;

use bytes::Bytes;
use felix_auth::Action;
use felix_engine::{AppendRefused, Appended};
use felix_meta::Cleanup;
use felix_model::{Offset, Remedy, ShardIndex, StreamId};
use felix_wire::error::{Code, Failure, Retry};
use tokio::sync::oneshot;

use super::client::Client;
use super::permissions::{forbidden, may};
use super::shared::BrokerContext;
use super::submit::{Target, open};
use crate::errors::{NotPublished, not_appended};
use crate::logs::log::Marks;
use crate::logs::registry::OpenShard;
use crate::logs::stream::retention::log_start;
use crate::logs::stream::shard::{Reply, StreamActor};
use crate::logs::stream::{Kind, StreamHandle, Streams};

/// The size limit for a trim's headers. They are sent to every reader that asks for trimmed records.
const HEADERS_BYTES_MAX: usize = 64 * 1024;

/// A shard that the caller may trim.
pub(crate) struct Trim {
    streams: Arc<Streams>,
    handle: Arc<StreamHandle>,
    shard: ShardIndex,
    actor: Arc<StreamActor>,
}

impl Trim {
    pub(crate) async fn admit(
        client: &Arc<Client>,
        id: &StreamId,
        shard: u32,
    ) -> Result<Self, Failure> {
        let Client {
            shared, principal, ..
        } = &**client;
        if !may(principal, Action::StreamTrim, id) && !may(principal, Action::StreamManage, id) {
            return Err(forbidden("stream.trim", id));
        }
        let handle = shared.stream(id, principal).await?;
        let spec = handle.spec();
        let shard = handle.index(shard)?;
        let Kind::Durable { cleanup, .. } = &spec.kind else {
            return Err(invalid(
                "not_durable",
                "an in-memory stream has no log to trim",
            ));
        };
        if *cleanup == Cleanup::Compact {
            return Err(invalid(
                "compacted",
                "cannot trim: the stream is compacted; delete its keys with tombstones",
            ));
        }
        let actor = open(Target {
            client,
            handle: &handle,
            shard,
        })
        .await?;
        Ok(Self {
            streams: Arc::clone(&shared.shards),
            handle,
            shard,
            actor,
        })
    }

    pub(crate) fn marks(&self) -> Marks {
        self.actor.marks()
    }

    /// Deletes the records below `before`, which must be committed. Returns the new start.
    pub(crate) async fn delete(self, before: Offset) -> Result<Offset, Failure> {
        self.raise_start(before, None).await
    }

    async fn raise_start(self, before: Offset, headers: Option<Bytes>) -> Result<Offset, Failure> {
        let leadership = self
            .actor
            .group_log()
            .map_or_else(|| self.actor.leadership(), |log| log.leadership());
        let raising = tokio::task::spawn_blocking(move || {
            let served = OpenShard {
                handle: self.handle,
                shard: self.shard,
                actor: self.actor,
            };
            let headers = headers.unwrap_or_default();
            self.streams.remove_before(&served, before, &headers)
        });
        let raised = raising.await.unwrap_or_else(|error| Err(error.into()));
        raised.map_err(|error| {
            let failure = Failure::new(Code::Storage, error.to_string());
            leadership.explain(failure.with_retry(Retry::OutcomeUnknown))
        })
    }

    /// Deletes the records below `before` only if the shard ends at `expected`, and appends a trim
    /// record there. Returns the trim record's offset (`None` if there was nothing to delete) and
    /// the new start.
    pub(crate) async fn delete_if(
        self,
        before: Offset,
        expected: Offset,
        headers: Option<Bytes>,
    ) -> Result<(Option<Offset>, Offset), NotPublished> {
        // The published Felix protocol requires that a shard with entity state refuses the trim.
        if self.actor.has_state() {
            let message = format!(
                "cannot trim a stream whose commits hold entity state; {}",
                Remedy::Purge
            );
            return Err(Failure::new(Code::StreamHasCommits, message).into());
        }
        if before > expected {
            let message =
                format!("before ({before}) must not be above expected_offset ({expected})");
            return Err(invalid("trim_past_tail", &message).into());
        }
        let payload = headers.as_deref().unwrap_or_default();
        if payload.len() > HEADERS_BYTES_MAX {
            let message = format!(
                "the trim's headers have {} bytes, which is over the limit of {HEADERS_BYTES_MAX}",
                payload.len()
            );
            return Err(Failure::new(Code::LimitExceeded, message)
                .with_reason("trim_headers")
                .into());
        }
        let marks = self.marks();
        if !self.actor.ends_at(expected) {
            return Err(not_appended(AppendRefused::OffsetMismatch {
                tail: marks.end,
            }));
        }
        if before <= marks.start {
            return Ok((None, marks.start));
        }
        let offset = self.append_record(before, Some(expected), payload).await?;
        Ok((Some(offset), self.raise_start(before, headers).await?))
    }

    /// Appends a trim record, and returns its offset.
    async fn append_record(
        &self,
        before: Offset,
        expected: Option<Offset>,
        headers: &[u8],
    ) -> Result<Offset, NotPublished> {
        let record = log_start::trim_record(before, headers)
            .map_err(|error| Failure::new(Code::Internal, error.to_string()))?;
        let (done, outcome) = oneshot::channel();
        self.actor.append(
            record,
            expected,
            None,
            Reply::Committed(Box::new(move |outcome, _| {
                // The caller may have disconnected.
                let _ = done.send(outcome);
            })),
        );
        let appended = outcome
            .await
            .unwrap_or(Err(AppendRefused::OutcomeUnknown))
            .map_err(|refused| self.actor.leadership().not_appended(refused))?;
        Ok(match appended {
            Appended::Committed { base, .. } | Appended::Duplicate { base, .. } => base,
            Appended::Accepted => expected.unwrap_or(before),
        })
    }
}

/// Returns the headers of the trim that moved a shard's start to `start`.
pub(crate) async fn headers(
    shared: &BrokerContext,
    id: &StreamId,
    shard: ShardIndex,
    start: Offset,
) -> Option<Bytes> {
    let handle = shared.find(id).await?;
    let spec = handle.spec();
    let directory = shared.shards.log_spec(&spec, shard).ok()?.directory;
    let disk = Arc::clone(&shared.shards.store.disk);
    let reading = tokio::task::spawn_blocking(move || {
        log_start::trim_headers(disk.as_ref(), &directory, start)
    });
    match reading.await.ok()? {
        // This replica may have been made after the trim's record left the disk.
        None => Box::pin(handle.open_actor(shard)?.uploaded_trim_headers(start)).await,
        found => found,
    }
}

fn invalid(reason: &str, message: &str) -> Failure {
    Failure::new(Code::InvalidRequest, message).with_reason(reason)
}
