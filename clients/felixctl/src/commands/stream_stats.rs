//! Asks the brokers about a stream's contents and limits.

use std::ops::Range;
use std::time::Duration;

use felix_client::raw::{DescribedStream, List, RawDescribe, ShardHistory, StreamName};
use felix_client::{Client, PageLimits};
use felix_meta::StreamRecord;
use futures_util::StreamExt as _;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

use super::connect::connect;
use super::held::{HiddenOffsets, note_markers};
use super::sub::tail;
use super::{App, history};
use crate::output::Shape;
use crate::parse::show_time;

/// The minimum number of offsets that a shard skips after an operator accepts data loss.
const OFFSETS_SKIPPED: u64 = 1_000_000_000;

/// Only a restore takes a shard to this offset.
pub(super) const RESTORED_OFFSET_MIN: u64 = 1 << 48;

/// A restore that follows another within a second would skip fewer offsets than this.
const RESTORE_SKIPS_MIN: u64 = 1_000_000;

const RECORDS_MEANS: &str = "offsets from the oldest record to the newest, including transaction markers and aborted or compacted records";

/// The most shards to measure. Measuring opens each shard, so a longer list is shown without numbers.
const SHARDS_MAX: u64 = 1024;

/// How many streams are measured together, so that one with a shard that is down does not hold up the others.
const STREAMS_AT_ONCE: usize = 16;

/// The least time for finding a shard's last record if that is probably on disk, but may be in the history store.
const DISK_WAIT_MIN: Duration = Duration::from_secs(1);

/// The largest record that a stream accepts, if the broker reports it.
pub(super) async fn record_bytes_max(
    client: &Client,
    namespace: &str,
    stream: &str,
) -> Option<usize> {
    let described = without_shards(client, namespace, stream).await?;
    Some(described.max_record_bytes as usize)
}

/// Describes a stream, but not its shards. `None` if the broker does not answer.
pub(super) async fn without_shards(
    client: &Client,
    namespace: &str,
    stream: &str,
) -> Option<DescribedStream> {
    let request = RawDescribe {
        want_shards: false,
        ..describe(namespace, stream)?
    };
    let described = client.raw().describe(request).await.ok()?;
    described.streams.iter().next()
}

/// A stream's statistics, from its brokers. A field is `None` if it does not apply or could not be measured.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Contents {
    records: Option<u64>,
    records_means: Option<&'static str>,
    size_bytes: Option<u64>,
    newest: Option<String>,
    retention_exempt: Option<bool>,
    remote_bytes: Option<u64>,
    waiting_bytes: Option<u64>,
}

/// Fills in the contents of each stream. If the brokers do not answer, prints a note.
pub(super) async fn add_contents(app: &App, streams: &[StreamRecord], contents: &mut [Contents]) {
    let shards: u64 = streams.iter().map(|it| u64::from(it.shards)).sum();
    if app.output.shape == Shape::Name || shards == 0 {
        return;
    }
    if shards > SHARDS_MAX {
        return app
            .output
            .note("Too many shards to count; `felixctl stream info` counts one stream.");
    }
    // A history store that is down must leave time for the other streams.
    let store_deadline = Instant::now() + app.timeout() / 2;
    let measured = async {
        let settings = app.settings()?;
        let client = connect(app, &settings).await?;
        let mut measuring = Vec::new();
        for (stream, contents) in streams.iter().zip(&mut *contents) {
            measuring.push(add_to_stream(
                app,
                &client,
                stream,
                contents,
                store_deadline,
            ));
        }
        futures_util::stream::iter(measuring)
            .buffer_unordered(STREAMS_AT_ONCE)
            .collect::<()>()
            .await;
        client.close().await;
        Ok::<_, crate::exit::Failure>(())
    };
    let measured = tokio::time::timeout(app.timeout(), Box::pin(measured)).await;
    match measured {
        Ok(Ok(())) => {}
        Ok(Err(failure)) => app
            .output
            .note(&format!("Records and sizes are missing: {failure}")),
        Err(_) => {
            for (stream, contents) in streams.iter().zip(contents) {
                if contents.records.is_none() {
                    warn_of_missing(app, stream, "the brokers took too long");
                }
            }
        }
    }
}

async fn add_to_stream(
    app: &App,
    client: &Client,
    stream: &StreamRecord,
    contents: &mut Contents,
    store_deadline: Instant,
) {
    let mut places = Vec::new();
    if stream.may_have_history {
        let found = measure_history(app, client, stream, contents).await;
        places = found.unwrap_or_default();
    }
    let measured = measure(app, client, stream, contents, &places, store_deadline).await;
    if measured.is_some() {
        explain(app, client, stream, contents).await;
    }
}

fn warn_of_missing(app: &App, stream: &StreamRecord, why: &str) {
    let name = &stream.stream;
    app.output.warn(&format!(
        "the records and size of stream {name} are missing: {why}"
    ));
}

/// Adds one stream's statistics. If a request is refused or a shard cannot answer, stops and keeps the statistics
/// gathered so far. `places` describes the shards of a stream with history.
async fn measure(
    app: &App,
    client: &Client,
    stream: &StreamRecord,
    contents: &mut Contents,
    places: &[ShardHistory],
    store_deadline: Instant,
) -> Option<()> {
    let name = stream.stream.as_str();
    let request = describe(stream.namespace.as_str(), name)?;
    let described = client.raw().describe_at_leaders(request).await.ok()?;
    let described = described.iter().find(|it| it.error == 0)?;
    let shards: Vec<_> = described.shards.iter().collect();
    if let Some(index) = shards.iter().position(|it| it.error != 0) {
        warn_of_missing(app, stream, &format!("shard {index} is unavailable"));
        return None;
    }
    let records: u64 = shards
        .iter()
        .map(|it| it.high_watermark.saturating_sub(it.start))
        .sum();
    contents.records = Some(records);
    contents.retention_exempt = Some(is_exempt(described));
    if !described.is(DescribedStream::DURABLE) {
        return None;
    }
    contents.size_bytes = Some(shards.iter().map(|it| it.bytes).sum());
    let mut records = 0_u64;
    let mut newest = None;
    for (index, shard) in (0..).zip(&shards) {
        // Offsets in the history store are counted without a read, because the store may be down.
        let place = places.iter().find(|it| it.shard == index);
        let local_start = place.map_or(0, |it| it.local_start).max(shard.start);
        let is_failing = place.and_then(history::problem).is_some();
        if is_failing && shard.high_watermark <= local_start {
            records += shard.high_watermark.saturating_sub(shard.start);
            continue;
        }
        let deadline = if local_start == shard.start {
            Instant::now() + app.timeout()
        } else if local_start < shard.high_watermark {
            store_deadline.max(Instant::now() + DISK_WAIT_MIN)
        } else {
            store_deadline
        };
        let reading = tail::last_records(client, name, index, shard.high_watermark, 1);
        let Ok(last) = timeout_at(deadline, reading).await else {
            app.output.warn(&format!(
                "the history of {name}: the store did not return the newest record of shard {index} in time; see `felixctl history status {name}`"
            ));
            records += shard.high_watermark.saturating_sub(shard.start);
            continue;
        };
        let last = last.ok()?;
        let Some(&tail::RecordStamp {
            offset: last,
            micros,
        }) = last.back()
        else {
            continue;
        };
        records += local_start.min(last + 1).saturating_sub(shard.start);
        records += count(client, name, index, local_start..last + 1).await?;
        newest = newest.max(i64::try_from(micros / 1_000).ok());
    }
    contents.records = Some(records);
    contents.records_means = Some(RECORDS_MEANS);
    contents.newest = newest.map(show_time);
    Some(())
}

/// Adds the bytes that a stream has in the history store, and those that wait for upload. Warns of any problem, and
/// returns the state of each shard.
async fn measure_history(
    app: &App,
    client: &Client,
    stream: &StreamRecord,
    contents: &mut Contents,
) -> Option<Vec<ShardHistory>> {
    let name = stream.stream.as_str();
    let raw = client.raw().stream(stream.namespace.as_str(), name).ok()?;
    let shards = history::shards(&raw, stream.shards).await.ok()?;
    contents.remote_bytes = Some(shards.iter().map(|it| it.remote_bytes).sum());
    contents.waiting_bytes = Some(shards.iter().map(|it| it.waiting_bytes).sum());
    if let Some(problem) = shards.iter().find_map(history::problem) {
        let see = format!("see `felixctl history status {name}`");
        app.output
            .warn(&format!("the history of {name}: {problem}; {see}"));
    }
    Some(shards)
}

/// Warns if transactions make a stream's `records` count too low or too high.
async fn explain(app: &App, client: &Client, stream: &StreamRecord, contents: &Contents) {
    let name = stream.stream.as_str();
    let held = HiddenOffsets::ask(client, stream.namespace.as_str(), name, 0..stream.shards).await;
    held.warn(app.output, None);
    if held.may_have_markers && contents.records > Some(0) {
        note_markers(app.output, "records", name);
    }
}

/// Counts a shard's records by subtracting offsets. The count excludes control records before the first real record,
/// and the offsets that were skipped after an accepted loss or a restore.
async fn count(client: &Client, stream: &str, shard: u32, offsets: Range<u64>) -> Option<u64> {
    let limits = PageLimits {
        records: 1,
        ..PageLimits::default()
    };
    let mut from = offsets.start;
    let mut records = 0;
    while from < offsets.end {
        let page = client.stream_read(stream, shard, from, limits).await.ok()?;
        let Some(first) = page.records.first().map(|record| record.offset) else {
            from = Some(page.next_offset).filter(|next| *next > from)?;
            continue;
        };
        // Advance by the size of the smallest gap that data loss can leave. Such a step cannot pass over a whole gap.
        // So the range just covered holds records, followed at most by the start of one gap.
        let mut step = OFFSETS_SKIPPED;
        if first >= RESTORED_OFFSET_MIN {
            // Another restore soon after leaves a smaller gap. Find any that would change the count by much.
            step = (offsets.end.saturating_sub(first) / 4).clamp(RESTORE_SKIPS_MIN, step);
        }
        from = offsets.end.min(first + step + 1);
        let mut end = from;
        if from < offsets.end {
            let last = tail::last_records(client, stream, shard, from, 1).await;
            end = last.ok()?.back()?.offset + 1;
        }
        records += end.saturating_sub(first);
    }
    Some(records)
}

fn is_exempt(stream: &DescribedStream) -> bool {
    stream.is(DescribedStream::HAS_COMMITS) && !stream.is(DescribedStream::RETENTION_COVERS_COMMITS)
}

fn describe(namespace: &str, stream: &str) -> Option<RawDescribe> {
    let name = StreamName {
        namespace: namespace.into(),
        stream: stream.into(),
    };
    Some(RawDescribe {
        streams: Some(List::build([name]).ok()?),
        want_shards: true,
    })
}
