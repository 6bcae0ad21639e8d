//! Drains a broker, and says whether it can be stopped.

use felix_controlplane_client::routes::cluster;
use felix_meta::http::{Lifecycle, ObstacleItem};
use serde_json::json;

use crate::api::Api;
use crate::cli::CanStop;
use crate::commands::App;
use crate::commands::shard::{Obstacle, wait_until};
use crate::exit::Failure;
use crate::output::{counted, row};

row! { struct Row<'a> { name: &'a str, can_stop: bool } }

const TOO_FEW_COPIES: &str = "too_few_copies";

pub(super) async fn can_stop(app: &App, api: &Api, args: &CanStop) -> Result<(), Failure> {
    let name = &args.name;
    let look = async || {
        let mut found = obstacles(api, name).await?;
        found.retain(|it| !(args.accept_downtime && it.problem.code == TOO_FEW_COPIES));
        match found.first() {
            None => Ok(None),
            Some(first) if args.wait && !found.iter().any(is_lasting) => Ok(Some(waiting(first))),
            Some(_) => Err(refusal(name, &found)),
        }
    };
    if args.wait {
        wait_until(app, api, async |_| look().await).await?;
    } else {
        look().await?;
    }
    if app.output.is_json() {
        let answer = Row {
            name,
            can_stop: true,
        };
        return Ok(app.output.one("felixctl.broker.can-stop/1", &answer)?);
    }
    Ok(app.output.say(&format!("Broker {name} can be stopped."))?)
}

pub(super) async fn drain(app: &App, api: &Api, name: &str, wait: bool) -> Result<(), Failure> {
    api.call(cluster::drain_broker(name)).await?;
    if !wait {
        return Ok(app.output.say(&format!(
            "Broker {name} is draining. `felixctl shard moves` shows the progress."
        ))?);
    }
    let stuck = Obstacle::default();
    wait_until(app, api, async |_| {
        if let Some(left) = shards_left(api, name, &stuck).await? {
            return Ok(Some(left));
        }
        let found = obstacles(api, name).await?;
        match found.first() {
            Some(obstacle) if is_lasting(obstacle) => Err(refusal(name, &found)),
            Some(obstacle) => Ok(Some(waiting(obstacle))),
            // The check took a few seconds, so make sure that the drain was not cancelled meanwhile.
            None => shards_left(api, name, &stuck).await,
        }
    })
    .await?;
    app.output
        .say(&format!("Broker {name} is drained and can be stopped."))?;
    let broker = api.fetch(cluster::broker(name)).await?;
    let kept = broker.placement.load.replicas;
    if kept > 0 {
        app.output.say(&format!(
            "There is no spare broker for {kept} of its replicas. Those shards have one copy fewer while it is stopped."
        ))?;
    }
    Ok(())
}

/// A progress line about the shards that are still on a draining broker.
async fn shards_left(
    api: &Api,
    name: &str,
    obstacle: &Obstacle,
) -> Result<Option<String>, Failure> {
    let broker = api.fetch(cluster::broker(name).linearizable()).await?;
    if broker.node.status.lifecycle == Lifecycle::Live {
        return Err(Failure::failed(format!(
            "the drain of broker {name} was ended by `felixctl broker restore`"
        )));
    }
    let left = broker.placement.moves_left;
    let stuck = broker.placement.stuck.first().map(|stuck| {
        format!(
            "Shards left on {name}: {left}. The drain is stuck, because {}: {}. `felixctl broker restore {name}` cancels it",
            stuck.problem.reason,
            stuck.problem.advice
        )
    });
    let stuck = obstacle.if_lasting(stuck, std::time::Instant::now());
    Ok((left > 0).then(|| stuck.unwrap_or_else(|| format!("Shards left on {name}: {left}"))))
}

async fn obstacles(api: &Api, name: &str) -> Result<Vec<ObstacleItem>, Failure> {
    Ok(api.fetch(cluster::can_stop(name)).await?.obstacles)
}

/// Whether waiting does not help.
fn is_lasting(obstacle: &ObstacleItem) -> bool {
    obstacle.problem.code == TOO_FEW_COPIES
}

fn waiting(obstacle: &ObstacleItem) -> String {
    format!("Waiting for {}", describe(obstacle))
}

fn describe(obstacle: &ObstacleItem) -> String {
    format!(
        "{}, such as {}: {}",
        counted(obstacle.count as u64, "shard"),
        obstacle.shards.first().map_or("", String::as_str),
        obstacle.problem.reason
    )
}

fn refusal(name: &str, obstacles: &[ObstacleItem]) -> Failure {
    let reasons: Vec<_> = obstacles.iter().map(describe).collect();
    let first = obstacles.iter().max_by_key(|it| is_lasting(it));
    Failure::failed(format!(
        "broker {name} cannot be stopped now. It is needed by {}",
        reasons.join("; and by ")
    ))
    .with_code("broker_needed")
    .with_hint(first.map_or("", |it| it.problem.advice.as_str()))
    .with_detail("obstacles", json!(obstacles))
}
