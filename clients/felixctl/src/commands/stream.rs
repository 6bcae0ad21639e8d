//! `stream ls | info | create | set | rm`.

mod body;

use serde_json::{Map, Value};

use self::body::{create_body, set_body};
use super::replication::{is_in_memory, warn_of_unused_copies};
use super::stream_stats::add_contents;
use super::{App, Collection};
use crate::cli::{StreamCommand, StreamCreate, StreamSet};
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report, counted};
use crate::parse::{show_duration, show_size};

/// A smaller retention size probably lacks its unit.
const RETENTION_BYTES_PLAUSIBLE: u64 = 64 << 10;

const FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("shards"),
    Field::plain("records"),
    Field::shown("size_bytes", show_bytes),
    Field::plain("newest"),
    Field::plain("replication_factor"),
    Field::plain("durable").wide(),
    Field::plain("sync").wide(),
    Field::plain("consistency").wide(),
    Field::plain("delivery").wide(),
    Field::plain("overflow").wide(),
    Field::shown("retention_age_seconds", show_seconds).wide(),
    Field::shown("retention_bytes", show_bytes).wide(),
    Field::plain("routing").wide(),
];

const INFO_FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("tenant_id"),
    Field::plain("namespace"),
    Field::plain("shards"),
    Field::plain("records"),
    Field::shown("size_bytes", show_bytes),
    Field::plain("newest"),
    Field::plain("replication_factor"),
    Field::plain("durable"),
    Field::plain("sync"),
    Field::plain("consistency"),
    Field::plain("delivery"),
    Field::plain("overflow"),
    Field::shown("retention_age_seconds", show_seconds),
    Field::shown("retention_bytes", show_bytes),
    Field::plain("history"),
    Field::shown("local_retention_seconds", show_seconds),
    Field::shown("local_retention_bytes", show_bytes),
    Field::shown("remote_bytes", show_bytes),
    Field::shown("waiting_bytes", show_bytes),
    Field::plain("routing"),
    Field::plain("spread_keyless"),
    Field::shown("retention_exempt", show_exempt),
    Field::plain("cleanup"),
    Field::plain("timestamps"),
    Field::shown("max_record_bytes", show_bytes),
    Field::plain("region"),
    Field::plain("incarnation"),
    Field::plain("acknowledged_means"),
    Field::plain("records_means"),
];

pub(super) async fn run(app: &App, command: StreamCommand) -> Result<(), Failure> {
    let all = Collection::open(app, &app.settings()?, "stream").await?;
    let streams = Streams { all, app };
    match command {
        StreamCommand::Ls => streams.list().await,
        StreamCommand::Info { stream } => streams.info(&stream).await,
        StreamCommand::Create(create) => streams.create(&create).await,
        StreamCommand::Set(set) => streams.set(&set).await,
        StreamCommand::Purge { stream, yes } => super::purge::run(app, &stream, yes.into()).await,
        StreamCommand::Rm { stream, yes } => {
            let found = streams.find(&stream).await?;
            let shards = found.get("shards").and_then(Value::as_u64).unwrap_or(1);
            let shards = counted(shards, "shard");
            let what = format!(
                "stream {stream} ({shards}) and every record in it, with its groups, waiting jobs and schedules"
            );
            confirm::destroy(&what, &stream, yes.into())?;
            streams.all.delete(&stream).await?;
            Ok(app.output.say(&format!("stream {stream} is removed"))?)
        }
    }
}

struct Streams<'a> {
    all: Collection,
    app: &'a App,
}

impl Streams<'_> {
    async fn find(&self, stream: &str) -> Result<Value, Failure> {
        match self.all.find(stream).await {
            Err(failure) if failure.exit == Exit::NotFound => {
                Err(failure.with_hint("`felixctl stream ls` lists them"))
            }
            found => found,
        }
    }

    async fn list(&self) -> Result<(), Failure> {
        let mut all = self.all.list().await?;
        add_contents(self.app, &mut all).await;
        all.iter_mut().for_each(flatten);
        Ok(self
            .app
            .output
            .report(&Report::list("felixctl.stream.ls/1", FIELDS, all))?)
    }

    async fn info(&self, stream: &str) -> Result<(), Failure> {
        let mut found = self.find(stream).await?;
        add_contents(self.app, std::slice::from_mut(&mut found)).await;
        self.show(found, false)
    }

    fn show(&self, mut stream: Value, is_brief: bool) -> Result<(), Failure> {
        let limit = felix_broker::STREAM_RECORD_BYTES_MAX;
        if stream.get("max_record_bytes").and_then(Value::as_u64) > Some(limit.into()) {
            self.app.output.warn(&format!(
                "records are limited to {limit} bytes, because a record must fit in one frame when it is delivered"
            ));
        }
        warn_of_unused_copies(self.app.output, &stream);
        flatten(&mut stream);
        if is_brief {
            let number = |name| stream.get(name).and_then(Value::as_u64).unwrap_or(1);
            let shards = counted(number("shards"), "shard");
            let means = super::shard::text(&stream, "acknowledged_means");
            let copies = match number("replication_factor") {
                copies if copies == 1 || is_in_memory(&stream) => "1 copy".to_owned(),
                copies => format!("{copies} copies"),
            };
            return Ok(self.app.output.say(&format!(
                "{shards}, {copies}. Once a record is acknowledged: {means}."
            ))?);
        }
        let report = Report::one("felixctl.stream.info/1", INFO_FIELDS, &stream);
        Ok(self.app.output.report(&report)?)
    }

    /// Warns of retention sizes that probably lack their unit, and of limits that were probably swapped.
    fn warn_of_odd_retention(&self, stream: &Value) {
        let limit = |kind: &str, name: &str| stream.get(kind)?.get(name)?.as_u64();
        for (kind, flag) in [
            ("retention", "--retention-size"),
            ("local_retention", "--local-retention-size"),
        ] {
            if let Some(bytes @ 1..RETENTION_BYTES_PLAUSIBLE) = limit(kind, "max_size_bytes") {
                self.app.output.warn(&format!(
                    "{flag} is only {bytes} bytes; if you meant more, use a larger unit, as in `{flag} 10GiB`"
                ));
            }
        }
        for (name, flag, local_flag) in [
            ("max_age_seconds", "--retention-age", "--local-retention"),
            (
                "max_size_bytes",
                "--retention-size",
                "--local-retention-size",
            ),
        ] {
            let limits = limit("retention", name).zip(limit("local_retention", name));
            if limits.is_some_and(|(whole, local)| whole < local) {
                self.app.output.warn(&format!(
                    "{flag} is less than {local_flag}, and deletes records from both the disks and the history; if \
                     you swapped them, correct that now with `felixctl stream set`"
                ));
            }
        }
    }

    async fn create(&self, create: &StreamCreate) -> Result<(), Failure> {
        let mut body = create_body(create);
        create
            .replication
            .complete(&self.all, &create.stream, &mut body)
            .await?;
        let (created, stream) = self
            .all
            .api
            .make(self.all.routes.create_stream(&body))
            .await?;
        let name = &create.stream;
        let outcome = created.outcome();
        self.app.output.say(&format!("stream {name} {outcome}"))?;
        let is_spread = stream.get("spread_keyless") == Some(&Value::Bool(true));
        if create.shards > 1 && create.spread_keyless.is_none() && !is_spread {
            self.app.output.note(&format!(
                "records without a key all go to shard 0; to use every shard, run `felixctl stream set {name} --spread-keyless`"
            ));
        }
        self.warn_of_odd_retention(&stream);
        self.show(stream, self.app.output.is_brief())
    }

    async fn set(&self, set: &StreamSet) -> Result<(), Failure> {
        let found = self.find(&set.stream).await?;
        let body = set_body(set, &found)?;
        let route = self.all.routes.update_stream(&set.stream, &body);
        let changed = self.all.api.call(route).await?;
        if is_in_memory(&changed) && !is_in_memory(&found) {
            self.app.output.warn(&format!(
                "the stream's stored records, groups, waiting jobs and schedules are no longer served, and are lost if a \
                 shard changes its broker; to get them back, run `felixctl stream set {} --durable true` now",
                set.stream
            ));
        }
        let age = |stream: &Value| stream.pointer("/retention/max_age_seconds")?.as_u64();
        if let Some(seconds) = age(&changed)
            && age(&found).is_none_or(|before| seconds < before)
        {
            self.app.output.warn(&format!(
                "records older than {} will now be deleted; if you did not mean that, set --retention-age again at once",
                counted(seconds, "second")
            ));
        }
        if body.get("local_retention").is_some()
            && changed.get("history") != Some(&Value::Bool(true))
        {
            self.app
                .output
                .warn("local retention has no effect until you turn on --history");
        }
        self.warn_of_odd_retention(&changed);
        self.show(changed, false)
    }
}

pub(super) fn put(body: &mut Map<String, Value>, name: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        body.insert(name.to_owned(), value.into());
    }
}

/// Converts a word to the control plane's spelling, such as `at-least-once` to `AtLeastOnce`.
pub(super) fn pascal(word: &str) -> String {
    word.split('-')
        .map(|part| {
            let mut letters = part.chars();
            letters.next().map_or_else(String::new, |first| {
                first.to_uppercase().collect::<String>() + letters.as_str()
            })
        })
        .collect()
}

/// Flattens the control plane's stream object for printing.
fn flatten(stream: &mut Value) {
    let Some(object) = stream.as_object_mut() else {
        return;
    };
    let retention = object.remove("retention").unwrap_or_default();
    let bound = |name: &str| retention.get(name).cloned().unwrap_or(Value::Null);
    object.insert("retention_age_seconds".into(), bound("max_age_seconds"));
    object.insert("retention_bytes".into(), bound("max_size_bytes"));
    let local = object.remove("local_retention").unwrap_or_default();
    if object
        .entry("history")
        .or_insert(Value::Bool(false))
        .as_bool()
        == Some(true)
    {
        let seconds = local.get("max_age_seconds").and_then(Value::as_u64);
        let seconds = seconds.unwrap_or(felix_meta::LOCAL_RETENTION_SECONDS_DEFAULT);
        object.insert("local_retention_seconds".into(), seconds.into());
        put(
            object,
            "local_retention_bytes",
            local.get("max_size_bytes").cloned(),
        );
    }
    // Hide the setting that does not apply to this kind of stream.
    let durable = object
        .get("durable")
        .and_then(Value::as_bool)
        .unwrap_or(true);
    object.insert(
        if durable { "overflow" } else { "sync" }.into(),
        Value::Null,
    );
    object.entry("routing").or_insert_with(|| "modulo".into());
    object.entry("spread_keyless").or_insert(Value::Bool(false));
    let means = acknowledged_means(object);
    object.insert("acknowledged_means".into(), means.into());
}

/// Describes in one sentence which failures an acknowledged record survives.
fn acknowledged_means(stream: &Map<String, Value>) -> String {
    let text = |name: &str| stream.get(name).and_then(Value::as_str).unwrap_or_default();
    if !stream
        .get("durable")
        .and_then(Value::as_bool)
        .unwrap_or(false)
    {
        return "the broker has it in memory; it is lost when the broker stops".into();
    }
    let disk = match text("sync") {
        "on_commit" => "flushed to disk: it survives a crash and a power cut".to_owned(),
        "none" => {
            "written to the file: it survives a crash; a power cut can lose what is not yet flushed"
                .to_owned()
        }
        _ => {
            "written to the file: it survives a crash; a power cut can take the last quarter of a \
              second"
                .to_owned()
        }
    };
    let copies = stream
        .get("replication_factor")
        .and_then(Value::as_u64)
        .unwrap_or(1);
    // The consistency level does not matter here, because brokers wait for a majority at both levels.
    match copies {
        0 | 1 => disk,
        2 => format!("on both copies, {disk}; writes stop while either broker is down"),
        _ => format!(
            "on a majority of its {copies} copies, {disk}; once all copies are filled, it survives the loss of {} of their brokers",
            (copies - 1) / 2
        ),
    }
}

fn show_exempt(value: &Value) -> String {
    match value.as_bool() {
        Some(true) => "yes: it has commits from an older release; see `felixctl doctor`",
        Some(false) => "no",
        None => "-",
    }
    .into()
}

fn show_seconds(value: &Value) -> String {
    value.as_u64().map_or_else(
        || "-".into(),
        |seconds| show_duration(std::time::Duration::from_secs(seconds)),
    )
}

pub(super) fn show_bytes(value: &Value) -> String {
    value.as_u64().map_or_else(|| "-".into(), show_size)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_durability_summary_matches_the_streams_settings() {
        let mean = |stream: Value| acknowledged_means(stream.as_object().expect("an object"));
        assert!(mean(json!({"durable": true, "sync": "on_commit"})).contains("power cut"));
        assert!(mean(json!({"durable": true, "sync": "periodic"})).contains("quarter of a second"));
        assert!(mean(json!({"durable": false})).contains("memory"));
        assert!(
            mean(json!({
                "durable": true, "sync": "none", "consistency": "Quorum", "replication_factor": 3
            }))
            .starts_with("on a majority of its 3 copies")
        );
    }
}
