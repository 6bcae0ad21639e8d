//! `stream ls | info | create | set | restore | rm`.

mod body;
mod losses;
mod row;

use std::slice;
use std::time::Duration;

use felix_meta::StreamRecord;
use felix_model::Routing;
use serde::Serialize;
use serde_json::{Map, Value, json};

pub(super) use self::body::check_delivery;
use self::body::{create_body, set_body};
use self::row::{INFO_FIELDS, LIST_FIELDS, Row, acknowledged_means};
use super::stream_stats::{Contents, add_contents};
use super::{App, Collection, launch, restore_one};
use crate::cli::{StreamCommand, StreamCreate, StreamSet};
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{Report, counted};
use crate::parse::{show_duration, show_size};

/// A smaller retention size probably lacks its unit.
const RETENTION_BYTES_PLAUSIBLE: u64 = 64 << 10;

pub(super) async fn run(app: &App, command: StreamCommand) -> Result<(), Failure> {
    let all = Collection::open(app, &app.settings()?, "stream").await?;
    let streams = Streams { all, app };
    match command {
        StreamCommand::Ls => streams.list().await,
        StreamCommand::Info { stream } => streams.info(&stream).await,
        StreamCommand::Create(create) => streams.create(&create).await,
        StreamCommand::Set(set) => streams.set(&set).await,
        StreamCommand::Purge { stream, yes } => super::purge::run(app, &stream, yes.into()).await,
        StreamCommand::Restore {
            stream,
            source,
            pause_schedules,
            accept_loss,
        } => {
            let mut program = restore_one::program(app, "stream", &stream, source)?;
            program.args(accept_loss.then_some("--accept-loss"));
            program.args(pause_schedules.then_some("--pause-schedules"));
            Err(launch::replace_process(&mut program))
        }
        StreamCommand::Rm { stream, yes } => {
            let found = streams.find(&stream).await?;
            let shards = counted(found.shards.into(), "shard");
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
    async fn find(&self, stream: &str) -> Result<StreamRecord, Failure> {
        match self.all.find(stream).await {
            Err(failure) if failure.exit == Exit::NotFound => {
                Err(failure.with_hint("`felixctl stream ls` lists them"))
            }
            found => found,
        }
    }

    async fn list(&self) -> Result<(), Failure> {
        let all = self.all.streams().await?;
        let mut contents = vec![Contents::default(); all.len()];
        add_contents(self.app, &all, &mut contents).await;
        let rows = all
            .iter()
            .zip(contents)
            .map(|(stream, contents)| Row::of(stream, contents));
        Ok(self
            .app
            .output
            .report(&Report::list("felixctl.stream.ls/1", LIST_FIELDS, rows))?)
    }

    async fn info(&self, stream: &str) -> Result<(), Failure> {
        let found = self.find(stream).await?;
        let mut contents = Contents::default();
        add_contents(
            self.app,
            slice::from_ref(&found),
            slice::from_mut(&mut contents),
        )
        .await;
        self.show(&found, contents, false)
    }

    fn show(
        &self,
        stream: &StreamRecord,
        contents: Contents,
        is_brief: bool,
    ) -> Result<(), Failure> {
        let limit = felix_broker::STREAM_RECORD_BYTES_MAX;
        if stream.max_record_bytes > limit {
            self.app.output.warn(&format!(
                "records are limited to {limit} bytes, because a record must fit in one frame when it is delivered"
            ));
        }
        if is_brief {
            let shards = counted(stream.shards.into(), "shard");
            let means = acknowledged_means(stream);
            let copies = match stream.replication_factor {
                copies if copies == 1 || !stream.durable => "1 copy".to_owned(),
                copies => format!("{copies} copies"),
            };
            return Ok(self.app.output.say(&format!(
                "{shards}, {copies}. Once a record is acknowledged: {means}."
            ))?);
        }
        let report = Report::one(
            "felixctl.stream.info/1",
            INFO_FIELDS,
            &Row::of(stream, contents),
        );
        Ok(self.app.output.report(&report)?)
    }

    /// Warns of retention sizes that probably lack their unit, and of limits that were probably swapped.
    fn warn_of_odd_retention(&self, stream: &StreamRecord) {
        let whole = stream.retention;
        let local = stream.local_retention;
        for (limits, flag) in [
            (whole, "--retention-size"),
            (local, "--local-retention-size"),
        ] {
            if let Some(bytes @ 1..RETENTION_BYTES_PLAUSIBLE) = limits.max_size_bytes {
                self.app.output.warn(&format!(
                    "{flag} is only {bytes} bytes; if you meant more, use a larger unit, as in `{flag} 10GiB`"
                ));
            }
        }
        let ages = whole.max_age_seconds.zip(local.max_age_seconds);
        let sizes = whole.max_size_bytes.zip(local.max_size_bytes);
        for (limits, flag, local_flag) in [
            (ages, "--retention-age", "--local-retention"),
            (sizes, "--retention-size", "--local-retention-size"),
        ] {
            if limits.is_some_and(|(whole, local)| whole < local) {
                self.app.output.warn(&format!(
                    "{flag} is less than {local_flag}, and deletes records from both the disks and the history; if \
                     you swapped them, correct that now with `felixctl stream set`"
                ));
            }
        }
    }

    async fn create(&self, create: &StreamCreate) -> Result<(), Failure> {
        check_delivery(create.delivery, create.durable)?;
        let mut body = create_body(create);
        // An existing stream keeps its routing, so that repeating a create succeeds.
        if create.routing.is_none()
            && self.all.get::<Value>(&create.stream).await.is_err()
            && let Some(body) = body.as_object_mut()
        {
            put(body, "routing", Some(Routing::Murmur2));
        }
        create
            .replication
            .complete(&self.all, &create.stream, create.durable, &mut body)
            .await?;
        let (created, stream) = self
            .all
            .api
            .fetch_made(self.all.routes.create_stream(&body))
            .await?;
        let name = &create.stream;
        let outcome = created.outcome();
        self.app.output.say(&format!("stream {name} {outcome}"))?;
        if create.shards > 1 && create.spread_keyless.is_none() && !stream.spread_keyless {
            self.app.output.note(&format!(
                "records without a key all go to shard 0; to use every shard, run `felixctl stream set {name} --spread-keyless`"
            ));
        }
        self.warn_of_odd_retention(&stream);
        self.show(&stream, Contents::default(), self.app.output.is_brief())
    }

    async fn set(&self, set: &StreamSet) -> Result<(), Failure> {
        let found = self.find(&set.stream).await?;
        if let Some(delivery) = set.delivery {
            check_delivery(delivery, set.durable.unwrap_or(found.durable))?;
        }
        let body = set_body(set, &found)?;
        if let Some(lost) = losses::of_change(&found, &body) {
            confirm::destroy(&lost, &set.stream, set.yes.into())?;
        }
        let route = self.all.routes.update_stream(&set.stream, &body);
        let changed = self.all.api.fetch(route).await?;
        if found.durable && !changed.durable {
            self.app.output.warn(&format!(
                "the stream's stored records, groups, waiting jobs and schedules are no longer served, and are lost if a \
                 shard changes its broker; to get them back, run `felixctl stream set {} --durable true --yes` now",
                set.stream
            ));
        }
        let sets_local = set.local_retention.is_some() || set.local_retention_size.is_some();
        if sets_local && !changed.history {
            self.app
                .output
                .warn("local retention has no effect until you turn on --history");
        }
        if set.retention_age.is_some() || set.retention_size.is_some() {
            warn_of_queue_retention(self.app, &changed);
        }
        self.warn_of_odd_retention(&changed);
        self.show(&changed, Contents::default(), false)
    }
}

/// Says how a queue's retention limits differ from those of other streams.
pub(super) fn warn_of_queue_retention(app: &App, stream: &StreamRecord) {
    let Some(queue) = &stream.queue else {
        return;
    };
    if let Some(seconds) = stream.retention.max_age_seconds {
        let age = show_duration(Duration::from_secs(seconds));
        let keep = show_duration(Duration::from_millis(queue.keep_ms));
        app.output.warn(&format!(
            "a queue deletes only finished jobs: {keep} after their end, and once their records are {age} old"
        ));
    }
    if let Some(bytes) = stream.retention.max_size_bytes {
        app.output.warn(&format!(
            "a shard of a queue refuses new jobs while its unfinished and recent ones take more than {}",
            show_size(bytes)
        ));
    }
}

pub(super) fn put(body: &mut Map<String, Value>, name: &str, value: Option<impl Serialize>) {
    if let Some(value) = value {
        body.insert(name.to_owned(), json!(value));
    }
}

#[cfg(test)]
mod tests {
    use felix_meta::SyncMode;

    use super::*;

    pub(super) fn orders() -> StreamRecord {
        let record = json!({
            "tenant_id": "dev", "namespace": "default", "stream": "orders", "kind": "Stream", "shards": 1,
            "replication_factor": 1, "retention": {}, "consistency": "Leader", "delivery": "AtLeastOnce",
            "durable": true, "max_record_bytes": 1024, "incarnation": 1,
        });
        serde_json::from_value(record).expect("a record")
    }

    #[test]
    fn the_durability_summary_matches_the_streams_settings() {
        let means = |durable, sync, replication_factor| {
            acknowledged_means(&StreamRecord {
                durable,
                sync,
                replication_factor,
                ..orders()
            })
        };
        assert!(means(true, SyncMode::OnCommit, 1).contains("power cut"));
        assert!(means(true, SyncMode::Periodic, 1).contains("quarter of a second"));
        assert!(means(false, SyncMode::Periodic, 1).contains("memory"));
        assert!(means(true, SyncMode::None, 3).starts_with("on a majority of its 3 copies"));
    }
}
