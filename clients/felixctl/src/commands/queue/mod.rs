//! `queue …`: creates, lists, pauses and removes queues, and works with their jobs.

mod create;
mod jobs;
mod list;

use felix_client::{Client, Queue, QueueOptions};
use felix_meta::StreamRecord;
use felix_model::close_matches;

use super::connect::connect;
use super::group::{Switch, switch_group};
use super::{App, Collection};
use crate::cli::QueueCommand;
use crate::confirm::{self, Confirmation};
use crate::exit::{Exit, Failure};
use crate::output::row;

pub(super) async fn run(app: &App, command: &QueueCommand) -> Result<(), Failure> {
    match command {
        QueueCommand::Create(args) => create::run(app, args).await,
        QueueCommand::Ls => list::run(app).await,
        QueueCommand::Add(args) => jobs::add(app, args).await,
        QueueCommand::Job(job) => jobs::show(app, job).await,
        QueueCommand::Jobs(args) => jobs::list(app, args).await,
        QueueCommand::Cancel(job) => jobs::change(app, job, jobs::Action::Cancel).await,
        QueueCommand::Retry(job) => jobs::change(app, job, jobs::Action::Retry).await,
        QueueCommand::Pause { queue } => switch(app, queue, Switch::Pause).await,
        QueueCommand::Resume { queue } => switch(app, queue, Switch::Resume).await,
        QueueCommand::Rm { queue, yes } => remove(app, queue, (*yes).into()).await,
    }
}

/// Runs `work` on a queue, and closes the connection.
async fn with_queue<T>(
    app: &App,
    name: &str,
    work: impl AsyncFnOnce(Queue) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let client = connect(app, &app.settings()?).await?;
    let done = Box::pin(async { work(find(&client, name).await?).await }).await;
    client.close().await;
    done.map_err(|failure| match failure.code.as_deref() {
        Some("invalid_argument") => Failure {
            exit: Exit::Usage,
            ..failure
        },
        Some(_) | None => failure,
    })
}

/// Asks the brokers, so that an account that may only add jobs needs no right on the control plane.
async fn find(client: &Client, name: &str) -> Result<Queue, Failure> {
    let streams = client.list_streams().await?;
    let Some(stream) = streams.iter().find(|it| it.name == name) else {
        let queues = streams.iter().filter(|it| it.queue.is_some());
        return Err(Failure::new(Exit::NotFound, format!("no queue `{name}`"))
            .with_code("not_found")
            .with_matches(close_matches(name, queues.map(|it| it.name.as_str())))
            .with_hint("`felixctl queue ls` lists them"));
    };
    let settings = stream.queue.as_ref().ok_or_else(|| not_a_queue(name))?;
    let options = QueueOptions::default().group(&settings.group);
    Ok(client.queue(name, options)?)
}

fn not_a_queue(name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("stream {name} is not a queue"))
        .with_code("not_a_queue")
        .with_hint(format!("`felixctl queue create {name}` makes it one"))
}

async fn switch(app: &App, name: &str, to: Switch) -> Result<(), Failure> {
    row! { struct Row<'a> { queue: &'a str, paused: bool } }
    with_queue(app, name, async |queue| {
        switch_group(queue.group(), to).await
    })
    .await?;
    if app.output.is_json() {
        let row = Row {
            queue: name,
            paused: to == Switch::Pause,
        };
        return Ok(app.output.one("felixctl.queue.paused/1", &row)?);
    }
    Ok(app.output.say(&format!("{} {name}", to.word()))?)
}

async fn remove(app: &App, name: &str, asking: Confirmation) -> Result<(), Failure> {
    let all = Collection::open(app, &app.settings()?, "stream").await?;
    let found: StreamRecord = all.find(name).await?;
    if found.queue.is_none() {
        return Err(not_a_queue(name).with_hint("`felixctl stream rm` removes any stream"));
    }
    let what =
        format!("queue {name} with its unfinished jobs, dead letters, results and schedules");
    confirm::destroy(&what, name, asking)?;
    all.delete(name).await?;
    Ok(app.output.say(&format!("queue {name} is removed"))?)
}
