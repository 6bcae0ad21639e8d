//! Collects the transactions of all coordinators, or of all shards of a stream, for an operator.

use std::collections::HashMap;

use felix_model::routing::TRANSACTION_SHARDS;

use super::transactions::{ShardProducers, TransactionList, TransactionListing};
use super::{Raw, RawStream};
use crate::error::CallFailed;

/// An open transaction. Readers of its shard cannot read past its first record until it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The shard.
    pub shard: u32,
    /// The offset at which the transaction began. Readers wait at the lowest such offset in their shard.
    pub offset: u64,
    /// The number of offsets from `offset` to the committed end of the shard.
    pub held: u64,
    /// When the transaction began on this shard, in Unix milliseconds.
    pub started_ms: i64,
    /// The transaction's producer id.
    pub producer: u64,
    /// The transactional id. `None` if the caller may not use that id, or if the coordinator does not answer or does
    /// not know the id.
    pub id: Option<String>,
    /// Whether the transaction is past its timeout and no coordinator will end it.
    pub is_hanging: bool,
}

impl Raw {
    /// Lists the transactional ids that the caller may use, sorted. With `unfinished`, lists only ids that have an
    /// unfinished transaction. Stops fetching from a coordinator once it has given more than `limit` ids.
    ///
    /// # Errors
    /// If any coordinator does not answer.
    pub async fn transactions(
        &self,
        unfinished: bool,
        limit: usize,
    ) -> Result<Vec<TransactionListing>, CallFailed> {
        let mut found = Vec::new();
        for shard in 0..TRANSACTION_SHARDS {
            found.extend(self.transactions_of(shard, unfinished, limit).await?);
        }
        found.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(found)
    }

    /// Like [`Raw::transactions`], for one coordinator.
    ///
    /// # Errors
    /// If the coordinator does not answer.
    pub async fn transactions_of(
        &self,
        shard: u32,
        unfinished: bool,
        limit: usize,
    ) -> Result<Vec<TransactionListing>, CallFailed> {
        let mut found: Vec<TransactionListing> = Vec::new();
        let mut more = true;
        while more && found.len() <= limit {
            let request = TransactionList {
                shard,
                after: found.last().map(|last| last.id.clone()),
                unfinished,
            };
            let page = self.transaction(request).await?;
            found.extend(page.transactions.iter());
            more = page.more;
        }
        Ok(found)
    }

    /// Fills in the ids of open transactions, until a coordinator does not answer. That is no error, because a
    /// coordinator that is down is a likely reason for open transactions.
    pub async fn identify_transactions(&self, open: &mut [OpenTransaction]) {
        if open.is_empty() {
            return;
        }
        let mut ids = HashMap::new();
        for shard in 0..TRANSACTION_SHARDS {
            let Ok(known) = self.transactions_of(shard, true, usize::MAX).await else {
                break;
            };
            ids.extend(known.into_iter().map(|it| (it.producer, it.id)));
        }
        for transaction in open {
            transaction.id = ids.get(&transaction.producer).map(ToString::to_string);
        }
    }
}

impl RawStream {
    /// Lists the open transactions on the stream's first `shards` shards, sorted by shard and offset.
    ///
    /// # Errors
    /// If any of those shards does not answer.
    pub async fn open_transactions(&self, shards: u32) -> Result<Vec<OpenTransaction>, CallFailed> {
        let mut open = Vec::new();
        for shard in 0..shards {
            open.extend(self.open_on_shard(shard).await?);
        }
        self.raw.identify_transactions(&mut open).await;
        Ok(open)
    }

    /// Lists the open transactions on one shard, sorted by offset and without their ids.
    ///
    /// # Errors
    /// If the shard does not answer.
    pub async fn open_on_shard(&self, shard: u32) -> Result<Vec<OpenTransaction>, CallFailed> {
        let listed = self.producers(ShardProducers { shard }).await?;
        let open = listed.producers.iter().filter_map(|producer| {
            let offset = producer.open_offset?;
            Some(OpenTransaction {
                shard,
                offset,
                held: listed.committed.saturating_sub(offset),
                started_ms: producer.started_ms,
                producer: producer.producer,
                id: None,
                is_hanging: producer.hanging != 0,
            })
        });
        let mut open: Vec<_> = open.collect();
        open.sort_by_key(|it| it.offset);
        Ok(open)
    }
}
