//! Opens a stream's shards and prints their records, for `sub` and `read`.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::time::{Duration, UNIX_EPOCH};

use felix_client::{
    Batch, Client, Event, LogId, LogPosition, MergedSubscription, PageLimits, ReadFailed, Signal,
    SubscribeAll, Subscription,
};

use crate::cli::Presentation;
use crate::commands::App;
use crate::commands::backup::now_ms;
use crate::commands::connect::{is_unknown_name, waiting};
use crate::exit::Failure;
use crate::output::{Format, ReadRecord, Shape, escape_json, write_for_people};
use crate::parse::Start;
use crate::settings::Settings;

/// Prints records until the count is reached or the output is closed.
pub(super) struct Printer {
    pub(in crate::commands) stream: String,
    /// Whether lines on a terminal begin with the stream's name.
    pub(super) shows_stream: bool,
    pub(in crate::commands) progress: indicatif::ProgressBar,
    shape: Shape,
    terminal: bool,
    format: Option<Format>,
    left: Option<u64>,
    line: Vec<u8>,
    /// The id of the log that the next batch comes from. If it is set, JSON output includes each record's `position`.
    pub(in crate::commands) log: Option<LogId>,
}

/// Whether to keep printing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Printed {
    More,
    Enough,
}

impl Printer {
    pub(in crate::commands) fn new(app: &App, stream: &str, show: &Presentation) -> Self {
        Self {
            stream: stream.to_owned(),
            shows_stream: false,
            progress: indicatif::ProgressBar::hidden(),
            shape: app.output.shape,
            terminal: app.output.terminal,
            format: show.format.clone(),
            left: show.count,
            line: Vec::new(),
            log: None,
        }
    }

    /// Prints the events of a batch whose offsets are below `until`. Returns [`Printed::Enough`] once the count is
    /// reached or the pipe is closed, as by `| head`.
    pub(in crate::commands) fn print(
        &mut self,
        batch: &Batch,
        until: Option<u64>,
    ) -> Result<Printed, Failure> {
        self.line.clear();
        let mut skipped = batch.skipped_before();
        let mut printed = if self.left == Some(0) {
            Printed::Enough
        } else {
            Printed::More
        };
        for event in batch.events() {
            if printed == Printed::Enough {
                break;
            }
            if until.is_some_and(|until| event.offset.is_some_and(|offset| offset >= until)) {
                break;
            }
            self.write(event, std::mem::take(&mut skipped));
            if let Some(left) = &mut self.left {
                *left -= 1;
                if *left == 0 {
                    printed = Printed::Enough;
                }
            }
        }
        let mut out = io::stdout().lock();
        match out.write_all(&self.line).and_then(|()| out.flush()) {
            Ok(()) => Ok(printed),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Printed::Enough),
            Err(error) => Err(error.into()),
        }
    }

    fn write(&mut self, event: Event, skipped_before: u64) {
        self.progress.inc(1);
        let seen = seen(&self.stream, event, skipped_before);
        match (&self.format, self.shape) {
            (Some(format), _) => format.write(&seen, self.terminal, &mut self.line),
            (None, Shape::Json | Shape::Ndjson) => {
                let mut json = seen.json();
                if let (Some(fields), Some(log), Some(offset)) =
                    (json.as_object_mut(), self.log, seen.offset)
                {
                    let next = LogPosition {
                        log,
                        offset: offset.saturating_add(1),
                    };
                    fields.insert("position".into(), next.to_string().into());
                }
                self.line
                    .extend_from_slice(escape_json(&json.to_string()).as_bytes());
                self.line.push(b'\n');
            }
            (None, _) if self.terminal => {
                if self.shows_stream {
                    self.line.extend(self.stream.bytes().chain(*b"  "));
                }
                write_for_people(&seen, &mut self.line);
            }
            (None, _) => Format::raw().write(&seen, false, &mut self.line),
        }
    }
}

/// An event in the form that is printed.
pub(crate) fn seen(stream: &str, event: Event, skipped_before: u64) -> ReadRecord {
    ReadRecord {
        stream: stream.to_owned(),
        shard: event.shard,
        offset: event.offset,
        timestamp_ms: event
            .timestamp_micros
            .map(|micros| i64::try_from(micros / 1_000).unwrap_or(i64::MAX)),
        headers: event.headers.iter().collect(),
        key: event.key,
        value: (!event.is_tombstone).then_some(event.payload),
        skipped_before,
        publisher: event.publisher.map(|name| name.to_string()),
    }
}

/// One shard or all of them.
pub(super) enum Reader {
    One(Box<Subscription>),
    All(MergedSubscription),
}

impl Reader {
    /// Subscribes to the named shard, or to all shards. Asks for whole records, with keys and headers.
    pub(in crate::commands) async fn open(
        app: &App,
        settings: &Settings,
        client: &Client,
        stream: &str,
        from: Start,
        show: &Presentation,
    ) -> Result<Self, Failure> {
        let start = client_start(from);
        let attempt = || async {
            let opened = match show.shard {
                Some(shard) => {
                    let one = client.subscribe(stream).shard(shard).from(start).records();
                    one.await.map(|one| Self::One(Box::new(one)))
                }
                None => Self::open_all(client.subscribe_all(stream).from(start)).await,
            };
            Ok(opened?)
        };
        named(app, settings, stream, show.wait, attempt).await
    }

    pub(super) async fn open_all(whole: SubscribeAll) -> Result<Self, ReadFailed> {
        whole.records().await.map(Self::All)
    }

    /// The next offset. `None` when reading several shards or an in-memory stream.
    pub(in crate::commands) fn position(&self) -> Option<u64> {
        match self {
            Self::One(shard) => shard.position(),
            Self::All(_) => None,
        }
    }

    /// The subscription to one of the shards that are read.
    pub(in crate::commands) fn shard(&self, shard: u32) -> Option<&Subscription> {
        match self {
            Self::One(one) => Some(one),
            Self::All(all) => all.shard(shard),
        }
    }

    /// The next batch or signal from any shard, or `None` at the end. Cancel-safe.
    pub(in crate::commands) async fn next(&mut self) -> Result<Option<(u32, Signal)>, Failure> {
        match self {
            Self::One(shard) => {
                let number = shard.shard();
                Ok(shard.next_signal().await?.map(|signal| (number, signal)))
            }
            Self::All(shards) => shards.next_signal().await.map_err(|failed| {
                let failure = Failure::from(failed.why);
                Failure {
                    message: format!("shard {}: {}", failed.shard, failure.message),
                    ..failure
                }
            }),
        }
    }
}

/// Runs a request on a stream. If the stream does not exist, waits for as long as `--wait` allows, and then fails and
/// suggests similar names.
pub(in crate::commands) async fn named<T, F: Future<Output = Result<T, Failure>>>(
    app: &App,
    settings: &Settings,
    stream: &str,
    wait: Option<Duration>,
    attempt: impl FnMut() -> F,
) -> Result<T, Failure> {
    match waiting(wait, &format!("stream {stream}"), attempt).await {
        Err(failure) if is_unknown_name(&failure) => {
            let matches =
                crate::commands::collection::matches(app, settings, "stream", stream).await;
            Err(failure.suggesting("stream", stream, matches))
        }
        answer => answer,
    }
}

/// Like [`named`], but for a command without `--wait`, so the error does not suggest that flag.
pub(in crate::commands) async fn existing<T, F: Future<Output = Result<T, Failure>>>(
    app: &App,
    settings: &Settings,
    stream: &str,
    attempt: impl FnMut() -> F,
) -> Result<T, Failure> {
    let mut answer = named(app, settings, stream, None, attempt).await;
    if let Err(failure) = &mut answer
        && is_unknown_name(failure)
    {
        failure.hint = None;
    }
    answer
}

pub(in crate::commands) fn client_start(from: Start) -> felix_client::Start {
    match from {
        Start::Latest => felix_client::Start::Latest,
        Start::Earliest => felix_client::Start::Earliest,
        Start::Offset(offset) => felix_client::Start::Offset(offset),
        Start::Position(position) => felix_client::Start::Position(position),
        Start::At(_) | Start::Ago(_) => {
            let ms = from.moment_ms(now_ms()).unwrap_or_default();
            let ms = u64::try_from(ms).unwrap_or_default();
            felix_client::Start::Time(UNIX_EPOCH + Duration::from_millis(ms))
        }
    }
}

/// Reports a subscription's signal on standard error, because standard output is for records.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other signals print nothing"
)]
pub(super) fn report_signal(shard: u32, signal: &Signal) {
    let at = |at: &Option<u64>| at.map_or_else(String::new, |at| format!(" at offset {at}"));
    match signal {
        Signal::Resumed { at: Some(offset) } => {
            eprintln!("shard {shard}: reconnected, continuing at offset {offset}");
        }
        Signal::Resumed { at: None } => {
            eprintln!("shard {shard}: reconnected; records published in the meantime were missed");
        }
        Signal::Moved { broker, .. } => eprintln!("shard {shard}: now read from {broker}"),
        Signal::Reset { cause, from, at } => {
            eprintln!(
                "shard {shard}: the log was {cause}; continuing at offset {at} instead of {from}"
            );
        }
        Signal::Lagged { lost: 0, .. } => {}
        Signal::Lagged { lost, at: next } => {
            eprintln!(
                "shard {shard}: {lost} records were lost, continuing{}",
                at(next)
            );
        }
        _ => {}
    }
}

/// Returns the current end offset of each shard. It asks for an offset past the end, and takes the real end from the
/// broker's refusal.
pub(in crate::commands) async fn ends(
    client: &Client,
    stream: &str,
    shard: Option<u32>,
) -> Result<BTreeMap<u32, u64>, Failure> {
    let shards = match shard {
        Some(shard) => shard..shard.saturating_add(1),
        None => {
            let width = client
                .stream_shards(stream)
                .await
                .map_err(ReadFailed::from)?;
            0..width.shards
        }
    };
    let mut ends = BTreeMap::new();
    for shard in shards {
        let past = client
            .stream_read(stream, shard, u64::MAX, PageLimits::default())
            .await;
        let end = match past {
            Err(ReadFailed::InFuture { next, .. }) => next,
            Err(failed) => return Err(failed.into()),
            Ok(page) => page.next_offset,
        };
        ends.insert(shard, end);
    }
    Ok(ends)
}
