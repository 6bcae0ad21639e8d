//! `queue ls`: lists the queues, and counts their jobs.

use felix_client::Client;
use felix_meta::{QueueSettings, StreamRecord};

use crate::commands::connect::connect;
use crate::commands::partial::{Partial, is_outage};
use crate::commands::{App, Collection};
use crate::exit::{Exit, Failure};
use crate::output::{Shape, row};

/// Counting scheduled jobs means listing them, so the count of a shard stops here.
const SCHEDULED_MAX: usize = 1_000;

row! {
    /// A count is `None` if a shard is down, or the caller may not see it.
    struct Row<'a> {
        queue: &'a str,
        scheduled: Option<u64>,
        waiting: Option<u64>,
        running: Option<u64>,
        retrying: Option<u64>,
        dead: Option<u64>,
        done_in_24h: Option<u64>,
        paused: Option<bool>,
        shards: u32 => wide(),
        group: &'a str => wide(),
        keep_ms: u64 => wide(),
        removes_finished: bool => wide(),
    }
}

/// The jobs of one shard.
struct Counts<'a> {
    queue: &'a str,
    scheduled: Option<u64>,
    waiting: u64,
    running: u64,
    retrying: u64,
    dead: u64,
    done: u64,
    is_paused: bool,
}

pub(super) async fn run(app: &App) -> Result<(), Failure> {
    let all = Collection::open(app, &app.settings()?, "stream").await?;
    let streams = all.streams().await?;
    let queues: Vec<_> = streams
        .iter()
        .filter_map(|stream| Some((stream, stream.queue.as_ref()?)))
        .collect();
    let print = |counts: &[Counts<'_>]| {
        let rows = queues
            .iter()
            .map(|(stream, settings)| row_of(stream, settings, counts));
        app.output.list("felixctl.queue.ls/1", rows)
    };
    if queues.is_empty() || app.output.shape == Shape::Name {
        return Ok(print(&[])?);
    }
    let counted = Box::pin(count(app, &queues)).await;
    let found = match counted {
        Err(failure) if is_outage(&failure) => {
            print(&[])?;
            return Err(failure);
        }
        found => found?,
    };
    print(&found.rows)?;
    let is_cut = |it: &&Counts<'_>| it.scheduled == Some(SCHEDULED_MAX as u64);
    let mut cut: Vec<&str> = found
        .rows
        .iter()
        .filter(is_cut)
        .map(|it| it.queue)
        .collect();
    cut.dedup();
    for queue in cut {
        app.output.warn(&format!(
            "queue {queue} may have more scheduled jobs; only {SCHEDULED_MAX} are counted on each shard"
        ));
    }
    found.check(app.output)
}

async fn count<'a>(
    app: &App,
    queues: &[(&'a StreamRecord, &'a QueueSettings)],
) -> Result<Partial<Counts<'a>>, Failure> {
    let client = &connect(app, &app.settings()?).await?;
    let shards = queues
        .iter()
        .flat_map(|(stream, _)| (0..stream.shards).map(|shard| (stream.stream.as_str(), shard)));
    let found = Partial::gather(shards.collect(), |name, shard| async move {
        let queue = queues.iter().find(|(it, _)| it.stream.as_str() == name);
        let group = queue.map_or("", |(_, settings)| &settings.group);
        let counts = permitted(count_shard(client, name, group, shard).await)?;
        Ok(Vec::from_iter(counts))
    })
    .await;
    client.close().await;
    found
}

async fn count_shard<'a>(
    client: &Client,
    queue: &'a str,
    group: &str,
    shard: u32,
) -> Result<Counts<'a>, Failure> {
    let group = client.group(queue, group)?;
    let standing = group.describe(shard).await?;
    let day = group.job_counts_on(shard).await?;
    let scheduled = client.schedule(queue)?.list_on(shard, SCHEDULED_MAX).await;
    Ok(Counts {
        queue,
        scheduled: permitted(scheduled.map_err(Failure::from))?.map(|it| it.len() as u64),
        waiting: standing.lag,
        running: standing.in_flight,
        retrying: standing.owed,
        dead: standing.dead_letters,
        done: day.periods.iter().map(|period| period.done).sum(),
        is_paused: group.is_paused(shard).await?,
    })
}

/// The caller may be allowed to list a stream but not its jobs, and a queue may have been removed meanwhile.
fn permitted<T>(answer: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match answer {
        Err(failure) if failure.code.as_deref() == Some("forbidden") => Ok(None),
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        answer => answer.map(Some),
    }
}

fn row_of<'a>(
    stream: &'a StreamRecord,
    settings: &'a QueueSettings,
    counts: &[Counts<'_>],
) -> Row<'a> {
    let queue = stream.stream.as_str();
    let shards: Vec<_> = counts.iter().filter(|it| it.queue == queue).collect();
    let whole = (shards.len() == stream.shards as usize).then_some(shards.as_slice());
    let sum = |count: fn(&Counts<'_>) -> Option<u64>| -> Option<u64> {
        whole?.iter().map(|it| count(it)).sum()
    };
    Row {
        queue,
        scheduled: sum(|it| it.scheduled),
        waiting: sum(|it| Some(it.waiting)),
        running: sum(|it| Some(it.running)),
        retrying: sum(|it| Some(it.retrying)),
        dead: sum(|it| Some(it.dead)),
        done_in_24h: sum(|it| Some(it.done)),
        paused: whole.map(|shards| shards.iter().any(|it| it.is_paused)),
        shards: stream.shards,
        group: &settings.group,
        keep_ms: settings.keep_ms,
        removes_finished: settings.removes_finished,
    }
}
