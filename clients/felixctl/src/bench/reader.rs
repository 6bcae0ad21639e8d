//! Reads a benchmark's subscription in whole batches, to decode as little as possible.

use bytes::Bytes;
use felix_client::{Client, Subscription};

use crate::exit::Failure;

/// A summary of one received batch.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) records: u64,
    /// Payload of the newest record.
    pub(super) last: Bytes,
}

/// Subscribes to new records only.
pub(super) async fn open(client: &Client, stream: &str) -> Result<Subscription, Failure> {
    Ok(client.subscribe(stream).await?)
}

/// Waits for records. Cancel-safe.
pub(super) async fn next(subscription: &mut Subscription) -> Result<Chunk, Failure> {
    loop {
        let Some(batch) = subscription.next_batch().await? else {
            return Err(Failure::failed(
                "the subscription ended in the middle of the measurement",
            ));
        };
        let mut records = 0;
        let mut last = Bytes::new();
        // Visit every record, as an application would, but keep only the newest.
        for payload in batch.payloads() {
            records += 1;
            last = payload;
        }
        if records > 0 {
            return Ok(Chunk { records, last });
        }
    }
}
