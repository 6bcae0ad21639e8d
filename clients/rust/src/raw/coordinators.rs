//! Sends transaction calls to the right broker: the transaction's coordinator, or the shard's leader.

use std::time::Duration;

use felix_model::routing::transaction_shard;

use super::transactions::{
    KafkaFetch, KafkaFetched, KafkaListOffsets, ParticipantAnswer, ShardAbort, ShardProducers,
    ShardProducersListed, TransactionAbort, TransactionAdd, TransactionAppend, TransactionCommit,
    TransactionDescribe, TransactionEnd, TransactionInit, TransactionList,
};
use super::{Append, Appending, Asks, Raw, RawAppended, RawOffsetsFound, RawStream};
use crate::calls::Repeat;
use crate::error::CallFailed;

/// How long a coordinator may hold a call before it answers that the id is busy.
const BUSY_WAIT: Duration = Duration::from_secs(5);

/// A call that a transaction coordinator answers.
pub trait Coordinated: Asks {
    /// Whether the call changes nothing, so that it may be repeated after a lost answer.
    const IS_READ: bool;

    /// The shard of `_transactions` whose leader answers the call.
    fn coordinator(&self, tenant: &str) -> u32;
}

macro_rules! by_id {
    ($($call:ident is_read: $is_read:literal,)*) => {$(
        impl Coordinated for $call {
            const IS_READ: bool = $is_read;

            fn coordinator(&self, tenant: &str) -> u32 {
                transaction_shard(tenant, self.id.as_str()).0
            }
        }
    )*};
}

by_id! {
    TransactionInit is_read: false,
    TransactionAdd is_read: false,
    TransactionEnd is_read: false,
    TransactionCommit is_read: false,
    TransactionAbort is_read: false,
    TransactionDescribe is_read: true,
}

impl Coordinated for TransactionList {
    const IS_READ: bool = true;

    fn coordinator(&self, _tenant: &str) -> u32 {
        self.shard
    }
}

impl Raw {
    /// Sends a call to its transaction coordinator, which the client finds and remembers. A write is retried only if
    /// the earlier attempt was certainly not applied. Send `TransactionOffsets` with [`Self::group`] instead.
    ///
    /// # Errors
    /// [`CallFailed`]; the coordinator's own errors are in the reply.
    pub async fn transaction<A: Coordinated>(&self, request: A) -> Result<A::Reply, CallFailed> {
        let repeat = if A::IS_READ {
            Repeat::Always
        } else {
            Repeat::Unapplied
        };
        self.ask_coordinator(request, repeat).await
    }

    pub(crate) async fn ask_coordinator<A: Coordinated>(
        &self,
        request: A,
        repeat: Repeat,
    ) -> Result<A::Reply, CallFailed> {
        let inner = &self.client.inner;
        let shard = request.coordinator(inner.brokers.config.tenant.as_str());
        let names = self.names("", "")?;
        let how = self.how(repeat, BUSY_WAIT);
        let at = self.broker.clone();
        inner.ask_leader(at, &names, shard, request, how).await
    }

    /// Like [`Self::fetch`], but shows transactional records as a Kafka broker would.
    pub async fn kafka_fetch(&self, fetch: KafkaFetch) -> Result<KafkaFetched, CallFailed> {
        let patience = Duration::from_millis(fetch.max_wait_ms.into());
        self.ask(fetch, Repeat::Always, patience).await
    }
}

impl RawStream {
    /// Appends a batch of a transaction at the shard's leader, which the client finds and remembers. If the call
    /// includes the transaction's number, the shard can detect a duplicate, so the call is retried after a lost answer.
    /// Wait for the answer before you send the shard's next batch, or that batch could overtake a retry.
    pub async fn transaction_append(
        &self,
        append: TransactionAppend,
    ) -> Result<RawAppended, CallFailed> {
        let repeat = match append.number {
            Some(_) => Repeat::Always,
            None => Repeat::Unapplied,
        };
        self.ask_leader(append.shard, append, repeat).await
    }

    /// Like [`Self::send_append`], for a batch of a transaction. It is never retried.
    pub async fn send_transaction_append(
        &self,
        append: TransactionAppend,
    ) -> Result<Appending, CallFailed> {
        self.queue(append.shard, Append(append.into())).await
    }

    /// Like [`Self::offsets`], but accounts for transactions as a Kafka broker would.
    pub async fn kafka_offsets(
        &self,
        request: KafkaListOffsets,
    ) -> Result<RawOffsetsFound, CallFailed> {
        self.ask(request).await
    }

    /// Lists a shard's producers and open transactions.
    pub async fn producers(
        &self,
        request: ShardProducers,
    ) -> Result<ShardProducersListed, CallFailed> {
        self.ask_leader(request.shard, request, Repeat::Always)
            .await
    }

    /// Aborts a hanging transaction on one shard.
    ///
    /// # Errors
    /// [`CallFailed`]; the shard's own errors are in the reply.
    pub async fn abort_hanging(
        &self,
        request: ShardAbort,
    ) -> Result<ParticipantAnswer, CallFailed> {
        self.ask_leader(request.shard, request, Repeat::Unapplied)
            .await
    }

    async fn ask_leader<A: Asks>(
        &self,
        shard: u32,
        request: A,
        repeat: Repeat,
    ) -> Result<A::Reply, CallFailed> {
        let Self { raw, names, .. } = self;
        let at = raw.broker.clone();
        let how = raw.how(repeat, Duration::ZERO);
        let inner = &raw.client.inner;
        inner.ask_leader(at, names, shard, request, how).await
    }
}
