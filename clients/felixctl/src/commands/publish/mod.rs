//! `pub`: publishes its input in rounds, and tracks which lines are stored.
//!
//! A round sends the records that have been read so far, and waits for every answer before the next round starts. So
//! a refused batch can be resent in order, and a failure or Ctrl-C leaves nothing in flight.

mod input;
mod record;
mod sender;
mod tally;

use std::time::{Duration, SystemTime};

use felix_client::{CallFailed, Client, Error, PublishFailed, ReconnectPolicy, Retry};
use indicatif::ProgressBar;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use self::input::{Input, Line};
use self::sender::{Batch, Router, Sender, Stored};
use self::tally::{REFUSED_LINE, Tally};
use super::connect::{connect_with, failure};
use super::sub::reading::named;
use super::{App, schedule, stream_stats};
use crate::cli::Pub;
use crate::exit::Failure;
use crate::output::Listing;
use crate::parse::LineSet;
use crate::progress::{self, Unit};
use crate::settings::Settings;

/// The limits on the size of one round. They also bound how many records a lost connection can leave unconfirmed.
const ROUND_RECORDS_MAX: usize = 1024;
const ROUND_BYTES_MAX: usize = 1 << 20;
/// The shortest pause before a refused batch is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn run(app: &App, args: &Pub) -> Result<(), Failure> {
    let due = schedule::due(app, args)?;
    let settings = app.settings()?;
    let mut input = Input::open(args, app.output)?;
    let mut stop = Stop::listen()?;
    let policy = ReconnectPolicy::default().give_up_after(app.timeout());
    let client = stop.or(connect_with(app, &settings, policy)).await??;
    let open = || async {
        let layout = layout(&client, &settings, args).await?;
        let sender = Sender::open(&client, args, due).await;
        Ok((layout, sender.map_err(|error| failure(&error))?))
    };
    let opened = named(app, &settings, &args.stream, args.wait, open);
    let (layout, sender) = stop.or(opened).await??;
    let Layout {
        router,
        record_bytes_max,
    } = layout;
    let mut rounds = Rounds {
        app,
        args,
        sender,
        router,
        record_bytes_max,
        window: 1,
        delay_end: due.filter(|_| args.after.is_some() && args.reads_lines()),
        stop,
        tally: Tally::new(args),
        ids: schedule::listing(app),
        progress: progress_bar(app, args),
    };
    let published = rounds.publish(&mut input).await;
    let Rounds {
        tally,
        ids,
        progress,
        mut stop,
        ..
    } = rounds;
    progress.finish_and_clear();
    if tally.unknown.is_empty() {
        // The outcome is already known, so Ctrl-C here only skips the clean close.
        let _ = stop.or(client.close()).await;
    }
    let listed = args.is_scheduled() && (published.is_ok() || tally.records > 0);
    let printed = if listed { ids.finish() } else { Ok(()) };
    tally.warn_of_repeats(app.output);
    let published = named(app, &settings, &args.stream, None, || async {
        published.clone()
    })
    .await;
    published
        .and_then(|()| Ok(printed?))
        .map_err(|failure| tally.explain(failure))?;
    if listed {
        Ok(())
    } else {
        tally.report(app.output)
    }
}

/// The facts about a stream that decide how records are put into batches.
struct Layout {
    router: Router,
    record_bytes_max: usize,
}

/// Fetches the stream's shard count and record size limit. A single record needs neither, unless `--wait` is given.
async fn layout(client: &Client, settings: &Settings, args: &Pub) -> Result<Layout, Failure> {
    let mut router = Router {
        width: None,
        keep_shards: args.keep_shards,
    };
    if !args.reads_lines() && args.count == 1 && args.wait.is_none() {
        return Ok(Layout {
            router,
            record_bytes_max: 0,
        });
    }
    let (width, limit) = tokio::join!(
        client.stream_shards(&args.stream),
        stream_stats::record_bytes_max(client, settings.namespace(), &args.stream),
    );
    router.width = Some(width?);
    // If the broker does not report its limit, send each record alone.
    Ok(Layout {
        router,
        record_bytes_max: limit.unwrap_or(0),
    })
}

fn progress_bar(app: &App, args: &Pub) -> ProgressBar {
    let typed = std::io::IsTerminal::is_terminal(&std::io::stdin());
    match (args.reads_lines(), args.count) {
        _ if args.is_scheduled() && app.output.terminal => ProgressBar::hidden(),
        (true, _) if !typed => progress::bar("publishing", None, Unit::Things),
        (false, count @ 2..) => progress::bar("publishing", Some(count), Unit::Things),
        _ => ProgressBar::hidden(),
    }
}

struct Rounds<'a> {
    app: &'a App,
    args: &'a Pub,
    sender: Sender,
    router: Router,
    /// The stream's record size limit. A record that may exceed it is sent in its own round, so that a refusal does not
    /// affect other records.
    record_bytes_max: usize,
    /// The maximum number of records in the next round. It shrinks when the broker throttles, so that one large batch
    /// does not use up a quota that other publishers share.
    window: usize,
    /// When the delay of `--in` ends for input lines. Cleared once the user is warned that it has.
    delay_end: Option<SystemTime>,
    stop: Stop,
    tally: Tally<'a>,
    ids: Listing,
    progress: ProgressBar,
}

impl Rounds<'_> {
    async fn publish(&mut self, input: &mut Input) -> Result<(), Failure> {
        let mut warned = false;
        while let Some(first) = self.stop.or(input.next()).await?? {
            if self.delay_end.is_some_and(|end| end <= SystemTime::now()) {
                self.delay_end = None;
                self.app.output.warn(
                    "--in counts from the start of the command and has run out, so the remaining lines are delivered now",
                );
            }
            let lines = self.fill(first, input);
            let moves = |line: &Line| {
                line.record
                    .shard
                    .is_some_and(|shard| shard != self.router.shard(&line.record))
            };
            if !warned && lines.iter().any(moves) {
                warned = true;
                self.app.output.warn(
                    "some records go to a different shard than they were exported from; \
                     --keep-shards prevents this",
                );
            }
            self.round(self.sender.batches(lines, self.router)).await?;
            self.progress.set_position(self.tally.records);
            self.window = (self.window * 2).clamp(1, ROUND_RECORDS_MAX);
        }
        Ok(())
    }

    fn fill(&self, first: Line, input: &mut Input) -> Vec<Line> {
        let mut room = match first.record.bytes() {
            bytes if bytes > self.record_bytes_max => 0,
            bytes => ROUND_BYTES_MAX.saturating_sub(bytes),
        };
        let mut lines = vec![first];
        while lines.len() < self.window
            && let Some(line) = input.next_if(|it| it.bytes() <= room.min(self.record_bytes_max))
        {
            room -= line.record.bytes();
            lines.push(line);
        }
        lines
    }

    /// Sends batches, and resends refused ones, until all are stored. Gives up if no batch is stored for the length of
    /// `--timeout`. That timer starts after the first pause, and is reset whenever a batch is stored.
    async fn round(&mut self, mut batches: Vec<Batch>) -> Result<(), Failure> {
        let mut deadline = None;
        loop {
            let sent = batches.len();
            let refused = self.attempt(batches).await?;
            if refused.len() < sent {
                deadline = None;
            }
            let expired = deadline.is_some_and(|deadline| Instant::now() > deadline);
            let mut pause = RETRY_PAUSE;
            for (batch, error) in &refused {
                match self.pause_after(error) {
                    Some(asked) if !expired => pause = pause.max(asked),
                    _ => return Err(self.failure(batch, error)),
                }
            }
            if refused.is_empty() {
                return Ok(());
            }
            self.progress
                .set_message("publishing, slowed down by the broker");
            self.window /= if pause > 2 * RETRY_PAUSE { 4 } else { 1 };
            self.stop.or(tokio::time::sleep(pause)).await?;
            deadline = deadline.or_else(|| Instant::now().checked_add(self.app.timeout()));
            batches = refused.into_iter().map(|(batch, _)| batch).collect();
        }
    }

    /// Sends batches once, counts the answers, and returns the batches that failed.
    async fn attempt(&mut self, batches: Vec<Batch>) -> Result<Vec<(Batch, Error)>, Failure> {
        batches
            .iter()
            .for_each(|batch| self.tally.add_unknown(batch));
        let mut sending = Box::pin(self.sender.send(&batches, self.app.timeout()));
        // The first Ctrl-C waits for the answers; a second one does not.
        let (answers, interrupted) = match self.stop.or(&mut sending).await {
            Ok(answers) => (answers, None),
            Err(interrupted) => (self.stop.or(&mut sending).await?, Some(interrupted)),
        };
        drop(sending);
        self.tally.unknown = LineSet::default();
        let mut refused = Vec::new();
        let mut ids = Vec::new();
        for (batch, answer) in batches.into_iter().zip(answers) {
            match answer {
                Ok(Stored::Appended(offset)) => self.tally.add_stored(&batch, offset),
                Ok(Stored::Scheduled(record)) => {
                    self.tally.add_stored(&batch, None);
                    self.tally.repeated += u64::from(record.repeated);
                    ids.push(schedule::scheduled_row(&record));
                }
                Err(error) => {
                    if error.retry() == Retry::OutcomeUnknown {
                        self.tally.add_unknown(&batch);
                    }
                    refused.push((batch, error));
                }
            }
        }
        self.ids.push(ids)?;
        interrupted.map_or(Ok(refused), Err)
    }

    /// How long to wait before sending again; `None` if that is unsafe or will not help.
    fn pause_after(&self, error: &Error) -> Option<Duration> {
        let (Error::Call(CallFailed::Refused(refused))
        | Error::Publish(PublishFailed::Call(CallFailed::Refused(refused)))) = error
        else {
            return None;
        };
        let passes = match refused.code.as_str() {
            "overloaded" => refused.reason.as_deref() != Some("storage_full"),
            "shard_unavailable" | "not_leader" | "draining" => self.tally.records > 0,
            _ => false,
        };
        let asked = if let Retry::RetryAfter(after) = refused.retry {
            after
        } else {
            Duration::ZERO
        };
        (passes && refused.retry.is_safe()).then_some(asked)
    }

    fn failure(&self, batch: &Batch, error: &Error) -> Failure {
        let mut failure = failure(error);
        if let Some(line) = batch.lines.first().filter(|_| self.args.reads_lines()) {
            failure.message = format!("line {}: {}", line.numbers.end(), failure.message);
            if batch.lines.len() == 1 && is_oversize(error) {
                failure = failure.with_detail(REFUSED_LINE, *line.numbers.end());
            }
        }
        failure
    }
}

fn is_oversize(error: &Error) -> bool {
    let (Error::Call(CallFailed::Refused(refused))
    | Error::Publish(PublishFailed::Call(CallFailed::Refused(refused)))) = error
    else {
        return error.code() == "too_large";
    };
    refused.reason.as_deref() == Some("record_bytes")
}

/// Ctrl-C and SIGTERM.
struct Stop {
    interrupt: Signal,
    terminate: Signal,
}

impl Stop {
    fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Runs `work`, unless a signal arrives first.
    fn or<T>(&mut self, work: impl Future<Output = T>) -> impl Future<Output = Result<T, Failure>> {
        let work = Box::pin(work);
        async {
            tokio::select! {
                biased;
                _ = self.interrupt.recv() => Err(Failure::interrupted()),
                _ = self.terminate.recv() => Err(Failure::interrupted()),
                done = work => Ok(done),
            }
        }
    }
}
