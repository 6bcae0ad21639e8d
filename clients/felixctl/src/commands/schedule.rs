//! `pub --at | --in` and `schedule add | ls | run | cancel`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use felix_client::{CallFailed, Client, Record, Recurrence, Schedule, ScheduledRecord, Waiting};
use felix_engine::groups::{Cron, limits};
use felix_model::TimeMs;
use futures_util::future::try_join_all;
use serde_json::Value;

use super::App;
use super::connect::connect;
use super::partial::{Partial, is_outage};
use super::sub::reading::existing;
use crate::cli::{Pub, ScheduleCommand};
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{Columns as _, Listing, Report, counted, json_text, row};
use crate::parse::{show_duration, show_time};

/// How far ahead a broker accepts a scheduled record.
const AHEAD_MAX: Duration = Duration::from_millis(limits::SHELVED_MS_MAX);

/// How many runs `schedule add` prints.
const RUNS_SHOWN: usize = 3;

const CANCELLED_AT_ONCE: usize = 1000;

row! {
    pub(super) struct ScheduledRow {
        id: String,
        shard: u32,
        due: Option<String>,
        due_ms: u64,
        /// Only the JSON of `schedule add` has it.
        next_runs: Vec<Option<String>>,
    }
}

/// When the records of `pub` are due; `None` when they are published now.
pub(super) fn due(app: &App, args: &Pub) -> Result<Option<SystemTime>, Failure> {
    let now = SystemTime::now();
    let (flag, due) = match (args.at, args.after) {
        (Some(at_ms), _) => (
            "--at",
            UNIX_EPOCH + Duration::from_millis(at_ms.max(0).unsigned_abs()),
        ),
        (None, Some(after)) => ("--in", now + after),
        (None, None) => return Ok(None),
    };
    felix_client::Refused::check_due(due).map_err(CallFailed::from)?;
    if args.at.is_some() && felix_process::is_zone_unknown() {
        app.output
            .warn("TZ names no known time zone, so a time without a zone is read as UTC");
    }
    match due.duration_since(now) {
        Ok(ahead) if ahead > AHEAD_MAX => {
            let message = format!(
                "{flag} is {} ahead; the limit is ten years",
                show_duration(ahead)
            );
            return Err(Failure::new(Exit::Refused, message).with_code("limit_exceeded"));
        }
        Ok(_) => {}
        Err(past) => app.output.warn(&format!(
            "--at is {} in the past, so the records are delivered now",
            show_duration(past.duration())
        )),
    }
    Ok(Some(due))
}

/// Creates the listing in which `pub` prints one [`scheduled_row`] per scheduled record.
pub(super) fn listing(app: &App) -> Listing {
    Listing::new(
        app.output,
        "felixctl.pub.scheduled/1",
        &ScheduledRow::without(&["next_runs"]),
    )
}

pub(super) fn scheduled_row(scheduled: &ScheduledRecord) -> ScheduledRow {
    ScheduledRow {
        id: scheduled.id.clone(),
        shard: scheduled.shard,
        due_ms: scheduled.due_ms,
        due: time(scheduled.due_ms),
        next_runs: Vec::new(),
    }
}

fn time(ms: u64) -> Option<String> {
    i64::try_from(ms).ok().map(show_time)
}

pub(super) async fn run(app: &App, command: &ScheduleCommand) -> Result<(), Failure> {
    let stream = match command {
        ScheduleCommand::Resume { stream, .. } => {
            return super::restore_one::resume_schedules(app, stream.as_deref()).await;
        }
        ScheduleCommand::Add { stream, .. }
        | ScheduleCommand::Ls { stream, .. }
        | ScheduleCommand::Run { stream, .. }
        | ScheduleCommand::Cancel { stream, .. } => stream,
    };
    if let ScheduleCommand::Cancel {
        added_by: Some(owner),
        yes,
        ..
    } = command
    {
        let what =
            format!("every scheduled record and schedule that {owner} added to stream {stream}");
        confirm::destroy(&what, stream, (*yes).into())?;
    }
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let attempt = || async {
        let schedule = client.schedule(stream)?;
        match command {
            ScheduleCommand::Add {
                id,
                value,
                cron,
                time_zone,
                missed,
                key,
                ..
            } => {
                let mut recurrence = Recurrence::new(cron);
                recurrence.time_zone = time_zone.clone();
                recurrence.missed = *missed;
                let mut record = Record::new(value.clone());
                if let Some(key) = key {
                    record = record.key(key.clone());
                }
                let added = schedule.add_recurring(id, &recurrence, record).await;
                Ok(ScheduleOutcome::Added(added?, recurrence))
            }
            ScheduleCommand::Ls { limit, after, .. } => {
                let page = schedule.page(after.as_deref(), *limit).await?;
                // The rest of the list may be empty.
                let has_more = page.next.is_some()
                    && !schedule
                        .page(page.next.as_deref(), 1)
                        .await?
                        .records
                        .is_empty();
                Ok(ScheduleOutcome::Listed(
                    page.records,
                    page.next.filter(|_| has_more),
                ))
            }
            ScheduleCommand::Run { id, .. } => Ok(match schedule.run_now(id).await? {
                true => ScheduleOutcome::Started(id.clone()),
                false => ScheduleOutcome::Missing(id.clone()),
            }),
            ScheduleCommand::Resume { .. } => unreachable!("it needs no broker"),
            ScheduleCommand::Cancel {
                id: None, added_by, ..
            } => {
                let owner = added_by.clone().unwrap_or_default();
                let count = cancel_all_of(&schedule, &owner).await?;
                Ok(ScheduleOutcome::CancelledAll(owner, count))
            }
            ScheduleCommand::Cancel { id: Some(id), .. } => Ok(match schedule.cancel(id).await? {
                true => ScheduleOutcome::Cancelled(id.clone()),
                false => ScheduleOutcome::Missing(id.clone()),
            }),
        }
    };
    let done = existing(app, &settings, stream, attempt).await;
    // Only a broker can read a cursor, so a list with `--after` cannot be continued shard by shard.
    if let ScheduleCommand::Ls {
        limit, after: None, ..
    } = command
        && let Err(failure) = &done
        && is_outage(failure)
    {
        let listed = Box::pin(list_by_shard(app, &client, stream, *limit)).await;
        client.close().await;
        listed?;
        // Even if every shard has answered by now, the rows lack `added_by`.
        return Err(failure.clone());
    }
    client.close().await;
    let changes_every_shard = matches!(
        command,
        ScheduleCommand::Add { .. } | ScheduleCommand::Cancel { .. }
    );
    let done = done.map_err(|failure| {
        let is_overloaded = failure.code.as_deref() == Some("overloaded");
        if changes_every_shard && failure.exit == Exit::Unavailable && !is_overloaded {
            failure.with_hint(
                "the change may have been made on the shards that answered; repeat it when `felixctl shard ls` shows all of them up",
            )
        } else {
            failure
        }
    });
    match done? {
        ScheduleOutcome::Added(added, recurrence) => report_added(app, &added, recurrence),
        ScheduleOutcome::Listed(waiting, next) => list(app, &waiting, next.as_deref()),
        ScheduleOutcome::Started(id) => {
            row! { struct Row<'a> { id: &'a str } }
            if app.output.is_json() {
                return Ok(app
                    .output
                    .one("felixctl.schedule.run/1", &Row { id: &id })?);
            }
            Ok(app.output.say(&format!("{id} is due now"))?)
        }
        ScheduleOutcome::Cancelled(id) => {
            row! { struct Row<'a> { id: &'a str, cancelled: bool } }
            if app.output.is_json() {
                let report = Row {
                    id: &id,
                    cancelled: true,
                };
                return Ok(app.output.one("felixctl.schedule.cancel/1", &report)?);
            }
            Ok(app.output.say(&format!("cancelled {id}"))?)
        }
        ScheduleOutcome::CancelledAll(owner, 0) => {
            let message = format!("no scheduled record was added by {owner:?}");
            let hint = "`felixctl schedule ls` shows who added each; a service account is sa:NAME";
            Err(Failure::new(Exit::NotFound, message)
                .with_code("not_scheduled")
                .with_hint(hint))
        }
        ScheduleOutcome::CancelledAll(owner, count) => {
            row! { struct Row<'a> { added_by: &'a str, count: u64 } }
            if app.output.is_json() {
                let report = Row {
                    added_by: &owner,
                    count,
                };
                return Ok(app
                    .output
                    .one("felixctl.schedule.cancel.added_by/1", &report)?);
            }
            let count = counted(count, "scheduled record");
            Ok(app.output.say(&format!("cancelled {count} of {owner}"))?)
        }
        ScheduleOutcome::Missing(id) => {
            let message = format!(
                "no scheduled record has the id {id:?}; it may have been delivered or cancelled"
            );
            Err(Failure::new(Exit::NotFound, message).with_code("not_scheduled"))
        }
    }
}

/// Lists the shards that answer. It prints no cursor, because the next page would skip a missing shard.
async fn list_by_shard(
    app: &App,
    client: &Client,
    stream: &str,
    limit: usize,
) -> Result<(), Failure> {
    let schedule = &client.schedule(stream)?;
    let count = client.stream_shards(stream).await?.shards;
    let most = limit.saturating_add(1);
    let ask = |shard| async move { schedule.list_on(shard, most).await.map_err(Failure::from) };
    let mut found = Partial::of_stream(stream, count, ask).await?;
    let has_more = found.rows.len() > limit;
    found.rows.truncate(limit);
    list(app, &found.rows, None)?;
    if has_more {
        app.output.warn_of_more(limit as u64);
    }
    app.output
        .warn("added_by is left empty, because it needs every shard to answer");
    found.check(app.output)
}

/// Cancels every record that a principal added, and returns their number.
async fn cancel_all_of(schedule: &Schedule, owner: &str) -> Result<u64, CallFailed> {
    let mut count = 0;
    let mut after = None;
    loop {
        let page = schedule.page(after.as_deref(), CANCELLED_AT_ONCE).await?;
        let owned = page
            .records
            .iter()
            .filter(|it| it.added_by.as_deref() == Some(owner));
        let outcomes = try_join_all(owned.map(|record| schedule.cancel(&record.id))).await?;
        count += outcomes.into_iter().map(u64::from).sum::<u64>();
        after = page.next;
        if after.is_none() {
            return Ok(count);
        }
    }
}

/// The result of a schedule command.
enum ScheduleOutcome {
    Added(ScheduledRecord, Recurrence),
    /// The records, and the cursor if there are more.
    Listed(Vec<Waiting>, Option<String>),
    Started(String),
    Cancelled(String),
    /// A principal, and how many of its records were cancelled.
    CancelledAll(String, u64),
    /// No record has this id.
    Missing(String),
}

/// Prints a new recurring schedule with its next runs, and warns if another dialect would run it at other times.
fn report_added(app: &App, added: &ScheduledRecord, recurrence: Recurrence) -> Result<(), Failure> {
    const SCHEMA: &str = "felixctl.schedule.add/1";
    if added.repeated {
        let id = &added.id;
        app.output
            .warn(&format!("this replaced the schedule or job named {id:?}"));
    }
    let mut row = scheduled_row(added);
    let brief = Report::one(SCHEMA, &ScheduledRow::without(&["next_runs"]), &row);
    let cron = match Cron::new(recurrence) {
        Ok(cron) => cron,
        Err(error) => {
            app.output.warn(&format!(
                "the schedule was added, but this felixctl cannot show its runs: {error}"
            ));
            return Ok(app.output.report(&brief)?);
        }
    };
    for meaning in cron.other_meanings() {
        app.output.warn(meaning);
    }
    let runs = std::iter::successors(Some(TimeMs(added.due_ms)), |run| cron.after(*run));
    let runs = runs.take(RUNS_SHOWN);
    if app.output.is_json() {
        row.next_runs = runs.map(|run| time(run.0)).collect();
        return Ok(app.output.one(SCHEMA, &row)?);
    }
    app.output.report(&brief)?;
    app.output.say("next runs:")?;
    for run in runs.filter_map(|run| cron.show(run)) {
        app.output.say(&format!("  {run}"))?;
    }
    Ok(())
}

fn list(app: &App, waiting: &[Waiting], next: Option<&str>) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            id: &'a str,
            due: Option<String>,
            due_ms: u64,
            shard: u32,
            key: Value,
            key_encoding: Value,
            value: Value,
            value_encoding: Value,
            cron: Option<&'a str>,
            time_zone: Option<&'a str>,
            missed: Option<String>,
            added_by: Option<&'a str>,
            suspended: bool,
        }
    }
    let rows = waiting.iter().map(|record| {
        let recurrence = record.recurrence.as_ref();
        let (key, key_encoding) = json_text(record.key.as_deref());
        let (value, value_encoding) = json_text(record.value.as_deref());
        Row {
            id: &record.id,
            due: time(record.due_ms),
            due_ms: record.due_ms,
            shard: record.shard,
            key,
            key_encoding,
            value,
            value_encoding,
            cron: recurrence.map(|it| it.cron.as_str()),
            time_zone: recurrence.map(|it| it.time_zone.as_str()),
            missed: recurrence.map(|it| it.missed.to_string()),
            added_by: record.added_by.as_deref(),
            suspended: record.is_suspended(),
        }
    });
    app.output.list("felixctl.schedule.ls/1", rows)?;
    if let Some(next) = next {
        app.output.warn(&format!(
            "{} shown; use --limit for more, or continue with --after {next}",
            indicatif::HumanCount(waiting.len() as u64)
        ));
    }
    Ok(())
}
