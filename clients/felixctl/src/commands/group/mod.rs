//! `group …`: manages consumer groups, and polls and settles their records.

mod consume;
mod dead_letters;
mod exec;
mod jobs;
mod policy;
mod print;
mod removals;
mod seek;
mod workers;

use std::collections::BTreeSet;
use std::time::Duration;

use felix_client::{
    CallFailed, Claim, Client, Group, GroupStanding, PollOptions, RetryPolicy, Unsettled,
    WorkerOptions,
};
use felix_model::close_matches;

pub(super) use self::jobs::{Switch, first_line, say_rest_of_error, switch_group};
use self::removals::Removals;
use super::connect::connect;
use super::held::{HiddenOffsets, note_markers};
use super::partial::Partial;
use super::sub::reading::existing;
use super::{App, Collection, history};
use crate::cli::{GroupClaims, GroupCommand, GroupOf, GroupPoll as PollArgs};
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{Columns as _, Report, Shape, row};
use crate::parse::show_duration;
use crate::settings::Settings;

/// The protocol's limits on how long one poll may wait and how many records it may claim.
const POLL_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_RECORDS_MAX: u32 = 1_000;

row! {
    struct StandingRow {
        stream: String,
        group: String,
        shard: u32,
        committed: Option<u64>,
        tail: u64,
        lag: u64,
        in_flight: u64,
        owed: u64,
        dead_letters: u64,
        paused: bool,
    }
}

pub(super) async fn run(app: &App, command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::Ls { stream, shard } => ls(app, stream.as_deref(), shard).await,
        GroupCommand::Describe(group) => describe(app, &group).await,
        GroupCommand::Create { group, at } => seek::create(app, &group, at).await,
        GroupCommand::Seek {
            group,
            to,
            dry_run: true,
            ..
        } => seek::dry_run(app, &group, to).await,
        GroupCommand::Seek { group, to, yes, .. } => seek::seek(app, &group, to, yes.into()).await,
        GroupCommand::Delete { group, force, yes } => delete(app, &group, force, yes).await,
        GroupCommand::Poll(args) => poll(app, &args).await,
        GroupCommand::Ack(claims) => settle(app, &claims, Settle::Finish).await,
        GroupCommand::Nack { claims, delay } => {
            settle(
                app,
                &claims,
                Settle::GiveBack(
                    delay
                        .map(|time| capped_delay(app, time))
                        .unwrap_or_default(),
                ),
            )
            .await
        }
        GroupCommand::Extend { claims, visibility } => {
            settle(
                app,
                &claims,
                Settle::Hold(capped_visibility(app, visibility)),
            )
            .await
        }
        GroupCommand::Consume(args) => consume::run(app, &args).await,
        GroupCommand::DeadLetters(command) => dead_letters::run(app, command).await,
        GroupCommand::Jobs(command) => jobs::run(app, command).await,
        GroupCommand::Pause(group) => jobs::switch(app, &group, Switch::Pause).await,
        GroupCommand::Resume(group) => jobs::switch(app, &group, Switch::Resume).await,
        GroupCommand::Policy(args) => policy::run(app, &args).await,
        GroupCommand::Settings(args) => workers::settings(app, &args).await,
        GroupCommand::Members { stream, group } => workers::members(app, &stream, &group).await,
    }
}

/// The connection that a group command uses.
struct Open {
    settings: Settings,
    client: Client,
}

impl Open {
    async fn new(app: &App) -> Result<Self, Failure> {
        let settings = app.settings()?;
        let client = connect(app, &settings).await?;
        Ok(Self { settings, client })
    }

    fn group(&self, stream: &str, group: &str) -> Result<Group, Failure> {
        self.client.group(stream, group).map_err(Failure::from)
    }

    /// The shards that a command applies to.
    async fn shards(
        &self,
        app: &App,
        stream: &str,
        shard: Option<u32>,
    ) -> Result<Vec<u32>, Failure> {
        if let Some(shard) = shard {
            return Ok(vec![shard]);
        }
        let ask = || async {
            self.client
                .stream_shards(stream)
                .await
                .map_err(Failure::from)
        };
        let width = existing(app, &self.settings, stream, ask).await?;
        Ok((0..width.shards).collect())
    }

    /// Like [`Self::shards`], each with the name of its stream.
    async fn shards_of<'a>(
        &self,
        app: &App,
        stream: &'a str,
        shard: Option<u32>,
    ) -> Result<Vec<(&'a str, u32)>, Failure> {
        let shards = self.shards(app, stream, shard).await?;
        Ok(shards.into_iter().map(|shard| (stream, shard)).collect())
    }

    /// Returns a "no such group" failure if no shard has the group. Returns `None` if the group exists, or if the
    /// caller may not list groups.
    async fn unknown_group(
        &self,
        app: &App,
        stream: &str,
        group: &str,
    ) -> Result<Option<Failure>, Failure> {
        let mut names = Vec::new();
        for shard in self.shards(app, stream, None).await? {
            match self.client.groups(stream, shard).await {
                Ok(groups) if groups.iter().all(|(name, _)| name != group) => {
                    names.extend(groups.into_iter().map(|(name, _)| name));
                }
                Ok(_) | Err(_) => return Ok(None),
            }
        }
        let failure = Failure::new(
            Exit::NotFound,
            format!("no such group: {group:?} on stream {stream}"),
        )
        .with_code("not_found")
        .with_matches(close_matches(group, names.iter().map(String::as_str)))
        .with_hint("a group is created by its first worker, or by `felixctl group create`");
        Ok(Some(failure))
    }

    /// Warns if transactions make the reported lag too low or too high. All `rows` belong to `stream`.
    async fn explain_lag(&self, app: &App, stream: &str, rows: &[StandingRow]) {
        let shards: BTreeSet<u32> = rows.iter().map(|row| row.shard).collect();
        let held =
            HiddenOffsets::ask(&self.client, self.settings.namespace(), stream, shards).await;
        held.warn(app.output, None);
        if held.may_have_markers && rows.iter().any(|row| row.lag > 0) {
            note_markers(app.output, "lag", stream);
        }
    }

    async fn warn_if_unknown(&self, app: &App, args: &GroupOf) -> Result<(), Failure> {
        if let Some(unknown) = self.unknown_group(app, &args.stream, &args.group).await? {
            let guess = unknown
                .did_you_mean
                .first()
                .map(|name| format!("; did you mean {name}?"));
            app.output
                .warn(&(unknown.message + &guess.unwrap_or_default()));
        }
        Ok(())
    }
}

fn capped_delay(app: &App, delay: Duration) -> Duration {
    capped(app, "--delay", delay, RetryPolicy::DELAY_MAX)
}

fn capped_visibility(app: &App, visibility: Duration) -> Duration {
    capped(
        app,
        "--visibility",
        visibility,
        WorkerOptions::VISIBILITY_MAX,
    )
}

/// Caps a duration at the broker's limit, with a warning.
fn capped(app: &App, flag: &str, time: Duration, limit: Duration) -> Duration {
    if time > limit {
        let time = show_duration(time);
        let limit = show_duration(limit);
        app.output
            .warn(&format!("{flag} {time} is over the limit; {limit} is used"));
    }
    time.min(limit)
}

fn standing(
    stream: &str,
    group: &str,
    shard: u32,
    standing: &GroupStanding,
    paused: bool,
) -> StandingRow {
    StandingRow {
        stream: stream.to_owned(),
        group: group.to_owned(),
        shard,
        committed: standing.committed,
        tail: standing.tail,
        lag: standing.lag,
        in_flight: standing.in_flight,
        owed: standing.owed,
        dead_letters: standing.dead_letters,
        paused,
    }
}

async fn ls(app: &App, stream: Option<&str>, shard: Option<u32>) -> Result<(), Failure> {
    const SCHEMA: &str = "felixctl.group.ls/1";
    let open = Open::new(app).await?;
    if let Some(stream) = stream {
        let shards = open.shards_of(app, stream, shard).await?;
        let found =
            Partial::gather(shards, |stream, shard| standings(&open, stream, shard)).await?;
        open.explain_lag(app, stream, &found.rows).await;
        open.client.close().await;
        app.output.report(&Report::list(
            SCHEMA,
            &StandingRow::without(&["stream"]),
            &found.rows,
        ))?;
        return found.check(app.output);
    }
    let all = Collection::open(app, &open.settings, "stream").await?;
    let streams = all.streams().await?;
    let mut shards = Vec::new();
    for stream in streams.iter().filter(|it| it.durable) {
        shards.extend((0..stream.shards).map(|shard| (stream.stream.as_str(), shard)));
    }
    let found = Partial::gather(shards, |stream, shard| {
        permitted_standings(&open, stream, shard)
    })
    .await?;
    for rows in found.rows.chunk_by(|one, next| one.stream == next.stream) {
        if let Some(first) = rows.first() {
            open.explain_lag(app, &first.stream, rows).await;
        }
    }
    open.client.close().await;
    app.output
        .report(&Report::list(SCHEMA, StandingRow::FIELDS, &found.rows))?;
    found.check(app.output)
}

async fn standings(open: &Open, stream: &str, shard: u32) -> Result<Vec<StandingRow>, Failure> {
    let groups = open.client.groups(stream, shard).await?;
    let paused = open.client.paused_groups(stream, shard).await?;
    let rows = groups
        .iter()
        .map(|(group, found)| standing(stream, group, shard, found, paused.contains(group)));
    Ok(rows.collect())
}

/// The caller may be allowed to list a stream but not its groups.
async fn permitted_standings(
    open: &Open,
    stream: &str,
    shard: u32,
) -> Result<Vec<StandingRow>, Failure> {
    match standings(open, stream, shard).await {
        // A quota on connections says nothing about the caller's rights.
        Err(failure) if matches!(failure.code.as_deref(), Some("overloaded" | "unreachable")) => {
            Err(failure)
        }
        Err(failure) if matches!(failure.exit, Exit::Refused | Exit::NotFound) => Ok(Vec::new()),
        found => found,
    }
}

async fn describe(app: &App, args: &GroupOf) -> Result<(), Failure> {
    let open = Open::new(app).await?;
    if let Some(unknown) = open.unknown_group(app, &args.stream, &args.group).await? {
        return Err(unknown);
    }
    let group = &open.group(&args.stream, &args.group)?;
    let shards = open.shards_of(app, &args.stream, args.shard).await?;
    let found = Partial::gather(shards, |stream, shard| async move {
        let found = group.describe(shard).await?;
        let paused = group.is_paused(shard).await?;
        Ok(vec![standing(stream, group.name(), shard, &found, paused)])
    })
    .await?;
    open.explain_lag(app, &args.stream, &found.rows).await;
    open.client.close().await;
    let report = Report::list(
        "felixctl.group.describe/1",
        &StandingRow::without(&["stream"]),
        &found.rows,
    );
    app.output.report(&report)?;
    found.check(app.output)
}

/// `unknown` is the result of [`Open::unknown_group`], from before the command created the group.
fn warn_of_creation(app: &App, group: &str, unknown: &Failure) {
    let guess = unknown.did_you_mean.first();
    let guess = guess.map_or_else(String::new, |name| format!("; did you mean {name}?"));
    app.output.warn(&format!(
        "group {group} did not exist, and is now created{guess}"
    ));
}

async fn delete(app: &App, args: &GroupOf, force: bool, yes: bool) -> Result<(), Failure> {
    row! { struct Row { shard: u32, existed: bool } }
    let what = format!(
        "group {} of {}, its position and dead letters. A worker that starts later repeats every finished job",
        args.group, args.stream
    );
    confirm::destroy(&what, &args.group, yes.into())?;
    let open = Open::new(app).await?;
    let group = open.group(&args.stream, &args.group)?;
    let mut rows = Vec::new();
    for shard in open.shards(app, &args.stream, args.shard).await? {
        let deleted = match force {
            true => group.force_delete(shard).await,
            false => group.delete(shard).await,
        };
        let existed = deleted.map_err(not_deleted)?;
        rows.push(Row { shard, existed });
    }
    open.client.close().await;
    Ok(app.output.list("felixctl.group.delete/1", rows)?)
}

fn not_deleted(failed: CallFailed) -> Failure {
    let CallFailed::Refused(refused) = &failed else {
        return failed.into();
    };
    let hint = match refused.reason.as_deref() {
        Some("group_in_use") => {
            "`felixctl group members` lists them; with --force, they stop with an error"
        }
        Some("share_group_in_use") => "Kafka's tool `kafka-share-groups` lists them",
        Some(_) | None => return failed.into(),
    };
    Failure::new(Exit::Conflict, &refused.message)
        .with_code("group_in_use")
        .with_hint(hint)
}

async fn poll(app: &App, args: &PollArgs) -> Result<(), Failure> {
    let open = Open::new(app).await?;
    let group = open.group(&args.stream, &args.group)?;
    if args.max > POLL_RECORDS_MAX {
        app.output.warn(&format!(
            "--max {} is over the limit; {POLL_RECORDS_MAX} is used",
            args.max
        ));
    }
    let options = PollOptions {
        max_records: args.max,
        wait: capped(app, "--wait", args.wait.unwrap_or_default(), POLL_WAIT_MAX),
        visibility: args
            .visibility
            .map(|time| capped_visibility(app, time))
            .unwrap_or_default(),
        consumer: args.consumer.clone(),
        reclaim: false,
    };
    let ask = || async {
        group
            .poll(args.shard, &options)
            .await
            .map_err(Failure::from)
    };
    let records = match existing(app, &open.settings, &args.stream, ask).await {
        Ok(records) => records,
        Err(failure) => {
            let explaining = history::explain(
                &open.client,
                &open.settings,
                &args.stream,
                args.shard,
                failure,
            );
            return Err(Box::pin(explaining).await);
        }
    };
    if records.is_empty() {
        let wait = history::StoreWait::new(&open.client, &open.settings);
        Box::pin(wait.explain_empty_poll(app, &group, &args.stream, args.shard)).await;
    }
    let mut removals = Removals::new(app.output, &open.client, &args.stream);
    removals.report(&records).await;
    let mut text = Vec::new();
    for record in &records {
        print::format(app, &args.stream, record, &mut text);
    }
    let claims: Vec<Claim> = records
        .iter()
        .map(|record| Claim {
            offset: record.offset,
            attempts: record.attempts,
        })
        .collect();
    let consumer = args.consumer.as_deref();
    if let Err(error) = print::write(&text) {
        group.release(args.shard, &claims, consumer).await?;
        return Err(print::failure(&error));
    }
    let unsettled = match args.ack && !claims.is_empty() {
        true => {
            let acked = group.ack(args.shard, &claims, consumer).await;
            acked?
        }
        false => Vec::new(),
    };
    open.client.close().await;
    all_settled(&unsettled)
}

/// The ways to settle claims.
#[derive(Clone, Copy)]
enum Settle {
    /// Acknowledge the records.
    Finish,
    /// Redeliver the records after this delay.
    GiveBack(Duration),
    /// Extend the claims to this long from now.
    Hold(Duration),
}

/// Acknowledges records, returns them for redelivery, or extends their claims.
async fn settle(app: &App, args: &GroupClaims, how: Settle) -> Result<(), Failure> {
    row! { struct Row { settled: usize } }
    let claims: Vec<Claim> = args
        .records
        .iter()
        .map(|text| claim(text))
        .collect::<Result<_, _>>()?;
    let open = Open::new(app).await?;
    let group = open.group(&args.stream, &args.group)?;
    let consumer = args.consumer.as_deref();
    let (word, unsettled) = match how {
        Settle::Finish => {
            let unsettled = group.ack(args.shard, &claims, consumer).await;
            ("finished", unsettled)
        }
        Settle::GiveBack(delay) => {
            let unsettled = group.nack(args.shard, &claims, delay, consumer).await;
            ("given back", unsettled)
        }
        Settle::Hold(visibility) => {
            let extended = group.extend(args.shard, &claims, visibility, consumer);
            ("extended", extended.await.map(|(_, unsettled)| unsettled))
        }
    };
    open.client.close().await;
    let unsettled = unsettled?;
    all_settled(&unsettled)?;
    let settled = claims.len();
    if app.output.is_json() {
        return Ok(app
            .output
            .one("felixctl.group.settled/1", &Row { settled })?);
    }
    Ok(app.output.say(&format!("{settled} {word}"))?)
}

fn claim(text: &str) -> Result<Claim, Failure> {
    let (offset, attempts) = text.split_once(':').unwrap_or((text, "0"));
    match (offset.parse(), attempts.parse()) {
        (Ok(offset), Ok(attempts)) => Ok(Claim { offset, attempts }),
        _ => Err(Failure::usage(format!(
            "{text:?} is not a record; write OFFSET or OFFSET:ATTEMPT"
        ))),
    }
}

/// Fails with a conflict if a claim could not be settled, because another worker may now hold its record.
fn all_settled(unsettled: &[Unsettled]) -> Result<(), Failure> {
    let Some(first) = unsettled.first() else {
        return Ok(());
    };
    let offsets: Vec<String> = unsettled
        .iter()
        .map(|unsettled| unsettled.claim.offset.to_string())
        .collect();
    let message = format!("not settled: {}", offsets.join(", "));
    Err(Failure::new(Exit::Conflict, message)
        .with_code(first.code.clone())
        .with_hint(
            "the claim expired, was already settled, or was lost in a shard move or restart; until the record \
             is redelivered, you can ack it as OFFSET:ATTEMPT",
        ))
}

/// Whether records are printed as JSON.
pub(super) fn in_json(shape: Shape) -> bool {
    matches!(shape, Shape::Json | Shape::Ndjson)
}

/// The current time in Unix milliseconds, for generated worker names.
pub(super) fn now_ms() -> u128 {
    felix_process::unix_time().as_millis()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_an_offset_with_an_optional_attempt() {
        let named = |offset, attempts| Ok(Claim { offset, attempts });
        assert_eq!(claim("7"), named(7, 0));
        assert_eq!(claim("7:3"), named(7, 3));
        for wrong in ["", "x", "7:", ":3", "-1"] {
            assert_eq!(claim(wrong).expect_err(wrong).exit, Exit::Usage);
        }
    }
}
