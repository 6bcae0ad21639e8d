//! Shows, moves and promotes the shards of a cluster, or lists the logs of one broker.

mod moves;

use felix_controlplane_client::{Addresses, routes};
use felix_meta::ResourceId;
use felix_meta::health::{CopyState, Reason, ShardState};
use felix_meta::http::{AssignmentItem, BrokerLogs, CopyItem, LogItem, ProblemItem, Promotion};
use serde::Deserialize as _;
use serde_json::Value;

pub(super) use self::moves::{Obstacle, wait_until};
use super::App;
use crate::api::Api;
use crate::cli::{ShardCommand, ShardName};
use crate::exit::{Exit, Failure};
use crate::output::{Columns as _, Field, Report, optional_field, row};
use crate::settings::Settings;
use crate::trust::Tls;

const HISTORY_LOSS: &str = " If no copy of the shard survives, any history that it has in the store becomes unreadable too, and only a backup brings it back.";

const LOG_FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("incarnation").wide(),
    Field::plain("shard"),
    Field::plain("state"),
    optional_field!(LogItem.start),
    optional_field!(LogItem.committed),
    optional_field!(LogItem.end),
    optional_field!(LogItem.directory).wide(),
    optional_field!(LogItem.detail),
];

row! {
    struct Row<'a> {
        stream: String,
        kind: &'a str => wide(),
        shard: u32,
        state: ShardState,
        leader: &'a str,
        generation: u32 => wide(),
        replicas: Vec<&'a String>,
        joining: Vec<&'a String> => wide(),
        down: &'a [String] => wide(),
        wanted: Option<u32> => wide(),
        current: Option<u32> => wide(),
        lagging: Vec<&'a CopyItem> => format(show_lagging).wide(),
        reason: Option<String>,
        advice: Option<String>,
        code: Option<String>,
    }
}

/// The fields that only `shard info` and the JSON have.
const ADVICE: &[&str] = &["advice", "code"];

pub(super) async fn run(app: &App, command: ShardCommand) -> Result<(), Failure> {
    let settings = app.settings()?;
    let api = async || app.controlplane(&settings).await;
    let report = match command {
        ShardCommand::Ls { stream, local } => {
            list(app, &settings, stream.as_deref(), local).await?
        }
        ShardCommand::Info(shard) => info(app, &settings, &shard).await?,
        ShardCommand::Move { shard, to, wait } => {
            let api = api().await?;
            let started = moves::start(&api, &settings, &shard, &to).await?;
            if wait {
                moves::wait_for(app, &api, &started.assignment.key).await?;
                let leader = assignment(app, &settings, &shard).await?.leader;
                if leader != to {
                    return Err(Failure::failed(format!(
                        "{leader} leads the shard: the move to {to} was cancelled or rolled \
                         back, {to} gave up the shard, or a rebalance moved it again"
                    ))
                    .with_hint(format!(
                        "`felixctl broker ls` shows whether a broker went down, and the log of \
                         {to} shows why it gave up; `felixctl shard pause` stops rebalancing"
                    )));
                }
            }
            info(app, &settings, &shard).await?
        }
        ShardCommand::Cancel(shard) => {
            moves::cancel(&api().await?, &settings, &shard).await?;
            info(app, &settings, &shard).await?
        }
        ShardCommand::Moves => return moves::show(app, &api().await?).await,
        ShardCommand::Rebalance { dry_run: true, .. } => {
            return moves::show_plan(app, &api().await?).await;
        }
        ShardCommand::Rebalance { wait, .. } => {
            return moves::rebalance(app, &api().await?, wait).await;
        }
        ShardCommand::Pause => {
            api().await?.call(routes::pause_moves()).await?;
            return Ok(app
                .output
                .say("Moves are paused. Moves in progress finish, and failover still works.")?);
        }
        ShardCommand::Resume => {
            api().await?.call(routes::resume_moves()).await?;
            return Ok(app.output.say("Moves are resumed.")?);
        }
        ShardCommand::Promote { shard, accept_loss } => {
            let history = if shard.cache { "" } else { HISTORY_LOSS };
            let promotion = Promotion {
                resource: resource_id(&settings, &shard)?,
                shard: shard.shard,
                accept_loss,
            };
            api()
                .await?
                .call(routes::cluster::promote(&promotion))
                .await?;
            app.output.say(&format!(
                "The shard continues without its lost replicas. Records that only they held are gone.{history}"
            ))?;
            info(app, &settings, &shard).await?
        }
    };
    Ok(app.output.report(&report)?)
}

/// Lists the assignments of a cluster, or else the logs of one broker.
async fn list(
    app: &App,
    settings: &Settings,
    stream: Option<&str>,
    local: bool,
) -> Result<Report, Failure> {
    let hides_internal = stream.is_none() && app.output.is_brief();
    let is_shown = |full_name: &str, has_problem: bool| match stream {
        Some(name) => full_name == name || full_name.rsplit('/').next() == Some(name),
        None => has_problem || !(hides_internal && full_name.starts_with("_felix/")),
    };
    // The broker's own user can list its logs without the control plane or a token.
    let assigned = if local {
        Vec::new()
    } else {
        match assignments(app, settings).await {
            Err(failure) if settings.broker_admin_url().is_err() => return Err(failure),
            assigned => assigned.unwrap_or_default(),
        }
    };
    let warn_if = |is_empty: bool| {
        if let Some(name) = stream.filter(|_| is_empty) {
            app.output
                .warn(&format!("no shard of a stream or cache {name:?} was found"));
        }
    };
    if assigned.is_empty() {
        let mut logs = broker_logs(app, settings).await?.shards;
        logs.retain(|log| is_shown(&log.stream, log.detail.is_some()));
        warn_if(logs.is_empty());
        return Ok(Report::list("felixctl.shard.ls/1", LOG_FIELDS, logs));
    }
    let mut rows: Vec<Row<'_>> = assigned.iter().map(Row::of).collect();
    rows.retain(|row| is_shown(&row.stream, row.reason.is_some()));
    warn_if(rows.is_empty());
    let fields = match app.output.is_json() {
        true => Row::FIELDS.to_vec(),
        false => Row::without(ADVICE),
    };
    Ok(Report::list("felixctl.shard.assignments/1", &fields, rows))
}

async fn assignments(app: &App, settings: &Settings) -> Result<Vec<AssignmentItem>, Failure> {
    let api = app.controlplane(settings).await?;
    api.fetch_all(settled(routes::cluster::assignments())).await
}

/// Lists the logs of the broker at `--broker-admin-url`. It sends a token only if the broker asks for one.
pub(super) async fn broker_logs(app: &App, settings: &Settings) -> Result<BrokerLogs, Failure> {
    let url = settings.broker_admin_url()?;
    let broker = Api::new(url, None, &Tls::default(), app.timeout(), "the broker")?;
    let refusal = match broker.fetch(routes::cluster::broker_logs()).await {
        Err(failure) if failure.code.as_deref() == Some("unauthorized") => failure,
        answer => return answer,
    };
    // The token must not cross the network in plain HTTP.
    if !Addresses::split(url).all(Addresses::is_loopback) {
        return Err(refusal.with_hint(
            "run this on the broker's machine, with --broker-admin-url http://127.0.0.1:PORT",
        ));
    }
    let controlplane = Box::pin(app.controlplane(settings)).await?;
    let broker = broker.with_credential_of(&controlplane);
    broker.fetch(routes::cluster::broker_logs()).await
}

/// Adds the query parameter that makes the control plane wait briefly for new leaders before it answers.
pub(super) fn settled<T>(assignments: routes::Route<T>) -> routes::Route<T> {
    assignments.query("settle", "true")
}

async fn info(app: &App, settings: &Settings, shard: &ShardName) -> Result<Report, Failure> {
    let found = assignment(app, settings, shard).await?;
    Ok(Report::of("felixctl.shard.info/1", &Row::of(&found)))
}

async fn assignment(
    app: &App,
    settings: &Settings,
    shard: &ShardName,
) -> Result<AssignmentItem, Failure> {
    let resource = resource(settings, shard)?;
    let shards = shards_of(&app.controlplane(settings).await?, &resource).await?;
    shards.into_iter().nth(shard.shard as usize).ok_or_else(|| {
        Failure::new(
            Exit::NotFound,
            format!(
                "no broker of a cluster holds shard {} of {resource}",
                shard.shard
            ),
        )
        .with_hint("`felixctl shard ls` lists the shards")
    })
}

/// The assignments of one stream or cache, by shard.
async fn shards_of(api: &Api, resource: &str) -> Result<Vec<AssignmentItem>, Failure> {
    let route = routes::cluster::assignments_of(resource, &felix_meta::limits::SHARDS_MAX);
    Ok(api.fetch(settled(route)).await?.items)
}

fn resource(settings: &Settings, shard: &ShardName) -> Result<String, Failure> {
    let kind = if shard.cache { "cache" } else { "stream" };
    if shard.name.contains('/') {
        return Ok(format!("{kind}:{}", shard.name));
    }
    Ok(format!(
        "{kind}:{}/{}/{}",
        settings.tenant()?,
        settings.namespace(),
        shard.name
    ))
}

fn resource_id(settings: &Settings, shard: &ShardName) -> Result<ResourceId, Failure> {
    ResourceId::try_from(resource(settings, shard)?).map_err(Failure::usage)
}

/// The state and the problem of a listed shard. A listing without its health must not pass for a healthy one.
pub(super) fn state_of(shard: &AssignmentItem) -> (ShardState, Option<ProblemItem>) {
    if let Some(health) = &shard.health {
        return (health.state, health.problem.clone());
    }
    let problem = ProblemItem {
        code: Reason::NotReported.code().to_owned(),
        reason: "the control plane did not list its health".to_owned(),
        advice: "try again".to_owned(),
        cause: None,
    };
    (ShardState::Unknown, Some(problem))
}

impl<'a> Row<'a> {
    fn of(shard: &'a AssignmentItem) -> Self {
        let health = shard.health.as_ref();
        let (state, problem) = state_of(shard);
        let problem = problem.or_else(|| health?.stuck.clone());
        let replicas: Vec<_> = shard.replica_set().collect();
        let joining = shard.joining.iter().filter(|name| !replicas.contains(name));
        let copies = health.into_iter().flat_map(|health| &health.copies);
        let lagging =
            copies.filter(|copy| !matches!(copy.state, CopyState::Current | CopyState::Unknown));
        Self {
            stream: shard.key.full_name(),
            kind: &shard.key.kind,
            shard: shard.key.shard,
            state,
            leader: &shard.leader,
            generation: shard.generation,
            joining: joining.collect(),
            replicas,
            down: &shard.unavailable,
            wanted: health.map(|health| health.wanted),
            current: health.map(|health| health.current),
            lagging: lagging.collect(),
            reason: problem.as_ref().map(|it| it.reason.clone()),
            advice: problem.as_ref().map(|it| it.advice.clone()),
            code: problem.map(|it| it.code),
        }
    }
}

fn show_lagging(copies: &Value) -> String {
    let copies = Vec::<CopyItem>::deserialize(copies).unwrap_or_default();
    let copies = copies.iter().map(|copy| {
        let broker = &copy.broker;
        let state = copy.state.as_str();
        match copy.lag_records {
            Some(lag) => format!("{broker} ({state}, lacks {lag})"),
            None => format!("{broker} ({state})"),
        }
    });
    let shown = copies.collect::<Vec<_>>().join(", ");
    if shown.is_empty() { "-".into() } else { shown }
}
