//! Tells the user what transactions hide from readers, and what they add to counts.

use std::collections::BTreeMap;
use std::ops::Range;

use felix_client::raw::transactions::ShardProducers;
use felix_client::{CallFailed, Client};
use tokio::task::JoinSet;

use crate::output::{Output, counted};

/// The offsets of a stream that wait for open transactions.
pub(super) struct Held {
    stream: String,
    /// From the stable mark to the committed mark of each shard that answered.
    shards: BTreeMap<u32, Range<u64>>,
    /// Whether a shard knows a transactional or Kafka producer. Its list does not say which kind.
    pub(super) may_have_markers: bool,
    failed: Option<CallFailed>,
}

impl Held {
    pub(super) async fn ask(
        client: &Client,
        namespace: &str,
        stream: &str,
        shards: impl IntoIterator<Item = u32>,
    ) -> Self {
        let raw = client.raw().stream(namespace, stream);
        let mut calls = JoinSet::<Result<_, CallFailed>>::new();
        for shard in shards {
            let raw = raw.clone();
            calls.spawn(async move {
                let listed = raw?.producers(ShardProducers { shard }).await?;
                Ok((shard, listed))
            });
        }
        let mut held = Self {
            stream: stream.to_owned(),
            shards: BTreeMap::new(),
            may_have_markers: false,
            failed: None,
        };
        for answer in calls.join_all().await {
            match answer {
                Ok((shard, listed)) => {
                    held.may_have_markers |= !listed.producers.is_empty();
                    held.shards.insert(shard, listed.stable..listed.committed);
                }
                Err(failed) if failed.retry().is_safe() => held.failed = Some(failed),
                // An older broker has no transactions, and a token for one group may not ask.
                Err(_) => {}
            }
        }
        held
    }

    /// The offset at which the readers of a shard stop.
    pub(super) fn stable(&self, shard: u32) -> Option<u64> {
        self.shards.get(&shard).map(|offsets| offsets.start)
    }

    /// Warns if records are hidden, at offsets below `until`.
    pub(super) fn warn(&self, output: Output, until: Option<u64>) {
        let stream = &self.stream;
        let see = format!("see `felixctl transaction ls --stream {stream}`");
        // The first offset holds the transaction's `Begin`, which is no record.
        let hides = |offsets: &&Range<u64>| {
            offsets.start.saturating_add(1) < offsets.end.min(until.unwrap_or(u64::MAX))
        };
        let shards = self.shards.values().filter(hides).count() as u64;
        if shards > 0 {
            let shards = counted(shards, "shard");
            output.warn(&format!(
                "an open transaction hides the newest records of stream {stream} on {shards}; {see}"
            ));
        } else if let Some(failed) = &self.failed {
            output.warn(&format!(
                "cannot tell whether a transaction hides records of stream {stream} ({}); {see}",
                failed.code()
            ));
        }
    }
}

/// Says that a number in a table counts offsets.
pub(super) fn note_markers(output: Output, field: &str, stream: &str) {
    output.note(&format!(
        "note: `{field}` of stream {stream} counts offsets, including any transaction markers and aborted records"
    ));
}
