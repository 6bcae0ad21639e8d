//! Lists, drains and removes the brokers of a cluster.

mod stop;

use felix_controlplane_client::routes;
use felix_meta::http::{BrokerItem, BrokerPatch, Ineligible, Lifecycle};
use serde::Serialize;

use super::App;
use crate::cli::BrokerCommand;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Columns as _, Report, row, show_bytes};

row! {
    struct Row<'a> {
        name: &'a str,
        id: u32 => wide(),
        state: BrokerStatus,
        address: &'a str,
        zone: Option<&'a str>,
        leaders: u32,
        replicas: u32,
        mib: u64,
        disk_free_bytes: Option<u64> => format(show_bytes),
        disk_total_bytes: Option<u64> => format(show_bytes).wide(),
        peer_address: &'a str,
        kafka_address: Option<&'a str>,
        disk_id: &'a str,
        fingerprint: &'a str,
    }
}

/// The fields that only `broker info` shows.
const DETAILS: &[&str] = &["peer_address", "kafka_address", "disk_id", "fingerprint"];

pub(super) async fn run(app: &App, command: BrokerCommand) -> Result<(), Failure> {
    let api = app.controlplane(&app.settings()?).await?;
    let is_json = app.output.is_json();
    match command {
        BrokerCommand::Ls => {
            let brokers = api.fetch_all(routes::cluster::brokers()).await?;
            app.output.report(&Report::list(
                "felixctl.broker.ls/1",
                &Row::without(DETAILS),
                brokers.iter().map(|broker| Row::of(broker, is_json)),
            ))?;
            super::doctor::warn_if_stale(app, &api).await;
            if brokers.is_empty() {
                app.output.say("No broker has registered yet.")?;
            } else if brokers.iter().any(waits_for_data) {
                app.output.say(
                    "No shard is assigned until the broker that holds the existing streams joins: \
                     start it. If no broker holds any records, run `felixctl broker adopt NAME`.",
                )?;
            }
        }
        BrokerCommand::Info { name } => {
            let broker = api.fetch(routes::cluster::broker(&name)).await?;
            app.output
                .one("felixctl.broker.info/1", &Row::of(&broker, is_json))?;
        }
        BrokerCommand::CanStop(args) => stop::can_stop(app, &api, &args).await?,
        BrokerCommand::Drain { name, wait } => stop::drain(app, &api, &name, wait).await?,
        BrokerCommand::Restore { name } => {
            let patch = BrokerPatch {
                lifecycle: Lifecycle::Live,
            };
            api.call(routes::cluster::update_broker(&name, &patch))
                .await?;
            app.output.say(&format!("Broker {name} can be assigned shards again. Run `felixctl shard rebalance` to move shards to it now."))?;
        }
        BrokerCommand::Remove { name, yes } => {
            confirm::destroy(
                &format!("broker {name} and its replicas"),
                &name,
                yes.into(),
            )?;
            api.call(routes::remove_broker(&name)).await?;
            app.output.say(&format!(
                "Broker {name} is removed. Once `felixctl shard ls` no longer lists it, stop it and delete its data. \
                 If its host is a member of the control plane, then also run `felixctl controlplane members rm` and invite a new host."
            ))?;
        }
        BrokerCommand::Adopt { name, yes } => {
            confirm::destroy(
                &format!("every record that is not on broker {name}"),
                &name,
                yes.into(),
            )?;
            api.call(routes::adopt_broker(&name)).await?;
            app.output.say(&format!(
                "Broker {name} now holds the existing streams and caches."
            ))?;
        }
    }
    Ok(())
}

fn waits_for_data(broker: &BrokerItem) -> bool {
    broker
        .placement
        .reasons
        .contains(&Ineligible::WaitingForData)
}

impl<'a> Row<'a> {
    fn of(broker: &'a BrokerItem, is_json: bool) -> Self {
        let BrokerItem { node, placement } = broker;
        Self {
            name: &node.node_id,
            id: node.broker_id.0,
            state: BrokerStatus::of(node.status.lifecycle, placement.moves_left, is_json),
            address: &node.spec.client_addr,
            zone: node.spec.zone.as_deref(),
            leaders: placement.load.leaders,
            replicas: placement.load.replicas,
            mib: placement.load.mib,
            disk_free_bytes: node.status.disk.map(|disk| disk.free_bytes),
            disk_total_bytes: node.status.disk.map(|disk| disk.total_bytes),
            peer_address: &node.spec.peer_addr,
            kafka_address: node.spec.kafka_addr.as_deref(),
            disk_id: &node.spec.disk_id,
            fingerprint: &node.spec.fingerprint,
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum BrokerStatus {
    Drained,
    #[serde(untagged)]
    Reported(Lifecycle),
}

impl BrokerStatus {
    /// A table shows `drained` once a draining broker has no moves left. The control plane reports `draining` until the
    /// broker is restored. JSON keeps that name, because scripts compare it.
    fn of(lifecycle: Lifecycle, moves_left: usize, is_json: bool) -> Self {
        match !is_json && lifecycle == Lifecycle::Draining && moves_left == 0 {
            true => Self::Drained,
            false => Self::Reported(lifecycle),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_says_drained_once_a_drain_has_no_moves_left() {
        for (lifecycle, moves_left, shown) in [
            (Lifecycle::Draining, 2, "draining"),
            (Lifecycle::Draining, 0, "drained"),
            (Lifecycle::Live, 0, "live"),
            (Lifecycle::Down, 0, "down"),
        ] {
            let state = |is_json| json!(BrokerStatus::of(lifecycle, moves_left, is_json));
            assert_eq!(state(false), shown);
            assert_eq!(state(true), json!(lifecycle));
        }
    }
}
