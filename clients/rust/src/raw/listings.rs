//! Collects the transactions of all coordinators, or of all shards of a stream, for an operator.

use std::collections::HashMap;

use felix_model::routing::TRANSACTION_SHARDS;

use super::transactions::{ShardProducers, TransactionList, TransactionListing};
use super::{Raw, RawStream};
use crate::error::CallFailed;

/// A transaction that holds back the readers of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenTransaction {
    /// The shard.
    pub shard: u32,
    /// The offset at which it began. Readers wait at the lowest one of their shard.
    pub offset: u64,
    /// How many offsets the shard has from there on.
    pub held: u64,
    /// When it began on this shard, in Unix milliseconds.
    pub started_ms: i64,
    /// Its producer id.
    pub producer: u64,
    /// Its transactional id. `None` if the caller may not use that id, or its coordinator does not answer or know it.
    pub id: Option<String>,
    /// Whether it is past its timeout, and no coordinator will end it.
    pub is_hanging: bool,
}

impl Raw {
    /// Lists the transactional ids that the caller may use, by id: all of them, or only those whose transaction is
    /// `unfinished`. It stops once it has more than `limit`.
    ///
    /// # Errors
    /// If any coordinator does not answer.
    pub async fn transactions(
        &self,
        unfinished: bool,
        limit: usize,
    ) -> Result<Vec<TransactionListing>, CallFailed> {
        let mut found: Vec<TransactionListing> = Vec::new();
        for shard in 0..TRANSACTION_SHARDS {
            let (mut after, mut more) = (None, true);
            while more && found.len() <= limit {
                let ask = TransactionList {
                    shard,
                    after,
                    unfinished,
                };
                let page = self.transaction(ask).await?;
                found.extend(page.transactions.iter());
                (after, more) = (found.last().map(|last| last.id.clone()), page.more);
            }
        }
        found.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(found)
    }
}

impl RawStream {
    /// Lists the open transactions on the stream's first `shards` shards, by shard and offset.
    ///
    /// # Errors
    /// If any of those shards does not answer.
    pub async fn open_transactions(&self, shards: u32) -> Result<Vec<OpenTransaction>, CallFailed> {
        let mut open = Vec::new();
        for shard in 0..shards {
            let listed = self.producers(ShardProducers { shard }).await?;
            open.extend(listed.producers.iter().filter_map(|producer| {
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
            }));
        }
        if !open.is_empty() {
            // A coordinator that is down is a likely cause of the delay, so it must not hide the list.
            let known = self.raw.transactions(true, usize::MAX).await;
            let known = known.unwrap_or_default().into_iter();
            let ids: HashMap<_, _> = known.map(|it| (it.producer, it.id)).collect();
            for transaction in &mut open {
                transaction.id = ids.get(&transaction.producer).map(ToString::to_string);
            }
        }
        open.sort_by_key(|it| (it.shard, it.offset));
        Ok(open)
    }
}
