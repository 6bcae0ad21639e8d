//! `history set | status | verify | skip | resume | forget-key`.

pub(super) mod faults;
mod repair;
mod status;
mod store;
mod store_wait;

use std::collections::BTreeSet;
use std::time::Duration;

use felix_client::raw::{HistoryCheck, HistoryChecked, RawStream, ShardHistory};
use felix_client::{CallFailed, Client};
use felix_controlplane_client::routes;
use felix_meta::http::{BrokerItem, HistoryOverview};
use tokio::task::JoinSet;

pub(crate) use self::store::name_store;
pub(crate) use self::store_wait::StoreWait;
use super::App;
use super::connect::connect;
use super::sub::reading::existing;
use crate::api::Api;
use crate::cli::HistoryCommand;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::parse::show_duration;
use crate::settings::Settings;

/// How often a reader or worker asks whether its stream's history can be read.
const PROBLEM_CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(app: &App, command: HistoryCommand) -> Result<(), Failure> {
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let history = History {
        app,
        settings: &settings,
        client: &client,
    };
    let done = match command {
        HistoryCommand::Set {
            url,
            start_over,
            yes,
        } => history.set(&url, start_over.then(|| yes.into())).await,
        HistoryCommand::Status { stream: None } => history.show_brokers().await,
        HistoryCommand::Status {
            stream: Some(stream),
        } => history.show_shards(&stream).await,
        HistoryCommand::Verify { stream } => history.verify(stream).await,
        HistoryCommand::Skip { stream, shard, yes } => {
            history.skip(&stream, shard, yes.into()).await
        }
        HistoryCommand::Resume {
            store: Some(url),
            yes,
            ..
        } => history.adopt(&url, yes.into()).await,
        HistoryCommand::Resume { stream, yes, .. } => {
            let stream = stream.unwrap_or_default();
            history.resume(&stream, yes.into()).await
        }
        HistoryCommand::ForgetKey { key, yes } => history.forget_key(&key, yes.into()).await,
    };
    client.close().await;
    done
}

/// Shows a refused request under its reason, which says more than its code.
fn refusal(error: CallFailed) -> Failure {
    if let CallFailed::Refused(refused) = &error
        && refused.code == "invalid_request"
        && let Some(reason) = &refused.reason
    {
        return Failure::new(Exit::Refused, &refused.message).with_code(reason);
    }
    error.into()
}

/// Adds the problem with a shard's history, if it has one, to the failure of a read.
pub(super) async fn explain(
    client: &Client,
    settings: &Settings,
    stream: &str,
    shard: u32,
    failure: Failure,
) -> Failure {
    // The last retry may begin too close to the deadline to get the store's error.
    if matches!(failure.code.as_deref(), Some("storage" | "unanswered"))
        && let Ok(raw) = client.raw().stream(settings.namespace(), stream)
        && let Ok(Ok(found)) =
            tokio::time::timeout(store_wait::LEADER_TIMEOUT, raw.history(shard)).await
        && let Some(problem) = problem(&found)
    {
        return failure.with_hint(format!("history: {problem}"));
    }
    failure
}

/// Warns of a failing store and of each damaged object, because readers wait there silently. The checks of a stream end
/// if it has no history or a broker does not answer them, and when the returned `JoinSet` is dropped.
pub(super) fn report_problems<'a>(
    output: Output,
    client: &Client,
    settings: &Settings,
    streams: impl IntoIterator<Item = &'a str>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for stream in streams {
        let Ok(raw) = client.raw().stream(settings.namespace(), stream) else {
            continue;
        };
        let client = client.clone();
        let stream = stream.to_owned();
        tasks.spawn(async move {
            // Holds the names of the damaged objects, and `None` for the store itself.
            let mut reported = BTreeSet::new();
            loop {
                tokio::time::sleep(PROBLEM_CHECK_INTERVAL).await;
                let count = client.stream_shards(&stream).await.map_or(0, |it| it.shards);
                let found = shards(&raw, count).await.unwrap_or_default();
                if found.iter().all(|shard| shard.uploaded_end == 0) {
                    return;
                }
                for shard in &found {
                    let object = shard.damaged.iter().next().map(|it| it.to_string());
                    if (object.is_some() || shard.error.is_some())
                        && reported.insert(object)
                        && let Some(problem) = problem(shard)
                    {
                        output.warn(&format!(
                            "history of {stream}: {problem}, so readers of old records wait; see `felixctl doctor`"
                        ));
                    }
                }
            }
        });
    }
    tasks
}

pub(super) async fn overview(api: &Api) -> Result<HistoryOverview, Failure> {
    api.fetch(routes::history()).await
}

/// Asks every live broker about the store. With `prefixes`, also looks for prefixes that belong to no stream.
pub(super) async fn check_brokers(
    client: &Client,
    mut prefixes: bool,
) -> Result<Vec<HistoryChecked>, Failure> {
    let mut checked: Vec<HistoryChecked> = Vec::new();
    for broker in client.raw().at_each_broker().await? {
        let answer = broker.check_history(HistoryCheck { prefixes }).await?;
        // One listing of the store is enough.
        prefixes &= answer.fault.is_some();
        // A call to a broker that cannot be reached goes to another one.
        if checked.iter().any(|it| it.broker == answer.broker) {
            return Err(unreachable_broker());
        }
        checked.push(answer);
    }
    checked.sort_by(|one, other| one.broker.cmp(&other.broker));
    Ok(checked)
}

fn unreachable_broker() -> Failure {
    let message = "a broker cannot be reached; `felixctl broker ls` shows which are down";
    Failure::new(Exit::Unavailable, message)
}

/// Names the brokers that [`check_brokers`] leaves out because they are down, if there are any.
pub(super) async fn describe_left_out(api: &Api) -> Result<Option<String>, Failure> {
    let brokers = api.fetch_all(routes::cluster::brokers()).await?;
    let down = brokers
        .iter()
        .filter(|it| !it.has_left() && !it.placement.routable);
    let names: Vec<_> = down.map(BrokerItem::name).collect();
    let names = names.join(", ");
    Ok((!names.is_empty())
        .then(|| format!("the figures leave out any shard whose leader is down: {names}")))
}

/// Asks the leaders of a stream's first `count` shards where their records are.
pub(super) async fn shards(raw: &RawStream, count: u32) -> Result<Vec<ShardHistory>, Failure> {
    let mut shards = Vec::new();
    for shard in 0..count {
        shards.push(raw.history(shard).await?);
    }
    Ok(shards)
}

/// Describes a shard's worst problem.
pub(super) fn problem(shard: &ShardHistory) -> Option<String> {
    match (shard.damaged.iter().next(), &shard.error) {
        (Some(object), _) => Some(format!("{object} is missing or damaged")),
        (None, Some(error)) => Some(format!("the store fails: {error}")),
        (None, None) => (shard.paused != 0).then(|| "deletion is paused".to_owned()),
    }
}

/// Whether more waits for upload than the broker's disk can safely hold.
pub(super) fn is_behind(broker: &HistoryChecked) -> bool {
    /// A shard may hold back one piece of this size while uploads keep up.
    const PIECE_BYTES: u64 = 16 * 1024 * 1024;
    broker.waiting_bytes > (broker.free_bytes / 4).max(broker.shards * PIECE_BYTES)
}

/// Formats the time until a disk is full, in whole minutes once it is long.
pub(super) fn show_time_left(seconds: u64) -> String {
    let rounded = match seconds {
        0..600 => seconds,
        600..36_000 => seconds / 60 * 60,
        _ => seconds / 3600 * 3600,
    };
    show_duration(Duration::from_secs(rounded))
}

struct History<'a> {
    app: &'a App,
    settings: &'a Settings,
    client: &'a Client,
}

impl History<'_> {
    async fn api(&self) -> Result<Api, Failure> {
        self.app.controlplane(self.settings).await
    }

    async fn open(&self, stream: &str) -> Result<(RawStream, Vec<ShardHistory>), Failure> {
        let attempt = || async {
            let raw = self.client.raw();
            let raw = raw.stream(self.settings.namespace(), stream)?;
            let width = self.client.stream_shards(stream).await?;
            // A stream that does not exist has no shards. Asking for the first one gets the broker's refusal.
            let shards = shards(&raw, width.shards.max(1)).await?;
            Ok((raw, shards))
        };
        existing(self.app, self.settings, stream, attempt).await
    }
}
