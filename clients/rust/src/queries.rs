//! Asks the brokers about streams, shards and the cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use felix_wire::message::{
    BrokerAddress, CursorReason, Message, ObjectKind, OffsetForTime, ShardInspect, ShardOwner,
    ShardView, StreamRead, StreamRecord, SubscribeCursorError, SubscriptionCursor,
    SubscriptionFilter, SubscriptionView, SubscriptionsList,
};
use felix_wire::negotiate::Features;

use crate::calls::{Width, answer, ask_owners, ask_width, next_request_id, unexpected};
use crate::client::Client;
use crate::error::{CallFailed, ReadFailed};

/// The limits of a page of records. 0 means the broker's own limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageLimits {
    /// The offset to stop before. With `None`, reading stops at the committed end of the log.
    pub end: Option<u64>,
    /// The maximum number of records.
    pub records: u32,
    /// The maximum payload bytes. A single record may exceed it.
    pub bytes: u64,
}

/// One page of a shard's records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The records, in offset order.
    pub records: Vec<StreamRecord>,
    /// The first offset of the next page. It may skip offsets that hold no event.
    pub next_offset: u64,
}

/// One page of live subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subscriptions {
    /// The broker that answered. It lists only its own subscriptions.
    pub node_id: String,
    /// The subscriptions, ordered by shard and then by subscriber.
    pub subscriptions: Vec<SubscriptionView>,
    /// The cursor for the next page; `None` on the last one.
    pub next: Option<SubscriptionCursor>,
}

impl Client {
    /// The brokers that accept new clients, according to the broker that this client is connected to.
    pub async fn topology(&self) -> Result<Vec<BrokerAddress>, CallFailed> {
        let answer = self
            .query(Message::Topology, Features::TOPOLOGY, "topology")
            .await?;
        let Message::TopologyView(view) = answer else {
            return Err(unexpected(&answer));
        };
        Ok(view.brokers)
    }

    /// A stream's shard count, and how keys map to shards.
    ///
    /// # Errors
    /// [`CallFailed::Refused`] with `not_found` when the stream is unknown.
    pub async fn stream_shards(&self, stream: &str) -> Result<Width, CallFailed> {
        ask_width(&self.inner.brokers, &self.named(stream)?).await
    }

    /// The leader of each shard of a stream, in shard order.  The only broker of a cluster gives no address.
    pub async fn shard_owners(&self, stream: &str) -> Result<Vec<ShardOwner>, CallFailed> {
        ask_owners(
            &self.inner.brokers,
            &self.named(stream)?,
            ObjectKind::Stream,
        )
        .await
    }

    /// The first offset of a shard whose record was appended at or after `time`; `None` when nothing is that recent. If
    /// `time` is earlier than every retained record, returns the oldest retained offset.
    pub async fn offset_for_time(
        &self,
        stream: &str,
        shard: u32,
        time: SystemTime,
    ) -> Result<Option<u64>, CallFailed> {
        let names = self.named(stream)?;
        let tenant_id = names.tenant().to_owned();
        let namespace = names.namespace().to_owned();
        let stream = names.stream().to_owned();
        let request_id = next_request_id();
        let at_micros = micros(time);
        let request = OffsetForTime {
            tenant_id,
            namespace,
            stream,
            shard,
            at_micros,
            request_id,
        };
        let answer = self
            .query(request, Features::RECORD_TIMESTAMPS, "offset_for_time")
            .await?;
        answer!(answer, OffsetValue, request_id).map(|value| value.offset)
    }

    /// One page of committed records from offset `from`, without waiting for more.
    ///
    /// # Errors
    /// [`ReadFailed::TooOld`] and [`ReadFailed::InFuture`] when the offset is outside the log.
    pub async fn stream_read(
        &self,
        stream: &str,
        shard: u32,
        from: u64,
        limits: PageLimits,
    ) -> Result<Page, ReadFailed> {
        let names = self.named(stream)?;
        let tenant_id = names.tenant().to_owned();
        let namespace = names.namespace().to_owned();
        let stream = names.stream().to_owned();
        let request_id = next_request_id();
        let request = StreamRead {
            tenant_id,
            namespace,
            stream,
            shard,
            from,
            end: limits.end,
            max_records: limits.records,
            max_bytes: limits.bytes,
            request_id,
        };
        let answer = self
            .query(request, Features::STREAM_READ, "stream_read")
            .await?;
        if let Message::SubscribeCursorError(error) = answer {
            return Err(error.into());
        }
        let page = answer!(answer, StreamRecords, request_id)?;
        Ok(Page {
            records: page.records,
            next_offset: page.next_offset,
        })
    }

    /// The internal state of one shard on the broker that this client sends requests to by default. Needs the
    /// permission to view nodes.
    pub async fn inspect_shard(&self, stream: &str, shard: u32) -> Result<ShardView, CallFailed> {
        let names = self.named(stream)?;
        let tenant_id = names.tenant().to_owned();
        let namespace = names.namespace().to_owned();
        let name = names.stream().to_owned();
        let request_id = next_request_id();
        let kind = ObjectKind::Stream;
        let request = ShardInspect {
            tenant_id,
            namespace,
            name,
            kind,
            shard,
            request_id,
        };
        let answer = self
            .query(request, Features::INSPECT, "shard_inspect")
            .await?;
        answer!(answer, ShardInspection, request_id).map(|inspection| *inspection.view)
    }

    /// One page of the live subscriptions on the broker that this client sends requests to by default. Without `limit`,
    /// the broker chooses the page size. Needs the permission to view nodes.
    pub async fn subscriptions(
        &self,
        filter: SubscriptionFilter,
        limit: Option<u32>,
        cursor: Option<SubscriptionCursor>,
    ) -> Result<Subscriptions, CallFailed> {
        let request_id = next_request_id();
        let filter = Box::new(filter);
        let cursor = cursor.map(Box::new);
        let request = SubscriptionsList {
            filter,
            limit,
            cursor,
            request_id,
        };
        let answer = self
            .query(request, Features::INSPECT, "subscriptions_list")
            .await?;
        let page = answer!(answer, SubscriptionsPage, request_id)?;
        Ok(Subscriptions {
            node_id: page.node_id,
            subscriptions: page.subscriptions,
            next: page.next_cursor.map(|cursor| *cursor),
        })
    }
}

impl From<SubscribeCursorError> for ReadFailed {
    fn from(error: SubscribeCursorError) -> Self {
        let SubscribeCursorError {
            reason,
            requested,
            available,
            ..
        } = error;
        match reason {
            CursorReason::TooOld => Self::TooOld {
                requested,
                oldest: available,
            },
            CursorReason::InFuture => Self::InFuture {
                requested,
                next: available,
            },
        }
    }
}

/// Converts to Unix microseconds. Times before 1970 become 0.
fn micros(time: SystemTime) -> u64 {
    let since: Duration = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
