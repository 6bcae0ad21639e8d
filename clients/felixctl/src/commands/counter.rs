//! `counter add | get | ls | rm`.

use felix_client::{Added, Counter};

use super::App;
use super::cache::keys::{Open, list, open, report_removal};
use crate::cli::{CounterCommand, KeyRange};
use crate::exit::Failure;
use crate::output::{Columns as _, Listing, row};

pub(super) async fn run(app: &App, command: &CounterCommand) -> Result<(), Failure> {
    let (CounterCommand::Add { cache, .. }
    | CounterCommand::Get { cache, .. }
    | CounterCommand::Rm { cache, .. }
    | CounterCommand::Ls(KeyRange { cache, .. })) = command;
    let open = open(app, cache).await?;
    let counter = open.client.counter(cache)?;
    let result = run_on(app, &open, &counter, command).await;
    open.done(app, result).await
}

async fn run_on(
    app: &App,
    open: &Open,
    counter: &Counter,
    command: &CounterCommand,
) -> Result<(), Failure> {
    match command {
        CounterCommand::Get { key, .. } => print_sum(app, key, counter.get(key).await?, false),
        CounterCommand::Add {
            key,
            delta,
            once,
            ttl: Some(ttl),
            ..
        } => {
            let added = match once {
                Some(once) => {
                    counter
                        .add_once_with_ttl(key, *delta, once.clone(), *ttl)
                        .await?
                }
                None => counter.add_with_ttl(key, *delta, *ttl).await?,
            };
            print_timed(app, key, added)
        }
        CounterCommand::Add {
            key,
            delta,
            once: None,
            ..
        } => {
            let sum = counter.add(key, *delta).await?;
            print_sum(app, key, Some(sum), false)
        }
        CounterCommand::Add {
            key,
            delta,
            once: Some(once),
            ..
        } => {
            let added = counter.add_once(key, *delta, once.clone()).await?;
            print_sum(app, key, Some(added.value), added.repeated)
        }
        CounterCommand::Rm { key, .. } => {
            let sum = counter.delete(key).await?;
            report_removal(app, "felixctl.counter.rm/1", key, sum.is_some())
        }
        CounterCommand::Ls(range) => {
            row! { struct Row { key: String, value: i64 } }
            let listing = Listing::new(app.output, "felixctl.counters/1", Row::FIELDS);
            list(app, open, listing, range, |shard, options| async move {
                let page = counter.list_on(shard, options).await?;
                let rows = page
                    .counters
                    .into_iter()
                    .map(|(key, value)| (key.clone(), Row { key, value }));
                Ok((rows.collect(), page.next))
            })
            .await
        }
    }
}

/// Prints the result of an add with a TTL. As JSON, it also has the time that is left.
fn print_timed(app: &App, key: &str, added: Added) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            key: &'a str,
            value: i64,
            repeated: bool,
            expires_in_ms: Option<u64>,
        }
    }
    let Added {
        value, repeated, ..
    } = added;
    if !app.output.is_json() {
        return print_sum(app, key, Some(value), repeated);
    }
    let left = u64::try_from(added.expires_in.unwrap_or_default().as_millis()).ok();
    let report = Row {
        key,
        value,
        repeated,
        expires_in_ms: left,
    };
    Ok(app.output.one("felixctl.counter/1", &report)?)
}

fn print_sum(app: &App, key: &str, value: Option<i64>, repeated: bool) -> Result<(), Failure> {
    row! { struct Row<'a> { key: &'a str, value: Option<i64>, repeated: bool } }
    if app.output.is_json() {
        let report = Row {
            key,
            value,
            repeated,
        };
        return Ok(app.output.one("felixctl.counter/1", &report)?);
    }
    // A counter that does not exist is shown as 0.
    Ok(app
        .output
        .text(&format!("{}\n", value.unwrap_or_default()))?)
}
