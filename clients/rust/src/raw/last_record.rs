//! Finds a shard's last record before an offset, however many offsets in between hold none.

use crate::{Client, PageLimits, ReadFailed};

/// The offset after a shard's last record below `before`, or the shard's start if there is none. It takes about one
/// read for each bit of `before`.
///
/// # Errors
/// If a read fails.
pub async fn end_of_records(
    client: &Client,
    stream: &str,
    shard: u32,
    before: u64,
) -> Result<u64, ReadFailed> {
    let limits = PageLimits {
        end: Some(before),
        records: 1,
        ..PageLimits::default()
    };
    let (mut low, mut high) = (0, before);
    while low < high {
        let middle = u64::midpoint(low, high);
        let mut next = middle;
        (low, high) = loop {
            let page = match client.stream_read(stream, shard, next, limits).await {
                Err(ReadFailed::TooOld { oldest, .. }) if oldest > next => break (oldest, high),
                page => page?,
            };
            match page.records.first() {
                Some(record) => break (record.offset + 1, high),
                None if (next + 1..high).contains(&page.next_offset) => next = page.next_offset,
                None => break (low, middle),
            }
        };
    }
    Ok(low.min(before))
}
