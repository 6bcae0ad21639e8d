//! Shows, moves and promotes the shards of a cluster, or lists the logs of one broker.

mod moves;

use felix_controlplane_client::routes;
use serde_json::{Value, json};

pub(super) use self::moves::{Obstacle, wait_until};
use super::App;
use crate::api::Api;
use crate::cli::{ShardCommand, ShardName};
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};
use crate::settings::Settings;
use crate::trust::Tls;

const HISTORY_LOSS: &str = " If no copy of the shard survives, any history that it has in the store becomes unreadable too, and only a backup brings it back.";

const LOG_FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("incarnation").wide(),
    Field::plain("shard"),
    Field::plain("state"),
    Field::plain("start"),
    Field::plain("committed"),
    Field::plain("end"),
    Field::plain("directory").wide(),
    Field::plain("detail"),
];

const ASSIGNMENT_FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("kind").wide(),
    Field::plain("shard"),
    Field::plain("state"),
    Field::plain("leader"),
    Field::plain("generation").wide(),
    Field::plain("replicas"),
    Field::plain("joining").wide(),
    Field::plain("down").wide(),
    Field::plain("wanted").wide(),
    Field::plain("current").wide(),
    Field::shown("lagging", show_lagging).wide(),
    Field::plain("reason"),
    Field::plain("advice"),
    Field::plain("code"),
];
/// The fields of the table. It omits the advice, which `shard info` and `doctor` show.
const TABLE_FIELDS: &[Field] = ASSIGNMENT_FIELDS.split_at(13).0;

pub(super) async fn run(app: &App, command: ShardCommand) -> Result<(), Failure> {
    let settings = app.settings()?;
    let api = async || app.controlplane(&settings).await;
    let report = match command {
        ShardCommand::Ls { stream, local } => {
            let wanted = |shard: &Value| {
                let full = text(shard, "stream");
                stream
                    .as_deref()
                    .is_none_or(|name| full == name || full.rsplit('/').next() == Some(name))
            };
            // Listing a broker's own logs needs neither the control plane nor a token.
            let assigned = if local {
                Vec::new()
            } else {
                match assignments(app, &settings).await {
                    Err(failure) if settings.broker_admin_url().is_err() => return Err(failure),
                    assigned => assigned.unwrap_or_default(),
                }
            };
            let (schema, fields, mut rows) = match (assigned.is_empty(), app.output.is_json()) {
                (true, _) => (
                    "felixctl.shard.ls/1",
                    LOG_FIELDS,
                    logs(app, &settings).await?,
                ),
                (false, is_json) => (
                    "felixctl.shard.assignments/1",
                    if is_json {
                        ASSIGNMENT_FIELDS
                    } else {
                        TABLE_FIELDS
                    },
                    assigned.iter().map(row).collect(),
                ),
            };
            rows.retain(wanted);
            if let Some(name) = stream.as_ref().filter(|_| rows.is_empty()) {
                app.output
                    .warn(&format!("no shard of a stream or cache {name:?} was found"));
            }
            if stream.is_none() && app.output.is_brief() {
                // Hide Felix's internal shards unless they have a problem.
                rows.retain(|row| {
                    !text(row, "stream").starts_with("_felix/")
                        || !text(row, "reason").is_empty()
                        || !text(row, "detail").is_empty()
                });
            }
            Report::list(schema, fields, rows)
        }
        ShardCommand::Info(shard) => info(app, &settings, &shard).await?,
        ShardCommand::Move { shard, to, wait } => {
            let api = api().await?;
            let started = moves::start(&api, &settings, &shard, &to).await?;
            if wait {
                moves::wait_for(app, &api, &started).await?;
                let moved = assignment(app, &settings, &shard).await?;
                let leader = text(&moved, "leader");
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
            let body = json!({ "resource": resource(&settings, &shard)?, "shard": shard.shard, "accept_loss": accept_loss });
            api().await?.call(routes::promote(&body)).await?;
            app.output.say(&format!(
                "The shard continues without its lost replicas. Records that only they held are gone.{history}"
            ))?;
            info(app, &settings, &shard).await?
        }
    };
    Ok(app.output.report(&report)?)
}

async fn assignments(app: &App, settings: &Settings) -> Result<Vec<Value>, Failure> {
    let api = app.controlplane(settings).await?;
    api.all(settled(routes::assignments())).await
}

async fn logs(app: &App, settings: &Settings) -> Result<Vec<Value>, Failure> {
    let listing = admin_api(app, settings)?
        .call(routes::broker_logs())
        .await?;
    Ok(list(&listing, "shards").to_vec())
}

pub(super) fn admin_api(app: &App, settings: &Settings) -> Result<Api, Failure> {
    let url = settings.broker_admin_url()?;
    Api::new(url, None, &Tls::default(), app.timeout(), "the broker")
}

/// Adds the query parameter that makes the control plane wait briefly for new leaders before it answers.
pub(super) fn settled<T>(assignments: routes::Route<T>) -> routes::Route<T> {
    assignments.query("settle", "true")
}

async fn info(app: &App, settings: &Settings, shard: &ShardName) -> Result<Report, Failure> {
    let found = assignment(app, settings, shard).await?;
    Ok(Report::one(
        "felixctl.shard.info/1",
        ASSIGNMENT_FIELDS,
        &row(&found),
    ))
}

async fn assignment(app: &App, settings: &Settings, shard: &ShardName) -> Result<Value, Failure> {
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
        .with_hint("`felixctl shard ls` lists the shards, including those of a standalone broker")
    })
}

/// The assignments of one stream or cache, by shard.
async fn shards_of(api: &Api, resource: &str) -> Result<Vec<Value>, Failure> {
    let route = routes::assignments_of(resource, &felix_meta::limits::SHARDS_MAX);
    api.items(settled(route)).await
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

/// Returns a shard's health. An older control plane does not report health, so in that case it is derived from which
/// brokers are down.
pub(super) fn health_of(assignment: &Value) -> Value {
    if let Some(health) = assignment.get("health") {
        return health.clone();
    }
    let replicas = replicas(assignment);
    let down = list(assignment, "unavailable");
    let live = replicas.iter().filter(|name| !down.contains(name)).count();
    let (state, code) = match () {
        () if live * 2 <= replicas.len() => ("unavailable", "no_majority"),
        () if live < replicas.len() => ("degraded", "copy_down"),
        () => ("unknown", "old_release"),
    };
    let (reason, advice) = if live < replicas.len() {
        ("a broker is down", "start or replace it")
    } else {
        (
            "the control plane's release does not support health reports",
            "upgrade it",
        )
    };
    json!({ "state": state, "problem": { "code": code, "reason": reason, "advice": advice } })
}

/// The replica set, with the leader first.
fn replicas(assignment: &Value) -> Vec<&Value> {
    let leader = assignment.get("leader").into_iter();
    leader.chain(list(assignment, "replicas")).collect()
}

fn row(assignment: &Value) -> Value {
    let replicas = replicas(assignment);
    let health = health_of(assignment);
    let joining = list(assignment, "joining").iter();
    let copies = list(&health, "copies").iter();
    let lagging = copies.filter(|copy| !matches!(text(copy, "state"), "current" | "unknown"));
    let problem = |field: &str| {
        let of = |kind: &str| health.get(kind)?.get(field);
        of("problem").or_else(|| of("stuck"))
    };
    json!({
        "stream": full_name(assignment),
        "kind": assignment.get("kind"),
        "shard": assignment.get("shard"),
        "state": health.get("state"),
        "leader": assignment.get("leader"),
        "generation": assignment.get("generation"),
        "replicas": replicas,
        "joining": joining.filter(|name| !replicas.contains(name)).collect::<Vec<_>>(),
        "down": list(assignment, "unavailable"),
        "wanted": health.get("wanted"),
        "current": health.get("current"),
        "lagging": lagging.collect::<Vec<_>>(),
        "reason": problem("reason"),
        "advice": problem("advice"),
        "code": problem("code"),
    })
}

fn show_lagging(copies: &Value) -> String {
    let copies = copies.as_array().into_iter().flatten().map(|copy| {
        let broker = text(copy, "broker");
        let state = text(copy, "state");
        match copy.get("lag_records").and_then(Value::as_u64) {
            Some(lag) => format!("{broker} ({state}, lacks {lag})"),
            None => format!("{broker} ({state})"),
        }
    });
    let shown = copies.collect::<Vec<_>>().join(", ");
    if shown.is_empty() { "-".into() } else { shown }
}

fn full_name(shard: &Value) -> String {
    ["tenant_id", "namespace", "stream"]
        .map(|part| text(shard, part))
        .join("/")
}

pub(super) fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object
        .get(field)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

pub(super) fn list<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object
        .get(field)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}
