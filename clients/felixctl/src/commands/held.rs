//! Tells the user when open transactions hide records from readers, and when transaction markers inflate counts.

use std::collections::BTreeMap;
use std::ops::Range;

use felix_client::raw::transactions::ShardProducers;
use felix_client::{CallFailed, Client};
use tokio::task::JoinSet;

use crate::output::{Output, counted};

/// The offsets of a stream that open transactions hide from readers.
pub(super) struct HiddenOffsets {
    stream: String,
    /// For each shard that answered, the range from the last stable offset to the committed offset.
    shards: BTreeMap<u32, Range<u64>>,
    /// Whether any shard lists a producer. The list does not distinguish transactional producers from other Kafka
    /// producers, so the stream may or may not contain transaction markers.
    pub(super) may_have_markers: bool,
    failed: Option<CallFailed>,
}

impl HiddenOffsets {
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
                // A token that is limited to one group may lack the right to list producers.
                Err(_) => {}
            }
        }
        held
    }

    /// The shard's last stable offset, at which its readers stop.
    pub(super) fn stable(&self, shard: u32) -> Option<u64> {
        self.shards.get(&shard).map(|offsets| offsets.start)
    }

    /// Warns if an open transaction hides records at offsets below `until`.
    pub(super) fn warn(&self, output: Output, until: Option<u64>) {
        let stream = &self.stream;
        let see = format!("see `felixctl transaction ls --stream {stream}`");
        // Skip the first offset, which holds the transaction's `Begin` marker and not a record.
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

/// Prints a note that `field` counts offsets, and so may include transaction markers and aborted records.
pub(super) fn note_markers(output: Output, field: &str, stream: &str) {
    output.note(&format!(
        "note: `{field}` of stream {stream} counts offsets, including any transaction markers and aborted records"
    ));
}
