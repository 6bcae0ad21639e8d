//! Finds where the last records of a stream begin, for `--last N`.

use std::collections::{BTreeMap, VecDeque};

use felix_client::raw::end_of_records;
use felix_client::{CallFailed, Client, PageLimits, ReadFailed, Retry};

/// A search that finds nothing new in this many offsets has met a gap, such as a restore leaves.
const GAP_MIN: u64 = 1 << 26;

/// A record's offset and time.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands) struct RecordStamp {
    pub(in crate::commands) offset: u64,
    pub(in crate::commands) micros: u64,
}

/// The offset at which to start reading each shard, so that the shards together yield the newest `count` records before
/// `ends`.
pub(in crate::commands) async fn starts(
    client: &Client,
    stream: &str,
    ends: &BTreeMap<u32, u64>,
    count: usize,
) -> Result<BTreeMap<u32, u64>, ReadFailed> {
    let mut newest = Vec::new();
    let mut starts = BTreeMap::new();
    for (&shard, &end) in ends {
        let (records, reached) = search(client, stream, shard, end, count).await?;
        // If none of this shard's records are among the newest, start where the search stopped. That offset is before
        // any open transaction. A later start would show only part of the transaction.
        starts.insert(shard, reached);
        // Producers may set any timestamp, so raise each time to at least the previous record's time. Sorting by time
        // then preserves the order within a shard.
        let mut time = 0;
        for RecordStamp { offset, micros } in records {
            time = micros.max(time);
            newest.push((time, shard, offset));
        }
        newest.sort_unstable_by(|a, b| b.cmp(a));
        newest.truncate(count);
    }
    starts.extend(newest.into_iter().map(|(_, shard, offset)| (shard, offset)));
    Ok(starts)
}

/// Returns the offsets and times (in microseconds) of a shard's last records. Not every offset holds a record, so the
/// search widens until it has found enough records.
pub(in crate::commands) async fn last_records(
    client: &Client,
    stream: &str,
    shard: u32,
    end: u64,
    count: usize,
) -> Result<VecDeque<RecordStamp>, ReadFailed> {
    let (records, _) = search(client, stream, shard, end, count).await?;
    Ok(records)
}

/// Whether no record is left to read from `next` up to `end`. A failure that may pass counts as `false`.
pub(super) async fn is_past_last_record(
    client: &Client,
    stream: &str,
    shard: u32,
    end: u64,
    mut next: u64,
) -> Result<bool, ReadFailed> {
    let limits = PageLimits {
        end: Some(end),
        records: 1,
        ..PageLimits::default()
    };
    while next < end {
        match client.stream_read(stream, shard, next, limits).await {
            Ok(page) if !page.records.is_empty() => return Ok(false),
            // An open transaction hides the remaining records.
            Ok(page) if page.next_offset <= next => break,
            Ok(page) => next = page.next_offset,
            Err(ReadFailed::Call(CallFailed::Refused(refused)))
                if refused.retry == Retry::Fatal =>
            {
                return Err(CallFailed::Refused(refused).into());
            }
            Err(_) => return Ok(false),
        }
    }
    Ok(true)
}

/// Like [`last_records`], but also returns the offset at which reading stopped. That is `end`, unless an open
/// transaction begins earlier.
async fn search(
    client: &Client,
    stream: &str,
    shard: u32,
    end: u64,
    count: usize,
) -> Result<(VecDeque<RecordStamp>, u64), ReadFailed> {
    let limits = PageLimits {
        end: Some(end),
        ..PageLimits::default()
    };
    let (mut anchor, mut span, mut found) = (end, count as u64, 0);
    loop {
        let mut records = VecDeque::new();
        let from = anchor.saturating_sub(span);
        let mut next = from;
        let mut from_start = next == 0;
        while next < end {
            match client.stream_read(stream, shard, next, limits).await {
                Err(ReadFailed::TooOld { oldest, .. }) if oldest > next => {
                    next = oldest;
                    from_start = true;
                }
                Err(failed) => return Err(failed),
                // An open transaction hides the remaining records.
                Ok(page) if page.records.is_empty() && page.next_offset <= next => break,
                Ok(page) => {
                    records.extend(page.records.iter().map(|record| RecordStamp {
                        offset: record.offset,
                        micros: record.timestamp_micros,
                    }));
                    records.drain(..records.len().saturating_sub(count));
                    next = page.next_offset.max(next + 1);
                }
            }
        }
        if from_start || records.len() == count {
            return Ok((records, next.min(end)));
        }
        if span >= GAP_MIN && records.len() == found {
            // Widening across the gap would read every record before it.
            anchor = end_of_records(client, stream, shard, from).await?;
            span = count as u64;
        } else {
            span = span.saturating_mul(4);
        }
        found = records.len();
    }
}
