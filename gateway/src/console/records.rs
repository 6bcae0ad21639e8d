//! Reads pages of a shard's records, forwards or backwards from an exact offset.

use std::collections::VecDeque;
use std::time::SystemTime;

use axum::Json;
use axum::extract::{Path, Query};
use bytes::Bytes;
use felix_client::Client;
use felix_client::raw::{
    FetchShard, FetchStream, FetchedShard, List, RawError, RawFetch, end_of_records,
};
use felix_model::{Record, Records, internal_headers};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::caller::Caller;
use super::limits::{FETCH_BYTES, FETCHES, ROWS};
use super::raw_errors::{error, explain};
use super::refusal::Refusal;
use super::shown::{Extent, Row};
use super::start_position::{self, StartPosition};
use super::streams::{self, Shard};

/// The default number of rows on a page.
const ROWS_DEFAULT: u64 = 50;

/// A page of records.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Records)]
pub(super) struct Page {
    shard: u32,
    /// The requested start position, resolved to an offset. The first row is the first record at or after this
    /// offset.
    from: u64,
    start: u64,
    end: u64,
    records: Vec<Row>,
    /// The first offset of the next page.
    #[schema(required)]
    next: Option<u64>,
    /// The exclusive end of the previous page.
    #[schema(required)]
    previous: Option<u64>,
}

/// The query parameters for a page of records.
#[derive(Debug, Deserialize)]
pub(super) struct PageQuery {
    #[serde(default)]
    shard: u32,
    from: Option<String>,
    /// An offset or `end`. If set, the page holds the records just before that position, and `from` is ignored.
    before: Option<String>,
    count: Option<u64>,
}

/// A query that names a shard.
#[derive(Debug, Deserialize)]
pub(super) struct OfShard {
    #[serde(default)]
    shard: u32,
}

/// A shard to read from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Log<'a> {
    pub(super) client: &'a Client,
    pub(super) namespace: &'a str,
    pub(super) stream: &'a str,
    pub(super) shard: u32,
}

/// The result of one fetch.
pub(super) struct Step {
    /// The fetched records in offset order, starting at the requested offset.
    pub(super) records: Vec<(Record, Option<String>)>,
    /// The offset for the next fetch.
    pub(super) next: u64,
}

impl Log<'_> {
    /// Fetches batches starting at `from`, and drops the records outside `from..until`. At the end of the log,
    /// the result has no records and `next` does not advance.
    pub(super) async fn step(&self, from: u64, until: u64) -> Result<Step, Refusal> {
        let shard = FetchShard {
            shard: self.shard,
            offset: from,
            max_bytes: FETCH_BYTES,
            generation: None,
            last_generation: None,
        };
        let stream = FetchStream {
            namespace: self.namespace.into(),
            stream: self.stream.into(),
            incarnation: 0,
            shards: List::build([shard]).map_err(Refusal::invalid)?,
        };
        let fetch = RawFetch {
            max_bytes: FETCH_BYTES,
            min_bytes: 0,
            max_wait_ms: 0,
            committed: false,
            streams: List::build([stream]).map_err(Refusal::invalid)?,
        };
        let raw = self.client.raw();
        let mut fetched = raw.fetch(fetch.clone()).await?;
        let is_elsewhere = |found: FetchedShard| error(found.error) == Some(RawError::NotLeader);
        if fetched.iter().any(|(found, _)| is_elsewhere(found)) {
            let leader = raw.at_leader(self.stream, self.shard).await?;
            fetched = leader.fetch(fetch).await?;
        }
        let Some((found, batches)) = fetched.iter().next() else {
            return Err(Refusal::unavailable(
                "protocol",
                "the broker's answer does not include the shard",
            ));
        };
        match error(found.error) {
            None => unpack(batches.joined(), from, until),
            Some(RawError::OffsetOutOfRange) => {
                // Retention removed the records at this offset after the browser chose it.
                let message = format!("offset {from} is no longer retained");
                Err(Refusal::unavailable("offset_too_old", message).with_number(Some(found.start)))
            }
            Some(RawError::TopicAuthorizationFailed) => {
                let message = format!("your roles do not let you read stream {}", self.stream);
                Err(Refusal::forbidden("forbidden", message))
            }
            Some(RawError::UnknownTopicOrPartition) => Err(Refusal::not_found(format!(
                "there is no stream {}",
                self.stream
            ))),
            Some(why) => {
                let message = format!(
                    "shard {} of {} cannot be read: {}",
                    self.shard,
                    self.stream,
                    explain(why)
                );
                Err(Refusal::unavailable("shard_unavailable", message))
            }
        }
    }

    /// Returns at most `most` rows of `from..until`, and the offset at which to continue.
    async fn rows(
        &self,
        from: u64,
        until: u64,
        most: u64,
        extent: Extent,
    ) -> Result<(Vec<Row>, u64), Refusal> {
        let mut rows = Vec::new();
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let mut at = from;
        for _ in 0..FETCHES {
            if at >= until {
                break;
            }
            let step = self.step(at, until).await?;
            for (record, publisher) in step.records {
                if rows.len() == most {
                    return Ok((rows, record.offset.0));
                }
                rows.push(Row::of_record(self.shard, &record, publisher, extent));
            }
            if step.next <= at {
                break;
            }
            at = step.next;
        }
        Ok((rows, at.min(until)))
    }

    /// Returns the last `most` rows of `from..until`, and the offset at which reading stopped. At most `most`
    /// rows are in memory at a time.
    async fn last_rows(
        &self,
        from: u64,
        until: u64,
        most: u64,
    ) -> Result<(VecDeque<Row>, u64), Refusal> {
        let mut rows = VecDeque::new();
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        let mut at = from;
        for _ in 0..FETCHES {
            if at >= until {
                break;
            }
            let step = self.step(at, until).await?;
            let surplus = step.records.len().saturating_sub(most);
            for (record, publisher) in step.records.into_iter().skip(surplus) {
                if rows.len() == most {
                    rows.pop_front();
                }
                rows.push_back(Row::of_record(
                    self.shard,
                    &record,
                    publisher,
                    Extent::Preview,
                ));
            }
            if step.next <= at {
                // The log ends here, so there are no more records below `until`.
                at = until;
                break;
            }
            at = step.next;
        }
        Ok((rows, at.min(until)))
    }

    /// Resolves a start position to an offset.
    pub(super) async fn start_position(&self, text: &str, shard: &Shard) -> Result<u64, Refusal> {
        let from = match start_position::parse(text, SystemTime::now())? {
            StartPosition::Earliest => shard.start,
            StartPosition::Latest => shard.end,
            StartPosition::Offset(offset) => offset,
            StartPosition::Time(time) => {
                let found = self.client.offset_for_time(self.stream, self.shard, time);
                found.await?.unwrap_or(shard.end)
            }
        };
        check_range(from, shard)?;
        Ok(from)
    }
}

/// Refuses an offset that retention has removed, or that is past the shard's end.
fn check_range(requested: u64, shard: &Shard) -> Result<(), Refusal> {
    if requested < shard.start {
        let oldest = shard.start;
        return Err(felix_client::ReadFailed::TooOld { requested, oldest }.into());
    }
    if requested > shard.end {
        let next = shard.end;
        return Err(felix_client::ReadFailed::InFuture { requested, next }.into());
    }
    Ok(())
}

fn unpack(mut batches: Bytes, from: u64, until: u64) -> Result<Step, Refusal> {
    let malformed = |why: String| {
        Refusal::unavailable(
            "protocol",
            format!("the broker sent a malformed batch: {why}"),
        )
    };
    let mut step = Step {
        records: Vec::new(),
        next: from,
    };
    while !batches.is_empty() && step.next < until {
        let records = Records::new(&batches).map_err(|why| malformed(why.to_string()))?;
        let header = *records.header();
        let batch = batches.split_to(header.total_bytes().min(batches.len()));
        step.next = step.next.max(header.next_offset().0);
        if header.is_control() {
            continue;
        }
        let internal = internal_headers(&batch).map_err(|why| malformed(why.to_string()))?;
        let publisher = internal.publisher.map(str::to_owned);
        for record in records {
            let record = record.map_err(|why| malformed(why.to_string()))?;
            if (from..until).contains(&record.offset.0) {
                step.records.push((record, publisher.clone()));
            }
        }
    }
    Ok(step)
}

/// Returns a page of a shard's records, starting at the position `from` or ending just before `before`.
pub(super) async fn page(
    caller: Caller,
    Path((namespace, stream)): Path<(String, String)>,
    Query(wanted): Query<PageQuery>,
) -> Result<Json<Page>, Refusal> {
    let client = caller.client(&namespace).await?;
    let log = Log {
        client: &client,
        namespace: &namespace,
        stream: &stream,
        shard: wanted.shard,
    };
    let shard = streams::shard(&client, &namespace, &stream, wanted.shard).await?;
    let count = wanted.count.unwrap_or(ROWS_DEFAULT).clamp(1, ROWS);
    let page = match wanted.before.as_deref() {
        None => {
            let from = wanted.from.as_deref().unwrap_or("earliest");
            let from = log.start_position(from, &shard).await?;
            onwards(&log, &shard, from, count).await?
        }
        Some("end") => below(&log, &shard, shard.end, count).await?,
        Some(text) => {
            let before: u64 = text.parse().map_err(Refusal::invalid)?;
            below(&log, &shard, before.min(shard.end), count).await?
        }
    };
    Ok(Json(page))
}

async fn onwards(log: &Log<'_>, shard: &Shard, from: u64, count: u64) -> Result<Page, Refusal> {
    let (records, next) = log.rows(from, shard.end, count, Extent::Preview).await?;
    Ok(Page {
        shard: log.shard,
        from,
        start: shard.start,
        end: shard.end,
        records,
        next: Some(next).filter(|next| *next < shard.end),
        previous: Some(from).filter(|from| *from > shard.start),
    })
}

/// A short page this far from a shard's start may begin in a gap, such as a restore leaves. It then begins where the
/// gap does, so that the page before it has records.
const GAP_MIN: u64 = 1 << 26;

/// Returns the last `count` records before the offset `before`. Compaction leaves gaps, so the offset at which
/// those records start is unknown. The scanned range grows until it holds enough records, and shrinks if it holds
/// more bytes than one page may read.
async fn below(log: &Log<'_>, shard: &Shard, before: u64, count: u64) -> Result<Page, Refusal> {
    let mut window = Window::new(count);
    loop {
        let from = before.saturating_sub(window.span).max(shard.start);
        let (records, reached) = log.last_rows(from, before, count).await?;
        if reached < before && window.shrink() {
            continue;
        }
        let enough = records.len() as u64 >= count;
        if !enough && from > shard.start && window.grow() {
            continue;
        }
        let first = records.front().and_then(|row| row.offset);
        let from = if enough {
            first.unwrap_or(from)
        } else if from.saturating_sub(shard.start) > GAP_MIN {
            end_of_records(log.client, log.stream, log.shard, from).await?
        } else {
            from
        };
        return Ok(Page {
            shard: log.shard,
            from,
            start: shard.start,
            end: shard.end,
            records: records.into(),
            next: Some(before).filter(|before| *before < shard.end),
            previous: Some(from).filter(|from| *from > shard.start),
        });
    }
}

/// The size of the range of offsets to scan when paging backwards.
#[derive(Debug)]
struct Window {
    span: u64,
    most: u64,
    shrunk: bool,
}

impl Window {
    fn new(count: u64) -> Self {
        Self {
            span: count,
            most: count.saturating_mul(256),
            shrunk: false,
        }
    }

    fn grow(&mut self) -> bool {
        let may = !self.shrunk && self.span < self.most;
        if may {
            self.span = self.span.saturating_mul(4);
        }
        may
    }

    /// Shrinks the range to scan. Returns `false` if it was already a single offset.
    fn shrink(&mut self) -> bool {
        let may = self.span > 1;
        self.span = (self.span / 4).max(1);
        self.shrunk = true;
        may
    }
}

/// Returns one record in full.
pub(super) async fn one(
    caller: Caller,
    Path((namespace, stream, offset)): Path<(String, String, u64)>,
    Query(query): Query<OfShard>,
) -> Result<Json<Row>, Refusal> {
    let client = caller.client(&namespace).await?;
    let log = Log {
        client: &client,
        namespace: &namespace,
        stream: &stream,
        shard: query.shard,
    };
    let shard = streams::shard(&client, &namespace, &stream, query.shard).await?;
    check_range(offset, &shard)?;
    let until = offset.saturating_add(1);
    let (rows, _) = log.rows(offset, until, 1, Extent::Whole).await?;
    let row = rows.into_iter().next();
    row.map(Json)
        .ok_or_else(|| Refusal::not_found(format!("there is no record at offset {offset}")))
}

#[cfg(test)]
mod tests {
    use felix_model::{BatchBuilder, BatchOptions, Generation, Offset, patch};

    use super::*;

    fn batch(base: u64, count: u64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..count {
            builder.push(5, None, Some(b"x"), &[]).unwrap();
        }
        let mut bytes = builder.finish().unwrap();
        patch(&mut bytes, Offset(base), Generation(0));
        bytes.to_vec()
    }

    #[test]
    fn a_step_starts_at_the_requested_offset_inside_a_batch() {
        let batches = [batch(40, 30), batch(70, 30)].concat();
        let step = unpack(batches.into(), 57, 80).unwrap();
        let offsets: Vec<u64> = step
            .records
            .iter()
            .map(|(record, _)| record.offset.0)
            .collect();
        assert_eq!(offsets, (57..80).collect::<Vec<_>>());
        assert_eq!(step.next, 100);
    }

    #[test]
    fn a_window_never_grows_after_it_has_shrunk() {
        let mut window = Window::new(50);
        let mut growths = 0;
        while window.grow() {
            growths += 1;
        }
        assert_eq!((growths, window.span), (4, 12_800));
        assert!(window.shrink() && !window.grow());
        while window.shrink() {}
        assert_eq!(window.span, 1);
    }

    #[test]
    fn a_truncated_batch_is_refused() {
        let mut bytes = batch(0, 3);
        bytes.truncate(bytes.len() - 1);
        assert!(unpack(bytes.into(), 0, 9).is_err());
    }
}
