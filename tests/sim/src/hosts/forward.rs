//! Models how a host that is no member chooses the member to which it forwards its broker's connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::world::World;

const CONNECT_TIME: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);

pub(super) async fn choose(world: Arc<World>, host: u32, chosen: watch::Sender<u32>) {
    loop {
        let (current, mut probes) = (*chosen.borrow(), JoinSet::new());
        probes.spawn(probe(Arc::clone(&world), host, current));
        let answer = timeout(PROBE_TIMEOUT, probes.join_next()).await;
        if !matches!(answer, Ok(Some(Ok(Some(_))))) {
            for member in world.scenario.members.clone() {
                probes.spawn(probe(Arc::clone(&world), host, member));
            }
            if let Some(ready) = first_ready(probes).await.filter(|it| *it != current) {
                world.say(format_args!("host {host} forwards to member {ready}"));
                chosen.send_replace(ready);
            }
        }
        sleep(PROBE_INTERVAL).await;
    }
}

async fn first_ready(mut probes: JoinSet<Option<u32>>) -> Option<u32> {
    loop {
        if let Ok(Some(ready)) = probes.join_next().await? {
            return Some(ready);
        }
    }
}

async fn probe(world: Arc<World>, from: u32, to: u32) -> Option<u32> {
    let answer = async { world.member(to)?.is_ready().then_some(to) };
    world.net.call((from, to), CONNECT_TIME, answer).await?
}
