//! Starts, lists and cancels moves of shards, and waits for them.

use std::time::{Duration, Instant};

use felix_controlplane_client::routes;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{full_name, list, resource, shards_of, text};
use crate::api::Api;
use crate::cli::ShardName;
use crate::commands::App;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};
use crate::settings::Settings;

const POLL: Duration = Duration::from_millis(250);

/// A copy is briefly silent whenever its leader changes, so a shorter obstacle is not reported.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The obstacle that a move or a drain has met, and since when.
#[derive(Default)]
pub(in crate::commands) struct Obstacle(Mutex<Option<(String, Instant)>>);

impl Obstacle {
    /// Returns the obstacle's description once it has been the same for [`STUCK_AFTER`].
    pub(in crate::commands) fn if_lasting(
        &self,
        found: Option<String>,
        now: Instant,
    ) -> Option<String> {
        let mut seen = self.0.lock();
        if seen.as_ref().map(|(it, _)| it) != found.as_ref() {
            *seen = found.map(|it| (it, now));
        }
        let (description, since) = seen.as_ref()?;
        (now.duration_since(*since) >= STUCK_AFTER).then(|| description.clone())
    }
}

const FIELDS: &[Field] = &[
    Field::plain("stream"),
    Field::plain("kind"),
    Field::plain("shard"),
    Field::plain("reason"),
    Field::plain("replacing"),
    Field::plain("destination"),
    Field::plain("step"),
    Field::plain("copied_percent"),
    Field::plain("mib"),
    Field::plain("stuck"),
    Field::plain("advice"),
];

/// Asks for a move. The answer shows the shard's assignment after the first step.
pub(super) async fn start(
    api: &Api,
    settings: &Settings,
    shard: &ShardName,
    to: &str,
) -> Result<Value, Failure> {
    let [kind, tenant, namespace, name] = parts(settings, shard)?;
    let body = json!({
        "tenant_id": tenant, "namespace": namespace, "stream": name, "kind": kind, "shard": shard.shard, "destination": to,
    });
    let failure = match api.call(routes::start_move(&body)).await {
        Err(failure) if failure.exit == Exit::NotFound => failure,
        answer => return answer,
    };
    let shards = shards_of(api, &resource(settings, shard)?).await;
    Err(match shards.map(|shards| shards.len()) {
        Ok(0) => failure.with_hint("`felixctl shard ls` lists the shards"),
        Ok(count) if count <= shard.shard as usize => failure.with_hint(match count - 1 {
            0 => format!("{kind} {name} has only shard 0"),
            last => format!("{kind} {name} has shards 0 to {last}"),
        }),
        // Either the destination was not found, or the caller may not list shards.
        Ok(_) | Err(_) => failure,
    })
}

pub(super) async fn cancel(
    api: &Api,
    settings: &Settings,
    shard: &ShardName,
) -> Result<(), Failure> {
    let [kind, tenant, namespace, name] = parts(settings, shard)?;
    let route = routes::cancel_move(&kind, &tenant, &namespace, &name, &shard.shard);
    api.call(route).await.map(drop)
}

pub(super) async fn show(app: &App, api: &Api) -> Result<(), Failure> {
    let moves = api.call(routes::moves()).await?;
    app.output.report(&Report::list(
        "felixctl.shard.moves/1",
        FIELDS,
        list(&moves, "items").iter().map(row),
    ))?;
    held_up(&moves).map_or(Ok(()), |why| Ok(app.output.say(why)?))
}

pub(super) async fn show_plan(app: &App, api: &Api) -> Result<(), Failure> {
    let plan = api.call(routes::placement_plan()).await?;
    let rows = list(&plan, "items").iter().map(row);
    Ok(app.output.report(&Report::list(
        "felixctl.shard.plan/1",
        FIELDS.split_at(6).0,
        rows,
    ))?)
}

pub(super) async fn rebalance(app: &App, api: &Api, wait: bool) -> Result<(), Failure> {
    let is_rebalancing = |status: &Value| status.get("rebalancing") == Some(&Value::Bool(true));
    let status = api.call(routes::rebalance()).await?;
    if wait {
        wait_until(app, api, async |moves| {
            let stuck = list(moves, "items").iter().find_map(stuck);
            Ok(is_rebalancing(moves).then(|| stuck.unwrap_or_else(|| "Rebalancing".to_owned())))
        })
        .await?;
    }
    let outcome = match held_up(&status) {
        _ if wait || !is_rebalancing(&status) => "The load is even.",
        Some(why) => why,
        None => "Rebalancing. `felixctl shard moves` shows the progress.",
    };
    Ok(app.output.say(outcome)?)
}

/// Waits until the move that `started` describes has finished or was cancelled.
pub(super) async fn wait_for(app: &App, api: &Api, started: &Value) -> Result<(), Failure> {
    let key = |shard: &Value| {
        (
            full_name(shard),
            shard.get("kind").cloned(),
            shard.get("shard").cloned(),
        )
    };
    let wanted = started.get("assignment").map(key);
    let obstacle = Obstacle::default();
    wait_until(app, api, async |moves| {
        let mut items = list(moves, "items").iter();
        let own = items.find(|item| Some(key(item)) == wanted);
        let stuck = obstacle.if_lasting(own.and_then(stuck), Instant::now());
        Ok(own.map(|_| stuck.unwrap_or_else(|| "Moving".to_owned())))
    })
    .await
}

/// Polls the list of moves and prints progress until `left` returns `None`. `left` describes the remaining work. Keeps
/// waiting while the control plane restarts.
pub(in crate::commands) async fn wait_until(
    app: &App,
    api: &Api,
    left: impl AsyncFn(&Value) -> Result<Option<String>, Failure>,
) -> Result<(), Failure> {
    let mut shown = String::new();
    loop {
        let look = async {
            let moves = api.call(routes::moves().linearizable()).await?;
            Ok::<_, Failure>(
                left(&moves)
                    .await?
                    .map(|left| format!("{left}. {}", progress(&moves))),
            )
        };
        let line = match look.await {
            Ok(None) => return Ok(()),
            Ok(Some(line)) => line,
            Err(failure) if failure.exit == Exit::Unavailable => {
                "Waiting for the control plane.".to_owned()
            }
            Err(failure) => return Err(failure),
        };
        if line != shown {
            app.output.note(&line);
            shown = line;
        }
        tokio::time::sleep(POLL).await;
    }
}

fn stuck(item: &Value) -> Option<String> {
    let stuck = item.get("stuck")?;
    Some(format!(
        "The move of {} is stuck, because {}: {}. `felixctl shard cancel` cancels it",
        text(item, "stream"),
        text(stuck, "reason"),
        text(stuck, "advice")
    ))
}

fn progress(moves: &Value) -> String {
    let items = list(moves, "items");
    let percent = |item: &Value| {
        item.get("copied_percent")
            .and_then(Value::as_u64)
            .unwrap_or(0)
    };
    match items
        .iter()
        .map(percent)
        .sum::<u64>()
        .checked_div(items.len() as u64)
    {
        Some(percent) => format!("In progress: {}, {percent} % copied.", items.len()),
        None => held_up(moves).unwrap_or_default().to_owned(),
    }
}

/// Returns why automatic moves are on hold, or `None` if they are not.
fn held_up(status: &Value) -> Option<&'static str> {
    let reasons = [
        ("paused", "Moves are paused until `felixctl shard resume`."),
        (
            "recovering",
            "The control plane was restored, and is learning the assignments from the brokers.",
        ),
    ];
    let found = reasons
        .into_iter()
        .find(|(field, _)| status.get(field) == Some(&Value::Bool(true)));
    found.map(|(_, why)| why)
}

fn parts(settings: &Settings, shard: &ShardName) -> Result<[String; 4], Failure> {
    let id =
        felix_meta::ResourceId::try_from(resource(settings, shard)?).map_err(Failure::usage)?;
    Ok(id.parts().map(str::to_owned))
}

fn row(item: &Value) -> Value {
    let mut row = item.clone();
    if let Some(fields) = row.as_object_mut() {
        fields.insert("stream".into(), full_name(item).into());
        // Translate the step names here, and not in the API, because other tools depend on the API's names.
        let step = match text(item, "step") {
            "fenced" => "handing over",
            _ if item.get("caught_up") == Some(&Value::Bool(true)) => "finishing",
            _ => "copying",
        };
        fields.insert("step".into(), step.into());
        for (field, pointer) in [("stuck", "/stuck/reason"), ("advice", "/stuck/advice")] {
            fields.insert(
                field.into(),
                item.pointer(pointer).cloned().unwrap_or_default(),
            );
        }
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_obstacle_is_reported_only_once_it_has_lasted() {
        let (obstacle, began) = (Obstacle::default(), Instant::now());
        let look = |found: Option<&str>, seconds| {
            let now = began + Duration::from_secs(seconds);
            obstacle.if_lasting(found.map(str::to_owned), now)
        };
        assert_eq!(look(Some("silent"), 0), None);
        assert_eq!(look(None, 4), None);
        assert_eq!(look(Some("silent"), 6), None);
        assert_eq!(look(Some("silent"), 11).as_deref(), Some("silent"));
        assert_eq!(look(Some("full"), 12), None);
    }
}
