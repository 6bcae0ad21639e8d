//! `queue create`: creates a queue, adopts an existing stream, or changes a queue's settings.

use std::time::Duration;

use felix_client::QueueOptions;
use felix_meta::{
    Delivery, QueueSettings, Retention, StreamKind, StreamPatch, StreamRecord, SyncMode,
};
use felix_model::Routing;
use serde_json::{Map, Value};

use crate::cli::QueueCreate;
use crate::commands::connect::connect;
use crate::commands::stream::{put, warn_of_queue_retention};
use crate::commands::{App, Collection};
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{counted, row};
use crate::parse::show_duration;

const GROUP_DEFAULT: &str = "workers";
const KEEP_DEFAULT_MS: u64 = 24 * 60 * 60 * 1000;

row! {
    struct Row<'a> {
        queue: &'a str,
        outcome: &'static str,
        shards: u32,
        group: &'a str,
        keep_ms: u64,
        removes_finished: bool,
    }
}

#[derive(Clone, Copy)]
enum Outcome {
    Created,
    Adopted,
    Changed,
    Unchanged,
}

pub(super) async fn run(app: &App, args: &QueueCreate) -> Result<(), Failure> {
    let all = Collection::open(app, &app.settings()?, "stream").await?;
    let found = match all.get::<StreamRecord>(&args.name).await {
        Err(failure) if failure.exit == Exit::NotFound => {
            return report(app, &create(&all, args).await?, Outcome::Created);
        }
        found => found?,
    };
    check_stream(args, &found)?;
    let before = found.queue.clone().unwrap_or_else(|| QueueSettings {
        removes_finished: false,
        ..with_flags(&defaults(), args)
    });
    let wanted = with_flags(&before, args);
    if let Some(consequence) = consequence(&args.name, &before, &wanted) {
        confirm::accept(&consequence, &args.name, args.yes.into())?;
    }
    let outcome = match &found.queue {
        Some(settings) if *settings == wanted => return report(app, &found, Outcome::Unchanged),
        Some(_) => Outcome::Changed,
        None => {
            Box::pin(adopt(app, &args.name, &wanted)).await?;
            Outcome::Adopted
        }
    };
    let patch = StreamPatch {
        queue: Some(wanted),
        ..StreamPatch::default()
    };
    let route = all.routes.update_stream(&args.name, &patch);
    let changed = all.api.fetch(route).await?;
    warn_of_queue_retention(app, &changed);
    report(app, &changed, outcome)
}

fn defaults() -> QueueSettings {
    QueueSettings {
        group: GROUP_DEFAULT.to_owned(),
        keep_ms: KEEP_DEFAULT_MS,
        removes_finished: true,
    }
}

fn with_flags(settings: &QueueSettings, args: &QueueCreate) -> QueueSettings {
    let in_ms = |keep: Duration| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    QueueSettings {
        group: args.group.as_ref().unwrap_or(&settings.group).clone(),
        keep_ms: args.keep.map_or(settings.keep_ms, in_ms),
        removes_finished: args.remove_finished.unwrap_or(settings.removes_finished),
    }
}

async fn create(all: &Collection, args: &QueueCreate) -> Result<StreamRecord, Failure> {
    let mut body = Map::new();
    put(&mut body, "stream", Some(&args.name));
    put(&mut body, "kind", Some(StreamKind::Stream));
    put(&mut body, "shards", Some(args.shards.unwrap_or(1)));
    put(&mut body, "retention", Some(Retention::default()));
    put(&mut body, "delivery", Some(Delivery::AtLeastOnce));
    put(&mut body, "durable", Some(true));
    put(&mut body, "sync", Some(SyncMode::OnCommit));
    put(&mut body, "routing", Some(Routing::Murmur2));
    put(&mut body, "spread_keyless", Some(args.shards > Some(1)));
    put(&mut body, "queue", Some(with_flags(&defaults(), args)));
    let mut body = Value::Object(body);
    args.replication
        .complete(all, &args.name, true, &mut body)
        .await?;
    all.api.fetch(all.routes.create_stream(&body)).await
}

/// Refuses flags that contradict the existing stream, because this command changes only the queue's own settings.
fn check_stream(args: &QueueCreate, stream: &StreamRecord) -> Result<(), Failure> {
    let copies = args.replication.replication_factor;
    let consistency = args.replication.consistency;
    let (flag, hint) = if args.shards.is_some_and(|it| it != stream.shards) {
        ("--shards", "leave the flag out, or use another name")
    } else if copies.is_some_and(|it| it != stream.replication_factor) {
        ("--replication", "`felixctl stream set` changes it")
    } else if consistency.is_some_and(|it| it != stream.consistency) {
        ("--consistency", "`felixctl stream set` changes it")
    } else {
        return Ok(());
    };
    let message = format!("stream {} exists with another value for {flag}", args.name);
    Err(Failure::new(Exit::Conflict, message)
        .with_code("conflict")
        .with_hint(hint))
}

/// Describes what a change deletes or repeats. Returns `None` if it is harmless.
fn consequence(name: &str, before: &QueueSettings, after: &QueueSettings) -> Option<String> {
    let is_shorter = after.keep_ms < before.keep_ms;
    let removed = if after.removes_finished && (is_shorter || !before.removes_finished) {
        Some("records, ids and results")
    } else {
        is_shorter.then_some("ids and results")
    };
    let keep = show_keep(after);
    let removal = removed.map(|what| {
        format!("removes from queue {name} the {what} of jobs that ended more than {keep} ago")
    });
    let regrouping = (after.group != before.group).then(|| {
        format!(
            "gives the jobs of queue {name} to group {}, which may run finished jobs again",
            after.group
        )
    });
    let parts: Vec<String> = removal.into_iter().chain(regrouping).collect();
    (!parts.is_empty()).then(|| parts.join(", and "))
}

async fn adopt(app: &App, name: &str, wanted: &QueueSettings) -> Result<(), Failure> {
    let client = connect(app, &app.settings()?).await?;
    let options = QueueOptions::default()
        .group(&wanted.group)
        .keep(Duration::from_millis(wanted.keep_ms));
    let adoption = client.queue(name, options)?.adopt().await?;
    let cache = format!("{name}.jobs");
    let caches = client.list_caches().await.unwrap_or_default();
    client.close().await;
    if adoption.is_cache_removed {
        let jobs = counted(adoption.jobs, "job");
        app.output
            .note(&format!("copied {jobs} from cache {cache}, and removed it"));
    } else if caches.iter().any(|it| it.name == cache) {
        app.output.warn(&format!(
            "cache {cache} is kept, because it has keys that no queue wrote, or you may not delete it; \
             the queue no longer uses it"
        ));
    }
    Ok(())
}

fn report(app: &App, stream: &StreamRecord, outcome: Outcome) -> Result<(), Failure> {
    let name = stream.stream.as_str();
    let settings = stream
        .queue
        .as_ref()
        .ok_or_else(|| super::not_a_queue(name))?;
    let (outcome, sentence) = match outcome {
        Outcome::Created => ("created", "is created"),
        Outcome::Adopted => ("adopted", "is made from the existing stream"),
        Outcome::Changed => ("changed", "is changed"),
        Outcome::Unchanged => ("unchanged", "already exists with these settings"),
    };
    app.output.say(&format!("queue {name} {sentence}"))?;
    if !settings.removes_finished && stream.retention == Retention::default() {
        app.output.note(&format!(
            "the records of finished jobs stay; to delete them after {}, run `felixctl queue create {name} --remove-finished`",
            show_keep(settings)
        ));
    }
    let row = Row {
        queue: name,
        outcome,
        shards: stream.shards,
        group: &settings.group,
        keep_ms: settings.keep_ms,
        removes_finished: settings.removes_finished,
    };
    Ok(app.output.one("felixctl.queue.create/1", &row)?)
}

fn show_keep(settings: &QueueSettings) -> String {
    show_duration(Duration::from_millis(settings.keep_ms))
}
